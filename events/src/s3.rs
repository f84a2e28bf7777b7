//! A client for another S3 server, with path-style requests. The server is not trusted: every response is bounded in size
//! and time, and only the code and message of an error document are quoted.

mod bandwidth;
mod error;
mod list;
mod object;
mod read;
mod write;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::client::{ESCAPED, signature};
use cairn_admin_api::xml::Element;
use cairn_core::Clock;
use cairn_http_client::{HttpClient, HttpError, Reach, Trust};
use futures::future::BoxFuture;
use http::header::SERVER;
use http::{Method, Response, Uri};
use percent_encoding::{AsciiSet, utf8_percent_encode};
use zeroize::Zeroizing;

pub use self::bandwidth::Bandwidth;
pub use self::error::{ErrorKind, S3Error};
pub use self::list::{ListQuery, Listed, ObjectPage, VersionMarker, VersionPage};
pub use self::object::{ObjectHead, ObjectRef, Properties};
pub use self::read::{Download, RANGE_BYTES};
pub use self::write::Upload;

/// The timeout of a request without data. A transfer gets additional time at [`BYTES_PER_SECOND_MIN`].
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND_MIN: u64 = 32 << 10;

/// S3 expects its clients to retry a lost connection or a server error.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(500)];

/// A page of a listing has up to 1,000 keys of 1,024 bytes, each of which may be percent-encoded.
const DOCUMENT_BYTES_MAX: usize = 4 << 20;

const QUERY_ESCAPED: &AsciiSet = &ESCAPED.add(b'/');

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

impl fmt::Debug for S3Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Access").field("access_key", &self.access_key).finish_non_exhaustive()
    }
}

/// A request before it is signed.
#[derive(Debug, Clone, Default)]
pub struct Request {
    method: Method,
    /// Not yet percent-encoded.
    path: String,
    query: Vec<String>,
    headers: Vec<(String, String)>,
    body: Bytes,
    /// The number of object bytes that the response should have.
    download: u64,
    /// Whether a refusal may be specific to one key.
    names_object: bool,
}

impl Request {
    /// `path` starts with a slash and is not percent-encoded.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), ..Self::default() }
    }

    pub fn query(mut self, name: &str, value: impl fmt::Display) -> Self {
        self.query.push(format!("{name}={}", utf8_percent_encode(&value.to_string(), QUERY_ESCAPED)));
        self
    }

    pub fn query_if(self, name: &str, value: Option<impl fmt::Display>) -> Self {
        value.into_iter().fold(self, |request, value| request.query(name, value))
    }

    /// Names must be in lower case.
    pub fn headers(mut self, headers: impl IntoIterator<Item = (impl Into<String>, String)>) -> Self {
        self.headers.extend(headers.into_iter().map(|(name, value)| (name.into(), value)));
        self
    }

    pub fn body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }
}

/// Takes the place of the network for all S3 targets, in a simulation. It bounds the time of an exchange itself.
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
    bandwidth: Bandwidth,
}

impl S3Client {
    pub fn new(url: &str, access: S3Access, clock: Arc<dyn Clock>) -> Result<Self, S3Error> {
        let url = S3Url::parse(url)?;
        let http = match url.is_tls {
            true => HttpClient::new(access.ca_pem.as_deref(), Reach::Any),
            false => Ok(HttpClient::with_tls(Trust::plaintext(), Reach::Any)),
        };
        let http = http.map_err(|error| S3Error::new(ErrorKind::Configuration, error))?;
        let (url, access) = (Arc::new(url), Arc::new(access));
        Ok(Self { url, access, http, transport: None, clock, bandwidth: Bandwidth::default() })
    }

    pub(crate) fn with_transport(self, transport: Option<Arc<dyn S3Transport>>) -> Self {
        Self { transport, ..self }
    }

    /// Limits the object data that is sent and received.
    pub fn with_bandwidth(self, bandwidth: Bandwidth) -> Self {
        Self { bandwidth, ..self }
    }

