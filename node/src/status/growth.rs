//! Measures how fast the free space of each drive shrinks, from one sample a day (`docs/design/administration.md#problems`). Pure.

use std::collections::BTreeMap;

use cairn_core::WallTime;
use serde::{Deserialize, Serialize};

const DAY_MS: u64 = 24 * 3_600_000;

/// The samples that delimit the last seven days.
const SAMPLES_MAX: usize = 8;

/// Only a rate that was reached on this many days counts. A burst of uploads may straddle a sample, and so appear on two.
const DAYS_MIN: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Sample {
    time_ms: u64,
    free_bytes: u64,
}

/// The samples of each drive, oldest first, by its id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Growth(BTreeMap<String, Vec<Sample>>);

impl Growth {
    /// Keeps the sample if a day has passed since the last one. Returns the bytes by which the free space shrinks in a day.
    pub(super) fn observe(&mut self, drive: &str, now: WallTime, free_bytes: u64) -> u64 {
        let current = Sample { time_ms: now.as_millis(), free_bytes };
        let samples = self.0.entry(drive.to_owned()).or_default();
        // If the clock was ahead, the samples from that time have wrong dates.
        samples.retain(|sample| sample.time_ms < current.time_ms.saturating_add(DAY_MS));
        if samples.last().is_none_or(|last| current.time_ms >= last.time_ms.saturating_add(DAY_MS)) {
            samples.push(current);
        }
        if samples.len() > SAMPLES_MAX {
            samples.remove(0);
        }
        let mut daily: Vec<u64> = samples.windows(2).map(|pair| bytes_per_day(pair[0], pair[1])).collect();
        daily.sort_unstable_by(|a, b| b.cmp(a));
        let Some(&sustained) = daily.get(DAYS_MIN - 1) else { return 0 };
        // Space that was released in between counts too, so that a weekly rotation of files is not taken for growth.
        sustained.min(bytes_per_day(samples[0], current))
    }

    pub(super) fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.0.retain(|drive, _| exists(drive));
    }
}

fn bytes_per_day(earlier: Sample, later: Sample) -> u64 {
    let used = u128::from(earlier.free_bytes.saturating_sub(later.free_bytes));
    let elapsed_ms = later.time_ms.saturating_sub(earlier.time_ms).max(DAY_MS);
    u64::try_from(used * u128::from(DAY_MS) / u128::from(elapsed_ms)).expect("at most the bytes that were used")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rate after days on which these amounts were written.
    fn rate(written: &[i64]) -> u64 {
        let (mut growth, mut free) = (Growth::default(), 10_000_u64);
        let mut rate = growth.observe("drive", WallTime(DAY_MS), free);
        for (day, bytes) in (2..).zip(written) {
            free = free.strict_sub_signed(*bytes);
            rate = growth.observe("drive", WallTime(day * DAY_MS), free);
        }
        rate
    }

    #[test]
    fn only_sustained_growth_has_a_rate() {
        for (written, expected) in [
            (&[100, 100][..], 0),
            (&[100, 100, 100], 100),
            (&[0, 5000, 0, 0], 0),
            (&[1, 3000, 3000, 1, 1], 1),
            (&[70, 70, 70, 70, 70, 0, 0], 50),
            (&[100, 100, 100, -300, 100, 100, -200], 0),
            (&[100, 100, 100, 0, 0, 0, 0, 0], 0),
        ] {
            assert_eq!(rate(written), expected, "{written:?}");
        }
    }

    #[test]
    fn samples_of_a_clock_that_was_ahead_are_dropped() {
        let mut growth = Growth::default();
        growth.observe("drive", WallTime(1000 * DAY_MS), 9000);
        let rates = [1, 2, 3, 4].map(|day| growth.observe("drive", WallTime(day * DAY_MS), 9000 - 10 * day));
        assert_eq!(rates, [0, 0, 0, 10]);
    }
}
