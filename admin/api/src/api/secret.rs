//! The peer secret, with which nodes authenticate each other.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Rotates the peer secret, and ends all temporary keys and console logins.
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
    /// After a rotation, whether it has ended all temporary keys and console logins. Until it has, an earlier join token can still be
    /// used to forge them.
    #[serde(default)]
    pub ended_sessions: bool,
    /// After a rotation, what it has not revoked, and what to do about that.
    #[serde(default)]
    pub not_revoked: Vec<String>,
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
