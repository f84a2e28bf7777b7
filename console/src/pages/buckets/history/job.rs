//! Rewinds and forks: starting them, their progress, and cancelling them.

use cairn_admin_api::api::history::{
    BucketHistory, BucketRequest, ForkRequest, HistoryJobKind, HistoryJobState, KeyChange, PlanRewindRequest,
    RewindPlan, StartRewindRequest,
};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted};
use cairn_iam::history::{FORK_BUCKET, GET_HISTORY, REWIND_BUCKET};
use maud::{Markup, html};

use super::{may_rewind, moment, moment_field, page_url};
use crate::context::Context;
use crate::error::Result;
use crate::pages::buckets::setting;
use crate::pages::buckets::tables::is_warehouse;
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;

/// The plan of a rewind stops counting keys after this many API pages.
const PLAN_PAGES_MAX: usize = 50;

/// The most keys that a plan shows.
const SAMPLE_MAX: usize = 5;

pub fn is_running(history: &BucketHistory) -> bool {
    history.job.as_ref().is_some_and(|job| job.state == HistoryJobState::Running)
}

/// Whether the bucket is a fork that is not complete.
pub fn is_filling(history: &BucketHistory) -> bool {
    is_running(history) && history.job.as_ref().is_some_and(|job| job.kind == HistoryJobKind::Fork)
}

fn count(count: u64, noun: &str) -> String {
    counted(ui::number(count), noun)
}

/// The card for the running or the most recent rewind or fork.
pub fn card(cx: &Context<'_>, history: &BucketHistory) -> Markup {
    let Some(job) = &history.job else { return html! {} };
    let (title, noun, verb, action) = match job.kind {
        HistoryJobKind::Rewind => ("Rewind", "key", "changed", REWIND_BUCKET),
        HistoryJobKind::Fork => ("Fork", "version", "copied", FORK_BUCKET),
    };
    let badge = match job.state {
        HistoryJobState::Running if job.is_paused || job.awaits_recovery => {
            ui::badge(Tone::Warning, "Waiting for an administrator")
        }
        HistoryJobState::Running => ui::badge(Tone::Info, "Running"),
        HistoryJobState::Finished if job.refused > 0 => ui::badge(Tone::Warning, "Incomplete"),
        HistoryJobState::Finished => ui::badge(Tone::Good, "Finished"),
        HistoryJobState::Cancelled => ui::badge(Tone::Warning, "Cancelled"),
    };
    let undo = job.undo.as_ref().filter(|_| may_rewind(cx));
    let actions = html! {
        @if is_running(history) {
            @if cx.may(action) { (setting::button(url!("history-cancel", bucket = history.bucket), "Cancel", "the job")) }
        } @else if let Some(name) = undo {
            (setting::button(url!("bucket-rewind", bucket = history.bucket, at = name, prefix = job.prefix), "Undo", "the rewind"))
        }
    };
    let body = html! {
        @if is_running(history) { progress aria-label="Progress" {} }
        p {
            strong { (count(job.done, noun)) " " (verb) }
            @if !job.prefix.is_empty() { " below " code { (ui::text(&job.prefix)) } }
            ". Started on " (ui::time(job.started_ms)) "."
            @if job.skipped > 0 { " " (count(job.skipped, noun)) " skipped, because of writes after the start." }
            @if is_filling(history) { " This bucket cannot be used until the fork is complete." }
        }
        @if job.refused > 0 { (ui::notice(Tone::Warning, html! { (count(job.refused, noun)) " refused." })) }
        @if !job.exceptions.is_empty() { ul.muted { @for exception in &job.exceptions { li { (ui::text(exception)) } } } }
    };
    ui::card(html! { (title) " " (badge) }, actions, body)
}

/// Asks for the moment unless it is given, and then shows the plan.
pub async fn rewind_dialog(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, prefix) = (cx.required("bucket")?, cx.optional("prefix"));
    let Some(to) = moment(cx, "at")? else {
        let fields = html! {
            (moment_field("at", "Rewind to").required())
            (Field::text("prefix", "Prefix").placeholder("All keys"))
        };
        return Ok(Reply::dialog("Rewind", setting::review_form(url!("bucket-rewind-plan", bucket = bucket), fields)));
    };
    let mut request =
        PlanRewindRequest { bucket: bucket.to_owned(), to, prefix: prefix.map(str::to_owned), after: None };
    let mut plan = cx.admin(endpoints::PLAN_REWIND, &request).await?;
    request.to = plan.to.moment();
    for _ in 1..PLAN_PAGES_MAX {
        let Some(next) = plan.next.take() else { break };
        request.after = Some(next);
        plan.add(cx.admin(endpoints::PLAN_REWIND, &request).await?);
    }
    let path = format!("{bucket}/{}", prefix.unwrap_or_default());
    let (path, time) = (html! { code { (ui::text(&path)) } }, ui::time(plan.to.time_ms));
    if plan.restore + plan.delete == 0 && plan.next.is_none() {
        return Ok(Reply::dialog(
            "Nothing to rewind",
            html! { p { (path) " has the same objects as on " (time) "." } },
        ));
    }
    let command = Command::new("cairn bucket rewind").arg(bucket).option("--to", &request.to);
    let command = prefix.into_iter().fold(command, |it, prefix| it.option("--prefix", prefix)).words("--yes --wait");
    let action = url!("bucket-rewind", bucket = bucket, at = request.to, prefix = prefix.unwrap_or_default());
    let fields = html! {
        p { "This returns " (path) " to its state on " strong { (time) } "." }
        (tables_warning(cx, &request, &plan).await)
        (describe(&plan))
    };
    Ok(Reply::dialog("Rewind", Form::new(action, "Rewind", command).dangerous().fields(fields)))
}

