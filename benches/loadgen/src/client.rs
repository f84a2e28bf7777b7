//! A minimal S3 client with one connection.

use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::Clock;
use cairn_s3_client::signature::cached::{CachedSigner, EMPTY_SHA256, Key, Signed};
use cairn_s3_client::xml;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue};
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::ClientConfig;

use crate::endpoint::Endpoint;
use crate::payload::{Mismatch, RingBody};

/// The limit for a buffered response. A listing of 1,000 keys is far smaller.
const TEXT_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Clone, thiserror::Error)]
pub enum Failure {
    #[error("{status} {code}{}{message}", if message.is_empty() { "" } else { ": " })]
    Rejected {
        status: u16,
        /// The S3 error code; empty if the response has no body.
        code: String,
        message: String,
    },
    #[error("connection: {0}")]
    Connection(String),
    #[error("timeout")]
    TimedOut,
    #[error("wrong content: {0}")]
    Content(#[from] Mismatch),
    #[error("malformed response: {0}")]
    MalformedResponse(&'static str),
}

impl Failure {
    pub fn label(&self) -> String {
        match self {
            Self::Rejected { status, code, .. } if code.is_empty() => status.to_string(),
            Self::Rejected { status, code, .. } => format!("{status} {code}"),
            Self::Connection(_) => "connection".to_owned(),
            Self::TimedOut => "timeout".to_owned(),
            Self::Content(_) => "wrong content".to_owned(),
            Self::MalformedResponse(_) => "malformed response".to_owned(),
        }
    }
}

#[derive(Debug)]
pub struct S3Request<'a> {
    pub method: Method,
    /// Must not need URL encoding.
    pub path: &'a str,
    /// URL-encoded and sorted by name, with `=` after every name.
    pub query: &'a str,
    pub body: RingBody,
    /// The body's SHA-256 in hexadecimal, or `UNSIGNED-PAYLOAD`.
    pub sha256: &'a str,
    /// The body's MD5 in base64, for operations that require it.
    pub md5: Option<&'a str>,
}

impl<'a> S3Request<'a> {
    pub fn new(method: Method, path: &'a str, query: &'a str) -> Self {
        Self { method, path, query, body: RingBody::empty(), sha256: EMPTY_SHA256, md5: None }
    }
}

#[derive(Debug)]
pub struct S3Client {
    http: Client<HttpsConnector<HttpConnector>, RingBody>,
    endpoint: Endpoint,
    host: HeaderValue,
    signer: CachedSigner,
    clock: Arc<dyn Clock>,
}

impl S3Client {
    /// Creates a client. It connects on first use.
    pub fn new(endpoint: &Endpoint, key: Key, tls: ClientConfig, region: &str, clock: Arc<dyn Clock>) -> Self {
        let mut plain = HttpConnector::new();
        plain.set_nodelay(true);
        plain.enforce_http(false);
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
        let connector = connector.wrap_connector(plain);
        let http = Client::builder(TokioExecutor::new()).pool_max_idle_per_host(1).build(connector);
        let host = HeaderValue::from_str(endpoint.host()).expect("a URI authority is a valid header value");
        Self { http, endpoint: endpoint.clone(), host, signer: CachedSigner::new(key, region), clock }
    }

    pub fn uses_tls(&self) -> bool {
        self.endpoint.scheme() == "https"
    }

    /// Sends a request. A status other than 2xx is an error.
    pub async fn send(&mut self, request: S3Request<'_>) -> Result<Response<Incoming>, Failure> {
        const VALUE: &str = "hashes and dates are valid header values";
        let S3Request { method, path, query, body, sha256, md5 } = request;
        let host = self.endpoint.host();
        let signed = Signed { method: method.as_str(), host, path, query, body: sha256 };
        let (timestamp, authorization) = self.signer.sign(signed, self.clock.wall());
        let separator = if query.is_empty() { "" } else { "?" };
        let value = |text: &str| HeaderValue::from_str(text);
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}://{host}{path}{separator}{query}", self.endpoint.scheme()))
            .header(HOST, self.host.clone())
            .header(HeaderName::from_static("x-amz-content-sha256"), value(sha256).expect(VALUE))
            .header(HeaderName::from_static("x-amz-date"), value(&timestamp).expect(VALUE))
            .header(
                AUTHORIZATION,
                value(&authorization)
                    .map_err(|_| Failure::MalformedResponse("the access key is not a valid header value"))?,
            )
            .header(CONTENT_LENGTH, body.left());
        if let Some(md5) = md5 {
            request = request.header(HeaderName::from_static("content-md5"), value(md5).expect(VALUE));
        }
        let request = request.body(body).expect("the path and query are URL-encoded");
        let response = self.http.request(request).await.map_err(|error| Failure::Connection(root_cause(&error)))?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status().as_u16();
        let text = text_of(response).await.unwrap_or_default();
        let field = |name| xml::text(&text, name).unwrap_or_default();
        Err(Failure::Rejected { status, code: field("Code"), message: field("Message") })
    }

    pub async fn send_buffered(&mut self, request: S3Request<'_>) -> Result<String, Failure> {
        text_of(self.send(request).await?).await
    }
}

async fn text_of(response: Response<Incoming>) -> Result<String, Failure> {
    let body = Limited::new(response.into_body(), TEXT_BYTES_MAX).collect().await;
    let bytes: Bytes = body.map_err(|error| Failure::Connection(root_cause(&*error)))?.to_bytes();
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The root cause of an error: `connection refused` instead of `client error`.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    let mut at = error;
    while let Some(cause) = cause(at) {
        at = cause;
    }
    match at.downcast_ref() {
        // This is how rustls reports a server that responds in plain HTTP.
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            "the server does not use TLS: try http://".to_owned()
        }
        _ => at.to_string(),
    }
}

/// Like `Error::source`, but includes the error wrapped by an `io::Error`, which `source` skips.
fn cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
        Some(wrapped) => Some(wrapped),
        None => error.source(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_have_labels() {
        let rejected = |status, code: &str| Failure::Rejected { status, code: code.into(), message: "m".into() };
        assert_eq!(rejected(503, "SlowDown").label(), "503 SlowDown");
        assert_eq!(rejected(404, "").label(), "404");
        assert_eq!(Failure::Connection("reset".into()).label(), "connection");
        assert_eq!(rejected(503, "SlowDown").to_string(), "503 SlowDown: m");
    }
}
