//! What `cairn zone` prints, and how it asks.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use cairn_core::clock::SystemClock;
use comfy_table::{CellAlignment, Table, presets};
use serde::Serialize;

use crate::cli::AdminArgs;
use crate::client::{self, Question, Target};
use crate::output::status;
use cairn_node::admin::status::{Node, Status};
use cairn_node::admin::zone::ZONE_PATH;

/// The zones, and what may be lost of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Zones {
    /// Each, by name; that without a name holds the nodes of which nobody said one.
    pub zones: Vec<Zone>,
    /// How many may go without losing data; none where there is one only, or it is not counted yet.
    pub data_survives: Option<u8>,
    /// How many may go while writes go on.
    pub metadata_survives: Option<u8>,
}

/// What fails together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Zone {
    /// Its name.
    pub zone: String,
    /// The addresses of its nodes, or their ids.
    pub nodes: Vec<String>,
    /// How many of them are alive.
    pub alive: usize,
    /// How many vote.
    pub voters: usize,
    /// Their drives.
    pub drives: usize,
    /// What these hold.
    pub bytes: u64,
}

/// Sorts a status by zones.
pub fn look(status: &Status) -> Zones {
    let mut zones: BTreeMap<&str, Vec<&Node>> = BTreeMap::new();
    for node in &status.nodes {
        zones.entry(&node.zone).or_default().push(node);
    }
    let zone = |(zone, nodes): (&str, Vec<&Node>)| Zone {
        zone: zone.to_owned(),
        nodes: nodes.iter().map(|node| node.address.clone().unwrap_or_else(|| node.id.clone())).collect(),
        alive: nodes.iter().filter(|node| node.standing == "alive").count(),
        voters: nodes.iter().filter(|node| node.votes).count(),
        drives: nodes.iter().map(|node| node.drives).sum(),
        bytes: status
            .drives
            .iter()
            .filter(|drive| nodes.iter().any(|node| node.id == drive.node))
            .map(|drive| drive.bytes)
            .sum(),
    };
    Zones {
        zones: zones.into_iter().map(zone).collect(),
        data_survives: status.data.survives_zones,
        metadata_survives: status.metadata.survives_zones,
    }
}

/// The zones for people.
pub fn show(found: &Zones) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_header(["ZONE", "NODES", "ALIVE", "VOTE", "DRIVES", "HOLD"]);
    for zone in &found.zones {
        let name = if zone.zone.is_empty() { "-" } else { &zone.zone };
        let nodes = zone.nodes.join(" ");
        let (alive, voters, drives) = (zone.alive.to_string(), zone.voters.to_string(), zone.drives.to_string());
        table.add_row([name.to_owned(), nodes, alive, voters, drives, status::bytes(zone.bytes)]);
    }
    for column in 2..=5 {
        if let Some(column) = table.column_mut(column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    let mut text = status::lines(&table);
    let said = match (found.data_survives, found.metadata_survives) {
        _ if found.zones.len() < 2 => {
            "one zone: say with `cairn zone set` which nodes fail together, and data is spread over the others\n"
                .to_owned()
        }
        (Some(data), Some(metadata)) => {
            let more = if data == 1 { "zone" } else { "zones" };
            format!("data survives the loss of {data} more {more}, and writes go on without {metadata}\n")
        }
        (None, Some(metadata)) => {
            let zones = status::counted(metadata, "zone");
            format!("writes go on without {zones}; what data survives is being counted, or there is none\n")
        }
        (_, None) => String::new(),
    };
    write!(text, "{said}").expect("a string takes every line");
    text
}

/// Puts a node into a zone.
pub async fn set(server: &AdminArgs, node: &str, zone: &str) -> anyhow::Result<Node> {
    let query = client::query(&[("node", node), ("zone", zone)]);
    let question = Question::change(ZONE_PATH, &query);
    let answer = client::one_of(&Target::find(server)?, question, &*SystemClock::start()).await?;
    Ok(serde_json::from_slice(&answer)?)
}

/// What is next.
pub fn done(node: &Node) -> String {
    let zone = if node.zone.is_empty() { "no zone".to_owned() } else { format!("zone {}", node.zone) };
    format!(
        "node {} is in {zone}; what is written from now on goes by it, and `cairn rebalance apply` moves what is there\n",
        node.name()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_are_told_with_what_they_hold_together() {
        let zone = |zone: &str, nodes: &[&str]| Zone {
            zone: zone.to_owned(),
            nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
            alive: nodes.len(),
            voters: 1,
            drives: 2 * nodes.len(),
            bytes: 3 << 20,
        };
        let zones = vec![zone("", &["10.0.0.3:7000"]), zone("rack-1", &["10.0.0.1:7000", "10.0.0.2:7000"])];
        let found = Zones { zones: zones.clone(), data_survives: Some(1), metadata_survives: Some(0) };
        let text = show(&found);
        assert!(
            text.lines().nth(1).unwrap().trim_start().starts_with('-') && text.contains("10.0.0.1:7000 10.0.0.2:7000"),
            "{text}"
        );
        assert!(text.contains("loss of 1 more zone, and writes go on without 0"), "{text}");
        let one = Zones { zones: zones[..1].to_vec(), data_survives: None, metadata_survives: None };
        assert!(show(&one).contains("cairn zone set"));
    }
}
