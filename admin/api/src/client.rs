//! The typed client: encodes and signs a request, sends it to one of several nodes, and decodes the response.

mod failover;
mod health;
mod login;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::{Clock, WallTime};
use cairn_http_client::{HttpClient, HttpError, Reach};
pub use cairn_http_client::{Trust, TrustError};
use cairn_s3_client::signature::{self, Signer};
use cairn_s3_client::{encode_path, xml};
use http::{Method, Request, StatusCode, Uri, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub use self::failover::Failover;
pub use self::health::check_health;
pub use self::login::{TemporaryCredentials, login};
use crate::api::quorum::NoQuorumReport;
use crate::endpoints::{Endpoint, Input, PREFIX, Route};
use crate::{ApiError, ErrorCode};

/// The largest response that is read.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

const S3_TIMEOUT: Duration = Duration::from_secs(60);

/// A node and the credentials for it.
#[derive(Clone)]
pub struct Target {
    /// Its S3 endpoint, such as `http://127.0.0.1:9000`.
    pub endpoint: String,
    pub access_key: String,
    pub secret_key: String,
    /// The session token of temporary credentials.
    pub session_token: Option<String>,
    /// How its certificate is verified, if the endpoint uses TLS.
    pub trust: Trust,
}

cairn_core::opaque_debug!(Target, endpoint);

impl Target {
    /// A new connection pool for this node.
    pub fn http_client(&self) -> Result<HttpClient, ClientError> {
        let tls = match self.uri()?.scheme_str() {
            Some("https") => self.trust.config()?,
            // Do not load the system's root certificates for plain HTTP: that would take longer than the request itself.
            Some("http") => Trust::plaintext(),
            _ => return Err(self.invalid()),
        };
        Ok(HttpClient::with_tls(tls, Reach::Any))
    }

    /// The error for a request to this node that got no response.
    pub fn unreachable(&self, error: &HttpError) -> ClientError {
        ClientError::Unreachable { endpoint: self.origin().to_owned(), reason: error.to_string() }
    }

    fn origin(&self) -> &str {
        self.endpoint.trim_end_matches('/')
    }

    fn uri(&self) -> Result<Uri, ClientError> {
        self.origin().parse().map_err(|_| self.invalid())
    }

    fn invalid(&self) -> ClientError {
        ClientError::InvalidEndpoint(self.origin().to_owned())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error("{0} is not an address such as http://127.0.0.1:9000")]
    InvalidEndpoint(String),
    /// The request cannot be encoded, or the response cannot be decoded.
    #[error("invalid JSON in the request or response: {0}")]
    Json(#[from] serde_json::Error),
    /// There was no response. A change may still have taken effect.
    #[error("no response from {endpoint}: {reason}")]
    Unreachable {
        /// The endpoints that were tried.
        endpoint: String,
        /// The transport error.
        reason: String,
    },
    /// The node has no quorum, and reports its local state.
    #[error("{}", .0.message)]
    NoQuorum(Box<NoQuorumReport>),
    #[error(transparent)]
    Api(ApiError),
    /// The request failed before it reached the admin API, for example during authentication.
    #[error("{endpoint} returned {status}: {message}")]
    Http {
        endpoint: String,
        status: u16,
        /// The code of the S3 error, such as `NoSuchKey`. Empty for other responses.
        code: String,
        /// The message of the S3 error, or else the start of the body.
        message: String,
    },
}

impl ClientError {
    /// Whether the request may succeed on another node. That includes a node that reaches a majority of the voters but no leader:
    /// it may just have been removed from the voters, while the others have a leader.
    pub fn should_try_another_node(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Http { status: 500.., .. } => true,
            Self::Api(error) => error.code.status().is_server_error(),
            Self::NoQuorum(report) => !report.quorum.is_lost(),
            _ => false,
        }
    }

    /// The HTTP status, if there was a response.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Api(error) => Some(error.code.status().as_u16()),
            Self::NoQuorum(_) => Some(ErrorCode::NoQuorum.status().as_u16()),
            Self::Http { status, .. } => Some(*status),
            _ => None,
        }
    }

    pub fn has_s3_code(&self, expected: &str) -> bool {
        matches!(self, Self::Http { code, .. } if code == expected)
    }

    /// Reads an error response of the admin API or of S3.
    pub fn from_response(endpoint: &str, status: StatusCode, body: &[u8]) -> Self {
        match serde_json::from_slice::<ApiError>(body) {
            Ok(error) if error.code == ErrorCode::NoQuorum => {
                serde_json::from_slice(body).map_or(Self::Api(error), Self::NoQuorum)
            }
            Ok(error) => Self::Api(error),
            Err(_) => {
                let text = String::from_utf8_lossy(&body[..body.len().min(4096)]);
                let message = xml::text(&text, "Message").unwrap_or_else(|| text.chars().take(512).collect());
                let code = xml::text(&text, "Code").unwrap_or_default();
                let endpoint = endpoint.trim_end_matches('/').to_owned();
                Self::Http { endpoint, status: status.as_u16(), code, message }
            }
        }
    }
}

