//! Decides how much of the log to retain before the latest checkpoint. Pure.
//!
//! Entries up to the latest checkpoint are already in the runs and are kept only for auditing. The log can be purged at
//! the index of any earlier flush, so those indexes are remembered as purge points.
//!
//! ```text
//! purged | p0 ..entries.. | p1 ..entries.. | p2 = latest checkpoint | entries replayed at startup
//!          ^ the log starts here
//! ```

use cairn_core::WallTime;

use crate::config::HistoryPolicy;
use crate::raft::{AppliedState, CHECKPOINTS_MAX, Checkpoint, Position};

/// The purge points after a flush.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Oldest first. The log starts at the first; the last belongs to the new run.
    pub(crate) checkpoints: Vec<Checkpoint>,
}

impl Plan {
    /// The last entry that may be purged. This is an absolute position, so a purge lost in a crash is repeated after
    /// the next flush.
    pub(crate) fn purge_up_to(&self) -> Option<Position> {
        self.checkpoints.first().map(|base| base.last).filter(|last| last.index > 0)
    }
}

/// The start of every log: the initial membership entry.
const GENESIS: Checkpoint = Checkpoint { last: Position { term: 0, index: 0 }, time: WallTime(0), log_bytes: 0 };

/// Adds a purge point for the new run and drops those beyond the limits on age, size and count.
pub(crate) fn plan(before: &[Checkpoint], applied: &AppliedState, policy: HistoryPolicy) -> Plan {
    let Some(last) = applied.last else { return Plan { checkpoints: before.to_vec() } };
    // Use the quorum-confirmed time, so that a wrong clock cannot purge history.
    let newest = Checkpoint { last, time: applied.sure_time(), log_bytes: applied.log_bytes };
    let age_ms = u64::try_from(policy.age.as_millis()).unwrap_or(u64::MAX);
    let oldest_time = WallTime(newest.time.0.saturating_sub(age_ms));
    let mut checkpoints = if before.is_empty() { vec![GENESIS] } else { before.to_vec() };
    checkpoints.retain(|checkpoint| checkpoint.last.index < last.index);
    checkpoints.push(newest);
    // The entries between two purge points are as old as the later one. The log's size from a purge point on is the
    // bytes written since.
    let too_much =
        |pair: &[Checkpoint]| pair[1].time < oldest_time || newest.log_bytes - pair[0].log_bytes > policy.bytes;
    let beyond = checkpoints.windows(2).take_while(|pair| too_much(pair)).count();
    let crowded = checkpoints.len().saturating_sub(CHECKPOINTS_MAX);
    checkpoints.drain(..beyond.max(crowded));
    Plan { checkpoints }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn checkpoint(index: u64, seconds: u64, log_bytes: u64) -> Checkpoint {
        Checkpoint { last: Position { term: 1, index }, time: WallTime(seconds * 1000), log_bytes }
    }

    fn applied(index: u64, seconds: u64, log_bytes: u64) -> AppliedState {
        let Checkpoint { last, time, log_bytes } = checkpoint(index, seconds, log_bytes);
        AppliedState { last: Some(last), time, log_bytes, ..AppliedState::default() }
    }

    const POLICY: HistoryPolicy = HistoryPolicy { age: Duration::from_secs(100), bytes: 1000 };

    #[test]
    fn first_flush_retains_whole_log() {
        let planned = plan(&[], &applied(40, 1_000_000, 900), POLICY);
        assert_eq!(planned.checkpoints, [GENESIS, checkpoint(40, 1_000_000, 900)]);
        assert_eq!(planned.purge_up_to(), None);
    }

    #[test]
    fn history_beyond_age_or_size_limit_is_purged() {
        let before = [checkpoint(10, 5, 100), checkpoint(20, 50, 200), checkpoint(30, 90, 900)];
        let kept = plan(&before, &applied(40, 100, 1000), POLICY);
        assert_eq!(kept.checkpoints.len(), 4);
        assert_eq!(kept.purge_up_to(), Some(before[0].last), "the log already starts there");
        let old = plan(&before, &applied(40, 160, 1000), POLICY);
        assert_eq!(
            old.checkpoints,
            [before[1], before[2], checkpoint(40, 160, 1000)],
            "some entries after 20 are within the age limit"
        );
        let large = plan(&before, &applied(40, 100, 1300), POLICY);
        assert_eq!(large.checkpoints, [before[2], checkpoint(40, 100, 1300)]);
        assert_eq!(large.purge_up_to(), Some(before[2].last));
    }

    #[test]
    fn zero_retention_purges_all_flushed_entries() {
        let none = HistoryPolicy { age: Duration::ZERO, bytes: 0 };
        let planned = plan(&[checkpoint(10, 5, 100)], &applied(20, 6, 101), none);
        assert_eq!(planned.checkpoints, [checkpoint(20, 6, 101)]);
        assert_eq!(planned.purge_up_to(), Some(Position { term: 1, index: 20 }));
    }

    #[test]
    fn purge_points_are_bounded() {
        let before: Vec<_> = (1..=CHECKPOINTS_MAX as u64).map(|n| checkpoint(n, 50, 50)).collect();
        let planned = plan(&before, &applied(1000, 50, 50), POLICY);
        assert_eq!(planned.checkpoints.len(), CHECKPOINTS_MAX);
        assert_eq!(planned.purge_up_to(), Some(before[1].last));
    }
}
