//! Builds one batch of proposals and delivers the results to their callers.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::waits::{self, Queue};
use cairn_state_machine::batch::PROPOSAL_OPERATIONS_MAX;
use cairn_state_machine::{Operation, Outcome};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::encoded::{EncodedOperations, PROPOSAL_BYTES_MAX, batch_entry};
use super::{Origin, ProposalResponse, ProposalResult, QueuedProposal, forward};
use crate::leader::clock::Timestamps;
use crate::leader::clock::confirm::Confirmation;
use crate::raft::WriteError;

/// After a batch of at least this many proposals, the batcher yields so that their callers can submit again. A smaller batch does
/// not justify a yield, which on a busy thread costs about 60 task polls.
pub const LINGER_BATCH_MIN: usize = 16;

/// Maximum number of yields per batch: enough for a session's 1,024 outstanding requests.
const YIELDS_MAX: usize = 16;

#[derive(Debug, Clone, Copy)]
pub(super) struct Versions {
    /// The version in effect.
    pub(super) active: u8,
    /// The newest version that this node supports.
    pub(super) supported: u8,
}

/// A batch under construction. It has the same limits on operations and bytes as a single proposal.
#[derive(Debug, Default)]
pub struct BatchBuilder {
    proposals: Vec<QueuedProposal>,
    operations: usize,
    bytes: usize,
}

impl BatchBuilder {
    pub fn count(&self) -> usize {
        self.proposals.len()
    }

    /// Adds queued proposals, and returns the first one that does not fit.
    ///
    /// `last_batch_len` is the size of the previous batch. Its callers were woken together but submit their next
    /// proposals one by one, and proposing the first alone would make the rest wait for an extra entry. So after a
    /// large batch this yields to the runtime while new proposals keep arriving, until most callers are back. No timer
    /// is involved.
    pub async fn fill(
        &mut self,
        queue: &mut mpsc::Receiver<QueuedProposal>,
        last_batch_len: usize,
    ) -> Option<QueuedProposal> {
        let enough = if last_batch_len < LINGER_BATCH_MIN { 0 } else { last_batch_len - last_batch_len / 8 };
        for yields in 0..=YIELDS_MAX {
            let before = self.count();
            while let Ok(waiting) = queue.try_recv() {
                if !self.fits(&waiting) {
                    return Some(waiting);
                }
                self.add(waiting);
            }
            let none_arrived = yields > 0 && self.count() == before;
            if none_arrived || yields == YIELDS_MAX || self.count() >= enough {
                break;
            }
            tokio::task::yield_now().await;
        }
        None
    }

    fn fits(&self, waiting: &QueuedProposal) -> bool {
        // An operator's clock confirmation always starts a new batch, so that no batch has two confirmations.
        !matches!(waiting.origin, Origin::Operator(_))
            && self.operations + waiting.operations.count <= PROPOSAL_OPERATIONS_MAX
            && self.bytes + waiting.operations.bytes() <= PROPOSAL_BYTES_MAX
    }

    /// Adds a proposal. The first always fits.
    pub fn add(&mut self, waiting: QueuedProposal) {
        self.operations += waiting.operations.count;
        self.bytes += waiting.operations.bytes();
        self.proposals.push(waiting);
    }

    pub(super) fn confirmation(&self) -> Confirmation {
        match self.proposals.first() {
            Some(QueuedProposal { origin: Origin::Operator(confirmation), .. }) => *confirmation,
            _ => Confirmation::default(),
        }
    }

    /// Inserts an operation of the leader itself as the first proposal of the batch. It must be small, because no limit is
    /// checked.
    pub(super) fn begin_with(&mut self, operation: Operation) {
        let operations = Arc::new(EncodedOperations::encode(&[operation]).expect("the operation is small"));
        self.add(QueuedProposal::new(Origin::Leader, operations, oneshot::channel().0));
        self.proposals.rotate_right(1);
    }

