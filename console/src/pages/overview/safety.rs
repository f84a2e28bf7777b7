//! Whether the data is safe, what to do if it is not, and how many failures it survives.

use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::{SafetyLevel, Verdict};
use cairn_admin_api::format::causes::causes;
use cairn_admin_api::format::safety::{sentence, standard_tolerance};
use cairn_admin_api::format::{advice, capacity, consumer, durability};
use maud::{Markup, html};

use crate::ui::{self, Tone, icon};
use crate::url::url;

/// The most problems or remedies that are shown. A large failure would list one of each for every drive.
const ITEMS_MAX: usize = 8;

const MARKS_MAX: u8 = 8;

pub fn banner(status: &ClusterStatus) -> Markup {
    let verdict = status.verdict();
    let (problems, remedies) = problems_and_remedies(status, &verdict);
    let (tone, symbol) = match verdict.level {
        level if level >= SafetyLevel::AtRisk || status.capacity.refuses_data() => (Tone::Danger, icon("shield-x")),
        _ if !verdict.lapses.is_empty() => (Tone::Danger, icon("shield-alert")),
        SafetyLevel::Safe if !verdict.needs_attention && verdict.findings.is_empty() && problems.is_empty() => {
            (Tone::Good, icon("shield-check"))
        }
        SafetyLevel::Unknown => (Tone::Info, icon("hourglass")),
        _ => (Tone::Warning, icon("shield-alert")),
    };
    let improvements =
        verdict.caveats().filter(|_| verdict.level.is_healthy()).filter_map(|caveat| caveat.remedy.clone());
    let recommendations: Vec<String> = improvements.chain(status.advice.iter().cloned()).collect();
    html! {
        section.card.safety.(tone.class()) {
            div.safety-summary {
                (symbol)
                div {
                    h2 aria-live="polite" { (sentence(status)) }
                    @for caveat in verdict.caveats().take(ITEMS_MAX) {
                        p.warning { (Tone::Warning.icon()) " Note: " (caveat.message) "." }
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

fn problems_and_remedies(status: &ClusterStatus, verdict: &Verdict) -> (Vec<String>, Vec<String>) {
    let (mut problems, mut remedies) = match verdict.level {
        SafetyLevel::Unknown => (Vec::new(), Vec::new()),
        _ => (causes(status).iter().map(|cause| cause.describe(status.as_of_ms)).collect(), advice::remedies(status)),
    };
    problems.extend(capacity::findings(&status.capacity));
    problems.extend(advice::damage_warnings(status).chain(advice::quarantine_warning(status)));
    problems.extend(consumer::warnings(&status.transfers));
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
        (row("Drives", data.spare_drives(), metadata.spare_drives().unwrap_or(0), standard_tolerance(status).unwrap_or(0)))
        @if status.nodes.len() > 1 { (row("Nodes", data.nodes, metadata.nodes.unwrap_or(0), 0)) }
        @if let Some(zones) = metadata.zones { (row("Zones", data.zones, zones, 0)) }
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
