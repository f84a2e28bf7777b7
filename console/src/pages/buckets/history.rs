//! The History page of a bucket, and what other pages need to know about its history.

pub(super) mod diff;
pub(super) mod job;
pub(super) mod settings;
pub(super) mod snapshots;
pub(super) mod undelete;

use cairn_admin_api::api::history::{BucketHistory, BucketRequest, BucketSnapshot, parse_moment};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, duration};
use cairn_iam::history::{CREATE_SNAPSHOT, FORK_BUCKET, GET_HISTORY, READ_HISTORY, REWIND_BUCKET};
use maud::{Markup, html};

pub use self::job::{card as job_card, is_filling};
use super::header;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Field, Tone, icon};
use crate::url::{Url, url};

const MOMENT_HELP: &str = "A snapshot's name, an age such as 10m or 2h, or a time such as 2026-12-25T18:00:00Z.";

async fn get(cx: &Context<'_>, bucket: &str) -> Result<BucketHistory> {
    cx.admin(endpoints::GET_HISTORY, &BucketRequest { bucket: bucket.to_owned() }).await
}

/// The bucket's history, or `None` if the user may not see it.
pub async fn if_visible(cx: &Context<'_>, bucket: &str) -> Result<Option<BucketHistory>> {
    if !cx.may(GET_HISTORY) {
        return Ok(None);
    }
    get(cx, bucket).await.map(Some).or_else(|error| if error.is_denied() { Ok(None) } else { Err(error) })
}

/// A sentence that tells the user whether history can restore an object that is overwritten or deleted without versioning.
pub async fn restorability(cx: &Context<'_>, bucket: &str) -> Result<String> {
    let Some(history) = if_visible(cx, bucket).await? else {
        return Ok("An overwritten or deleted object can be restored only if the bucket has history.".to_owned());
    };
    Ok(match history.settings.map(|settings| settings.window_seconds) {
        None => "Without history, an overwritten or deleted object cannot be restored.".to_owned(),
        Some(0) => "An overwritten or deleted object can be restored only from a snapshot.".to_owned(),
        Some(window) => {
            format!(
                "History can restore an overwritten or deleted object within its window of {}.",
                duration::exact(window)
            )
        }
    })
}

/// The snapshots, newest first.
pub async fn list_snapshots(cx: &Context<'_>, history: &BucketHistory) -> Result<Vec<BucketSnapshot>> {
    if history.snapshots == 0 {
        return Ok(Vec::new());
    }
    let oldest_first = cx.admin(endpoints::LIST_SNAPSHOTS, &BucketRequest { bucket: history.bucket.clone() }).await?;
    Ok(oldest_first.into_iter().rev().collect())
}

/// Parses the request parameter `name` into a moment as the admin API expects it.
pub fn moment(cx: &Context<'_>, name: &str) -> Result<Option<String>> {
    cx.optional(name).map(|text| parse_moment(text.trim(), cx.site.clock.wall())).transpose().map_err(Error::invalid)
}

pub fn moment_field(name: &'static str, label: &str) -> Field {
    Field::text(name, label).help(MOMENT_HELP)
}

/// Whether to offer a rewind. Its dialog first shows a plan, which needs `READ_HISTORY`.
pub fn may_rewind(cx: &Context<'_>) -> bool {
    cx.may(REWIND_BUCKET) && cx.may(READ_HISTORY)
}

fn page_url(bucket: &str) -> Url {
    url!("bucket-history", bucket = bucket)
}

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let history = get(cx, bucket).await?;
    let (snapshots, is_on) = (list_snapshots(cx, &history).await?, history.settings.is_some());
    let button = |route, classes, label: Markup| ui::dialog_button(url!(route, bucket = bucket), classes, label);
    let actions = html! {
        @if is_on && !is_filling(&history) {
            @if cx.may(FORK_BUCKET) { (button("bucket-fork", "", html! { (icon("copy")) "Fork" })) }
            @if may_rewind(cx) { (button("bucket-rewind", "", html! { (icon("undo-2")) "Rewind" })) }
            @if cx.may(CREATE_SNAPSHOT) { (button("snapshot-create", "primary", html! { (icon("plus")) "Create snapshot" })) }
        }
    };
    let body = html! {
        (header(cx, bucket, "History", actions).await)
        div.stack { (limit_warning(&history)) (job_card(cx, &history)) }
        @if let Some(oldest) = history.oldest {
            div.stats {
                (ui::stat("Space held", bytes(history.bytes), "It counts toward account and user quotas"))
                (ui::stat("Readable past", age(cx, oldest.time_ms), html! { "Since " (ui::time(oldest.time_ms)) }))
                (ui::stat("Snapshots", ui::number(history.snapshots), "They stay readable beyond the window"))
            }
            (snapshots::card(cx, bucket, &snapshots)?)
            @if cx.may(READ_HISTORY) { (ui::card("Compare two moments", html! {}, diff::form(bucket, "", "", ""))) }
        }
        (settings::card(cx, &history))
    };
    let page = Page::new(Section::Buckets, format!("History of {bucket}"), body);
    Ok(if job::is_running(&history) { page.live(1) } else { page }.into())
}

fn age(cx: &Context<'_>, time_ms: u64) -> String {
    duration::elapsed(cx.now_ms().saturating_sub(time_ms) / 1000)
}

fn limit_warning(history: &BucketHistory) -> Markup {
    let text = "History has reached its limit. Its oldest moments are given up early, and if the rest is guaranteed or held by \
                snapshots, writes are refused. Delete snapshots, raise the limit or lower the guaranteed age.";
    html! { @if history.at_limit { (ui::notice(Tone::Warning, text)) } }
}
