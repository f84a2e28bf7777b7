//! Multipart uploads over HTTP.

mod checksums;
mod completions;
mod encryption;
mod operations;
mod part_copy;
mod races;
mod reads;

use bytes::Bytes;
use cairn_core::units::MIB;
use cairn_gateway::GatewayConfig;
use md5::{Digest, Md5};

use crate::support::Server;
use crate::support::client::{HttpClient, RequestBuilder, TestResponse};

/// The minimum size of every part but the last.
const PART_BYTES_MIN: usize = 5 * MIB as usize;

fn etag_of(bytes: &[u8]) -> String {
    format!("\"{}\"", hex::encode(Md5::digest(bytes)))
}

fn multipart_etag<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
    let digests: Vec<_> = parts.into_iter().map(Md5::digest).collect();
    format!("\"{}-{}\"", hex::encode(Md5::digest(digests.concat())), digests.len())
}

async fn server() -> Server {
    server_with(GatewayConfig { memory_bytes_max: 64 * MIB, ..GatewayConfig::default() }).await
}

/// Uses 1 MiB extents, so that parts of a few MiB have manifests.
async fn server_with_small_extents() -> Server {
    server_with(GatewayConfig { memory_bytes_max: 64 * MIB, extent_bytes_max: MIB, ..GatewayConfig::default() }).await
}

async fn server_with(config: GatewayConfig) -> Server {
    Server::with_config(6, config).await.with_bucket().await
}

#[derive(Clone)]
struct Upload {
    http: HttpClient,
    target: String,
    id: String,
}

impl Upload {
    async fn create(http: &HttpClient, target: &str) -> Self {
        Self::create_with(http, target, http.request("POST", &format!("{target}?uploads="))).await
    }

    async fn create_with(http: &HttpClient, target: &str, request: RequestBuilder<'_>) -> Self {
        let response = request.send().await.ok();
        let id = response.xml("UploadId").unwrap();
        assert_eq!(format!("/{}/{}", response.xml("Bucket").unwrap(), response.xml("Key").unwrap()), target);
        Self { http: http.clone(), target: target.to_owned(), id }
    }

    fn request<'a>(&'a self, method: &'a str, query: &str) -> RequestBuilder<'a> {
        let and = if query.is_empty() { "" } else { "&" };
        self.http.request(method, &format!("{}?{query}{and}uploadId={}", self.target, self.id))
    }

    async fn part(&self, number: u16, body: impl Into<Bytes>) -> TestResponse {
        self.request("PUT", &format!("partNumber={number}")).body(body).send().await
    }

    async fn copy(&self, number: u16, source: &str, range: Option<(u64, u64)>) -> TestResponse {
        let query = format!("partNumber={number}");
        let mut request = self.request("PUT", &query).header("x-amz-copy-source", source);
        if let Some((first, last)) = range {
            request = request.header("x-amz-copy-source-range", &format!("bytes={first}-{last}"));
        }
        request.send().await
    }

    async fn list(&self, query: &str) -> TestResponse {
        self.request("GET", query).send().await
    }

    async fn complete(&self, parts: &[(u16, String)]) -> TestResponse {
        self.complete_request(parts).send().await
    }

    fn complete_request(&self, parts: &[(u16, String)]) -> RequestBuilder<'_> {
        let parts: Vec<_> = parts.iter().map(|(number, etag)| (*number, etag.clone(), String::new())).collect();
        self.complete_request_with(&parts)
    }

    /// Each part is its number, its ETag and additional XML.
    fn complete_request_with(&self, parts: &[(u16, String, String)]) -> RequestBuilder<'_> {
        let part = |(number, etag, extra): &(u16, String, String)| {
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag>{extra}</Part>")
        };
        let parts: String = parts.iter().map(part).collect();
        self.request("POST", "").body(format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"))
    }

    async fn abort(&self) -> TestResponse {
        self.request("DELETE", "").send().await
    }
}

#[track_caller]
fn assert_body(response: &TestResponse, expected: &[u8]) {
    assert!(response.status.is_success(), "{response:?}");
    assert_eq!(response.body.len(), expected.len());
    assert!(response.body == expected, "the body differs");
}

async fn range(http: &HttpClient, target: &str, from: usize, to: usize) -> TestResponse {
    http.request("GET", target).header("range", &format!("bytes={from}-{}", to - 1)).send().await
}
