//! A client for another S3 server, with path-style requests. The server is not trusted: every response is bounded in size
//! and time, and only the code and message of an error document are quoted.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::Clock;
use cairn_core::lock::Mutex;
use cairn_http_client::{HttpClient, HttpError, Reach, Trust};
use futures::future::BoxFuture;
use http::header::CONTENT_LENGTH;
use http::{Method, Response, Uri};
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::signature::{self, Signer};
use crate::xml::Element;
use crate::{Bandwidth, ErrorKind, RemoteBucket, Request, S3Error, encode_path, write};

/// The timeout of a request without data. A transfer also gets the time that its data takes at [`BYTES_PER_SECOND_MIN`].
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND_MIN: u64 = 32 << 10;

/// S3 expects its clients to retry a lost connection or a server error.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(500)];

/// The limit for a response that is not about one object. It fits a listing of 1,000 keys of 1,024 bytes, all percent-encoded.
const DOCUMENT_BYTES_MAX: usize = 4 << 20;

/// The limit for an object's tags or an error document. It is low because hundreds of requests can be in flight.
const OBJECT_DOCUMENT_BYTES_MAX: usize = 64 << 10;

/// How long the shortest response time is remembered. It must expire, because the route to the server may change.
const LATENCY_LIFETIME: Duration = Duration::from_secs(60);

/// A parsed `http[s]://HOST[:PORT][/BUCKET[/PREFIX]]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct S3Url {
    pub is_tls: bool,
    pub host: String,
    pub bucket: Option<String>,
    /// Empty, or ends with a slash.
    pub prefix: String,
}

impl S3Url {
    pub fn parse(url: &str) -> Result<Self, S3Error> {
        let invalid = || S3Error::new(ErrorKind::Configuration, "the URL must be http[s]://HOST[/BUCKET[/PREFIX]]");
        let uri: Uri = url.parse().map_err(|_| invalid())?;
        let host = uri.authority().map(|it| it.as_str()).filter(|host| !host.contains('@') && uri.query().is_none());
        let (Some(scheme @ ("http" | "https")), Some(host)) = (uri.scheme_str(), host) else { return Err(invalid()) };
        let path = percent_encoding::percent_decode_str(uri.path()).decode_utf8().map_err(|_| invalid())?;
        let path = path.trim_matches('/');
        let (bucket, prefix) =
            path.split_once('/').map_or((path, String::new()), |(it, rest)| (it, format!("{rest}/")));
        let bucket = (!bucket.is_empty()).then(|| bucket.to_owned());
        Ok(Self { is_tls: scheme == "https", host: host.to_owned(), bucket, prefix })
    }
}

/// What is needed to use a server, besides its URL.
#[derive(Clone, Default)]
pub struct S3Access {
    pub access_key: String,
    pub secret_key: Zeroizing<String>,
    pub session_token: Option<Zeroizing<String>>,
    /// `None` is `us-east-1`.
    pub region: Option<String>,
    /// `None` trusts the certificate authorities of the system.
    pub ca_pem: Option<String>,
}

cairn_core::opaque_debug!(S3Access, access_key);

/// Replaces the network for S3 requests in a simulation. The client applies no timeout to it, so an implementation needs its own.
pub trait S3Transport: fmt::Debug + Send + Sync {
    fn send(&self, request: http::Request<Bytes>) -> BoxFuture<'_, Result<Response<Bytes>, HttpError>>;
}

/// A connection pool and credentials for one server. Clones share the pool and the bandwidth limit.
#[derive(Debug, Clone)]
pub struct S3Client {
    url: Arc<S3Url>,
    access: Arc<S3Access>,
    http: HttpClient,
    transport: Option<Arc<dyn S3Transport>>,
    clock: Arc<dyn Clock>,
    pub(crate) bandwidth: Bandwidth,
    /// The shortest recent response time, and when that request began.
    fastest: Arc<Mutex<Option<(Duration, Instant)>>>,
}

impl S3Client {
    pub fn new(url: &str, access: S3Access, reach: Reach, clock: Arc<dyn Clock>) -> Result<Self, S3Error> {
        let url = S3Url::parse(url)?;
        let http = match url.is_tls {
            true => HttpClient::new(access.ca_pem.as_deref(), reach),
            false => Ok(HttpClient::with_tls(Trust::plaintext(), reach)),
        };
        let http = http.map_err(|error| S3Error::new(ErrorKind::Configuration, error))?;
        Ok(Self {
            url: Arc::new(url),
            access: Arc::new(access),
            http,
            transport: None,
            clock,
            bandwidth: Bandwidth::default(),
            fastest: Arc::default(),
        })
    }

    pub fn with_transport(self, transport: Option<Arc<dyn S3Transport>>) -> Self {
        Self { transport, ..self }
    }

    /// Limits the object data that is sent and received.
    pub fn with_bandwidth(self, bandwidth: Bandwidth) -> Self {
        Self { bandwidth, ..self }
    }

    pub fn url(&self) -> &S3Url {
        &self.url
    }

