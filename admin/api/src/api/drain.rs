//! Draining: moving all chunks off a drive or a node.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Selects what to drain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainRequest {
    /// The drive or node.
    pub name: String,
    /// Whether `name` is a node.
    #[serde(default)]
    pub node: bool,
    /// Cancel the drain and use the drives again.
    #[serde(default)]
    pub undo: bool,
    /// Confirms that a profile may no longer survive the loss of a node or a zone afterwards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_lower_redundancy: bool,
}

/// The effect of a drain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainPlan {
    /// The names of the affected drives, by id.
    pub drives: BTreeMap<String, String>,
    /// Whether the drain is being canceled.
    pub undo: bool,
    /// The chunks that will move; with `undo`, those that will stay.
    pub chunks: u64,
    /// Their size.
    pub bytes: u64,
    /// The number of active drives that remain to receive them.
    pub drives_remaining: usize,
    /// The space available on those drives.
    pub headroom_bytes: u64,
    /// The stripes that are re-encoded instead, because no remaining drive can take their chunk within their failure domain's limit.
    #[serde(default)]
    pub reencoded_stripes: u64,
    /// The size of the narrower stripes that replace them.
    #[serde(default)]
    pub reencoded_bytes: u64,
    /// The estimated duration, from the recent repair rate or else the drives' read rate; null if neither is known.
    pub seconds: Option<u64>,
    /// How many drives can fail during and after the drain.
    pub survives_drives: usize,
    /// How many nodes can fail now.
    pub survives_nodes_now: usize,
    /// How many nodes can fail afterwards.
    pub survives_nodes_after: usize,
    /// What each profile survives before and after.
    #[serde(default)]
    pub profiles: Vec<super::profile::SurvivalChange>,
}
