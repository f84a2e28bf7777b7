//! Brings back the deleted objects of a folder, from history or from versions, and keeps all newer ones.

use cairn_admin_api::api::backup::{BackupRequest, BackupTarget};
use cairn_admin_api::api::history::{RestoreObjectsRequest, RestorePlan, RestoredObjects};
use cairn_admin_api::format::backup::extraction_advice;
use cairn_admin_api::format::{bytes, counted, restore};
use cairn_admin_api::{Empty, endpoints};
use http::StatusCode;
use maud::{Markup, html};

use crate::context::Context;
use crate::error::{Error, Result};
use crate::pages::buckets::{history, setting};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::{Url, url};

const TITLE: &str = "Restore deleted objects";

/// The plan stops counting after this many API pages.
const PLAN_PAGES_MAX: usize = 100;

const SAMPLE_MAX: usize = 5;

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, prefix) = (cx.required("bucket")?, cx.optional("prefix").unwrap_or_default());
    let fields = html! {
        p { "This brings back deleted objects in " code { (ui::text(&format!("{bucket}/{prefix}"))) } " and its folders. Newer objects stay." }
        (Field::text("below", "Only names that begin with").placeholder("All names"))
        (history::moment_field("at", "As they were at").value(cx.optional("at").unwrap_or_default()).placeholder("Just before each deletion"))
        (Field::checkbox("changed", "Also replace the objects that have changed since that moment", false))
    };
    Ok(Reply::dialog(
        TITLE,
        setting::review_form(url!("folder-restore-plan", bucket = bucket, prefix = prefix), fields),
    ))
}

fn request(cx: &Context<'_>) -> Result<RestoreObjectsRequest> {
    let prefix = ["prefix", "below"].map(|name| cx.optional(name).unwrap_or_default()).concat();
    Ok(RestoreObjectsRequest {
        bucket: cx.required("bucket")?.to_owned(),
        prefix: Some(prefix).filter(|prefix| !prefix.is_empty()),
        to: history::moment(cx, "at")?,
        changed: cx.flag("changed"),
        planned_index: cx.parse("planned")?,
        after: cx.optional("after").map(str::to_owned),
    })
}

fn step_url(request: &RestoreObjectsRequest) -> Url {
    let [prefix, at, after] =
        [&request.prefix, &request.to, &request.after].map(|it| it.as_deref().unwrap_or_default());
    let url = url!(
        "folder-restore",
        bucket = request.bucket,
        prefix = prefix,
        at = at,
        after = after,
        changed = request.changed
    );
    request.planned_index.into_iter().fold(url, |url, index| url.with("planned", index))
}

pub async fn plan(cx: &Context<'_>) -> Result<Reply> {
    let mut request = request(cx)?;
    let mut plan = match cx.admin(endpoints::PLAN_RESTORE, &request).await {
        Err(error) if error.status == StatusCode::GONE => return Ok(out_of_reach(cx, &request, error.sentence()).await),
        plan => plan?,
    };
    let requested = request.clone();
    (request.to, request.planned_index) = (plan.to.clone(), Some(plan.index));
    for _ in 1..PLAN_PAGES_MAX {
        let Some(next) = plan.keys.next.take() else { break };
        plan.add(
            cx.admin(endpoints::PLAN_RESTORE, &RestoreObjectsRequest { after: Some(next), ..request.clone() }).await?,
        );
    }
    if plan.keys.restore == 0 && plan.keys.next.is_none() {
        let hint = if request.changed {
            ""
        } else {
            " For an overwritten object, give a moment, and replace the changed objects."
        };
        let nothing = || format!("There is nothing to restore from {}.{hint}", restore::source(&plan));
        let text = restore::unsearched(&plan).unwrap_or_else(nothing);
        return Ok(out_of_reach(cx, &requested, text).await);
    }
    let mut command = Command::new("cairn bucket restore").arg(&request.bucket);
    for (flag, value) in [("--prefix", &request.prefix), ("--to", &request.to)] {
        command = value.iter().fold(command, |command, value| command.option(flag, value));
    }
    let command = command.words(if request.changed { "--changed --yes" } else { "--yes" });
    let action = step_url(&request).with("total", plan.keys.restore);
    Ok(Reply::dialog(TITLE, Form::new(action, "Restore", command).fields(describe(&plan))))
}

