//! TLS for clients, with a certificate and key that are reloaded when their files change.
//!
//! The files are polled every 10 seconds, so a certificate is renewed by replacing them. If the new files are unusable,
//! a warning is logged and the previous certificate stays in use. Open connections are not affected.

pub mod validity;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use cairn_core::WallTime;
use cairn_core::lock::RwLock;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, ServerConfig};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use zeroize::Zeroizing;

const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// Size limit for a certificate chain or key file.
const FILE_BYTES_MAX: u64 = 1 << 20;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The PEM certificate, followed by its chain.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// Why a certificate or key file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{path}: {source}", path = path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{path}: {reason}", path = path.display())]
    Malformed { path: PathBuf, reason: String },
    #[error("{path} is readable by all users: run `chmod o-rwx {path}`", path = .0.display())]
    KeyWorldReadable(PathBuf),
}

/// A loaded certificate. The PEM text of the key is not kept.
#[derive(Debug, Clone)]
pub struct Certificate {
    pub certified: Arc<CertifiedKey>,
    /// Hash of both files, to detect changes.
    pub hash: [u8; 32],
    /// The expiry time, or `None` if it cannot be parsed.
    pub valid_until: Option<WallTime>,
}

#[derive(Debug)]
pub struct Current(pub RwLock<Certificate>);

impl ResolvesServerCert for Current {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read().certified.clone())
    }
}

pub struct Tls {
    files: TlsFiles,
    provider: Arc<CryptoProvider>,
    pub current: Arc<Current>,
    acceptor: TlsAcceptor,
}

// Omits the key.
cairn_core::opaque_debug!(Tls, files);

/// The cryptography provider for all TLS connections.
#[expect(
    deprecated,
    reason = "deprecated only for its lack of post-quantum key exchange; the alternative provider needs its own \
     native build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

impl Tls {
    pub fn open(files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        let provider = provider();
        let current = Arc::new(Current(RwLock::new(files.read(&provider)?)));
        let config = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
        let config = config.expect("the provider supports TLS 1.2 and 1.3").with_no_client_auth();
        let mut config = config.with_cert_resolver(current.clone());
        // Offer only HTTP/1.1, like AWS. Some clients wait a second for `100 Continue` before each body, and hyper sends that
        // response automatically only over HTTP/1.1.
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Arc::new(Self { files, provider, current, acceptor: TlsAcceptor::from(Arc::new(config)) }))
    }

    pub fn files(&self) -> &TlsFiles {
        &self.files
    }

    pub fn valid_until(&self) -> Option<WallTime> {
        self.current.0.read().valid_until
    }

    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<TlsStream<S>> {
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, self.acceptor.accept(stream)).await {
            Ok(result) => result,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timed out")),
        }
    }

    /// Reloads the files. Returns whether the certificate changed.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let found = self.files.read(&self.provider)?;
        let mut current = self.current.0.write();
        let changed = found.hash != current.hash;
        if changed {
            *current = found;
        }
        Ok(changed)
    }

    /// Reloads the files periodically. Never returns.
    pub async fn reload_periodically(self: Arc<Self>) {
        reload_periodically(&self.files.certificate, || self.reload()).await;
    }
}

/// Calls `reload` periodically and logs the outcome. Never returns.
pub async fn reload_periodically(certificate: &Path, reload: impl Fn() -> Result<bool, TlsError>) {
    let mut last = None;
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let failure = match reload() {
            Ok(true) => {
                tracing::info!(certificate = %certificate.display(), "loaded a new TLS certificate");
                None
            }
            Ok(false) => None,
            Err(error) => Some(error.to_string()),
        };
        // Log each distinct error only once.
        if let Some(error) = failure.as_ref().filter(|_| failure != last) {
            tracing::warn!(error, "cannot reload the TLS certificate; the previous one stays in use");
        }
        last = failure;
    }
}

fn read_bounded(path: &Path) -> Result<Zeroizing<Vec<u8>>, TlsError> {
    let failed = |source| TlsError::File { path: path.to_owned(), source };
    if fs::metadata(path).map_err(failed)?.len() > FILE_BYTES_MAX {
        return Err(TlsError::Malformed { path: path.to_owned(), reason: "file is too large".to_owned() });
    }
    fs::read(path).map(Zeroizing::new).map_err(failed)
}

impl TlsFiles {
    /// Loads both files and checks that the key matches the certificate.
    pub fn read(&self, provider: &CryptoProvider) -> Result<Certificate, TlsError> {
        let malformed = |path: &Path, reason: String| TlsError::Malformed { path: path.to_owned(), reason };
        let (chain, key) = (read_bounded(&self.certificate)?, read_bounded(&self.key)?);
        let mode = fs::metadata(&self.key).map_err(|source| TlsError::File { path: self.key.clone(), source })?;
        if mode.permissions().mode() & 0o007 != 0 {
            return Err(TlsError::KeyWorldReadable(self.key.clone()));
        }
        let certificates = parse(&self.certificate, &chain)?;
        let valid_until = validity::valid_until(&certificates[0]);
        // Discard the parser's message, because it may quote key material.
        let private = PrivateKeyDer::from_pem_slice(&key)
            .map_err(|_| malformed(&self.key, "file contains no valid private key".to_owned()))?;
        let certified = CertifiedKey::from_der(certificates, private, provider)
            .map_err(|error| malformed(&self.key, format!("key does not match the certificate: {error}")))?;
        let mut hash = Sha256::new();
        hash.update(&*chain);
        hash.update(&*key);
        Ok(Certificate { certified: Arc::new(certified), hash: hash.finalize().into(), valid_until })
    }
}

pub fn load_roots(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        let added = roots.add(certificate);
        added.map_err(|error| TlsError::Malformed { path: path.to_owned(), reason: error.to_string() })?;
    }
    Ok(roots)
}

/// Whether a file contains a self-signed certificate, so that a client can use the file as its CA bundle.
pub fn contains_root(path: &Path) -> Result<bool, TlsError> {
    Ok(certificates(path)?.iter().any(|certificate| validity::is_self_issued(certificate) == Some(true)))
}

/// Loads the certificates in a file. Fails if there are none.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse(path, &read_bounded(path)?)
}

fn parse(path: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let malformed = |reason: String| TlsError::Malformed { path: path.to_owned(), reason };
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    let found = found.map_err(|error| malformed(error.to_string()))?;
    if found.is_empty() { Err(malformed("file contains no certificate".to_owned())) } else { Ok(found) }
}

/// The protocol version of a connection, as `s3:TlsVersion` spells it.
pub fn version<S>(stream: &TlsStream<S>) -> Option<&'static str> {
    match stream.get_ref().1.protocol_version()? {
        rustls::ProtocolVersion::TLSv1_2 => Some("1.2"),
        rustls::ProtocolVersion::TLSv1_3 => Some("1.3"),
        _ => None,
    }
}
