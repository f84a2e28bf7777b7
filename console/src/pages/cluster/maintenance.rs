//! Actions that control background work: scrub, rebalance, and pausing repair. The GET of each shows its plan.

use core::cmp::Reverse;

use cairn_admin_api::api::drive::{DriveReports, DriveRequest, StartScrubRequest};
use cairn_admin_api::api::rebalance::{RebalancePlan, RebalanceRequest};
use cairn_admin_api::api::repair::RepairCommand;
use cairn_admin_api::format::{bytes, counted, counted_phrase, duration};
use cairn_admin_api::{Empty, endpoints};
use cairn_core::units::MIB;
use maud::{Markup, html};

use super::{list, plan_dialog};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone, text};
use crate::url::url;

/// The default of `cairn scrub start`.
const SCRUB_MIB_PER_SECOND: u64 = 64;

/// Limits the API pages that are read for a rebalance plan, so that the dialog opens within seconds. On a large cluster, the plan
/// then covers only the first stripes.
const REBALANCE_PAGES_MAX: usize = 32;

const REBALANCE_ROWS_MAX: usize = 12;

pub async fn plan_clear(cx: &Context<'_>) -> Result<Reply> {
    let id = cx.required("id")?;
    let form = Form::new(url!("drive-clear", id = id), "Clear the errors", Command::new("cairn drive clear").arg(id));
    let effect = html! { p { "This resets the error counts. If the drive has failed, its node opens its drives again, and requests wait meanwhile." } };
    plan_dialog("Clear the drive's errors", Ok(form.fields(effect)))
}

pub async fn clear(cx: &Context<'_>) -> Result<Reply> {
    let cleared = cx.admin(endpoints::CLEAR_DRIVE, &DriveRequest { drive: cx.required("id")?.to_owned() }).await?;
    Ok(Reply::done(format!("The errors of {} were cleared.", cleared.label)))
}

pub async fn plan_abandon(cx: &Context<'_>) -> Result<Reply> {
    let id = cx.required("id")?;
    let form =
        Form::new(url!("drive-abandon", id = id), "Abandon the drive", Command::new("cairn drive abandon").arg(id));
    let effect = html! {
        p { "This removes the drive for good, with its parts of the objects that " code { "cairn unreadable" } " lists. It is refused if one of them can be read again." }
    };
    plan_dialog("Abandon the drive", Ok(form.confirm("abandon").fields(effect)))
}

pub async fn abandon(cx: &Context<'_>) -> Result<Reply> {
    cx.admin(endpoints::ABANDON_DRIVE, &DriveRequest { drive: cx.required("id")?.to_owned() }).await?;
    Ok(Reply::done("The drive was abandoned. Keep it attached until the metadata of its node has moved."))
}

pub async fn plan_scrub(cx: &Context<'_>) -> Result<Reply> {
    let drive = cx.optional("drive");
    let command = drive.into_iter().fold(Command::new("cairn scrub start"), Command::arg);
    let command = command.template("--bytes-per-second", "{rate}MiB");
    let form = Form::new(url!("scrub", drive = drive.unwrap_or_default()), "Start the scrub", command);
    let body = cx.admin(endpoints::GET_SCRUB, &Empty {}).await.map(|mut reports| {
        if let Some(drive) = drive {
            reports.drives.retain(|report| report.drive == drive);
            reports.unreachable.clear();
        }
        form.fields(scrub_plan(&reports))
    });
    plan_dialog(if drive.is_some() { "Scrub the drive" } else { "Scrub all drives" }, body)
}

fn scrub_plan(DriveReports { drives, unreachable }: &DriveReports) -> Markup {
    let sizes = drives.iter().map(|report| report.live_bytes);
    let seconds = sizes.clone().max().unwrap_or(0).div_ceil(SCRUB_MIB_PER_SECOND * MIB);
    let running = drives.iter().filter(|report| report.scrub.is_some_and(|scrub| !scrub.finished)).count();
    let skipped: Vec<_> = unreachable.iter().map(|(node, error)| format!("{node}: {error}")).collect();
    html! {
        p { "A scrub reads every chunk and verifies its checksums. Damaged chunks are rebuilt." }
        dl.properties.plan {
            dt { "Drives" }
            dd { @if let [only] = &drives[..] { (text(&only.label)) } @else { (counted(drives.len(), "drive")) } }
            dt { "Data to read" } dd { (bytes(sizes.sum())) }
            dt { "Duration" } dd { (duration::estimate(seconds)) " at " (SCRUB_MIB_PER_SECOND) " MiB/s" }
            @if running > 0 {
                dt { "In progress" }
                dd { (counted_phrase(running as u64, "scrub restarts", "scrubs restart")) " from the beginning" }
            }
        }
        @if !skipped.is_empty() { (ui::notice(Tone::Warning, html! { "These nodes are skipped:" (list(&skipped)) })) }
        (Field::number("rate", "Read rate for each drive, in MiB/s").value(SCRUB_MIB_PER_SECOND).required())
    }
}

