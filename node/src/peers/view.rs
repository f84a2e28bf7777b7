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

impl cairn_events::NodeRoles for ClusterView {
    /// True for the nodes that serve S3, and for all if none does.
    fn may_transfer(&self, node: NodeId) -> bool {
        let members = self.members.borrow().clone();
        let info = if node == self.local.node {
            Some(&self.info)
        } else {
            members.0.get(&node).and_then(|it| it.info.as_ref())
        };
        let mut all = members.0.values().filter_map(|member| member.info.as_ref()).chain([&self.info]);
        info.is_none_or(|info| info.s3.is_some()) || all.all(|info| info.s3.is_none())
    }
}

/// The local node's Raft identity. Gossip reports only the other nodes.
#[derive(Debug, Clone, Copy)]
pub struct LocalNode {
    pub node: NodeId,
    pub member: u64,
    /// Whether it has the metadata role and can be promoted to voter.
    pub may_vote: bool,
}
