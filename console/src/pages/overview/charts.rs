//! The charts of the metrics history. `assets/charts.js` draws them from the data in their attributes.

use cairn_admin_api::api::metrics::{MetricsHistory, Traffic};
use cairn_admin_api::format::traffic::{bottlenecks, latency, missing_nodes};
use cairn_admin_api::format::{bytes, counted};
use maud::{Markup, html};
use serde_json::{Value, json};

use crate::error::{Error, Result};
use crate::ui::{self, Tone};
use crate::url::url;

#[derive(Debug, Clone, Copy)]
pub struct Range {
    name: &'static str,
    label: &'static str,
    pub seconds: u64,
}

const RANGES: [Range; 5] = [
    Range { name: "", label: "15 minutes", seconds: 900 },
    Range { name: "hour", label: "Hour", seconds: 3600 },
    Range { name: "day", label: "Day", seconds: 86_400 },
    Range { name: "month", label: "Month", seconds: 30 * 86_400 },
    Range { name: "year", label: "Year", seconds: 365 * 86_400 },
];

const POINTS_MIN: usize = 36;

impl Range {
    pub fn parse(name: Option<&str>) -> Result<Self> {
        let found = RANGES.into_iter().find(|range| range.name == name.unwrap_or_default());
        found.ok_or_else(|| Error::invalid("the range must be hour, day, month or year"))
    }
}

/// One line of a chart: its label, the CSS variable of its color, and a function for its value at a data point.
type Line = (&'static str, &'static str, fn(&Traffic) -> Option<f64>);

const REQUESTS: &[Line] = &[
    ("Read", "--chart-1", |at| at.rate(at.reads)),
    ("Write", "--chart-2", |at| at.rate(at.writes)),
    ("List", "--chart-3", |at| at.rate(at.lists)),
    ("Delete", "--chart-4", |at| at.rate(at.deletes)),
    ("Other", "--muted", |at| at.rate(at.others)),
];

const THROUGHPUT: &[Line] =
    &[("Sent", "--chart-1", |at| at.rate(at.sent_bytes)), ("Received", "--chart-2", |at| at.rate(at.received_bytes))];

const LATENCY: &[Line] = &[
    ("Median", "--chart-1", |at| at.p50_micros.map(|micros| micros as f64)),
    ("99th percentile", "--chart-3", |at| at.p99_micros.map(|micros| micros as f64)),
];

const ERRORS: &[Line] = &[
    ("Server (5xx)", "--danger", |at| at.rate(at.server_errors)),
    ("Client (4xx)", "--chart-4", |at| at.rate(at.client_errors)),
];

pub fn section(history: &Result<MetricsHistory>, range: Range) -> Markup {
    let links = RANGES.map(|range| (range.label, format!("{}#traffic", url!("", range = range.name))));
    html! {
        section #traffic .stack {
            div.card-header {
                h2 { "S3 traffic" }
                nav.ranges aria-label="Time range" {
                    @for (label, link) in links {
                        a href=(link) aria-current=[(label == range.label).then_some("true")] { (label) }
                    }
                }
            }
            @match history {
                Err(error) => (ui::failure(error)),
                Ok(history) => {
                    @if history.total.requests() == 0 { (no_traffic(range)) } @else { (charts(history)) }
                    @for sentence in bottlenecks(history) { p.muted { (ui::message(&sentence)) } }
                    @if let Some(missing) = missing_nodes(history) {
                        (ui::notice(Tone::Neutral, html! { (ui::text(&missing)) "." }))
                    }
                }
            }
        }
    }
}

fn no_traffic(range: Range) -> Markup {
    let title = format!("No requests in the last {}", range.label.to_lowercase());
    let help = "Requests, throughput, latency and errors appear here a few seconds after a client uses S3.";
    html! { div.card { (ui::empty("chart-line", &title, help)) } }
}

fn charts(history: &MetricsHistory) -> Markup {
    let total = &history.total;
    let requests = format!("{} in total", ui::number(total.requests()));
    let throughput = format!("{} sent, {} received", bytes(total.sent_bytes), bytes(total.received_bytes));
    let percentiles = format!("median {}, 99% under {}", latency(total.p50_micros), latency(total.p99_micros));
    let (server, client) = (counted(total.server_errors, "server error"), counted(total.client_errors, "client error"));
    html! {
        div.columns {
            (chart(history, "Requests", &requests, "requests", REQUESTS))
            (chart(history, "Throughput", &throughput, "bytes", THROUGHPUT))
            (chart(history, "Latency, without large uploads", &percentiles, "micros", LATENCY))
            (chart(history, "Errors", &format!("{server}, {client}"), "requests", ERRORS))
        }
    }
}

fn chart(history: &MetricsHistory, title: &str, summary: &str, unit: &str, lines: &[Line]) -> Markup {
    // Round the values to keep the page small. Those below 100 keep three significant digits, so that a rate as low as one
    // request per day does not become 0.
    let round = |value: f64| if value >= 100.0 { json!(value as u64) } else { json!(significant_digits(value)) };
    // Drop the leading points without data, or a short history would be squeezed against the edge of the chart.
    let unrecorded = history.points.iter().take_while(|point| point.traffic.seconds == 0).count();
    let points = &history.points[unrecorded.min(history.points.len().saturating_sub(POINTS_MIN))..];
    let lines = lines.iter().map(|(label, color, value)| {
        let values = points.iter().map(|point| value(&point.traffic).map_or(Value::Null, round));
        json!({"label": label, "color": color, "values": values.collect::<Value>()})
    });
    let start = points.first().map(|point| point.time_ms / 1000);
    let data = json!({"start": start, "step": history.step_seconds, "unit": unit, "lines": lines.collect::<Value>()});
    html! {
        div.card.chart-card {
            div.card-header { h3 { (title) } small { (summary) } }
            div.chart role="img" aria-label={ (title) ": " (summary) } data-keep=(title) data-chart=(data.to_string()) {}
        }
    }
}

fn significant_digits(value: f64) -> f64 {
    format!("{value:.2e}").parse().unwrap_or(value)
}
