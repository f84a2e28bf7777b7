//! Decides when to *hedge* a write, by also sending it to a spare drive, and when to exclude an unresponsive drive. The caller
//! supplies the time.
//!
//! A drive counts as slow only if another drive has already synced the same group. Drives often share a device, so a stall of all
//! of them must not cause hedging. If no drive completes a write for a long time, one more drive is tried; if that one succeeds,
//! the others count as slow.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cairn_core::MonotonicTime;

use crate::group::GroupNumber;

/// If no drive has synced a group after this multiple of the hedge delay, one more drive is tried.
const STALL_FACTOR: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct WriteTimers {
    groups: BTreeMap<GroupNumber, Times>,
    /// The outstanding writes of each drive, oldest first. A journal completes writes in order.
    outstanding: Vec<VecDeque<(GroupNumber, MonotonicTime)>>,
}

#[derive(Debug, Clone, Copy)]
struct Times {
    since: MonotonicTime,
    first_synced: Option<MonotonicTime>,
    extra_targets: u32,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeouts {
    /// See [`crate::Options::hedge_after`].
    pub hedge: Duration,
    /// See [`crate::Options::drive_timeout`].
    pub drive: Duration,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Due {
    /// Groups that one drive has synced and another has not synced in time.
    pub slow: Vec<GroupNumber>,
    /// Groups that no drive has synced in time.
    pub stalled: Vec<GroupNumber>,
    /// Drives that have timed out on a group that was acknowledged without them.
    pub timed_out: Vec<usize>,
    /// The time until the next timer expires, or `None` if nothing is outstanding.
    pub wait: Option<Duration>,
}

impl WriteTimers {
    pub fn on_formed(&mut self, number: GroupNumber, now: MonotonicTime) {
        self.groups.insert(number, Times { since: now, first_synced: None, extra_targets: 0 });
    }

    pub fn on_sent(&mut self, drive: usize, number: GroupNumber, now: MonotonicTime) {
        if self.outstanding.len() <= drive {
            self.outstanding.resize_with(drive + 1, VecDeque::new);
        }
        self.outstanding[drive].push_back((number, now));
    }

    pub fn on_completed(&mut self, drive: usize, number: GroupNumber, synced: bool, now: MonotonicTime) {
        if let Some(outstanding) = self.outstanding.get_mut(drive)
            && let Some(at) = outstanding.iter().position(|(on_sent, _)| *on_sent == number)
        {
            outstanding.remove(at);
        }
        if let Some(times) = self.groups.get_mut(&number).filter(|_| synced) {
            times.first_synced.get_or_insert(now);
        }
    }

    /// Discards the outstanding writes of an excluded drive.
    pub fn remove_drive(&mut self, drive: usize) {
        if let Some(outstanding) = self.outstanding.get_mut(drive) {
            outstanding.clear();
        }
    }

    /// Stops tracking the groups up to and including `up_to`.
    pub fn on_acknowledged(&mut self, up_to: GroupNumber) {
        self.groups = self.groups.split_off(&up_to.next());
    }

    /// Whether a drive has an overdue write and should not be given more work.
    pub fn is_slow(&self, drive: usize, timeouts: Timeouts, now: MonotonicTime) -> bool {
        let oldest = self.outstanding.get(drive).and_then(VecDeque::front);
        oldest.is_some_and(|(_, since)| now.since(*since) >= timeouts.hedge)
    }

    /// The drives that have yet to sync the oldest unacknowledged group, each with how long its write has taken so far. Empty
    /// unless some other drive has synced that group.
    pub fn awaited(&self, now: MonotonicTime) -> impl Iterator<Item = (usize, Duration)> {
        let lagging = self.groups.first_key_value().filter(|(_, times)| times.first_synced.is_some());
        self.outstanding.iter().enumerate().filter_map(move |(drive, outstanding)| {
            let (_, since) = outstanding.iter().find(|(number, _)| Some(number) == lagging.map(|(first, _)| first))?;
            Some((drive, now.since(*since)))
        })
    }

    /// See [`crate::Stats::unacknowledged_for`].
    pub fn unacknowledged_for(&self, now: MonotonicTime) -> Duration {
        self.groups.first_key_value().map_or(Duration::ZERO, |(_, times)| now.since(times.since))
    }

    /// Returns the expired timers. Call again after [`Due::wait`], and whenever a group is formed.
    pub fn due(&mut self, now: MonotonicTime, timeouts: Timeouts, acknowledged_up_to: GroupNumber) -> Due {
        let mut due = Due::default();
        let mut soonest = |wait: Duration| due.wait = Some(due.wait.map_or(wait, |least: Duration| least.min(wait)));
        for (&number, times) in &mut self.groups {
            let (from, allowed) = match times.first_synced {
                Some(first) => (first, timeouts.hedge.max(2 * first.since(times.since))),
                None => (times.since, timeouts.hedge * STALL_FACTOR * (times.extra_targets + 1)),
            };
            let remaining = allowed.saturating_sub(now.since(from));
            if !remaining.is_zero() {
                soonest(remaining);
                continue;
            }
            if times.first_synced.is_some() {
                due.slow.push(number);
            } else {
                times.extra_targets += 1;
                due.stalled.push(number);
            }
            // There may be no spare drive for this group now, so check again later.
            soonest(timeouts.hedge);
        }
        for (drive, outstanding) in self.outstanding.iter().enumerate() {
            let Some((number, since)) = outstanding.front().filter(|(number, _)| *number <= acknowledged_up_to) else {
                continue;
            };
            let remaining = timeouts.drive.saturating_sub(now.since(*since));
            if remaining.is_zero() {
                tracing::debug!(drive, %number, "write to drive timed out");
                due.timed_out.push(drive);
            } else {
                soonest(remaining);
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUTS: Timeouts = Timeouts { hedge: Duration::from_millis(250), drive: Duration::from_secs(30) };

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime(Duration::from_millis(millis))
    }

    fn sent_to_three() -> WriteTimers {
        let mut timers = WriteTimers::default();
        timers.on_formed(GroupNumber(1), at(0));
        (0..3).for_each(|drive| timers.on_sent(drive, GroupNumber(1), at(0)));
        timers
    }

    #[test]
    fn drive_is_slow_relative_to_first_sync() {
        let mut timers = sent_to_three();
        timers.on_completed(0, GroupNumber(1), true, at(2));
        let due = timers.due(at(3), TIMEOUTS, GroupNumber(0));
        assert_eq!((due.slow, due.wait), (vec![], Some(Duration::from_millis(249))));
        assert_eq!(timers.due(at(252), TIMEOUTS, GroupNumber(0)).slow, [GroupNumber(1)]);
    }

    #[test]
    fn stall_of_all_drives_is_not_hedged() {
        let mut timers = sent_to_three();
        assert_eq!(timers.due(at(900), TIMEOUTS, GroupNumber(0)).slow, []);
        timers.on_completed(0, GroupNumber(1), true, at(900));
        assert_eq!(
            timers.due(at(1300), TIMEOUTS, GroupNumber(0)).slow,
            [],
            "the delay grows with the time of the first sync"
        );
        assert_eq!(timers.due(at(2700), TIMEOUTS, GroupNumber(0)).slow, [GroupNumber(1)]);
    }

    #[test]
    fn drive_is_awaited_from_the_first_sync_until_the_acknowledgement() {
        let mut timers = sent_to_three();
        let awaited = |timers: &WriteTimers| timers.awaited(at(9000)).collect::<Vec<_>>();
        assert_eq!(awaited(&timers), [], "all drives are stalled");
        timers.on_completed(0, GroupNumber(1), true, at(2));
        timers.on_completed(2, GroupNumber(1), true, at(2));
        assert_eq!(awaited(&timers), [(1, Duration::from_secs(9))]);
        timers.on_acknowledged(GroupNumber(1));
        assert_eq!(awaited(&timers), []);
    }

    #[test]
    fn group_ages_until_it_is_acknowledged() {
        let mut timers = sent_to_three();
        assert_eq!(timers.unacknowledged_for(at(9000)), Duration::from_secs(9));
        timers.on_acknowledged(GroupNumber(1));
        assert_eq!(timers.unacknowledged_for(at(9000)), Duration::ZERO);
    }

    #[test]
    fn stalled_group_periodically_gets_another_drive() {
        let mut timers = sent_to_three();
        assert_eq!(timers.due(at(1000), TIMEOUTS, GroupNumber(0)).stalled, [GroupNumber(1)]);
        assert_eq!(timers.due(at(1100), TIMEOUTS, GroupNumber(0)).stalled, []);
        assert_eq!(timers.due(at(2000), TIMEOUTS, GroupNumber(0)).stalled, [GroupNumber(1)]);
    }

    #[test]
    fn drive_times_out_only_after_group_is_acknowledged() {
        let mut timers = sent_to_three();
        assert!(timers.due(at(60_000), TIMEOUTS, GroupNumber(0)).timed_out.is_empty(), "all drives are stalled");
        timers.on_completed(0, GroupNumber(1), true, at(60_000));
        timers.on_completed(1, GroupNumber(1), true, at(60_000));
        timers.on_acknowledged(GroupNumber(1));
        assert!(timers.is_slow(2, TIMEOUTS, at(60_000)) && !timers.is_slow(1, TIMEOUTS, at(60_000)));
        assert_eq!(timers.due(at(60_000), TIMEOUTS, GroupNumber(1)).timed_out, [2]);
        timers.remove_drive(2);
        assert_eq!(timers.due(at(60_000), TIMEOUTS, GroupNumber(1)), Due::default());
    }
}
