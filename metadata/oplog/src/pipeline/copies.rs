//! Tracks the number of copies of each group and finds under-replicated groups. Copies on excluded drives are not
//! counted, although recovery may still find them.

use std::sync::Arc;

use cairn_core::{Elapsed, EpochId};
use cairn_journal::{JournalError, Place};

use super::{Effects, Pipeline, Stored};
use crate::drive_set::DriveSet;
use crate::group::{GroupName, GroupNumber};

/// An under-replicated group and the drive that should receive a copy.
#[derive(Debug)]
pub(crate) struct Short {
    pub name: GroupName,
    /// Existing copies, in order of preference for reading.
    pub places: Vec<(usize, Place)>,
    pub target: usize,
}

/// A replication goal: each group must be on `copies` of these drives.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Members {
    pub drives: DriveSet,
    pub copies: usize,
}

impl Members {
    /// The number of these drives that store the group.
    fn holders(self, stored: &Stored) -> usize {
        let holders: DriveSet = stored.places.iter().map(|(drive, _)| *drive).collect();
        holders.and(self.drives).len()
    }
}

impl Pipeline {
    /// The healthy drives and the current number of copies.
    pub fn members(&self) -> Members {
        Members { drives: self.flight.healthy().iter().copied().collect(), copies: self.copies }
    }

    /// Like [`Self::under_replicated_on`], for the current healthy drives.
    pub fn next_short(&self, behind: GroupNumber, most: usize, now: Elapsed) -> Vec<Short> {
        if self.short == 0 { Vec::new() } else { self.lacking(self.members(), behind, most, now) }
    }

    /// Returns, in order, up to `limit` acknowledged groups after `after` that have too few copies on `members`. Groups
    /// without a possible target drive are skipped.
    pub fn lacking(&self, members: Members, behind: GroupNumber, most: usize, now: Elapsed) -> Vec<Short> {
        let last = self.flight.acknowledged();
        let first = behind.next().max(self.floor_acknowledged);
        if self.stopped.is_some() || first > last {
            return Vec::new();
        }
        let groups = self.stored.range(first..=last).filter(|(_, stored)| members.holders(stored) < members.copies);
        let short = groups.filter_map(|(&number, stored)| {
            let target = self.target_for(members, number, stored, now)?;
            let name = GroupName { epoch: stored.epoch, number };
            Some(Short { name, places: self.best_first(&stored.places), target })
        });
        short.take(most).collect()
    }

    /// Whether every acknowledged group has enough copies on `members`. Scans all groups.
    pub fn lies_on(&self, members: Members) -> bool {
        let acknowledged = self.floor_acknowledged..=self.flight.acknowledged();
        let lacks = |stored: &Stored| members.holders(stored) < members.copies;
        acknowledged.is_empty() || !self.stored.range(acknowledged).any(|(_, stored)| lacks(stored))
    }

    /// Handles the completion of a copy.
    pub fn copied(
        &mut self,
        drive: usize,
        name: GroupName,
        result: Result<Place, Arc<JournalError>>,
        now: Elapsed,
        effects: &mut Effects,
    ) {
        self.pace.answered(drive, name.number, false, now);
        match result {
            Ok(place) => {
                self.segments[drive].note(place.segment, name.number);
                // The group may have been purged in the meantime.
                let members = self.members();
                if let Some(stored) = self.stored.get_mut(&name.number).filter(|stored| stored.epoch == name.epoch) {
                    let was_short = members.holders(stored) < members.copies;
                    stored.places.push((drive, place));
                    self.counters.copied += 1;
                    if was_short && members.holders(stored) == members.copies {
                        self.short = self.short.saturating_sub(1);
                    }
                }
            }
            Err(source) => self.leave(drive, source, now, effects),
        }
    }

    pub fn copying(&mut self, drive: usize, number: GroupNumber, now: Elapsed) {
        self.pace.sent(drive, number, now);
    }

    /// Restores a drive that was full and has now stored the record of `epoch`.
    pub fn has_room_again(&mut self, drive: usize, epoch: EpochId, place: Place, effects: &mut Effects) {
        // If the epoch has changed in the meantime, the next check writes the new record.
        if epoch == self.epoch.id && self.stopped.is_none() && self.full.remove(&drive) {
            self.segments[drive].took_epoch(place.segment);
            let name = self.drives[drive];
            tracing::info!(drive = %name, "the operation log resumed using a drive that was full");
            self.failed.retain(|failure| failure.drive != name);
            self.flight.returned(drive);
            self.count_short();
            effects.short |= self.short > 0;
        }
    }

    /// Recounts the under-replicated groups. This scans all groups, so call it only when a drive fails or returns.
    pub fn count_short(&mut self) {
        let acknowledged = self.floor_acknowledged..=self.flight.acknowledged();
        let members = self.members();
        let short = |stored: &&Stored| members.holders(stored) < members.copies;
        self.short = if acknowledged.is_empty() {
            0
        } else {
            self.stored.range(acknowledged).map(|(_, stored)| stored).filter(short).count()
        };
    }

    pub fn is_short(&self, number: GroupNumber) -> bool {
        let members = self.members();
        self.stored.get(&number).is_some_and(|stored| members.holders(stored) < members.copies)
    }

    /// Sorts copies for reading: healthy drives first, excluded drives last.
    pub fn best_first(&self, places: &[(usize, Place)]) -> Vec<(usize, Place)> {
        let healthy = self.flight.healthy();
        let mut places = places.to_vec();
        places.sort_by_key(|(drive, _)| healthy.iter().position(|other| other == drive).unwrap_or(usize::MAX));
        places
    }

    /// Selects a drive that is not slow and lacks the group. The choice rotates by group number to spread the copies.
    fn target_for(&self, members: Members, number: GroupNumber, stored: &Stored, now: Elapsed) -> Option<usize> {
        let holds = |drive: usize| stored.places.iter().any(|(holder, _)| *holder == drive);
        let fits = |drive: &usize| !holds(*drive) && !self.pace.is_slow(*drive, self.patience, now);
        let targets: Vec<usize> = members.drives.iter().filter(fits).collect();
        let at = usize::try_from(number.0).unwrap_or(0).checked_rem(targets.len())?;
        Some(targets[at])
    }
}
