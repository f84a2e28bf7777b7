//! The interface of RPC services. Services and their methods are identified by number.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::NodeId;
use futures::future::BoxFuture;

use crate::class::Class;
use crate::message::Payload;

/// Identifies a service. The numbers are stable across releases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceId(pub u8);

impl ServiceId {
    /// Remote drive access; see `chunks.rs`.
    pub const CHUNKS: Self = Self(1);
    pub const RAFT: Self = Self(2);
    /// Gossip or heartbeats; see `membership.rs`.
    pub const MEMBERSHIP: Self = Self(3);
    /// Other requests between nodes: joining, forwarded proposals and status.
    pub const CONTROL: Self = Self(4);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Method(pub u8);

/// An incoming request. The sender was authenticated by the handshake.
#[derive(Debug)]
pub struct Request {
    pub from: NodeId,
    pub class: Class,
    pub method: Method,
    /// The time until the caller's deadline, after which the handler's future is dropped.
    pub timeout: Duration,
    /// The encoded arguments, covered by the MAC.
    pub head: Bytes,
    pub body: Payload,
}

#[derive(Debug)]
pub struct Reply {
    /// The encoded result, covered by the MAC.
    pub head: Bytes,
    pub body: Payload,
}

impl Reply {
    pub fn head(head: impl Into<Bytes>) -> Self {
        Self { head: head.into(), body: Payload::empty() }
    }
}

/// Why a request was not executed. It is safe to retry, later or on another node. A service reports its own errors
/// within its replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[repr(u8)]
pub enum Declined {
    #[error("the node does not run this service")]
    NoService = 1,
    /// The node runs an older release.
    #[error("the method is not supported")]
    NoMethod = 2,
    /// A bug in the caller, or the node runs an older release.
    #[error("invalid arguments")]
    InvalidArguments = 3,
    #[error("the node is busy")]
    Busy = 4,
    /// The node is starting or stopping.
    #[error("the node is not ready")]
    NotReady = 5,
}

impl Declined {
    /// The inverse of `as u8`. An unknown status from a later release maps to `NotReady`.
    pub(crate) const fn from_status(status: u8) -> Option<Self> {
        match status {
            0 => None,
            1 => Some(Self::NoService),
            2 => Some(Self::NoMethod),
            3 => Some(Self::InvalidArguments),
            4 => Some(Self::Busy),
            _ => Some(Self::NotReady),
        }
    }
}

/// Why a service produced no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// The reason is sent to the caller.
    #[error(transparent)]
    Declined(#[from] Declined),
    /// The request was corrupted in transit. The connection is closed, and the caller sees an unknown outcome.
    #[error("corrupt request: {0}")]
    Corrupt(&'static str),
}

/// Handles requests from other nodes.
///
/// The future is dropped if the caller disconnects or times out. Work that must not be cancelled has to run in its own
/// task.
pub trait Service: Send + Sync + fmt::Debug + 'static {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>>;
}

/// The services of one process, fixed before the listener starts. A service that is not ready declines requests.
#[derive(Debug, Clone, Default)]
pub struct Services(BTreeMap<ServiceId, Arc<dyn Service>>);

impl Services {
    #[must_use]
    pub fn with(mut self, id: ServiceId, service: Arc<dyn Service>) -> Self {
        let before = self.0.insert(id, service);
        assert!(before.is_none(), "duplicate service id {}", id.0);
        self
    }

    pub(crate) fn get(&self, id: ServiceId) -> Result<&dyn Service, Declined> {
        self.0.get(&id).map(|service| &**service).ok_or(Declined::NoService)
    }
}
