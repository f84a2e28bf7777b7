//! Mutual TLS between nodes: configuration and reloading of replaced certificate files.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_cluster::Network;
use cairn_cluster::network::tcp::TcpNetwork;
use cairn_cluster::network::tls::{TlsCredentials, TlsNetwork};
use cairn_core::lock::Mutex;
use cairn_gateway::tls::{TlsError, TlsFiles, load_roots, provider, reload_periodically};
use rustls::RootCertStore;
use serde::{Deserialize, Serialize};

/// The `[node_tls]` table of a configuration file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeTlsConfig {
    /// This node's certificate chain.
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// The trusted CA certificates.
    pub authorities: PathBuf,
    /// Also communicate with nodes that have no TLS. Set this only while a cluster migrates to or from TLS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_plaintext: bool,
}

impl NodeTlsConfig {
    pub fn open(&self) -> Result<Arc<NodeTls>, TlsError> {
        let (identity, loaded) = self.read()?;
        let network = Arc::new(TlsNetwork::new(TcpNetwork::shared(), identity, self.allow_plaintext));
        Ok(Arc::new(NodeTls { config: self.clone(), network, loaded: Mutex::new(loaded) }))
    }

    fn read(&self) -> Result<(TlsCredentials, Loaded), TlsError> {
        let (roots, provider) = (load_roots(&self.authorities)?, provider());
        let files = TlsFiles { certificate: self.certificate.clone(), key: self.key.clone() };
        let certificate = files.read(&provider)?;
        let identity = TlsCredentials::new(certificate.certified, Arc::new(roots.clone()), provider);
        let identity = identity.map_err(|error| TlsError::Malformed {
            path: self.certificate.clone(),
            reason: format!("other nodes would reject this certificate: {error}"),
        })?;
        let identity = identity.valid_until(certificate.valid_until);
        Ok((identity, Loaded { certificate: certificate.hash, roots }))
    }
}

/// The network for a short-lived command. Certificates are not reloaded.
pub fn connect_network(config: Option<&NodeTlsConfig>) -> Result<Arc<dyn Network>, TlsError> {
    config.map_or_else(|| Ok(TcpNetwork::shared()), |config| Ok(config.open()?.network()))
}

/// What was last loaded, to detect changes.
#[derive(Debug)]
struct Loaded {
    certificate: [u8; 32],
    roots: RootCertStore,
}

/// A TLS network and the files that configure it.
#[derive(Debug)]
pub struct NodeTls {
    config: NodeTlsConfig,
    network: Arc<TlsNetwork>,
    loaded: Mutex<Loaded>,
}

impl NodeTls {
    pub fn network(&self) -> Arc<dyn Network> {
        self.network.clone()
    }

    /// Reloads the files and returns whether they had changed.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let (identity, current) = self.config.read()?;
        let mut loaded = self.loaded.lock();
        let changed = current.certificate != loaded.certificate || current.roots.roots != loaded.roots.roots;
        if changed {
            self.network.renew(identity);
            *loaded = current;
        }
        Ok(changed)
    }

    /// Reloads the files periodically. Never returns.
    pub async fn reload_periodically(self: Arc<Self>) {
        reload_periodically(&self.config.certificate, || self.reload()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    use super::*;

    /// Writes a CA and a certificate, signed by that CA if `own` is set and by an unrelated one otherwise.
    fn write_certificates(config: &NodeTlsConfig, own: bool) {
        let generate_ca = || {
            let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::new(Vec::new()).unwrap());
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            (params.self_signed(&key).unwrap().pem(), Issuer::new(params, key))
        };
        let ((text, authority), (_, other_ca), key) = (generate_ca(), generate_ca(), KeyPair::generate().unwrap());
        let params = CertificateParams::new(vec!["nodes".to_owned()]).unwrap();
        let certificate = params.signed_by(&key, if own { &authority } else { &other_ca }).unwrap();
        fs::write(&config.authorities, text).unwrap();
        fs::write(&config.certificate, certificate.pem()).unwrap();
        fs::write(&config.key, key.serialize_pem()).unwrap();
        fs::set_permissions(&config.key, fs::Permissions::from_mode(0o600)).unwrap();
    }

    #[test]
    fn replaced_files_are_reloaded_only_if_valid() {
        let home = tempfile::tempdir().unwrap();
        let paths = ["ca.crt", "node.crt", "node.key"].map(PathBuf::from);
        let [authorities, certificate, key] = paths;
        let [certificate, key, authorities] =
            [certificate, key, authorities].map(|file: std::path::PathBuf| home.path().join(file));
        let config = NodeTlsConfig { certificate, key, authorities, allow_plaintext: false };
        assert!(matches!(config.open(), Err(TlsError::File { .. })));
        write_certificates(&config, false);
        let error = config.open().unwrap_err().to_string();
        assert!(error.contains("node.crt") && error.contains("other nodes would reject this certificate"), "{error}");
        write_certificates(&config, true);
        let tls = config.open().unwrap();
        assert!(!tls.reload().unwrap());
        write_certificates(&config, true);
        assert!(tls.reload().unwrap() && !tls.reload().unwrap());
        write_certificates(&config, false);
        assert!(tls.reload().is_err(), "an untrusted certificate must not be loaded");
    }
}
