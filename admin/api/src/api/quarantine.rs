//! The quarantine: chunks that a rollback of the metadata may have orphaned, retained until an operator purges them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The quarantine as of the last reconciliation scan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Quarantine {
    /// The number of quarantined chunks.
    pub chunks: u64,
    /// Their size.
    pub bytes: u64,
    /// Whether a scan has finished and has examined every chunk of every drive in use.
    pub complete: bool,
    /// The sessions that wrote them.
    pub sessions: Vec<QuarantinedSession>,
    /// The token to pass in a request that purges the chunks of these sessions; empty if there are none.
    pub token: String,
}

/// The quarantined chunks of one session.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuarantinedSession {
    /// The session id.
    pub id: String,
    /// `unknown-session`, `lost-renewal` or `near-rollback`.
    pub reason: String,
    /// The number of chunks.
    pub chunks: u64,
    /// Their size.
    pub bytes: u64,
}

/// Confirms a purge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PurgeRequest {
    /// The token of a listing. Chunks that were quarantined after that listing are not purged.
    pub token: String,
}
