//! The steps of a start that deal with drives that were restored from a snapshot (`docs/design/cluster.md#members-and-voters`).
//!
//! A node that has diverged opens no log and serves no client. It stays in gossip, so that its chunks remain readable and every node can name it.

use std::net::SocketAddr;
use std::time::Duration;

use cairn_admin_api::api::node::DIVERGED_REMEDY;
use cairn_cluster::Target;
use cairn_metadata::{MetadataNode, NodeFailure};
use futures::future::join_all;

use crate::drives::locked::LockedDrives;
use crate::drives::raft_identity::RaftIdentity;
use crate::peers::recovery::NewerGeneration;
use crate::peers::{PeerNetwork, node_info, recovery};
use crate::start::member::RETRY_INTERVAL;
use crate::start::phase::{Phase, Startup};
use crate::terminal;

/// Short, because every start waits this long if a peer hangs.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) const FORGOTTEN_STARTS: &str =
    "the other nodes know a later start of this node than its drives do, so these were restored from a snapshot";

/// Returns false if a peer has seen a higher start counter for this node than its drives record, as happens after a restore from
/// a snapshot. Gossip would ignore the node, so the counter is raised, and the caller must start over.
pub(super) async fn check_start_counter(
    locked: &LockedDrives,
    identity: &mut RaftIdentity,
    peers: &PeerNetwork,
) -> anyhow::Result<bool> {
    let ask = |address: SocketAddr| node_info::request_with_timeout(&peers.pool, address.into(), PEER_TIMEOUT);
    let responses = join_all(peers.addresses().into_iter().map(ask)).await;
    let known = responses.iter().flatten().flat_map(|response| &response.nodes);
    let highest = known.filter(|known| known.node == locked.node()).filter_map(|known| known.starts).max().unwrap_or(0);
    if highest <= identity.record().starts {
        return Ok(true);
    }
    identity.raise_starts(locked, highest)?;
    terminal::notice(format_args!("{FORGOTTEN_STARTS}; restarting"));
    Ok(false)
}

/// Compares a removed member's metadata with that of the ready nodes, retrying until one responds. Fails with
/// [`NodeFailure::Diverged`] if any differs.
pub(super) async fn compare_with_cluster(removed: &MetadataNode, peers: &PeerNetwork) -> Result<(), NodeFailure> {
    let compare = async |address: SocketAddr| {
        anyhow::ensure!(node_info::request(&peers.pool, address).await?.ready, "it is not ready");
        let (node, state) = recovery::request_state(&peers.pool, Target::Address(address)).await?;
        let Some(copy) = state.log.copy() else { anyhow::bail!("it has no log") };
        anyhow::Ok(removed.stop_if_different(copy.member, node).await?)
    };
    loop {
        let answers = join_all(peers.addresses().into_iter().map(&compare)).await;
        if let Some(cause @ NodeFailure::Diverged { .. }) = removed.status().failure {
            return Err(cause);
        }
        if answers.iter().any(Result::is_ok) {
            return Ok(());
        }
        tracing::debug!(?answers, "cannot compare this node's history with the cluster's yet");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Keeps a member that has diverged at `index` in gossip, until the cluster is recovered or the process ends.
pub(super) async fn wait_for_operator(index: u64, peers: &PeerNetwork, startup: &Startup) -> NewerGeneration {
    let seen = format!("its metadata differs from the cluster's at log index {index}");
    terminal::notice(format_args!(
        "this node has diverged: {seen}. It serves no requests, because it would return other objects than the other nodes. If \
         those were restored from snapshots, its log may be the only copy of some writes. {DIVERGED_REMEDY}"
    ));
    peers.node_info.set_diverged(seen);
    peers.recovery.set_inactive_log(recovery::InactiveLog::Withheld);
    peers.recovery.set_without_log();
    startup.enter(Phase::Diverged);
    peers.recovery.superseded().await
}
