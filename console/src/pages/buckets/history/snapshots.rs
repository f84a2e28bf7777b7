//! The snapshots of a bucket.

use cairn_admin_api::api::history::{BucketSnapshot, CreateSnapshotRequest, SnapshotRequest};
use cairn_admin_api::endpoints;
use cairn_iam::history::{DELETE_SNAPSHOT, FORK_BUCKET, OVERRIDE_HISTORY, READ_HISTORY};
use maud::{Markup, html};

use super::{may_rewind, moment, moment_field, page_url};
use crate::context::Context;
use crate::error::Result;
use crate::pages::buckets::setting;
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone, icon};
use crate::url::url;

const ROWS_PER_PAGE: usize = 20;

pub fn card(cx: &Context<'_>, bucket: &str, snapshots: &[BucketSnapshot]) -> Result<Markup> {
    let skip = cx.parse("skip")?.filter(|skip| *skip < snapshots.len()).unwrap_or(0);
    let next = (skip + ROWS_PER_PAGE < snapshots.len()).then(|| page_url(bucket).with("skip", skip + ROWS_PER_PAGE));
    let rows = html! { @for it in snapshots.iter().skip(skip).take(ROWS_PER_PAGE) { (row(cx, bucket, it)) } };
    let body = html! {
        @if snapshots.is_empty() {
            p.muted { "No snapshots. A snapshot gives one moment a name and keeps it readable. Taking one copies nothing." }
        } @else {
            (ui::table("Snapshots", &["Name", "Created|wide", "Actions|row-actions"], rows))
        }
        (ui::pager((skip > 0).then(|| page_url(bucket)), next))
    };
    Ok(ui::card("Snapshots", html! {}, body))
}

fn row(cx: &Context<'_>, bucket: &str, snapshot: &BucketSnapshot) -> Markup {
    let name = &snapshot.name;
    let link = |route| url!(route, bucket = bucket, at = name);
    html! {
        tr.snapshot {
            td { div.actions {
                @if cx.may(READ_HISTORY) { a href=(link("objects")) { (ui::text(name)) } } @else { (ui::text(name)) }
                @if snapshot.protected { (ui::badge(Tone::Info, "Protected")) }
                @if snapshot.scheduled { (ui::badge(Tone::Neutral, "Scheduled")) }
                @if let Some(time) = snapshot.expires_ms { span.muted { "Expires: " (ui::time(time)) } }
            } }
            td.wide.muted { (ui::time(snapshot.at.time_ms)) }
            td.row-actions {
                @if cx.may(READ_HISTORY) {
                    a.button.small href=(link("history-diff")) { "Compare" span.visually-hidden { " " (name) } }
                }
                @if may_rewind(cx) { (setting::button(link("bucket-rewind"), "Rewind", &format!("to {name}"))) }
                @if cx.may(FORK_BUCKET) { (setting::button(link("bucket-fork"), "Fork", name)) }
                @if cx.may(DELETE_SNAPSHOT) && (!snapshot.protected || cx.may(OVERRIDE_HISTORY)) {
                    button.quiet.square type="button" data-dialog=(link("snapshot-delete")) aria-label={ "Delete " (name) } {
                        (icon("trash-2"))
                    }
                }
            }
        }
    }
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let command = Command::new("cairn snapshot add").arg(bucket).field("", "name").field("--at", "at");
    let command = command.when("protected", "true", |it| it.words("--protected"));
    let fields = html! {
        (Field::text("name", "Name").placeholder("Made from the time").help("Lower-case letters, digits and single hyphens."))
        (moment_field("at", "Moment").placeholder("Now"))
        (Field::checkbox("protected", "Protected", false).help("Only an administrator can delete it."))
    };
    let form = Form::new(url!("snapshot-create", bucket = bucket), "Create snapshot", command);
    Ok(Reply::dialog("Create a snapshot", form.fields(fields)))
}

pub async fn create(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, name) = (cx.required("bucket")?.to_owned(), cx.parse("name")?);
    let request = CreateSnapshotRequest { bucket, name, at: moment(cx, "at")?, protected: cx.flag("protected") };
    let snapshot = cx.admin(endpoints::CREATE_SNAPSHOT, &request).await?;
    Ok(Reply::done(format!("Created the snapshot {}.", snapshot.name)))
}

pub async fn delete_dialog(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, name) = (cx.required("bucket")?, cx.required("at")?);
    let command = Command::new("cairn snapshot rm").arg(bucket).arg(name);
    let plan = html! {
        p { "Past objects that only " strong { (ui::text(name)) } " keeps are deleted permanently. Current objects stay." }
    };
    let form = Form::new(url!("snapshot-delete", bucket = bucket, at = name), "Delete snapshot", command);
    Ok(Reply::dialog("Delete snapshot", form.dangerous().fields(plan)))
}

pub async fn delete(cx: &Context<'_>) -> Result<Reply> {
    let request = SnapshotRequest { bucket: cx.required("bucket")?.to_owned(), name: cx.required("at")?.to_owned() };
    cx.admin(endpoints::DELETE_SNAPSHOT, &request).await?;
    Ok(Reply::done(format!("Deleted the snapshot {}.", request.name)))
}
