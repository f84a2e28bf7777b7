//! The recovery decision. From the scans of the available drives, it determines which groups to keep and copy and what
//! the next epoch is, or why the log cannot be opened. It is a pure function, so a rejection modifies nothing.
//!
//! ```text
//! scans -> newest epoch (lineage) -> enough drives? -> valid groups -> durable end -> first gap
//!                                                            |
//!                          ReadOnly <- write quorum? <-------+--> copy until each group is on r drives, then write
//!                                                                 the new epoch (joining drives first), then groups
//! ```
//!
//! Every acknowledged group is found: it is on r of the N drives in the drive set, recovery requires N - (r - 1) of
//! them, and r + N - (r - 1) > N.
//!
//! Split brain is impossible: recovery requires N - (r - 1) drives to read and r to write the epoch, and two disjoint
//! subsets cannot both have the larger of these numbers. When the drive set changes, the new epoch is also synced on r
//! drives of the old set, so any recovery from the old set finds it.

mod groups;
mod next_epoch;

use std::borrow::Cow;
use std::collections::BTreeSet;

use cairn_core::{DriveId, EpochId};

use crate::drive_mask::{DRIVES_MAX, DriveMask};
use crate::epoch::{EpochRecord, LogIdentity};
use crate::group::{GroupName, GroupNumber};
use crate::lineage;
use crate::quorum::Quorum;
use crate::rejection::RecoveryRejection;
use crate::scan::DriveScan;

/// Decisions about missing drives, made by an operator or recorded in the log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecoveryDirectives {
    /// Drives that the log has declared lost or removed. They leave the drive set after their groups are copied.
    pub replaced: BTreeSet<DriveId>,
    /// Drives that an operator has declared permanently lost. They leave the drive set, and recovery may proceed even
    /// if the rest of the old set is smaller than its write quorum.
    pub declared_lost: BTreeSet<DriveId>,
    /// The operator accepts the loss of groups that were only on the `declared_lost` drives.
    pub accept_loss: bool,
    /// Limits `accept_loss`: damage in the middle of the log is still rejected, because accepting it would discard all later
    /// groups.
    pub keep_after_damage: bool,
    /// The last epochs of divergent histories that the operator discards. Requires `accept_loss`.
    pub abandoned: BTreeSet<EpochId>,
    /// Adds no drives to a drive set that still has a write quorum, because the caller selects them after the start.
    pub keep_drive_set: bool,
}

/// The inputs of the decision other than the drive scans.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryParams {
    pub identity: LogIdentity,
    /// Whether the drives record that this log was initialized. If so and no drive contains it, the log is lost and
    /// must not be recreated. If not, a new log is created.
    ///
    /// The caller must set this after the first successful open and before using the log. Until then it must pass all
    /// drives to every open, because logs initialized on disjoint drives could not detect each other.
    pub initialized: bool,
    /// Drives that failed. They are not written, but still count toward the number of drives that determines the number of
    /// copies, so a failure never lowers it. One that could be scanned is read like any other drive; the others are missing.
    pub failing: BTreeSet<DriveId>,
    /// See [`crate::copies_wanted`]. It is capped at the number of registered drives.
    pub copies_wanted: u8,
    pub new_epoch: EpochId,
    pub directives: RecoveryDirectives,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeptGroup {
    pub name: GroupName,
    /// The drives with a copy, as positions in the scans. A group of the past may have none, and its copies were not verified.
    pub holders: DriveMask,
}

/// A copy that must be synced before the new epoch is written to any drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupCopy {
    pub name: GroupName,
    /// The drives with an intact copy.
    pub from: DriveMask,
    /// The target drive, as a position in the scans.
    pub to: usize,
}

/// The consecutive groups that recovery keeps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptGroups {
    /// The first group that has not been purged. Earlier ones may still exist on disk.
    pub floor: GroupNumber,
    /// The first group that a start must read, if that is after `floor`. The earlier ones are the past.
    pub replay_from: Option<GroupNumber>,
    /// All later groups are void.
    pub last: GroupNumber,
    /// The groups from `floor` to `last`, in order.
    pub groups: Vec<KeptGroup>,
}

