//! The client of the long runs: the AWS SDK for Rust without retries, so that each outcome is either known or unknown.
//! A response that no fault can justify, such as a wrong body or an unexpected 4xx, is a panic.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_sdk_s3::config::retry::RetryConfig;
use aws_sdk_s3::config::{BehaviorVersion, Region, StalledStreamProtectionConfig};
use aws_sdk_s3::error::{DisplayErrorContext, ProvideErrorMetadata, SdkError};
use aws_sdk_s3::types::{CompletedMultipartUpload, CompletedPart};
use bytes::Bytes;
use cairn_harness::history::Request;
use cairn_node::config::credentials::Credentials;
use md5::{Digest, Md5};

use crate::timeline::{Failure, Timeline};
use crate::workload::BUCKET;

/// The smallest size that S3 allows for a part other than the last.
pub const PART_BYTES: usize = 5 << 20;

impl Failure {
    pub fn from_response(status: u16, code: &str, details: &str) -> Self {
        let reason = format!("{status} {code}");
        match (status, code) {
            (412, _) | (404, "NoSuchKey") => Self::Condition,
            (409 | 507, _) | (403, "RequestTimeTooSkewed") | (400, "RequestTimeout") => Self::Rejected(reason),
            // CompleteMultipartUpload can report an error after its status.
            (200 | 500.., _) => Self::Unknown(reason),
            _ => panic!("unexpected response {reason}: {details}"),
        }
    }
}

impl<E: ProvideErrorMetadata + Error + 'static> From<SdkError<E>> for Failure {
    fn from(error: SdkError<E>) -> Self {
        if let SdkError::ServiceError(response) = &error {
            let (status, code) = (response.raw().status().as_u16(), response.err().code().unwrap_or_default());
            return Self::from_response(status, code, &DisplayErrorContext(&error).to_string());
        }
        let mut causes = std::iter::successors(Some(&error as &dyn Error), |&error| error.source());
        match causes.find_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind) {
            Some(io::ErrorKind::ConnectionRefused) => Self::Rejected("connection refused".into()),
            _ => Self::Unknown("connection lost".into()),
        }
    }
}

/// An entry of a listing.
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

/// The values of `If-Match` and `If-None-Match`.
fn conditions(request: &Request) -> (Option<String>, Option<String>) {
    match request {
        Request::Replace { expected, .. } => (Some(format!("\"{expected}\"")), None),
        Request::Create(_) => (None, Some("*".into())),
        _ => (None, None),
    }
}

pub struct Client {
    sdk: aws_sdk_s3::Client,
    timeout: Duration,
    timeline: Arc<Timeline>,
}

impl Client {
    pub fn new(endpoint: &str, key: Credentials, timeout: Duration, timeline: Arc<Timeline>) -> Self {
        let key = aws_sdk_s3::config::Credentials::new(key.access_key, key.secret_key, None, None, "test");
        let config = aws_sdk_s3::Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .credentials_provider(key)
            .endpoint_url(endpoint)
            .force_path_style(true)
            .http_client(aws_smithy_http_client::Builder::new().build_http())
            .region(Region::new("us-east-1"))
            .stalled_stream_protection(StalledStreamProtectionConfig::disabled())
            .retry_config(RetryConfig::disabled());
        Self { sdk: aws_sdk_s3::Client::from_conf(config.build()), timeout, timeline }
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
            let object = match self.sdk.get_object().bucket(BUCKET).key(key).send().await {
                Err(error) if error.code() == Some("NoSuchKey") => return Ok(None),
                response => response?,
            };
            let claimed = unquote(object.e_tag());
            let body = object.body.collect().await.map_err(|error| {
                let error = DisplayErrorContext(error).to_string();
                assert!(!error.contains("checksum"), "{key} has a wrong body: {error}");
                Failure::Unknown("body interrupted".into())
            })?;
            assert_eq!(etag(&body.into_bytes(), claimed.contains('-')), claimed, "{key} has a wrong body");
            Ok(Some(claimed))
        })
        .await
    }

    /// Writes an object under the condition of `request`.
    pub async fn put(&self, key: &str, body: Bytes, request: &Request) -> Result<(), Failure> {
        let (if_match, if_none_match) = conditions(request);
        let put = self.sdk.put_object().bucket(BUCKET).key(key).body(body.into());
        let put = put.set_if_match(if_match).set_if_none_match(if_none_match);
        self.timed("PutObject", async || Ok(put.send().await.map(drop)?)).await
    }

    /// Like [`Self::put`], as a multipart upload. The upload is aborted if its condition fails.
    pub async fn upload(&self, key: &str, body: Bytes, request: &Request) -> Result<(), Failure> {
        self.timed("multipart upload", async || {
            let id = self.sdk.create_multipart_upload().bucket(BUCKET).key(key).send().await?.upload_id;
            let mut parts = CompletedMultipartUpload::builder();
            for (number, part) in (1..).zip(body.chunks(PART_BYTES)) {
                let upload = self.sdk.upload_part().bucket(BUCKET).key(key).set_upload_id(id.clone());
                let uploaded = upload.part_number(number).body(body.slice_ref(part).into()).send().await?;
                parts = parts.parts(CompletedPart::builder().part_number(number).set_e_tag(uploaded.e_tag).build());
            }
            let (if_match, if_none_match) = conditions(request);
            let complete = self.sdk.complete_multipart_upload().bucket(BUCKET).key(key).set_upload_id(id.clone());
            let complete = complete.set_if_match(if_match).set_if_none_match(if_none_match);
            let result = complete.multipart_upload(parts.build()).send().await.map(drop).map_err(Failure::from);
            if result == Err(Failure::Condition) {
                self.sdk.abort_multipart_upload().bucket(BUCKET).key(key).set_upload_id(id).send().await?;
            }
            result
        })
        .await
    }

    pub async fn delete(&self, key: &str) -> Result<(), Failure> {
        let delete = self.sdk.delete_object().bucket(BUCKET).key(key);
        self.timed("DeleteObject", async || Ok(delete.send().await.map(drop)?)).await
    }

    /// Lists a prefix that fits on one page.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Listed>, Failure> {
        self.timed("ListObjectsV2", async || {
            let page = self.sdk.list_objects_v2().bucket(BUCKET).prefix(prefix).send().await?;
            assert_eq!(page.is_truncated, Some(false));
            let entries = page.contents().iter().map(|object| Listed {
                key: object.key().unwrap().to_owned(),
                etag: unquote(object.e_tag()),
                size: object.size.unwrap().try_into().unwrap(),
            });
            Ok(entries.collect())
        })
        .await
    }
}
