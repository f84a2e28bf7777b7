//! The nodes in the status, and the state of the local log.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use cairn_admin_api::api::node::{self as api, Node, find_node};
use cairn_admin_api::api::status::{ExcludedDrive, MetadataRedundancy};
use cairn_cluster::{Liveness, NodeInfo};
use cairn_core::NodeId;
use cairn_metadata::{Client, MemberStatus, MetadataNode, MetadataStatus};
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::NodeRow;
use cairn_state_machine::{RowError, RowSource};

use crate::api_error::{Result, unavailable};
use crate::config::tls;
use crate::control::voters;
use crate::drives::names::registered_nodes;
use crate::peers::view::ClusterView;

/// The registered nodes, combined from the metadata, Raft and gossip.
pub struct NodeDirectory {
    pub client: Client,
    pub raft: MetadataNode,
    /// `None` on a standalone server.
    pub cluster: Option<ClusterView>,
}

impl NodeDirectory {
    pub async fn list(&self) -> Result<Vec<Node>> {
        let view = self.client.read().await?;
        Ok(read(&view, &self.raft.status(), self.cluster.as_ref())?.1)
    }

    pub async fn find(&self, name: &str) -> Result<(NodeId, Node)> {
        let node = find_node(&self.list().await?, name)?.clone();
        Ok((id_of(&node)?, node))
    }
}

pub fn id_of(node: &Node) -> Result<NodeId> {
    node.id.parse().map_err(unavailable)
}

/// Combines the registered nodes with Raft membership and gossip.
pub fn read(
    rows: &impl RowSource,
    log: &MetadataStatus,
    cluster: Option<&ClusterView>,
) -> Result<(MetadataRedundancy, Vec<Node>), RowError> {
    let gossip = cluster.map(|cluster| cluster.members.borrow().clone()).unwrap_or_default();
    let parity = ProfileRow::get(rows, &ProfileId::STANDARD)?.map_or(0, |row| row.geometry.tolerance());
    let members = &log.members;
    let leader = members.iter().find(|member| Some(member.member) == log.leader).map(|member| member.node);
    let mut drives: BTreeMap<NodeId, usize> = BTreeMap::new();
    for row in super::report::listed_drives(rows)?.values() {
        *drives.entry(row.node).or_default() += 1;
    }
    let mut nodes = Vec::new();
    let known = registered_nodes(rows)?;
    let target = cluster.map_or(1, |cluster| voters::target(members, cluster.local, parity, &gossip, &known));
    for (id, row) in known {
        let local_view = cluster.filter(|cluster| cluster.local.node == id);
        // A standalone server is the only node.
        let liveness = if cluster.is_none() || local_view.is_some() { Liveness::Alive } else { gossip.liveness(id) };
        let info = local_view.map(|cluster| &cluster.info).or_else(|| gossip.0.get(&id)?.info.as_ref());
        let member =
            members.iter().filter(|member| member.node == id).max_by_key(|member| (member.is_voter, member.member));
        let drives = drives.get(&id).copied().unwrap_or(0);
        nodes.push(Node { drives, ..node(id, row, liveness, info, member, leader) });
    }
    nodes.sort_by(|a, b| {
        // Sort by name, and then by IP address before the S3 endpoint, which may be unknown for a node that is down.
        let place = |node: &Node| {
            let address = node.address.as_ref().and_then(|address| address.parse::<SocketAddr>().ok());
            (address.map(|address| address.ip()), node.s3.as_ref().map(|s3| (s3.len(), s3.clone())), address)
        };
        let name = |node: &Node| node.name.clone().map(|name| (name.len(), name));
        (name(a), place(a), &a.id).cmp(&(name(b), place(b), &b.id))
    });
    let leader_zone = ClusterRow::get(rows, &())?.and_then(|cluster| cluster.leader_zone);
    Ok((MetadataRedundancy { leader_zone, ..metadata(log, target, leader) }, nodes))
}

/// Describes the log and the voters. The margins are left unset, and are filled in from the verdict.
fn metadata(log: &MetadataStatus, target: usize, leader: Option<NodeId>) -> MetadataRedundancy {
    let quorum = &log.log.epoch.quorum;
    let excluded = log.log.failures.iter().map(|failure| {
        (
            failure.drive.to_string(),
            ExcludedDrive { reason: failure.source.to_string(), out_of_space: failure.is_full() },
        )
    });
    MetadataRedundancy {
        voters: log.members.iter().filter(|member| member.is_voter).count(),
        voters_target: target,
        leader: leader.map(|node| node.to_string()),
        copies: quorum.copies,
        log_drives: quorum.drive_set.iter().map(ToString::to_string).collect(),
        excluded_drives: excluded.collect(),
        under_replicated_parts: log.log.under_replicated as u64,
        applied_index: log.applied_index.0,
        checkpoint_index: log.run_index.0,
        ..MetadataRedundancy::default()
    }
}

fn node(
    id: NodeId,
    row: NodeRow,
    liveness: Liveness,
    info: Option<&NodeInfo>,
    member: Option<&MemberStatus>,
    leader: Option<NodeId>,
) -> Node {
    Node {
        id: id.to_string(),
        liveness: match liveness {
            Liveness::Alive => api::Liveness::Alive,
            Liveness::Suspect if info.is_some_and(|info| info.loading) => api::Liveness::NotReady,
            Liveness::Suspect => api::Liveness::Suspect,
            Liveness::Dead => api::Liveness::Dead,
        },
        address: info.map(|info| info.address.to_string()).or(row.address),
        s3: info.and_then(|info| Some(tls::endpoint(info.s3?, info.tls))),
        name: row.name,
        zone: row.zone,
        storage_only: info.is_some_and(|info| info.storage_only),
        member: member.map(|member| member.member),
        is_voter: member.is_some_and(|member| member.is_voter),
        is_leader: leader == Some(id),
        matched_index: member.and_then(|member| member.matched).map(|index| index.0),
        ..Node::default()
    }
}