/// A client for one cluster.
#[derive(Debug, Clone)]
pub struct Client {
    targets: Vec<Target>,
    clock: Arc<dyn Clock>,
}

impl Client {
    /// A client for these nodes, in order of preference. The clock dates the signatures.
    pub fn new(targets: Vec<Target>, clock: Arc<dyn Clock>) -> Self {
        Self { targets, clock }
    }

    /// The nodes, in order of preference.
    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// Calls an endpoint on each responsive node in turn, until one returns something other than a server error.
    pub async fn call<Q: Serialize, R: DeserializeOwned>(
        &self,
        endpoint: Endpoint<Q, R>,
        request: &Q,
    ) -> Result<R, ClientError> {
        Ok(self.call_any(endpoint, request).await?.1)
    }

    /// Like [`Self::call`], and also returns the node that responded.
    pub async fn call_any<Q: Serialize, R: DeserializeOwned>(
        &self,
        endpoint: Endpoint<Q, R>,
        request: &Q,
    ) -> Result<(&Target, R), ClientError> {
        let request = HttpRequest::encode(endpoint.route, serde_json::to_value(request)?);
        let (target, body) = Box::pin(self.send_any(&request)).await?;
        Ok((target, serde_json::from_slice(&body)?))
    }

    /// Collects the items of all pages. `request` gets the cursor, and `split` returns a page's items and the next cursor.
    pub async fn call_paged<Q: Serialize, R: DeserializeOwned, T>(
        &self,
        endpoint: Endpoint<Q, R>,
        request: impl Fn(Option<String>) -> Q,
        split: fn(R) -> (Vec<T>, Option<String>),
    ) -> Result<Vec<T>, ClientError> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let encoded = HttpRequest::encode(endpoint.route, serde_json::to_value(request(after))?);
            let (_, body) = Box::pin(self.send_any(&encoded)).await?;
            let (items, next) = split(serde_json::from_slice(&body)?);
            all.extend(items);
            if next.is_none() {
                return Ok(all);
            }
            after = next;
        }
    }

    /// Calls an endpoint on one node, without failover.
    pub async fn call_target<Q: Serialize, R: DeserializeOwned>(
        &self,
        target: &Target,
        endpoint: Endpoint<Q, R>,
        request: &Q,
    ) -> Result<R, ClientError> {
        let request = HttpRequest::encode(endpoint.route, serde_json::to_value(request)?);
        Ok(serde_json::from_slice(&Box::pin(self.send(target, &request)).await?)?)
    }

    /// Like [`Self::call_any`], for an encoded request to the admin API or to S3.
    pub async fn send_any(&self, request: &HttpRequest) -> Result<(&Target, Bytes), ClientError> {
        let (mut failover, mut last) = (Failover::new(&self.targets), None);
        loop {
            let target = match failover.next().await {
                Ok(target) => target,
                Err(error) => return Err(last.unwrap_or(error)),
            };
            match self.send(target, request).await {
                Err(error) if error.should_try_another_node() => last = Some(more_informative(last, error)),
                response => return Ok((target, response?)),
            }
        }
    }

    async fn send(&self, target: &Target, request: &HttpRequest) -> Result<Bytes, ClientError> {
        match request.send(target, Some(self.clock.wall())).await? {
            (StatusCode::NO_CONTENT, _) => Ok(Bytes::from_static(b"{}")),
            (status, body) if status.is_success() => Ok(body),
            (status, body) => Err(ClientError::from_response(&target.endpoint, status, &body)),
        }
    }
}

/// Chooses which of two errors to report. A no-quorum report is the most useful, then an error response, then a lack of response.
fn more_informative(earlier: Option<ClientError>, later: ClientError) -> ClientError {
    match (earlier, later) {
        (Some(earlier @ ClientError::NoQuorum(_)), _) | (Some(earlier), ClientError::Unreachable { .. }) => earlier,
        (_, later) => later,
    }
}

