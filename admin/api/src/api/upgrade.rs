//! Upgrades. Nodes can return to the previous release until an operator finalizes the upgrade, which raises the state machine
//! version.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state machine version in use, and the versions that the nodes support.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeStatus {
    /// The version in use. A release that does not support it cannot start.
    pub version: u8,
    /// The newest version that any node supports, if it is above the one in use.
    pub target: Option<u8>,
    /// Why the upgrade to `target` cannot be finalized yet; empty if it can, or if there is no target.
    pub blockers: Vec<String>,
    /// All registered nodes.
    pub nodes: Vec<NodeRelease>,
    /// Before a finalization, what the operator should do first. After one, what it has left for the operator to do.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The release of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRelease {
    /// The node id.
    pub node: String,
    /// Its address, or else its id.
    pub name: String,
    /// Its release; null if it did not respond.
    pub release: Option<String>,
    /// The newest state machine version that it supports; null if it did not respond.
    pub version_max: Option<u8>,
}

/// Finalizes an upgrade.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FinalizeUpgradeRequest {
    /// The state machine version to use from now on: the `target` in the status.
    pub version: u8,
}

impl UpgradeStatus {
    /// Derives the target version, and what blocks the upgrade to it, from the nodes' releases.
    pub fn new(version: u8, nodes: Vec<NodeRelease>) -> Self {
        let target = nodes.iter().filter_map(|node| node.version_max).max().filter(|newest| *newest > version);
        let status = Self { version, target, blockers: Vec::new(), nodes, warnings: Vec::new() };
        Self { blockers: target.map(|target| status.blockers_of(target)).unwrap_or_default(), ..status }
    }

    /// One reason for each node that is not known to support this version.
    pub fn blockers_of(&self, version: u8) -> Vec<String> {
        let blocker = |NodeRelease { node, name, version_max, .. }: &NodeRelease| match *version_max {
            None => {
                Some(format!("node {name} does not respond: start it, or remove it with `cairn node rm {node} --gone`"))
            }
            Some(max) if max < version => Some(format!("node {name} supports only up to version {max}: upgrade it")),
            Some(_) => None,
        };
        self.nodes.iter().filter_map(blocker).collect()
    }
}
