//! Why a backup cannot be written or read.

use cairn_core::ClusterId;
use cairn_metadata::export::SourceError;
use cairn_state_machine::RowError;
use cairn_state_machine::rows::backup::BackupFailureKind;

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
        "the backup holds more than one history of this cluster, and the newest may be that of a clone, a drill or an abandoned \
         recovery:\n{0}\nChoose one with `--timeline NUMBER`; `--dry-run` shows its plan"
    )]
    SeveralTimelines(String),
    #[error(
        "the backup files {first} and {second} differ in entry {index}, so two copies of the cluster have written them, and \
         later points may belong to either. On a running cluster, start a new backup with `cairn backup enable URL --key-file FILE` \
         (URL is a new location, and FILE is your backup key)"
    )]
    Forked { first: String, second: String, index: u64 },
    /// Another copy of the cluster has written to the location. The string describes what was found there.
    #[error(
        "another copy of this cluster has written to the backup location ({0}): a clone, \
         a recovered copy, or this cluster before its disks or the location were reverted. THIS CLUSTER IS NOT \
         BACKED UP THERE, because that would mix two histories. Replication is paused too. If this is production, stop the other copy and run `cairn backup \
         take-over`; otherwise remove its replication rules, and then run `cairn backup disable`"
    )]
    Displaced(String),
    #[error("the backup location has no file `{}`; check that it is mounted on this node", crate::LABEL_NAME)]
    NoLabel,
    #[error(
        "the backup location has none of the files that were written there; check that it is mounted on this node. If they are \
         permanently lost, repeat the command that enabled the backup, with --start-over"
    )]
    Emptied,
    #[error("the backup location has lost files, or was rolled back; what the drives still have is uploaded again")]
    FilesLost,
    #[error(
        "the backup has entries that this cluster does not have, so its metadata was rolled back. The backup continues in a new \
         timeline; if this error persists, disable it and enable it again"
    )]
    RolledBack,
    #[error("the backup was interrupted because it is slow and drives are low on space; it will be resumed")]
    LowSpace,
    /// The local metadata cannot be read, or a change cannot be committed.
    #[error(transparent)]
    Metadata(SourceError),
    /// The checkpoint for a base cannot be read.
    #[error(transparent)]
    Export(SourceError),
}

impl From<RowError> for BackupError {
    fn from(error: RowError) -> Self {
        Self::metadata(error)
    }
}

impl BackupError {
    pub fn metadata(error: impl Into<SourceError>) -> Self {
        Self::Metadata(error.into())
    }

    pub fn damaged(name: impl ToString, reason: impl ToString) -> Self {
        Self::Damaged { name: name.to_string(), reason: reason.to_string() }
    }

    pub(crate) fn failure_kind(&self) -> BackupFailureKind {
        if matches!(self, Self::Displaced(_)) { BackupFailureKind::Displaced } else { BackupFailureKind::Temporary }
    }

    /// Whether the error concerns one unusable file, rather than the whole backup or the access to its store.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Damaged { .. }
                | Self::Forked { .. }
                | Self::Store(StoreError::NotFound(_) | StoreError::Unreadable(_))
        )
    }
}
