//! The first page: whether the data is safe, capacity, running jobs and traffic.

mod charts;
pub(super) mod problems;
mod protection;
mod safety;

use cairn_admin_api::api::metrics::{HistoryRequest, MetricsHistory};
use cairn_admin_api::api::repair::{RepairJob, RepairJobKind};
use cairn_admin_api::api::standby::StandbyRole;
use cairn_admin_api::api::status::{ClusterStatus, Fullness};
use cairn_admin_api::format::capacity::{stranded_advice, stranded_bytes, usable_bytes};
use cairn_admin_api::format::{bytes, counted, jobs as job_text, traffic};
use cairn_admin_api::{Empty, endpoints};
use maud::{Markup, html};

use self::charts::Range;
use super::{Route, routes};
use crate::context::Context;
use crate::error::Result;
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Tone, icon};
use crate::url::url;

pub static ROUTES: &[Route] = routes![
    GET "" => page,
    GET "backup-enable" => protection::backup_dialog,
    POST "backup-enable" => protection::enable_backup,
    GET "alerts" => protection::alerts_dialog,
    POST "alerts" => protection::add_alert,
];

/// The interval at which nodes take samples.
const REFRESH_SECONDS: u32 = 5;

async fn page(cx: &Context<'_>) -> Result<Reply> {
    if !cx.may("cairn:GetStatus") {
        return Ok(Reply::Redirect(url!("buckets")));
    }
    let range = Range::parse(cx.optional("range"))?;
    let request = HistoryRequest { seconds: Some(range.seconds), until_ms: None };
    let (status, history) =
        futures::join!(cx.admin(endpoints::GET_STATUS, &Empty {}), cx.admin(endpoints::GET_METRICS_HISTORY, &request));
    let status = status?;
    let body = html! {
        (ui::heading("Overview"))
        // Wrap the optional parts in one element, so that a refresh keeps the charts when those parts come or go.
        div.stack {
            (safety::banner(cx, &status))
            @if let Some(pair) = status.standby.as_ref().filter(|pair| pair.role == StandbyRole::Standby) {
                (ui::notice(Tone::Info, format!("Read-only: {}.", cairn_admin_api::format::standby::summary(pair))))
            }
            (jobs(&status))
            @if status.stored.buckets == 0 { (first_steps()) }
        }
        (stats(&status, history.as_ref().ok()))
        (charts::section(&history, range))
        (protection::card(cx, &status))
        div.columns { (safety::durability(&status)) (capacity(&status, &history)) }
    };
    Ok(Page::new(Section::Overview, "Overview", body).script("charts.js").live(REFRESH_SECONDS).into())
}

fn first_steps() -> Markup {
    let steps = [
        ("buckets", "Create a bucket", "Then drag files onto its page to upload them."),
        ("credentials", "Connect a client", "Copy the settings for aws-cli, rclone or boto3."),
        ("access", "Add a user", "Give each person and application its own key."),
    ];
    let body = html! {
        ol.first-steps {
            @for (route, title, help) in steps { li { div { a href=(url!(route)) { (title) } p.muted { (help) } } } }
        }
    };
    ui::card("First steps", html! {}, body)
}

fn stats(status: &ClusterStatus, history: Option<&MetricsHistory>) -> Markup {
    let stored = &status.stored;
    let now = history.map(|history| history.latest).unwrap_or_default();
    let working = status.capacity.drives.len();
    let alive = status.nodes.iter().filter(|node| node.is_alive()).count();
    let nodes = match status.nodes.len() {
        1 => "on one server".to_owned(),
        nodes => format!("{alive} of {nodes} nodes are up"),
    };
    let versions = format!("Versions: {}", ui::number(stored.versions));
    let buckets = match (counted(stored.buckets, "bucket"), stored.compression_saved_bytes) {
        (buckets, 0) => format!("in {buckets}"),
        (buckets, saved) => format!("in {buckets}; compression saves {}", bytes(saved)),
    };
    let transferred = traffic::throughput(now.rate(now.sent_bytes.saturating_add(now.received_bytes)));
    let transferred = if now.seconds == 0 { "no sample yet".to_owned() } else { format!("{transferred} transferred") };
    html! {
        div.stats {
            (ui::stat("Stored", bytes(stored.total_bytes()), buckets))
            @if let Some(usable) = usable_bytes(status) { (ui::stat("Usable", bytes(usable), "left for new objects")) }
            (ui::stat("Objects", ui::number(stored.objects), versions))
            (ui::stat("Active drives", format!("{working} of {}", status.drives.len()), nodes))
            (ui::stat("Requests", traffic::rate(now.rate(now.requests())), transferred))
        }
    }
}

fn capacity(status: &ClusterStatus, history: &Result<MetricsHistory>) -> Markup {
    let (tone, state) = match status.capacity.state {
        Fullness::Normal => (Tone::Info, html! {}),
        Fullness::NearlyFull => (Tone::Warning, ui::badge(Tone::Warning, "A drive is nearly full")),
        Fullness::Full => (Tone::Danger, ui::badge(Tone::Danger, "A drive is full")),
    };
    let space = match history {
        Ok(history) => history.space,
        Err(error) => return ui::card("Capacity", state, ui::failure(error)),
    };
    let total = space.used_bytes.saturating_add(space.free_bytes);
    let body = html! {
        div.usage {
            p { span { strong { (bytes(space.used_bytes)) } " used, with parity and garbage" } span { (bytes(space.free_bytes)) " free" } }
            (ui::bar(tone, "Used space", space.used_bytes as f64 / total.max(1) as f64))
        }
        @if let Some(usable) = usable_bytes(status) {
            p {
                "There is room for about " strong { (bytes(usable)) } " of new objects."
                @if let Some(stranded) = stranded_bytes(status) {
                    " " (bytes(stranded)) " of the free space is stranded"
                    @match stranded_advice(status) {
                        Some(advice) => { " " (ui::text(&advice)) "." }
                        None => ", because it is on too few drives. Add a drive to use it.",
                    }
                }
            }
        }
        p.muted { (icon("trending-up")) " " (traffic::forecast(&space)) "." }
    };
    ui::card("Capacity", state, body)
}

/// A card with the running jobs, or nothing.
pub(super) fn jobs(status: &ClusterStatus) -> Markup {
    let active: Vec<&RepairJob> = job_text::active(&status.repair.jobs).collect();
    if active.is_empty() {
        return html! {};
    }
    let paused = html! { @if status.repair.paused { (ui::badge(Tone::Warning, "Paused")) } };
    ui::card("Running jobs", paused, html! { @for active in active { (job(active)) } })
}

fn job(job: &RepairJob) -> Markup {
    let title = match job.kind {
        RepairJobKind::Rebuild => "Rebuilding missing chunks",
        RepairJobKind::Recode => "Re-encoding stripes",
        RepairJobKind::Drain => "Draining drives",
        RepairJobKind::Rebalance => "Rebalancing",
        RepairJobKind::Profile => "Applying a profile",
        RepairJobKind::Transition => "Lifecycle transitions",
        RepairJobKind::Compact => "Compacting stripes",
        RepairJobKind::Pack => "Packing small objects",
        RepairJobKind::Collect => "Deleting garbage",
    };
    let tone = if job.blocked_by.is_some() { Tone::Warning } else { Tone::Info };
    html! {
        div.usage {
            p { strong { (title) } span { (ui::message(&job_text::remaining(job))) } }
            (ui::bar(tone, title, f64::from(job.percent_done) / 100.0))
        }
    }
}
