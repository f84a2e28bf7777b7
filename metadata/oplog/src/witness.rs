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

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;

use cairn_core::{DriveId, EpochId};

use crate::epoch::{EpochRecord, LogIdentity};
use crate::rejection::RecoveryRejection;
use crate::scan::DriveScan;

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
}

impl WitnessRecord {
    /// The record of a proven epoch.
    pub fn of(epoch: &EpochRecord) -> Self {
        Self { log: epoch.identity, epoch: epoch.id, drives: epoch.quorum.drive_set.iter().copied().collect() }
    }

    pub(crate) fn vote_for(forced: &EpochRecord, base: &EpochRecord) -> Self {
        let mut record = Self::of(base);
        record.drives.retain(|drive| forced.quorum.contains(*drive));
        record
    }

    /// Whether the record confirms that these drives, whose newest proven epoch is `base`, are current. Fails if they are stale.
    pub(crate) fn confirms(&self, found: &[DriveScan], base: &EpochRecord) -> Result<bool, RecoveryRejection> {
        let has_log = |scan: &&DriveScan| !scan.is_blank() && !scan.is_foreign(&self.log);
        let present: BTreeSet<DriveId> = found.iter().filter(has_log).map(|scan| scan.drive).collect();
        let is_stale = if base.id == self.epoch {
            self.drives.is_disjoint(&present)
        } else {
            // If all of the record's drives are here and lack its epoch, an operator has put older copies in their place.
            !base.descends_from(self.epoch) && !self.drives.is_subset(&present)
        };
        if is_stale {
            let current = self.drives.difference(&present).copied().collect();
            return Err(RecoveryRejection::Stale { current, missing: base.missing(|drive| present.contains(&drive)) });
        }
        let mut survivors = present.iter().filter(|drive| base.quorum.contains(**drive));
        Ok(base.id == self.epoch && survivors.all(|drive| self.drives.contains(drive)))
    }
}
