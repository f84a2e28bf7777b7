//! Forwards proposals from a follower to the leader, and handles them there.
//!
//! ```text
//! follower's batch -> request -> leader's queue -> entry -> outcomes -> response -> follower's callers
//! ```
//! The leader assigns the timestamp and index as it does for local proposals. Each proposal carries its session's
//! request number, so a retry takes effect only once.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::NodeId;
use cairn_state_machine::batch::PROPOSAL_OPERATIONS_MAX;
use cairn_state_machine::{Author, RequestId};
use minicbor::{Decode, Encode};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::oneshot;

use super::batch::Replies;
use super::encoded::EncodedOperations;
use super::{Origin, ProposalResponse, ProposalResult, Proposer, QueuedProposal};
use crate::leader::{LeaderClient, LeaderLocation};
use crate::peers::{PeerCall, PeerError};
use crate::raft::WriteError;
use crate::wire::{Message, length, split_payload};

/// Forwarded proposals. The payload holds their operations in the log encoding.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ForwardRequest {
    #[n(0)]
    pub to: u64,
    #[n(1)]
    pub proposals: Vec<ForwardedProposal>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ForwardedProposal {
    /// `None` for a proposal without a session.
    #[n(0)]
    pub request: Option<RequestId>,
    #[n(1)]
    pub bytes: u32,
    #[n(2)]
    authors: Option<Vec<Author>>,
}

impl Message for ForwardRequest {
    const WHAT: &'static str = "forwarded proposals";
}

/// One result per forwarded proposal, in order.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ForwardResponse {
    #[n(0)]
    pub results: Vec<ForwardResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ForwardResult {
    #[n(0)]
    Applied(#[n(0)] ProposalResponse),
    /// The node is not, or is no longer, the leader. The proposal may still commit.
    #[n(1)]
    NotLeader,
    /// Not accepted: the leader's queue is full.
    #[n(2)]
    Busy,
    /// Not accepted: some member does not support this state machine version.
    #[n(3)]
    UnsupportedVersion(#[n(0)] u8),
}

impl Message for ForwardResponse {
    const WHAT: &'static str = "proposal results";
}

impl From<ProposalResult> for ForwardResult {
    fn from(result: ProposalResult) -> Self {
        match result {
            Ok(response) => Self::Applied(response),
            Err(WriteError::NotLeader) => Self::NotLeader,
            Err(WriteError::Busy) => Self::Busy,
            Err(WriteError::UnsupportedVersion(required)) => Self::UnsupportedVersion(required),
        }
    }
}

impl From<ForwardResult> for ProposalResult {
    fn from(result: ForwardResult) -> Self {
        match result {
            ForwardResult::Applied(response) => Ok(response),
            ForwardResult::NotLeader => Err(WriteError::NotLeader),
            ForwardResult::Busy => Err(WriteError::Busy),
            ForwardResult::UnsupportedVersion(required) => Err(WriteError::UnsupportedVersion(required)),
        }
    }
}

pub fn body<'a>(leader: u64, proposals: impl Iterator<Item = (Option<RequestId>, &'a EncodedOperations)>) -> Bytes {
    let mut payload = Vec::new();
    let items = proposals.map(|(request, operations)| {
        payload.push(operations.bytes.clone());
        ForwardedProposal { request, bytes: length(&operations.bytes), authors: operations.authors.clone() }
    });
    let forwarded = ForwardRequest { to: leader, proposals: items.collect() };
    forwarded.to_body_with(&payload)
}

/// Forwards proposals and delivers the results. If there is no response, the outcome is unknown and callers retry with
/// the same request numbers.
pub(super) async fn send(leader: &LeaderClient, member: u64, node: NodeId, body: Bytes, replies: Replies) {
    let read =
        |reply: Bytes| ForwardResponse::from_body(&reply).map_err(|error| PeerError::Unreachable(error.to_string()));
    match leader.call(member, node, PeerCall::Propose, body).await.and_then(read) {
        Ok(ForwardResponse { results }) if results.len() == replies.count() => {
            replies.send_each(results.into_iter().map(ProposalResult::from).collect());
        }
        Ok(ForwardResponse { results }) => {
            tracing::error!(%node, found = results.len(), wanted = replies.count(), "the leader returned the wrong number of proposal results");
            replies.fail(&WriteError::NotLeader);
        }
        Err(error) => {
            tracing::debug!(%node, %error, "cannot forward proposals to the leader; retrying");
            replies.fail(&WriteError::NotLeader);
        }
    }
}

/// Handles forwarded proposals. Responds when all have completed or the timeout passes.
pub(crate) async fn handle(proposer: &Proposer, body: &Bytes) -> Result<Bytes, PeerError> {
    let reject = |error: &dyn std::fmt::Display| PeerError::Rejected(error.to_string());
    let (mut forwarded, payload) = ForwardRequest::from_body_with(body).map_err(|error| reject(&error))?;
    proposer.leader.raft.check_target(forwarded.to)?;
    if forwarded.proposals.len() > PROPOSAL_OPERATIONS_MAX {
        return Err(reject(&"too many proposals in one request"));
    }
    let lengths = forwarded.proposals.iter().map(|item| item.bytes);
    let pieces = split_payload::<ForwardRequest>(&payload, lengths).map_err(|error| reject(&error))?;
    let authors = forwarded.proposals.iter_mut().map(|item| item.authors.take());
    let operations =
        pieces.into_iter().zip(authors).map(|(bytes, authors)| EncodedOperations::from_peer(bytes, authors));
    let operations: Result<Vec<_>, String> = operations.collect();
    let operations = operations.map_err(|error| reject(&error))?;
    if proposer.leader.locate() != LeaderLocation::Local {
        return Ok(ForwardResponse { results: vec![ForwardResult::NotLeader; operations.len()] }.to_body());
    }
    let mut waiting = Vec::with_capacity(operations.len());
    for (item, operations) in forwarded.proposals.into_iter().zip(operations) {
        let (reply, result) = oneshot::channel();
        let origin = Origin::Peer(item.request);
        let queued = proposer.queue.try_send(QueuedProposal::new(origin, Arc::new(operations), reply));
        waiting.push(match queued {
            Ok(()) => Ok(result),
            Err(TrySendError::Full(_)) => Err(ForwardResult::Busy),
            Err(TrySendError::Closed(_)) => Err(ForwardResult::NotLeader),
        });
    }
    let deadline = tokio::time::Instant::now() + proposer.leader.timeout;
    let mut results = Vec::with_capacity(waiting.len());
    for one in waiting {
        results.push(match one {
            Err(result) => result,
            Ok(result) => match tokio::time::timeout_at(deadline, result).await {
                Ok(Ok(result)) => result.into(),
                // The outcome is unknown, so have the follower retry with the same request number.
                Ok(Err(_)) | Err(_) => ForwardResult::NotLeader,
            },
        });
    }
    Ok(ForwardResponse { results }.to_body())
}
