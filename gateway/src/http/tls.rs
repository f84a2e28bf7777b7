//! TLS for clients: a certificate and its key from files, taken anew when they change.
//!
//! ```text
//! accept -> patience -> [handshake, with the certificate of this moment] -> HTTP/1.1
//!                                ^
//! files, looked at every 10 s ---+    what cannot be used is said, and the one before stays
//! ```
//! So a certificate is renewed by replacing two files. Connections that are open keep what they began with.

mod validity;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use std::{fs, io};

use cairn_core::WallTime;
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

/// How often the files are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// No certificate with its chain is longer.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// How long a client may take for its handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// Where certificate and key are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate, and behind it those that it is signed by, as PEM.
    pub certificate: PathBuf,
    /// Its private key, as PEM.
    pub key: PathBuf,
}

/// Why a certificate cannot be used. Mend the files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("{path}: {source}", path = path.display())]
    File {
        /// Which file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A file does not hold what it should.
    #[error("{path}: {what}", path = path.display())]
    Malformed {
        /// Which file.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// Everybody on the machine may read the key.
    #[error("{path} can be read by everybody: run `chmod o-rwx {path}`", path = .0.display())]
    Open(PathBuf),
}

/// What was read, and a hash of it to tell whether it is still the same. The key's text is not kept.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The certificate, those that it is signed by, and its key.
    pub certified: Arc<CertifiedKey>,
    /// What both files are to be recognised by.
    pub hash: [u8; 32],
    /// Until when it is valid; none where it does not say so in a way that is understood.
    pub valid_until: Option<WallTime>,
}

/// The certificate of this moment.
#[derive(Debug)]
struct Current(RwLock<Certificate>);

impl ResolvesServerCert for Current {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read().unwrap_or_else(PoisonError::into_inner).certified.clone())
    }
}

/// TLS as a gateway speaks it.
pub struct Tls {
    files: TlsFiles,
    provider: Arc<CryptoProvider>,
    current: Arc<Current>,
    acceptor: TlsAcceptor,
}

impl core::fmt::Debug for Tls {
    /// Without the key.
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Tls").field("files", &self.files).finish_non_exhaustive()
    }
}

/// What TLS is computed with.
#[expect(
    deprecated,
    reason = "it is so for want of key exchanges against quantum computers; those take a provider with a build of its own"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

impl Tls {
    /// Reads the files.
    pub fn open(files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        let provider = provider();
        let current = Arc::new(Current(RwLock::new(files.read(&provider)?)));
        let config = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
        let config = config.expect("the provider speaks TLS 1.2 and 1.3").with_no_client_auth();
        let mut config = config.with_cert_resolver(current.clone());
        // As AWS does. Over HTTP/2 some clients wait a second for leave to send each body, which hyper gives by itself only over
        // HTTP/1.1.
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Arc::new(Self { files, provider, current, acceptor: TlsAcceptor::from(Arc::new(config)) }))
    }

    /// Where certificate and key are.
    pub fn files(&self) -> &TlsFiles {
        &self.files
    }

    /// Until when the certificate of this moment is valid.
    pub fn valid_until(&self) -> Option<WallTime> {
        self.current.0.read().unwrap_or_else(PoisonError::into_inner).valid_until
    }

    /// Greets a client.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: S) -> io::Result<TlsStream<S>> {
        match tokio::time::timeout(HANDSHAKE_MAX, self.acceptor.accept(stream)).await {
            Ok(greeted) => greeted,
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the client takes too long for its handshake")),
        }
    }

    /// Looks at the files, and takes over what is new. Whether something was.
    pub fn renew(&self) -> Result<bool, TlsError> {
        let found = self.files.read(&self.provider)?;
        let mut current = self.current.0.write().unwrap_or_else(PoisonError::into_inner);
        let news = found.hash != current.hash;
        if news {
            *current = found;
        }
        Ok(news)
    }

    /// Renews for as long as it may.
    pub async fn keep(self: Arc<Self>) {
        keep(&self.files.certificate, || self.renew()).await;
    }
}

/// Looks at the files of a certificate again and again, and says what came of it.
pub async fn keep(certificate: &Path, renew: impl Fn() -> Result<bool, TlsError>) {
    let mut last = None;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let said = match renew() {
            Ok(true) => {
                tracing::info!(certificate = %certificate.display(), "a new certificate is in use");
                None
            }
            Ok(false) => None,
            Err(error) => Some(error.to_string()),
        };
        // Said once, not every ten seconds.
        if let Some(error) = said.as_ref().filter(|_| said != last) {
            tracing::warn!(error, "the certificate cannot be renewed: the one before stays in use");
        }
        last = said;
    }
}

