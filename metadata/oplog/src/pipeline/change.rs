//! The pipeline's state during an epoch change. No groups are formed while the epoch record is written. The first group
//! afterwards is empty, and shows recovery that the epoch has begun. `reconfigure` performs the I/O and explains the order.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use cairn_core::{DriveId, EpochId, MonotonicTime};
use cairn_journal::{JournalError, RecordLocation};

use super::{Effects, Pipeline};
use crate::drive_mask::DriveMask;
use crate::epoch::EpochRecord;
use crate::group::GroupNumber;
use crate::in_flight::InFlightGroups;
use crate::lineage::{Dropped, Lineage};
use crate::quorum::Quorum;
use crate::segments::SegmentUsage;

/// The most attempts in a row to start an epoch that may fail. Each adds an ancestor to all later epoch records.
const ABANDONED_EPOCHS_MAX: usize = 64;

/// An epoch whose record is being written.
#[derive(Debug)]
pub(super) struct Attempt {
    epoch: Arc<EpochRecord>,
    requested: DriveMask,
    synced: BTreeMap<usize, RecordLocation>,
    failed: BTreeSet<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EpochProgress {
    /// Enough drives have synced the epoch record, and no write is outstanding.
    Written,
    /// Enough drives have synced the epoch record, but some writes are outstanding.
    QuorumReached,
    /// The outcome depends on outstanding writes.
    Pending,
    /// Too few drives can sync the epoch record.
    Failed,
}

impl Pipeline {
    /// Registers a drive that may join the drive set, and returns its position.
    pub fn admit(&mut self, id: DriveId, dir: PathBuf, segments: SegmentUsage) -> usize {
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

    pub fn members_of(&self, quorum: &Quorum, joining: DriveMask) -> DriveMask {
        let healthy = self.tracker.healthy().iter().copied();
        healthy.chain(joining.iter()).filter(|&drive| quorum.contains(self.drives[drive])).collect()
    }

    /// Whether `quorum` has enough healthy or joining drives to acknowledge a group.
    pub fn has_quorum(&self, quorum: &Quorum, joining: DriveMask) -> bool {
        self.members_of(quorum, joining).len() >= quorum.copies_len()
    }

    /// Stops forming groups.
    pub fn pause(&mut self) {
        self.paused = true;
    }

    pub fn is_drained(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Creates the record of the next epoch. The pipeline must be paused and drained. Returns `None` if too many
    /// consecutive epochs have been abandoned.
    pub fn begin_attempt(&mut self, quorum: Quorum) -> Option<Arc<EpochRecord>> {
        assert!(self.paused && self.is_drained(), "the pipeline is paused and drained");
        assert!(self.attempt.is_none(), "only one epoch is written at a time");
        if self.abandoned.len() >= ABANDONED_EPOCHS_MAX {
            return None;
        }
        let kept = self.tracker.acknowledged();
        let dropped = self.abandoned.iter();
        let dropped = dropped.map(|abandoned| Dropped { record: (**abandoned).clone(), may_have_begun: false });
        let lineage = Lineage { base: Some((*self.epoch).clone()), dropped: dropped.collect() };
        let epoch = Arc::new(EpochRecord {
            id: quorum.epoch,
            identity: self.epoch.identity,
            ancestors: lineage.ancestors(kept),
            kept,
            floor: self.floor_acknowledged,
            quorum,
            prior_quorums: vec![self.epoch.quorum.clone()],
            forced: false,
        });
        let (synced, failed) = (BTreeMap::new(), BTreeSet::new());
        self.attempt = Some(Attempt { epoch: epoch.clone(), requested: DriveMask::EMPTY, synced, failed });
        Some(epoch)
    }

    /// Records that the epoch record is about to be written to a drive.
    pub fn on_epoch_submitted(&mut self, drive: usize) {
        self.attempt.as_mut().expect("an epoch is being written").requested.insert(drive);
    }

    /// Handles the completion of an epoch record write. If the log has already switched to that epoch, the drive becomes usable
    /// now.
    pub fn on_epoch_written(
        &mut self,
        drive: usize,
        epoch: EpochId,
        result: Result<RecordLocation, Arc<JournalError>>,
        now: MonotonicTime,
        effects: &mut Effects,
    ) {
        match result {
            Ok(location) => {
                if let Some(pending) = self.attempt.as_mut().filter(|pending| pending.epoch.id == epoch) {
                    pending.synced.insert(drive, location);
                } else if self.epoch.id == epoch {
                    self.segments[drive].record_epoch(location.segment);
                    let id = self.drives[drive];
                    let excluded = self.failed.iter().any(|failure| failure.drive == id);
                    if self.epoch.quorum.contains(id) && !excluded && !self.tracker.healthy().contains(&drive) {
                        self.tracker.restore(drive);
                        self.count_under_replicated();
                        effects.under_replicated |= self.under_replicated > 0;
                    }
                }
            }
            Err(source) => {
                if let Some(pending) = self.attempt.as_mut().filter(|pending| pending.epoch.id == epoch) {
                    pending.failed.insert(drive);
                }
                self.exclude_drive(drive, source, now, effects);
            }
        }
    }

    /// How far the write of the epoch record has come. It must reach all `joining` drives and, if `quorums` is set, also the new
    /// quorum and each prior one.
    pub fn progress(&self, joining: DriveMask, quorums: bool) -> EpochProgress {
        let pending = self.attempt.as_ref().expect("an epoch is being written");
        let failed = joining.iter().any(|drive| pending.failed.contains(&drive));
        if self.stopped.is_some() || failed {
            return EpochProgress::Failed;
        }
        let has = |drive: DriveId| self.position(drive).is_some_and(|position| pending.synced.contains_key(&position));
        let mut required = pending.epoch.prior_quorums.iter().chain([&pending.epoch.quorum]);
        let enough = joining.iter().all(|drive| pending.synced.contains_key(&drive))
            && (!quorums || required.all(|quorum| quorum.is_met(has)));
        let completed = |drive: usize| pending.synced.contains_key(&drive) || pending.failed.contains(&drive);
        match (enough, pending.requested.iter().all(completed)) {
            (true, true) => EpochProgress::Written,
            (true, false) => EpochProgress::QuorumReached,
            (false, true) => EpochProgress::Failed,
            (false, false) => EpochProgress::Pending,
        }
    }

    /// Switches to the new epoch and returns the number of its first group. That group is empty and precedes all queued records,
    /// because recovery may drop an epoch without groups: no record is acknowledged in the epoch before it has one.
    pub fn switch(&mut self, now: MonotonicTime, effects: &mut Effects) -> GroupNumber {
        let Attempt { epoch, synced, .. } = self.attempt.take().expect("an epoch was written");
        assert!(self.paused && self.is_drained(), "no group of the previous epoch is in flight");
        let acknowledged = self.tracker.acknowledged();
        assert_eq!(acknowledged, epoch.kept, "all groups of the previous epoch are kept");
        assert_eq!(acknowledged, self.last_formed, "no further group was formed");
        let has_record = |drive| self.position(drive).is_some_and(|position| synced.contains_key(&position));
        let is_stored = epoch.prior_quorums.iter().chain([&epoch.quorum]).all(|quorum| quorum.is_met(has_record));
        assert!(is_stored, "the old and the new quorum sync an epoch before it begins");
        for (&drive, location) in &synced {
            self.segments[drive].record_epoch(location.segment);
        }
        let drives = &self.drives;
        let member = |drive: &usize| epoch.quorum.contains(drives[*drive]);
        // Preserve the order of preference, and add joining drives at the end.
        let mut healthy: Vec<usize> = self.tracker.healthy().to_vec();
        let has_failed = |drive: usize| self.failed.iter().any(|failure| failure.drive == drives[drive]);
        let joined = synced.keys().copied().filter(|drive| !healthy.contains(drive) && !has_failed(*drive));
        let joined: Vec<usize> = joined.collect();
        healthy.extend(joined);
        healthy.retain(|drive| synced.contains_key(drive) && member(drive));
        self.retried.retain(member);
        self.failed.retain(|failure| epoch.quorum.contains(failure.drive));
        self.copies = epoch.quorum.copies_len();
        self.tracker = InFlightGroups::new(self.copies, healthy, acknowledged);
        self.epoch = epoch;
        self.abandoned.clear();
        self.paused = false;
        self.form_group(Vec::new(), now, effects);
        let first = self.last_formed;
        self.form_groups(now, effects);
        self.count_under_replicated();
        effects.under_replicated |= self.under_replicated > 0;
        first
    }

    /// Resumes forming groups in the current epoch. If a new epoch was being written, it is abandoned, and a later epoch lists it
    /// as an ancestor without valid groups.
    pub fn resume(&mut self, now: MonotonicTime, effects: &mut Effects) {
        if let Some(pending) = self.attempt.take() {
            self.abandoned.push(pending.epoch);
        }
        if std::mem::take(&mut self.paused) {
            self.form_groups(now, effects);
        }
    }
}
