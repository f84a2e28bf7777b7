//! The reasons why recovery refuses to open the log. Each names the drives involved. No drive has been modified.

use core::fmt;

use cairn_core::{DriveId, EpochId};

use crate::group::{GroupName, GroupNumber};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryRejection {
    #[error("no drive is available for the operation log")]
    NoDrives,
    /// The caller should pass only the drive set and a few spare drives.
    #[error("{found} drives were given to the operation log, but at most {max} are supported")]
    TooManyDrives { found: usize, max: usize },
    /// A bug in the caller, or a drive was cloned.
    #[error("drive {drive} was found twice: one directory is a copy of the other; remove one from the configuration")]
    DuplicateDrive { drive: DriveId },
    /// No available drive contains the log. It must not be recreated, because it may still exist on other drives.
    #[error(
        "the operation log was initialized, but none of the available drives contains it: {}; reattach the \
     drives that do",
        DriveList(drives)
    )]
    LogLost { drives: Vec<DriveId> },
    /// The log ends before [`crate::Options::acknowledged_min`].
    #[error(
        "the operation log has lost its end: it stops at group {last}, but later groups were acknowledged. A power failure does \
         not cause this; a disk has lost data, or was replaced by an older copy"
    )]
    Shortened { last: GroupNumber },
    /// The witness file shows that the log has continued on other drives, so the available drives are out of date.
    #[error("these drives are stale: the operation log has continued without them, on {}", DriveList(current))]
    Stale {
        current: Vec<DriveId>,
        /// The drives that are unavailable, out of the drive set that the stale drives record.
        missing: Vec<DriveId>,
    },
    /// Acknowledged groups may exist only on the missing drives.
    #[error(
        "too many drives of the operation log are missing or damaged (at most {missing_max} may be): {}",
        DriveList(missing)
    )]
    TooManyMissing {
        epoch: EpochId,
        /// Drives that are unavailable or have lost data.
        missing: Vec<DriveId>,
        missing_max: usize,
    },
    /// A drive's log is damaged, but no group appears to be missing. If the operator accepts a possible loss, the log can be
    /// opened read-only. See `damaged_structure`.
    #[error(
        "the operation log is damaged on {}. No entry appears to be missing there, but that cannot be proven, and a drive that is \
         absent may have later ones",
        DriveList(drives)
    )]
    DamagedStructure { drives: Vec<DriveId> },
    /// Too many drives have failed to create a new log. Creating it on the rest could leave two logs on disjoint drives, which
    /// could not detect each other.
    #[error(
        "cannot initialize the operation log: drives {} have failed, but the limit is {missing_max}; repair or \
     replace them",
        DriveList(missing)
    )]
    CannotInitialize { missing: Vec<DriveId>, missing_max: usize },
    /// An operator must remove the log directories that contain only incomplete attempts.
    #[error(
        "{found} startups of the operation log were interrupted on different drive sets, but at most {max} can \
     be recovered"
    )]
    TooManyAttempts { found: usize, max: usize },
    #[error("the operation log has {} divergent histories, and an operator must choose which to keep: {}", epochs.len(), Histories(epochs))]
    DivergentHistories {
        /// The last epoch of each history, and the drives that store it.
        epochs: Vec<(EpochId, Vec<DriveId>)>,
    },
    /// If these drives are stale, an operator must remove their log directories.
    #[error(
        "drives {} contain operation log groups of epoch {epoch}, but no record of that epoch exists",
        DriveList(drives)
    )]
    UnknownEpoch { epoch: EpochId, drives: Vec<DriveId> },
    /// Two drives store different content under the same name. A crash cannot cause this; one of the drives is faulty.
    #[error("{reason} differs between drives: {}", DriveList(drives))]
    Conflict { reason: String, drives: Vec<DriveId> },
    /// An acknowledged group has no intact copy on the available drives.
    #[error(
        "group {number} of the operation log is missing, although all groups up to {durable} were \
         acknowledged; unavailable drives: {}; drives with a corrupt copy: {}",
        DriveList(missing),
        DriveList(damaged)
    )]
    Hole {
        number: GroupNumber,
        /// The highest group that is recorded as acknowledged.
        durable: GroupNumber,
        /// Unavailable members of the drive set.
        missing: Vec<DriveId>,
        damaged: Vec<DriveId>,
    },
    /// A group that may have been acknowledged has only corrupt copies on the available drives.
    #[error(
        "operation log group {name} may have been acknowledged but is corrupt on {}; unavailable drives: {}",
        DriveList(damaged),
        DriveList(missing)
    )]
    Damaged {
        name: GroupName,
        damaged: Vec<DriveId>,
        /// Unavailable members of the drive set.
        missing: Vec<DriveId>,
    },
}

struct DriveList<'a>(&'a [DriveId]);

impl fmt::Display for DriveList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("none");
        }
        for (position, drive) in self.0.iter().enumerate() {
            if position > 0 {
                f.write_str(", ")?;
            }
            write!(f, "{drive}")?;
        }
        Ok(())
    }
}

struct Histories<'a>(&'a [(EpochId, Vec<DriveId>)]);

impl fmt::Display for Histories<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (epoch, drives)) in self.0.iter().enumerate() {
            if position > 0 {
                f.write_str("; ")?;
            }
            write!(f, "epoch {epoch} on {}", DriveList(drives))?;
        }
        Ok(())
    }
}
