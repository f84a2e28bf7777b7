//! Probes other nodes directly, to learn which of them respond now.
//!
//! Gossip is not enough: it reports a node as alive for seconds after it has died, and indefinitely if it is in a restart loop.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_admin_api::api::node::{Liveness, Node};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_cluster::handshake::HandshakeRejection;
use cairn_cluster::{CallError, Target};
use cairn_core::{DriveId, NodeId};
use cairn_metadata::MetadataStatus;
use futures::future::join_all;

use crate::drives::report::StorageReport;
use crate::peers::node_info::{self, NodeInfoResponse};
use crate::peers::view::ClusterView;

/// How long a node has to respond. Short enough for a report within three seconds.
const TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    #[error("{0}")]
    Unreachable(String),
    /// A node with a different id responds at its address.
    #[error("its address now belongs to node {0}")]
    Replaced(NodeId),
    /// The node responds, but cannot vote.
    #[error("it responds, but has no usable log")]
    NoLog,
    #[error("it has diverged: {0}")]
    Diverged(String),
    #[error("it has halted, because applying log entry {0} panicked")]
    Halted(u64),
    #[error("it runs as a storage-only node, which does not vote: start it with its previous roles")]
    StorageOnly,
}

impl From<CallError> for ProbeError {
    fn from(error: CallError) -> Self {
        Self::Unreachable(match error {
            CallError::Rejected(_, HandshakeRejection::WrongNode(other)) => return Self::Replaced(other),
            CallError::Rejected(_, rejection) => rejection.to_string(),
            CallError::Unreachable(_, cause) => cause.to_string(),
            CallError::ConnectionLost(_, reason) => reason.to_string(),
            CallError::BackingOff(..) => "the last connection attempt failed".to_owned(),
            CallError::TimedOut(..) | CallError::PoolExhausted(_) => "the request timed out".to_owned(),
            CallError::UnknownAddress(_) => "it has sent no heartbeat since the reporting node started".to_owned(),
            error @ (CallError::Declined(..) | CallError::TooLong(_)) => error.to_string(),
        })
    }
}

#[derive(Debug, Default)]
pub struct Probes(BTreeMap<NodeId, Result<NodeInfoResponse, ProbeError>>);

impl Probes {
    pub async fn of_alive(cluster: Option<&ClusterView>) -> Self {
        let Some(cluster) = cluster else { return Self::default() };
        let members = cluster.members.borrow().clone();
        let probes =
            members.with_liveness(cairn_cluster::Liveness::Alive).map(|member| probe(cluster, member.node, None));
        Self(join_all(probes).await.into_iter().collect())
    }

    /// Probes these nodes, at their last known address if gossip does not call them alive.
    pub async fn of(cluster: &ClusterView, nodes: &[Node]) -> Self {
        let probes = nodes.iter().filter_map(|node| {
            let id = node.id.parse().ok().filter(|id| *id != cluster.local.node)?;
            let address = node.address.as_ref().filter(|_| !node.is_alive()).and_then(|address| address.parse().ok());
            Some(probe(cluster, id, address))
        });
        Self(join_all(probes).await.into_iter().collect())
    }

    pub fn storage_reports(&self) -> impl Iterator<Item = &StorageReport> {
        self.0.values().flatten().filter_map(|response| response.storage.as_ref())
    }

    /// The result for a node; `None` if it was not probed.
    pub fn get(&self, node: &Node) -> Option<&Result<NodeInfoResponse, ProbeError>> {
        self.0.get(&node.id.parse().ok()?)
    }

    /// A description of each divergence, by node id. It comes from the diverged node itself, or else from the leader.
    pub fn diverged(&self, local: &MetadataStatus) -> BTreeMap<String, String> {
        let mut differing = local.diverged_nodes();
        differing.extend(self.0.values().flatten().flat_map(|response| &response.diverged_nodes));
        let differing = differing.into_iter().map(|node| (node, "its metadata differs from the leader's".to_owned()));
        let stopped = self.0.iter().filter_map(|(node, probe)| Some((*node, probe.as_ref().ok()?.diverged.clone()?)));
        differing.chain(stopped).map(|(node, seen)| (node.to_string(), seen)).collect()
    }

    /// Records which nodes have diverged or halted, and which have an error in their metadata store.
    pub fn record_divergence(&self, local: &MetadataStatus, nodes: &mut [Node]) {
        let mut diverged = self.diverged(local);
        for node in nodes {
            node.diverged = diverged.remove(&node.id);
            node.halted_at = self.get(node).and_then(|probe| probe.as_ref().ok()?.halted_at);
            let remote = || self.get(node)?.as_ref().ok()?.metadata_error.clone();
            node.metadata_error = if node.member == Some(local.voter) { local.run_error.clone() } else { remote() };
        }
    }

    /// Why a node cannot be part of a quorum; `None` if it can, or was not probed.
    pub fn down_reason(&self, node: &Node) -> Option<ProbeError> {
        match self.get(node)? {
            Ok(_) if node.storage_only => Some(ProbeError::StorageOnly),
            Ok(NodeInfoResponse { diverged: Some(seen), .. }) => Some(ProbeError::Diverged(seen.clone())),
            Ok(NodeInfoResponse { halted_at: Some(index), .. }) => Some(ProbeError::Halted(*index)),
            Ok(response) => response.without_log.then_some(ProbeError::NoLog),
            Err(error) => Some(error.clone()),
        }
    }

    /// Corrects the liveness of the nodes, and adds the damage that they report.
    pub fn apply(&self, status: &mut ClusterStatus) {
        for node in &mut status.nodes {
            let liveness = match self.get(node) {
                Some(Ok(response)) if !response.ready => Liveness::NotReady,
                Some(Err(_)) if node.is_alive() => Liveness::Unreachable,
                _ => continue,
            };
            node.liveness = liveness;
        }
        for (id, damaged) in self.0.values().flatten().flat_map(|response| &response.damaged) {
            record_damage(status, *id, *damaged);
        }
    }
}

fn record_damage(status: &mut ClusterStatus, drive: DriveId, count: u64) {
    let id = drive.to_string();
    if let Some(drive) = status.drives.iter_mut().find(|drive| drive.id == id) {
        drive.damaged_chunks = count;
    }
}

async fn probe(
    cluster: &ClusterView,
    node: NodeId,
    address: Option<SocketAddr>,
) -> (NodeId, Result<NodeInfoResponse, ProbeError>) {
    let target = address.map_or(Target::Node(node), Target::Address);
    let result = match node_info::request_with_timeout(&cluster.pool, target, TIMEOUT).await {
        // A node lists itself first.
        Ok(response) => match response.nodes.first().map(|first| first.node) {
            Some(other) if other != node => Err(ProbeError::Replaced(other)),
            _ => Ok(response),
        },
        Err(error) => Err(error.into()),
    };
    (node, result)
}
