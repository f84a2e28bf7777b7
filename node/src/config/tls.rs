//! TLS for the S3 endpoint. TLS between nodes is in `node_tls`.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_gateway::tls::{Tls, TlsError, TlsFiles};
use serde::{Deserialize, Serialize};

/// The `[tls]` table of a configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// The certificate chain.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

impl TlsConfig {
    /// Loads the files.
    pub fn open(&self) -> Result<Arc<Tls>, TlsError> {
        Tls::open(TlsFiles { certificate: self.certificate.clone(), key: self.key.clone() })
    }
}

/// The URL of a listener. One on all interfaces is reached over loopback.
pub fn endpoint(mut address: std::net::SocketAddr, tls: bool) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
    }
    format!("{}://{address}", if tls { "https" } else { "http" })
}
