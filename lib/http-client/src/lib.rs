//! An HTTP/1.1 client for short exchanges, with a bound on their duration and on the size of the response.

mod reach;
mod trust;

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;

use self::reach::NOT_PUBLIC;
pub use self::reach::Reach;
pub use self::trust::{Trust, TrustError, tls_config};

/// Shorter than the idle timeout of common load balancers, which may drop a connection without closing it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Cairn accepts about 500 metadata fields per object, each a header. The default limit of 100 headers would make such objects
/// unreadable.
const HEADERS_MAX: usize = 2048;

/// Replication sends up to this many concurrent requests to one server. The pool keeps them all open between its bursts.
const IDLE_CONNECTIONS_PER_HOST_MAX: usize = 256;

/// An exchange ended without a complete response. The request may still have taken effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// The connection could not be established, or was lost.
    #[error("{0}")]
    Transport(String),
    #[error("timed out after {0:?}")]
    Timeout(Duration),
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
}

/// A pool of connections. Clones share the pool.
#[derive(Debug, Clone)]
pub struct HttpClient {
    client: Client<HttpsConnector<HttpConnector<Reach>>, Full<Bytes>>,
    reach: Reach,
    silence_max: Option<Duration>,
}

impl HttpClient {
    /// A client that trusts the certificate authorities in `ca_pem`, or else those of the system.
    pub fn new(ca_pem: Option<&str>, reach: Reach) -> Result<Self, TrustError> {
        tls_config(ca_pem).map(|tls| Self::with_tls(tls, reach))
    }

    pub fn with_tls(tls: ClientConfig, reach: Reach) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(reach);
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_PER_HOST_MAX)
            .http1_max_headers(HEADERS_MAX)
            .build(connector.wrap_connector(tcp));
        Self { client, reach, silence_max: None }
    }

    /// Also ends an exchange when nothing has arrived for this long. A firewall can drop a connection without a reset.
    #[must_use]
    pub fn with_silence_max(self, silence_max: Duration) -> Self {
        Self { silence_max: Some(silence_max), ..self }
    }

    async fn unless_silent<T>(&self, arrival: impl Future<Output = T>) -> Result<T, HttpError> {
        match self.silence_max {
            Some(limit) => tokio::time::timeout(limit, arrival).await.map_err(|_| HttpError::Timeout(limit)),
            None => Ok(arrival.await),
        }
    }

    /// Sends a request and reads the whole response, whatever its status. Redirects are not followed.
    pub async fn send(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        if !self.reach.allows_host(request.uri().host().unwrap_or_default()) {
            return Err(HttpError::Transport(NOT_PUBLIC.to_owned()));
        }
        let exchange = async {
            let response = self.unless_silent(self.client.request(request.map(Full::new))).await?;
            let (head, mut body) = response.map_err(|error| transport(&error))?.into_parts();
            // Copy the data out of each frame instead of collecting the frames, because even a tiny frame keeps a whole read
            // buffer alive.
            let mut bytes = Vec::new();
            while let Some(frame) = self.unless_silent(body.frame()).await? {
                let Ok(data) = frame.map_err(|error| transport(&error))?.into_data() else { continue };
                if data.len() > bytes_max - bytes.len() {
                    return Err(HttpError::TooLarge(bytes_max));
                }
                bytes.extend_from_slice(&data);
            }
            bytes.shrink_to_fit();
            Ok(Response::from_parts(head, Bytes::from(bytes)))
        };
        tokio::time::timeout(timeout, exchange).await.map_err(|_| HttpError::Timeout(timeout))?
    }
}

/// Reports only the innermost cause of `error`, which is the most specific: `connection refused` instead of `client error`.
fn transport(mut error: &dyn std::error::Error) -> HttpError {
    while let Some(source) = error.source() {
        error = source;
    }
    HttpError::Transport(explain_tls_error(&error.to_string()))
}

/// Rewords the error that rustls reports when a server responds in plaintext. Other libraries pass it on only as text.
pub fn explain_tls_error(message: &str) -> String {
    message.replace("received corrupt message of type InvalidContentType", "the server does not use TLS on this port")
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Sends a request to a server that writes `response` and keeps the connection open.
    async fn exchange(response: &'static str, timeout: Duration) -> Result<Response<Bytes>, HttpError> {
        exchange_with(HttpClient::with_tls(Trust::plaintext(), Reach::Any), response, timeout).await
    }

    async fn exchange_with(
        client: HttpClient,
        response: &'static str,
        timeout: Duration,
    ) -> Result<Response<Bytes>, HttpError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request = Request::get(format!("http://{}/", listener.local_addr().unwrap())).body(Bytes::new()).unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
            stream.write_all(response.as_bytes()).await.unwrap();
            std::future::pending::<()>().await;
        });
        client.send(request, timeout, 4).await
    }

    #[tokio::test]
    async fn redirect_is_returned_to_the_caller() {
        let redirect = "HTTP/1.1 307 Moved\r\nlocation: /other\r\ncontent-length: 4\r\n\r\nbody";
        let response = exchange(redirect, Duration::from_secs(60)).await.unwrap();
        assert_eq!((response.status().as_u16(), &response.body()[..]), (307, &b"body"[..]));
    }

    #[tokio::test]
    async fn response_size_is_bounded() {
        let response = exchange("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nlarge", Duration::from_secs(60)).await;
        assert_eq!(response.unwrap_err(), HttpError::TooLarge(4));
    }

    #[tokio::test]
    async fn timeout_covers_the_body() {
        let timeout = Duration::from_millis(50);
        let response = exchange("HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nbo", timeout).await;
        assert_eq!(response.unwrap_err(), HttpError::Timeout(timeout));
    }

    #[tokio::test]
    async fn silence_ends_an_exchange_before_its_timeout() {
        let limit = Duration::from_millis(50);
        for response in ["", "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nbo"] {
            let client = HttpClient::with_tls(Trust::plaintext(), Reach::Any).with_silence_max(limit);
            let result = exchange_with(client, response, Duration::from_secs(60)).await;
            assert_eq!(result.unwrap_err(), HttpError::Timeout(limit));
        }
    }

    #[test]
    fn text_without_a_certificate_is_not_a_certificate_authority() {
        assert!(HttpClient::new(Some("not PEM"), Reach::Any).is_err());
    }
}
