//! The bucket tagging operations of the S3 Control API, which is the only API that Terraform uses for bucket tags.
//!
//! s3s verifies the signature through a custom route. Each operation is then executed as S3 subrequests, so it needs
//! the same permissions as GetBucketTagging and PutBucketTagging.
//!
//! ```text
//! /v20180820/tags/arn:aws:s3:::BUCKET   GET     ListTagsForResource -> GetBucketTagging
//!                                       POST    TagResource         -> GetBucketTagging, PutBucketTagging
//!                                       DELETE  UntagResource       -> GetBucketTagging, PutBucketTagging
//! ```

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST};
use http::{Extensions, HeaderMap, HeaderValue, Method, Request, StatusCode, Uri};
use s3s::dto::{Tag, TagSet, Tagging};
use s3s::service::S3Service;
use s3s::xml::{Deserialize, Deserializer};
use s3s::{Body, HttpResponse, S3Error, S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use sha2::{Digest as _, Sha256};

use crate::authn::VerifiedKey;
use crate::http::body::document::{self, DocumentLimits};
use crate::http::body::xml::check_xml;
use crate::http::body::{BodyError, BodyMonitor};
use crate::http::headers::CLIENT_HEADERS;
use crate::http::{query_string, url_encoding};
use crate::protocol::error::signature_required;
use crate::protocol::{error_document, names, response};

/// The path prefix before the resource ARN.
pub const TAGS: &str = "/v20180820/tags/";

const NAMESPACE: &str = "http://awss3control.amazonaws.com/doc/2018-08-20/";

/// Present in every S3 Control request and in no S3 request.
const ACCOUNT: &str = "x-amz-account-id";

/// Enough for 50 tags with any escaping.
const DOCUMENT_BYTES_MAX: u64 = 256 * 1024;

/// Whether a request is for S3 Control. `Host` is ignored: clients prefix it with the account id, which would pass for a bucket
/// name.
pub fn is_match(uri: &Uri, headers: &HeaderMap) -> bool {
    uri.path().starts_with(TAGS) && headers.contains_key(ACCOUNT)
}

/// Handles a request whose signature has been verified. `verified` serves the subrequests.
pub async fn call(verified: &S3Service, request: S3Request<Body>) -> S3Response<Body> {
    match handle(verified, request).await {
        Ok(response) => response,
        Err(error) => {
            let mut document = b"<ErrorResponse><Error>".to_vec();
            element("Code", error.code().as_str(), &mut document);
            element("Message", error_document::message(&error).unwrap_or_default(), &mut document);
            document.extend_from_slice(b"</Error></ErrorResponse>");
            xml(error.status_code().unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), document)
        }
    }
}

async fn handle(verified: &S3Service, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
    let S3Request { input: body, method, uri, headers, mut extensions, credentials, .. } = request;
    let caller = credentials.ok_or_else(signature_required)?;
    let operation = operation(&method)?;
    if let Some(monitor) = extensions.get::<Arc<BodyMonitor>>() {
        monitor.set_operation(operation);
        monitor.buffer(DocumentLimits { bytes_max: DOCUMENT_BYTES_MAX, memory_per_byte: 2, check: check_xml });
    }
    extensions.insert(VerifiedKey { access_key: caller.access_key });
    let bucket = BucketTags { verified, bucket: bucket_name(&uri)?, headers: &headers, extensions };
    let mut tags = bucket.get().await?;
    match method {
        Method::GET => {
            let mut document = format!("<ListTagsForResourceResult xmlns=\"{NAMESPACE}\">").into_bytes();
            write("Tags", &tags, &mut document);
            document.extend_from_slice(b"</ListTagsForResourceResult>");
            return Ok(xml(StatusCode::OK, document));
        }
        Method::POST => {
            let added = read_tags(body, &headers).await?;
            // Read the tags again, because they may have changed while the body arrived. The first read only authorized the
            // caller.
            tags = bucket.get().await?;
            for tag in added {
                tags.retain(|existing| existing.key != tag.key);
                tags.push(tag);
            }
        }
        _ => {
            let pairs = query_string::pairs(uri.query().unwrap_or_default())?;
            let is_removed = |key: &str| pairs.iter().any(|pair| pair.name == "tagKeys" && pair.value == key);
            tags.retain(|existing| !existing.key.as_deref().is_some_and(is_removed));
        }
    }
    bucket.put(&tags).await?;
    Ok(S3Response::with_status(Body::empty(), StatusCode::NO_CONTENT))
}

fn operation(method: &Method) -> S3Result<&'static str> {
    match *method {
        Method::GET => Ok("ListTagsForResource"),
        Method::POST => Ok("TagResource"),
        Method::DELETE => Ok("UntagResource"),
        _ => Err(s3_error!(MethodNotAllowed)),
    }
}

/// Extracts the bucket from the ARN in the path. Other resource types are not supported.
pub fn bucket_name(uri: &Uri) -> S3Result<String> {
    let named = uri.path().strip_prefix(TAGS).and_then(url_encoding::decode).unwrap_or_default();
    let pieces: Vec<&str> = named.split(':').collect();
    match pieces[..] {
        ["arn", _, "s3", "", "", bucket] => Ok(names::bucket(bucket)?.as_str().to_owned()),
        _ => Err(s3_error!(NotImplemented, "Tagging is implemented only for buckets.")),
    }
}

