//! A [`Network`] that adds mutual TLS to another network.
//!
//! ```text
//! connect: inner network -> TLS handshake, both certificates signed by a cluster CA -> cluster handshake
//! accept:  inner network -> first byte: 22 means TLS, anything else plaintext -> cluster handshake
//! ```
//!
//! TLS adds confidentiality, and makes the cluster secret alone insufficient to connect. Node identity is still
//! established by the cluster handshake. The names in a certificate are therefore ignored, and all nodes may share one
//! certificate.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use cairn_core::WallTime;
use cairn_core::lock::RwLock;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{Acceptor, BoxStream, ByteStream, Network, TransportSecurity};

/// The TLS record type `handshake`, the first byte of a TLS connection. A cluster handshake starts with a letter.
const TLS_HANDSHAKE_RECORD: u8 = 22;

/// A node's certificate, private key and trusted CAs, as client and server configurations.
#[derive(Clone)]
pub struct TlsCredentials {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    valid_until: Option<WallTime>,
}

// Omits the private key.
cairn_core::opaque_debug!(TlsCredentials);

/// The certificate, key or CA files are invalid or do not match.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidCredentials(String);

impl TlsCredentials {
    /// Builds the configurations. Also verifies the node's own certificate against `authorities`, so that a certificate that
    /// peers would reject is reported at startup.
    pub fn new(
        certified: Arc<CertifiedKey>,
        authorities: Arc<RootCertStore>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, InvalidCredentials> {
        let invalid = |error: &dyn fmt::Display| InvalidCredentials(error.to_string());
        let server_verifier = Arc::new(CaOnlyVerifier { authorities: authorities.clone(), provider: provider.clone() });
        let verifier = WebPkiClientVerifier::builder_with_provider(authorities, provider.clone()).build();
        let verifier = verifier.map_err(|error| invalid(&error))?;
        let (own, chain) = certified.cert.split_first().ok_or_else(|| invalid(&"no certificate found"))?;
        // Check the certificate both as a server's and as a client's, because a node also presents it on its outgoing
        // connections.
        let now = UnixTime::now();
        server_verifier.verify_chain(own, chain, now).map_err(|error| invalid(&error))?;
        verifier.verify_client_cert(own, chain, now).map_err(|error| invalid(&error))?;
        let resolver = Arc::new(SingleCertAndKey::from(certified));
        let client = ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[&TLS13]);
        let client =
            client.map_err(|error| invalid(&error))?.dangerous().with_custom_certificate_verifier(server_verifier);
        let client = client.with_client_cert_resolver(resolver.clone());
        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
        let server = server.map_err(|error| invalid(&error))?.with_client_cert_verifier(verifier);
        let server = server.with_cert_resolver(resolver);
        Ok(Self { client: Arc::new(client), server: Arc::new(server), valid_until: None })
    }

    #[must_use]
    pub fn valid_until(self, valid_until: Option<WallTime>) -> Self {
        Self { valid_until, ..self }
    }
}

/// Accepts any certificate signed by a trusted CA, regardless of the names in it.
#[derive(Debug)]
struct CaOnlyVerifier {
    authorities: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl CaOnlyVerifier {
    fn verify_chain(&self, own: &CertificateDer<'_>, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let algorithms = self.provider.signature_verification_algorithms.all;
        let certificate = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&certificate, &self.authorities, chain, now, algorithms)
    }
}

