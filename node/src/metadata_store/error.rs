//! Why a node's copy of the metadata could not be opened.

use cairn_metadata::{ApplyPanic, NodeFailure, StartError};
use cairn_oplog::{OpLogError, RecoveryRejection};

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(transparent)]
    Log(#[from] OpLogError),
    /// The log was opened, but the rows or Raft could not start on it.
    #[error(transparent)]
    Metadata(#[from] StartError),
    /// Any other failure. Callers only report it.
    #[error(transparent)]
    Other(#[from] anyhow::Error),
}

impl StoreError {
    pub fn rejection(&self) -> Option<&RecoveryRejection> {
        match self {
            Self::Log(OpLogError::Rejected { rejection, .. }) => Some(rejection),
            _ => None,
        }
    }

    /// The panic of a log entry, if that is the cause.
    pub fn panic(&self) -> Option<&ApplyPanic> {
        match self {
            Self::Metadata(StartError::Stopped(NodeFailure::Panicked(panic))) => Some(panic),
            _ => None,
        }
    }

    /// Whether no drive that is present has any part of the log.
    pub fn is_log_absent(&self) -> bool {
        matches!(self.rejection(), Some(RecoveryRejection::LogLost { .. }))
    }

    /// Whether the log is missing, damaged on all drives, or possibly newest on drives that are missing.
    pub fn is_log_lost(&self) -> bool {
        match self.rejection() {
            Some(
                RecoveryRejection::LogLost { .. }
                | RecoveryRejection::TooManyMissing { .. }
                | RecoveryRejection::DamagedStructure { .. }
                | RecoveryRejection::Shortened { .. },
            ) => true,
            Some(RecoveryRejection::Hole { missing, .. } | RecoveryRejection::Damaged { missing, .. }) => {
                missing.is_empty()
            }
            _ => false,
        }
    }

    /// Whether a member of a cluster must discard its log, and ask for a new member id.
    pub fn needs_readmission(&self) -> bool {
        // The witness votes only for a log that has no write quorum.
        let has_failed_to_vote = matches!(self, Self::Log(OpLogError::Witness(_)));
        self.is_unusable() || self.has_only_foreign_logs() || has_failed_to_vote
    }

    /// Whether a new log cannot be created although no drive has failed, because each holds the log of another member id. A disk
    /// that has returned stale data while the node was joining can cause that, and no later start would change it. A member that has
    /// finished joining reports the same state as a lost log.
    fn has_only_foreign_logs(&self) -> bool {
        matches!(self, Self::Log(OpLogError::Rejected { rejection: RecoveryRejection::NoDrives, failed }) if failed.is_empty())
    }

    /// Whether some of the log remains, so that `--accept-loss` may recover part of the metadata. False if the drives hold
    /// divergent logs: the operator must first choose one, by detaching the drives of the others.
    pub fn has_remainder(&self) -> bool {
        !matches!(
            self.rejection(),
            None | Some(RecoveryRejection::LogLost { .. } | RecoveryRejection::DivergentHistories { .. })
        )
    }

    /// Whether the log is lost, has an unreadable entry or is on too few drives to be written, or no copy of the rows is readable.
    /// A member can then no longer honor its votes and acknowledgments, so its id must not be used again.
    pub fn is_unusable(&self) -> bool {
        match self {
            // `UnknownEpoch`: the record of an epoch is corrupt on every drive that has it. `DivergentHistories`: a drive
            // returned wrong data at an earlier start, so that start missed an epoch and began a conflicting one.
            Self::Log(OpLogError::Rejected {
                rejection: RecoveryRejection::UnknownEpoch { .. } | RecoveryRejection::DivergentHistories { .. },
                ..
            })
            | Self::Log(OpLogError::Unreadable { .. })
            | Self::Metadata(
                StartError::LogLost { .. }
                | StartError::ReadOnly { .. }
                | StartError::Rows(_)
                | StartError::Stopped(NodeFailure::Log(_)),
            ) => true,
            Self::Metadata(StartError::Log(cause)) => matches!(**cause, OpLogError::Unreadable { .. }),
            _ => self.is_log_lost(),
        }
    }
}
