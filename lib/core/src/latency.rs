//! How long a drive takes, in a few hundred counters: enough to know when an answer is late and another drive should be
//! asked as well.
//!
//! ```text
//! microseconds  0 1 2 .. 7 | 8 .. 15 | 16 18 20 .. 30 | 32 36 .. 60 | ...      eight counters for each power of two
//! ```
//!
//! So a quantile is at most an eighth too large, and never too small. What counts is how the drive does now: after every
//! few thousand answers all counters are halved, so that an hour of the past weighs less than the last minute.

use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};
use std::collections::BTreeMap;
use std::time::Duration;

use minicbor::{Decode, Encode};

/// Counters for each power of two.
const STEPS: u64 = 8;

/// Powers of two above the first eight microseconds: up to 2^29 us, some nine minutes. What takes longer counts as that.
const POWERS: usize = 27;

const COUNTERS: usize = STEPS as usize * (POWERS + 1);

/// After so many answers older ones count half.
const WINDOW: u64 = 4096;

/// What is known of one kind of operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Quantiles {
    /// How many answers there were in all.
    pub count: u64,
    /// Half of the recent ones took no longer.
    pub p50: Duration,
    /// Nineteen of twenty.
    pub p95: Duration,
    /// Ninety-nine of a hundred.
    pub p99: Duration,
}

/// A drive's operations, as whoever asked it has seen them. Only what succeeded counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Latencies {
    /// Storing a chunk, the wait in the queue included.
    pub put: Quantiles,
    /// Reading blocks, from memory or from the device.
    pub get: Quantiles,
    /// Reading a head.
    pub head: Quantiles,
    /// Reading a whole chunk back from the device.
    pub read_back: Quantiles,
    /// Deleting a chunk.
    pub delete: Quantiles,
    /// A page of a listing.
    pub list: Quantiles,
}

/// What clients wait for, counted apart from what a server does for itself: whoever works in the background gives way by it.
#[derive(Debug, Default)]
pub struct Foreground {
    /// Until the answer to a read begins.
    pub reads: Histogram,
    /// Until a write of few bytes is answered. One of many takes as long as its client.
    pub writes: Histogram,
}

impl Foreground {
    /// What was counted since the last call, and forgets it: see [`Histogram::take`].
    pub fn take(&self) -> Waits {
        Waits { reads: self.reads.take(), writes: self.writes.take() }
    }
}

/// What clients have waited for a while, as one node tells it another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Waits {
    /// For reads.
    #[n(0)]
    pub reads: Tally,
    /// For writes of few bytes.
    #[n(1)]
    pub writes: Tally,
}

impl Waits {
    /// Adds what other clients have waited.
    pub fn add(&mut self, others: &Self) {
        self.reads.add(&others.reads);
        self.writes.add(&others.writes);
    }
}

/// Answers by how long they took: how many for each counter that has any. Those of several nodes are added before anything is said of
/// them, for the slowest twentieth of all is no mean of those of each.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct Tally(#[n(0)] BTreeMap<u16, u64>);

impl Tally {
    /// Adds others. What another node says may be anything, and counts for what it could be.
    pub fn add(&mut self, others: &Self) {
        for (&counter, &count) in &others.0 {
            let known = self.0.entry(counter.min(COUNTERS as u16 - 1)).or_default();
            *known = known.saturating_add(count);
        }
    }

    /// How many there are, and how long they took.
    pub fn quantiles(&self) -> Quantiles {
        let mut counters = [0; COUNTERS];
        for (&counter, &count) in &self.0 {
            counters[usize::from(counter).min(COUNTERS - 1)] = count;
        }
        let total = counters.iter().fold(0, |total: u64, count| total.saturating_add(*count));
        Histogram::quantiles_of(&counters, total)
    }
}

