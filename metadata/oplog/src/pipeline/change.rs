//! The pipeline's state during an epoch change. No groups are formed while the epoch record is written, and the first
//! group afterwards is empty and proves the epoch. `reconfigure` performs the I/O and explains the order.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use cairn_core::{DriveId, Elapsed, EpochId};
use cairn_journal::{JournalError, Place};

use super::{Effects, Pipeline};
use crate::drive_set::DriveSet;
use crate::epoch::EpochRecord;
use crate::flight::Flight;
use crate::group::GroupNumber;
use crate::lineage::{Dropped, Lineage};
use crate::roster::Quorum;
use crate::segments::SegmentUse;

/// The most consecutive abandoned epochs. Each is listed in all later epoch records.
const GIVEN_UP_MAX: usize = 64;

/// An epoch whose record is being written.
#[derive(Debug)]
pub(super) struct Attempt {
    epoch: Arc<EpochRecord>,
    asked: DriveSet,
    took: BTreeMap<usize, Place>,
    refused: BTreeSet<usize>,
}

/// The progress of writing an epoch record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Enough drives have synced it, and no write is outstanding.
    Written,
    /// Enough drives have synced it, but some writes are outstanding.
    Enough,
    /// The outcome depends on outstanding writes.
    UnderWay,
    /// Too few drives can sync it.
    Failed,
}

impl Pipeline {
    /// Registers a drive that may join the drive set, and returns its position.
    pub fn admit(&mut self, id: DriveId, dir: PathBuf, segments: SegmentUse) -> usize {
        let known = self.drives.iter().position(|drive| *drive == id);
        if let Some(position) = known {
            self.segments[position] = segments;
            return position;
        }
        self.drives.push(id);
        self.dirs.push(dir);
        self.segments.push(segments);
        self.drives.len() - 1
    }

    pub fn position(&self, id: DriveId) -> Option<usize> {
        self.drives.iter().position(|drive| *drive == id)
    }

    /// The members of `quorum` that are healthy or joining.
    pub fn members_of(&self, quorum: &Quorum, joining: DriveSet) -> DriveSet {
        let healthy = self.flight.healthy().iter().copied();
        healthy.chain(joining.iter()).filter(|&drive| quorum.contains(self.drives[drive])).collect()
    }

    /// Whether `quorum` has enough healthy or joining drives to acknowledge a group.
    pub fn can_hold(&self, quorum: &Quorum, joining: DriveSet) -> bool {
        self.members_of(quorum, joining).len() >= quorum.copies_len()
    }

    /// Stops forming groups.
    pub fn pause(&mut self) {
        self.paused = true;
    }

    /// Whether no group is in flight.
    pub fn is_still(&self) -> bool {
        self.under_way.is_empty()
    }

    /// Creates the record of the next epoch. The pipeline must be paused and drained. Returns `None` if too many
    /// consecutive epochs have been abandoned.
    pub fn attempt(&mut self, quorum: Quorum) -> Option<Arc<EpochRecord>> {
        assert!(self.paused && self.is_still(), "the pipeline is paused and drained");
        assert!(self.attempt.is_none(), "only one epoch is written at a time");
        if self.given_up.len() >= GIVEN_UP_MAX {
            return None;
        }
        let kept = self.flight.acknowledged();
        let dropped = self.given_up.iter();
        let dropped = dropped.map(|given_up| Dropped { record: (**given_up).clone(), may_have_begun: false });
        let lineage = Lineage { base: Some((*self.epoch).clone()), dropped: dropped.collect() };
        let epoch = Arc::new(EpochRecord {
            id: quorum.epoch,
            identity: self.epoch.identity,
            ancestors: lineage.ancestors(kept),
            kept,
            floor: self.floor_acknowledged,
            quorum,
            witnesses: vec![self.epoch.quorum.clone()],
            forced: false,
        });
        let (took, refused) = (BTreeMap::new(), BTreeSet::new());
        self.attempt = Some(Attempt { epoch: epoch.clone(), asked: DriveSet::EMPTY, took, refused });
        Some(epoch)
    }

    /// Records that the epoch record is about to be written to a drive.
    pub fn asks(&mut self, drive: usize) {
        self.attempt.as_mut().expect("an epoch is being written").asked.insert(drive);
    }

