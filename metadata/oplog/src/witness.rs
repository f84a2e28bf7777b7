//! The witness: a record outside the drives that shows which half of them has the current log (ADR 0115).
//!
//! Drives that have a complete log but no write quorum, such as one of two, cannot tell whether an epoch was forced on the
//! others. The witness therefore votes for the survivors *before* an epoch is forced on them:
//!
//! ```text
//! epoch E on A and B  -> vote: E on A -> force epoch F on A -> record: F on A
//! ```
//!
//! From the vote on, B is refused without A, wherever the process crashes. Any other epoch is synced on a write quorum of its
//! predecessor, so B would find it by itself. Recording such an epoch only proves that the witness is up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;

use cairn_core::{DriveId, EpochId};

use crate::epoch::{EpochRecord, LogIdentity};
use crate::group::GroupNumber;
use crate::rejection::RecoveryRejection;
use crate::scan::{DriveScan, ScannedGroup};

/// Stores one [`WitnessRecord`]. All methods block.
pub trait Witness: Debug + Send + Sync {
    /// `None` if there is no valid record of this log.
    fn read(&self, log: &LogIdentity) -> Option<WitnessRecord>;
    /// Replaces the record. It must not succeed while the previous one could still be read, even after a crash.
    fn vote(&self, record: &WitnessRecord) -> io::Result<()>;
    /// Replaces the record if that is possible.
    fn record(&self, record: &WitnessRecord);
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WitnessRecord {
    pub log: LogIdentity,
    pub epoch: EpochId,
    /// The members of the epoch's drive set that may continue it.
    pub drives: BTreeSet<DriveId>,
    /// A group that was acknowledged. Later ones may have been, too.
    pub acknowledged: GroupNumber,
}

impl WitnessRecord {
    /// The record of a proven epoch.
    pub fn of(epoch: &EpochRecord) -> Self {
        Self {
            log: epoch.identity,
            epoch: epoch.id,
            drives: epoch.quorum.drive_set.iter().copied().collect(),
            acknowledged: epoch.kept,
        }
    }

    pub(crate) fn vote_for(forced: &EpochRecord, base: &EpochRecord, previous: Option<&Self>) -> Self {
        let acknowledged = previous.filter(|it| it.epoch == base.id).map_or(base.kept, |it| it.acknowledged);
        let mut record = Self { acknowledged, ..Self::of(base) };
        record.drives.retain(|drive| forced.quorum.contains(*drive));
        record
    }

    /// Whether the record confirms that these drives, whose newest proven epoch is `base` and whose last group is `last`, are current.
    /// Fails if they are stale.
    pub(crate) fn confirms(
        &self,
        found: &[DriveScan],
        base: &EpochRecord,
        last: GroupNumber,
    ) -> Result<bool, RecoveryRejection> {
        let has_log = |scan: &&DriveScan| !scan.is_blank() && !scan.is_foreign(&self.log);
        let present: BTreeSet<DriveId> = found.iter().filter(has_log).map(|scan| scan.drive).collect();
        let is_complete = base.id == self.epoch && last >= self.acknowledged;
        let is_stale = if is_complete {
            self.drives.is_disjoint(&present)
        } else {
            // If all of the record's drives are here and lack its epoch, an operator has put older copies in their place.
            !base.descends_from(self.epoch) && !self.drives.is_subset(&present)
        };
        if is_stale {
            let current = self.drives.difference(&present).copied().collect();
            return Err(RecoveryRejection::Stale { current, missing: base.missing(|drive| present.contains(&drive)) });
        }
        if base.id == self.epoch && !is_complete {
            return Err(RecoveryRejection::Shortened { last });
        }
        let mut survivors = present.iter().filter(|drive| base.quorum.contains(**drive));
        Ok(is_complete && survivors.all(|drive| self.drives.contains(drive)))
    }
}

/// Fails if a drive outside the drive set proves that groups were acknowledged which the history of `base` lacks. An epoch was then
/// forced on drives that had lost their end since the witness was last written. Rejoining would destroy the only copy of those groups.
pub(crate) fn check_returning_drives(found: &[DriveScan], base: &EpochRecord) -> Result<(), RecoveryRejection> {
    let valid = base.ancestors.iter().filter(|ancestor| ancestor.first <= ancestor.last);
    let ends: BTreeMap<EpochId, GroupNumber> = valid.map(|ancestor| (ancestor.epoch, ancestor.last)).collect();
    let proves_loss = |group: &&ScannedGroup| ends.get(&group.name.epoch).is_some_and(|end| group.acknowledged > *end);
    let mut histories = BTreeMap::<EpochId, Vec<DriveId>>::new();
    for scan in found.iter().filter(|scan| !base.quorum.contains(scan.drive)) {
        if let Some(group) = scan.groups.iter().find(proves_loss) {
            histories.entry(group.name.epoch).or_default().push(scan.drive);
        }
    }
    if histories.is_empty() {
        return Ok(());
    }
    let epochs = histories.into_iter().chain([(base.id, base.quorum.drive_set.clone())]).collect();
    Err(RecoveryRejection::DivergentHistories { epochs })
}
