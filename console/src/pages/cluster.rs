//! The cluster page: a live map of zones, nodes and drives, and its read-only form for a cluster without a quorum.

mod backup;
mod classes;
mod details;
mod jobs;
mod maintenance;
mod map;
mod recovery;
mod state;
mod topology;
mod upgrade;

use cairn_admin_api::api::drive::DriveState;
use cairn_admin_api::api::quorum::NoQuorumReport;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::format::{bytes, counted, safety};
use cairn_admin_api::{Empty, endpoints};
use maud::{Markup, html};

use self::map::Map;
use super::{Route, overview, routes};
use crate::context::Context;
use crate::error::Result;
use crate::layout;
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Command, Tone, icon, text};
use crate::url::{Url, url};

const REFRESH_SECONDS: u32 = 2;

/// With up to this many nodes, the jobs are shown below the map, so that they do not push it off the screen.
const SMALL_MAP_NODES_MAX: usize = 6;

/// The most items in a list, so that many failures do not push the map off the screen.
const LIST_ITEMS_MAX: usize = 6;

pub static ROUTES: &[Route] = routes![
    GET "cluster" => page,
    GET "jobs" => jobs::page,
    GET "drive" => details::drive,
    GET "drive-class" => classes::dialog,
    POST "drive-class" => classes::save,
    GET "node" => details::node,
    GET "node-can-stop" => details::can_stop,
    GET "drain" => topology::plan_drain,
    POST "drain" => topology::drain,
    GET "drive-add" => topology::plan_addition,
    POST "drive-add" => topology::add,
    POST "standard-geometry" => topology::change_geometry,
    GET "node-remove" => topology::plan_removal,
    POST "node-remove" => topology::remove,
    GET "drive-clear" => maintenance::plan_clear,
    POST "drive-clear" => maintenance::clear,
    GET "drive-abandon" => maintenance::plan_abandon,
    POST "drive-abandon" => maintenance::abandon,
    GET "scrub" => maintenance::plan_scrub,
    POST "scrub" => maintenance::scrub,
    GET "rebalance" => maintenance::plan_rebalance,
    GET "repair" => maintenance::confirm_repair,
    POST "repair" => maintenance::control_repair,
    GET "recovery" => recovery::page,
    GET "recovery-finish" => recovery::plan_finish,
    POST "recovery-finish" => recovery::finish,
    GET "upgrade" => upgrade::plan,
    POST "upgrade" => upgrade::finalize,
];

async fn page(cx: &Context<'_>) -> Result<Reply> {
    let status = cx.admin(endpoints::GET_STATUS, &Empty {}).await?;
    let title = layout::cluster_label(cx);
    let what = if status.is_standalone() { "a drive" } else { "a node or a drive" };
    let upgrade = upgrade::notice(cx, &status.upgrade);
    let jobs = html! { div.stack.findings { (overview::jobs(&status)) } };
    let map = Map::new(&status).render(cx.parse("start")?.unwrap_or(0));
    let body = html! {
        (ui::header(title, format!("Select {what} for its details and actions."), actions(cx, &status)))
        div.stack.findings { (findings(cx, &status)) (upgrade) }
        (summary(&status))
        @if status.nodes.len() <= SMALL_MAP_NODES_MAX { (map) (jobs) } @else { (jobs) (map) }
        (classes::card(&status))
        (backup::card(&status.backups))
    };
    Ok(Page::new(Section::Cluster, title, body).live(REFRESH_SECONDS).into())
}

fn actions(cx: &Context<'_>, status: &ClusterStatus) -> Markup {
    let control = |url, symbol, label| action_button(cx, "cairn:ControlRepair", url, symbol, label);
    html! {
        @if cx.may("cairn:ListJobs") { a.button href=(url!("jobs")) { (icon("clock")) "Jobs" } }
        (action_button(cx, "cairn:StartScrub", url!("scrub"), "scan-search", "Scrub"))
        @if status.repair.rebalancing {
            (control(url!("repair", action = "stop-rebalance"), "scale", "Stop the rebalance"))
        }
        @else { (control(url!("rebalance"), "scale", "Rebalance")) }
        @if status.repair.paused { (control(url!("repair", action = "resume"), "play", "Resume repair")) }
        @else { (control(url!("repair", action = "pause"), "pause", "Pause repair")) }
        (action_button(cx, "cairn:AddDrive", url!("drive-add"), "plus", "Add a drive"))
    }
}

