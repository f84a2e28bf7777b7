//! Builds, signs and sends S3 requests.

use core::time::Duration;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use cairn_core::BucketName;
use cairn_core::backoff::Backoff;
use cairn_gateway::frontend::{Body, read_response};
use cairn_s3_client::{ESCAPED, signature};
use http::{Method, Response, StatusCode};
use md5::{Digest as _, Md5};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{Call, Context, RESPONSE_BYTES_MAX, unreadable};
use crate::error::{Error, Result};
use crate::xml::Element;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
#[must_use]
pub struct S3Request<'a> {
    context: &'a Context<'a>,
    call: Call<'a>,
    /// Why the bucket or the key is invalid. It is reported when the request is sent.
    invalid: Option<Error>,
}

/// The name under which S3 serves `bucket` at the moment `at`, or the bucket's own name if `at` is `None`.
pub fn alias(bucket: &str, at: Option<&str>) -> String {
    at.map_or_else(|| bucket.to_owned(), |at| format!("{bucket}--{at}-s3alias"))
}

impl Context<'_> {
    /// The request for ListBuckets.
    pub fn service(&self) -> S3Request<'_> {
        S3Request { context: self, call: Call { path: "/".to_owned(), ..Call::default() }, invalid: None }
    }

    pub fn bucket(&self, method: Method, bucket: &str) -> S3Request<'_> {
        // Validate the bucket name, because an invalid one could address an object or the admin API.
        let invalid = BucketName::new(bucket).err().map(Error::invalid);
        S3Request { context: self, call: Call { method, path: format!("/{bucket}"), ..Call::default() }, invalid }
    }

    /// Like [`Self::bucket`], but if a moment `at` is given, it addresses the bucket's read-only alias for that moment.
    pub fn bucket_at(&self, method: Method, bucket: &str, at: Option<&str>) -> S3Request<'_> {
        let mut request = self.bucket(method, bucket);
        request.call.path = format!("/{}", alias(bucket, at));
        let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if at.is_some_and(|at| !at.split('-').all(is_word)) {
            request.invalid = Some(Error::invalid("the moment is invalid"));
        }
        request
    }

    pub fn object(&self, method: Method, bucket: &str, at: Option<&str>, key: &str) -> S3Request<'_> {
        let mut request = self.bucket_at(method, bucket, at);
        request.call.path.extend(["/"].into_iter().chain(utf8_percent_encode(key, ESCAPED)));
        if key.is_empty() {
            request.invalid = Some(Error::invalid("the object key is missing"));
        }
        request
    }
}

impl<'a> S3Request<'a> {
    /// Adds a parameter. A subresource such as `versioning` has an empty value.
    pub fn query(mut self, name: &'static str, value: &str) -> Self {
        let separator = if self.call.query.is_empty() { "" } else { "&" };
        self.call.query.extend([separator, name, "="].into_iter().chain(utf8_percent_encode(value, NON_ALPHANUMERIC)));
        self
    }

    pub fn optional_query(self, name: &'static str, value: Option<&str>) -> Self {
        value.into_iter().fold(self, |request, value| request.query(name, value))
    }

    /// `name` must be in lower case.
    pub fn header(mut self, name: &'a str, value: impl ToString) -> Self {
        self.call.headers.push((name, value.to_string()));
        self
    }

    /// Sets a document as the body.
    pub fn body(self, document: impl Into<String>) -> Self {
        let document: String = document.into();
        let (digest, length) = (BASE64.encode(Md5::digest(&document)), document.len() as u64);
        self.header("content-md5", digest).stream(document.into(), length)
    }

    /// Sets a body that is not held in memory.
    pub fn stream(mut self, body: Body, length: u64) -> Self {
        self.call.body = body;
        self.header("content-length", length)
    }

    /// Sends no signature and no headers, to find out what the public can do.
    pub fn anonymous(mut self) -> Self {
        self.call.is_anonymous = true;
        self
    }

    /// A status of 400 or above is an error.
    pub async fn send(self) -> Result<Response<Bytes>> {
        self.invalid.map_or(Ok(()), Err)?;
        self.context.send(self.call).await
    }

    /// Like [`Self::send`], for a response whose body is passed on to the browser.
    pub async fn forward(self) -> Result<Response<Body>> {
        self.invalid.map_or(Ok(()), Err)?;
        successful(Box::pin(self.context.client.forward(self.context.build(self.call)?)).await).await
    }

    /// Like [`Self::send`], for a response whose body is read frame by frame.
    pub async fn open(self) -> Result<Response<Body>> {
        self.invalid.map_or(Ok(()), Err)?;
        successful(Box::pin(self.context.client.open(self.context.build(self.call)?)).await).await
    }

    pub async fn bytes(self) -> Result<Bytes> {
        Ok(self.send().await?.into_body())
    }

    /// Returns the root element of the response.
    pub async fn xml(self) -> Result<Element> {
        let body = self.bytes().await?;
        match Element::parse(&body) {
            // A copy or CompleteMultipartUpload can fail after its success status was sent. The body then has the error.
            Some(root) if root.name == "Error" => Err(Error::from_response(StatusCode::BAD_GATEWAY, &body)),
            Some(root) => Ok(root),
            None => Err(Error::internal("the response of the gateway is not XML")),
        }
    }

    /// Like [`Self::xml`], for a configuration that a bucket or an object may lack.
    pub async fn optional_xml(self) -> Result<Option<Element>> {
        match self.xml().await {
            Err(error) if error.status == StatusCode::NOT_FOUND && !is_missing_resource(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns a presigned URL on the S3 endpoint instead of sending the request. The URL expires after `seconds`, or at
    /// [`Login::key_expires`](cairn_identity::login::Login::key_expires) if that is earlier.
    pub fn presign(self, seconds: u64) -> Result<String> {
        let Self { context, call: Call { method, path, query, .. }, invalid } = self;
        invalid.map_or(Ok(()), Err)?;
        let missing = || Error::invalid("this node has no S3 endpoint; start it with --s3-url to create links");
        let endpoint = context.s3_endpoint().ok_or_else(missing)?;
        let host = endpoint.authority();
        let request =
            signature::Request { method: method.as_str(), host: &host, path: &path, query: &query, body: None };
        let query = context.signer().presign(request, context.site.clock.wall(), seconds);
        Ok(format!("{}{path}?{query}", endpoint.origin()))
    }
}

async fn successful(response: Response<Body>) -> Result<Response<Body>> {
    let status = response.status();
    if status.as_u16() < 400 {
        return Ok(response);
    }
    let document = read_response(response.into_body(), Arc::default(), RESPONSE_BYTES_MAX).await.map_err(unreadable)?;
    Err(Error::from_response(status, &document))
}

/// Repeats a request that gets status 503, as S3 clients do. A rate limit or an election then only slows a long action.
pub async fn with_retries<T, F: Future<Output = Result<T>>>(request: impl Fn() -> F) -> Result<T> {
    let started = tokio::time::Instant::now();
    let mut backoff = RETRY_BACKOFF;
    loop {
        match Box::pin(request()).await {
            Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE && started.elapsed() < RETRY_TIMEOUT => {}
            result => return result,
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

fn is_missing_resource(error: &Error) -> bool {
    ["NoSuchBucket", "NoSuchKey", "NoSuchVersion"].contains(&error.code.as_str())
}
