//! The peer secret, with which nodes authenticate each other.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Rotates the peer secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateSecretRequest {
    /// Nodes that are down and will be given the new secret manually.
    #[serde(default)]
    pub without: Vec<String>,
}

/// The peer secrets that the nodes accept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretStatus {
    /// One entry for each node.
    pub nodes: Vec<NodeSecrets>,
    /// Whether all responding nodes accept the same single secret.
    pub converged: bool,
}

/// The peer secrets that one node accepts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeSecrets {
    /// The node id.
    pub node: String,
    /// The address that other nodes connect to.
    pub address: Option<String>,
    /// The fingerprints of its secrets, newest first.
    pub fingerprints: Vec<String>,
    /// Why the node did not respond or was skipped.
    pub problem: Option<String>,
}
