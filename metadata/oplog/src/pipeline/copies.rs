//! Tracks the number of copies of each group and finds under-replicated groups. Copies on excluded drives are not
//! counted, although recovery may still find them.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::{EpochId, MonotonicTime};
use cairn_journal::{JournalError, RecordLocation};

use super::{Effects, GroupLocations, Pipeline};
use crate::drive_mask::DriveMask;
use crate::group::{GroupName, GroupNumber};
use crate::segments::Rewrite;

/// An under-replicated group and the drive that should receive a copy.
#[derive(Debug)]
pub(crate) struct CopyTask {
    pub name: GroupName,
    /// Existing copies, in order of preference for reading.
    pub locations: Vec<(usize, RecordLocation)>,
    pub target: usize,
}

/// A replication goal: each group must be on `copies` of these drives.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplicationGoal {
    pub drives: DriveMask,
    pub copies: usize,
}

impl ReplicationGoal {
    /// The number of these drives that store the group.
    fn holders(self, stored: &GroupLocations) -> usize {
        let holders: DriveMask = stored.locations.iter().map(|(drive, _)| *drive).collect();
        holders.intersection(self.drives).len()
    }
}

impl Pipeline {
    /// The healthy drives and the current number of copies.
    pub fn goal(&self) -> ReplicationGoal {
        ReplicationGoal { drives: self.tracker.healthy().iter().copied().collect(), copies: self.copies }
    }

    /// Like [`Self::under_replicated_on`], for the current healthy drives.
    pub fn next_under_replicated(&self, after: GroupNumber, limit: usize, now: MonotonicTime) -> Vec<CopyTask> {
        if self.under_replicated == 0 { Vec::new() } else { self.under_replicated_on(self.goal(), after, limit, now) }
    }

    /// Returns, in order, up to `limit` acknowledged groups after `after` that have too few copies on `goal`. Groups
    /// without a possible target drive are skipped.
    pub fn under_replicated_on(
        &self,
        goal: ReplicationGoal,
        after: GroupNumber,
        limit: usize,
        now: MonotonicTime,
    ) -> Vec<CopyTask> {
        let last = self.tracker.acknowledged();
        let first = after.next().max(self.floor_acknowledged);
        if self.stopped.is_some() || first > last {
            return Vec::new();
        }
        let groups = self.stored.range(first..=last).filter(|(_, stored)| goal.holders(stored) < goal.copies);
        let tasks = groups.filter_map(|(&number, stored)| {
            let target = self.target_for(goal, number, stored, now)?;
            let name = GroupName { epoch: stored.epoch, number };
            Some(CopyTask { name, locations: self.in_read_order(stored), target })
        });
        tasks.take(limit).collect()
    }

    /// Whether every acknowledged group has enough copies on `goal`. Scans all groups.
    pub fn is_replicated_on(&self, goal: ReplicationGoal) -> bool {
        let acknowledged = self.floor_acknowledged..=self.tracker.acknowledged();
        let lacks = |stored: &GroupLocations| goal.holders(stored) < goal.copies;
        acknowledged.is_empty() || !self.stored.range(acknowledged).any(|(_, stored)| lacks(stored))
    }

    /// Whether a running log has acknowledged this group and still needs it.
    pub fn is_retained(&self, number: GroupNumber) -> bool {
        !self.closing
            && self.stopped.is_none()
            && (self.floor_acknowledged..=self.tracker.acknowledged()).contains(&number)
    }

    /// Whether every acknowledged group has a copy on another healthy drive.
    pub fn is_complete_without(&self, drive: usize) -> bool {
        let drives = self.tracker.healthy().iter().copied().filter(|other| *other != drive).collect();
        self.is_replicated_on(ReplicationGoal { drives, copies: 1 })
    }

    /// See [`crate::OpLog::has_damage_that_prevents_a_start`].
    pub fn has_damage_that_prevents_a_start(&self) -> bool {
        let goal = self.goal();
        let rewrites = self.tracker.healthy().iter().filter_map(|&drive| self.rewrite_of(drive)).count();
        let has_no_copy = |(number, stored): (&GroupNumber, _)| self.is_retained(*number) && goal.holders(stored) == 0;
        (rewrites > 0 && rewrites + self.failed.len() >= self.copies)
            || (self.under_replicated > 0 && self.stored.iter().any(has_no_copy))
    }

    /// The first retained group after `after`, with its copies on healthy drives.
    pub fn next_to_scrub(&self, after: GroupNumber) -> Option<(GroupName, Vec<(usize, RecordLocation)>)> {
        let (&number, stored) = self.stored.range(after.next().max(self.floor_acknowledged)..).next()?;
        let healthy = stored.locations.iter().copied().filter(|(drive, _)| self.tracker.healthy().contains(drive));
        self.is_retained(number).then(|| (GroupName { epoch: stored.epoch, number }, healthy.collect()))
    }

    /// Stops counting a copy that could not be read, so that the group is re-replicated. Only the latest damaged copy on each
    /// drive is remembered. Returns false if the copy no longer counted, as when the group has been purged since the read.
    pub fn mark_damaged(&mut self, number: GroupNumber, copy: (usize, RecordLocation), effects: &mut Effects) -> bool {
        let was_under_replicated = self.is_under_replicated(number);
        let is_retained = self.is_retained(number);
        let Some(stored) = self.stored.get_mut(&number).filter(|it| is_retained && it.locations.contains(&copy)) else {
            return false;
        };
        stored.locations.retain(|counted| *counted != copy);
        stored.damaged.retain(|(drive, _)| *drive != copy.0);
        stored.damaged.push(copy);
        self.counters.damaged += 1;
        *self.damaged_copies.entry(self.drives[copy.0]).or_default() += 1;
        if self.is_under_replicated(number) {
            self.under_replicated += usize::from(!was_under_replicated);
            effects.under_replicated = true;
        }
        true
    }