fn bounded(path: &Path) -> Result<Zeroizing<Vec<u8>>, TlsError> {
    let failed = |source| TlsError::File { path: path.to_owned(), source };
    if fs::metadata(path).map_err(failed)?.len() > FILE_BYTES_MAX {
        return Err(TlsError::Malformed { path: path.to_owned(), what: "it is too long".to_owned() });
    }
    fs::read(path).map(Zeroizing::new).map_err(failed)
}

impl TlsFiles {
    /// Reads them, and refuses what does not go together.
    pub fn read(&self, provider: &CryptoProvider) -> Result<Certificate, TlsError> {
        let malformed = |path: &Path, what: String| TlsError::Malformed { path: path.to_owned(), what };
        let (chain, key) = (bounded(&self.certificate)?, bounded(&self.key)?);
        let mode = fs::metadata(&self.key).map_err(|source| TlsError::File { path: self.key.clone(), source })?;
        if mode.permissions().mode() & 0o007 != 0 {
            return Err(TlsError::Open(self.key.clone()));
        }
        let certificates = parse(&self.certificate, &chain)?;
        let valid_until = validity::valid_until(&certificates[0]);
        // The parser's words may repeat what stands there, and a key stands there.
        let private = PrivateKeyDer::from_pem_slice(&key)
            .map_err(|_| malformed(&self.key, "there is no private key in it, or it is damaged".to_owned()))?;
        let certified = CertifiedKey::from_der(certificates, private, provider)
            .map_err(|error| malformed(&self.key, format!("it does not go with the certificate: {error}")))?;
        let mut hash = Sha256::new();
        hash.update(&*chain);
        hash.update(&*key);
        Ok(Certificate { certified: Arc::new(certified), hash: hash.finalize().into(), valid_until })
    }
}

/// Whoever the certificates in a file have signed is believed.
pub fn authorities(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        let added = roots.add(certificate);
        added.map_err(|error| TlsError::Malformed { path: path.to_owned(), what: error.to_string() })?;
    }
    Ok(roots)
}

/// The certificates in a file: at least one.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse(path, &bounded(path)?)
}

fn parse(path: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let malformed = |what: String| TlsError::Malformed { path: path.to_owned(), what };
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    let found = found.map_err(|error| malformed(error.to_string()))?;
    if found.is_empty() { Err(malformed("there is no certificate in it".to_owned())) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertifiedKey as Made, generate_simple_self_signed};

    use super::*;

    fn write(files: &TlsFiles, made: &Made<rcgen::KeyPair>) {
        fs::write(&files.certificate, made.cert.pem()).unwrap();
        fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
        fs::set_permissions(&files.key, fs::Permissions::from_mode(0o600)).unwrap();
    }

    fn draw() -> Made<rcgen::KeyPair> {
        generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap()
    }

    #[test]
    fn a_certificate_is_taken_anew_and_never_given_up_for_a_bad_one() {
        let home = tempfile::tempdir().unwrap();
        let files = TlsFiles { certificate: home.path().join("tls.crt"), key: home.path().join("tls.key") };
        assert!(matches!(Tls::open(files.clone()), Err(TlsError::File { .. })));
        let (first, second) = (draw(), draw());
        write(&files, &first);
        let tls = Tls::open(files.clone()).unwrap();
        let in_use = || tls.current.0.read().unwrap().certified.cert[0].clone();
        assert_eq!(in_use(), *first.cert.der());
        assert!(!tls.renew().unwrap());
        // Half of a renewal: the certificate is new, the key is not.
        fs::write(&files.certificate, second.cert.pem()).unwrap();
        assert!(matches!(tls.renew(), Err(TlsError::Malformed { .. })));
        assert_eq!(in_use(), *first.cert.der());
        write(&files, &second);
        assert!(tls.renew().unwrap());
        assert_eq!(in_use(), *second.cert.der());
        fs::set_permissions(&files.key, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(matches!(tls.renew(), Err(TlsError::Open(_))));
        fs::write(&files.certificate, "").unwrap();
        assert!(tls.renew().is_err());
        assert!(!format!("{tls:?}").contains("PRIVATE"));
    }
}
