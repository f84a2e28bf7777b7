//! This node's view of which nodes are alive.
//!
//! Membership is only a hint (invariant 6). It may cause a gateway to avoid a drive or the repair leader to propose a
//! log entry, but it decides nothing by itself.
//!
//! ```text
//! heartbeats --> FailureDetector (pure): alive, suspect, dead --> watch channel --> subscribers
//! ```
//!
//! There are two implementations: [`gossip`], based on chitchat, for production, and [`heartbeats`], all-to-all and
//! deterministic, for simulation. Both use authenticated connections, so only nodes with the cluster secret can become
//! members. Only the monotonic clock is used.

pub mod failure_detector;
pub mod gossip;
pub mod heartbeats;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use cairn_core::{DriveId, MonotonicTime, NodeId, watch};
use minicbor::{Decode, Encode};

pub use failure_detector::{DetectorConfig, FailureDetector};

/// The size limit of an encoded [`NodeInfo`]. A gossip message carries a few dozen of them.
pub const NODE_INFO_BYTES_MAX: usize = 4096;

pub const ZONE_BYTES_MAX: usize = 64;

/// The node info exceeds its size limit and was not announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("node info of {bytes} bytes exceeds the limit of {NODE_INFO_BYTES_MAX} bytes")]
pub struct NodeInfoTooLong {
    pub bytes: usize,
}

/// The information that a node publishes about itself.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NodeInfo {
    #[n(0)]
    #[cbor(with = "text")]
    pub address: SocketAddr,
    /// The S3 address, if the node serves S3.
    #[n(1)]
    #[cbor(with = "optional_text")]
    pub s3: Option<SocketAddr>,
    #[n(2)]
    pub zone: String,
    #[n(3)]
    pub drives: Vec<DriveSummary>,
    /// The node's Raft member id, once it has one.
    #[n(4)]
    pub member: Option<u64>,
    #[n(5)]
    #[cbor(default)]
    pub may_vote: bool,
    /// Whether the S3 endpoint uses TLS.
    #[n(6)]
    #[cbor(default)]
    pub tls: bool,
    /// Whether the node is still opening its drives, and serves nothing yet.
    #[n(7)]
    #[cbor(default)]
    pub loading: bool,
    /// Whether the node only stores chunks: it has no log, no rows and no gateway.
    #[n(8)]
    #[cbor(default)]
    pub storage_only: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct DriveSummary {
    #[n(0)]
    pub drive: DriveId,
    #[n(1)]
    pub writable: bool,
    /// Free space in the drive's filesystem.
    #[n(2)]
    pub available_bytes: u64,
}

impl NodeInfo {
    pub fn at(address: SocketAddr) -> Self {
        Self {
            address,
            s3: None,
            zone: String::new(),
            drives: Vec::new(),
            member: None,
            may_vote: false,
            tls: false,
            loading: false,
            storage_only: false,
        }
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, NodeInfoTooLong> {
        let bytes = minicbor::to_vec(self).expect("encoding into memory does not fail");
        if bytes.len() > NODE_INFO_BYTES_MAX || self.zone.len() > ZONE_BYTES_MAX {
            return Err(NodeInfoTooLong { bytes: bytes.len() });
        }
        Ok(bytes)
    }

    /// Returns `None` for an unknown encoding, such as that of a later release. The node is then listed without info.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > NODE_INFO_BYTES_MAX {
            return None;
        }
        minicbor::decode(bytes).ok()
    }
}

/// Encodes an address as text, which is compact and works for both IPv4 and IPv6.
mod text {
    use std::net::SocketAddr;

    pub(super) fn encode<C, W: minicbor::encode::Write>(
        address: &SocketAddr,
        e: &mut minicbor::Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.str(&address.to_string())?.ok()
    }

    pub(super) fn decode<C>(d: &mut minicbor::Decoder<'_>, _: &mut C) -> Result<SocketAddr, minicbor::decode::Error> {
        d.str()?.parse().map_err(|_| minicbor::decode::Error::message("invalid address"))
    }
}