/// Warns if the rewind changes Iceberg tables, or may change them among the keys that the plan has not reached.
async fn tables_warning(cx: &Context<'_>, request: &PlanRewindRequest, plan: &RewindPlan) -> Markup {
    let PlanRewindRequest { bucket, to, prefix, .. } = request;
    let covers_tables = cairn_tables::PREFIX.starts_with(prefix.as_deref().unwrap_or_default());
    let verb = if plan.changes_tables {
        "changes"
    } else if plan.next.is_some() && covers_tables && is_warehouse(cx, bucket).await {
        "may change"
    } else {
        return html! {};
    };
    let message = format!(
        "This {verb} Iceberg tables, and damages those that an engine is writing. Stop all engines first, or use \
         `cairn tables restore {bucket} --to {to}`."
    );
    ui::notice(Tone::Warning, ui::message(&message))
}

fn describe(plan: &RewindPlan) -> Markup {
    let bound = if plan.next.is_some() { "At least " } else { "" };
    let others = (plan.restore + plan.delete).saturating_sub(plan.sample.len().min(SAMPLE_MAX) as u64);
    html! {
        dl.properties {
            dt { "Restores" } dd { (bound) (count(plan.restore, "object")) " (" (bytes(plan.restore_bytes)) ")" }
            dt { "Deletes" } dd { (bound) (count(plan.delete, "object")) " (" (bytes(plan.delete_bytes)) ")" }
        }
        ul {
            @for it in plan.sample.iter().take(SAMPLE_MAX) {
                li { @if it.change == KeyChange::Deleted { "Delete " } @else { "Restore " } code { (ui::text(&it.key)) } }
            }
            @if others > 0 { li.muted { "and " (ui::number(others)) " more" } }
        }
        @if plan.public > 0 {
            (ui::notice(Tone::Danger, html! { "Restored ACLs make " (count(plan.public, "object")) " public." }))
        }
        @if plan.exceeds_quota() { (ui::notice(Tone::Warning, "A quota will refuse some of these objects. Raise it first.")) }
        p.muted {
            "A snapshot is taken first, with which you can undo the rewind. Keys that are written while it runs are left as they are."
        }
    }
}

/// The reply after a job has started. It leads to the bucket's History page, which shows the job, if the user may open it.
fn started(cx: &Context<'_>, message: &str, bucket: &str) -> Reply {
    Reply::Done { message: message.to_owned(), next: cx.may(GET_HISTORY).then(|| page_url(bucket)) }
}

pub async fn rewind(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, to) = (cx.required("bucket")?.to_owned(), cx.required("at")?.to_owned());
    let request = StartRewindRequest { bucket, to, prefix: cx.optional("prefix").map(str::to_owned) };
    cx.admin(endpoints::START_REWIND, &request).await?;
    Ok(started(cx, "Started the rewind.", &request.bucket))
}

pub async fn fork_dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let command = Command::new("cairn bucket fork").arg(bucket).field("", "name").field("--at", "at").words("--wait");
    let fields = html! {
        p { "A fork is a new, private bucket with the versions of one moment. No data is copied, but it counts toward quotas in full." }
        (Field::text("name", "New bucket").required())
        (moment_field("at", "Moment").value(cx.optional("at").unwrap_or_default()).placeholder("Now"))
    };
    Ok(Reply::dialog("Fork", Form::new(url!("bucket-fork", bucket = bucket), "Create fork", command).fields(fields)))
}

pub async fn fork(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, name) = (cx.required("bucket")?.to_owned(), cx.required("name")?.trim().to_owned());
    let request = ForkRequest { bucket, name, at: moment(cx, "at")? };
    cx.admin(endpoints::FORK_BUCKET, &request).await?;
    Ok(started(cx, "Started the fork.", &request.name))
}

pub async fn cancel_dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let command = Command::new("cairn bucket job").arg(bucket).words("--cancel");
    let plan = html! { p { "The job stops, and cannot be resumed. What it has done so far remains." } };
    let form = Form::new(url!("history-cancel", bucket = bucket), "Stop the job", command).dangerous();
    Ok(Reply::dialog("Cancel the job", form.fields(plan)))
}

pub async fn cancel(cx: &Context<'_>) -> Result<Reply> {
    cx.admin(endpoints::CANCEL_HISTORY_JOB, &BucketRequest { bucket: cx.required("bucket")?.to_owned() }).await?;
    Ok(Reply::done("Cancelled the job."))
}
