//! Whom a command believes that it speaks to the server that it means.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_gateway::tls::{TlsError, authorities, certificates, provider};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    WantsVerifier,
};

/// Whom it believes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trust {
    /// Whom this machine trusts.
    System,
    /// Whatever the certificates in a file have signed.
    Authorities(PathBuf),
    /// The very certificate in a file, whatever names it has: that of a server on this machine, as its directory says.
    Exactly(PathBuf),
    /// Whoever answers: where that was asked for aloud.
    Anybody,
}

fn begin(provider: Arc<CryptoProvider>) -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    config.expect("the provider speaks TLS 1.2 and 1.3")
}

/// For connections without TLS: nobody is believed.
pub fn nobody() -> ClientConfig {
    begin(provider()).with_root_certificates(RootCertStore::empty()).with_no_client_auth()
}

impl Trust {
    /// What TLS is spoken by.
    pub fn config(&self) -> Result<ClientConfig, TlsError> {
        let provider = provider();
        let config = begin(provider.clone());
        let mut roots = RootCertStore::empty();
        match self {
            // What cannot be loaded of them is missed where it is needed, by name.
            Self::System => drop(roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs)),
            Self::Authorities(path) => roots = authorities(path)?,
            Self::Exactly(path) => return Ok(without(config, Some(certificates(path)?.remove(0)), provider)),
            Self::Anybody => return Ok(without(config, None, provider)),
        }
        Ok(config.with_root_certificates(roots).with_no_client_auth())
    }
}

fn without(
    config: ConfigBuilder<ClientConfig, WantsVerifier>,
    certificate: Option<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
) -> ClientConfig {
    let verifier = Arc::new(Without { certificate, provider });
    config.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth()
}

/// Believes without an authority: one certificate, or any.
#[derive(Debug)]
struct Without {
    certificate: Option<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Without {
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
