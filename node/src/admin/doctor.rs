//! Whether the nodes go together: each is asked for its release and its clock, and its doors are tried.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::Privacy;
use cairn_core::{Clock, NodeId};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;

use crate::admin::Outlook;
use crate::admin::status::Node;
use crate::admin::status::certificates::Ends;
use crate::admin::status::probe::ProbeError;
use crate::peers::node_info;

/// Where it is asked: `GET`.
pub const NODES_PATH: &str = "/.cairn/v1/nodes";

/// How long a door may take to open.
const DOOR_PATIENCE: Duration = Duration::from_secs(3);

/// Clocks further apart than this are worth a line. The log copes with any; S3 refuses signatures that are a quarter of an hour off.
const APART_MS_MAX: i64 = 5_000;

/// A node as it was found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Examined {
    /// Which node.
    pub node: String,
    /// Where other nodes reach it.
    pub address: Option<String>,
    /// Its release; none where it did not answer.
    pub version: Option<String>,
    /// By how many milliseconds its clock is ahead of that of the node that asked.
    pub ahead_ms: Option<i64>,
    /// Why it could not be asked.
    pub problem: Option<String>,
    /// Why nobody reaches S3 there; none where it can be reached, or is not served.
    pub s3_problem: Option<String>,
    /// Whether it speaks TLS with other nodes; unknown where it did not answer.
    #[serde(default)]
    pub tls: Option<BetweenNodes>,
    /// When its certificates end.
    #[serde(default)]
    pub certificates: Ends,
}

impl Examined {
    /// The node's address, or else its id.
    pub fn name(&self) -> &str {
        self.address.as_deref().unwrap_or(&self.node)
    }
}

/// Whether a node speaks TLS with the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BetweenNodes {
    /// It does not.
    Never,
    /// With those that can.
    Mixed,
    /// And nothing else.
    Always,
}

impl From<Privacy> for BetweenNodes {
    fn from(privacy: Privacy) -> Self {
        match privacy {
            Privacy::Open => Self::Never,
            Privacy::Mixed => Self::Mixed,
            Privacy::Sealed => Self::Always,
        }
    }
}

/// Asks all of them, but for the one that asks: of that it is known when its certificates end.
pub async fn examine(outlook: Option<&Outlook>, own: Ends, nodes: &[Node], clock: &Arc<dyn Clock>) -> Vec<Examined> {
    join_all(nodes.iter().map(|node| one(outlook, own, node, clock))).await
}

async fn one(outlook: Option<&Outlook>, own: Ends, node: &Node, clock: &Arc<dyn Clock>) -> Examined {
    let mut found = Examined {
        node: node.id.clone(),
        address: node.address.clone(),
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        ahead_ms: Some(0),
        problem: None,
        s3_problem: None,
        tls: None,
        certificates: own,
    };
    let Some(outlook) = outlook else { return found };
    found.tls = Some(outlook.pool.privacy().into());
    if let Some(id) = node.id.parse::<NodeId>().ok().filter(|id| *id != outlook.me.node) {
        let before = clock.wall().as_millis();
        match node_info::ask(&outlook.pool, id).await {
            Ok(introduced) => {
                // It looked at its clock somewhere between question and answer.
                let here = before.midpoint(clock.wall().as_millis());
                found.ahead_ms =
                    (introduced.wall_ms > 0).then(|| introduced.wall_ms.cast_signed() - here.cast_signed());
                found.tls = Some(introduced.privacy.into());
                found.certificates = introduced.certificates;
                found.version = Some(introduced.version).filter(|version| !version.is_empty());
            }
            Err(error) => {
                (found.version, found.ahead_ms, found.tls) = (None, None, None);
                found.certificates = Ends::default();
                found.problem = Some(ProbeError::from(error).to_string());
            }
        }
    }
    if let Some(address) = node.s3.as_deref().and_then(door).filter(|_| found.problem.is_none()) {
        found.s3_problem = match tokio::time::timeout(DOOR_PATIENCE, TcpStream::connect(address)).await {
            Ok(Ok(_)) => None,
            Ok(Err(error)) => Some(format!("{address}: {error}")),
            Err(_) => Some(format!("{address}: no answer within {DOOR_PATIENCE:?}")),
        };
    }
    found
}

fn door(endpoint: &str) -> Option<SocketAddr> {
    endpoint.split_once("://")?.1.parse().ok()
}

