//! Routes requests to the Raft leader, locally or over the network. A request in flight when the leader changes is
//! abandoned immediately and retried on the new leader.
//!
//! The submodules hold the leader's own duties: timestamps, member probes and session expiry.

pub mod clock;
pub mod probe;
pub mod session_expiry;
pub(crate) mod session_reaper;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::backoff::Backoff;
use cairn_core::watch::Receiver;
use cairn_core::{Entropy, LogIndex, NodeId};
use minicbor::{Decode, Encode};

use crate::divergence::HistoryComparer;
use crate::peers::{PeerCall, PeerError};
use crate::raft::{ChangeFailure, Leadership, MemberChange, Raft, ReadIndexError};
use crate::wire::Message;

/// Initial delay before retrying when there is no leader or it has changed. Doubles on each attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(5);

const BACKOFF_MAX: Duration = Duration::from_millis(400);

/// Sends requests to the current leader. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LeaderClient {
    pub(crate) raft: Raft,
    pub(crate) histories: Arc<HistoryComparer>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) timeout: Duration,
}

/// The current leader, as far as this node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaderLocation {
    Local,
    Remote { member: u64, node: NodeId },
    Unknown,
}

/// Requests an index that covers every write acknowledged before the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ReadIndexRequest {
    #[n(0)]
    pub to: u64,
}

