//! Decides when to hedge a write and when to exclude an unresponsive drive. The caller supplies the time.
//!
//! A drive is slow only relative to another drive that has synced the same group. Drives often share a device, so a
//! stall of all of them must not cause hedging. If no drive completes a write for a long time, one more drive is tried;
//! if it succeeds, the others are slow relative to it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cairn_core::Elapsed;

use crate::group::GroupNumber;

/// If no drive has synced a group after this multiple of the hedge delay, one more drive is tried.
const SILENCES: u32 = 4;

/// Tracks the timing of outstanding writes.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    groups: BTreeMap<GroupNumber, Times>,
    /// The outstanding writes of each drive, oldest first. A journal completes writes in order.
    unanswered: Vec<VecDeque<(GroupNumber, Elapsed)>>,
}

#[derive(Debug, Clone, Copy)]
struct Times {
    since: Elapsed,
    first_synced: Option<Elapsed>,
    asked_more: u32,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Patience {
    /// See [`crate::Options::hedge_after`].
    pub late: Duration,
    /// See [`crate::Options::drive_timeout`].
    pub given_up: Duration,
}

/// The timers that have expired.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Due {
    /// Groups that one drive has synced and another has not synced in time.
    pub late: Vec<GroupNumber>,
    /// Groups that no drive has synced in time.
    pub silent: Vec<GroupNumber>,
    /// Drives that have timed out on a group that was acknowledged without them.
    pub given_up: Vec<usize>,
    /// The time until the next timer expires, or `None` if nothing is outstanding.
    pub wait: Option<Duration>,
}

impl Pace {
    pub fn formed(&mut self, number: GroupNumber, now: Elapsed) {
        self.groups.insert(number, Times { since: now, first_synced: None, asked_more: 0 });
    }

    pub fn sent(&mut self, drive: usize, number: GroupNumber, now: Elapsed) {
        if self.unanswered.len() <= drive {
            self.unanswered.resize_with(drive + 1, VecDeque::new);
        }
        self.unanswered[drive].push_back((number, now));
    }

    pub fn answered(&mut self, drive: usize, number: GroupNumber, synced: bool, now: Elapsed) {
        if let Some(unanswered) = self.unanswered.get_mut(drive)
            && let Some(at) = unanswered.iter().position(|(sent, _)| *sent == number)
        {
            unanswered.remove(at);
        }
        if let Some(times) = self.groups.get_mut(&number).filter(|_| synced) {
            times.first_synced.get_or_insert(now);
        }
    }

    /// Discards the outstanding writes of an excluded drive.
    pub fn left(&mut self, drive: usize) {
        if let Some(unanswered) = self.unanswered.get_mut(drive) {
            unanswered.clear();
        }
    }

    /// Stops tracking the groups up to and including `up_to`.
    pub fn acknowledged(&mut self, up_to: GroupNumber) {
        self.groups = self.groups.split_off(&up_to.next());
    }

    /// Whether a drive has an overdue write and should not be given more work.
    pub fn is_slow(&self, drive: usize, patience: Patience, now: Elapsed) -> bool {
        let oldest = self.unanswered.get(drive).and_then(VecDeque::front);
        oldest.is_some_and(|(_, since)| now.since(*since) >= patience.late)
    }

    /// Returns the expired timers. Call again after [`Due::wait`], and whenever a group is formed.
    pub fn due(&mut self, now: Elapsed, patience: Patience, acknowledged: GroupNumber) -> Due {
        let mut due = Due::default();
        let mut soonest = |wait: Duration| due.wait = Some(due.wait.map_or(wait, |least: Duration| least.min(wait)));
        for (&number, times) in &mut self.groups {
            let (from, allowed) = match times.first_synced {
                Some(first) => (first, patience.late.max(2 * first.since(times.since))),
                None => (times.since, patience.late * SILENCES * (times.asked_more + 1)),
            };
            let left = allowed.saturating_sub(now.since(from));
            if !left.is_zero() {
                soonest(left);
                continue;
            }
            if times.first_synced.is_some() {
                due.late.push(number);
            } else {
                times.asked_more += 1;
                due.silent.push(number);
            }
            // Check again later, when another drive may be available.
            soonest(patience.late);
        }
        for (drive, unanswered) in self.unanswered.iter().enumerate() {
            let Some((number, since)) = unanswered.front().filter(|(number, _)| *number <= acknowledged) else {
                continue;
            };
            let left = patience.given_up.saturating_sub(now.since(*since));
            if left.is_zero() {
                tracing::debug!(drive, %number, "write to drive timed out");
                due.given_up.push(drive);
            } else {
                soonest(left);
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Patience = Patience { late: Duration::from_millis(250), given_up: Duration::from_secs(30) };

    fn at(millis: u64) -> Elapsed {
        Elapsed(Duration::from_millis(millis))
    }

    fn sent_to_three() -> Pace {
        let mut pace = Pace::default();
        pace.formed(GroupNumber(1), at(0));
        (0..3).for_each(|drive| pace.sent(drive, GroupNumber(1), at(0)));
        pace
    }

    #[test]
    fn drive_is_slow_relative_to_first_sync() {
        let mut pace = sent_to_three();
        pace.answered(0, GroupNumber(1), true, at(2));
        let due = pace.due(at(3), PATIENCE, GroupNumber(0));
        assert_eq!((due.late, due.wait), (vec![], Some(Duration::from_millis(249))));
        assert_eq!(pace.due(at(252), PATIENCE, GroupNumber(0)).late, [GroupNumber(1)]);
    }

    #[test]
    fn stall_of_all_drives_is_not_hedged() {
        let mut pace = sent_to_three();
        assert_eq!(pace.due(at(900), PATIENCE, GroupNumber(0)).late, []);
        pace.answered(0, GroupNumber(1), true, at(900));
        assert_eq!(
            pace.due(at(1300), PATIENCE, GroupNumber(0)).late,
            [],
            "the delay grows with the time of the first sync"
        );
        assert_eq!(pace.due(at(2700), PATIENCE, GroupNumber(0)).late, [GroupNumber(1)]);
    }

    #[test]
    fn stalled_group_periodically_gets_another_drive() {
        let mut pace = sent_to_three();
        assert_eq!(pace.due(at(1000), PATIENCE, GroupNumber(0)).silent, [GroupNumber(1)]);
        assert_eq!(pace.due(at(1100), PATIENCE, GroupNumber(0)).silent, []);
        assert_eq!(pace.due(at(2000), PATIENCE, GroupNumber(0)).silent, [GroupNumber(1)]);
    }

    #[test]
    fn drive_times_out_only_after_group_is_acknowledged() {
        let mut pace = sent_to_three();
        assert!(pace.due(at(60_000), PATIENCE, GroupNumber(0)).given_up.is_empty(), "all drives are stalled");
        pace.answered(0, GroupNumber(1), true, at(60_000));
        pace.answered(1, GroupNumber(1), true, at(60_000));
        pace.acknowledged(GroupNumber(1));
        assert!(pace.is_slow(2, PATIENCE, at(60_000)) && !pace.is_slow(1, PATIENCE, at(60_000)));
        assert_eq!(pace.due(at(60_000), PATIENCE, GroupNumber(1)).given_up, [2]);
        pace.left(2);
        assert_eq!(pace.due(at(60_000), PATIENCE, GroupNumber(1)), Due::default());
    }
}
