//! Formats the metrics history, for `cairn top` and the console. A dash stands for a value that was not recorded.

use crate::api::clients::{ClientTraffic, SAMPLE_SECONDS};
use crate::api::metrics::{Bottleneck, FORECAST_SECONDS_MIN, Forecast, MetricsHistory, NodeMetrics, Space};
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

/// One sentence for each resource that limits a node at the moment, with what would help.
pub fn bottlenecks(history: &MetricsHistory) -> Vec<String> {
    let resources = [
        (Bottleneck::Cpu, "a core", "Add cores, or move other programs to another machine"),
        (Bottleneck::Drive, "the drives", "Add drives, or use faster ones"),
        (Bottleneck::Link, "the network to other nodes", "Use a faster network"),
        (Bottleneck::Log, "the log", "Put the metadata on flash"),
        (Bottleneck::Memory, "memory", "A larger --memory admits more transfers at once"),
    ];
    let mut sentences = Vec::new();
    for (bottleneck, resource, remedy) in resources {
        let limited = history.nodes.iter().filter(|node| node.bottleneck == Some(bottleneck));
        let names: Vec<&str> = limited.map(NodeMetrics::name).collect();
        if names.is_empty() {
            continue;
        }
        let place = if history.nodes.len() > 1 { format!(" at {}", names.join(", ")) } else { String::new() };
        sentences.push(format!(
            "Bottleneck{place}: work waits for {resource}. {remedy}. `cairn top --by user` shows who causes the load."
        ));
    }
    sentences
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