impl Message for ReadIndexRequest {
    const WHAT: &'static str = "read index request";
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ReadIndexResponse {
    #[n(0)]
    Index(#[n(0)] LogIndex),
    #[n(1)]
    NotLeader,
    /// The leader could not confirm a quorum.
    #[n(2)]
    Unavailable(#[n(0)] String),
}

impl Message for ReadIndexResponse {
    const WHAT: &'static str = "index";
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct MembershipRequest {
    #[n(0)]
    pub to: u64,
    #[n(1)]
    pub change: MemberChange,
}

impl Message for MembershipRequest {
    const WHAT: &'static str = "membership change request";
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct MembershipResponse {
    /// `None` on success.
    #[n(0)]
    pub error: Option<ChangeFailure>,
}

impl Message for MembershipResponse {
    const WHAT: &'static str = "membership change response";
}

impl LeaderClient {
    pub(crate) fn locate(&self) -> LeaderLocation {
        let known = *self.raft.leadership().borrow();
        match (known.leader, known.node) {
            (Some(leader), _) if leader == self.raft.id() => LeaderLocation::Local,
            (Some(member), Some(node)) => LeaderLocation::Remote { member, node },
            _ => LeaderLocation::Unknown,
        }
    }

    /// Calls a remote leader. Fails as soon as that member is no longer known to be the leader.
    pub(crate) async fn call(
        &self,
        member: u64,
        node: NodeId,
        call: PeerCall,
        body: Bytes,
    ) -> Result<Bytes, PeerError> {
        let mut leadership = self.raft.leadership();
        let reply = self.histories.call(member, node, call, body, self.timeout);
        tokio::select! {
            biased;
            reply = tokio::time::timeout(self.timeout, reply) => {
                reply.unwrap_or_else(|_| Err(PeerError::Unreachable(format!("timed out after {:?}", self.timeout))))
            }
            _ = leadership.wait_for(|known| known.leader != Some(member)) => {
                Err(PeerError::Unreachable(format!("member {member} is no longer the leader")))
            }
        }
    }

    /// Makes one attempt to get a read index from the leader.
    pub async fn read_index(&self) -> Result<LogIndex, ReadIndexError> {
        match self.locate() {
            LeaderLocation::Local => self.raft.read_index().await,
            LeaderLocation::Unknown => Err(ReadIndexError::NotLeader),
            LeaderLocation::Remote { member, node } => {
                let body = ReadIndexRequest { to: member }.to_body();
                let reply = self.call(member, node, PeerCall::ReadIndex, body).await;
                match reply.map(|body| ReadIndexResponse::from_body(&body)) {
                    Ok(Ok(ReadIndexResponse::Index(index))) => Ok(index),
                    Ok(Ok(ReadIndexResponse::NotLeader)) => Err(ReadIndexError::NotLeader),
                    Ok(Ok(ReadIndexResponse::Unavailable(reason))) => Err(ReadIndexError::Unavailable(reason)),
                    Ok(Err(error)) => Err(ReadIndexError::Unavailable(error.to_string())),
                    Err(error) => Err(ReadIndexError::Unavailable(error.to_string())),
                }
            }
        }
    }

    /// Retries until a leader responds; the caller must apply a timeout. Returns `None` if Raft has stopped.
    pub(crate) async fn read_index_with_retry(&self) -> Option<LogIndex> {
        let mut backoff = LeaderBackoff::new(self);
        loop {
            match self.read_index().await {
                Ok(index) => return Some(index),
                Err(ReadIndexError::Stopped) => return None,
                Err(error) => tracing::debug!(%error, "read index request failed; retrying"),
            }
            backoff.wait().await?;
        }
    }

    pub(crate) async fn change_members(&self, change: MemberChange) -> Result<Result<(), ChangeFailure>, PeerError> {
        match self.locate() {
            LeaderLocation::Local => Ok(self.raft.change_members(change, self.timeout / 2).await),
            LeaderLocation::Unknown => Ok(Err(ChangeFailure::NotLeader)),
            LeaderLocation::Remote { member, node } => {
                let body = MembershipRequest { to: member, change }.to_body();
                let reply = self.call(member, node, PeerCall::Members, body).await?;
                let response = MembershipResponse::from_body(&reply);
                let response = response.map_err(|error| PeerError::Unreachable(error.to_string()))?;
                Ok(response.error.map_or(Ok(()), Err))
            }
        }
    }

    pub(crate) async fn handle_read_index(&self, body: &Bytes) -> Result<Bytes, PeerError> {
        let request = ReadIndexRequest::from_body(body).map_err(|error| PeerError::Rejected(error.to_string()))?;
        self.raft.check_target(request.to)?;
        let response = match tokio::time::timeout(self.timeout, self.raft.read_index()).await {
            Ok(Ok(index)) => ReadIndexResponse::Index(index),
            Ok(Err(ReadIndexError::NotLeader)) => ReadIndexResponse::NotLeader,
            Ok(Err(error)) => ReadIndexResponse::Unavailable(error.to_string()),
            Err(_) => ReadIndexResponse::Unavailable(format!("no quorum within {:?}", self.timeout)),
        };
        Ok(response.to_body())
    }

    pub(crate) async fn handle_membership_change(&self, body: &Bytes) -> Result<Bytes, PeerError> {
        let request = MembershipRequest::from_body(body).map_err(|error| PeerError::Rejected(error.to_string()))?;
        self.raft.check_target(request.to)?;
        let change = self.raft.change_members(request.change, self.timeout / 2);
        let failure = match tokio::time::timeout(self.timeout, change).await {
            Ok(result) => result.err(),
            Err(_) => return Err(PeerError::Unreachable(format!("no quorum within {:?}", self.timeout))),
        };
        Ok(MembershipResponse { error: failure }.to_body())
    }
}

/// Exponential backoff between attempts, cut short by a leadership change.
#[derive(Debug)]
pub(crate) struct LeaderBackoff {
    leadership: Receiver<Leadership>,
    entropy: Arc<dyn Entropy>,
    delays: Backoff,
}

impl LeaderBackoff {
    pub(crate) fn new(client: &LeaderClient) -> Self {
        let mut leadership = client.raft.leadership();
        leadership.mark_seen();
        Self { leadership, entropy: client.entropy.clone(), delays: Backoff::new(BACKOFF_MIN, BACKOFF_MAX) }
    }

    /// Waits for the backoff and then until a leader is known. Returns `None` if Raft has stopped.
    pub(crate) async fn wait(&mut self) -> Option<()> {
        let wait = self.delays.next_with_jitter(self.entropy.next_u64());
        match tokio::time::timeout(wait, self.leadership.changed()).await {
            Ok(Ok(())) | Err(_) => {}
            Ok(Err(_)) => return None,
        }
        self.leadership.wait_for(|known| known.leader.is_some()).await.ok()?;
        Some(())
    }
}