    /// How far the replacement of this drive's damaged segments has come. `None` if none is needed, or if the drive or the log
    /// cannot be written.
    pub fn rewrite_of(&self, drive: usize) -> Option<Rewrite> {
        let is_writable = !self.has_ended() && self.tracker.healthy().contains(&drive);
        self.segments[drive].rewrite.filter(|_| is_writable)
    }

    /// Stops counting a drive's copies in the segments before `end`, so that re-replication replaces them. Returns whether that
    /// is done, and those segments may be removed.
    pub fn vacate(&mut self, drive: usize, end: u32, effects: &mut Effects) -> bool {
        let mut remaining = Vec::new();
        for (&number, stored) in self.stored.range(self.floor_acknowledged..) {
            let copies =
                stored.locations.iter().filter(|(holder, location)| *holder == drive && location.segment < end);
            remaining.extend(copies.map(|copy| (number, *copy)));
        }
        for &(number, copy) in &remaining {
            // This does nothing for a group that is not acknowledged yet. A later call handles it.
            self.mark_damaged(number, copy, effects);
        }
        remaining.is_empty() && self.is_replicated_on(self.goal())
    }

    pub fn on_copied(
        &mut self,
        drive: usize,
        name: GroupName,
        result: Result<RecordLocation, Arc<JournalError>>,
        now: MonotonicTime,
        effects: &mut Effects,
    ) {
        self.timers.on_completed(drive, name.number, false, now);
        match result {
            Ok(location) => {
                self.segments[drive].record_group(location.segment, name.number);
                // The group may have been purged in the meantime.
                let goal = self.goal();
                if let Some(stored) = self.stored.get_mut(&name.number).filter(|stored| stored.epoch == name.epoch) {
                    let was_under_replicated = goal.holders(stored) < goal.copies;
                    stored.locations.push((drive, location));
                    self.counters.copied += 1;
                    if was_under_replicated && goal.holders(stored) == goal.copies {
                        self.under_replicated = self.under_replicated.saturating_sub(1);
                    }
                }
            }
            Err(source) => self.exclude_drive(drive, source, now, effects),
        }
    }

    /// See [`crate::Stats::awaited`].
    pub fn awaited(&self, now: MonotonicTime) -> impl Iterator<Item = (usize, Duration)> {
        self.timers.awaited(now)
    }

    pub fn unacknowledged_for(&self, now: MonotonicTime) -> Duration {
        self.timers.unacknowledged_for(now)
    }

    pub fn on_copy_submitted(&mut self, drive: usize, number: GroupNumber, now: MonotonicTime) {
        self.timers.on_sent(drive, number, now);
    }

    /// Restores a drive that was full or hung, and has now stored the record of `epoch`.
    pub fn restore_drive(&mut self, drive: usize, epoch: EpochId, location: RecordLocation, effects: &mut Effects) {
        // If the epoch has changed since the write, leave the drive excluded. Its next periodic check writes the new epoch's
        // record.
        if epoch == self.epoch.id && self.stopped.is_none() && self.retried.remove(&drive) {
            self.segments[drive].record_epoch(location.segment);
            let name = self.drives[drive];
            tracing::info!(drive = %name, "the operation log resumed using a drive that was full or hung");
            self.failed.retain(|failure| failure.drive != name);
            self.tracker.restore(drive);
            self.count_under_replicated();
            effects.under_replicated |= self.under_replicated > 0;
        }
    }

    /// Recounts the under-replicated groups. This scans all groups, so call it only when a drive fails or returns.
    pub fn count_under_replicated(&mut self) {
        let acknowledged = self.floor_acknowledged..=self.tracker.acknowledged();
        let goal = self.goal();
        let needs_copy = |stored: &&GroupLocations| goal.holders(stored) < goal.copies;
        self.under_replicated = if acknowledged.is_empty() {
            0
        } else {
            self.stored.range(acknowledged).map(|(_, stored)| stored).filter(needs_copy).count()
        };
    }

    pub fn is_under_replicated(&self, number: GroupNumber) -> bool {
        let goal = self.goal();
        self.stored.get(&number).is_some_and(|stored| goal.holders(stored) < goal.copies)
    }

    /// The copies in the order for reading: those on healthy drives, those on excluded drives, and the damaged ones.
    pub fn in_read_order(&self, stored: &GroupLocations) -> Vec<(usize, RecordLocation)> {
        let healthy = self.tracker.healthy();
        let mut locations = stored.locations.clone();
        locations.sort_by_key(|(drive, _)| healthy.iter().position(|other| other == drive).unwrap_or(usize::MAX));
        locations.extend(&stored.damaged);
        locations
    }

    /// Selects a drive that is not slow and lacks the group. The choice rotates by group number to spread the copies.
    fn target_for(
        &self,
        goal: ReplicationGoal,
        number: GroupNumber,
        stored: &GroupLocations,
        now: MonotonicTime,
    ) -> Option<usize> {
        let holds = |drive: usize| stored.locations.iter().any(|(holder, _)| *holder == drive);
        let fits = |drive: &usize| !holds(*drive) && !self.timers.is_slow(*drive, self.timeouts, now);
        let targets: Vec<usize> = goal.drives.iter().filter(fits).collect();
        let at = usize::try_from(number.0).unwrap_or(0).checked_rem(targets.len())?;
        Some(targets[at])
    }
}
