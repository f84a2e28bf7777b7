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
use std::sync::{Arc, PoisonError, RwLock};
use std::task::{Context, Poll, ready};

use cairn_core::WallTime;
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
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{Acceptor, BoxStream, Network, Privacy};

/// The TLS record type `handshake`, the first byte of a TLS connection. A cluster handshake starts with a letter.
const HANDSHAKE: u8 = 22;

/// A node's certificate, private key and trusted CAs, as client and server configurations.
#[derive(Clone)]
pub struct Papers {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    valid_until: Option<WallTime>,
}

impl fmt::Debug for Papers {
    /// Omits the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsCredentials(..)")
    }
}

/// The certificate, key or CA files are invalid or do not match.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UnfitPapers(String);

impl Papers {
    /// Also verifies the node's own certificate against `authorities`, to report at startup one that peers would
    /// reject.
    pub fn new(
        certified: Arc<CertifiedKey>,
        authorities: Arc<RootCertStore>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, UnfitPapers> {
        let unfit = |error: &dyn fmt::Display| UnfitPapers(error.to_string());
        let anyone = Arc::new(AnyNode { authorities: authorities.clone(), provider: provider.clone() });
        let verifier = WebPkiClientVerifier::builder_with_provider(authorities, provider.clone()).build();
        let verifier = verifier.map_err(|error| unfit(&error))?;
        let (own, chain) = certified.cert.split_first().ok_or_else(|| unfit(&"no certificate found"))?;
        // Check both uses: peers would reject outgoing connections if the certificate were valid only for servers.
        let now = UnixTime::now();
        anyone.believe(own, chain, now).map_err(|error| unfit(&error))?;
        verifier.verify_client_cert(own, chain, now).map_err(|error| unfit(&error))?;
        let shown = Arc::new(SingleCertAndKey::from(certified));
        let client = ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[&TLS13]);
        let client = client.map_err(|error| unfit(&error))?.dangerous().with_custom_certificate_verifier(anyone);
        let client = client.with_client_cert_resolver(shown.clone());
        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
        let server = server.map_err(|error| unfit(&error))?.with_client_cert_verifier(verifier);
        let server = server.with_cert_resolver(shown);
        Ok(Self { client: Arc::new(client), server: Arc::new(server), valid_until: None })
    }

    /// Records the certificate's expiry time.
    #[must_use]
    pub fn valid_until(self, valid_until: Option<WallTime>) -> Self {
        Self { valid_until, ..self }
    }
}

/// Accepts any certificate signed by a trusted CA, regardless of the names in it.
#[derive(Debug)]
struct AnyNode {
    authorities: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl AnyNode {
    fn believe(&self, own: &CertificateDer<'_>, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let algorithms = self.provider.signature_verification_algorithms.all;
        let certificate = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&certificate, &self.authorities, chain, now, algorithms)
    }
}

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.believe(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion())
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
    below: Arc<dyn Network>,
    papers: Arc<RwLock<Papers>>,
    /// Allows peers without TLS, while a cluster migrates to or from it.
    plain_too: bool,
}

fn current(papers: &RwLock<Papers>) -> Papers {
    papers.read().unwrap_or_else(PoisonError::into_inner).clone()
}

impl TlsNetwork {
    pub fn over(below: Arc<dyn Network>, papers: Papers, plain_too: bool) -> Self {
        Self { below, papers: Arc::new(RwLock::new(papers)), plain_too }
    }

    /// Sets the credentials for new connections. Open connections are not affected.
    pub fn renew(&self, papers: Papers) {
        *self.papers.write().unwrap_or_else(PoisonError::into_inner) = papers;
    }

    async fn greet(&self, to: SocketAddr) -> io::Result<BoxStream> {
        let stream = self.below.connect(to).await?;
        let connector = TlsConnector::from(current(&self.papers).client);
        match connector.connect(ServerName::IpAddress(to.ip().into()), stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            // A node without TLS treats the ClientHello as an invalid handshake and closes silently.
            Err(error) if is_silence(&error) && self.plain_too => self.below.connect(to).await,
            Err(error) if is_silence(&error) => Err(io::Error::new(
                error.kind(),
                "the peer does not use TLS for inter-node connections, but this node requires it",
            )),
            Err(error) => Err(error),
        }
    }
}

fn is_silence(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe)
}

impl Network for TlsNetwork {
    fn privacy(&self) -> Privacy {
        if self.plain_too { Privacy::Mixed } else { Privacy::Sealed }
    }

    fn valid_until(&self) -> Option<WallTime> {
        current(&self.papers).valid_until
    }

    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        self.greet(to).boxed()
    }

    fn listen(&self, at: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Acceptor>>> {
        async move {
            let below = self.below.listen(at).await?;
            let (papers, plain_too) = (self.papers.clone(), self.plain_too);
            Ok(Box::new(TlsAccepting { below, papers, plain_too }) as Box<dyn Acceptor>)
        }
        .boxed()
    }
}

#[derive(Debug)]
struct TlsAccepting {
    below: Box<dyn Acceptor>,
    papers: Arc<RwLock<Papers>>,
    plain_too: bool,
}

impl Acceptor for TlsAccepting {
    fn address(&self) -> SocketAddr {
        self.below.address()
    }

    /// Returns before the TLS handshake, so that a slow client cannot block others. The TLS handshake runs on the first
    /// read, within the timeout of the cluster handshake.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        async move {
            let (stream, from) = self.below.accept().await?;
            let opening = open(stream, current(&self.papers).server, self.plain_too);
            Ok((Box::new(Opening::Under(opening.boxed())) as BoxStream, from))
        }
        .boxed()
    }
}

async fn open(mut stream: BoxStream, config: Arc<ServerConfig>, plain_too: bool) -> io::Result<BoxStream> {
    let first = stream.read_u8().await?;
    let stream = Begun { first: Some(first), stream };
    if first == HANDSHAKE {
        return Ok(Box::new(TlsAcceptor::from(config).accept(stream).await?));
    }
    // Close silently, as for any unauthenticated peer.
    if plain_too {
        Ok(Box::new(stream))
    } else {
        Err(io::Error::other("plaintext connection rejected: TLS is required"))
    }
}

/// A stream that completes its TLS handshake on first use.
enum Opening {
    Under(BoxFuture<'static, io::Result<BoxStream>>),
    Done(BoxStream),
    Failed,
}

impl Opening {
    fn poll_done(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut BoxStream>>> {
        if let Self::Under(opening) = self {
            let opened = ready!(opening.as_mut().poll(context));
            *self = Self::Failed;
            *self = Self::Done(opened?);
        }
        match self {
            Self::Done(stream) => Poll::Ready(Ok(Pin::new(stream))),
            Self::Under(_) | Self::Failed => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncRead for Opening {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_done(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Opening {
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

/// A stream whose first byte has been read ahead.
struct Begun {
    first: Option<u8>,
    stream: BoxStream,
}

impl AsyncRead for Begun {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buffer.remaining() > 0
            && let Some(first) = self.first.take()
        {
            buffer.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Begun {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
