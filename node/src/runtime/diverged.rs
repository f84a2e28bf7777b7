//! Holds a node whose metadata has diverged at the beginning of its start (ADR 0100).
//!
//! The node opens no log and serves no client. It stays in gossip, so that its chunks remain readable and every node can name it.

use cairn_admin_api::api::node::DIVERGED_REMEDY;

use crate::drives::locked::LockedDrives;
use crate::drives::log_markers::LogMarker;
use crate::peers::PeerNetwork;
use crate::runtime::startup::{Phase, Startup};
use crate::terminal;

/// Returns whether an operator has allowed the node to delete the log of this member. If the member has diverged and none has, waits
/// until the cluster is recovered, and then fails with `NewerGeneration`.
pub(super) async fn hold(
    locked: &LockedDrives,
    member: u64,
    peers: &PeerNetwork,
    startup: &Startup,
) -> anyhow::Result<bool> {
    if LogMarker::Rejoin.read(locked, member)?.is_some() {
        return Ok(true);
    }
    let Some(index) = LogMarker::Diverged.read(locked, member)? else { return Ok(false) };
    let seen = format!("its metadata differs from the cluster's at log index {index}");
    terminal::notice(format_args!(
        "this node has diverged: {seen}. It serves no requests, because it would return other objects than the other nodes. If \
         those were restored from snapshots, its log may be the only copy of some writes. {DIVERGED_REMEDY}"
    ));
    peers.node_info.set_diverged(seen);
    peers.recovery.set_without_log();
    startup.enter(Phase::Diverged);
    Err(peers.recovery.superseded().await.into())
}
