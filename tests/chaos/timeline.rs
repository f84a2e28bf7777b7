//! Collects the latencies, errors and faults of a long run for its report.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_core::lock::{Mutex, MutexGuard};

use crate::report::{Chart, Points, Report, Span, Table};

/// A run is divided into about this many intervals, so that memory does not depend on the number of requests.
const INTERVALS: u32 = 360;

/// Returns how long to run: `CAIRN_DURATION` if it is set, or else `long` if `CAIRN_LONG` is set or the command line names `test`
/// in full, as the cargo aliases do. `None` means that the test is skipped.
pub fn duration(test: &str, long: Duration) -> Option<Duration> {
    match std::env::var("CAIRN_DURATION") {
        Ok(text) => Some(cairn_loadgen::quantity::parse_duration(&text).expect("CAIRN_DURATION is a duration")),
        Err(_) => (crate::long() || std::env::args().any(|argument| argument == test)).then_some(long),
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The condition of a write does not hold.
    Condition,
    /// The operation has had no effect, and never will.
    Rejected(String),
    /// The operation may have taken effect, or may do so later.
    Unknown(String),
}

pub struct Timeline {
    started: Instant,
    pub interval: Duration,
    recorded: Mutex<Recorded>,
}

#[derive(Default)]
struct Recorded {
    /// The number of finished intervals.
    intervals: u32,
    /// The latencies of the current interval's successful requests, in milliseconds.
    latencies: Vec<f64>,
    /// How many requests of the current interval succeeded, were rejected, or have an unknown outcome.
    counts: [u32; 3],
    p50: Points,
    p99: Points,
    rates: [Points; 3],
    /// Counts by operation and result.
    totals: BTreeMap<(&'static str, String), u64>,
    spans: Vec<Span>,
}

/// Sorts the values. `None` if there are none.
pub fn percentile(values: &mut [f64], percent: usize) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() * percent / 100).copied()
}

impl Timeline {
    pub fn start(duration: Duration) -> Self {
        let interval = (duration / INTERVALS).max(Duration::from_secs(1));
        Self { started: Instant::now(), interval, recorded: Mutex::default() }
    }

    pub fn seconds(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }

    /// Locks the records, and first closes the intervals that have ended.
    fn recorded(&self) -> MutexGuard<'_, Recorded> {
        let mut guard = self.recorded.lock();
        let (recorded, length) = (&mut *guard, self.interval.as_secs_f64());
        while self.started.elapsed() >= self.interval * (recorded.intervals + 1) {
            let middle = (f64::from(recorded.intervals) + 0.5) * length;
            let mut latencies = std::mem::take(&mut recorded.latencies);
            recorded.p50.extend(percentile(&mut latencies, 50).map(|value| (middle, value)));
            recorded.p99.extend(percentile(&mut latencies, 99).map(|value| (middle, value)));
            for (rates, count) in recorded.rates.iter_mut().zip(std::mem::take(&mut recorded.counts)) {
                rates.push((middle, f64::from(count) / length));
            }
            recorded.intervals += 1;
        }
        guard
    }

    pub fn request(&self, operation: &'static str, latency: Duration, failure: Option<&Failure>) {
        let mut recorded = self.recorded();
        let (series, result) = match failure {
            None => (0, "success".to_owned()),
            Some(Failure::Condition) => (0, "condition failed".to_owned()),
            Some(Failure::Rejected(reason)) => (1, format!("rejected: {reason}")),
            Some(Failure::Unknown(reason)) => (2, format!("unknown: {reason}")),
        };
        recorded.latencies.extend((series == 0).then_some(latency.as_secs_f64() * 1000.0));
        recorded.counts[series] += 1;
        *recorded.totals.entry((operation, result)).or_default() += 1;
    }

    /// Starts a period, such as a fault, in one lane of the report's timeline. A lane has at most one open period.
    pub fn open(&self, lane: &'static str, text: String) {
        self.recorded().spans.push(Span { lane, from: self.seconds(), to: None, text });
    }

    pub fn close(&self, lane: &'static str) {
        self.recorded().spans.iter_mut().rfind(|span| span.lane == lane).unwrap().to = Some(self.seconds());
    }

    pub fn p99(&self) -> Points {
        self.recorded().p99.clone()
    }

    pub fn report(&self, title: &'static str, settings: &str, failure: Option<String>) -> Report {
        let recorded = self.recorded();
        let latency = vec![("median", recorded.p50.clone()), ("p99", recorded.p99.clone())];
        let rates = ["succeeded", "unknown outcome", "rejected"].into_iter().zip([0, 2, 1]);
        let rates = rates.map(|(name, series)| (name, recorded.rates[series].clone())).collect();
        let mut totals = vec![["Operation", "Result", "Count"].map(String::from).to_vec()];
        for ((operation, result), count) in &recorded.totals {
            totals.push(vec![operation.to_string(), result.clone(), count.to_string()]);
        }
        let (seconds, requests) = (self.seconds(), recorded.totals.values().sum::<u64>());
        Report {
            title,
            summary: format!("{settings}; {requests} operations in {seconds:.0} s."),
            failure,
            seconds,
            spans: recorded.spans.clone(),
            charts: vec![
                Chart { title: "Latency of successful operations (ms)", logarithmic: true, series: latency },
                Chart { title: "Operations per second", logarithmic: false, series: rates },
            ],
            tables: vec![Table("Operations", totals)],
        }
    }
}
