//! TLS between nodes as a person asks for it: a certificate, its key, and the authorities of which everybody's must be. Replaced files
//! are taken over while the node runs.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use cairn_cluster::Network;
use cairn_cluster::network::tcp::TcpNetwork;
use cairn_cluster::network::tls::{Papers, TlsNetwork};
use cairn_gateway::tls::{TlsError, TlsFiles, authorities, keep, provider};
use clap::Args;
use rustls::RootCertStore;
use serde::{Deserialize, Serialize};

/// The three files, as flags.
#[derive(Debug, Clone, Default, Args)]
pub struct NodeTlsArgs {
    /// Speak TLS with the other nodes, and nothing else, with this certificate (PEM). No name in it matters; all nodes may have the same.
    #[arg(long, value_name = "FILE", env = "CAIRN_NODE_CERT", requires = "node_key", requires = "node_ca")]
    pub node_cert: Option<PathBuf>,
    /// That certificate's private key (PEM).
    #[arg(long, value_name = "FILE", env = "CAIRN_NODE_KEY", requires = "node_cert")]
    pub node_key: Option<PathBuf>,
    /// Whose certificates the other nodes must have (PEM): an authority of the cluster's own.
    #[arg(long, value_name = "FILE", env = "CAIRN_NODE_CA", requires = "node_cert")]
    pub node_ca: Option<PathBuf>,
}

/// The same in a node's file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeTlsConfig {
    /// What this node shows to others, and behind it those that it is signed by.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// Whose certificates are believed.
    pub authorities: PathBuf,
    /// Whether nodes without TLS are spoken to as well: while a cluster goes over from one to the other, and no longer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plain_too: bool,
}

impl NodeTlsArgs {
    /// What the flags say, if they say anything. Paths are made absolute: they are written into a file.
    pub fn config(&self) -> std::io::Result<Option<NodeTlsConfig>> {
        let (Some(certificate), Some(key), Some(authorities)) = (&self.node_cert, &self.node_key, &self.node_ca) else {
            return Ok(None);
        };
        Ok(Some(NodeTlsConfig {
            certificate: std::path::absolute(certificate)?,
            key: std::path::absolute(key)?,
            authorities: std::path::absolute(authorities)?,
            plain_too: false,
        }))
    }
}

impl NodeTlsConfig {
    /// With paths that are relative to a directory.
    pub fn below(self, dir: &Path) -> Self {
        Self {
            certificate: dir.join(self.certificate),
            key: dir.join(self.key),
            authorities: dir.join(self.authorities),
            ..self
        }
    }

    /// Reads the files.
    pub fn open(&self) -> Result<Arc<NodeTls>, TlsError> {
        let (papers, seen) = self.read()?;
        let network = Arc::new(TlsNetwork::over(TcpNetwork::shared(), papers, self.plain_too));
        Ok(Arc::new(NodeTls { config: self.clone(), network, seen: Mutex::new(seen) }))
    }

    fn read(&self) -> Result<(Papers, Seen), TlsError> {
        let (roots, provider) = (authorities(&self.authorities)?, provider());
        let files = TlsFiles { certificate: self.certificate.clone(), key: self.key.clone() };
        let certificate = files.read(&provider)?;
        let papers = Papers::new(certificate.certified, Arc::new(roots.clone()), provider);
        let papers = papers.map_err(|error| TlsError::Malformed {
            path: self.certificate.clone(),
            what: format!("no other node would believe it: {error}"),
        })?;
        let papers = papers.valid_until(certificate.valid_until);
        Ok((papers, Seen { certificate: certificate.hash, roots }))
    }
}

/// The way to other nodes for a command that asks one of them and ends.
pub fn way(config: Option<&NodeTlsConfig>) -> Result<Arc<dyn Network>, TlsError> {
    config.map_or_else(|| Ok(TcpNetwork::shared()), |config| Ok(config.open()?.network()))
}

/// What was in the files when they were last taken over.
#[derive(Debug)]
struct Seen {
    certificate: [u8; 32],
    roots: RootCertStore,
}

/// The way to other nodes, and the files that it depends on.
#[derive(Debug)]
pub struct NodeTls {
    config: NodeTlsConfig,
    network: Arc<TlsNetwork>,
    seen: Mutex<Seen>,
}

impl NodeTls {
    /// The way.
    pub fn network(&self) -> Arc<dyn Network> {
        self.network.clone()
    }

    /// Looks at the files, and takes over what is new. Whether something was.
    pub fn renew(&self) -> Result<bool, TlsError> {
        let (papers, found) = self.config.read()?;
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let news = found.certificate != seen.certificate || found.roots.roots != seen.roots.roots;
        if news {
            self.network.renew(papers);
            *seen = found;
        }
        Ok(news)
    }

    /// Renews for as long as it may.
    pub async fn keep(self: Arc<Self>) {
        keep(&self.config.certificate, || self.renew()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    use super::*;

    /// An authority in its file, and a certificate of it or of another one.
    fn certify(config: &NodeTlsConfig, own: bool) {
        let draw = || {
            let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::new(Vec::new()).unwrap());
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            (params.self_signed(&key).unwrap().pem(), Issuer::new(params, key))
        };
        let ((text, authority), (_, stranger), key) = (draw(), draw(), KeyPair::generate().unwrap());
        let params = CertificateParams::new(vec!["nodes".to_owned()]).unwrap();
        let certificate = params.signed_by(&key, if own { &authority } else { &stranger }).unwrap();
        fs::write(&config.authorities, text).unwrap();
        fs::write(&config.certificate, certificate.pem()).unwrap();
        fs::write(&config.key, key.serialize_pem()).unwrap();
        fs::set_permissions(&config.key, fs::Permissions::from_mode(0o600)).unwrap();
    }

    #[test]
    fn files_are_taken_anew_and_only_where_others_would_believe_them() {
        let home = tempfile::tempdir().unwrap();
        let paths = ["ca.crt", "node.crt", "node.key"].map(PathBuf::from);
        let [authorities, certificate, key] = paths;
        let config = NodeTlsConfig { certificate, key, authorities, plain_too: false }.below(home.path());
        assert!(matches!(config.open(), Err(TlsError::File { .. })));
        certify(&config, false);
        let error = config.open().unwrap_err().to_string();
        assert!(error.contains("node.crt") && error.contains("no other node would believe it"), "{error}");
        certify(&config, true);
        let tls = config.open().unwrap();
        assert!(!tls.renew().unwrap());
        certify(&config, true);
        assert!(tls.renew().unwrap() && !tls.renew().unwrap());
        certify(&config, false);
        assert!(tls.renew().is_err(), "the one before stays in use");
    }
}