impl ServerCertVerifier for CaOnlyVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_chain(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("inter-node connections require TLS 1.3".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[derive(Debug)]
pub struct TlsNetwork {
    inner: Arc<dyn Network>,
    credentials: Arc<RwLock<TlsCredentials>>,
    /// Allows peers without TLS, while a cluster migrates to or from it.
    allow_plaintext: bool,
}

fn current(credentials: &RwLock<TlsCredentials>) -> TlsCredentials {
    credentials.read().clone()
}

impl TlsNetwork {
    pub fn new(inner: Arc<dyn Network>, credentials: TlsCredentials, allow_plaintext: bool) -> Self {
        Self { inner, credentials: Arc::new(RwLock::new(credentials)), allow_plaintext }
    }

    /// Sets the credentials for new connections. Open connections are not affected.
    pub fn renew(&self, credentials: TlsCredentials) {
        *self.credentials.write() = credentials;
    }

    async fn connect_tls(&self, to: SocketAddr) -> io::Result<BoxStream> {
        let stream = self.inner.connect(to).await?;
        let connector = TlsConnector::from(current(&self.credentials).client);
        match connector.connect(ServerName::IpAddress(to.ip().into()), stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            // A node without TLS treats the ClientHello as an invalid handshake and closes silently.
            Err(error) if is_closed_by_peer(&error) && self.allow_plaintext => self.inner.connect(to).await,
            Err(error) if is_closed_by_peer(&error) => Err(io::Error::new(
                error.kind(),
                "the peer does not use TLS for inter-node connections, but this node requires it",
            )),
            Err(error) => Err(error),
        }
    }
}

fn is_closed_by_peer(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe)
}

impl Network for TlsNetwork {
    fn transport_security(&self) -> TransportSecurity {
        if self.allow_plaintext { TransportSecurity::Mixed } else { TransportSecurity::Encrypted }
    }

    fn valid_until(&self) -> Option<WallTime> {
        current(&self.credentials).valid_until
    }

    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        self.connect_tls(to).boxed()
    }

    fn listen(&self, at: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Acceptor>>> {
        async move {
            let inner = self.inner.listen(at).await?;
            let (credentials, allow_plaintext) = (self.credentials.clone(), self.allow_plaintext);
            Ok(Box::new(TlsListener { inner, credentials, allow_plaintext }) as Box<dyn Acceptor>)
        }
        .boxed()
    }
}

#[derive(Debug)]
struct TlsListener {
    inner: Box<dyn Acceptor>,
    credentials: Arc<RwLock<TlsCredentials>>,
    allow_plaintext: bool,
}

impl Acceptor for TlsListener {
    fn address(&self) -> SocketAddr {
        self.inner.address()
    }

    /// Returns before the TLS handshake, so that a slow client cannot block others. The TLS handshake runs on the first
    /// read, within the timeout of the cluster handshake.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        async move {
            let (stream, from) = self.inner.accept().await?;
            let opening = open(stream, current(&self.credentials).server, self.allow_plaintext);
            Ok((Box::new(LazyTlsStream::Handshaking(opening.boxed())) as BoxStream, from))
        }
        .boxed()
    }
}

async fn open(stream: BoxStream, config: Arc<ServerConfig>, allow_plaintext: bool) -> io::Result<BoxStream> {
    // The buffer holds only the byte that is inspected here. Later reads bypass it.
    let mut stream = BufReader::with_capacity(1, stream);
    let first = stream.fill_buf().await?.first().copied().ok_or(io::ErrorKind::UnexpectedEof)?;
    if first == TLS_HANDSHAKE_RECORD {
        return Ok(Box::new(TlsAcceptor::from(config).accept(stream).await?));
    }
    // If plaintext is not allowed, close the connection without a reply, as for any unauthenticated peer.
    if allow_plaintext {
        Ok(Box::new(stream))
    } else {
        Err(io::Error::other("plaintext connection rejected: TLS is required"))
    }
}

/// A stream that completes its TLS handshake on first use.
enum LazyTlsStream {
    Handshaking(BoxFuture<'static, io::Result<BoxStream>>),
    Done(BoxStream),
    Failed,
}

impl LazyTlsStream {
    fn poll_done(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut BoxStream>>> {
        if let Self::Handshaking(opening) = self {
            let opened = ready!(opening.as_mut().poll(context));
            *self = Self::Failed;
            *self = Self::Done(opened?);
        }
        match self {
            Self::Done(stream) => Poll::Ready(Ok(Pin::new(stream))),
            Self::Handshaking(_) | Self::Failed => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl ByteStream for LazyTlsStream {
    fn limit_send_buffer(&self, bytes: usize) -> io::Result<bool> {
        match self {
            Self::Done(stream) => stream.limit_send_buffer(bytes),
            Self::Handshaking(_) | Self::Failed => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

impl ByteStream for BufReader<BoxStream> {
    fn limit_send_buffer(&self, bytes: usize) -> io::Result<bool> {
        self.get_ref().limit_send_buffer(bytes)
    }
}

impl ByteStream for tokio_rustls::server::TlsStream<BufReader<BoxStream>> {
    fn limit_send_buffer(&self, bytes: usize) -> io::Result<bool> {
        self.get_ref().0.limit_send_buffer(bytes)
    }
}

impl ByteStream for tokio_rustls::client::TlsStream<BoxStream> {
    fn limit_send_buffer(&self, bytes: usize) -> io::Result<bool> {
        self.get_ref().0.limit_send_buffer(bytes)
    }
}

impl AsyncRead for LazyTlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_done(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for LazyTlsStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_done(context))?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_done(context))?.poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        matches!(self, Self::Done(stream) if stream.is_write_vectored())
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_done(context))?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_done(context))?.poll_shutdown(context)
    }
}
