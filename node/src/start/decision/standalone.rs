//! The decisions about a standalone server's log.

use std::collections::BTreeSet;

use cairn_core::DriveId;
use cairn_oplog::{OpLogError, RecoveryRejection};

use crate::drives::read_only::ReadOnlyReason;
use crate::metadata_store::StoreError;
use crate::start::evidence::{Evidence, OpenLog};
use crate::start::failure::StartRefusal;

#[derive(Debug, PartialEq, Eq)]
pub enum WithoutLog {
    /// Report the error with which the log failed to open.
    Fail,
    /// Copy what is left of the log into a new generation.
    CopyRemainder,
    /// Like `CopyRemainder`, if [`check_absent`] agrees.
    CopyDamagedLog,
    /// Open the log again without the drives that failed while it was opened.
    ExcludeFailed,
    /// The failover could not be recorded in the witness, for this reason. Open the log again with all its drives.
    CancelFailover(String),
}

/// `is_copy` says that the log is the copy that `--accept-loss` has just made.
pub fn without_log(evidence: &Evidence, error: &StoreError, is_copy: bool) -> WithoutLog {
    let accepts_loss = evidence.policy.directives.accept_loss;
    if accepts_loss && !is_copy && error.has_remainder() {
        return match error.rejection() {
            Some(RecoveryRejection::DamagedStructure { .. } | RecoveryRejection::Hole { .. }) => {
                WithoutLog::CopyDamagedLog
            }
            _ => WithoutLog::CopyRemainder,
        };
    }
    if !evidence.may_fail_over {
        return WithoutLog::Fail;
    }
    match error {
        // If the log could not write its new epoch, try again without the drives that failed. Not with `--accept-loss`: it copies
        // the old log, and a disk that fails writes can often still be read.
        StoreError::Log(OpLogError::NotStarted { failed, .. }) if !accepts_loss => {
            let failed: BTreeSet<DriveId> = failed.iter().map(|failure| failure.drive).collect();
            let is_any_in_use = !failed.is_disjoint(&evidence.dirs.for_log);
            let does_data_drive_remain = !evidence.dirs.present.is_subset(&failed);
            if is_any_in_use && does_data_drive_remain { WithoutLog::ExcludeFailed } else { WithoutLog::Fail }
        }
        StoreError::Log(OpLogError::Witness(cause)) if !evidence.dropped.is_empty() => {
            WithoutLog::CancelFailover(cause.to_string())
        }
        _ => WithoutLog::Fail,
    }
}

/// Accepting damage to the log does not give up the changes on an absent or unreadable drive, so each such drive must have been
/// declared lost. `absent` comes from what is left of the log.
pub fn check_absent(evidence: &Evidence, absent: &BTreeSet<DriveId>) -> Result<(), StartRefusal> {
    let declared_lost = evidence.declared_lost();
    if absent.is_subset(&declared_lost) { Ok(()) } else { Err(StartRefusal::AbsentNotGivenUp(absent | &declared_lost)) }
}

#[derive(Debug, PartialEq, Eq)]
pub enum WithLog {
    /// Applying a log entry panics. Keep the process running, and report that entry.
    Halt,
    Use,
    /// Use the log with a warning: the operator has made it continue without a write quorum, and no witness confirms that these
    /// drives are current.
    UseUnconfirmed,
    /// Serve only reads, because a drive of the log is full.
    ReadOnlyWhileFull,
    /// Refuse the start, because the server may have continued on the missing drives.
    MayBeStale,
    /// The present drives are current, but too few to write. [`without_quorum`] decides.
    LacksQuorum,
}

/// The hard case is that only half of the drives are present, such as one of two: they have the complete log, but no write quorum.
/// They continue alone only if they are known to be current, and if dropping the others loses nothing (ADR 0115).
pub fn with_log(evidence: &Evidence, log: &OpenLog) -> WithLog {
    if log.is_halted {
        return WithLog::Halt;
    }
    if !evidence.may_fail_over {
        return WithLog::Use;
    }
    if log.was_forced && evidence.dropped.is_empty() && !log.is_witnessed {
        return WithLog::UseUnconfirmed;
    }
    let missing = log.missing_set();
    if !log.is_read_only || missing.is_subset(&evidence.declared_lost()) {
        return WithLog::Use;
    }
    // If all missing drives are merely full, they are still attached, so the server cannot have continued on them alone.
    if missing.is_subset(&log.full) {
        return WithLog::ReadOnlyWhileFull;
    }
    let was_written_by_this_process = evidence.policy.previous_run.epoch == log.epoch;
    if !log.is_confirmed() && !was_written_by_this_process {
        return WithLog::MayBeStale;
    }
    if !missing.is_disjoint(&log.full) {
        return WithLog::ReadOnlyWhileFull;
    }
    WithLog::LacksQuorum
}

/// What the rows say about the missing drives of a log.
#[derive(Debug, Clone)]
pub enum MissingDrives {
    /// The listed drives were moved or copied, and a missing one is still intact at this path.
    LeftBehind(String),
    /// This many stripes cannot be read without them.
    NeededBy { stripes: u64 },
}

#[derive(Debug, PartialEq, Eq)]
pub enum WithoutQuorum {
    Refuse(StartRefusal),
    ReadOnly(ReadOnlyReason),
    /// Open the log again without its missing drives.
    FailOver,
}

pub fn without_quorum(evidence: &Evidence, log: &OpenLog, missing: MissingDrives) -> WithoutQuorum {
    match missing {
        MissingDrives::LeftBehind(path) => {
            return WithoutQuorum::Refuse(StartRefusal::LeftBehind { path, missing: log.missing.clone() });
        }
        MissingDrives::NeededBy { stripes: 0 } => {}
        MissingDrives::NeededBy { stripes } => return WithoutQuorum::ReadOnly(ReadOnlyReason::Unreadable { stripes }),
    }
    if evidence.dirs.present.is_subset(&evidence.dirs.unwritable) {
        return WithoutQuorum::ReadOnly(ReadOnlyReason::Unwritable);
    }
    if let Some(error) = &evidence.vote_error {
        return WithoutQuorum::ReadOnly(ReadOnlyReason::VoteFailed(error.clone()));
    }
    // An operator who replaces the missing drives has given them up.
    if log.missing_set().is_subset(&evidence.policy.previous_run.given_up) {
        return WithoutQuorum::FailOver;
    }
    if !log.is_confirmed() {
        return WithoutQuorum::ReadOnly(ReadOnlyReason::NoWitness);
    }
    if !evidence.auto_heal {
        return WithoutQuorum::ReadOnly(ReadOnlyReason::AutoHealOff);
    }
    WithoutQuorum::FailOver
}
