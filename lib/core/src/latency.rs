//! Latency histograms, used to decide when to hedge a read.
//!
//! ```text
//! microseconds  0 1 2 .. 7 | 8 .. 15 | 16 18 20 .. 30 | 32 36 .. 60 | ...      eight counters per power of two
//! ```
//!
//! A quantile is overestimated by at most an eighth and never underestimated. All counters are halved every few
//! thousand samples, so recent samples dominate.

use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Counters for each power of two.
const STEPS: u64 = 8;

/// Powers of two above the first eight microseconds, up to 2^29 us (about nine minutes). Longer samples are clamped.
const POWERS: usize = 27;

const COUNTERS: usize = STEPS as usize * (POWERS + 1);

/// Counters are halved after this many samples.
const WINDOW: u64 = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Quantiles {
    /// The total number of samples, without decay.
    pub count: u64,
    pub p50: Duration,
    pub p95: Duration,
    pub p99: Duration,
}

/// Latencies of a drive's successful operations, as seen by the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Latencies {
    /// Includes time spent in the queue.
    pub put: Quantiles,
    pub get: Quantiles,
    pub head: Quantiles,
    pub read_back: Quantiles,
    pub delete: Quantiles,
    pub list: Quantiles,
}

/// A lock-free histogram of durations, about two kilobytes in size.
pub struct Histogram {
    counters: [AtomicU64; COUNTERS],
    count: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { counters: [const { AtomicU64::new(0) }; COUNTERS], count: AtomicU64::new(0) }
    }
}

impl fmt::Debug for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.quantiles().fmt(f)
    }
}

impl Histogram {
    pub fn record(&self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.counters[counter_of(micros)].fetch_add(1, Ordering::Relaxed);
        if (self.count.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(WINDOW) {
            self.halve();
        }
    }

    /// Concurrent samples may or may not be included.
    pub fn quantiles(&self) -> Quantiles {
        let counters: Vec<u64> = self.counters.iter().map(|counter| counter.load(Ordering::Relaxed)).collect();
        let count = self.count.load(Ordering::Relaxed);
        let total = counters.iter().fold(0, |total: u64, count| total.saturating_add(*count));
        let quantile = |per_hundred: u64| {
            let wanted = total.saturating_mul(per_hundred).div_ceil(100).max(1);
            let mut seen = 0_u64;
            let found = counters.iter().position(|count| {
                seen = seen.saturating_add(*count);
                seen >= wanted
            });
            found.map_or(Duration::ZERO, |counter| Duration::from_micros(upper_bound(counter)))
        };
        Quantiles { count, p50: quantile(50), p95: quantile(95), p99: quantile(99) }
    }

    /// A concurrent sample may be lost or escape the decay, which is harmless.
    fn halve(&self) {
        for counter in &self.counters {
            let half = counter.load(Ordering::Relaxed) / 2;
            counter.store(half, Ordering::Relaxed);
        }
    }
}

fn counter_of(micros: u64) -> usize {
    if micros < STEPS {
        return micros as usize;
    }
    let power = micros.ilog2() - STEPS.ilog2();
    let step = (micros >> power) - STEPS;
    ((u64::from(power) + 1) * STEPS + step).min(COUNTERS as u64 - 1) as usize
}

/// The upper bound of a counter's range, in microseconds.
fn upper_bound(counter: usize) -> u64 {
    let counter = counter as u64;
    if counter < STEPS {
        return counter;
    }
    let (power, step) = (counter / STEPS - 1, counter % STEPS);
    ((STEPS + step + 1) << power) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_error_is_at_most_an_eighth() {
        let mut last = 0;
        for micros in (0..5000).chain((13..29).map(|power| (1u64 << power) + power)) {
            let reported = upper_bound(counter_of(micros));
            assert!(reported >= micros && reported <= micros + micros / 8, "{micros} us is reported as {reported}");
            if micros < 5000 {
                assert!(reported >= last, "buckets are monotonic");
                last = reported;
            }
        }
        assert_eq!(counter_of(u64::MAX), COUNTERS - 1);
    }

    #[test]
    fn quantiles_match_samples() {
        let histogram = Histogram::default();
        assert_eq!(histogram.quantiles(), Quantiles::default());
        for micros in 1..=1000 {
            histogram.record(Duration::from_micros(micros));
        }
        let found = histogram.quantiles();
        assert_eq!(found.count, 1000);
        for (reported, exact) in [(found.p50, 500), (found.p95, 950), (found.p99, 990)] {
            let reported = reported.as_micros() as u64;
            assert!(reported >= exact && reported <= exact + exact / 8, "{exact} is reported as {reported}");
        }
    }

    #[test]
    fn old_samples_decay() {
        let histogram = Histogram::default();
        for _ in 0..10 * WINDOW {
            histogram.record(Duration::from_micros(100));
        }
        for _ in 0..3 * WINDOW {
            histogram.record(Duration::from_millis(10));
        }
        let found = histogram.quantiles();
        assert!(found.p50 >= Duration::from_millis(10), "the drive is slow now: {found:?}");
        assert_eq!(found.count, 13 * WINDOW);
    }
}
