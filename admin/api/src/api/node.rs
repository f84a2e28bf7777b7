//! Nodes: state, health checks, zones and removal. Requests name a node by its address, its S3 address, its id or a
//! unique prefix of the id.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::certificate::CertificateExpiry;
use super::metadata::MetadataLocation;

/// One node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Node {
    /// The node id.
    pub id: String,
    /// Its liveness, as seen by the reporting node.
    pub liveness: Liveness,
    /// When the node's heartbeats stopped, in milliseconds since the Unix epoch, if the reporting node saw them stop. Set only in
    /// the cluster status.
    pub down_since_ms: Option<u64>,
    /// The address that other nodes connect to, if known.
    pub address: Option<String>,
    /// The node's name, if it has one that is unique.
    pub name: Option<String>,
    /// Its S3 endpoint, if known.
    pub s3: Option<String>,
    /// Its failure domain; empty if none is set.
    pub zone: String,
    /// Whether it only stores chunks, and holds no metadata. False if the reporting node has never heard from it.
    pub storage_only: bool,
    /// Its Raft member id.
    pub member: Option<u64>,
    /// Whether it is a Raft voter.
    pub is_voter: bool,
    /// Whether it is the Raft leader.
    pub is_leader: bool,
    /// The last log index known to be replicated to it. Only the leader reports this.
    pub matched_index: Option<u64>,
    /// The number of its data drives.
    pub drives: usize,
    /// Where it keeps its metadata. Only the cluster status reports this, and only for nodes that respond and have a log.
    pub metadata: Option<MetadataLocation>,
    /// The evidence, if the node's metadata has diverged from the cluster's. Set only in the cluster status.
    pub diverged: Option<String>,
    /// The log entry at which the node has halted, because applying it panics. Set only in the cluster status.
    pub halted_at: Option<u64>,
    /// Why the node cannot flush its metadata, or which part is damaged in every copy. Set only in the cluster status.
    pub metadata_error: Option<String>,
}

/// What to do about a node that has diverged.
pub const DIVERGED_REMEDY: &str = "Stop the diverged node, run `cairn recover rejoin` with its settings, and start it. That \
    discards the writes that only this node has; if they matter, first read \"A node has diverged\" in \
    docs/how-to/troubleshooting.md";

/// What to do about a node that has halted before this log entry.
pub fn halted_remedy(index: u64) -> String {
    format!(
        "Report this bug. A release that can apply the entry continues by itself. To continue without the entry, stop one halted \
         node, run `cairn recover --before {index}` with its settings, and start it. If other nodes still have a quorum, run \
         `cairn recover rejoin` instead. See docs/how-to/troubleshooting.md"
    )
}

/// Whether a node responds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Liveness {
    /// It is running.
    #[default]
    Alive,
    /// Its process responds, but is starting or stopping.
    NotReady,
    /// Gossip still lists it as alive, but it did not respond to a probe.
    Unreachable,
    /// Its heartbeats have stopped recently.
    Suspect,
    /// The failure detector has declared it dead.
    Dead,
}

display_as_json!(Liveness);

/// The result of probing one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeCheck {
    /// The node id.
    pub node: String,
    /// The address that other nodes connect to.
    pub address: Option<String>,
    /// The node's name, if it has one that is unique.
    pub name: Option<String>,
    /// Its release; null if it did not respond.
    pub version: Option<String>,
    /// How far its wall clock is ahead of the reporting node's, in milliseconds.
    pub clock_offset_ms: Option<i64>,
    /// Why it did not respond.
    pub problem: Option<String>,
    /// Why its S3 endpoint is unreachable; null if it is reachable or the node has none.
    pub s3_problem: Option<String>,
    /// Whether it uses TLS with other nodes; null if it did not respond.
    pub tls: Option<PeerTls>,
    /// When its certificates expire.
    pub certificates: CertificateExpiry,
}

/// Whether a node uses TLS for connections to other nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PeerTls {
    /// TLS is not configured.
    #[default]
    Never,
    /// It uses TLS with nodes that support it, and also accepts plaintext.
    Mixed,
    /// It requires TLS.
    Always,
}

display_as_json!(PeerTls);

/// Selects the node to check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CanStopRequest {
    /// The node.
    pub node: String,
}

/// Whether a node can be stopped without an outage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CanStop {
    /// The node id.
    pub node: String,
    /// Its address, or else its id.
    pub name: String,
    /// Whether all data stays readable and writable without it.
    pub safe: bool,
    /// Why it is not safe; empty if it is.
    pub reasons: Vec<String>,
    /// What ends those reasons, and about when, as whole sentences.
    #[serde(default)]
    pub next: Vec<String>,
}

/// Selects the node to remove.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveNodeRequest {
    /// The node.
    pub node: String,
    /// Declare its drives lost now, without waiting for the grace period.
    #[serde(default)]
    pub gone: bool,
    /// Confirms that a profile may no longer survive the loss of a node or a zone afterwards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_lower_redundancy: bool,
    /// Only report what the removal would do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plan_only: bool,
}

/// The progress of a node's removal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRemoval {
    /// The node id.
    pub node: String,
    /// Its address, or else its id.
    pub name: String,
    /// Whether the removal is complete.
    pub removed: bool,
    /// Chunks of its drives that must still be rebuilt elsewhere.
    pub chunks_left: u64,
    /// What each profile survives before and after.
    #[serde(default)]
    pub profiles: Vec<super::profile::SurvivalChange>,
}