/// Like `text`, with null for `None`.
mod optional_text {
    use std::net::SocketAddr;

    pub(super) fn encode<C, W: minicbor::encode::Write>(
        address: &Option<SocketAddr>,
        e: &mut minicbor::Encoder<W>,
        context: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        match address {
            Some(address) => super::text::encode(address, e, context),
            None => e.null()?.ok(),
        }
    }

    pub(super) fn decode<C>(
        d: &mut minicbor::Decoder<'_>,
        context: &mut C,
    ) -> Result<Option<SocketAddr>, minicbor::decode::Error> {
        if d.datatype()? == minicbor::data::Type::Null {
            d.null()?;
            return Ok(None);
        }
        super::text::decode(d, context).map(Some)
    }
}

/// The failure detector's assessment of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Liveness {
    /// Heartbeats arrive at the expected rate.
    Alive,
    /// Heartbeats are overdue, so reads and writes avoid the node. A newly discovered node starts in this state.
    Suspect,
    /// Suspect for longer than the grace period. The repair leader may propose to act on this.
    Dead,
}

impl fmt::Display for Liveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
        })
    }
}

/// Another node, as seen by this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    /// Increases each time the node starts.
    pub generation: u64,
    pub liveness: Liveness,
    /// When `liveness` last changed, on the local monotonic clock.
    pub since: MonotonicTime,
    /// When its heartbeats stopped. `None` while it is alive, or if this node has not seen it alive.
    pub silent_since: Option<MonotonicTime>,
    /// `None` until the node's info has been received, or if it could not be decoded.
    pub info: Option<NodeInfo>,
}

impl Member {
    pub fn is_storage_only(&self) -> bool {
        self.info.as_ref().is_some_and(|info| info.storage_only)
    }

    pub fn is_loading(&self) -> bool {
        self.info.as_ref().is_some_and(|info| info.loading)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Members(pub BTreeMap<NodeId, Member>);

impl Members {
    /// The liveness of a node. An unknown node counts as suspect.
    pub fn liveness(&self, node: NodeId) -> Liveness {
        self.0.get(&node).map_or(Liveness::Suspect, |member| member.liveness)
    }

    /// `false` for an unknown node.
    pub fn is_storage_only(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(Member::is_storage_only)
    }

    /// `false` for an unknown node.
    pub fn is_loading(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(Member::is_loading)
    }

    pub fn with_liveness(&self, liveness: Liveness) -> impl Iterator<Item = &Member> {
        self.0.values().filter(move |member| member.liveness == liveness)
    }
}

pub trait Membership: Send + Sync + fmt::Debug {
    /// The current view, which does not include the local node. Does not block.
    fn members(&self) -> Arc<Members>;

    fn watch(&self) -> watch::Receiver<Arc<Members>>;

    fn announce(&self, info: NodeInfo) -> Result<(), NodeInfoTooLong>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_info_round_trips_and_is_size_limited() {
        let mut info = NodeInfo::at("10.0.0.1:7000".parse().unwrap());
        assert_eq!(NodeInfo::decode(&info.encode().unwrap()), Some(info.clone()));
        info.s3 = Some("[::1]:9000".parse().unwrap());
        info.zone = "north".to_owned();
        (info.member, info.may_vote, info.tls, info.loading) = (Some(u64::MAX), true, true, true);
        let drive =
            |at| DriveSummary { drive: DriveId(u64::MAX - at), writable: at % 2 == 0, available_bytes: u64::MAX };
        info.drives = (0..64).map(drive).collect();
        let bytes = info.encode().unwrap();
        assert_eq!(NodeInfo::decode(&bytes), Some(info.clone()));
        assert_eq!(NodeInfo::decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(NodeInfo::decode(b"\x80 not one"), None);
        info.drives = (0..400).map(drive).collect();
        assert!(info.encode().is_err());
        info.drives.clear();
        info.zone = "z".repeat(ZONE_BYTES_MAX + 1);
        assert!(info.encode().is_err());
    }
}
