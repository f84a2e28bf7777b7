//! Sets the zone of a node, and the zone of the leader.

use std::sync::Arc;

use cairn_admin_api::api::node::{LeaderZone, Node, SetZoneRequest};
use cairn_admin_api::format::safety;
use cairn_core::FailureDomain;
use cairn_placement::Layout;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::{Operation, Row as _};

use crate::api_error::{Result, commit, conflict, invalid};
use crate::status::nodes::NodeDirectory;
use crate::status::survival;

/// The longest zone name. Node configuration files have the same limit.
const ZONE_BYTES_MAX: usize = 64;

/// Changes a node's zone, which affects new writes at once. The zone in its configuration file is used only when it joins.
pub(super) async fn set_zone(nodes: Arc<NodeDirectory>, request: SetZoneRequest) -> Result<Node> {
    let SetZoneRequest { node, zone, allow_lower_redundancy } = request;
    if zone.len() > ZONE_BYTES_MAX || zone.contains(char::is_control) {
        return Err(invalid(format_args!("zone: at most {ZONE_BYTES_MAX} bytes, without control characters")));
    }
    let (id, node) = nodes.find(&node).await?;
    let all = nodes.list().await?;
    let view = nodes.client.read().await?;
    // Until the first bucket is created, STANDARD adapts to the zones.
    if !allow_lower_redundancy && ClusterRow::require(&view, &())?.buckets_created > 0 {
        let layout = Layout::read(&view)?;
        if let Some(change) = survival::first_weakened(&layout, &layout.with_zone(id, zone.clone())) {
            return Err(conflict(format_args!(
                "{} would have fewer or smaller zones, so nothing was changed: {}. To proceed, use --yes",
                change.class,
                safety::change_lines(&change).join("; ")
            )));
        }
        let voters = all.iter().filter(|other| other.is_voter);
        let before = Vec::from_iter(voters.clone().map(|voter| voter.zone.as_str()));
        let after = Vec::from_iter(voters.map(|voter| if voter.id == node.id { &zone } else { &voter.zone }.as_str()));
        let is_for_zones = layout.profiles().any(|(_, row)| row.domain == Some(FailureDomain::Zone));
        if is_for_zones && quorum_survives_a_zone(&before) && !quorum_survives_a_zone(&after) {
            return Err(conflict(format_args!(
                "the voters in zone {zone} would be needed for a quorum, so nothing was changed. To proceed, use --yes"
            )));
        }
    }
    drop(view);
    commit(&nodes.client, vec![Operation::SetZone(id, zone.clone())]).await?;
    Ok(Node { zone, ..node })
}

/// `zones` has the zone of each voter.
fn quorum_survives_a_zone(zones: &[&str]) -> bool {
    zones.iter().all(|lost| zones.iter().filter(|zone| *zone != lost).count() > zones.len() / 2)
}

pub(super) async fn set_leader_zone(nodes: Arc<NodeDirectory>, request: LeaderZone) -> Result<LeaderZone> {
    let zone = Some(request.zone.clone()).filter(|zone| !zone.is_empty());
    if zone.is_some() && !nodes.list().await?.iter().any(|node| node.is_voter && node.zone == request.zone) {
        return Err(invalid("zone: no voter is in this zone; see `cairn zone ls`"));
    }
    commit(&nodes.client, vec![Operation::SetLeaderZone(zone)]).await?;
    Ok(request)
}