    /// Returns the encoded entry and its reply channels, or `None` if no proposal remains. The entry uses the version
    /// in effect, or the one that it upgrades to. Proposals that need a newer version are rejected.
    pub(super) fn finish(mut self, versions: Versions, times: Timestamps) -> Option<(Bytes, Replies)> {
        self.drop_cancelled();
        let allowed = |operations: &EncodedOperations| {
            operations.required_version <= versions.active
                || operations.is_upgrade && operations.required_version <= versions.supported
        };
        let (allowed, unsupported): (Vec<_>, Vec<_>) =
            self.proposals.drain(..).partition(|waiting| allowed(&waiting.operations));
        for waiting in unsupported {
            drop(waiting.reply.send(Err(WriteError::UnsupportedVersion(waiting.operations.required_version))));
        }
        self.proposals = allowed;
        let required = self.proposals.iter().map(|waiting| waiting.operations.required_version).max()?;
        let proposals = self.proposals.iter().map(|waiting| (waiting.origin.request(), &*waiting.operations));
        let entry = batch_entry(required.max(versions.active), times, proposals, self.bytes);
        Some((entry, self.into_replies()))
    }

    /// Returns the request for a remote leader and its reply channels, or `None` if no proposal remains. Proposals
    /// forwarded to this node are not forwarded again.
    pub(super) fn finish_for_forwarding(mut self, leader: u64) -> Option<(Bytes, Replies)> {
        self.drop_cancelled();
        let (forwarded, own): (Vec<_>, Vec<_>) = self
            .proposals
            .drain(..)
            .partition(|waiting| matches!(waiting.origin, Origin::Peer(_) | Origin::Operator(_)));
        Replies(forwarded.into_iter().map(|waiting| waiting.reply).collect()).fail(&WriteError::NotLeader);
        self.proposals = own;
        if self.proposals.is_empty() {
            return None;
        }
        let proposals = self.proposals.iter().map(|waiting| (waiting.origin.request(), &*waiting.operations));
        let body = forward::body(leader, proposals);
        Some((body, self.into_replies()))
    }

    /// Fails the clients' proposals as busy. Keeps the cluster's own operations, such as session renewals, which are few.
    pub(super) fn refuse_client_writes(&mut self) {
        let requests = self
            .proposals
            .extract_if(.., |waiting| waiting.origin.request().is_some() && !waiting.operations.is_session_upkeep);
        Replies(requests.map(|waiting| waiting.reply).collect()).fail(&WriteError::Busy);
    }

    pub(super) fn fail(self, error: &WriteError) {
        self.into_replies().fail(error);
    }

    /// Drops proposals whose callers were cancelled. They have had no effect yet.
    fn drop_cancelled(&mut self) {
        self.proposals.retain(|waiting| !waiting.reply.is_closed() || matches!(waiting.origin, Origin::Leader));
    }

    fn into_replies(self) -> Replies {
        let now = Instant::now();
        for proposal in &self.proposals {
            waits::record(Queue::Log, now - proposal.queued);
        }
        Replies(self.proposals.into_iter().map(|waiting| waiting.reply).collect())
    }
}

/// The reply channels of a batch's proposals, in order.
#[derive(Debug)]
pub(super) struct Replies(Vec<oneshot::Sender<ProposalResult>>);

impl Replies {
    /// Sends each caller its outcomes. A failed send is ignored: that caller has timed out, and has reported an unknown outcome.
    pub(super) fn send(self, result: Result<(LogIndex, Vec<Vec<Outcome>>), WriteError>) {
        match result {
            Ok((index, outcomes)) => {
                assert_eq!(outcomes.len(), self.0.len(), "one list of outcomes per proposal");
                for (reply, outcomes) in self.0.into_iter().zip(outcomes) {
                    drop(reply.send(Ok(ProposalResponse { index, outcomes })));
                }
            }
            Err(error) => self.fail(&error),
        }
    }

    pub(super) fn fail(self, error: &WriteError) {
        for reply in self.0 {
            drop(reply.send(Err(error.clone())));
        }
    }

    pub(super) fn send_each(self, results: Vec<ProposalResult>) {
        assert_eq!(results.len(), self.0.len(), "one result per proposal");
        for (reply, result) in self.0.into_iter().zip(results) {
            drop(reply.send(result));
        }
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }
}