fn summary(status: &ClusterStatus) -> Markup {
    let ClusterStatus { nodes, drives, metadata, .. } = status;
    let verdict = status.verdict();
    let alive = nodes.iter().filter(|node| node.is_alive()).count();
    let voters = format!(
        "{}, of which {} more may fail",
        counted(metadata.voters, "voter"),
        verdict.metadata.nodes.unwrap_or(0)
    );
    let in_use = drives.iter().filter(|drive| drive.state != DriveState::Lost && drive.problem.is_none()).count();
    let in_state = |state| drives.iter().filter(|drive| drive.state == state).count();
    let others = format!("{} draining, {} lost", in_state(DriveState::Draining), in_state(DriveState::Lost));
    let stored = bytes(drives.iter().map(|drive| drive.bytes).sum());
    let margin = match verdict.data.drives {
        None => "The margin is not known".to_owned(),
        Some(..0) if verdict.depends_on_backup() => {
            format!("{} is only in the backup", bytes(status.data.bytes_in_backup))
        }
        Some(..0) => "Some data may be unreadable".to_owned(),
        Some(_) if !status.has_chunks() => "No data is on the drives yet".to_owned(),
        Some(drives) => format!("The data {}", safety::margin(drives)),
    };
    html! {
        div.stats {
            (ui::stat("Redundancy", safety::label(verdict.level), margin))
            @if !status.is_standalone() { (ui::stat("Nodes alive", format!("{alive} of {}", nodes.len()), voters)) }
            (ui::stat("Drives in use", format!("{in_use} of {}", drives.len()), others))
            (ui::stat("On the drives", stored, format!("With parity; erasure coding {}", status.standard)))
        }
    }
}

/// The problems that need attention, above the map. The overview has the others too.
fn findings(cx: &Context<'_>, status: &ClusterStatus) -> Markup {
    let mut problems = status.problems();
    problems.retain(|problem| problem.severity.needs_attention());
    html! {
        @if let Some(worst) = problems.first() {
            (ui::notice(overview::problems::tone(worst), html! {
                strong { (text(&safety::sentence(status))) "." } (overview::problems::list(cx, status, &problems))
            }))
        }
        @if status.unfinished_recovery().is_some_and(|recovery| recovery.drill) {
            (ui::notice(Tone::Info, html! { "This is a restore drill. " a href=(url!("recovery")) { "Open the report" } }))
        }
        @if status.repair.paused {
            (ui::notice(Tone::Warning, html! {
                strong { "Repair is paused. " } "No data is rebuilt or moved until it is resumed."
            }))
        }
    }
}

/// The read-only page that is shown in place of any other page while the cluster has no quorum.
pub fn without_quorum(report: &NoQuorumReport) -> Page {
    let stale = ui::badge(Tone::Warning, html! { (icon("clock")) "Stale and read-only" });
    let body = html! {
        (ui::header("No quorum", "This page updates by itself when the cluster is available again.", stale))
        (ui::notice(Tone::Danger, html! {
            strong { "The cluster is unavailable: " (report.quorum.summary()) "." } (list(&report.reasons))
        }))
        (ui::card("What to do", html! {}, html! { (list(&report.remedies)) (Command::new("cairn status")) }))
        (ui::notice(Tone::Warning, text(&report.stale)))
        (Map::read_only(&report.nodes, &report.drives).render(0))
    };
    Page::new(Section::Cluster, "No quorum", body).live(REFRESH_SECONDS)
}

/// A button that opens a dialog, if the user has the permission for `action`.
fn action_button(cx: &Context<'_>, action: &str, url: Url, symbol: &str, label: &str) -> Markup {
    html! { @if cx.may(action) { (ui::dialog_button(url, "", html! { (icon(symbol)) (label) })) } }
}

/// A dialog that shows the plan of an action, or the error if planning failed.
fn plan_dialog(title: &str, plan: Result<Markup>) -> Result<Reply> {
    Ok(Reply::dialog(title, plan.unwrap_or_else(|error| ui::failure(&error))))
}

fn list(items: &[String]) -> Markup {
    html! {
        ul {
            @for item in items.iter().take(LIST_ITEMS_MAX) { li { (ui::message(item)) } }
            @if items.len() > LIST_ITEMS_MAX { li { "and " (items.len() - LIST_ITEMS_MAX) " more" } }
        }
    }
}
