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

use super::space::log_bytes_on_disk;
use crate::apply::state::TERM_STARTS_MAX;
use crate::config::RetentionPolicy;
use crate::raft::{AppliedState, PURGE_POINTS_MAX, Position, PurgePoint};

/// The retained log spans about this many terms at most. A start needs to know where each retained term begins. A checkpoint records
/// that for somewhat more terms; for any others, the start would have to read old entries.
const TERMS_MAX: usize = TERM_STARTS_MAX * 3 / 4;

/// The purge points after a flush.
#[derive(Debug, PartialEq, Eq)]
pub struct RetentionPlan {
    /// Oldest first. The log starts at the first; the last belongs to the new run.
    pub purge_points: Vec<PurgePoint>,
}

impl RetentionPlan {
    /// The last entry that may be purged. This is an absolute position, so a purge lost in a crash is repeated after
    /// the next flush.
    pub fn purge_up_to(&self) -> Option<Position> {
        self.purge_points.first().map(|base| base.last).filter(|last| last.index > 0)
    }

    /// Also purges the entries up to `index`, if they are in the runs. Later ones are kept where possible, because the backup or another
    /// member may still need them.
    pub fn extend_purge_to(&mut self, index: u64) {
        // Use at least index 1, because a purge point at index 0 purges nothing.
        if let Some(first) = self.purge_points.iter().position(|point| point.last.index >= index.max(1)) {
            self.purge_points.drain(..first);
        }
    }
}

/// The start of every log: the initial membership entry.
pub const GENESIS: PurgePoint = PurgePoint { last: Position { term: 0, index: 0 }, time: WallTime(0), log_bytes: 0 };

/// Adds a purge point for the new run and drops those beyond the limits on age, size, count and terms.
pub fn plan(before: &[PurgePoint], applied: &AppliedState, policy: RetentionPolicy, clock: &ClockRow) -> RetentionPlan {
    let Some(last) = applied.last else { return RetentionPlan { purge_points: before.to_vec() } };
    let newest = PurgePoint { last, time: applied.time, log_bytes: applied.log_bytes };
    let age_ms = u64::try_from(policy.age.as_millis()).unwrap_or(u64::MAX);
    // Use the quorum-confirmed time, so that a wrong clock cannot purge history.
    let oldest_time = WallTime(applied.confirmed_time().0.saturating_sub(age_ms));
    let mut purge_points = if before.is_empty() { vec![GENESIS] } else { before.to_vec() };
    purge_points.retain(|point| point.last.index < last.index);
    purge_points.push(newest);
    let written = |point: &PurgePoint| clock.period_start(point.time.into(), LogIndex(point.last.index));
    // Drop the oldest purge point while the entries up to the next one are too old, or the log from it onward is too large. Those
    // entries are dated by the later point, which is the time of the newest of them.
    let bytes_after =
        |point: &PurgePoint| log_bytes_on_disk(last.index - point.last.index, newest.log_bytes - point.log_bytes);
    let is_too_large = |pair: &[PurgePoint]| {
        // The backup and the followers may still need the entries since the previous flush, so only a limit of zero drops those.
        let is_newest = pair[1].last == last;
        bytes_after(&pair[0]) > policy.bytes && (!is_newest || policy.bytes == 0)
    };
    let exceeds_limits = |pair: &[PurgePoint]| written(&pair[1]) < oldest_time || is_too_large(pair);
    let beyond = purge_points.windows(2).take_while(|pair| exceeds_limits(pair)).count();
    let excess = purge_points.len().saturating_sub(PURGE_POINTS_MAX);
    purge_points.drain(..beyond.max(excess));
    let mut plan = RetentionPlan { purge_points };
    if let Some(oldest_term) = applied.term_starts.iter().flatten().nth_back(TERMS_MAX) {
        plan.extend_purge_to(oldest_term.index);
    }
    plan
}