/// What is wrong with them, each with what mends it; and what would be better.
pub fn judge(nodes: &[Examined]) -> (Vec<String>, Vec<String>) {
    let (mut wrong, mut advice) = (Vec::new(), Vec::new());
    for node in nodes {
        let name = node.name();
        if let Some(problem) = &node.problem {
            wrong.push(format!("node {name} is unreachable from the other nodes: {problem}"));
        }
        if let Some(problem) = &node.s3_problem {
            wrong.push(format!(
                "S3 cannot be reached on node {name} ({problem}): see whether a firewall stands before it"
            ));
        }
    }
    // The clock in the middle is taken for right: one that is wrong does not make all others so.
    let mut ahead: Vec<i64> = nodes.iter().filter_map(|node| node.ahead_ms).collect();
    ahead.sort_unstable();
    if let Some(&middle) = ahead.get(ahead.len().saturating_sub(1) / 2) {
        for (node, ahead) in nodes.iter().filter_map(|node| Some((node, node.ahead_ms? - middle))) {
            if ahead.abs() > APART_MS_MAX {
                let way = if ahead > 0 { "ahead of" } else { "behind" };
                wrong.push(format!(
                    "the clock of node {} is {} s {way} the others: set it, and keep it right with NTP (`timedatectl set-ntp true`)",
                    node.name(),
                    ahead.abs() / 1000
                ));
            }
        }
    }
    let mut versions: Vec<&str> = nodes.iter().filter_map(|node| node.version.as_deref()).collect();
    versions.sort_unstable();
    versions.dedup();
    if versions.len() > 1 {
        advice.push(format!("nodes run different releases ({}): finish the upgrade", versions.join(", ")));
    }
    advice.extend(half_encrypted(nodes));
    (wrong, advice)
}

/// What is missing where a cluster goes over to TLS between its nodes, and has not arrived.
fn half_encrypted(nodes: &[Examined]) -> Option<String> {
    let those = |tls| {
        let names = nodes.iter().filter(|node| node.tls == Some(tls)).map(Examined::name);
        names.collect::<Vec<_>>()
    };
    let (never, mixed, always) = (those(BetweenNodes::Never), those(BetweenNodes::Mixed), those(BetweenNodes::Always));
    if mixed.is_empty() && (always.is_empty() || never.is_empty()) {
        return None;
    }
    Some(if never.is_empty() {
        format!(
            "every node speaks TLS with the others, and still takes connections without it on {}: take `plain_too` out of the file there, and restart the node",
            mixed.join(", ")
        )
    } else {
        format!(
            "some nodes speak TLS with each other, and {} without it: give each [node_tls] in its file",
            never.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64, ahead_ms: i64) -> Examined {
        Examined {
            node: format!("node-{id}"),
            address: Some(format!("10.0.0.{id}:7000")),
            version: Some("1.0".to_owned()),
            ahead_ms: Some(ahead_ms),
            problem: None,
            s3_problem: None,
            tls: Some(BetweenNodes::Never),
            certificates: Ends::default(),
        }
    }

    #[test]
    fn a_cluster_on_its_way_to_tls_is_told_what_is_next() {
        let with = |tls: [BetweenNodes; 2]| {
            let nodes = [Examined { tls: Some(tls[0]), ..node(1, 0) }, Examined { tls: Some(tls[1]), ..node(2, 0) }];
            judge(&nodes).1.join("")
        };
        use BetweenNodes::{Always, Mixed, Never};
        assert_eq!((with([Never, Never]), with([Always, Always])), (String::new(), String::new()));
        assert!(with([Mixed, Never]).contains("10.0.0.2:7000 without it: give each [node_tls]"));
        assert!(with([Mixed, Always]).contains("10.0.0.1:7000: take `plain_too` out"));
    }

    #[test]
    fn nodes_that_go_together_are_left_alone() {
        assert_eq!(judge(&[node(1, 0), node(2, 900), node(3, -1200)]), (vec![], vec![]));
        assert_eq!(judge(&[]), (vec![], vec![]));
    }

    #[test]
    fn the_clock_that_is_off_is_named_whoever_was_asked() {
        let hour = 3_600_000;
        let (wrong, _) = judge(&[node(1, 0), node(2, hour), node(3, 5)]);
        assert!(wrong.len() == 1 && wrong[0].contains("10.0.0.2:7000 is 3599 s ahead"), "{wrong:?}");
        // Asked of the one that is wrong.
        let (wrong, _) = judge(&[node(1, -hour), node(2, 0), node(3, -hour)]);
        assert!(wrong.len() == 1 && wrong[0].contains("10.0.0.2:7000 is 3600 s ahead"), "{wrong:?}");
    }

    #[test]
    fn closed_doors_and_old_releases_are_said() {
        let silent = Examined { problem: Some("refused".to_owned()), version: None, ahead_ms: None, ..node(1, 0) };
        let closed = Examined { s3_problem: Some("refused".to_owned()), version: Some("0.9".to_owned()), ..node(2, 0) };
        let (wrong, advice) = judge(&[silent, closed, node(3, 0)]);
        assert!(
            wrong.len() == 2 && wrong[0].contains("10.0.0.1:7000") && wrong[1].contains("10.0.0.2:7000"),
            "{wrong:?}"
        );
        assert!(advice.len() == 1 && advice[0].contains("0.9, 1.0"), "{advice:?}");
    }
}
