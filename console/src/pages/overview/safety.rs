//! Whether the data is safe, what to do if it is not, and how many failures it survives.

use cairn_admin_api::api::metrics::MetricsHistory;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::format::safety::{Level, Safety, data_margin, standard_tolerance};
use cairn_admin_api::format::{advice, capacity, durability, traffic};
use maud::{Markup, html};

use crate::ui::{self, Tone, icon};
use crate::url::url;

/// A large failure has a reason and a remedy for each drive.
const ITEMS_MAX: usize = 8;

const MARKS_MAX: u8 = 8;

pub fn banner(status: &ClusterStatus, history: Option<&MetricsHistory>) -> Markup {
    let Safety { level, sentence } = Safety::of(status);
    let (tone, symbol) = match level {
        Level::Safe => (Tone::Good, icon("shield-check")),
        Level::Checking => (Tone::Info, icon("hourglass")),
        Level::Warning => (Tone::Warning, icon("shield-alert")),
        Level::Critical => (Tone::Danger, icon("shield-x")),
    };
    let (problems, remedies) = problems_and_remedies(status, level);
    let recommendations: Vec<String> = status.advice.iter().cloned().chain(advice::drive_advice(status)).collect();
    html! {
        section.card.safety.(tone.class()) {
            div.safety-summary {
                (symbol)
                div {
                    h2 aria-live="polite" { (sentence) }
                    @if let Some(caveat) = history.and_then(traffic::shared_disks) {
                        p.warning { (Tone::Warning.icon()) " " (caveat) "." }
                    }
                }
                a.button href=(url!("cluster")) { "Cluster map" (icon("chevron-right")) }
            }
            @if !problems.is_empty() || !remedies.is_empty() {
                div.columns {
                    @for (title, items) in [("What is wrong", &problems), ("What to do", &remedies)] {
                        @if !items.is_empty() { div { h3 { (title) } (list(items)) } }
                    }
                }
            }
            @if !recommendations.is_empty() {
                details { summary { "Advice (" (recommendations.len()) ")" } (list(&recommendations)) }
            }
        }
    }
}

fn problems_and_remedies(status: &ClusterStatus, level: Level) -> (Vec<String>, Vec<String>) {
    let down = status.nodes.iter().filter(|node| !node.is_alive());
    let mut problems: Vec<String> = down.map(|node| format!("Node {} is {}", node.name(), node.liveness)).collect();
    let mut remedies = Vec::new();
    if level != Level::Checking {
        problems.extend(status.reasons.iter().cloned());
        remedies.extend(advice::remedies(status));
    }
    if status.fully_redundant && standard_tolerance(status) == Some(0) {
        let remedy = "Add drives with `cairn drive add DIR`: three drives tolerate one failure, and six tolerate two.";
        remedies.push(remedy.to_owned());
    }
    problems.extend(capacity::findings(&status.capacity));
    problems.extend(advice::damage_warnings(status).chain(advice::quarantine_warning(status)));
    remedies.extend(capacity::remedy(&status.capacity));
    (problems, remedies)
}

fn list(messages: &[String]) -> Markup {
    html! {
        ul {
            @for message in messages.iter().take(ITEMS_MAX) { li { (ui::message(message)) } }
            @if messages.len() > ITEMS_MAX {
                li { (messages.len() - ITEMS_MAX) " more: " code { "cairn doctor" } " lists all." }
            }
        }
    }
}

pub fn durability(status: &ClusterStatus) -> Markup {
    let (data, metadata) = (&status.data, &status.metadata);
    let unknown = match data.survives_drives {
        Some(_) => "No chunks yet",
        None if data.stripes_lost + data.stripes_unreachable > 0 => "Partly unreadable",
        None => "Being checked",
    };
    let row = |name: &str, of_data: Option<u8>, of_metadata: u8, target: u8| {
        html! {
            tr {
                td { (name) }
                td { @match of_data { Some(margin) => (meter(margin, target)), None => span.muted { (unknown) } } }
                td { (meter(of_metadata, target)) }
            }
        }
    };
    let known = |margin: Option<u8>| margin.filter(|margin| *margin != u8::MAX);
    let nodes = known(data.survives_nodes).map(|nodes| nodes.min(data_margin(status).unwrap_or(nodes)));
    let rows = html! {
        (row("Drives", data_margin(status), metadata.survives_drives, standard_tolerance(status).unwrap_or(0)))
        @if status.nodes.len() > 1 { (row("Nodes", nodes, metadata.survives_nodes, 0)) }
        @if let Some(zones) = metadata.survives_zones { (row("Zones", known(data.survives_zones), zones, 0)) }
    };
    let coding = ui::badge(Tone::Neutral, format!("Erasure coding {}", status.standard));
    let body = html! {
        (ui::table("Failures survived", &["Can still fail", "Data", "Metadata"], rows))
        @if let Some(estimate) = &status.durability {
            p { "Healing is " (ui::message(&durability::healing(status, estimate))) "." }
            p { "Estimate: " strong { (durability::summary(estimate)) } span.muted { ", " (durability::assumptions(estimate)) "." } }
        }
    };
    ui::card("Durability", coding, body)
}

/// One filled mark for each failure that is survived, and empty ones up to `target`.
fn meter(margin: u8, target: u8) -> Markup {
    let tone = if margin == 0 || margin < target { Tone::Warning } else { Tone::Good };
    html! {
        span.margin-meter.(tone.class()) {
            strong { (margin) }
            @for mark in 0..margin.max(target).clamp(1, MARKS_MAX) { span.filled[mark < margin] {} }
        }
    }
}
