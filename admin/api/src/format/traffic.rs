//! Formats the metrics history, for `cairn top` and the console. A dash stands for a value that was not recorded.

use crate::api::clients::{ClientTraffic, SAMPLE_SECONDS};
use crate::api::metrics::{FORECAST_SECONDS_MIN, Forecast, MetricsHistory, NodeMetrics, Space};
use crate::format::{bytes, counted, duration};

/// For example, `0.4/s` or `1200/s`.
pub fn rate(per_second: Option<f64>) -> String {
    match per_second {
        None => "-".to_owned(),
        Some(rate) if rate > 0.0 && rate < 10.0 => format!("{rate:.1}/s"),
        Some(rate) => format!("{rate:.0}/s"),
    }
}

pub fn throughput(bytes_per_second: Option<f64>) -> String {
    bytes_per_second.map_or_else(|| "-".to_owned(), |rate| format!("{}/s", bytes(rate as u64)))
}

pub fn latency(micros: Option<u64>) -> String {
    match micros {
        None => "-".to_owned(),
        Some(micros @ ..10_000) => format!("{:.1} ms", micros as f64 / 1e3),
        Some(micros @ ..1_000_000) => format!("{} ms", micros / 1000),
        Some(micros) => format!("{:.1} s", micros as f64 / 1e6),
    }
}

pub fn forecast(space: &Space) -> String {
    let observed = duration::elapsed(space.observed_seconds);
    match space.forecast() {
        Forecast::TooEarly => format!("A forecast needs {} of history", duration::elapsed(FORECAST_SECONDS_MIN)),
        Forecast::NotGrowing => format!("Usage has not grown in the last {observed}"),
        Forecast::Full { days, bytes_per_day } => {
            let time = match days {
                0 => "less than a day".to_owned(),
                1..90 => format!("about {}", counted(days, "day")),
                90..730 => format!("about {} months", days / 30),
                730.. => "more than 2 years".to_owned(),
            };
            format!("Full in {time} at {} a day, the average of the last {observed}", bytes(bytes_per_day))
        }
    }
}

/// Names the nodes whose traffic and space are missing, if there are any.
pub fn missing_nodes(history: &MetricsHistory) -> Option<String> {
    let names: Vec<&str> = history.nodes.iter().filter(|node| node.error.is_some()).map(|node| node.name()).collect();
    (!names.is_empty()).then(|| format!("Traffic and space do not include {}, which did not respond", names.join(", ")))
}

/// Says what limits the nodes at the moment, if work has to wait at any.
pub fn bottlenecks(history: &MetricsHistory) -> Option<String> {
    let describe = |node: &NodeMetrics| match history.nodes.len() {
        1 => Some(node.bottleneck?.to_string()),
        _ => Some(format!("{} at {}", node.bottleneck?, node.name())),
    };
    let limits: Vec<String> = history.nodes.iter().filter_map(describe).collect();
    (!limits.is_empty()).then(|| format!("Bottleneck: {}", limits.join(", ")))
}

/// The rates of requests, errors and data, the slowest request, and the number of running ones.
pub fn client_columns(traffic: &ClientTraffic) -> [String; 5] {
    let per_second = |count: u64| Some(count as f64 / SAMPLE_SECONDS as f64);
    [
        rate(per_second(traffic.requests)),
        rate(per_second(traffic.errors)),
        throughput(per_second(traffic.bytes)),
        latency((traffic.requests > 0).then_some(traffic.slowest_micros)),
        traffic.running.to_string(),
    ]
}
