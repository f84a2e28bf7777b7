//! The decisions of a cluster node's start.

use std::path::PathBuf;

use cairn_storage_node::MemberRecord;

use crate::metadata_store::StoreError;
use crate::start::failure::StartRefusal;

#[derive(Debug, PartialEq, Eq)]
pub enum Generation {
    Current,
    /// The cluster was recovered. Join this newer generation.
    Adopt(u64),
    /// Like `Adopt`, but the node's own metadata may be newer than what was recovered. See [`check_own_metadata`].
    AdoptIfEmpty(u64),
}

/// `record` is the newest member record on the drives.
pub fn generation(record: MemberRecord, is_storage_only: bool) -> Generation {
    match record.superseded_by {
        None => Generation::Current,
        Some(newer) if is_storage_only || record.consent == Some(newer) => Generation::Adopt(newer),
        Some(newer) => Generation::AdoptIfEmpty(newer),
    }
}

/// A node needs an operator's consent before it sets metadata aside. `metadata` describes what it has.
pub fn check_own_metadata(newer: u64, metadata: Option<String>) -> Result<(), StartRefusal> {
    match metadata {
        Some(metadata) => Err(StartRefusal::Superseded { newer, metadata }),
        None => Ok(()),
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum WithoutLog {
    /// Report the error with which the log failed to open.
    Fail,
    Refuse(StartRefusal),
    /// Unlock the drives, and begin the start again with the one that has returned.
    Reopen,
    /// Ask for a new member id, and meanwhile offer the unusable log to a recovery.
    AskForReadmission,
}

/// If a member's log is unusable, the other nodes have the data. The log is deleted only after a quorum has assigned a new id.
///
/// `returned_drive` finds a directory that was unusable when the drives were locked, but can be opened now. It touches drives that may
/// hang, so it is called only if the answer matters. `has_reopened` says that this start has already locked the drives a second time.
pub fn without_log(
    error: &StoreError,
    returned_drive: impl FnOnce() -> Option<PathBuf>,
    has_reopened: bool,
) -> WithoutLog {
    if !error.needs_readmission() {
        return WithoutLog::Fail;
    }
    match returned_drive() {
        Some(path) if has_reopened => WithoutLog::Refuse(StartRefusal::DriveReturned(path)),
        Some(_) => WithoutLog::Reopen,
        None => WithoutLog::AskForReadmission,
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum WithLog {
    /// Check that the old log has not diverged, and continue under this new member id.
    Rejoin(u64),
    /// Applying a log entry panics. Keep the process running, and report that entry.
    Halt,
    CatchUp,
}

/// `new_id` is the member id that the cluster has assigned, if it has removed the node's old member.
pub fn with_log(new_id: Option<u64>, is_halted: bool) -> WithLog {
    match new_id {
        Some(member) => WithLog::Rejoin(member),
        None if is_halted => WithLog::Halt,
        None => WithLog::CatchUp,
    }
}
