//! Deleted buckets whose history still exists.

use cairn_admin_api::api::history::{ListDeletedRequest, UndeleteRequest};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::bytes;
use cairn_iam::history::{GET_HISTORY, UNDELETE_BUCKET};
use maud::{Markup, html};

use super::page_url;
use crate::context::Context;
use crate::error::Result;
use crate::pages::buckets::setting;
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form};
use crate::url::url;

/// The API can return empty pages. At most this many are read to find a page with results.
const PAGES_MAX: usize = 20;

/// The card that lists deleted buckets. It is empty markup if there are none.
pub async fn card(cx: &Context<'_>) -> Result<Markup> {
    let (mut buckets, mut after) = (Vec::new(), cx.optional("deleted_after").map(str::to_owned));
    for _ in (0..PAGES_MAX).filter(|_| cx.may(GET_HISTORY)) {
        let page = match cx.admin(endpoints::LIST_DELETED_BUCKETS, &ListDeletedRequest { after: after.take() }).await {
            Err(error) if error.is_denied() => break,
            page => page?,
        };
        (buckets, after) = (page.buckets, page.next);
        if !buckets.is_empty() || after.is_none() {
            break;
        }
    }
    let rows = html! {
        @for it in &buckets {
            tr {
                td { (ui::text(&it.name)) }
                td.number { (bytes(it.bytes)) }
                td.number.wide { (ui::number(it.snapshots)) }
                td.wide.muted { (ui::time(it.deleted_ms)) }
                td.row-actions {
                    @let url = url!("bucket-undelete", bucket = it.name, id = it.id);
                    @if cx.may(UNDELETE_BUCKET) { (setting::button(url, "Undelete", &it.name)) }
                }
            }
        }
    };
    let headings = ["Name", "History|number", "Snapshots|number wide", "Deleted|wide", "Actions|row-actions"];
    let body = html! {
        p.muted { "A deleted bucket can be brought back until its window has passed and it has no snapshots." }
        (ui::table("Deleted buckets", &headings, rows))
        (ui::pager(None, after.map(|after| url!("buckets", deleted_after = after))))
    };
    Ok(html! { @if !buckets.is_empty() { (ui::card("Deleted buckets", html! {}, body)) } })
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, id) = (cx.required("bucket")?, cx.required("id")?);
    let command = Command::new("cairn bucket undelete").arg(bucket).option("--id", id).field("--as", "name");
    let fields = html! {
        p { "The bucket returns empty and private, with its history. A rewind then brings its objects back." }
        (Field::text("name", "Bucket name").value(bucket).required().help("Choose another name if this one is in use again."))
    };
    let form = Form::new(url!("bucket-undelete", bucket = bucket, id = id), "Undelete", command);
    Ok(Reply::dialog(format!("Undelete {bucket}"), form.fields(fields)))
}

pub async fn undelete(cx: &Context<'_>) -> Result<Reply> {
    let request =
        UndeleteRequest { bucket: cx.required("bucket")?.to_owned(), id: cx.parse("id")?, name: cx.parse("name")? };
    let name = cx.admin(endpoints::UNDELETE_BUCKET, &request).await?.bucket;
    Ok(Reply::done_and_go(format!("The bucket {name} is back. Rewind it to restore its objects."), page_url(&name)))
}
