//! The operations on targets and consumers.

use cairn_core::{LogIndex, ObjectKey, VersionId};
use minicbor::{Decode, Encode};

use crate::rows::consumer::{ConsumerRow, Difference, FailureRow, ReplicaUpload};
use crate::rows::replica_marker::{MarkerToken, Witness};
use crate::rows::target::TargetRow;

/// Limit on the combined length of [`ConsumerProgress::failed`] and [`ConsumerProgress::succeeded`], and on the length of
/// [`ComparisonStep::differences`].
pub const PROGRESS_KEYS_MAX: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum TargetChange {
    /// Rejected with `NameTaken` if the target exists.
    #[n(0)]
    Add(#[n(0)] TargetRow),
    /// Compare-and-set on [`TargetRow::changed`]. The kind of a target that is in use cannot change.
    #[n(1)]
    Replace(#[n(0)] LogIndex, #[n(1)] TargetRow),
    /// Rejected with `EntityInUse` while a consumer or a migration uses the target.
    #[n(2)]
    Remove,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ConsumerChange {
    /// Accepted only from [`ConsumerRow::worker`]. Rejected with `Conflict` if the consumer is gone, or its cursor or
    /// rules have changed.
    #[n(0)]
    Advance(#[n(0)] Box<ConsumerProgress>),
    /// Removes the failures, and acknowledges the gaps. Also removes the consumer of a deleted bucket, with its undelivered events.
    #[n(1)]
    Clear,
    /// Asks a replication worker to resend the failed keys. If more keys failed than could be recorded in rows, this also starts
    /// a comparison with the replica to find the rest.
    #[n(2)]
    RetryFailures,
    /// Starts a deep comparison. Rejected with `ComparisonRunning` while a comparison that repairs is running.
    #[n(3)]
    Compare {
        #[n(0)]
        repair: bool,
    },
    /// The worker is about to write this token to the replica marker.
    #[n(4)]
    AnnounceMarker(#[n(0)] MarkerToken),
    /// The worker has seen or written the replica marker. An unexpected token counts as a gap.
    #[n(5)]
    FoundMarker {
        #[n(0)]
        token: Option<MarkerToken>,
        /// If set, an unexpected token does not count as a gap, because the replica will be compared anyway.
        #[n(1)]
        is_explained: bool,
    },
    /// After a correction of the time, starts a comparison that extends the replica's Object Locks, as a rule change would.
    #[n(6)]
    CompareLocks,
    /// Accepted only from [`ConsumerRow::worker`].
    #[n(7)]
    SetWitnesses(#[n(0)] Vec<Witness>),
    /// The target has lost one of the sample objects (witnesses) that it had received. This counts as a gap.
    #[n(8)]
    LostWitness,
    /// Like `Compare`, but compares only the object listings where that is safe.
    #[n(9)]
    CompareListings {
        #[n(0)]
        repair: bool,
    },
    /// Makes the proposer the [`ConsumerRow::worker`], which fences the previous one.
    #[n(10)]
    Claim,
    /// Accepted only from [`ConsumerRow::worker`].
    #[n(11)]
    SetUploads(#[n(0)] Vec<ReplicaUpload>),
}

/// What a worker has done since its last report. Counts are increments.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ConsumerProgress {
    /// The expected [`ConsumerRow::configured`].
    #[n(0)]
    pub configured: VersionId,
    /// The expected cursor.
    #[n(1)]
    pub from: VersionId,
    #[n(2)]
    pub to: VersionId,
    /// Whether changes between `from` and `to` were missed. For replication, this starts a comparison.
    #[n(3)]
    pub gap: bool,
    #[n(4)]
    pub delivered: u64,
    #[n(5)]
    pub bytes: u64,
    /// Keys whose failures are removed, before those in `failed` are added.
    #[n(6)]
    pub succeeded: Vec<ObjectKey>,
    #[n(7)]
    pub failed: Vec<FailureRow>,
    /// `None` clears the error.
    #[n(8)]
    pub error: Option<String>,
    /// The value of [`ConsumerRow::retry`] if the worker has completed that retry request.
    #[n(9)]
    pub retried: Option<VersionId>,
    #[n(10)]
    pub comparison: Option<ComparisonStep>,
}

impl ConsumerProgress {
    /// A report that changes nothing but the error, which it clears.
    pub fn new(consumer: &ConsumerRow) -> Self {
        Self {
            configured: consumer.configured,
            from: consumer.cursor,
            to: consumer.cursor,
            gap: false,
            delivered: 0,
            bytes: 0,
            succeeded: Vec::new(),
            failed: Vec::new(),
            error: None,
            retried: None,
            comparison: None,
        }
    }
}

/// The progress of a comparison with the replica. Ignored unless `id` is still the current comparison.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ComparisonStep {
    #[n(0)]
    pub id: VersionId,
    /// The last key that was compared. `None` finishes the comparison.
    #[n(1)]
    pub after: Option<String>,
    #[n(2)]
    pub compared: u64,
    /// All differences that this step found. The state machine counts them, and lists as many as fit.
    #[n(3)]
    pub differences: Vec<Difference>,
}

impl TargetChange {
    pub(super) fn describe(&self, name: &str) -> (&'static str, String) {
        let detail = |row: &TargetRow| format!("name={name} kind={} address={}", row.kind.name(), row.address);
        match self {
            Self::Add(row) => ("AddTarget", detail(row)),
            Self::Replace(_, row) => ("ReplaceTarget", detail(row)),
            Self::Remove => ("RemoveTarget", format!("name={name}")),
        }
    }
}

impl ConsumerChange {
    pub(super) fn describe(&self, target: &str) -> (&'static str, String) {
        match self {
            Self::Advance(progress) => {
                let ConsumerProgress { to, gap, delivered, failed, .. } = &**progress;
                let failed = failed.len();
                ("AdvanceConsumer", format!("target={target} to={to} gap={gap} delivered={delivered} failed={failed}"))
            }
            Self::AnnounceMarker(token) => ("AnnounceReplicaMarker", format!("target={target} token={token}")),
            Self::FoundMarker { token, .. } => {
                let token = token.map_or_else(|| "none".to_owned(), |token| token.to_string());
                ("FoundReplicaMarker", format!("target={target} token={token}"))
            }
            Self::CompareLocks => ("CompareLocks", format!("target={target}")),
            Self::SetWitnesses(_) => ("SetWitnesses", format!("target={target}")),
            Self::LostWitness => ("LostWitness", format!("target={target}")),
            Self::CompareListings { repair } => ("CompareListings", format!("target={target} repair={repair}")),
            Self::Claim => ("ClaimConsumer", format!("target={target}")),
            Self::SetUploads(uploads) => ("SetReplicaUploads", format!("target={target} uploads={}", uploads.len())),
            Self::Clear => ("ClearConsumer", format!("target={target}")),
            Self::RetryFailures => ("RetryFailures", format!("target={target}")),
            Self::Compare { repair } => ("StartComparison", format!("target={target} repair={repair}")),
        }
    }
}
