//! A minimal HTTP/1 client that signs requests and returns raw responses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

use super::signer::{Signer, hash};
use super::{ACCESS_KEY, SECRET_KEY};

#[derive(Debug)]
pub struct TestResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl TestResponse {
    /// The text of the first XML element with this name.
    pub fn xml(&self, element: &str) -> Option<String> {
        self.xml_all(element).into_iter().next()
    }

    /// The text of every XML element with this name.
    pub fn xml_all(&self, element: &str) -> Vec<String> {
        let text = std::str::from_utf8(&self.body).unwrap();
        let (open, close) = (format!("<{element}>"), format!("</{element}>"));
        text.split(&open).skip(1).map(|rest| rest.split(&close).next().unwrap().to_owned()).collect()
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).unwrap_or_else(|| panic!("no {name} in {self:?}")).to_str().unwrap()
    }

    #[track_caller]
    pub fn assert_error(&self, status: u16, code: &str) {
        assert_eq!((self.status.as_u16(), self.xml("Code").as_deref()), (status, Some(code)), "{self:?}");
    }

    #[track_caller]
    pub fn ok(self) -> Self {
        assert!(self.status.is_success(), "{self:?}");
        self
    }
}

#[derive(Debug, Clone)]
pub struct HttpClient {
    pub host: String,
    pub client: Client<HttpConnector, Full<Bytes>>,
    pub signer: Signer,
}

pub struct RequestBuilder<'a> {
    http: &'a HttpClient,
    method: &'a str,
    path: String,
    query: String,
    headers: BTreeMap<String, String>,
    body: Bytes,
    payload_hash: Option<String>,
    signer: Option<Signer>,
}

impl HttpClient {
    pub fn new(address: SocketAddr) -> Self {
        let client = Client::builder(TokioExecutor::new()).build_http();
        Self { host: address.to_string(), client, signer: Signer::new(ACCESS_KEY, SECRET_KEY) }
    }

    /// Starts a request. `target` is the path with an optional query.
    pub fn request<'a>(&'a self, method: &'a str, target: &str) -> RequestBuilder<'a> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        RequestBuilder {
            http: self,
            method,
            path: path.into(),
            query: query.into(),
            headers: BTreeMap::new(),
            body: Bytes::new(),
            payload_hash: None,
            signer: Some(self.signer.clone()),
        }
    }

    pub async fn get(&self, target: &str) -> TestResponse {
        self.request("GET", target).send().await
    }

    pub async fn put(&self, target: &str, body: impl Into<Bytes>) -> TestResponse {
        self.request("PUT", target).body(body).send().await
    }

    pub async fn delete(&self, target: &str) -> TestResponse {
        self.request("DELETE", target).send().await
    }

    pub async fn send(&self, request: Request<Full<Bytes>>) -> TestResponse {
        let response = self.client.request(request).await.unwrap();
        let (parts, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        TestResponse { status: parts.status, headers: parts.headers, body }
    }
}

impl RequestBuilder<'_> {
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.insert(name.to_ascii_lowercase(), value.into());
        self
    }

    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    /// Overrides `x-amz-content-sha256`, which defaults to the body's hash.
    pub fn payload_hash(mut self, payload_hash: &str) -> Self {
        self.payload_hash = Some(payload_hash.into());
        self
    }

    pub fn signer(mut self, signer: Signer) -> Self {
        self.signer = Some(signer);
        self
    }

    pub fn anonymous(mut self) -> Self {
        self.signer = None;
        self
    }

    pub fn signed(&self) -> (http::request::Builder, String) {
        let mut headers = self.headers.clone();
        headers.entry("host".into()).or_insert_with(|| self.http.host.clone());
        let payload_hash = self.payload_hash.clone().unwrap_or_else(|| hash(&self.body));
        let mut signature = String::new();
        if let Some(signer) = &self.signer {
            (headers, signature) = signer.sign_headers(self.method, &self.path, &self.query, &headers, &payload_hash);
        }
        let query = if self.query.is_empty() { String::new() } else { format!("?{}", self.query) };
        let uri = format!("http://{}{}{query}", self.http.host, self.path);
        let mut request = Request::builder().method(self.method).uri(uri);
        for (name, value) in headers {
            request = request.header(name, value.as_bytes());
        }
        (request, signature)
    }

    pub async fn send(self) -> TestResponse {
        let (request, _) = self.signed();
        self.http.send(request.body(Full::new(self.body.clone())).unwrap()).await
    }

    /// Sends a body that `chunks` builds from the seed signature.
    pub async fn send_chunks(self, chunks: impl FnOnce(&Signer, &str) -> Vec<u8>) -> TestResponse {
        let (request, signature) = self.signed();
        let body = chunks(self.signer.as_ref().unwrap(), &signature);
        self.http.send(request.body(Full::new(body.into())).unwrap()).await
    }
}

/// Signs a request as a non-root user.
pub fn as_user(request: RequestBuilder<'_>) -> RequestBuilder<'_> {
    request.signer(Signer::new(super::OTHER_KEY, super::OTHER_SECRET))
}
