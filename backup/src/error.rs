//! Why a backup cannot be written or read.

use cairn_core::{ClusterId, LogIndex};
use cairn_metadata::export::SourceError;

use crate::store::StoreError;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the backup file {name} is truncated, damaged or was modified: {reason}")]
    Damaged { name: String, reason: String },
    #[error("the backup is encrypted with another key; give the key file that `cairn backup enable` used")]
    WrongKey,
    #[error("the backup belongs to cluster {found}, but these drives belong to cluster {expected}")]
    Foreign { found: ClusterId, expected: ClusterId },
    #[error("the backup file {name} has format version {found}, which this release cannot read; use a newer release")]
    Newer { name: String, found: u8 },
    #[error("no backup was found")]
    Empty,
    /// The files do not cover the requested point. `available` says what they do cover.
    #[error("{problem}; {available}")]
    Incomplete { problem: String, available: String },
    #[error(
        "the backup location holds a later history of this cluster, which began at index {0}. Another set of nodes may have \
         been recovered from it; otherwise enable the backup with a new location"
    )]
    Superseded(LogIndex),
    #[error("the backup location has no file `{}`; check that it is mounted on this node", crate::LABEL_NAME)]
    NoLabel,
    #[error(
        "the backup has entries that this cluster does not have, so its metadata was rolled back. The backup continues in a new \
         timeline; if this error persists, enable it with a new location"
    )]
    RolledBack,
    #[error("the backup was interrupted because it is slow and drives are low on space; it will be resumed")]
    LowSpace,
    /// The local metadata cannot be read, or a change cannot be committed.
    #[error(transparent)]
    Metadata(SourceError),
}

impl BackupError {
    pub(crate) fn metadata(error: impl Into<SourceError>) -> Self {
        Self::Metadata(error.into())
    }

    pub(crate) fn damaged(name: impl ToString, reason: impl ToString) -> Self {
        Self::Damaged { name: name.to_string(), reason: reason.to_string() }
    }

    /// Whether one file is unusable, as opposed to the whole backup or the way to it.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Store(StoreError::NotFound(_) | StoreError::Unreadable(_)))
    }
}
