//! The keys that differ between two moments.

use cairn_admin_api::api::history::{DiffPage, DiffRequest, KeyChange, KeyDiff};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::bytes;
use maud::{Markup, html};

use super::{MOMENT_HELP, moment};
use crate::context::Context;
use crate::error::Result;
use crate::pages::buckets::header;
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Command, Field, Tone};
use crate::url::url;

/// The API can return empty pages. At most this many are read to find a page with results.
const PAGES_MAX: usize = 20;

pub fn form(bucket: &str, from: &str, to: &str, prefix: &str) -> Markup {
    html! {
        form.filters action="history-diff" {
            input type="hidden" name="bucket" value=(bucket);
            (Field::text("at", "From").value(from).required())
            (Field::text("to", "To").value(to).placeholder("Now"))
            (Field::text("prefix", "Prefix").value(prefix).placeholder("All keys"))
            button { "Compare" }
        }
        small { (MOMENT_HELP) }
    }
}

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, from) = (cx.required("bucket")?, cx.required("at")?);
    let [to, prefix] = ["to", "prefix"].map(|name| cx.optional(name).unwrap_or_default());
    let mut command = Command::new("cairn bucket diff").arg(bucket).arg(from);
    command = cx.optional("to").into_iter().fold(command, Command::arg);
    command = cx.optional("prefix").into_iter().fold(command, |it, prefix| it.option("--prefix", prefix));
    let body = html! {
        (header(cx, bucket, "History", html! {}).await)
        (ui::card("Compare two moments", html! {}, form(bucket, from, to, prefix)))
        @match load(cx, bucket).await {
            Ok(page) => { (result(bucket, prefix, &page, cx.optional("after").is_some())) (command) }
            Err(error) => (ui::failure(&error)),
        }
    };
    Ok(Page::new(Section::Buckets, format!("Changes in {bucket}"), body).into())
}

async fn load(cx: &Context<'_>, bucket: &str) -> Result<DiffPage> {
    let [prefix, after] = ["prefix", "after"].map(|name| cx.optional(name).map(str::to_owned));
    let (from, to) = (moment(cx, "at")?.unwrap_or_default(), moment(cx, "to")?);
    let mut request = DiffRequest { bucket: bucket.to_owned(), from, to, prefix, after };
    let mut page = cx.admin(endpoints::DIFF_BUCKET, &request).await?;
    for _ in 1..PAGES_MAX {
        if !page.keys.is_empty() || page.next.is_none() {
            break;
        }
        (request.from, request.to, request.after) = (page.from.moment(), Some(page.to.moment()), page.next);
        page = cx.admin(endpoints::DIFF_BUCKET, &request).await?;
    }
    Ok(page)
}

fn result(bucket: &str, prefix: &str, page: &DiffPage, is_later_page: bool) -> Markup {
    let (from, to) = (page.from.moment(), page.to.moment());
    let first = url!("history-diff", bucket = bucket, at = from, to = to, prefix = prefix);
    let next = page.next.as_ref().map(|next| first.clone().with("after", next));
    let size = |key: &str, size: Option<u64>, at: &str| {
        html! { @if let Some(size) = size { a href=(url!("object", bucket = bucket, key = key, at = at)) { (bytes(size)) } } }
    };
    let rows = html! {
        @for KeyDiff { key, change, old_size, new_size, .. } in &page.keys {
            tr {
                td { (ui::text(key)) }
                td {
                    @match change {
                        KeyChange::Added => (ui::badge(Tone::Good, "Added")),
                        KeyChange::Changed => (ui::badge(Tone::Info, "Changed")),
                        KeyChange::Deleted => (ui::badge(Tone::Danger, "Deleted")),
                    }
                }
                td.number { (size(key, *old_size, &from)) }
                td.number { (size(key, *new_size, &to)) }
            }
        }
    };
    let body = html! {
        p.muted {
            "From " a href=(url!("objects", bucket = bucket, at = from)) { (ui::time(page.from.time_ms)) }
            " to " a href=(url!("objects", bucket = bucket, at = to)) { (ui::time(page.to.time_ms)) }
        }
        @if !page.keys.is_empty() {
            (ui::table("Differences", &["Key", "Change", "Before|number", "After|number"], rows))
        } @else if next.is_some() || is_later_page {
            (ui::empty("search", "No differences on this page", "The changes on this page cancel out, or have another prefix."))
        } @else {
            (ui::empty("check", "No differences", "The objects are the same at both moments."))
        }
        (ui::pager(is_later_page.then_some(first), next))
    };
    ui::card("Differences", html! {}, body)
}
