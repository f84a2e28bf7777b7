//! `cairn zone`: lists and sets failure domains.

use std::collections::BTreeMap;

use cairn_admin_api::api::node::{LeaderZone, Node, SetZoneRequest};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::format::{bytes, safety};
use cairn_admin_api::{Empty, endpoints};
use clap::Subcommand;
use serde::Serialize;

use crate::connection::ConnectionArgs;
use crate::output::{self, Table};

#[derive(Debug, Subcommand)]
pub enum ZoneCommand {
    /// List zones with their nodes, voters and drives, and how many zones can fail
    #[command(after_help = "Example:\n  cairn zone ls")]
    Ls(ConnectionArgs),
    /// Assign a node to a failure domain, such as a host, rack or room
    ///
    /// Data and voters are spread across zones. Repair moves existing data if it then survives more zones.
    #[command(after_help = "Examples:\n  cairn zone set 10.0.0.2:7000 rack-2\n  cairn zone set 4f7a \"\"    # no zone")]
    Set {
        /// The node: its name, one of its addresses, its id or a prefix of its id
        node: String,
        /// Zone name, at most 64 bytes
        zone: String,
        /// Proceed even if data must be re-encoded into narrower stripes, or no longer survives the loss of a zone
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Keep the Raft leader in a zone, whose clients then have the lowest latency
    ///
    /// If the zone fails, another takes over. The leadership returns once a voter in the zone has caught up.
    #[command(after_help = "Examples:\n  cairn zone prefer east\n  cairn zone prefer \"\"    # no preference")]
    Prefer {
        /// A zone that has a voter
        zone: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

#[derive(Debug, Default, Serialize)]
struct Zones {
    /// Ordered by name. Nodes without a zone are listed under the empty name.
    zones: Vec<Zone>,
    /// How many zones can fail without data loss; `None` with one zone, or before the first scan.
    data_survives: Option<u8>,
    /// How many zones can fail before the quorum is lost.
    metadata_survives: Option<u8>,
    /// The zone in which the Raft leader should be.
    preferred: Option<String>,
    /// The zone in which the Raft leader is now.
    leader: Option<String>,
}

#[derive(Debug, Clone, Serialize)]
struct Zone {
    zone: String,
    /// The address of each node, or else its id.
    nodes: Vec<String>,
    alive: usize,
    voters: usize,
    drives: usize,
    bytes: u64,
}

pub async fn run(command: ZoneCommand) -> anyhow::Result<()> {
    match command {
        ZoneCommand::Ls(args) => {
            let zones = group_by_zone(&args.client()?.call(endpoints::GET_STATUS, &Empty {}).await?);
            output::print(args.json, &zones, render(&zones))
        }
        ZoneCommand::Set { node, zone, yes, connection } => {
            let request = SetZoneRequest { node, zone, allow_lower_redundancy: yes };
            let node = connection.client()?.call(endpoints::SET_ZONE, &request).await?;
            let zone = if node.zone.is_empty() { "no zone".to_owned() } else { format!("zone {}", node.zone) };
            let text = format!(
                "node {} is in {zone}; repair moves existing data if it then survives more zones\n",
                node.name()
            );
            output::print(connection.json, &node, text)
        }
        ZoneCommand::Prefer { zone, connection } => {
            let preferred = connection.client()?.call(endpoints::SET_LEADER_ZONE, &LeaderZone { zone }).await?;
            let text = match preferred.zone.as_str() {
                "" => "the leader may be in any zone\n".to_owned(),
                zone => format!("zone {zone} is preferred for the leader; `cairn zone ls` shows when it has moved\n"),
            };
            output::print(connection.json, &preferred, text)
        }
    }
}

fn group_by_zone(status: &ClusterStatus) -> Zones {
    let mut zones: BTreeMap<&str, Vec<&Node>> = BTreeMap::new();
    for node in &status.nodes {
        zones.entry(&node.zone).or_default().push(node);
    }
    let summarize = |(zone, nodes): (&str, Vec<&Node>)| {
        let drives = status.drives.iter().filter(|drive| nodes.iter().any(|node| node.id == drive.node));
        Zone {
            zone: zone.to_owned(),
            nodes: nodes.iter().map(|node| node.name().to_owned()).collect(),
            alive: nodes.iter().filter(|node| node.is_alive()).count(),
            voters: nodes.iter().filter(|node| node.is_voter).count(),
            drives: nodes.iter().map(|node| node.drives).sum(),
            bytes: drives.map(|drive| drive.bytes).sum(),
        }
    };
    Zones {
        zones: zones.into_iter().map(summarize).collect(),
        data_survives: status.verdict().data.zones,
        metadata_survives: status.verdict().metadata.zones,
        preferred: status.metadata.leader_zone.clone(),
        leader: status
            .nodes
            .iter()
            .find(|node| status.metadata.leader.as_ref() == Some(&node.id))
            .map(|node| node.zone.clone()),
    }
}

fn render(zones: &Zones) -> String {
    let mut table = Table::new(&["ZONE", "NODES", "ALIVE", "VOTERS", "DRIVES", "DATA"]);
    for zone in &zones.zones {
        table.row(&[
            if zone.zone.is_empty() { "-" } else { &zone.zone },
            &zone.nodes.join(" "),
            &zone.alive.to_string(),
            &zone.voters.to_string(),
            &zone.drives.to_string(),
            &bytes(zone.bytes),
        ]);
    }
    let summary = match (zones.data_survives, zones.metadata_survives) {
        _ if zones.zones.len() < 2 => {
            "there is only one zone: assign nodes to failure domains with `cairn zone set NODE ZONE` (NODE is each one in \
             `cairn node ls`, and ZONE is your name for its rack or site)\n".to_owned()
        }
        (Some(data), Some(metadata)) => format!(
            "data survives the loss of {}, and writes survive the loss of {}\n",
            safety::losses(data.into(), "more zone"),
            safety::losses(metadata.into(), "zone")
        ),
        (None, Some(metadata)) => format!(
            "writes survive the loss of {}; there is no data, or its redundancy is still being checked\n",
            safety::losses(metadata.into(), "zone")
        ),
        (_, None) => String::new(),
    };
    let leader = match &zones.preferred {
        None => String::new(),
        Some(zone) if zones.leader == zones.preferred => format!("the leader is in its preferred zone, {zone}\n"),
        Some(zone) => {
            let current = zones.leader.as_deref().filter(|zone| !zone.is_empty()).unwrap_or("no zone");
            if zones.zones.iter().any(|it| it.zone == *zone && it.voters > 0) {
                format!(
                    "the leader is in {current}; it moves to its preferred zone, {zone}, once a voter there has caught up and reaches all nodes\n"
                )
            } else {
                format!("the leader is in {current}, because its preferred zone, {zone}, has no voter\n")
            }
        }
    };
    table.align_right(2..=5).render() + &summary + &leader
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_lists_nodes_and_zone_redundancy() {
        let zone = |zone: &str, nodes: &[&str]| Zone {
            zone: zone.to_owned(),
            nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
            alive: nodes.len(),
            voters: 1,
            drives: 2 * nodes.len(),
            bytes: 3 << 20,
        };
        let zones = vec![zone("", &["10.0.0.3:7000"]), zone("rack-1", &["10.0.0.1:7000", "10.0.0.2:7000"])];
        let text = render(&Zones {
            zones: zones.clone(),
            data_survives: Some(1),
            metadata_survives: Some(0),
            ..Zones::default()
        });
        assert!(text.lines().nth(1).unwrap().trim_start().starts_with('-'), "{text}");
        assert!(text.contains("10.0.0.1:7000 10.0.0.2:7000"), "{text}");
        assert!(text.contains("loss of 1 more zone, and writes survive the loss of no zone"), "{text}");
        let one = Zones { zones: zones[..1].to_vec(), ..Zones::default() };
        assert!(render(&one).contains("cairn zone set"));
    }
}
