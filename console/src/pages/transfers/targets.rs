//! The list of targets, and the dialogs that add, test and remove one.

use cairn_admin_api::api::target::{RemoveTargetRequest, Target, TargetKind, TargetRequest};
use cairn_admin_api::endpoints;
use maud::{Markup, html};

use super::{details_button, target_form};
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{self, Command, Form, Tone, text};
use crate::url::url;

pub fn table(targets: &[Target]) -> Markup {
    if targets.is_empty() {
        return ui::empty(
            "link",
            "No targets",
            "A target is a webhook, a NATS subject, a Kafka topic or an S3 server.",
        );
    }
    let rows = html! {
        @for Target { name, url, arn, account, buckets, .. } in targets {
            tr {
                td { strong { (text(name)) } }
                td { (text(url)) }
                td.wide.muted.mono { (text(arn)) }
                td.wide { (text(account)) ": " @if buckets.is_empty() { "all buckets" } @else { (buckets.join(", ")) } }
                td.row-actions { (details_button(url!("target", name = name), name)) }
            }
        }
    };
    ui::table("Targets", &["Name", "URL", "ARN|wide", "Available to|wide", "Actions|row-actions"], rows)
}

pub async fn add_dialog(_: &Context<'_>) -> Result<Reply> {
    let kinds = [TargetKind::Webhook, TargetKind::Nats, TargetKind::Kafka, TargetKind::S3, TargetKind::Files];
    Ok(Reply::dialog("Add a target", target_form::form(url!("target-add"), &kinds, "")))
}

pub async fn add(cx: &Context<'_>) -> Result<Reply> {
    Ok(Reply::done(format!("Added the target {}.", target_form::submit(cx).await?.name)))
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let name = cx.required("name")?;
    let form = |route, label, command| Form::new(url!(route, name = name), label, Command::new(command).arg(name));
    let body = html! {
        p { "Its credentials cannot be shown. " code { "cairn target add --replace" } " changes them." }
        @if cx.may("cairn:TestTarget") { (form("target-test", "Test", "cairn target test").fields(html! {})) }
        @if cx.may("cairn:RemoveTarget") { (form("target-remove", "Remove", "cairn target rm").dangerous().fields(html! {})) }
    };
    Ok(Reply::dialog(format!("Target {name}"), body))
}

pub async fn test(cx: &Context<'_>) -> Result<Reply> {
    cx.admin(endpoints::TEST_TARGET, &TargetRequest { name: cx.required("name")?.to_owned() }).await?;
    Ok(Reply::Result(ui::notice(Tone::Good, "The target works.")))
}

pub async fn remove(cx: &Context<'_>) -> Result<Reply> {
    let request = RemoveTargetRequest { name: cx.required("name")?.to_owned(), force: false };
    cx.admin(endpoints::REMOVE_TARGET, &request).await?;
    Ok(Reply::done(format!("Removed the target {}.", request.name)))
}
