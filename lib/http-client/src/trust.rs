//! How a client verifies a server's TLS certificate.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    WantsVerifier,
};

/// The most that is read of a certificate file.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The certificates that the client accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trust {
    /// Those issued by the system's root certificates.
    System,
    /// Certificates issued by the authorities in a PEM file, and the authorities' own certificates.
    Authorities(PathBuf),
    /// Only the first certificate in a PEM file, regardless of its names. Used for a server on the same machine.
    Pinned(PathBuf),
    /// Any certificate.
    Insecure,
}

/// Certificates could not be read, parsed or used as roots. `origin` names their file or source.
#[derive(Debug, thiserror::Error)]
#[error("{origin}: {reason}")]
pub struct TrustError {
    origin: String,
    reason: String,
}

impl TrustError {
    fn new(path: &Path, reason: impl ToString) -> Self {
        Self { origin: path.display().to_string(), reason: reason.to_string() }
    }
}

/// A TLS configuration that trusts the certificate authorities in `ca_pem`, or else those of the system.
pub fn tls_config(ca_pem: Option<&str>) -> Result<ClientConfig, TrustError> {
    let Some(pem) = ca_pem else { return Trust::System.config() };
    let origin = Path::new("CA certificate");
    authorities(parse(pem.as_bytes(), origin)?, origin)
}

impl Trust {
    /// A configuration that accepts no certificate, for connections that do not use TLS.
    pub fn plaintext() -> ClientConfig {
        builder().with_root_certificates(RootCertStore::empty()).with_no_client_auth()
    }

    pub fn config(&self) -> Result<ClientConfig, TrustError> {
        match self {
            Self::System => {
                let mut roots = RootCertStore::empty();
                // An unreadable root matters only if a server needs it, and then the handshake reports it.
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
                Ok(builder().with_root_certificates(roots).with_no_client_auth())
            }
            Self::Authorities(path) => authorities(certificates(path)?, path),
            Self::Pinned(path) => Ok(pinned(Some(certificates(path)?.remove(0)))),
            Self::Insecure => Ok(pinned(None)),
        }
    }
}

fn authorities(certificates: Vec<CertificateDer<'static>>, origin: &Path) -> Result<ClientConfig, TrustError> {
    let mut roots = RootCertStore::empty();
    for certificate in &certificates {
        roots.add(certificate.clone()).map_err(|error| TrustError::new(origin, error))?;
    }
    let standard = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::new(provider())).build();
    let standard = standard.map_err(|error| TrustError::new(origin, error))?;
    let verifier = Arc::new(AuthorityVerifier { standard, certificates });
    Ok(builder().dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

/// Reads the certificates in a PEM file; there is at least one.
fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    let file = std::fs::File::open(path).map_err(|error| TrustError::new(path, error))?;
    parse(file.take(FILE_BYTES_MAX), path)
}

fn parse(pem: impl Read, origin: &Path) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_reader_iter(pem).collect();
    let found = found.map_err(|error| TrustError::new(origin, error))?;
    if found.is_empty() { Err(TrustError::new(origin, "no certificate in PEM format was found")) } else { Ok(found) }
}

#[expect(deprecated, reason = "the only alternative, aws-lc, would add a second cryptography library")]
fn provider() -> CryptoProvider {
    ring::default_provider()
}

fn builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()));
    builder.with_safe_default_protocol_versions().expect("ring supports TLS 1.2 and 1.3")
}

fn pinned(certificate: Option<CertificateDer<'static>>) -> ClientConfig {
    let verifier = Arc::new(PinnedVerifier { certificate, provider: provider() });
    builder().dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth()
}

/// Verifies like the standard verifier, but also accepts a server that presents one of the trusted CA certificates as its own, as
/// OpenSSL does. `openssl req -x509` marks a self-signed certificate as a CA, and the standard verifier refuses a CA certificate
/// from a server.
#[derive(Debug)]
struct AuthorityVerifier {
    standard: Arc<WebPkiServerVerifier>,
    certificates: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for AuthorityVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.standard.verify_server_cert(end_entity, intermediates, name, ocsp_response, now) {
            // When the standard verifier raises this error, it has checked the validity period but not yet the server name, so
            // the name is checked here.
            Err(Error::InvalidCertificate(CertificateError::Other(reason)))
                if matches!(reason.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
            {
                if !self.certificates.iter().any(|certificate| certificate[..] == end_entity[..]) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

/// Accepts one certificate, or any if none is pinned.
#[derive(Debug)]
struct PinnedVerifier {
    certificate: Option<CertificateDer<'static>>,
    provider: CryptoProvider,
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.certificate.as_ref().is_none_or(|certificate| certificate == end_entity) {
            return Ok(ServerCertVerified::assertion());
        }
        Err(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
