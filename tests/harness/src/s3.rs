//! A minimal S3 client. It never retries, and reports a missing response as an unknown outcome rather than a failure.

use std::time::Duration;

use bytes::Bytes;
use cairn_core::Clock;
use cairn_core::clock::SystemClock;
use cairn_http_client::{HttpClient, Reach, Trust};
use cairn_node::config::credentials::Credentials;
use cairn_s3_client::encode_path;
use cairn_s3_client::signature::{REGION, Request, Signer};
use hyper::StatusCode;

use crate::object_mix::{MixClient, MixRequest};

#[derive(Debug, Clone)]
pub enum Response {
    Received(StatusCode, Bytes),
    /// No complete response arrived. The request may have taken effect.
    Unknown(String),
}

impl From<Result<hyper::Response<Bytes>, String>> for Response {
    fn from(result: Result<hyper::Response<Bytes>, String>) -> Self {
        result.map_or_else(Self::Unknown, |response| Self::Received(response.status(), response.into_body()))
    }
}

impl Response {
    /// Returns the body. Panics unless the status is 2xx.
    pub fn ok(self) -> Bytes {
        match self {
            Self::Received(status, body) if status.is_success() => body,
            other => panic!("{other:?}"),
        }
    }

    pub fn is_success(&self) -> bool {
        matches!(self, Self::Received(status, _) if status.is_success())
    }

    /// Whether a write was refused only until garbage collection has freed space.
    pub fn waits_for_space(&self) -> bool {
        let Self::Received(StatusCode::SERVICE_UNAVAILABLE, body) = self else { return false };
        String::from_utf8_lossy(body).contains("space of deleted data")
    }

    /// The status, if a response arrived.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Received(status, _) => Some(status.as_u16()),
            Self::Unknown(_) => None,
        }
    }
}

#[derive(Debug, Clone)]
pub struct S3 {
    endpoint: String,
    credentials: Credentials,
    session_token: Option<String>,
    clock_offset_seconds: i64,
    http: HttpClient,
}

impl S3 {
    /// `endpoint` is a URL such as `http://127.0.0.1:9000`.
    pub fn new(endpoint: &str, credentials: Credentials) -> Self {
        Self {
            endpoint: endpoint.trim_end_matches('/').to_owned(),
            credentials,
            session_token: None,
            clock_offset_seconds: 0,
            http: http_client(),
        }
    }

    pub(crate) fn trusting(self, ca_pem: &str) -> Self {
        Self { http: HttpClient::new(Some(ca_pem), Reach::Any).expect("a valid certificate"), ..self }
    }

    /// Signs requests with a time that is this many seconds ahead of the real one.
    pub fn with_clock_offset(self, clock_offset_seconds: i64) -> Self {
        Self { clock_offset_seconds, ..self }
    }

    /// Makes the credentials temporary ones.
    pub fn with_token(self, session_token: &str) -> Self {
        Self { session_token: Some(session_token.to_owned()), ..self }
    }

    /// A client with a temporary key from GetSessionToken.
    pub async fn session(&self) -> Self {
        const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        const QUERY: [(&str, &str); 2] = [("Action", "GetSessionToken"), ("Version", "2011-06-15")];
        let (key, host) = (&self.credentials, self.endpoint.trim_start_matches("http://"));
        let now = cairn_s3_client::signature::timestamp(SystemClock::start().wall());
        let date = s3s_sigv4::AmzDate::parse(&now).expect("the timestamp has the SigV4 format");
        let headers = [("host", host), ("x-amz-date", &now)];
        let payload = s3s_sigv4::Payload::SingleChunk(EMPTY_SHA256);
        let canonical = s3s_sigv4::create_canonical_request_with_raw_uri_path("GET", "/", &QUERY, headers, payload);
        let to_sign = s3s_sigv4::create_string_to_sign(&canonical, &date, REGION, "sts");
        let signature = s3s_sigv4::calculate_signature(&to_sign, &key.secret_key, &date, REGION, "sts");
        let scope = format!("{}/{}/{REGION}/sts/aws4_request", key.access_key, date.fmt_date());
        let request = hyper::Request::get(format!("{}/?Action=GetSessionToken&Version=2011-06-15", self.endpoint))
            .header("host", host)
            .header("x-amz-date", &now)
            .header(
                "authorization",
                format!("AWS4-HMAC-SHA256 Credential={scope}, SignedHeaders=host;x-amz-date, Signature={signature}"),
            );
        let response =
            Response::from(send(&self.http, request.body(Bytes::new()).expect("a well-formed request")).await).ok();
        let response = String::from_utf8_lossy(&response);
        let element = |name: &str| {
            let (_, rest) = response.split_once(&format!("<{name}>")).expect("the response has the element");
            rest.split('<').next().unwrap_or_default().to_owned()
        };
        let credentials = Credentials { access_key: element("AccessKeyId"), secret_key: element("SecretAccessKey") };
        Self { credentials, ..self.clone() }.with_token(&element("SessionToken"))
    }

