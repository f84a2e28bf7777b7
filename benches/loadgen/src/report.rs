//! The result of a run, as JSON or text.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use cairn_core::units::MIB;
use serde::Serialize;

use crate::plan::{Plan, Workload};
use crate::quantity::format_size;
use crate::stats::{Counts, Stats};

/// Throughput and latency of successful operations.
#[derive(Debug, Clone, Serialize)]
pub struct Summary {
    pub operations: u64,
    pub objects: u64,
    pub bytes: u64,
    pub operations_per_second: f64,
    pub objects_per_second: f64,
    pub mib_per_second: f64,
    pub p50_ms: f64,
    pub p90_ms: f64,
    pub p99_ms: f64,
    pub p999_ms: f64,
    pub max_ms: f64,
    pub mean_ms: f64,
    /// Time until the response headers arrived.
    pub first_byte_p50_ms: f64,
    pub first_byte_p99_ms: f64,
}

#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub workload: Workload,
    pub endpoint: String,
    pub size_bytes: u64,
    pub concurrency: usize,
    /// The requests per second that were asked for.
    pub rate: Option<u32>,
    pub prepared_objects: u64,
    /// From the first request to the last response.
    pub seconds: f64,
    #[serde(flatten)]
    pub total: Summary,
    pub errors: u64,
    pub errors_by_code: BTreeMap<String, u64>,
    pub first_error: Option<String>,
    pub verified: u64,
    pub interrupted: bool,
    pub by_operation: BTreeMap<&'static str, Summary>,
}

fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

impl Summary {
    fn of(counts: &Counts, seconds: f64) -> Self {
        let Counts { latency, first_byte, bytes, objects, .. } = counts;
        let rate = |count: f64| rounded(count / seconds.max(f64::MIN_POSITIVE));
        Self {
            operations: latency.count(),
            objects: *objects,
            bytes: *bytes,
            operations_per_second: rate(latency.count() as f64),
            objects_per_second: rate(*objects as f64),
            mib_per_second: rate(*bytes as f64 / MIB as f64),
            p50_ms: rounded(latency.quantile_ms(5_000)),
            p90_ms: rounded(latency.quantile_ms(9_000)),
            p99_ms: rounded(latency.quantile_ms(9_900)),
            p999_ms: rounded(latency.quantile_ms(9_990)),
            max_ms: rounded(latency.max_ms()),
            mean_ms: rounded(latency.mean_ms()),
            first_byte_p50_ms: rounded(first_byte.quantile_ms(5_000)),
            first_byte_p99_ms: rounded(first_byte.quantile_ms(9_900)),
        }
    }
}

impl Report {
    pub fn of(plan: &Plan, endpoint: &str, stats: &Stats, elapsed: Duration, interrupted: bool) -> Self {
        let seconds = elapsed.as_secs_f64();
        let total = stats.total();
        let kinds = stats.kinds.iter();
        Self {
            workload: plan.workload,
            endpoint: endpoint.to_owned(),
            size_bytes: plan.size,
            concurrency: plan.concurrency,
            rate: plan.rate.map(u32::from),
            prepared_objects: plan.prepared(),
            seconds: rounded(seconds),
            total: Summary::of(&total, seconds),
            errors: stats.errors,
            errors_by_code: stats.errors_by_code.clone(),
            first_error: stats.first_error.clone(),
            verified: total.verified,
            interrupted,
            by_operation: kinds.map(|(kind, counts)| (kind.name(), Summary::of(counts, seconds))).collect(),
        }
    }

    pub fn text(&self) -> String {
        let mut text = format!(
            "{} of {}, concurrency {}, {:.1} s{}\n",
            self.workload,
            format_size(self.size_bytes),
            self.concurrency,
            self.seconds,
            if self.interrupted { ", interrupted" } else { "" },
        );
        let mut line = |name: &str, summary: &Summary| {
            let Summary { objects_per_second, mib_per_second, p50_ms, p90_ms, p99_ms, p999_ms, max_ms, .. } = summary;
            let first_byte = match summary.first_byte_p50_ms {
                0.0 => String::new(),
                p50 => format!("; first byte p50 {p50:.2}, p99 {:.2}", summary.first_byte_p99_ms),
            };
            // Writing to a string cannot fail.
            let _ = writeln!(
                text,
                "  {name:<9} {:>9} ops  {objects_per_second:>10.1} objects/s  {mib_per_second:>8.1} MiB/s  \
                 ms: p50 {p50_ms:.2}, p90 {p90_ms:.2}, p99 {p99_ms:.2}, p99.9 {p999_ms:.2}, max {max_ms:.2}{first_byte}",
                summary.operations,
            );
        };
        self.by_operation.iter().for_each(|(name, summary)| line(name, summary));
        if self.by_operation.len() != 1 {
            line("all", &self.total);
        }
        if let Some(rate) = self.rate.filter(|&rate| self.total.operations_per_second < 0.9 * f64::from(rate)) {
            let _ = writeln!(text, "  the rate of {rate} was not reached: lower --rate, or raise --concurrency");
        }
        if self.verified > 0 {
            let _ = writeln!(text, "  {} bodies verified (mismatches are counted as errors)", self.verified);
        }
        let _ = writeln!(text, "  {} errors", self.errors);
        for (label, count) in &self.errors_by_code {
            let _ = writeln!(text, "    {count} of {label}");
        }
        if let Some(first) = &self.first_error {
            let _ = writeln!(text, "    first error: {first}");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Failure;
    use crate::plan::tests::plan;
    use crate::stats::{Kind, Sample};

    fn report() -> Report {
        let mut stats = Stats::default();
        let first_byte = Some(Duration::from_millis(3));
        for ms in 1..=100 {
            let done = Sample { first_byte, bytes: MIB, objects: 1, verified: true };
            stats.succeeded(Kind::Get, Duration::from_millis(ms), done);
        }
        stats.succeeded(Kind::Put, Duration::from_millis(1), Sample { objects: 1, ..Sample::default() });
        stats.failed(Kind::Get, &Failure::TimedOut);
        Report::of(&plan(Workload::Mixed), "http://x", &stats, Duration::from_secs(2), false)
    }

    #[test]
    fn json_has_totals_at_top_level() {
        let json = serde_json::to_value(report()).unwrap();
        assert_eq!(json["workload"], "mixed");
        assert_eq!(json["objects_per_second"], 50.5);
        assert_eq!(json["mib_per_second"], 50.0);
        assert_eq!(json["errors"], 1);
        assert_eq!(json["errors_by_code"]["timeout"], 1);
        assert_eq!(json["max_ms"], 100.0);
        let (p50, p99) = (json["p50_ms"].as_f64().unwrap(), json["p99_ms"].as_f64().unwrap());
        assert!((p50 - 50.0).abs() < 0.6 && (p99 - 99.0).abs() < 1.1, "{p50} {p99}");
        assert_eq!(json["by_operation"]["get"]["operations"], 100);
        assert_eq!(json["verified"], 100);
    }

    #[test]
    fn text_lists_errors() {
        let text = report().text();
        assert!(
            text.contains("1 errors") && text.contains("1 of timeout") && text.contains("first error: get: timeout"),
            "{text}"
        );
    }

    #[test]
    fn empty_run_reports_zeros() {
        let empty_report = Report::of(&plan(Workload::Put), "http://x", &Stats::default(), Duration::ZERO, true);
        assert_eq!((empty_report.total.objects_per_second, empty_report.total.p99_ms), (0.0, 0.0));
    }
}