/// Shows why the bucket has nothing to restore, and what the backup offers if the user may see it.
async fn out_of_reach(cx: &Context<'_>, request: &RestoreObjectsRequest, mut text: String) -> Reply {
    if let Ok(backups) = cx.admin(endpoints::GET_BACKUPS, &Empty {}).await {
        let contents = cx.admin(endpoints::LIST_BACKUP, &BackupRequest { target: BackupTarget::External }).await.ok();
        let (prefix, to) = (request.prefix.as_deref().unwrap_or_default(), request.to.as_deref());
        text += &format!(" {}.", extraction_advice(&backups, contents.as_ref(), &request.bucket, prefix, to));
    }
    Reply::Result(ui::notice(Tone::Warning, ui::message(&text)))
}

fn describe(plan: &RestorePlan) -> Markup {
    let keys = &plan.keys;
    let others = keys.restore.saturating_sub(keys.sample.len().min(SAMPLE_MAX) as u64);
    html! {
        p {
            "This restores " @if keys.next.is_some() { "at least " }
            strong { (counted(ui::number(keys.restore), "object")) " (" (bytes(keys.restore_bytes)) ")" } " from " (restore::source(plan))
            @if plan.to.is_some() { ", as they were on " (ui::time(keys.to.time_ms)) } ":"
        }
        ul {
            @for it in keys.sample.iter().take(SAMPLE_MAX) {
                li {
                    code { (ui::text(&it.key)) }
                    @if let Some(time) = it.new_modified_ms { ", written " (ui::time(time)) }
                    @if it.old_size.is_some() { ", replacing the current object" }
                }
            }
            @if others > 0 { li.muted { "and " (ui::number(others)) " more" } }
        }
        p { (restore::consequence(plan)) }
        @if let Some(warning) = restore::unsearched(plan) { (ui::notice(Tone::Warning, warning)) }
        @if keys.public > 0 {
            (ui::notice(Tone::Danger, format!("Restored ACLs make {} public.", counted(keys.public, "object"))))
        }
        @if keys.changes_tables { (ui::notice(Tone::Warning, "This changes Iceberg tables. Stop all engines first.")) }
        @if keys.exceeds_quota() { (ui::notice(Tone::Warning, "A quota will refuse some of these objects. Raise it first.")) }
    }
}

/// Restores one page. The totals so far travel in the URL of the next step.
pub async fn restore(cx: &Context<'_>) -> Result<Reply> {
    let request = request(cx)?;
    let count = |name| Ok::<u64, Error>(cx.parse(name)?.unwrap_or(0));
    let mut total = RestoredObjects {
        restored: count("restored")?,
        skipped: count("skipped")?,
        refused: count("refused")?,
        exceptions: Vec::from_iter(cx.optional("exception").map(str::to_owned)),
        next: None,
    };
    total.add(cx.admin(endpoints::RESTORE_OBJECTS, &request).await?);
    let (message, exception) = (restore::summary(&total), total.exceptions.first().map_or("", String::as_str));
    if total.next.is_some() {
        let planned = count("total")?;
        let next = step_url(&RestoreObjectsRequest { after: total.next.clone(), ..request })
            .with("total", planned)
            .with("restored", total.restored)
            .with("skipped", total.skipped)
            .with("refused", total.refused)
            .with("exception", exception);
        let fraction = Some((total.restored as f64 / planned.max(1) as f64).min(1.0));
        return Ok(Reply::Progress { message, fraction, next });
    }
    if total.refused == 0 {
        return Ok(Reply::done(message));
    }
    let report = html! { (ui::notice(Tone::Warning, message)) p { "The first was " (ui::text(exception)) } };
    Ok(Reply::dialog("The restore is incomplete", report))
}
