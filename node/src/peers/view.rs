//! The local node's view of the cluster.

use std::sync::Arc;

use cairn_cluster::{ListenerMeter, Members, Pool, Profile};
use cairn_core::{NodeId, follow};

use crate::peers::secret_manager::Doorkeeper;

/// The local node, its peers and the connections to them.
#[derive(Debug, Clone)]
pub struct Outlook {
    pub me: Me,
    /// What this node announces in gossip.
    pub profile: Profile,
    /// The other nodes and their liveness.
    pub members: follow::Receiver<Arc<Members>>,
    /// Connections to the other nodes.
    pub pool: Arc<Pool>,
    /// The secrets that authenticate peers.
    pub doorkeeper: Arc<Doorkeeper>,
    /// Counts the requests received from peers.
    pub answered: ListenerMeter,
}

/// The local node's Raft identity. Gossip reports only the other nodes.
#[derive(Debug, Clone, Copy)]
pub struct Me {
    pub node: NodeId,
    /// Its Raft member id.
    pub member: u64,
    /// Whether it has the metadata role and can be promoted to voter.
    pub may_vote: bool,
}
