//! The client of the long runs. It never retries, so that each outcome is either known or unknown.
//! A response that no fault can justify, such as a wrong body or an unexpected 4xx, is a panic.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use cairn_harness::S3;
use cairn_harness::history::Request;
use cairn_node::config::credentials::Credentials;
use cairn_s3_client::xml::Element;
use md5::{Digest, Md5};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::timeline::{Failure, Timeline};
use crate::workload::BUCKET;

/// The smallest size that S3 allows for a part other than the last.
pub const PART_BYTES: usize = 5 << 20;

const CHECKSUM: &str = "x-amz-checksum-crc32";

/// The bytes that are percent-encoded in a canonical query.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

type Response = http::Response<Bytes>;

impl Failure {
    pub fn from_response(status: u16, code: &str, details: &str) -> Self {
        let reason = format!("{status} {code}");
        match (status, code) {
            (412, _) | (404, "NoSuchKey") => Self::Condition,
            (409 | 507, _) | (403, "RequestTimeTooSkewed") | (400, "RequestTimeout") => Self::Rejected(reason),
            // CompleteMultipartUpload can report an error in the body of a 200 response.
            (200 | 500.., _) => Self::Unknown(reason),
            _ => panic!("unexpected response {reason}: {details}"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub key: String,
    pub etag: String,
    pub size: usize,
}

/// The ETag that a body gets from [`Client::put`], or from [`Client::upload`] if `multipart`.
pub fn etag(body: &[u8], multipart: bool) -> String {
    if !multipart {
        return hex::encode(Md5::digest(body));
    }
    let digests: Vec<u8> = body.chunks(PART_BYTES).flat_map(Md5::digest).collect();
    format!("{}-{}", hex::encode(Md5::digest(digests)), body.len().div_ceil(PART_BYTES))
}

fn unquote(etag: Option<&str>) -> String {
    etag.expect("the response has an ETag").trim_matches('"').to_owned()
}

fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers().get(name).map(|value| value.to_str().unwrap())
}

fn document(response: &Response) -> Element {
    Element::parse(response.body()).unwrap_or_else(|| panic!("the body is not XML: {response:?}"))
}

/// The checksum that the AWS SDKs send by default.
fn checksum(body: &[u8]) -> (&'static str, String) {
    let mut crc = flate2::Crc::new();
    crc.update(body);
    (CHECKSUM, BASE64_STANDARD.encode(crc.sum().to_be_bytes()))
}

fn condition(request: &Request) -> Option<(&'static str, String)> {
    match request {
        Request::Replace { expected, .. } => Some(("if-match", format!("\"{expected}\""))),
        Request::Create(_) => Some(("if-none-match", "*".into())),
        _ => None,
    }
}

pub struct Client {
    s3: S3,
    timeout: Duration,
    timeline: Arc<Timeline>,
}

impl Client {
    pub fn new(endpoint: &str, key: Credentials, timeout: Duration, timeline: Arc<Timeline>) -> Self {
        Self { s3: S3::new(endpoint, key), timeout, timeline }
    }

    /// Sends a request for an object, or for the bucket if `key` is empty.
    async fn send(
        &self,
        method: &str,
        key: &str,
        query: &str,
        headers: &[(&str, String)],
        body: Bytes,
    ) -> Result<Response, Failure> {
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let response = match self.s3.exchange(method, &format!("/{BUCKET}/{key}"), query, &headers, body).await {
            Ok(response) => response,
            Err(error) if error.contains("Connection refused") => {
                return Err(Failure::Rejected("connection refused".into()));
            }
            Err(_) => return Err(Failure::Unknown("connection lost".into())),
        };
        if response.status().is_success() && (method != "POST" || document(&response).name != "Error") {
            return Ok(response);
        }
        let error = Element::parse(response.body());
        let code = error.as_ref().and_then(|error| error.text("Code")).unwrap_or_default();
        Err(Failure::from_response(response.status().as_u16(), code, &String::from_utf8_lossy(response.body())))
    }

    /// Runs an operation with a timeout, and records it in the timeline.
    pub async fn timed<T>(
        &self,
        name: &'static str,
        operation: impl AsyncFnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let started = Instant::now();
        let result = tokio::time::timeout(self.timeout, Box::pin(operation())).await;
        let result = result.unwrap_or_else(|_| Err(Failure::Unknown("timeout".into())));
        self.timeline.request(name, started.elapsed(), result.as_ref().err());
        result
    }

    /// Reads an object, checks its body against its ETag, and returns the ETag.
    pub async fn get(&self, key: &str) -> Result<Option<String>, Failure> {
        self.timed("GetObject", async || {
            let headers = [("x-amz-checksum-mode", "ENABLED".to_owned())];
            let object = match self.send("GET", key, "", &headers, Bytes::new()).await {
                Err(Failure::Condition) => return Ok(None),
                response => response?,
            };
            let claimed = unquote(header(&object, "etag"));
            assert_eq!(etag(object.body(), claimed.contains('-')), claimed, "{key} has a wrong body");
            if let Some(stored) = header(&object, CHECKSUM).filter(|stored| !stored.contains('-')) {
                assert_eq!(checksum(object.body()).1, stored, "{key} has a wrong checksum");
            }
            Ok(Some(claimed))
        })
        .await
    }

    /// Writes an object under the condition of `request`.
    pub async fn put(&self, key: &str, body: Bytes, request: &Request) -> Result<(), Failure> {
        let mut headers = vec![checksum(&body)];
        headers.extend(condition(request));
        self.timed("PutObject", async || self.send("PUT", key, "", &headers, body).await.map(drop)).await
    }

    /// Like [`Self::put`], as a multipart upload. The upload is aborted if its condition fails.
    pub async fn upload(&self, key: &str, body: Bytes, request: &Request) -> Result<(), Failure> {
        self.timed("multipart upload", async || {
            let created = document(&self.send("POST", key, "uploads=", &[], Bytes::new()).await?);
            let upload = format!("uploadId={}", utf8_percent_encode(created.text("UploadId").unwrap(), RESERVED));
            let mut parts = String::new();
            for (number, part) in (1..).zip(body.chunks(PART_BYTES)) {
                let query = format!("partNumber={number}&{upload}");
                let uploaded = self.send("PUT", key, &query, &[checksum(part)], body.slice_ref(part)).await?;
                let etag = header(&uploaded, "etag").unwrap();
                parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
            }
            let parts = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
            let result = self.send("POST", key, &upload, condition(request).as_slice(), parts.into()).await.map(drop);
            if result == Err(Failure::Condition) {
                self.send("DELETE", key, &upload, &[], Bytes::new()).await?;
            }
            result
        })
        .await
    }

    pub async fn delete(&self, key: &str) -> Result<(), Failure> {
        self.timed("DeleteObject", async || self.send("DELETE", key, "", &[], Bytes::new()).await.map(drop)).await
    }

    /// Lists a prefix that fits on one page.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Listed>, Failure> {
        self.timed("ListObjectsV2", async || {
            let query = format!("list-type=2&prefix={}", utf8_percent_encode(prefix, RESERVED));
            let page = document(&self.send("GET", "", &query, &[], Bytes::new()).await?);
            assert_eq!(page.text("IsTruncated"), Some("false"));
            let entries = page.all("Contents").map(|object| Listed {
                key: object.text("Key").unwrap().to_owned(),
                etag: unquote(object.text("ETag")),
                size: object.text("Size").unwrap().parse().unwrap(),
            });
            Ok(entries.collect())
        })
        .await
    }
}
