//! The transport to other nodes: an RPC that carries opaque bytes. The caller implements connections, authentication
//! and framing; tests use a simulated network.
//!
//! ```text
//! openraft, proposals, reads -> Peers::call(node, PeerCall, body) ~~~> MetadataNode::handle_rpc(PeerCall, body)
//! ```
//! The messages are specified in `docs/formats/raft-wire.md`.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::NodeId;
use futures::future::BoxFuture;

/// The RPC methods between metadata nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerCall {
    /// Replicates entries. May be large, must arrive in order, and completes when the entries are durable.
    Append,
    /// A leader's heartbeat. It must never queue behind entries: a late heartbeat causes an election, and reads wait
    /// for its responses.
    Heartbeat,
    Vote,
    /// A pre-vote request, which checks whether an election could succeed.
    PreVote,
    Transfer,
    /// Offers the leader's latest checkpoint as a snapshot, whose runs the receiver then fetches.
    Install,
    Propose,
    ReadIndex,
    /// Forwards a membership change to the leader.
    Members,
    Run,
    /// Probes a member for its supported version, clock and state hash.
    Probe,
    /// Asks a member for the hashes of its state and its log entry at an index.
    Compare,
}

impl PeerCall {
    pub const ALL: [Self; 12] = [
        Self::Append,
        Self::Heartbeat,
        Self::Vote,
        Self::PreVote,
        Self::Transfer,
        Self::Install,
        Self::Propose,
        Self::ReadIndex,
        Self::Members,
        Self::Run,
        Self::Probe,
        Self::Compare,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Heartbeat => "heartbeat",
            Self::Vote => "vote",
            Self::PreVote => "pre-vote",
            Self::Transfer => "transfer",
            Self::Install => "install",
            Self::Propose => "propose",
            Self::ReadIndex => "read-index",
            Self::Members => "members",
            Self::Run => "run",
            Self::Probe => "probe",
            Self::Compare => "compare",
        }
    }

    /// Parses a wire name. Returns `None` if this release does not know it.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|call| call.name() == name)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// No response arrived in time. The request may still take effect.
    #[error("no response: {0}")]
    Unreachable(String),
    /// The node rejected the request because it has another member id, has stopped, or cannot decode it. Nothing
    /// happened.
    #[error("rejected: {0}")]
    Rejected(String),
}

pub trait Peers: Debug + Send + Sync + 'static {
    /// Calls a node and waits up to `timeout` for its response. Both bodies are limited to
    /// [`BODY_BYTES_MAX`](crate::BODY_BYTES_MAX). If the future is dropped, the request may or may not be delivered.
    fn call(
        &self,
        to: NodeId,
        call: PeerCall,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>>;
}

/// The transport of a standalone node, on which every call fails.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoPeers;

impl Peers for NoPeers {
    fn call(&self, to: NodeId, _: PeerCall, _: Bytes, _: Duration) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        Box::pin(std::future::ready(Err(PeerError::Unreachable(format!("no route to node {to}")))))
    }
}
