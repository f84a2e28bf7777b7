//! Prevents a copy of a running node, such as a cloned VM, from starting.
//!
//! Gossip would take the copy for a restart at a new address. The cluster would move its chunks and its vote there, and lose them
//! when the copy is deleted.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_cluster::Pool;
use cairn_core::NodeId;
use futures::future::join_all;

use crate::peers::node_info::{self, KnownNode};

/// Short, because every start waits this long if a peer hangs.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
#[error(
    "node {node} is already running at {address}, so one of the two machines has copies of the other's drives. The running one \
     receives the node's new data: do not erase either until you know which is the copy. See \"A clone of a running node\" in \
     docs/reliability.md"
)]
pub struct AlreadyRunning {
    node: NodeId,
    address: String,
}

/// Looks for `node` at the seeds, and at the addresses that they know for it. Call it before this process listens. The pool
/// needs a temporary id, because a node refuses connections from its own.
pub(super) async fn check(pool: &Pool, node: NodeId, seeds: BTreeSet<SocketAddr>) -> Result<(), AlreadyRunning> {
    let mut lists = known_nodes(pool, &seeds).await;
    let entries = lists.iter().flatten().filter(|known| known.node == node && known.alive);
    let addresses: BTreeSet<SocketAddr> = entries.filter_map(|known| known.address.parse().ok()).collect();
    lists.extend(known_nodes(pool, &(&addresses - &seeds)).await);
    // A node lists itself first. Other entries prove nothing, because gossip lags behind a restart.
    match lists.iter().filter_map(|list| list.first()).find(|responder| responder.node == node) {
        Some(original) => Err(AlreadyRunning { node, address: original.address.clone() }),
        None => Ok(()),
    }
}

async fn known_nodes(pool: &Pool, addresses: &BTreeSet<SocketAddr>) -> Vec<Vec<KnownNode>> {
    let request = |address: SocketAddr| node_info::request_with_timeout(pool, address.into(), TIMEOUT);
    let responses = join_all(addresses.iter().copied().map(request)).await;
    responses.into_iter().flatten().map(|response| response.nodes).collect()
}