    /// An estimate of the round-trip time: the shortest recent response time, which includes the least queueing. Zero before the
    /// first response.
    pub fn latency(&self) -> Duration {
        self.fastest.lock().map_or(Duration::ZERO, |(latency, _)| latency)
    }

    fn record_latency(&self, started: Instant) {
        let elapsed = started.elapsed();
        let mut fastest = self.fastest.lock();
        if fastest.is_none_or(|(latency, measured)| elapsed <= latency || measured.elapsed() > LATENCY_LIFETIME) {
            *fastest = Some((elapsed, started));
        }
    }

    /// A bucket of the server. If the URL names this bucket, only the keys below the URL's prefix are reached.
    pub fn bucket(&self, name: &str) -> RemoteBucket {
        let prefix = if self.url.bucket.as_deref() == Some(name) { self.url.prefix.as_str() } else { "" };
        RemoteBucket { client: self.clone(), name: name.into(), prefix: prefix.into() }
    }

    /// Checks the address and the credentials, by listing the URL's bucket or else the buckets.
    pub async fn check(&self) -> Result<(), S3Error> {
        match &self.url.bucket {
            Some(name) => self.bucket(name).check().await,
            None => self.list_buckets().await.map(drop),
        }
    }

    /// Signs and sends a request, and retries a transient failure twice. A status other than 2xx is an error.
    pub async fn send(&self, request: Request) -> Result<Response<Bytes>, S3Error> {
        let names_object = request.names_object;
        let response = self.exchange(request).await?;
        if response.status().is_success() { Ok(response) } else { Err(self.error(&response, names_object)) }
    }

    /// Like [`Self::send`], but returns the last response whatever its status.
    pub async fn exchange(&self, request: Request) -> Result<Response<Bytes>, S3Error> {
        let request = write::with_digest(request).await?;
        let bytes = request.download + request.body.len() as u64;
        let timeout = request.timeout.unwrap_or(REQUEST_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN));
        let document_bytes_max = if request.names_object { OBJECT_DOCUMENT_BYTES_MAX } else { DOCUMENT_BYTES_MAX };
        let bytes_max = document_bytes_max.max(request.download as usize);
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            self.bandwidth.acquire(request.body.len() as u64).await;
            let started = Instant::now();
            let result = match &self.transport {
                Some(transport) => transport.send(self.sign(&request)?).await,
                None => self.http.send(self.sign(&request)?, timeout, bytes_max).await,
            };
            // Do not record the latency of a server error, which may have come from a nearby proxy.
            if result.as_ref().is_ok_and(|response| !response.status().is_server_error()) {
                self.record_latency(started);
            }
            let should_retry = match &result {
                Ok(response) if response.status().is_success() => false,
                Ok(response) => self.error(response, request.names_object).kind == ErrorKind::Transient,
                Err(error) => matches!(error, HttpError::Transport(_)),
            };
            match delays.next().filter(|_| should_retry) {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return result.map_err(S3Error::without_response),
            }
        }
    }

    /// Sends a request whose response is an XML document with this root element.
    pub async fn document(&self, request: Request, root: &str) -> Result<Element, S3Error> {
        let response = self.send(request).await?;
        match Element::parse(response.body()) {
            Some(document) if document.name == root => Ok(document),
            // CompleteMultipartUpload reports a late failure in a response with status 200.
            Some(document) if document.name == "Error" => Err(self.error(&response, true)),
            _ => Err(S3Error::malformed(root)),
        }
    }

    /// Converts a failed response to an error, and redacts the session token from it. The secret key is never sent, so the server
    /// cannot repeat it.
    fn error(&self, response: &Response<Bytes>, names_object: bool) -> S3Error {
        S3Error::from_response(response, names_object, self.access.session_token.as_deref().map(String::as_str))
    }

    fn sign(&self, request: &Request) -> Result<http::Request<Bytes>, S3Error> {
        let Request { method, body, .. } = request;
        let host = &self.url.host;
        let signer = Signer {
            access_key: &self.access.access_key,
            secret_key: &self.access.secret_key,
            session_token: self.access.session_token.as_deref().map(String::as_str),
            region: self.access.region.as_deref().unwrap_or(signature::REGION),
        };
        let signed = signature::Request {
            method: method.as_str(),
            host,
            path: &encode_path(&request.path),
            query: &request.query.join("&"),
            // Without `signs_body`, the signed Content-MD5 covers the body, so the body is not hashed again.
            body: (request.signs_body || body.is_empty()).then_some(&body[..]),
        };
        let extra: Vec<_> = request.headers.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
        let scheme = if self.url.is_tls { "https" } else { "http" };
        let mut builder = signer.build(&format!("{scheme}://{host}"), signed, &extra, self.clock.wall());
        if matches!(*method, Method::PUT | Method::POST) {
            builder = builder.header(CONTENT_LENGTH, body.len());
        }
        builder.body(body.clone()).map_err(|error| S3Error::new(ErrorKind::Permanent, error))
    }
}
