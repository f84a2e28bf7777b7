//! Tracks in-flight groups: which drives each is written to, and when it can be acknowledged. Does no I/O.
//!
//! ```text
//! launch(n) -> write to r drives      on_synced(drive, n) -> acknowledged up to ...
//!                                     on_failed(drive)    -> write n, n+1, ... to another drive, or stop
//!                                     hedge(n)            -> also write n to other drives; prefer them from now on
//!                                     add_target(n)       -> also write n to one more drive
//!                                     restore(drive)      -> use the drive again, with the lowest priority
//! ```
//!
//! A group is acknowledged when r drives have synced it and all earlier groups are acknowledged. The choice of drives
//! is not recorded anywhere, because recovery scans all of them.

use std::collections::VecDeque;

use crate::drive_mask::DriveMask;
use crate::group::GroupNumber;

#[derive(Debug, Clone)]
pub struct InFlightGroups {
    copies: usize,
    /// The writable drives, in order of preference. The order is kept, so that groups keep going to the same drives: appending to
    /// few files is cheaper than to many. A slow drive moves to the end.
    healthy: Vec<usize>,
    pending: VecDeque<Pending>,
    acknowledged: GroupNumber,
}

#[derive(Debug, Clone, Copy)]
struct Pending {
    number: GroupNumber,
    targets: DriveMask,
    synced: DriveMask,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupWrite {
    pub number: GroupNumber,
    pub drive: usize,
}

/// The write quorum is lost, so nothing more can be acknowledged in this epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{healthy} of its drives are healthy, {copies} are required")]
pub struct TooFewDrives {
    pub copies: usize,
    pub healthy: usize,
}

impl InFlightGroups {
    pub fn new(copies: usize, healthy: Vec<usize>, acknowledged: GroupNumber) -> Self {
        assert!(copies > 0, "at least one copy is required");
        Self { copies, healthy, pending: VecDeque::new(), acknowledged }
    }