    /// Sends a JSON body to the admin API, and returns the response. Panics unless it succeeds.
    pub async fn post_admin(&self, path: &str, body: &serde_json::Value) -> serde_json::Value {
        let response = self.request("POST", &format!("/.cairn/v1/{path}"), "", &[], body.to_string().into()).await;
        serde_json::from_slice(&response.ok()).expect("the response is JSON")
    }

    /// Creates an account, and returns its root key.
    pub async fn add_account(&self, name: &str) -> Credentials {
        let created = self.post_admin("accounts", &serde_json::json!({ "name": name })).await;
        serde_json::from_value(created).expect("the response has a key")
    }

    /// Signs and sends a request. `query` must be in canonical form: encoded and sorted.
    pub async fn request(
        &self,
        method: &str,
        path: &str,
        query: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Response {
        self.exchange(method, path, query, headers, body).await.into()
    }

    /// Like [`Self::request`], with the response's headers. An error means that no complete response arrived.
    pub async fn exchange(
        &self,
        method: &str,
        path: &str,
        query: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<hyper::Response<Bytes>, String> {
        let host = self.endpoint.trim_start_matches("http://").trim_start_matches("https://");
        let path = encode_path(path);
        let signs_body = body.is_empty() || path.starts_with("/minio/admin/") || path.starts_with("/.cairn/");
        let to_sign = Request { method, host, path: &path, query, body: signs_body.then_some(&body[..]) };
        let key = &self.credentials;
        let now = SystemClock::start().wall();
        let now = cairn_core::WallTime(now.0.saturating_add_signed(self.clock_offset_seconds * 1000));
        let (extra, unsigned): (Vec<_>, Vec<_>) = headers
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .partition(|(name, _)| name.starts_with("x-amz-"));
        let signer = Signer::new(&key.access_key, &key.secret_key).with_token(self.session_token.as_deref());
        let mut request = signer.build(&self.endpoint, to_sign, &extra, now);
        for (name, value) in unsigned {
            request = request.header(name, value);
        }
        send(&self.http, request.body(body).expect("a well-formed request")).await
    }

    pub async fn make_bucket(&self, bucket: &str) -> Response {
        self.request("PUT", &format!("/{bucket}"), "", &[], Bytes::new()).await
    }

    pub async fn put(&self, bucket: &str, key: &str, body: Bytes) -> Response {
        self.request("PUT", &format!("/{bucket}/{key}"), "", &[], body).await
    }

    pub async fn get(&self, bucket: &str, key: &str) -> Response {
        self.request("GET", &format!("/{bucket}/{key}"), "", &[], Bytes::new()).await
    }

    pub async fn get_unsigned(&self, path: &str) -> Response {
        let request = hyper::Request::get(format!("{}{path}", self.endpoint)).body(Bytes::new());
        send(&self.http, request.expect("a well-formed request")).await.into()
    }

    pub async fn delete(&self, bucket: &str, key: &str) -> Response {
        self.request("DELETE", &format!("/{bucket}/{key}"), "", &[], Bytes::new()).await
    }
}

impl MixClient for S3 {
    async fn call(&self, MixRequest { method, path, query, headers, body, key }: MixRequest<'_>) -> (u16, Bytes) {
        let client = Self { credentials: key.unwrap_or(&self.credentials).clone(), ..self.clone() };
        match client.request(method, path, query, headers, body).await {
            Response::Received(status, body) => (status.as_u16(), body),
            Response::Unknown(reason) => (599, reason.into()),
        }
    }
}

/// Sends a request without signing it, for presigned URLs and anonymous access.
pub async fn unsigned(method: &str, url: &str, body: Bytes) -> Response {
    let request = hyper::Request::builder().method(method).uri(url).body(body);
    send(&http_client(), request.expect("a well-formed request")).await.into()
}

/// Sends a request as it is, and returns the response with its headers.
pub async fn send_raw(request: hyper::Request<Bytes>) -> hyper::Response<Bytes> {
    send(&http_client(), request).await.expect("a response arrives")
}

fn http_client() -> HttpClient {
    HttpClient::with_tls(Trust::plaintext(), Reach::Any)
}

/// The long timeout is a last resort: a request can stay pending after its server was killed. Tests set shorter ones.
async fn send(http: &HttpClient, request: hyper::Request<Bytes>) -> Result<hyper::Response<Bytes>, String> {
    Box::pin(http.send(request, Duration::from_secs(300), usize::MAX)).await.map_err(|error| error.to_string())
}
