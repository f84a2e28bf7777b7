//! The witness: a record outside the drives that shows which half of the drives has the current log (ADR 0115).
//!
//! Drives that have a complete log but no write quorum, such as one of two, cannot tell whether the log has continued on the
//! others in a forced epoch (one begun without a write quorum). The witness therefore names the surviving drives (it "votes" for
//! them) *before* an epoch is forced on them:
//!
//! ```text
//! epoch E on A and B  -> vote: E on A -> force epoch F on A -> record: F on A
//! ```
//!
//! Once the vote is stored, a start on B without A is refused, wherever the process crashes. An epoch that is not forced needs no
//! vote: it is synced on a write quorum of the previous epoch's drives, so a start on B would find it. Such an epoch is recorded
//! only to show that the witness is up to date.

pub(crate) mod failover;
pub(crate) mod recorder;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;

use cairn_core::{DriveId, EpochId};

use crate::epoch::{EpochRecord, LogIdentity};
use crate::group::GroupNumber;
use crate::rejection::RecoveryRejection;
use crate::scan::{DriveScan, ScannedGroup};

/// The smallest lease: how many groups the log may write beyond the last one recorded in the witness. The lease is renewed when
/// half is used, so the other half covers the time that a renewal takes.
pub(crate) const LEASE_GROUPS_MIN: u64 = 16;

/// Stores one [`WitnessRecord`]. All methods block.
pub trait Witness: Debug + Send + Sync {
    /// `None` if there is no valid record of this log.
    fn read(&self, log: &LogIdentity) -> Option<WitnessRecord>;
    /// Replaces the record. Must succeed only if the previous record can no longer be read, even after a crash.
    fn vote(&self, record: &WitnessRecord) -> io::Result<()>;
    /// Tries to replace the record. Unlike `vote`, it reports no failure.
    fn record(&self, record: &WitnessRecord);
    /// Whether the record is valid, and does not share a disk with only some of the drives. Only such a witness can prove that
    /// drives are current, whereas any valid witness can prove that they are stale.
    fn is_independent(&self) -> bool;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WitnessRecord {
    pub log: LogIdentity,
    pub epoch: EpochId,
    /// The members of the epoch's drive set on which the log may continue, or the new drives that replace all members.
    pub drives: BTreeSet<DriveId>,
    /// The epoch's write quorum.
    pub copies: u8,
    /// A group that was acknowledged.
    pub acknowledged: GroupNumber,
    /// The last group that the log may write before it updates this record. Set only if fewer drives than a write quorum can hold
    /// the complete log, as in a two-drive mirror.
    pub limit: Option<GroupNumber>,
    pub state: LogState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogState {
    /// Running or crashed. Groups after the recorded one may have been acknowledged.
    Open,
    /// Shut down, or stopped by a drive failure. No later group was acknowledged.
    Closed,
    /// Crashed, and a drive had invalid data at its end, which may have been an acknowledged group.
    Torn,
}

fn can_be_complete_without_quorum(epoch: &EpochRecord) -> bool {
    epoch.quorum.drive_set.len() <= 2 * epoch.missing_max()
}

/// Whether the witness periodically records the end of the log. True only for a mirror, even one reduced to its last drive.
fn is_end_recorded(epoch: &EpochRecord) -> bool {
    let was_forced = || epoch.forced || epoch.ancestors.iter().any(|ancestor| ancestor.forced);
    can_be_complete_without_quorum(epoch) || (epoch.quorum.drive_set.len() == 1 && was_forced())
}

impl WitnessRecord {
    /// The record of an epoch whose first group has just been acknowledged.
    pub(crate) fn of(epoch: &EpochRecord) -> Self {
        Self {
            log: epoch.identity,
            epoch: epoch.id,
            drives: epoch.quorum.drive_set.iter().copied().collect(),
            copies: epoch.quorum.copies,
            acknowledged: epoch.kept,
            limit: can_be_complete_without_quorum(epoch).then_some(GroupNumber(epoch.kept.0 + LEASE_GROUPS_MIN)),
            state: LogState::Open,
        }
    }

    pub(crate) fn vote_for(forced: &EpochRecord, base: &EpochRecord, previous: Option<&Self>) -> Self {
        let mut record = previous.filter(|it| it.epoch == base.id).cloned().unwrap_or_else(|| Self::of(base));
        record.drives = base.quorum.drive_set.iter().copied().filter(|drive| forced.quorum.contains(*drive)).collect();
        if record.drives.is_empty() {
            // No member can be written, and the log is copied from them to new drives. Only those may continue it.
            record.drives = forced.quorum.drive_set.iter().copied().collect();
        }
        record
    }

    /// Whether a torn end on `drive` must be recorded as [`LogState::Torn`].
    pub(crate) fn must_record_torn_end(&self, drive: DriveId) -> bool {
        // If the record names fewer drives than a write quorum, a start voted for them and was then interrupted. A torn end comes
        // from that start and was never acknowledged, so it need not be recorded.
        let had_quorum = self.drives.len() >= usize::from(self.copies);
        self.drives.contains(&drive) && had_quorum && self.state == LogState::Open && self.limit.is_some()
    }

    /// Whether this is the latest record of a log that is in epoch `base` and ends at group `last`, and that end is intact.
    fn is_current(&self, base: &EpochRecord, last: GroupNumber) -> bool {
        let is_within_bounds = last >= self.acknowledged && self.limit.is_none_or(|limit| last <= limit);
        base.id == self.epoch && is_within_bounds && self.state != LogState::Torn
    }

    /// Whether this record confirms that the drives in `found` have the current log, given that their log is in epoch `base` and
    /// ends at group `last`. Fails if the record proves them out of date.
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
            // After a vote for new drives, a crash may have left them blank. The start is then repeated with them.
            let is_new = |scan: &DriveScan| self.drives.contains(&scan.drive) && !base.quorum.contains(scan.drive);
            self.drives.is_disjoint(&present) && !found.iter().any(is_new)
        } else {
            // If every drive that the record names is present but lacks the recorded epoch, an operator has restored them from
            // older copies. The log has not continued on other drives, so these are not stale.
            !base.descends_from(self.epoch) && !self.drives.is_subset(&present)
        };
        if is_stale {
            let current = self.drives.difference(&present).copied().collect();
            return Err(RecoveryRejection::Stale { current, missing: base.missing(|drive| present.contains(&drive)) });
        }
        // An epoch older than the recorded one is accepted as a restore by an operator, unless a drive that the log had dropped
        // is present: the old epoch may then simply come from that drive.
        let has_dropped = present.iter().any(|drive| base.quorum.contains(*drive) && !self.drives.contains(drive));
        if !is_complete && (base.id == self.epoch || (has_dropped && !base.descends_from(self.epoch))) {
            return Err(RecoveryRejection::Shortened { last });
        }
        let mut survivors = present.iter().filter(|drive| base.quorum.contains(**drive));
        Ok(self.is_current(base, last) && survivors.all(|drive| self.drives.contains(drive)))
    }
}

/// Fails if a drive outside the drive set proves that groups were acknowledged which the history of `base` lacks. This happens if
/// an epoch was forced on drives that had lost groups written after the last update of the witness.
///
/// Without such a proof, a returning drive's extra groups are void. Either the witness confirmed the survivors, so those groups were
/// in flight, or an operator gave them up.
pub(crate) fn check_proven_loss(found: &[DriveScan], base: &EpochRecord) -> Result<(), RecoveryRejection> {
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
