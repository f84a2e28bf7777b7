//! TLS for the S3 endpoint: flags and configuration. TLS between nodes is in `node_tls`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_gateway::tls::{Tls, TlsError, TlsFiles};
use clap::Args;
use serde::{Deserialize, Serialize};

/// The flags for TLS on the S3 endpoint.
#[derive(Debug, Clone, Default, Args)]
pub struct TlsArgs {
    /// Serve S3 over TLS with this certificate chain (PEM). Replaced files are reloaded within seconds.
    #[arg(long, value_name = "FILE", env = "CAIRN_TLS_CERT", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert (PEM).
    #[arg(long, value_name = "FILE", env = "CAIRN_TLS_KEY", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
}

/// The `[tls]` table of a configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// The certificate chain.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

impl TlsArgs {
    /// The configuration, if the flags are set. Paths are made absolute because they may be written to a file.
    pub fn config(&self) -> std::io::Result<Option<TlsConfig>> {
        let (Some(certificate), Some(key)) = (&self.tls_cert, &self.tls_key) else { return Ok(None) };
        Ok(Some(TlsConfig { certificate: std::path::absolute(certificate)?, key: std::path::absolute(key)? }))
    }
}

impl TlsConfig {
    /// Resolves relative paths against `dir`.
    pub fn relative_to(self, dir: &Path) -> Self {
        Self { certificate: dir.join(self.certificate), key: dir.join(self.key) }
    }

    /// Loads the files.
    pub fn open(&self) -> Result<Arc<Tls>, TlsError> {
        Tls::open(TlsFiles { certificate: self.certificate.clone(), key: self.key.clone() })
    }
}

/// The URL of an S3 address.
pub fn endpoint(address: std::net::SocketAddr, tls: bool) -> String {
    format!("{}://{address}", if tls { "https" } else { "http" })
}
