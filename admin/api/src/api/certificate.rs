//! Certificate expiry.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// When a node's certificates expire, in milliseconds since the Unix epoch; null if there is no certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateExpiry {
    /// The certificate of the S3 endpoint.
    pub s3_ms: Option<u64>,
    /// The certificate for connections between nodes.
    pub nodes_ms: Option<u64>,
}
