//! Asks a node which others it can reach. Gossip hides a broken link, because it relays heartbeats.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_cluster::service::{Declined, Reply, ServiceError};
use cairn_cluster::{Call, Class, Pool, ServiceId};
use cairn_core::NodeId;
use futures::future::join_all;

use crate::peers::node_info;
use crate::peers::rpc::PROBE_LINKS;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const NODES_MAX: usize = 1024;

/// Whether `peer` confirms that it reaches each of the `nodes` that this node reaches.
pub(crate) async fn reaches_as_many(pool: &Pool, peer: NodeId, nodes: BTreeSet<NodeId>) -> bool {
    let ours = reachable(pool, nodes).await;
    let call = Call::new(ServiceId::CONTROL, PROBE_LINKS, encode(&ours));
    let response = pool.call(peer, Class::Control, call, 2 * PROBE_TIMEOUT).await;
    response.is_ok_and(|response| minicbor::decode(&response.head).ok() == Some(ours))
}

pub(super) async fn handle(pool: &Pool, head: &[u8]) -> Result<Reply, ServiceError> {
    let nodes = minicbor::decode(head).map_err(|_| Declined::InvalidArguments)?;
    Ok(Reply::head(encode(&reachable(pool, nodes).await)))
}

async fn reachable(pool: &Pool, nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let probes = nodes.into_iter().take(NODES_MAX).map(|node| async move {
        (node == pool.node() || node_info::request_with_timeout(pool, node.into(), PROBE_TIMEOUT).await.is_ok())
            .then_some(node)
    });
    join_all(probes).await.into_iter().flatten().collect()
}

fn encode(nodes: &BTreeSet<NodeId>) -> Vec<u8> {
    minicbor::to_vec(nodes).expect("encoding to memory cannot fail")
}