    /// The last group that may be reported as durable.
    pub const fn acknowledged(&self) -> GroupNumber {
        self.acknowledged
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// The drives that can be written, in order of preference.
    pub fn healthy(&self) -> &[usize] {
        &self.healthy
    }

    /// Registers the next group and returns the drives to write it to.
    pub fn launch(&mut self, number: GroupNumber) -> Result<DriveMask, TooFewDrives> {
        let before = self.pending.back().map_or(self.acknowledged, |pending| pending.number);
        assert_eq!(number, before.next(), "group numbers are consecutive");
        if self.healthy.len() < self.copies {
            return Err(self.too_few());
        }
        let targets: DriveMask = self.healthy.iter().copied().take(self.copies).collect();
        self.pending.push_back(Pending { number, targets, synced: DriveMask::EMPTY });
        Ok(targets)
    }

    /// Records that a drive synced a group. Returns the last acknowledged group.
    pub fn on_synced(&mut self, drive: usize, number: GroupNumber) -> GroupNumber {
        // Ignore a late completion from a drive that was excluded during the write.
        let is_target = |pending: &&mut Pending| pending.number == number && pending.targets.contains(drive);
        if let Some(pending) = self.pending.iter_mut().find(is_target) {
            pending.synced.insert(drive);
        }
        while let Some(oldest) = self.pending.front().filter(|oldest| oldest.synced.len() >= self.copies) {
            assert_eq!(oldest.number, self.acknowledged.next(), "acknowledged in order");
            self.acknowledged = oldest.number;
            self.pending.pop_front();
        }
        self.acknowledged
    }

    /// Excludes a drive. Its completed syncs still count, and its pending writes are reassigned to other drives.
    pub fn on_failed(&mut self, drive: usize) -> Result<Vec<GroupWrite>, TooFewDrives> {
        self.healthy.retain(|&healthy| healthy != drive);
        let mut writes = Vec::new();
        for pending in &mut self.pending {
            if pending.targets.contains(drive) && !pending.synced.contains(drive) {
                pending.targets.remove(drive);
                if pending.targets.len() >= self.copies {
                    continue;
                }
                let Some(&next) = self.healthy.iter().find(|&&next| !pending.targets.contains(next)) else {
                    return Err(self.too_few());
                };
                pending.targets.insert(next);
                writes.push(GroupWrite { number: pending.number, drive: next });
            }
        }
        Ok(writes)
    }

    /// Allows an excluded drive to be used again.
    pub fn restore(&mut self, drive: usize) {
        assert!(!self.healthy.contains(&drive), "the drive was excluded");
        self.healthy.push(drive);
    }

    /// Adds one more drive for a group that no drive has synced in time. No drive is known to be slower than another,
    /// so the order of preference does not change.
    pub fn add_target(&mut self, number: GroupNumber) -> Option<GroupWrite> {
        let pending = self.pending.iter_mut().find(|pending| pending.number == number)?;
        let drive = self.healthy.iter().copied().find(|&other| !pending.targets.contains(other))?;
        pending.targets.insert(drive);
        Some(GroupWrite { number, drive })
    }

    /// Writes the group to one spare drive for each drive that is slow to sync it, and moves the slow drives to the end of the
    /// order of preference. The group is durable after any r syncs.
    pub fn hedge(&mut self, number: GroupNumber) -> Vec<GroupWrite> {
        let Some(pending) = self.pending.iter_mut().find(|pending| pending.number == number) else {
            return Vec::new();
        };
        let slow: Vec<usize> = pending.targets.iter().filter(|&drive| !pending.synced.contains(drive)).collect();
        let others = self.healthy.iter().copied().filter(|&other| !pending.targets.contains(other));
        let writes: Vec<GroupWrite> = others.take(slow.len()).map(|drive| GroupWrite { number, drive }).collect();
        for write in &writes {
            pending.targets.insert(write.drive);
        }
        if !writes.is_empty() {
            let (mut quick, slow): (Vec<usize>, Vec<usize>) =
                self.healthy.iter().copied().partition(|drive| !slow.contains(drive));
            quick.extend(slow);
            self.healthy = quick;
        }
        writes
    }

    fn too_few(&self) -> TooFewDrives {
        TooFewDrives { copies: self.copies, healthy: self.healthy.len() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(n: u64) -> GroupNumber {
        GroupNumber(n)
    }

    #[test]
    fn groups_are_acknowledged_in_order_with_all_copies() {
        let mut tracker = InFlightGroups::new(2, vec![0, 1, 2], number(7));
        assert_eq!(tracker.launch(number(8)).unwrap().iter().collect::<Vec<_>>(), [0, 1]);
        tracker.launch(number(9)).unwrap();
        assert_eq!(tracker.on_synced(0, number(9)), number(7));
        assert_eq!(tracker.on_synced(1, number(9)), number(7), "9 is on two drives, but 8 is not");
        assert_eq!(tracker.on_synced(0, number(8)), number(7));
        assert_eq!(tracker.on_synced(1, number(8)), number(9));
        assert!(tracker.is_empty());
    }

    #[test]
    fn failed_drive_is_replaced_until_quorum_is_lost() {
        let mut tracker = InFlightGroups::new(2, vec![0, 1, 2], number(0));
        tracker.launch(number(1)).unwrap();
        tracker.launch(number(2)).unwrap();
        tracker.on_synced(0, number(1));
        let writes = tracker.on_failed(0).unwrap();
        assert_eq!(writes, [GroupWrite { number: number(2), drive: 2 }], "drive 0's completed sync counts");
        assert_eq!(tracker.on_synced(1, number(1)), number(1));
        assert_eq!(tracker.on_failed(1).unwrap_err(), TooFewDrives { copies: 2, healthy: 1 });
        assert_eq!(tracker.on_synced(2, number(2)), number(1), "one copy is not enough");
        assert!(tracker.launch(number(3)).is_err());
    }

    #[test]
    fn slow_drive_is_hedged_and_demoted() {
        let mut tracker = InFlightGroups::new(2, vec![0, 1, 2], number(0));
        tracker.launch(number(1)).unwrap();
        tracker.on_synced(1, number(1));
        assert_eq!(tracker.hedge(number(1)), [GroupWrite { number: number(1), drive: 2 }]);
        assert_eq!(tracker.hedge(number(1)), [], "no spare drive remains");
        assert_eq!(tracker.healthy(), [1, 2, 0]);
        assert_eq!(tracker.on_synced(2, number(1)), number(1));
        assert_eq!(tracker.on_synced(0, number(1)), number(1), "a late sync is ignored");
        assert_eq!(tracker.launch(number(2)).unwrap().iter().collect::<Vec<_>>(), [1, 2]);
        assert_eq!(tracker.on_failed(0).unwrap(), []);
    }

    #[test]
    fn add_target_keeps_drive_order() {
        let mut tracker = InFlightGroups::new(2, vec![0, 1, 2], number(0));
        tracker.launch(number(1)).unwrap();
        assert_eq!(tracker.add_target(number(1)), Some(GroupWrite { number: number(1), drive: 2 }));
        assert_eq!(tracker.add_target(number(1)), None);
        assert_eq!(tracker.healthy(), [0, 1, 2]);
        assert_eq!(tracker.on_failed(1).unwrap(), [], "two other targets remain");
        assert_eq!(tracker.on_synced(1, number(1)), number(0), "a sync from an excluded drive is ignored");
        tracker.restore(1);
        assert_eq!(tracker.healthy(), [0, 2, 1]);
    }
}