/// Counts durations. Shared between threads without a lock; some two kilobytes.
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
    /// Counts one answer.
    pub fn record(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.counters[counter_of(micros)].fetch_add(1, Ordering::Relaxed);
        if (self.count.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(WINDOW) {
            self.halve();
        }
    }

    /// What is known now. Answers that arrive meanwhile may count or not.
    pub fn quantiles(&self) -> Quantiles {
        let counters: Vec<u64> = self.counters.iter().map(|counter| counter.load(Ordering::Relaxed)).collect();
        Self::quantiles_of(&counters, self.count.load(Ordering::Relaxed))
    }

    /// What was counted since the last call, and forgets it. For one who asks regularly; two would take it from each other.
    pub fn take(&self) -> Tally {
        let counted = (0..).zip(&self.counters).map(|(at, counter)| (at, counter.swap(0, Ordering::Relaxed)));
        Tally(counted.filter(|(_, count)| *count > 0).collect())
    }

    fn quantiles_of(counters: &[u64], count: u64) -> Quantiles {
        let total = counters.iter().fold(0, |total: u64, count| total.saturating_add(*count));
        let quantile = |per_hundred: u64| {
            let wanted = total.saturating_mul(per_hundred).div_ceil(100).max(1);
            let mut seen = 0_u64;
            let found = counters.iter().position(|count| {
                seen = seen.saturating_add(*count);
                seen >= wanted
            });
            found.map_or(Duration::ZERO, |counter| Duration::from_micros(upper_end(counter)))
        };
        Quantiles { count, p50: quantile(50), p95: quantile(95), p99: quantile(99) }
    }

    /// An answer that is counted while this runs may be lost, or count whole: nobody will notice.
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

/// The longest duration that a counter stands for, in microseconds.
fn upper_end(counter: usize) -> u64 {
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
    fn a_duration_is_never_told_too_short_and_at_most_an_eighth_too_long() {
        let mut last = 0;
        for micros in (0..5000).chain((13..29).map(|power| (1u64 << power) + power)) {
            let told = upper_end(counter_of(micros));
            assert!(told >= micros && told <= micros + micros / 8, "{micros} us are told as {told}");
            if micros < 5000 {
                assert!(told >= last, "longer is never told as shorter");
                last = told;
            }
        }
        assert_eq!(counter_of(u64::MAX), COUNTERS - 1);
    }

    #[test]
    fn quantiles_are_those_of_what_was_counted() {
        let histogram = Histogram::default();
        assert_eq!(histogram.quantiles(), Quantiles::default());
        for micros in 1..=1000 {
            histogram.record(Duration::from_micros(micros));
        }
        let found = histogram.quantiles();
        assert_eq!(found.count, 1000);
        for (told, exact) in [(found.p50, 500), (found.p95, 950), (found.p99, 990)] {
            let told = told.as_micros() as u64;
            assert!(told >= exact && told <= exact + exact / 8, "{exact} is told as {told}");
        }
    }

    #[test]
    fn what_is_taken_is_counted_once() {
        let histogram = Histogram::default();
        for _ in 0..10 {
            histogram.record(Duration::from_millis(5));
        }
        let found = histogram.take().quantiles();
        assert!(found.count == 10 && found.p50 >= Duration::from_millis(5), "{found:?}");
        assert_eq!(histogram.take(), Tally::default());
        histogram.record(Duration::from_micros(7));
        let (first, second) = (histogram.take().quantiles(), histogram.take().quantiles());
        assert_eq!((first.p99, second.count), (Duration::from_micros(7), 0));
    }

    #[test]
    fn the_slowest_of_all_nodes_are_the_slowest_of_their_answers_together() {
        let waits = |answers, millis| {
            let clients = Foreground::default();
            (0..answers).for_each(|_| clients.reads.record(Duration::from_millis(millis)));
            let told = minicbor::to_vec(clients.take()).unwrap();
            minicbor::decode::<Waits>(&told).unwrap()
        };
        let mut all = waits(900, 2);
        all.add(&waits(100, 50));
        let found = all.reads.quantiles();
        assert_eq!(found.count, 1000);
        assert!(found.p50 < Duration::from_millis(3) && found.p95 >= Duration::from_millis(50), "{found:?}");
        assert_eq!(all.writes.quantiles(), Quantiles::default());
    }

    #[test]
    fn what_another_node_says_may_be_anything() {
        let told = minicbor::to_vec(BTreeMap::from([(3_u16, u64::MAX), (u16::MAX, u64::MAX)])).unwrap();
        let odd: Tally = minicbor::decode(&told).unwrap();
        let mut all = odd.clone();
        all.add(&odd);
        for found in [odd.quantiles(), all.quantiles()] {
            assert_eq!((found.count, found.p50), (u64::MAX, Duration::from_micros(3)));
        }
    }

    #[test]
    fn what_was_long_ago_weighs_little() {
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
