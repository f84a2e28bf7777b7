//! The list of consumers, and the dialog with the failures and the last comparison of one.

use cairn_admin_api::api::consumer::{
    Consumer, ConsumerKind, ConsumerPage, ConsumerRequest, ListConsumersRequest, VerifyReplicaRequest,
};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::consumer;
use maud::{Markup, html};

use super::{details_button, key_table};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone, text};
use crate::url::url;

pub fn table(cx: &Context<'_>, page: &ConsumerPage) -> Markup {
    let rows = html! {
        @for it in &page.consumers {
            @let tone = if consumer::problems(it).is_empty() { Tone::Good } else { Tone::Warning };
            tr {
                td { strong { (text(&it.bucket)) } @if it.bucket_deleted { " " (ui::badge(Tone::Neutral, "Deleted")) } }
                td { (text(&it.target)) }
                td { (ui::badge(tone, consumer::state(it))) }
                td.wide { (consumer::lag(it)) }
                td.wide { (consumer::sent(it)) }
                td.row-actions {
                    (details_button(url!("consumer", bucket = it.bucket, target = it.target), &format!("{} to {}", it.bucket, it.target)))
                }
            }
        }
    };
    let next = page.next.as_ref().map(|next| url!("transfers", after = next));
    html! {
        @if page.consumers.is_empty() {
            p.muted { "No bucket has a rule. Add one in the settings of a " a href=(url!("buckets")) { "bucket" } "." }
        } @else {
            (ui::table("Consumers", &["Bucket", "Target", "State", "Lag|wide", "Sent|wide", "Actions|row-actions"], rows))
        }
        (ui::pager(cx.optional("after").map(|_| url!("transfers")), next))
    }
}

fn request(cx: &Context<'_>) -> Result<ConsumerRequest> {
    Ok(ConsumerRequest { bucket: cx.required("bucket")?.to_owned(), target: cx.required("target")?.to_owned() })
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let list = ListConsumersRequest { bucket: cx.parse("bucket")?, target: cx.parse("target")?, after: None };
    let failures = cx.admin(endpoints::LIST_FAILURES, &request(cx)?).await;
    let found =
        cx.admin(endpoints::LIST_CONSUMERS, &list).await?.consumers.into_iter().min_by_key(|it| it.bucket_deleted);
    let it = found.ok_or_else(|| Error::invalid("the rule has been removed"))?;
    let body = html! {
        dl.properties {
            dt { "Lag" } dd { (consumer::lag(&it)) }
            dt { "Sent" } dd { (consumer::sent(&it)) }
            @if let Some(comparison) = &it.comparison {
                dt { "Comparison" } dd { (consumer::comparison(comparison)) @if !comparison.finished { ", still running" } }
            }
        }
        @for problem in consumer::problems(&it) { (ui::notice(Tone::Warning, ui::message(&problem))) }
        @match &failures {
            Ok(failures) => (key_table("Failures", failures.iter().map(|it| (it.key.as_str(), it.reason.clone())))),
            Err(error) => (ui::failure(error)),
        }
        @if let Some(comparison) = it.comparison.as_ref().filter(|it| it.repaired < it.different) {
            (key_table("Differences", comparison.differences.iter().map(|it| (it.key.as_str(), it.kind.to_string()))))
        }
        (forms(cx, &it))
    };
    Ok(Reply::dialog(format!("{} to {}", it.bucket, it.target), body))
}

fn forms(cx: &Context<'_>, it: &Consumer) -> Markup {
    let form = |route, label, command| Form::new(url!(route, bucket = it.bucket, target = it.target), label, command);
    let failures = |flag| Command::new("cairn target failures").arg(&it.target).arg(&it.bucket).words(flag);
    let verify = Command::new("cairn replication verify").arg(&it.bucket).arg(&it.target);
    let repair = Command::new("cairn replication verify").arg(&it.bucket).arg(&it.target).words("--repair");
    let verify = verify.when("deep", "true", |it| it.words("--deep"));
    let (is_replication, has_failures) = (it.kind == ConsumerKind::Replication, it.failures + it.failures_unlisted > 0);
    html! {
        @if is_replication && has_failures && cx.may("cairn:RetryFailures") {
            (form("consumer-retry", "Retry the failures", failures("--retry")).fields(html! {}))
        }
        @if (has_failures || it.has_gap || it.bucket_deleted) && cx.may("cairn:ClearFailures") {
            (form("consumer-clear", "Clear failures and gaps", failures("--clear")).dangerous().fields(html! {
                @if it.bucket_deleted { p { "This also discards the remaining events of the deleted bucket." } }
            }))
        }
        @if is_replication && cx.may("cairn:VerifyReplica") {
            (form("consumer-verify", "Compare with the replica", verify).fields(html! {
                (Field::checkbox("deep", "Deep: also compare the metadata, tags and lock of every key", false))
            }))
            @if let Some(plan) = it.comparison.as_ref().filter(|it| it.is_plan() && it.different > 0) {
                @let action = url!("consumer-verify", bucket = it.bucket, target = it.target, plan = plan.id);
                (Form::new(action, "Repair these differences", repair).dangerous().fields(html! {
                    p { (consumer::plan(plan)) " The replica may have the only copy of what is deleted or overwritten." }
                }))
            }
        }
    }
}

pub async fn clear(cx: &Context<'_>) -> Result<Reply> {
    cx.admin(endpoints::CLEAR_FAILURES, &request(cx)?).await?;
    Ok(Reply::done("The failures and gaps are cleared."))
}

pub async fn retry(cx: &Context<'_>) -> Result<Reply> {
    cx.admin(endpoints::RETRY_FAILURES, &request(cx)?).await?;
    Ok(Reply::done("The keys will be sent again."))
}

pub async fn verify(cx: &Context<'_>) -> Result<Reply> {
    let ConsumerRequest { bucket, target } = request(cx)?;
    let plan = cx.optional("plan").map(str::to_owned);
    let repair = plan.is_some();
    let request = VerifyReplicaRequest { bucket, target, repair, plan, deep: cx.flag("deep").then_some(true) };
    cx.admin(endpoints::VERIFY_REPLICA, &request).await?;
    Ok(Reply::done(if repair { "The repair has started." } else { "The comparison has started." }))
}
