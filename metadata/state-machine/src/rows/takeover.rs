//! The takeover of MinIO's drives, and the deletion of source files that a migration has copied (`docs/design/events.md#taking-over-minios-drives`).

use cairn_core::{BucketId, ObjectKey, VersionId};
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::migration::MESSAGE_BYTES_MAX;

pub const USAGE_DIGESTS_MAX: usize = 16;

/// How many keys are deleted from the source at a time.
pub const PRUNE_BATCH_KEYS_MAX: usize = 256;

/// The most keys that a row lists as kept at the source instead of pruned.
pub const KEPT_KEYS_MAX: usize = 20;

/// A value for each of MinIO's drives, which changes whenever MinIO runs on that drive. Comparing them needs no correct clock.
/// Empty if the source is not MinIO's drives.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct UsageDigests(#[n(0)] pub Vec<u64>);

impl UsageDigests {
    /// Whether it is certain that MinIO has not run since `earlier` was recorded.
    pub fn is_unused_since(&self, earlier: &Self) -> bool {
        !self.0.is_empty() && self == earlier
    }

    /// Whether MinIO has certainly run since `earlier`. All digests must differ: if only some do, the cause may be a drive that
    /// has failed or returned.
    pub fn is_used_since(&self, earlier: &Self) -> bool {
        !self.0.is_empty() && self.0.iter().all(|digest| !earlier.0.contains(digest))
    }
}

/// Exists once MinIO's identities have been imported, and each of its buckets has a migration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct TakeoverRow {
    #[n(0)]
    pub digests: UsageDigests,
}

impl Row for TakeoverRow {
    const TABLE: Table = Table::Takeover;
    type Key = ();

    fn weight(&self) -> usize {
        16 + 9 * self.digests.0.len()
    }

    cbor_row!();
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum PruneState {
    #[n(0)]
    Running,
    #[n(1)]
    Stopped,
    #[n(2)]
    Complete,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct PruneProgress {
    /// The last key that was examined.
    #[n(0)]
    pub cursor: Option<ObjectKey>,
    /// The keys whose files may be partly deleted. They count as absent from the source.
    #[n(1)]
    pub pending: Vec<ObjectKey>,
    /// The state of the source when the `pending` keys were compared.
    #[n(2)]
    pub digests: UsageDigests,
    /// The total over all runs of pruning, as is `freed_bytes`.
    #[n(3)]
    pub pruned_keys: u64,
    #[n(4)]
    pub freed_bytes: u64,
    #[n(5)]
    pub kept_keys: u64,
    /// The first keys that pruning left at the source, each with the reason.
    #[n(6)]
    pub kept: Vec<(String, String)>,
    /// What the job waits for.
    #[n(7)]
    pub error: Option<String>,
}

/// The pruning of the source of a bucket's latest migration. If this row exists, the source may no longer have all keys.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PruneRow {
    #[n(0)]
    pub state: PruneState,
    /// The position of the last change.
    #[n(1)]
    pub step: VersionId,
    #[n(2)]
    pub progress: PruneProgress,
}

impl PruneRow {
    /// A stopped pruning still has work while keys are pending, because their deletion must be finished.
    pub fn has_work(&self) -> bool {
        self.state == PruneState::Running || !self.progress.pending.is_empty()
    }
}

impl Row for PruneRow {
    const TABLE: Table = Table::Prune;
    type Key = BucketId;

    fn weight(&self) -> usize {
        let pending = self.progress.pending.iter().map(|key| 4 + key.as_str().len());
        let kept = self.progress.kept.iter().map(|(key, reason)| 8 + key.len() + reason.len());
        1280 + MESSAGE_BYTES_MAX + pending.chain(kept).sum::<usize>()
    }

    cbor_row!();
}