    pub fn url(&self) -> &S3Url {
        &self.url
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
        let (request, mut delays) = (write::with_digest(request).await, RETRY_DELAYS.into_iter());
        let bytes = request.download + request.body.len() as u64;
        let timeout = REQUEST_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        loop {
            self.bandwidth.acquire(request.body.len() as u64).await;
            let bytes_max = DOCUMENT_BYTES_MAX.max(request.download as usize);
            let result = match &self.transport {
                Some(transport) => transport.send(self.sign(&request)?).await,
                None => self.http.send(self.sign(&request)?, timeout, bytes_max).await,
            };
            let error = match result {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(response) => self.error(&response, request.names_object),
                Err(error @ HttpError::Transport(_)) => S3Error::new(ErrorKind::Transient, error),
                Err(error @ HttpError::Timeout(_)) => return Err(S3Error::new(ErrorKind::Transient, error)),
                Err(error @ HttpError::TooLarge(_)) => return Err(S3Error::new(ErrorKind::Configuration, error)),
            };
            match delays.next().filter(|_| error.kind == ErrorKind::Transient) {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return Err(error),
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

    /// Of the credentials, the server has seen only the access key and the session token.
    fn error(&self, response: &Response<Bytes>, names_object: bool) -> S3Error {
        S3Error::from_response(response, names_object, self.access.session_token.as_deref().map(String::as_str))
    }

    fn sign(&self, request: &Request) -> Result<http::Request<Bytes>, S3Error> {
        let (Request { method, body, .. }, S3Url { is_tls, host, .. }, access) = (request, &*self.url, &*self.access);
        let (path, query) = (utf8_percent_encode(&request.path, ESCAPED).to_string(), request.query.join("&"));
        // The signed Content-MD5 covers the body, which need not be hashed again.
        let payload = body.is_empty().then_some(&body[..]);
        let signed = signature::Request { method: method.as_str(), host, path: &path, query: &query, body: payload };
        let extra: Vec<_> = request.headers.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
        let (key, token) = ((&*access.access_key, access.secret_key.as_str()), access.session_token.as_deref());
        let region = access.region.as_deref().unwrap_or(signature::REGION);
        let mut headers =
            signature::sign_in_region(signed, &extra, key, token.map(String::as_str), self.clock.wall(), region);
        if matches!(*method, Method::PUT | Method::POST) {
            headers.push(("content-length", body.len().to_string()));
        }
        let (scheme, separator) = (if *is_tls { "https" } else { "http" }, if query.is_empty() { "" } else { "?" });
        let builder = http::Request::builder().method(method).uri(format!("{scheme}://{host}{path}{separator}{query}"));
        let builder = headers.into_iter().fold(builder, |builder, (name, value)| builder.header(name, value));
        builder.body(body.clone()).map_err(|error| S3Error::new(ErrorKind::Permanent, error))
    }
}

/// Whether a server may take this key for another one, which the caller was not authorized for. MinIO serves `a` for `/a`, and stores
/// `a/` as `a__XLDIR__`. A segment `..` could also leave the target's prefix or bucket.
pub(crate) fn is_ambiguous(key: &str) -> bool {
    let mut segments = key.strip_suffix('/').unwrap_or(key).split(['/', '\\']);
    key.ends_with("__XLDIR__") || segments.any(|segment| matches!(segment.trim(), "" | "." | ".."))
}

/// The keys below a prefix of a bucket. Keys in arguments and results do not include the prefix.
#[derive(Debug, Clone)]
pub struct RemoteBucket {
    client: S3Client,
    name: Arc<str>,
    prefix: Arc<str>,
}

impl RemoteBucket {
    pub fn client(&self) -> &S3Client {
        &self.client
    }

    pub fn request(&self, method: Method) -> Request {
        Request::new(method, format!("/{}", self.name))
    }

    pub fn object_request(&self, method: Method, key: &str) -> Request {
        Request { names_object: true, ..Request::new(method, format!("/{}/{}{key}", self.name, self.prefix)) }
    }

    /// Checks that the bucket exists and can be listed.
    pub async fn check(&self) -> Result<(), S3Error> {
        self.list(ListQuery { max_keys: Some(1), ..ListQuery::default() }).await.map(drop)
    }

    /// Whether the server is known to treat every key as an opaque string. A test with such keys could itself overwrite an object.
    pub(crate) async fn has_opaque_keys(&self) -> Result<bool, S3Error> {
        let response = self.client.send(self.list_request("", Some(1)).query("list-type", 2)).await?;
        Ok(response.headers().get(SERVER).is_some_and(|server| server == "Cairn" || server == "AmazonS3"))
    }
}
