//! TLS as a person asks for it: two files, by flags or in a file. Whether S3 is served with it is said to commands on this machine, which then
//! trust that very certificate. Between nodes it is [`nodes`]' affair; [`expiry`] says in time when a certificate ends.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_gateway::tls::{Tls, TlsError, TlsFiles};
use clap::Args;
use serde::{Deserialize, Serialize};

/// Certificate and key, as flags.
#[derive(Debug, Clone, Default, Args)]
pub struct TlsArgs {
    /// Serve S3 with TLS, with this certificate and those that it is signed by (PEM). Replaced files are taken over within seconds.
    #[arg(long, value_name = "FILE", env = "CAIRN_TLS_CERT", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// The certificate's private key (PEM).
    #[arg(long, value_name = "FILE", env = "CAIRN_TLS_KEY", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
}

/// The same in a server's or a node's file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// The certificate, and behind it those that it is signed by.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl TlsArgs {
    /// What the flags say, if they say anything. Paths are made absolute: they may be written into a file.
    pub fn config(&self) -> std::io::Result<Option<TlsConfig>> {
        let (Some(certificate), Some(key)) = (&self.tls_cert, &self.tls_key) else { return Ok(None) };
        Ok(Some(TlsConfig { certificate: std::path::absolute(certificate)?, key: std::path::absolute(key)? }))
    }
}

impl TlsConfig {
    /// With paths that are relative to a directory.
    pub fn below(self, dir: &Path) -> Self {
        Self { certificate: dir.join(self.certificate), key: dir.join(self.key) }
    }

    /// Reads the files.
    pub fn open(&self) -> Result<Arc<Tls>, TlsError> {
        Tls::open(TlsFiles { certificate: self.certificate.clone(), key: self.key.clone() })
    }
}

/// Where S3 is served, as an address for clients.
pub fn endpoint(address: std::net::SocketAddr, tls: bool) -> String {
    format!("{}://{address}", if tls { "https" } else { "http" })
}
