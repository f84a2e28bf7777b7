//! The types of a remote procedure call: target, request, response and error.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::NodeId;
use cairn_core::bulk::SizeClass;

use crate::handshake::{HandshakeError, HandshakeRejection};
use crate::message::Payload;
use crate::outbound::TooLong;
use crate::service::{Declined, Method, ServiceId};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// A node, at its most recently set address.
    Node(NodeId),
    /// Any node of this cluster at the given address. Used for joining and for gossip.
    Address(SocketAddr),
}

impl From<NodeId> for Target {
    fn from(node: NodeId) -> Self {
        Self::Node(node)
    }
}

impl From<SocketAddr> for Target {
    fn from(address: SocketAddr) -> Self {
        Self::Address(address)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node {node}"),
            Self::Address(address) => write!(f, "the node at {address}"),
        }
    }
}

#[derive(Debug)]
pub struct Call {
    pub service: ServiceId,
    pub method: Method,
    /// The encoded arguments.
    pub head: Bytes,
    pub body: Payload,
    /// How much data a bulk call moves, in either direction. The default suits a call that may take long.
    pub size: SizeClass,
}

impl Call {
    pub fn new(service: ServiceId, method: Method, head: impl Into<Bytes>) -> Self {
        Self { service, method, head: head.into(), body: Payload::empty(), size: SizeClass::Large }
    }

    #[must_use]
    pub fn with_body(mut self, body: Payload) -> Self {
        self.body = body;
        self
    }
}

#[derive(Debug)]
pub struct CallResponse {
    /// The authenticated sender.
    pub from: NodeId,
    pub head: Bytes,
    pub body: Payload,
}

/// Why a call failed. Only `ConnectionLost` and `TimedOut` leave the outcome unknown; in all other cases the peer did
/// not execute the call. See [`Self::may_have_happened`].
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    #[error("no address is known for {0}")]
    UnknownAddress(Target),
    #[error("{0} is unreachable: {1}")]
    Unreachable(Target, ConnectError),
    /// A recent connection attempt failed. The next one is allowed after the given duration.
    #[error("{0} is unreachable: a recent connection attempt failed")]
    BackingOff(Target, Duration),
    #[error("{0} rejected the connection: {1}")]
    Rejected(Target, HandshakeRejection),
    #[error("{0} declined the request: {1}")]
    Declined(Target, Declined),
    /// No connection of the class became free before the deadline.
    #[error("all connections to {0} are in use")]
    PoolExhausted(Target),
    /// The request exceeds a size limit, which is a bug in the caller.
    #[error(transparent)]
    TooLong(#[from] TooLong),
    #[error("connection to {0} lost: {1}")]
    ConnectionLost(Target, Arc<str>),
    #[error("{0} did not respond within {1:?}")]
    TimedOut(Target, Duration),
}

/// Why no connection to a peer could be used.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ConnectError {
    /// The peer closed the connection silently during the handshake, as it does if it has another secret.
    #[error("{}", HandshakeError::Closed)]
    ClosedInHandshake,
    /// The peer speaks TLS, but one side did not accept the other, usually because of its certificate.
    #[error("{0}")]
    Tls(Arc<str>),
    #[error("{0}")]
    Other(Arc<str>),
}

impl From<std::io::Error> for ConnectError {
    fn from(error: std::io::Error) -> Self {
        use rustls::Error::{AlertReceived, InvalidCertificate, NoCertificatesPresented};
        match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
            Some(InvalidCertificate(_) | NoCertificatesPresented | AlertReceived(_)) => {
                Self::Tls(error.to_string().into())
            }
            _ => Self::Other(error.to_string().into()),
        }
    }
}

impl CallError {
    /// Whether the peer may have executed the call although no response arrived.
    pub const fn may_have_happened(&self) -> bool {
        matches!(self, Self::ConnectionLost(..) | Self::TimedOut(..))
    }
}