/// Assigns a node to a zone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetZoneRequest {
    /// The node.
    pub node: String,
    /// The zone name, at most 64 bytes.
    pub zone: String,
    /// Confirms that a profile for zones may get fewer zones or narrower stripes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_lower_redundancy: bool,
}

/// The zone in which the Raft leader should be.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LeaderZone {
    /// The zone name; empty for no preference.
    pub zone: String,
}

impl Node {
    /// `diverged` or `halted` if the node is in that state, and otherwise its liveness.
    pub fn state(&self) -> String {
        if self.diverged.is_some() {
            "diverged".to_owned()
        } else if self.halted_at.is_some() {
            "halted".to_owned()
        } else {
            self.liveness.to_string()
        }
    }

    pub fn is_alive(&self) -> bool {
        self.liveness == Liveness::Alive
    }

    /// Whether its process runs, so that it may serve chunks.
    pub fn responds(&self) -> bool {
        matches!(self.liveness, Liveness::Alive | Liveness::NotReady)
    }

    /// Its name in messages, or else its address or its id.
    pub fn name(&self) -> &str {
        self.name.as_ref().or(self.address.as_ref()).unwrap_or(&self.id)
    }
}

impl NodeCheck {
    pub fn name(&self) -> &str {
        self.name.as_ref().or(self.address.as_ref()).unwrap_or(&self.node)
    }
}

/// An argument does not identify exactly one node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FindNodeError {
    #[error("there is no node {0}: `cairn node ls` lists them")]
    Unknown(String),
    #[error("{0} matches several nodes; use one of the ids {ids}", ids = .1.join(", "))]
    Ambiguous(String, Vec<String>),
}

/// Finds a node by its name, by a prefix of its id, by its address, or by its S3 endpoint. The scheme and the port are optional.
pub fn find_node<'n>(nodes: &'n [Node], name: &str) -> Result<&'n Node, FindNodeError> {
    if let Some(node) = nodes.iter().find(|node| node.name.as_deref() == Some(name)) {
        return Ok(node);
    }
    let is_address = |address: &String| {
        let authority = address.split_once("://").map_or(address.as_str(), |(_, rest)| rest);
        let is_host = |host: &str| host == name || host.trim_matches(['[', ']']) == name;
        address == name || authority == name || authority.rsplit_once(':').is_some_and(|(host, _)| is_host(host))
    };
    let is_short_name = |full: &String| full.strip_prefix(name).is_some_and(|rest| rest.starts_with('.'));
    let is_match = |node: &&Node| {
        node.id.starts_with(name)
            || node.name.iter().any(is_short_name)
            || node.s3.iter().chain(&node.address).any(is_address)
    };
    let found: Vec<&Node> = nodes.iter().filter(|node| !name.is_empty() && is_match(node)).collect();
    match found[..] {
        [] => Err(FindNodeError::Unknown(name.to_owned())),
        [node] => Ok(node),
        _ => Err(FindNodeError::Ambiguous(name.to_owned(), found.iter().map(|node| node.id.clone()).collect())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str, port: u16) -> Node {
        let (address, s3) = (Some(format!("10.0.0.1:{port}")), Some(format!("http://10.0.0.1:{}", port + 1)));
        Node { id: id.to_owned(), address, s3, ..Node::default() }
    }

    #[test]
    fn name_takes_precedence_over_the_prefix_of_an_id() {
        let nodes = [node("db12", 1), Node { name: Some("db1".to_owned()), ..node("ab34", 3) }];
        assert_eq!(find_node(&nodes, "db1").unwrap().id, "ab34");
    }

    #[test]
    fn node_is_found_by_its_host_if_no_other_has_it() {
        let ipv6 = Node { id: "cd".to_owned(), address: Some("[fd00::1]:7000".to_owned()), ..Node::default() };
        let nodes = [ipv6, node("ab12", 1), node("ab34", 3)];
        for (name, id) in [("10.0.0.1", "ab12"), ("fd00::1", "cd"), ("[fd00::1]", "cd")] {
            assert_eq!(find_node(&nodes[..2], name).unwrap().id, id, "{name}");
        }
        assert!(matches!(find_node(&nodes, "10.0.0.1"), Err(FindNodeError::Ambiguous(..))));
        assert!(matches!(find_node(&nodes, "10.0.0"), Err(FindNodeError::Unknown(_))));
    }

    #[test]
    fn node_is_found_by_id_prefix_address_or_endpoint() {
        let mut nodes = [node("ab12", 1), node("ab34", 3)];
        for name in ["ab1", "ab12", "10.0.0.1:1", "10.0.0.1:2", "http://10.0.0.1:2"] {
            assert_eq!(find_node(&nodes, name).unwrap().id, "ab12", "{name}");
        }
        assert!(matches!(find_node(&nodes, "ab"), Err(FindNodeError::Ambiguous(..))));
        nodes[0].s3 = Some("https://10.0.0.1:2".to_owned());
        assert_eq!(find_node(&nodes, "10.0.0.1:2").unwrap().id, "ab12", "the scheme is ignored");
        for unknown in ["", "b12", "10.0.0.1:5", "ab123"] {
            assert_eq!(find_node(&nodes, unknown).unwrap_err(), FindNodeError::Unknown(unknown.to_owned()));
        }
    }
}
