//! The operations of a migration from another S3 server.

use cairn_core::{VersionId, WallTime};
use minicbor::{Decode, Encode};

use super::Operation;
use crate::rows::foreign_id::ForeignId;
use crate::rows::migration::{MigrationProgress, MigrationReportRow, MigrationSettings};
use crate::rows::takeover::PruneProgress;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum MigrationChange {
    /// The bucket must have no versions.
    #[n(0)]
    Start(#[n(0)] MigrationSettings),
    /// Records the job's progress. Compare-and-set.
    #[n(1)]
    Advance {
        #[n(0)]
        step: VersionId,
        #[n(1)]
        progress: MigrationProgress,
        /// `None` keeps the report.
        #[n(2)]
        report: Option<MigrationReportRow>,
        /// Ends the current copy pass or verification. A copy pass is followed by a verification.
        #[n(3)]
        is_complete: bool,
    },
    /// Repeats the verification of a migration that was already verified. With `copy`, another copy pass runs first.
    #[n(2)]
    Repeat {
        #[n(0)]
        copy: bool,
        /// Lets the copy pass remove the imported versions that the source no longer has.
        #[n(1)]
        delete: bool,
    },
    /// Ends a migration whose copy is complete. Without `force`, only once a new verification has found no difference.
    #[n(3)]
    Finish {
        #[n(0)]
        force: bool,
    },
    /// Ends a migration, and keeps what was copied.
    #[n(4)]
    Cancel,
    /// Removes the next per-key rows of a migration that is ending. The outcome is `Unfinished` while some remain.
    #[n(5)]
    Clean,
    /// Requires a source of files, and a migration that was not cancelled.
    #[n(6)]
    Prune(#[n(0)] PruneChange),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum PruneChange {
    /// Starts pruning at the first key. Does nothing if pruning is already running.
    #[n(0)]
    Start,
    #[n(1)]
    Stop,
    /// Records the progress of pruning, by compare-and-set on `step`. After `Stop`, it cannot add keys that are pending deletion.
    #[n(2)]
    Advance {
        #[n(0)]
        step: VersionId,
        #[n(1)]
        progress: PruneProgress,
        #[n(2)]
        is_complete: bool,
    },
}

impl core::fmt::Display for MigrationChange {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Start(settings) => write!(f, "start target={} source={:?}", settings.target, settings.source_bucket),
            Self::Advance { is_complete, .. } => write!(f, "advance complete={is_complete}"),
            Self::Repeat { copy, delete } => write!(f, "repeat copy={copy} delete={delete}"),
            Self::Finish { force } => write!(f, "finish force={force}"),
            Self::Cancel => f.write_str("cancel"),
            Self::Clean => f.write_str("clean"),
            Self::Prune(PruneChange::Start) => f.write_str("start pruning"),
            Self::Prune(PruneChange::Stop) => f.write_str("stop pruning"),
            Self::Prune(PruneChange::Advance { progress, .. }) => write!(f, "prune keys={}", progress.pending.len()),
        }
    }
}

/// Turns a `PutObject`, `CompleteUpload` or `DeleteObject` into the import of a change from the source.
///
/// The bucket's default retention is not applied to the version. The operation is rejected with `Conflict` if `place` is already
/// filled or a client's change takes precedence, so concurrent importers are safe.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Import {
    /// The id of the bucket's migration.
    #[n(0)]
    pub migration: VersionId,
    #[n(1)]
    pub place: ImportPlace,
    /// Whether it is the source's null version.
    #[n(2)]
    pub null: bool,
    #[n(3)]
    pub modified: WallTime,
    /// The source's id, if the migration keeps ids.
    #[n(4)]
    pub foreign_id: Option<ForeignId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum ImportPlace {
    /// Older than every version that a client wrote, with the [id of this rank](crate::rows::migration::ranked_version).
    #[n(0)]
    Rank(#[n(0)] u16),
    /// Applied as an ordinary write or delete, if no client has changed the key and the given version is still its newest.
    #[n(1)]
    After(#[n(0)] VersionId),
}

impl Import {
    pub fn of(&self, operation: Operation) -> Operation {
        Operation::Import(self.clone(), Box::new(operation))
    }
}
