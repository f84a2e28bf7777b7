//! The local node's view of the cluster.

use std::sync::Arc;

use cairn_cluster::{ListenerMetrics, Members, NodeInfo, Pool};
use cairn_core::{NodeId, watch};

use crate::peers::secret_manager::PeerSecretManager;

/// The local node, its peers and the connections to them.
#[derive(Debug, Clone)]
pub struct ClusterView {
    pub local: LocalNode,
    pub info: NodeInfo,
    pub members: watch::Receiver<Arc<Members>>,
    pub pool: Arc<Pool>,
    pub peer_secrets: Arc<PeerSecretManager>,
    pub listener_metrics: ListenerMetrics,
}

/// The local node's Raft identity. Gossip reports only the other nodes.
#[derive(Debug, Clone, Copy)]
pub struct LocalNode {
    pub node: NodeId,
    pub member: u64,
    /// Whether it has the metadata role and can be promoted to voter.
    pub may_vote: bool,
}
