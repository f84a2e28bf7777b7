//! The resolutions at which samples are kept, and the ranges in which they are read. Times are seconds since the Unix epoch.

use serde::{Deserialize, Serialize};

const HOUR: u64 = 3600;
pub const DAY: u64 = 24 * HOUR;

pub const RANGE_SECONDS_MAX: u64 = 366 * DAY;

const POINTS_MAX: u64 = 400;

/// The possible intervals between the points of a series, in seconds. The last one suits the longest range.
const STEPS: [u64; 10] = [5, 10, 30, 60, 300, 900, HOUR, 2 * HOUR, 6 * HOUR, DAY];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    Raw = 0,
    Minute = 1,
    Hour = 2,
}

impl Tier {
    pub const ALL: [Self; 3] = [Self::Raw, Self::Minute, Self::Hour];

    pub fn step(self) -> u64 {
        [5, 60, HOUR][self as usize]
    }

    pub fn retention(self) -> u64 {
        [DAY, 31 * DAY, RANGE_SECONDS_MAX][self as usize]
    }

    /// The coarsest tier that can supply one point every `step` seconds.
    pub fn for_step(step: u64) -> Self {
        Self::ALL.into_iter().rfind(|tier| step.is_multiple_of(tier.step())).unwrap_or(Self::Raw)
    }
}

/// A time range of `points` steps, each of `step` seconds, that begins at `start`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub start: u64,
    pub step: u64,
    pub points: u64,
}

impl Range {
    /// The finest range that covers the `seconds` before `until`. `seconds` is at most [`RANGE_SECONDS_MAX`].
    pub fn covering(seconds: u64, until: u64, now: u64) -> Self {
        // End the range before the current interval, which some nodes may not have recorded yet.
        let recorded = now.saturating_sub(1) / Tier::Raw.step() * Tier::Raw.step();
        let age = now.saturating_sub(until) + seconds;
        let fits = |step: &u64| seconds.div_ceil(*step) <= POINTS_MAX && age <= Tier::for_step(*step).retention();
        let step = STEPS.into_iter().find(fits).unwrap_or(DAY);
        let points = seconds.div_ceil(step);
        Self { start: until.min(recorded).next_multiple_of(step).saturating_sub(points * step), step, points }
    }

    /// Whether the range is one that a peer may ask for.
    pub fn is_valid(&self) -> bool {
        STEPS.contains(&self.step) && self.points <= POINTS_MAX
    }

    pub fn end(&self) -> u64 {
        self.start.saturating_add(self.points * self.step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_is_the_shortest_that_is_retained_and_gives_few_points() {
        let now = 1000 * DAY + 7;
        let ranges = [900, HOUR, DAY, 30 * DAY, RANGE_SECONDS_MAX].map(|seconds| Range::covering(seconds, now, now));
        assert_eq!(ranges.map(|range| range.step), [5, 10, 300, 2 * HOUR, DAY]);
        assert!(ranges.iter().all(|range| range.is_valid() && range.end() >= now - 5));
        assert_eq!([HOUR, 2 * DAY, 40 * DAY].map(|age| Range::covering(900, now - age, now).step), [5, 60, HOUR]);
        assert_eq!(Range::covering(900, u64::MAX, now), ranges[0]);
        assert_eq!(Range::covering(900, 0, now).start, 0);
    }
}
