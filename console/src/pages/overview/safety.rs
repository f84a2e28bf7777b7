//! Whether the data is safe, what to do if it is not, and how many failures it survives.

use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::{SafetyLevel, Verdict};
use cairn_admin_api::format::durability;
use cairn_admin_api::format::safety::{sentence, standard_tolerance};
use maud::{Markup, html};

use super::problems;
use crate::context::Context;
use crate::layout;
use crate::ui::{self, Tone, icon};
use crate::url::url;

const MARKS_MAX: u8 = 8;

pub fn banner(cx: &Context<'_>, status: &ClusterStatus) -> Markup {
    let (shown, hints): (Vec<Problem>, Vec<Problem>) =
        status.problems().into_iter().partition(|it| it.severity > Severity::Hint);
    let (tone, symbol) = match shown.first() {
        Some(worst) if worst.severity == Severity::Critical => (Tone::Danger, "shield-x"),
        Some(worst) if worst.is(ProblemKind::RedundancyUnknown) => (Tone::Info, "hourglass"),
        Some(worst) if worst.severity == Severity::Warning => (Tone::Warning, "shield-alert"),
        _ if status.verdict().level != SafetyLevel::Safe => (Tone::Warning, "shield-alert"),
        _ => (Tone::Good, "shield-check"),
    };
    html! {
        section.card.safety.(tone.class()) {
            div.safety-summary {
                (icon(symbol))
                div { h2 aria-live="polite" { (ui::text(&sentence(status))) } }
                a.button href=(url!("cluster")) { (layout::cluster_label(cx)) (icon("chevron-right")) }
            }
            (problems::list(cx, status, &shown))
            @if !hints.is_empty() {
                details { summary { "Hints (" (hints.len()) ")" } (problems::list(cx, status, &hints)) }
            }
        }
    }
}

pub fn durability(status: &ClusterStatus) -> Markup {
    let Verdict { data, metadata, .. } = status.verdict();
    let unknown = if status.has_chunks() { "Being checked" } else { "No chunks yet" };
    let row = |name: &str, of_data: Option<u8>, of_metadata: u8, target: u8| {
        html! {
            tr {
                td { (name) }
                td { @match of_data { Some(margin) => (meter(margin, target)), None => span.muted { (unknown) } } }
                td { (meter(of_metadata, target)) }
            }
        }
    };
    let rows = html! {
        @if let Some(zones) = metadata.zones { (row("Zones", data.zones, zones, 0)) }
        @if status.nodes.len() > 1 { (row("Nodes", data.nodes, metadata.nodes.unwrap_or(0), 0)) }
        (row("Drives", data.spare_drives(), metadata.spare_drives().unwrap_or(0), standard_tolerance(status).unwrap_or(0)))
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
