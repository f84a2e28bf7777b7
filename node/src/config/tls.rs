//! TLS for the S3 endpoint. TLS between nodes is in `node_tls`.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_gateway::tls::{Tls, TlsError, TlsFiles};
use serde::{Deserialize, Serialize};

/// The `[tls]` table of a configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl TlsConfig {
    pub fn open(&self) -> Result<Arc<Tls>, TlsError> {
        Tls::open(TlsFiles { certificate: self.certificate.clone(), key: self.key.clone() })
    }
}

/// The URL of a listener. If it listens on all interfaces, the URL names the loopback address.
pub fn endpoint(mut address: std::net::SocketAddr, tls: bool) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
    }
    format!("{}://{address}", if tls { "https" } else { "http" })
}
