//! The context of the current operation: its position in the log and the results of earlier operations in its proposal.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::{BucketId, LogIndex, SessionId, StripeId, StripeShape, VersionId, WallTime};

use crate::apply::transaction::{Stop, malformed};
use crate::batch::{Batch, Proposal, RELEASE_0_4_VERSION};
use crate::operation::{Import, Operation};
use crate::outcome::Rejection;
use crate::rows::bucket::bucket_id_at;
use crate::rows::identity::EntityId;
use crate::rows::manifest::ManifestId;

/// The state of a stripe within the proposal that creates it.
///
/// ```text
/// CreateStripe --> Open --(extents are added)--> FinalizeStripe --> Finalized
///          \-----> Rejected: operations that use it get DependencyRejected
/// ```
#[derive(Debug, Clone, Copy)]
enum StripeState {
    Open(StripeShape),
    Rejected,
    Finalized,
}

pub(crate) struct Context<'a> {
    pub(crate) index: LogIndex,
    pub(crate) machine_version: u8,
    /// The entry's wall clock time, used for timestamps.
    pub(crate) time: WallTime,
    /// A lower bound on the true time. Object locks, idempotency tokens and revoked logins expire by this time.
    pub(crate) lock_time: WallTime,
    pub(crate) session: Option<SessionId>,
    pub(crate) proposal: &'a Proposal,
    /// The ordinal of the proposal's first operation within the entry.
    first_ordinal: usize,
    /// The position of the current operation within the proposal.
    pub(crate) position: usize,
    /// The user who owns the access key in the current operation's guard.
    pub(crate) writer: Option<EntityId>,
    /// Within an atomic group, the ordinal of its `Atomic` operation.
    pub(crate) group: Option<u16>,
    /// Set while an import is applied.
    pub(crate) import: Option<Import>,
    /// The `first` of the last author whose note has been added to the audit trail.
    pub(crate) recorded: Option<u16>,
    stripes: BTreeMap<StripeId, StripeState>,
    rejected_manifests: BTreeSet<ManifestId>,
    /// Whether all stripes of the proposal are valid; `None` until they have been checked.
    pub(crate) stripes_valid: Option<bool>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(index: LogIndex, batch: &Batch, proposal: &'a Proposal, first_ordinal: usize) -> Self {
        Self {
            index,
            machine_version: batch.machine_version,
            time: batch.time,
            lock_time: batch.lock_time(),
            session: proposal.request.map(|request| request.session),
            proposal,
            first_ordinal,
            position: 0,
            writer: None,
            group: None,
            import: None,
            recorded: None,
            stripes: BTreeMap::new(),
            rejected_manifests: BTreeSet::new(),
            stripes_valid: None,
        }
    }

    /// Whether the current operation applies a change from another site.
    pub(crate) fn is_received(&self) -> bool {
        matches!(self.proposal.operations.get(self.position), Some(Operation::Receive(..)))
    }

    /// Whether the other site has checked the current operation against its limits. Checking them again could stall a standby,
    /// which creates a replacement before it can delete the original.
    pub(crate) fn is_checked_by_primary(&self) -> bool {
        self.machine_version >= RELEASE_0_4_VERSION && self.is_received()
    }

    fn ordinal(&self) -> u16 {
        u16::try_from(self.first_ordinal + self.position)
            .expect("proposals beyond the entry limit are rejected earlier")
    }

    pub(crate) fn version(&self) -> VersionId {
        VersionId { index: self.index, ordinal: self.ordinal() }
    }

    pub(crate) fn bucket(&self) -> BucketId {
        bucket_id_at(self.index, self.ordinal())
    }

    /// Records a new stripe, which accepts extents until it is finalized.
    pub(crate) fn open(&mut self, stripe: StripeId, shape: StripeShape) {
        self.stripes.insert(stripe, StripeState::Open(shape));
    }

    /// The shape of a stripe that this proposal created and has not finalized.
    pub(crate) fn open_stripe(&self, stripe: StripeId) -> Result<StripeShape, Stop> {
        match self.stripes.get(&stripe) {
            Some(StripeState::Open(shape)) => Ok(*shape),
            Some(StripeState::Rejected) => Err(Rejection::DependencyRejected.into()),
            Some(StripeState::Finalized) => Err(malformed("the stripe is already finalized")),
            None => Err(malformed("the stripe was not created earlier in this proposal")),
        }
    }

    /// Whether this proposal created the stripe and has not finalized it. Such a stripe is kept even while it has no live extent.
    pub(crate) fn is_open(&self, stripe: StripeId) -> bool {
        matches!(self.stripes.get(&stripe), Some(StripeState::Open(_)))
    }

    /// Rejects the operation if a page of the manifest was rejected earlier in this proposal.
    pub(crate) fn check_manifest_not_rejected(&self, manifest: ManifestId) -> Result<(), Stop> {
        if self.rejected_manifests.contains(&manifest) { Err(Rejection::DependencyRejected.into()) } else { Ok(()) }
    }

    pub(crate) fn is_finalized_later(&self, stripe: StripeId) -> bool {
        // Batched writes finalize at the end of the proposal, so search backward.
        let later = &self.proposal.operations[self.position + 1..];
        later.iter().rev().any(|operation| matches!(operation, Operation::FinalizeStripe { id } if *id == stripe))
    }

    pub(crate) fn record_success(&mut self, operation: &Operation) {
        if let Operation::FinalizeStripe { id } = operation {
            self.stripes.insert(*id, StripeState::Finalized);
        }
    }

    pub(crate) fn record_rejection(&mut self, operation: &Operation) {
        match operation {
            // Do not overwrite an existing state: the rejection of a duplicate `CreateStripe` must leave the original stripe
            // open.
            Operation::CreateStripe { id, .. } => {
                self.stripes.entry(*id).or_insert(StripeState::Rejected);
                // If the proposal's first stripe is rejected, reject its later ones too, so that the proposal can be retried
                // unchanged.
                self.stripes_valid.get_or_insert(false);
            }
            Operation::AddManifestPage { manifest, .. }
            | Operation::AddPartsPage { manifest, .. }
            | Operation::AddSharedPage { manifest, .. } => {
                self.rejected_manifests.insert(*manifest);
            }
            _ => {}
        }
    }
}
