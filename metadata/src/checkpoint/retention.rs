//! Decides how much of the log to retain before the latest checkpoint. Pure.
//!
//! Entries up to the latest checkpoint are already in the runs and are kept only for auditing. The log can be purged at
//! the index of any earlier flush, so those indexes are remembered as purge points.
//!
//! ```text
//! purged | p0 ..entries.. | p1 ..entries.. | p2 = latest checkpoint | entries replayed at startup
//!          ^ the log starts here
//! ```

use cairn_core::{LogIndex, WallTime};
use cairn_state_machine::rows::clock::ClockRow;

use crate::config::RetentionPolicy;
use crate::raft::{AppliedState, PURGE_POINTS_MAX, Position, PurgePoint};

/// The purge points after a flush.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RetentionPlan {
    /// Oldest first. The log starts at the first; the last belongs to the new run.
    pub(crate) purge_points: Vec<PurgePoint>,
}

impl RetentionPlan {
    /// The last entry that may be purged. This is an absolute position, so a purge lost in a crash is repeated after
    /// the next flush.
    pub(crate) fn purge_up_to(&self) -> Option<Position> {
        self.purge_points.first().map(|base| base.last).filter(|last| last.index > 0)
    }
}

/// The start of every log: the initial membership entry.
const GENESIS: PurgePoint = PurgePoint { last: Position { term: 0, index: 0 }, time: WallTime(0), log_bytes: 0 };

/// Adds a purge point for the new run and drops those beyond the limits on age, size and count.
pub(crate) fn plan(
    before: &[PurgePoint],
    applied: &AppliedState,
    policy: RetentionPolicy,
    clock: &ClockRow,
) -> RetentionPlan {
    let Some(last) = applied.last else { return RetentionPlan { purge_points: before.to_vec() } };
    let newest = PurgePoint { last, time: applied.time, log_bytes: applied.log_bytes };
    let age_ms = u64::try_from(policy.age.as_millis()).unwrap_or(u64::MAX);
    // Use the quorum-confirmed time, so that a wrong clock cannot purge history.
    let oldest_time = WallTime(applied.confirmed_time().0.saturating_sub(age_ms));
    let mut purge_points = if before.is_empty() { vec![GENESIS] } else { before.to_vec() };
    purge_points.retain(|point| point.last.index < last.index);
    purge_points.push(newest);
    let written = |point: &PurgePoint| clock.period_start(point.time.into(), LogIndex(point.last.index));
    // The entries between two purge points are as old as the later one. The log's size from a purge point on is the
    // bytes written since.
    let exceeds_limits =
        |pair: &[PurgePoint]| written(&pair[1]) < oldest_time || newest.log_bytes - pair[0].log_bytes > policy.bytes;
    let beyond = purge_points.windows(2).take_while(|pair| exceeds_limits(pair)).count();
    let excess = purge_points.len().saturating_sub(PURGE_POINTS_MAX);
    purge_points.drain(..beyond.max(excess));
    RetentionPlan { purge_points }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn purge_point(index: u64, seconds: u64, log_bytes: u64) -> PurgePoint {
        PurgePoint { last: Position { term: 1, index }, time: WallTime(seconds * 1000), log_bytes }
    }

    fn applied(index: u64, seconds: u64, log_bytes: u64) -> AppliedState {
        let PurgePoint { last, time, log_bytes } = purge_point(index, seconds, log_bytes);
        AppliedState { last: Some(last), time, log_bytes, ..AppliedState::default() }
    }

    const POLICY: RetentionPolicy = RetentionPolicy { age: Duration::from_secs(100), bytes: 1000 };

    #[test]
    fn first_flush_retains_whole_log() {
        let planned = plan(&[], &applied(40, 1_000_000, 900), POLICY, &ClockRow::default());
        assert_eq!(planned.purge_points, [GENESIS, purge_point(40, 1_000_000, 900)]);
        assert_eq!(planned.purge_up_to(), None);
    }

    #[test]
    fn history_beyond_age_or_size_limit_is_purged() {
        let before = [purge_point(10, 5, 100), purge_point(20, 50, 200), purge_point(30, 90, 900)];
        let kept = plan(&before, &applied(40, 100, 1000), POLICY, &ClockRow::default());
        assert_eq!(kept.purge_points.len(), 4);
        assert_eq!(kept.purge_up_to(), Some(before[0].last), "the log already starts there");
        let old = plan(&before, &applied(40, 160, 1000), POLICY, &ClockRow::default());
        assert_eq!(
            old.purge_points,
            [before[1], before[2], purge_point(40, 160, 1000)],
            "some entries after 20 are within the age limit"
        );
        let large = plan(&before, &applied(40, 100, 1300), POLICY, &ClockRow::default());
        assert_eq!(large.purge_points, [before[2], purge_point(40, 100, 1300)]);
        assert_eq!(large.purge_up_to(), Some(before[2].last));
    }

    #[test]
    fn zero_retention_purges_all_flushed_entries() {
        let none = RetentionPolicy { age: Duration::ZERO, bytes: 0 };
        let planned = plan(&[purge_point(10, 5, 100)], &applied(20, 6, 101), none, &ClockRow::default());
        assert_eq!(planned.purge_points, [purge_point(20, 6, 101)]);
        assert_eq!(planned.purge_up_to(), Some(Position { term: 1, index: 20 }));
    }

    #[test]
    fn purge_points_are_bounded() {
        let before: Vec<_> = (1..=PURGE_POINTS_MAX as u64).map(|n| purge_point(n, 50, 50)).collect();
        let planned = plan(&before, &applied(1000, 50, 50), POLICY, &ClockRow::default());
        assert_eq!(planned.purge_points.len(), PURGE_POINTS_MAX);
        assert_eq!(planned.purge_up_to(), Some(before[1].last));
    }
}
