//! Measures, on the monotonic clock, how long this daemon has seen each drive in its current state. Pure.
//!
//! A drive row's timestamp comes from the clock of the metadata leader at the time. If that clock was ahead, perhaps by
//! years, delays measured from it would not start until real time caught up. A timestamp that is provably too late is
//! therefore moved back to when this daemon first saw the state. A new daemon starts from zero, so it waits at most one
//! more full delay.

use std::collections::BTreeMap;

use cairn_core::{DriveId, LogIndex, MonotonicTime, WallTime};
use cairn_state_machine::rows::topology::DriveRow;

/// When each drive was first seen in its current state.
#[derive(Debug, Clone, Default)]
pub struct DriveStateTimers {
    /// For each drive, the log index of its last state change and when that was first seen.
    seen: BTreeMap<DriveId, (LogIndex, MonotonicTime)>,
    observed_at: MonotonicTime,
}

impl DriveStateTimers {
    pub fn observe(&mut self, drives: &BTreeMap<DriveId, DriveRow>, now: MonotonicTime) {
        self.observed_at = now;
        self.seen.retain(|drive, _| drives.contains_key(drive));
        for (&drive, row) in drives {
            let seen = self.seen.entry(drive).or_insert((row.since, now));
            if seen.0 != row.since {
                *seen = (row.since, now);
            }
        }
    }

    /// The wall-clock time of a drive's last state change, capped at when that state was first seen.
    pub fn changed_at(&self, drive: DriveId, row: &DriveRow, now: WallTime) -> WallTime {
        let Some((_, first)) = self.seen.get(&drive).filter(|(since, _)| *since == row.since) else {
            return row.changed;
        };
        let elapsed = u64::try_from(self.observed_at.since(*first).as_millis()).unwrap_or(u64::MAX);
        row.changed.min(WallTime(now.0.saturating_sub(elapsed)))
    }
}