pub async fn scrub(cx: &Context<'_>) -> Result<Reply> {
    let bytes_per_second = cx.parse::<u64>("rate")?.unwrap_or(SCRUB_MIB_PER_SECOND).saturating_mul(MIB);
    let request = StartScrubRequest { bytes_per_second, drive: cx.optional("drive").map(str::to_owned) };
    let reports = cx.admin(endpoints::START_SCRUB, &request).await?;
    Ok(Reply::done(format!(
        "{} being scrubbed.",
        counted_phrase(reports.drives.len() as u64, "drive is", "drives are")
    )))
}

async fn read_rebalance_plan(cx: &Context<'_>) -> Result<RebalancePlan> {
    let mut plan = RebalancePlan::default();
    for _ in 0..REBALANCE_PAGES_MAX {
        let request = RebalanceRequest { after: plan.next.take() };
        plan.merge(cx.admin(endpoints::PLAN_REBALANCE, &request).await?);
        if plan.next.is_none() {
            break;
        }
    }
    Ok(plan)
}

pub async fn plan_rebalance(cx: &Context<'_>) -> Result<Reply> {
    let body = read_rebalance_plan(cx).await.map(|plan| match (plan.chunks_moving, &plan.next) {
        (0, None) => html! {
            (ui::notice(Tone::Good, "The data is already balanced. No chunk would move."))
            (Command::new("cairn rebalance plan"))
        },
        _ => {
            let action = url!("repair", action = "rebalance");
            Form::new(action, "Start the rebalance", Command::new("cairn rebalance apply"))
                .fields(rebalance_plan(&plan))
        }
    });
    plan_dialog("Rebalance", body)
}

fn rebalance_plan(plan: &RebalancePlan) -> Markup {
    let mut drives: Vec<_> = plan.drives.iter().collect();
    drives.sort_by_key(|drive| (drive.has_space(), Reverse(drive.incoming_bytes + drive.outgoing_bytes)));
    let rows = html! {
        @for drive in drives.iter().take(REBALANCE_ROWS_MAX) {
            tr {
                td {
                    (text(&drive.label))
                    @if !drive.has_space() { " " (ui::badge(Tone::Warning, "Not enough space")) }
                }
                td.number { (bytes(drive.bytes)) }
                td.number.wide { (bytes(drive.incoming_bytes)) }
                td.number.wide { (bytes(drive.outgoing_bytes)) }
                td.number { (bytes(drive.bytes_after())) }
            }
        }
    };
    html! {
        p { "A rebalance spreads the data over all drives. Clients have priority, and all data keeps the protection of its profile." }
        @if plan.next.is_some() {
            (ui::notice(Tone::Warning, html! {
                "This plan covers only the first " (ui::number(plan.chunks)) " chunks, so more data may move. "
                code { "cairn rebalance plan" } " examines all of them."
            }))
        }
        dl.properties.plan {
            dt { "Data to move" }
            dd { (bytes(plan.bytes_moving)) " in " (plan.chunks_moving) " of " (counted(plan.chunks, "chunk")) }
            @if let Some(seconds) = plan.seconds() { dt { "Duration" } dd { (duration::estimate(seconds)) } }
        }
        (ui::table("Drives", &["Drive", "Before|number", "In|number wide", "Out|number wide", "After|number"], rows))
        @if drives.len() > REBALANCE_ROWS_MAX {
            small { "These are the " (REBALANCE_ROWS_MAX) " most affected of " (drives.len()) " drives." }
        }
    }
}

pub async fn confirm_repair(cx: &Context<'_>) -> Result<Reply> {
    let action = cx.required("action")?;
    let (label, command, effect) = match action {
        "pause" => (
            "Pause repair",
            "cairn repair pause",
            "All data movement stops, also across restarts. Degraded objects stay degraded until repair is resumed.",
        ),
        "resume" => ("Resume repair", "cairn repair resume", "Rebuilds, drains and all other jobs continue."),
        "stop-rebalance" => {
            ("Stop the rebalance", "cairn rebalance stop", "Data that has not moved yet stays in place.")
        }
        _ => return Err(Error::invalid("unknown action")),
    };
    let form = Form::new(url!("repair", action = action), label, Command::new(command));
    Ok(Reply::dialog(label, form.fields(html! { p { (effect) } })))
}

pub async fn control_repair(cx: &Context<'_>) -> Result<Reply> {
    let (command, message) = match cx.required("action")? {
        "pause" => (RepairCommand::Pause, "Repair is paused."),
        "resume" => (RepairCommand::Resume, "Repair has resumed."),
        "rebalance" => (RepairCommand::StartRebalance, "The rebalance has started."),
        "stop-rebalance" => (RepairCommand::StopRebalance, "The rebalance is stopped."),
        _ => return Err(Error::invalid("unknown action")),
    };
    cx.admin(endpoints::CONTROL_REPAIR, &command).await?;
    Ok(Reply::done(message))
}
