//! The TLS certificates of this process and their expiry times.

use std::sync::Arc;

use cairn_admin_api::api::certificate::CertificateExpiry;
use cairn_cluster::Pool;
use cairn_core::WallTime;
use cairn_gateway::tls::Tls;
use minicbor::{Decode, Encode};

/// The sources of this process's current certificates.
#[derive(Debug, Clone, Default)]
pub struct Certificates {
    /// The certificate for S3 clients.
    pub s3: Option<Arc<Tls>>,
    pub nodes: Option<Arc<Pool>>,
}

/// Expiry times in milliseconds since the Unix epoch. `None` where TLS is off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
pub struct ExpiryTimes {
    /// The certificate for S3 clients.
    #[n(0)]
    pub s3_ms: Option<u64>,
    /// The certificate for other nodes.
    #[n(1)]
    pub nodes_ms: Option<u64>,
}

impl Certificates {
    /// The current expiry times. Certificates can be replaced while the process runs.
    pub fn expiry(&self) -> ExpiryTimes {
        ExpiryTimes {
            s3_ms: self.s3.as_ref().and_then(|tls| tls.valid_until()).map(WallTime::as_millis),
            nodes_ms: self.nodes.as_ref().and_then(|pool| pool.valid_until()).map(WallTime::as_millis),
        }
    }
}

impl From<ExpiryTimes> for CertificateExpiry {
    fn from(expiry: ExpiryTimes) -> Self {
        Self { s3_ms: expiry.s3_ms, nodes_ms: expiry.nodes_ms }
    }
}
