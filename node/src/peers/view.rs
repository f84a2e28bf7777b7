//! The local node's view of the cluster.

use std::sync::Arc;

use cairn_cluster::{ListenerMetrics, Members, NodeInfo, Pool};
use cairn_core::{NodeId, watch};

use crate::peers::secret_manager::PeerSecretManager;

/// The local node, its peers and the connections to them.
#[derive(Debug, Clone)]
pub struct ClusterView {
    pub local: LocalNode,
    /// What this node announces in gossip.
    pub info: NodeInfo,
    /// The other nodes and their liveness.
    pub members: watch::Receiver<Arc<Members>>,
    /// Connections to the other nodes.
    pub pool: Arc<Pool>,
    /// The secrets that authenticate peers.
    pub peer_secrets: Arc<PeerSecretManager>,
    /// Counts the requests received from peers.
    pub listener_meter: ListenerMetrics,
}

/// The local node's Raft identity. Gossip reports only the other nodes.
#[derive(Debug, Clone, Copy)]
pub struct LocalNode {
    pub node: NodeId,
    /// Its Raft member id.
    pub member: u64,
    /// Whether it has the metadata role and can be promoted to voter.
    pub may_vote: bool,
}