/// An encoded request.
#[derive(Debug, Default)]
pub struct HttpRequest {
    pub method: Method,
    /// The percent-encoded path.
    pub path: String,
    /// The percent-encoded query string.
    pub query: String,
    pub body: Bytes,
    timeout: Duration,
}

impl HttpRequest {
    /// Encodes the JSON form of an endpoint's request.
    pub fn encode(route: &Route, fields: Value) -> Self {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let path = format!("{PREFIX}{}", route.path);
        let mut request = Self { method: route.method.clone(), path, timeout: route.timeout, ..Self::default() };
        match route.input() {
            Input::Path { prefix, name } => {
                request.path = format!("{PREFIX}{prefix}{}", encode_path(&text(&fields[name])));
            }
            Input::Query => {
                let fields = fields.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
                let pairs = fields
                    .map(|(name, value)| format!("{name}={}", utf8_percent_encode(&text(value), NON_ALPHANUMERIC)));
                request.query = pairs.collect::<Vec<_>>().join("&");
            }
            Input::Body => request.body = fields.to_string().into(),
        }
        request
    }

    /// A request to S3 with an XML or JSON document as its body.
    pub fn s3(method: Method, path: String, query: String, body: Bytes) -> Self {
        Self { method, path, query, body, timeout: S3_TIMEOUT }
    }

    /// Builds the HTTP request for a node. With `signed_at`, the request is signed and includes `signed_headers`.
    pub fn build(
        &self,
        target: &Target,
        signed_headers: &[(&str, String)],
        signed_at: Option<WallTime>,
    ) -> Result<Request<Bytes>, ClientError> {
        let Self { method, path, query, body, .. } = self;
        let uri = target.uri()?;
        let host = uri.authority().ok_or_else(|| target.invalid())?.as_str();
        let parts = signature::Request { method: method.as_str(), host, path, query, body: Some(body) };
        let signer = Signer::new(&target.access_key, &target.secret_key).with_token(target.session_token.as_deref());
        let mut request = match signed_at {
            Some(now) => signer.build(target.origin(), parts, signed_headers, now),
            None => parts.unsigned(target.origin()),
        };
        if !body.is_empty() && path.starts_with(PREFIX) {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        request.body(body.clone()).map_err(|_| target.invalid())
    }

    /// Sends the request, signed if a time is given.
    async fn send(&self, target: &Target, signed_at: Option<WallTime>) -> Result<(StatusCode, Bytes), ClientError> {
        let http = target.http_client()?;
        let request = self.build(target, &[], signed_at)?;
        match http.send(request, self.timeout, RESPONSE_BYTES_MAX).await {
            Ok(response) => Ok((response.status(), response.into_body())),
            Err(error) => Err(target.unreachable(&error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::api::drain::DrainRequest;
    use crate::endpoints::{DELETE_ACCOUNT, DRAIN, LIST_BUCKETS, PLAN_DRAIN};

    #[test]
    fn error_responses_become_messages() {
        let message = |body: &str| {
            ClientError::from_response("http://x", StatusCode::SERVICE_UNAVAILABLE, body.as_bytes()).to_string()
        };
        assert_eq!(message(r#"{"code": "unavailable", "message": "no leader"}"#), "no leader");
        let s3 = "<?xml version=\"1.0\"?><Error><Code>ServiceUnavailable</Code><Message>no leader</Message></Error>";
        assert_eq!(message(s3), "http://x returned 503: no leader");
        assert_eq!(message("gone"), "http://x returned 503: gone");
    }

    #[test]
    fn request_round_trips_through_query_and_body() {
        for (name, flag) in [("disk 3&node=1", false), ("ä+", true)] {
            let request = DrainRequest { name: name.to_owned(), node: flag, undo: flag, allow_lower_redundancy: flag };
            let get = HttpRequest::encode(PLAN_DRAIN.route, json!(request));
            assert_eq!(serde_urlencoded::from_str::<DrainRequest>(&get.query).unwrap(), request);
            let post = HttpRequest::encode(DRAIN.route, json!(request));
            assert_eq!(serde_json::from_slice::<DrainRequest>(&post.body).unwrap(), request);
            assert!(get.body.is_empty() && post.query.is_empty());
        }
        assert!(serde_urlencoded::from_str::<DrainRequest>("node=true").is_err());
        assert_eq!(HttpRequest::encode(LIST_BUCKETS.route, json!({ "after": null })).query, "");
    }

    #[test]
    fn path_parameter_is_escaped() {
        assert_eq!(
            HttpRequest::encode(DELETE_ACCOUNT.route, json!({ "name": "a+b/c" })).path,
            "/.cairn/v1/accounts/a%2Bb/c"
        );
    }
}