async fn read_tags(body: Body, headers: &HeaderMap) -> S3Result<TagSet> {
    let document = document::read(body).await?;
    let mut expected = [0; 32];
    let content = headers.get("x-amz-content-sha256").map(HeaderValue::as_bytes).unwrap_or_default();
    // A value that is not a digest means that the payload is unsigned.
    if hex::decode_to_slice(content, &mut expected).is_ok() && expected != Sha256::digest(&document)[..] {
        return Err(BodyError::Sha256.into());
    }
    let mut xml = Deserializer::new(&document);
    let tags = xml.named_element("TagResourceRequest", |xml| xml.named_element("Tags", |xml| xml.list_content("Tag")));
    tags.map_err(|_| s3_error!(MalformedXML))
}

/// Reads and writes the tags of a bucket through S3 subrequests.
struct BucketTags<'a> {
    verified: &'a S3Service,
    bucket: String,
    headers: &'a HeaderMap,
    /// Carries the verified key and the peer address.
    extensions: Extensions,
}

impl BucketTags<'_> {
    async fn get(&self) -> S3Result<TagSet> {
        match self.subrequest(Method::GET, Vec::new()).await {
            Ok(document) => {
                let tagging = Tagging::deserialize(&mut Deserializer::new(&document));
                Ok(tagging.map_err(|_| s3_error!(InternalError))?.tag_set)
            }
            Err(error) if *error.code() == S3ErrorCode::NoSuchTagSet => Ok(TagSet::new()),
            Err(error) => Err(error),
        }
    }

    async fn put(&self, tags: &[Tag]) -> S3Result<()> {
        let mut document = b"<Tagging>".to_vec();
        write("TagSet", tags, &mut document);
        document.extend_from_slice(b"</Tagging>");
        self.subrequest(Method::PUT, document).await.map(drop)
    }

    async fn subrequest(&self, method: Method, document: Vec<u8>) -> S3Result<Bytes> {
        let mut request = Request::new(Body::empty());
        if !document.is_empty() {
            request.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(document.len()));
            *request.body_mut() = Body::from(document);
        }
        *request.method_mut() = method;
        *request.uri_mut() = format!("/{}?tagging=", self.bucket).parse().map_err(|_| s3_error!(InvalidURI))?;
        request.headers_mut().insert(HOST, HeaderValue::from_static("localhost"));
        for name in CLIENT_HEADERS {
            if let Some(value) = self.headers.get(*name) {
                request.headers_mut().insert(*name, value.clone());
            }
        }
        *request.extensions_mut() = self.extensions.clone();
        // The subrequest has its own body, so it needs its own monitor.
        request.extensions_mut().insert(Arc::new(BodyMonitor::default()));
        let mut response = response::call(self.verified, request).await;
        let content =
            document::read_response(std::mem::take(response.body_mut()), Arc::default(), DOCUMENT_BYTES_MAX).await;
        let content = content.map_err(|_| s3_error!(InternalError))?;
        if response.status().is_success() { Ok(content) } else { Err(parse_error(&response, &content)) }
    }
}

/// Converts the error response of a subrequest back into an error.
fn parse_error(response: &HttpResponse, content: &[u8]) -> S3Error {
    let (mut code, mut message) = (String::new(), String::new());
    let read = Deserializer::new(content).named_element("Error", |xml| {
        xml.for_each_element(|xml, name| {
            let text = xml.text(|text| Ok(text.to_owned()))?;
            match name {
                b"Code" => code = text,
                b"Message" => message = text,
                _ => {}
            }
            Ok(())
        })
    });
    let code = S3ErrorCode::from_bytes(code.as_bytes()).filter(|_| read.is_ok());
    let code = code.unwrap_or(S3ErrorCode::InternalError);
    let mut error = if message.is_empty() { S3Error::new(code) } else { S3Error::with_message(code, message) };
    error.set_status_code(response.status());
    error
}

fn xml(status: StatusCode, document: Vec<u8>) -> S3Response<Body> {
    let mut response = S3Response::with_status(Body::from(document), status);
    response.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    response
}

fn write(list: &str, tags: &[Tag], document: &mut Vec<u8>) {
    document.extend_from_slice(format!("<{list}>").as_bytes());
    for tag in tags {
        document.extend_from_slice(b"<Tag>");
        element("Key", tag.key.as_deref().unwrap_or_default(), document);
        element("Value", tag.value.as_deref().unwrap_or_default(), document);
        document.extend_from_slice(b"</Tag>");
    }
    document.extend_from_slice(format!("</{list}>").as_bytes());
}

fn element(name: &str, text: &str, document: &mut Vec<u8>) {
    document.extend_from_slice(format!("<{name}>").as_bytes());
    error_document::escape(text, document);
    document.extend_from_slice(format!("</{name}>").as_bytes());
}
