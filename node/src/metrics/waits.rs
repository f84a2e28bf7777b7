//! The histograms of the time that work waits in each queue of the process.

use std::fmt;

use cairn_core::waits::{self, BOUNDS_MICROS, Queue};
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

#[derive(Debug)]
struct Histograms;

impl EncodeMetric for Histograms {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for queue in Queue::ALL {
            let waits = waits::read(queue);
            let bounds = BOUNDS_MICROS.into_iter().map(|micros| micros as f64 / 1e6).chain([f64::INFINITY]);
            let buckets: Vec<(f64, u64)> = bounds.zip(waits.counts).collect();
            let (sum, count) = (waits.total.as_secs_f64(), waits.counts.iter().sum());
            let labels = [("queue", queue.name())];
            encoder.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

pub fn register(registry: &mut Registry) {
    registry.register("wait_seconds", "Seconds that work has waited, by queue", Histograms);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_queue_is_exported_and_documented() {
        let (mut registry, mut text) = (Registry::default(), String::new());
        register(&mut registry);
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let page = include_str!("../../../docs/reference/metrics.md");
        for name in Queue::ALL.map(Queue::name) {
            assert!(text.contains(&format!("wait_seconds_bucket{{le=\"+Inf\",queue=\"{name}\"}}")), "{text}");
            assert!(page.contains(&format!("| `{name}` |")), "{name}");
        }
    }
}