    /// Handles the completion of an epoch record write. A drive that completes after the switch becomes usable then.
    pub fn took(
        &mut self,
        drive: usize,
        epoch: EpochId,
        result: Result<Place, Arc<JournalError>>,
        now: Elapsed,
        effects: &mut Effects,
    ) {
        match result {
            Ok(place) => {
                if let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.epoch.id == epoch) {
                    attempt.took.insert(drive, place);
                } else if self.epoch.id == epoch {
                    self.segments[drive].took_epoch(place.segment);
                    let id = self.drives[drive];
                    let left = self.failed.iter().any(|failure| failure.drive == id);
                    if self.epoch.quorum.contains(id) && !left && !self.flight.healthy().contains(&drive) {
                        self.flight.returned(drive);
                        self.count_short();
                        effects.short |= self.short > 0;
                    }
                }
            }
            Err(source) => {
                if let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.epoch.id == epoch) {
                    attempt.refused.insert(drive);
                }
                self.leave(drive, source, now, effects);
            }
        }
    }

    /// All `joining` drives must have the record. If `quorums` is set, so must each of the epoch's quorums.
    pub fn progress(&self, joining: DriveSet, quorums: bool) -> Progress {
        let attempt = self.attempt.as_ref().expect("an epoch is being written");
        let refused = joining.iter().any(|drive| attempt.refused.contains(&drive));
        if self.stopped.is_some() || refused {
            return Progress::Failed;
        }
        let has = |drive: DriveId| self.position(drive).is_some_and(|position| attempt.took.contains_key(&position));
        let mut asked = attempt.epoch.witnesses.iter().chain([&attempt.epoch.quorum]);
        let enough = joining.iter().all(|drive| attempt.took.contains_key(&drive))
            && (!quorums || asked.all(|quorum| quorum.holds(has)));
        let answered = |drive: usize| attempt.took.contains_key(&drive) || attempt.refused.contains(&drive);
        match (enough, attempt.asked.iter().all(answered)) {
            (true, true) => Progress::Written,
            (true, false) => Progress::Enough,
            (false, true) => Progress::Failed,
            (false, false) => Progress::UnderWay,
        }
    }

    /// Switches to the new epoch and returns the number of its first group. That group is empty and precedes all queued
    /// records, so nothing is acknowledged in the epoch until recovery is certain to find it.
    pub fn switch(&mut self, now: Elapsed, effects: &mut Effects) -> GroupNumber {
        let Attempt { epoch, took, .. } = self.attempt.take().expect("an epoch was written");
        assert!(self.paused && self.is_still(), "no group of the previous epoch is in flight");
        let acknowledged = self.flight.acknowledged();
        assert_eq!(acknowledged, epoch.kept, "all groups of the previous epoch are kept");
        assert_eq!(acknowledged, self.last_formed, "no further group was formed");
        for (&drive, place) in &took {
            self.segments[drive].took_epoch(place.segment);
        }
        let drives = &self.drives;
        let member = |drive: &usize| epoch.quorum.contains(drives[*drive]);
        // Preserve the order of preference, and add joining drives at the end.
        let mut healthy: Vec<usize> = self.flight.healthy().to_vec();
        let fails = |drive: usize| self.failed.iter().any(|failure| failure.drive == drives[drive]);
        let joined = took.keys().copied().filter(|drive| !healthy.contains(drive) && !fails(*drive));
        let joined: Vec<usize> = joined.collect();
        healthy.extend(joined);
        healthy.retain(|drive| took.contains_key(drive) && member(drive));
        self.full.retain(member);
        self.failed.retain(|failure| epoch.quorum.contains(failure.drive));
        self.copies = epoch.quorum.copies_len();
        self.flight = Flight::new(self.copies, healthy, acknowledged);
        self.epoch = epoch;
        self.given_up.clear();
        self.paused = false;
        self.form_group(Vec::new(), now, effects);
        let first = self.last_formed;
        self.form(now, effects);
        self.count_short();
        effects.short |= self.short > 0;
        first
    }

    /// Resumes in the current epoch. An epoch that was being written is abandoned: it has no groups, and the next epoch
    /// lists it as void.
    pub fn resume(&mut self, now: Elapsed, effects: &mut Effects) {
        if let Some(attempt) = self.attempt.take() {
            self.given_up.push(attempt.epoch);
        }
        if std::mem::take(&mut self.paused) {
            self.form(now, effects);
        }
    }
}
