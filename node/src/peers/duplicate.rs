//! Prevents a copy of a running node, such as a cloned VM, from starting.
//!
//! Gossip would take the copy for a restart at a new address. The cluster would then send the node's chunks and log entries to
//! the copy, and lose them when the copy is deleted. A refusal is recorded in the state directory, because otherwise a supervisor
//! that keeps restarting the copy would succeed while the original is briefly down.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use cairn_cluster::Pool;
use cairn_core::NodeId;
use futures::future::join_all;

use crate::config::key_files;
use crate::environment::Environment;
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

impl AlreadyRunning {
    /// Makes [`require_not_refused`] fail until an operator deletes the file.
    pub(crate) fn record(&self, env: &Environment) {
        let Some(dir) = &env.state_dir else { return };
        let path = dir.join(marker_name(self.node));
        // The state directory may not exist yet, because a node normally creates it only after it has joined.
        let written = key_files::create_directory(dir, 0o700)
            .and_then(|()| env.files.create(&path)?.sync_data())
            .and_then(|()| env.files.sync_dir(dir));
        if let Err(error) = written {
            tracing::error!(%error, path = %path.display(), "cannot record the refusal; do not start this node again");
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "at an earlier start, this node was already running at another address. If this machine is the original, stop the copy \
     permanently, delete {}, and start again. See \"A clone of a running node\" in docs/reliability.md",
    marker.display()
)]
pub struct RefusedEarlier {
    marker: PathBuf,
}

fn marker_name(node: NodeId) -> String {
    format!("duplicate-{node}")
}

pub(crate) fn require_not_refused(env: &Environment, node: NodeId) -> anyhow::Result<()> {
    let Some(dir) = &env.state_dir else { return Ok(()) };
    let marker = dir.join(marker_name(node));
    match env.files.open_read_only(&marker) {
        Ok(_) => Err(RefusedEarlier { marker }.into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot check for {}", marker.display())),
    }
}

/// Fails if `node` is already running at one of the seeds, or at an address that a seed knows for it. Call it before this process
/// listens. `pool` must have a temporary id, because a node refuses connections from its own id.
pub(super) async fn check(pool: &Pool, node: NodeId, seeds: BTreeSet<SocketAddr>) -> Result<(), AlreadyRunning> {
    let mut lists = known_nodes(pool, &seeds).await;
    let entries = lists.iter().flatten().filter(|known| known.node == node && known.alive);
    let addresses: BTreeSet<SocketAddr> = entries.filter_map(|known| known.address.parse().ok()).collect();
    lists.extend(known_nodes(pool, &(&addresses - &seeds)).await);
    // Trust only each list's first entry, which is the responder itself. The rest is gossip, which lags behind a restart.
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
