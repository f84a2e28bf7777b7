//! Handlers that concern nodes, and the directory of nodes that they share.

pub(super) mod can_stop;
pub(super) mod check;
pub(super) mod removal;

use std::sync::Arc;

use cairn_admin_api::api::node::{LeaderZone, Node, SetZoneRequest, find_node};
use cairn_core::NodeId;
use cairn_metadata::{Client, MetadataNode};
use cairn_state_machine::Operation;

use super::AdminDeps;
use crate::api_error::{Result, commit, invalid, unavailable};
use crate::peers::view::ClusterView;
use crate::status;

/// The longest zone name. Node configuration files have the same limit.
const ZONE_BYTES_MAX: usize = 64;

/// The registered nodes, combined from the metadata, Raft and gossip.
pub(super) struct NodeDirectory {
    pub client: Client,
    pub raft: MetadataNode,
    /// `None` on a standalone server.
    pub cluster: Option<ClusterView>,
}

impl NodeDirectory {
    pub(super) fn new(deps: &AdminDeps) -> Self {
        Self { client: deps.client.clone(), raft: deps.node.clone(), cluster: deps.cluster_view.clone() }
    }

    pub(super) async fn list(&self) -> Result<Vec<Node>> {
        let view = self.client.read().await?;
        Ok(status::nodes::read(&view, &self.raft.status(), self.cluster.as_ref())?.1)
    }

    pub(super) async fn find(&self, name: &str) -> Result<(NodeId, Node)> {
        let node = find_node(&self.list().await?, name)?.clone();
        Ok((id_of(&node)?, node))
    }
}

pub(super) fn id_of(node: &Node) -> Result<NodeId> {
    node.id.parse().map_err(unavailable)
}

/// The zone in a node's configuration file applies only when the node joins. A change made here applies to new writes at once.
pub(super) async fn set_zone(nodes: Arc<NodeDirectory>, SetZoneRequest { node, zone }: SetZoneRequest) -> Result<Node> {
    if zone.len() > ZONE_BYTES_MAX || zone.contains(char::is_control) {
        return Err(invalid(format_args!("zone: at most {ZONE_BYTES_MAX} bytes, without control characters")));
    }
    let (id, node) = nodes.find(&node).await?;
    commit(&nodes.client, vec![Operation::SetZone(id, zone.clone())]).await?;
    Ok(Node { zone, ..node })
}

pub(super) async fn set_leader_zone(nodes: Arc<NodeDirectory>, request: LeaderZone) -> Result<LeaderZone> {
    let zone = Some(request.zone.clone()).filter(|zone| !zone.is_empty());
    if zone.is_some() && !nodes.list().await?.iter().any(|node| node.is_voter && node.zone == request.zone) {
        return Err(invalid("zone: no voter is in this zone; see `cairn zone ls`"));
    }
    commit(&nodes.client, vec![Operation::SetLeaderZone(zone)]).await?;
    Ok(request)
}
