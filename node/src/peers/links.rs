//! Asks a node which others it can reach. Gossip hides a broken link, because it relays heartbeats.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_cluster::service::{Declined, Reply, ServiceError};
use cairn_cluster::{Call, CallError, Class, Pool, ServiceId};
use cairn_core::NodeId;
use futures::future::join_all;

use crate::peers::rpc::PROBE_LINKS;

const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
const REPORT_TIMEOUT: Duration = Duration::from_millis(2500);
const NODES_MAX: usize = 1024;

/// In a larger cluster, [`broken`] checks only the links of the voters, because the number of pairs grows quadratically.
const ALL_PAIRS_NODES_MAX: usize = 32;

/// Whether `peer` confirms that it reaches each of the `nodes` that this node reaches.
pub(crate) async fn reaches_as_many(pool: &Pool, peer: NodeId, nodes: BTreeSet<NodeId>) -> bool {
    let ours = reachable(pool, nodes).await;
    reachable_from(pool, peer, &ours).await == Some(ours)
}

/// The pairs of nodes that are both running, and of which one cannot reach the other. The lower id is first.
pub(crate) async fn broken(
    pool: &Pool,
    nodes: &BTreeSet<NodeId>,
    voters: &BTreeSet<NodeId>,
) -> BTreeSet<(NodeId, NodeId)> {
    let voters = &(voters & nodes);
    let reports = nodes.iter().map(|&node| async move {
        let asked = if nodes.len() <= ALL_PAIRS_NODES_MAX || voters.contains(&node) { nodes } else { voters };
        Some((node, asked, reachable_from(pool, node, asked).await?))
    });
    let reports: Vec<_> = join_all(reports).await.into_iter().flatten().collect();
    let running: BTreeSet<NodeId> =
        reports.iter().flat_map(|(node, _, reached)| reached.iter().chain([node])).copied().collect();
    let mut links = BTreeSet::new();
    for (node, asked, reached) in &reports {
        let missed = asked.iter().take(NODES_MAX).filter(|other| running.contains(other) && !reached.contains(other));
        links.extend(missed.map(|other| (*node.min(other), *node.max(other))));
    }
    links
}

/// `None` if `peer` does not respond.
async fn reachable_from(pool: &Pool, peer: NodeId, nodes: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
    if peer == pool.node() {
        return Some(reachable(pool, nodes.clone()).await);
    }
    let call = Call::new(ServiceId::CONTROL, PROBE_LINKS, encode(nodes));
    let response = pool.call(peer, Class::Control, call, REPORT_TIMEOUT).await;
    let response =
        response.inspect_err(|error| tracing::debug!(%peer, %error, "cannot probe the links of a node")).ok()?;
    minicbor::decode(&response.head).ok()
}

pub(super) async fn handle(pool: &Pool, head: &[u8]) -> Result<Reply, ServiceError> {
    let nodes = minicbor::decode(head).map_err(|_| Declined::InvalidArguments)?;
    Ok(Reply::head(encode(&reachable(pool, nodes).await)))
}

async fn reachable(pool: &Pool, nodes: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let probes = nodes.into_iter().take(NODES_MAX).map(|node| async move {
        // Send a probe with an empty list as a cheap ping. Even a refusal shows that the link works.
        let call = Call::new(ServiceId::CONTROL, PROBE_LINKS, encode(&BTreeSet::new()));
        let responds = node == pool.node()
            || matches!(
                pool.call(node, Class::Control, call, PROBE_TIMEOUT).await,
                Ok(_) | Err(CallError::Declined(..))
            );
        responds.then_some(node)
    });
    join_all(probes).await.into_iter().flatten().collect()
}

fn encode(nodes: &BTreeSet<NodeId>) -> Vec<u8> {
    minicbor::to_vec(nodes).expect("encoding to memory cannot fail")
}
