//! The deleted objects of a folder that its bucket's history can restore.

use cairn_admin_api::api::history::{DeletedObjectPage, DeletedObjectsRequest};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::bytes;
use maud::{Markup, html};

use super::target::{Target, breadcrumbs};
use crate::context::Context;
use crate::error::Result;
use crate::pages::buckets;
use crate::reply::{Page, Reply, Section};
use crate::ui;
use crate::url::url;

/// The API can return empty pages. At most this many are read to find a page with results.
const PAGES_MAX: usize = 20;

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, folder) = (cx.required("bucket")?, cx.optional("prefix").unwrap_or_default());
    let [prefix, after] = ["prefix", "after"].map(|name| cx.optional(name).map(str::to_owned));
    let mut request = DeletedObjectsRequest { bucket: bucket.to_owned(), prefix, after };
    let mut page = cx.admin(endpoints::LIST_DELETED_OBJECTS, &request).await?;
    for _ in 1..PAGES_MAX {
        if !page.objects.is_empty() || page.next.is_none() {
            break;
        }
        request.after = page.next;
        page = cx.admin(endpoints::LIST_DELETED_OBJECTS, &request).await?;
    }
    let (first, is_later_page) =
        (url!("deleted-objects", bucket = bucket, prefix = folder), cx.optional("after").is_some());
    let next = page.next.as_ref().map(|next| first.clone().with("after", next));
    let list = html! {
        (breadcrumbs(bucket, folder, None))
        @if !page.objects.is_empty() {
            (table(bucket, folder, &page))
        } @else if next.is_some() || is_later_page {
            (ui::empty("search", "No deleted objects on this page", "The other pages may have some."))
        } @else {
            (ui::empty("check", "No deleted objects", "History holds no deleted object of this folder or the folders below it."))
        }
        (ui::pager(is_later_page.then_some(first), next))
    };
    let back = html! {
        a.button href=(url!("objects", bucket = bucket, prefix = folder)) { "Show current objects" }
        @if !page.objects.is_empty() && buckets::history::may_rewind(cx) {
            (ui::dialog_button(url!("folder-restore", bucket = bucket, prefix = folder), "primary", "Restore all"))
        }
    };
    let body =
        html! { (buckets::header(cx, bucket, "Objects", html! {}).await) (ui::card("Deleted objects", back, list)) };
    Ok(Page::new(Section::Buckets, format!("Deleted objects in {bucket}/{folder}"), body).into())
}

fn table(bucket: &str, folder: &str, page: &DeletedObjectPage) -> Markup {
    let rows = html! {
        @for object in &page.objects {
            @let target = Target { at: Some(&object.moment), ..Target::new(bucket, &object.key) };
            @let name = object.key.strip_prefix(folder).filter(|name| !name.trim().is_empty()).unwrap_or(&object.key);
            tr {
                td { a href=(target.url("object")) { (ui::text(name)) } }
                td.number { (bytes(object.size)) }
                td.wide.muted { @if let Some(time) = object.deleted_ms { (ui::time(time)) } @else { "Before the window" } }
                td.row-actions { (ui::dialog_button(target.url("object-restore"), "small", "Restore")) }
            }
        }
    };
    ui::table("Deleted objects", &["Name", "Size|number", "Deleted|wide", "Actions|row-actions"], rows)
}