/// The steps to open the log: make the copies, write the epoch to all its quorums, then write its first group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartPlan {
    /// The epoch that the new one continues.
    pub base: Option<EpochId>,
    pub kept: KeptGroups,
    pub copies: Vec<GroupCopy>,
    /// Members of the drive set that have no record of this log yet, as positions in the scans. All of them must sync
    /// the new epoch before any other drive does; if one fails, a new plan excludes it. Consequently a blank member is
    /// known to have lost its data, and the absence of a group on it proves nothing.
    pub joining: DriveMask,
    /// The new epoch. Its own quorum and its prior quorums must sync it before any group is written in it.
    pub epoch: EpochRecord,
}

/// A log that can be read but has no write quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadOnlyLog {
    pub base: EpochRecord,
    pub kept: KeptGroups,
    pub unmet_quorum: Quorum,
    /// The unavailable drives of that quorum.
    pub missing: Vec<DriveId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Start(Box<StartPlan>),
    /// All acknowledged groups are available, but there is no write quorum.
    ReadOnly(Box<ReadOnlyLog>),
    /// Do not open the log or modify any drive.
    Reject(RecoveryRejection),
}

/// Decides how to recover. Drives that contain another log are ignored. Positions in the result refer to `found`.
pub fn decide(found: &[DriveScan], params: &RecoveryParams) -> Decision {
    match try_decide(found, params) {
        Ok(decision) => decision,
        Err(rejection) => Decision::Reject(rejection),
    }
}

fn try_decide(found: &[DriveScan], params: &RecoveryParams) -> Result<Decision, RecoveryRejection> {
    if found.len() > DRIVES_MAX {
        return Err(RecoveryRejection::TooManyDrives { found: found.len(), max: DRIVES_MAX });
    }
    let foreign = |scan: &DriveScan| scan.is_foreign(&params.identity);
    let usable: DriveMask = (0..found.len()).filter(|&position| !foreign(&found[position])).collect();
    // Replace foreign drives with empty scans, so that positions still match the caller's.
    let own = if usable.len() == found.len() {
        Cow::Borrowed(found)
    } else {
        let emptied = |scan: &DriveScan| {
            if foreign(scan) { DriveScan::empty(scan.drive) } else { scan.clone() }
        };
        Cow::Owned(found.iter().map(emptied).collect())
    };
    let mut seen = BTreeSet::new();
    for position in usable.iter() {
        let drive = found[position].drive;
        if !seen.insert(drive) {
            return Err(RecoveryRejection::DuplicateDrive { drive });
        }
    }
    let directives = &params.directives;
    assert!(directives.abandoned.is_empty() || directives.accept_loss, "abandoning a history requires accept_loss");

    let lineage = lineage::choose(&own, params.initialized, directives)?;
    let Some(base) = &lineage.base else {
        let drives: Vec<DriveId> = usable.iter().map(|position| found[position].drive).collect();
        if params.initialized && !directives.accept_loss {
            return Err(RecoveryRejection::LogLost { drives });
        }
        let kept = KeptGroups { floor: GroupNumber(1), replay_from: None, last: GroupNumber::ZERO, groups: Vec::new() };
        return next_epoch::plan_next_epoch(&own, usable, params, &lineage, kept, GroupNumber::ZERO);
    };
    let declared_lost = |drive| directives.accept_loss && directives.declared_lost.contains(&drive);
    let is_complete = |drive| own.iter().any(|scan| scan.drive == drive && scan.is_complete());
    let missing = base.missing(|drive| is_complete(drive) || declared_lost(drive));
    if missing.len() > base.missing_max() {
        return Err(RecoveryRejection::TooManyMissing { epoch: base.id, missing, missing_max: base.missing_max() });
    }
    let (kept, durable) = groups::select_groups(&own, base, directives)?;
    next_epoch::plan_next_epoch(&own, usable, params, &lineage, kept, durable)
}

#[cfg(test)]
mod tests;
