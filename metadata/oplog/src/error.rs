//! The errors of the operation log.

use std::fmt;
use std::sync::Arc;

use cairn_core::{DriveId, EpochId};
use cairn_journal::JournalError;

use crate::contents::NotConsecutive;
use crate::epoch::EpochDecodeError;
use crate::group::{GroupDecodeError, GroupName, GroupNumber};
use crate::in_flight::TooFewDrives;
use crate::record::TooLarge;
use crate::rejection::RecoveryRejection;

/// A drive on which the log could not be opened or written.
#[derive(Debug, Clone)]
pub struct DriveFailure {
    pub drive: DriveId,
    pub source: Arc<JournalError>,
}

impl DriveFailure {
    /// Whether the drive is intact but out of space.
    pub fn is_full(&self) -> bool {
        match &*self.source {
            JournalError::Full { .. } => true,
            JournalError::Io { source, .. } => cairn_journal::files::is_full(source),
            _ => false,
        }
    }
}

impl fmt::Display for DriveFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drive {}: {}", self.drive, self.source)
    }
}

pub(crate) struct Failures<'a>(pub &'a [DriveFailure]);

impl fmt::Display for Failures<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|failure| write!(f, "; {failure}"))
    }
}

/// Cheap to clone, because one failure is reported to many appends.
#[derive(Debug, Clone, thiserror::Error)]
pub enum OpLogError {
    /// Recovery refused to open the log. No drive was modified.
    #[error("{rejection}{}", Failures(failed))]
    Rejected {
        rejection: RecoveryRejection,
        /// Drives that could not be read and were treated as missing.
        failed: Vec<DriveFailure>,
    },
    /// Drives are out of space, in the filesystem or in their reserve. No data is lost.
    #[error(
        "the operation log cannot start because disks are full; free some MiB on them and start again{}",
        Failures(failed)
    )]
    Full { failed: Vec<DriveFailure> },
    /// The directory was written by a newer release or is not an operation log. It was not modified. Run the newer
    /// release, or move the directory away.
    #[error("cannot open the operation log on drive {drive}: {source}")]
    Unusable { drive: DriveId, source: Arc<JournalError> },
    #[error("drive {drive}: {source}")]
    NewerEpoch { drive: DriveId, source: EpochDecodeError },
    /// A group was written by a newer release.
    #[error("drive {drive}: {source}")]
    NewerGroup { drive: DriveId, source: GroupDecodeError },
    /// Too many drives failed during startup. Retry when they are healthy.
    #[error("epoch {epoch} of the operation log could not be written to enough drives{}", Failures(failed))]
    NotStarted { epoch: EpochId, failed: Vec<DriveFailure> },
    /// The witness file could not be written, so the log was not started without the missing drives.
    #[error(
        "cannot continue without the missing drives, because the witness in the state directory cannot be updated: {0}"
    )]
    Witness(Arc<std::io::Error>),
    /// The write quorum was lost. Appends in flight have an unknown outcome. Reopen the log when the drives are
    /// healthy.
    #[error("cannot write metadata, the operation log has stopped: {too_few}{}", Failures(failed))]
    Stopped { too_few: TooFewDrives, failed: Vec<DriveFailure> },
    /// The log was opened without a write quorum.
    #[error("the operation log is read-only: too few of its drives are available for a write quorum")]
    ReadOnly,
    /// Nothing was queued. Retry after [`crate::OpLog::wait_for_capacity`].
    #[error("the operation log's queue is full")]
    Busy,
    /// The log was closed. The appends that it accepted before that have been written.
    #[error("the operation log is closed")]
    Closed,
    /// Nothing was queued.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// A bug in the caller. Nothing was queued.
    #[error(transparent)]
    NotConsecutive(#[from] NotConsecutive),
    /// The entry was purged, truncated or never appended.
    #[error("entry {index} is not in the operation log")]
    NotFound { index: u64 },
    /// No drive has a readable copy of a group. The caller must fetch its entries from a peer, or stop.
    #[error("operation log group {name} could not be read from any drive: {detail}")]
    Unreadable { name: GroupName, detail: String },
    /// The groups are intact but their entries are not consecutive. A crash cannot cause this.
    #[error("operation log group {name} is inconsistent with the preceding groups: {source}")]
    Inconsistent { name: GroupName, source: NotConsecutive },
    /// A crash cannot cause this either.
    #[error("the operation log has no summary of the groups before group {replay_from}")]
    NoSummary { replay_from: GroupNumber },
}
