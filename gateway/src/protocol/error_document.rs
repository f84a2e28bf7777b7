//! Rewrites the XML error documents of s3s to match those of AWS.
//!
//! s3s writes only a code and a default message, sometimes before any gateway code has run. Clients display the message
//! and some compare it, so default messages are replaced with AWS's wording. Details of the request (bucket, key,
//! upload, failed condition) are added as separate elements.

use std::borrow::Cow;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{HeaderMap, HeaderName, Method, Request, Uri};
use s3s::{S3Error, S3ErrorCode};

use crate::http::host::Hosts;
use crate::http::request_id::RequestId;
use crate::http::{query_string, url_encoding};

/// The parts of a request that an error document needs after s3s has consumed it. Cloning them only increments
/// reference counts.
#[derive(Debug, Clone)]
pub struct RequestSummary {
    pub method: Method,
    pub uri: Uri,
    pub host: Option<HeaderValue>,
    range: Option<HeaderValue>,
    /// The conditional header, if the request has exactly one.
    condition: Option<&'static str>,
    /// `Access-Control-Request-Method` of a CORS preflight.
    preflight_method: Option<HeaderValue>,
    /// Whether this is a copy or a rename, in which case a "not found" error may concern the source.
    pub is_copy: bool,
    is_proxied: bool,
    /// Whether a browser is opening this URL as a page.
    wants_html: bool,
}

/// Conditional headers and their spelling in AWS errors.
const CONDITIONS: &[(&str, &str)] = &[
    ("if-match", "If-Match"),
    ("if-none-match", "If-None-Match"),
    ("if-modified-since", "If-Modified-Since"),
    ("if-unmodified-since", "If-Unmodified-Since"),
    ("x-amz-copy-source-if-match", "x-amz-copy-source-If-Match"),
    ("x-amz-copy-source-if-none-match", "x-amz-copy-source-If-None-Match"),
    ("x-amz-copy-source-if-modified-since", "x-amz-copy-source-If-Modified-Since"),
    ("x-amz-copy-source-if-unmodified-since", "x-amz-copy-source-If-Unmodified-Since"),
];

/// AWS's messages for codes where s3s has a different one or none.
pub const AWS_MESSAGES: &[(&str, &str)] = &[
    ("BucketAlreadyOwnedByYou", "Your previous request to create the named bucket succeeded and you already own it."),
    ("BucketNotEmpty", "The bucket you tried to delete is not empty"),
    ("EntityTooLarge", "Your proposed upload exceeds the maximum allowed size"),
    ("EntityTooSmall", "Your proposed upload is smaller than the minimum allowed size"),
    ("InvalidAccessKeyId", "The AWS Access Key Id you provided does not exist in our records."),
    ("InvalidDigest", "The Content-MD5 you specified was invalid."),
    (
        "InvalidPart",
        "One or more of the specified parts could not be found.  The part may not have been uploaded, or the specified \
         entity tag may not match the part's entity tag.",
    ),
    ("InvalidPartOrder", "The list of parts was not in ascending order. Parts must be ordered by part number."),
    ("InvalidRange", "The requested range is not satisfiable"),
    ("InvalidStorageClass", "The storage class you specified is not valid"),
    ("KeyTooLongError", "Your key is too long"),
    ("MalformedACLError", "The XML you provided was not well-formed or did not validate against our published schema"),
    ("MalformedXML", "The XML you provided was not well-formed or did not validate against our published schema"),
    ("MetadataTooLarge", "Your metadata headers exceed the maximum allowed metadata size"),
    ("MissingRequestBodyError", "Request Body is empty"),
    ("MissingSecurityHeader", "Your request was missing a required header"),
    ("NoSuchBucket", "The specified bucket does not exist"),
    ("NoSuchTagSet", "The TagSet does not exist"),
    (
        "NoSuchUpload",
        "The specified upload does not exist. The upload ID may be invalid, or the upload may have been aborted or \
         completed.",
    ),
    ("NoSuchVersion", "The specified version does not exist."),
    ("NotImplemented", "A header you provided implies functionality that is not implemented"),
    ("PreconditionFailed", "At least one of the pre-conditions you specified did not hold"),
    ("RequestTimeTooSkewed", "The difference between the request time and the current time is too large."),
    (
        "SignatureDoesNotMatch",
        "The request signature we calculated does not match the signature you provided. Check your key and signing method.",
    ),
    ("SlowDown", "Please reduce your request rate."),
    ("XAmzContentSHA256Mismatch", "The provided 'x-amz-content-sha256' header does not match what was computed."),
];

/// Codes whose documents include `BucketName`.
const BUCKET_ERROR_CODES: &[&str] = &[
    "BucketAlreadyExists",
    "BucketAlreadyOwnedByYou",
    "BucketNotEmpty",
    "InvalidBucketName",
    "NoSuchBucket",
    "NoSuchBucketPolicy",
    "NoSuchCORSConfiguration",
    "NoSuchLifecycleConfiguration",
    "NoSuchPublicAccessBlockConfiguration",
    "NoSuchTagSet",
    "NoSuchWebsiteConfiguration",
    "ObjectLockConfigurationNotFoundError",
    "OwnershipControlsNotFoundError",
    "ReplicationConfigurationNotFoundError",
    "ServerSideEncryptionConfigurationNotFoundError",
];

impl RequestSummary {
    pub fn from_request<B>(request: &Request<B>) -> Self {
        let headers = request.headers();
        Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            host: headers.get(header::HOST).cloned(),
            range: headers.get(header::RANGE).cloned(),
            condition: only_condition(headers),
            preflight_method: headers.get(header::ACCESS_CONTROL_REQUEST_METHOD).cloned(),
            is_copy: headers.contains_key("x-amz-copy-source") || headers.contains_key("x-amz-rename-source"),
            // Take HTTP/1.0 as a sign of a proxy: by default, nginx uses that version and adds no proxy header.
            is_proxied: request.version() == http::Version::HTTP_10 || headers.keys().any(is_proxy_header),
            wants_html: headers.get(header::ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/html")),
        }
    }

    /// Explains a signature mismatch. The text quotes only the request, so it reveals nothing about the secret key.
    pub fn signature_hint(&self) -> String {
        let host = self.host.as_ref().and_then(|host| host.to_str().ok()).unwrap_or_default();
        format!(
            "The secret key is wrong, or a proxy has changed the signed host, port or path. The server received the Host header {host} and the path {}",
            self.uri.path()
        )
    }

    /// The bucket and key that the request names.
    pub fn target(&self, hosts: &Hosts) -> (Option<String>, Option<String>) {
        let path = self.uri.path().trim_start_matches('/');
        let host = self.host.as_ref().and_then(|host| host.to_str().ok());
        let host = host.or_else(|| self.uri.authority().map(http::uri::Authority::as_str));
        let (bucket, key) = match host.and_then(|host| hosts.bucket(host)) {
            Some(bucket) => (Some(bucket), path),
            None => match path.split_once('/') {
                Some((bucket, key)) => (decode_path(bucket), key),
                None => (decode_path(path), ""),
            },
        };
        (bucket.filter(|bucket| !bucket.is_empty()), decode_path(key).filter(|key| !key.is_empty()))
    }

    fn parameter(&self, name: &str) -> Option<String> {
        let pairs = query_string::pairs(self.uri.query().unwrap_or_default()).ok()?;
        pairs.into_iter().find(|pair| pair.name == name).map(|pair| pair.value.into_owned())
    }
}

fn is_proxy_header(name: &HeaderName) -> bool {
    name.as_str().starts_with("x-forwarded-") || matches!(name.as_str(), "forwarded" | "via" | "x-real-ip")
}

/// Decodes part of a path, where `+` is not a space.
fn decode_path(text: &str) -> Option<String> {
    url_encoding::decode(&text.replace('+', "%2B")).map(Cow::into_owned)
}

fn only_condition(headers: &HeaderMap) -> Option<&'static str> {
    let written =
        |sent: &HeaderName| CONDITIONS.iter().find(|(name, _)| sent.as_str() == *name).map(|(_, written)| *written);
    let mut sent = headers.keys().filter_map(written);
    sent.next().filter(|_| sent.next().is_none())
}

/// The request details that are needed to finish a response.
#[derive(Debug, Clone, Copy)]
pub struct ResponseContext<'a> {
    pub request: &'a RequestSummary,
    pub hosts: &'a Hosts,
    /// The server's region. A client that signed for another region retries with this one.
    pub region: &'a str,
    pub id: RequestId,
}

/// What the recipient of an expired link sees. It quotes nothing of the request.
const EXPIRED_LINK_PAGE: &str = "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
    <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n<meta name=\"color-scheme\" content=\"light dark\">\n\
    <title>This link has expired</title>\n</head>\n\
    <body style=\"font: 1rem/1.5 system-ui, sans-serif; max-width: 32rem; margin: 15vh auto; padding: 0 1rem\">\n<main>\n\
    <h1>This link has expired</h1>\n<p>It was valid only for a limited time. Ask the person who sent it to you for a new link.</p>\n\
    </main>\n</body>\n</html>\n";

/// A page in place of the error document `text`, if a browser has opened a presigned URL that has expired. S3 clients do not ask
/// for HTML.
pub(super) fn expired_link_page(text: &[u8], request: &RequestSummary) -> Option<&'static str> {
    if !request.wants_html || request.method != Method::GET {
        return None;
    }
    let is_presigned = ["X-Amz-Signature", "Signature"].iter().any(|name| request.parameter(name).is_some());
    // A link also ends with the temporary key that has signed it.
    let signs = ["<Message>Request has expired</Message>", "<Code>ExpiredToken</Code>"];
    let has_expired = signs.iter().any(|sign| memchr::memmem::find(text, sign.as_bytes()).is_some());
    (is_presigned && has_expired).then_some(EXPIRED_LINK_PAGE)
}

/// Returns the completed error document, or `None` if `text` is not an error document.
pub(super) fn complete(text: &Bytes, response_headers: &HeaderMap, context: ResponseContext<'_>) -> Option<Bytes> {
    let unclosed = text.strip_suffix(b"</Error>")?;
    let code = std::str::from_utf8(between(unclosed, b"<Code>", b"</Code>")?.1).ok()?;
    let mut written = Vec::with_capacity(unclosed.len() + context.request.uri.path().len() + 320);
    // If the request seems to come through a proxy, which may have broken the signature, put the hint in the message, because
    // clients show nothing else. Otherwise keep AWS's message.
    let hint =
        (code == "SignatureDoesNotMatch" && context.request.is_proxied).then(|| context.request.signature_hint());
    match (between(unclosed, b"<Message>", b"</Message>"), hint.as_deref().or(aws_message(code))) {
        (Some((at, message)), Some(aws_text)) if is_default(code, message) => {
            written.extend_from_slice(&unclosed[..at]);
            escape(aws_text, &mut written);
            written.extend_from_slice(&unclosed[at + message.len()..]);
        }
        (Some((at, message)), _) => {
            written.extend_from_slice(&unclosed[..at]);
            written.extend_from_slice(with_plain_quotes(message).as_bytes());
            written.extend_from_slice(&unclosed[at + message.len()..]);
        }
        (None, Some(aws_text)) => {
            written.extend_from_slice(unclosed);
            element("Message", aws_text, &mut written);
        }
        (None, None) => written.extend_from_slice(unclosed),
    }
    // Add `Region` only if the region was wrong, because clients retry with it, which does not help for other errors.
    if code == "AuthorizationHeaderMalformed" && memchr::memmem::find(unclosed, b"; the region ").is_some() {
        element("Region", context.region, &mut written);
    }
    if code == "InvalidArgument"
        && let Some(name) =
            between(unclosed, b"<Message>", b"</Message>").and_then(|(_, message)| offending_header(message))
    {
        element("ArgumentName", name, &mut written);
    }
    details(code, response_headers, context, &mut written);
    element("Resource", context.request.uri.path(), &mut written);
    element("RequestId", &context.id.to_string(), &mut written);
    element("HostId", &context.id.extended(), &mut written);
    written.extend_from_slice(b"</Error>");
    Some(Bytes::from(written))
}

/// The message of an error that is embedded in another document: its specific message, or else AWS's message for its
/// code.
pub fn message(error: &S3Error) -> Option<&str> {
    let code = error.code();
    let default = code.default_message();
    error.message().filter(|message| Some(*message) != default).or_else(|| aws_message(code.as_str())).or(default)
}

/// The `x-amz-*` header that an error message starts with, if any. Some clients retry without the header that is named.
fn offending_header(message: &[u8]) -> Option<&str> {
    let name = std::str::from_utf8(message).ok()?.split(' ').next()?;
    name.starts_with("x-amz-").then_some(name)
}

pub fn aws_message(code: &str) -> Option<&'static str> {
    AWS_MESSAGES.iter().find(|(named, _)| *named == code).map(|(_, aws_message)| *aws_message)
}

/// Unescapes quotes. s3s escapes them and AWS does not, and some clients search for quoted text.
fn with_plain_quotes(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace("&apos;", "'").replace("&quot;", "\"")
}

fn is_default(code: &str, message: &[u8]) -> bool {
    let Ok(code) = code.parse::<S3ErrorCode>();
    let mut default = Vec::new();
    code.default_message().is_some_and(|text| {
        escape(text, &mut default);
        with_plain_quotes(message).as_bytes() == default
    })
}

/// The offset and content of the text between two markers.
fn between<'t>(text: &'t [u8], before: &[u8], after: &[u8]) -> Option<(usize, &'t [u8])> {
    let at = memchr::memmem::find(text, before)? + before.len();
    let length = memchr::memmem::find(&text[at..], after)?;
    Some((at, &text[at..at + length]))
}

fn details(code: &str, response_headers: &HeaderMap, context: ResponseContext<'_>, out: &mut Vec<u8>) {
    let request = context.request;
    let mut add = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            element(name, &crate::protocol::names::xml_text(value), out);
        }
    };
    match code {
        "PreconditionFailed" => add("Condition", request.condition.map(str::to_owned)),
        "SignatureDoesNotMatch" if !request.is_proxied => add("Hint", Some(request.signature_hint())),
        "InvalidRange" => {
            let size = response_headers
                .get(header::CONTENT_RANGE)
                .and_then(|range| range.to_str().ok()?.strip_prefix("bytes */"));
            add("RangeRequested", request.range.as_ref().and_then(|range| range.to_str().ok()).map(str::to_owned));
            add("ActualObjectSize", size.map(str::to_owned));
        }
        "MethodNotAllowed" => {
            add("Method", Some(request.method.to_string()));
            let marker = response_headers.contains_key("x-amz-delete-marker");
            add("ResourceType", marker.then(|| "DeleteMarker".to_owned()));
        }
        "AccessForbidden" => {
            let preflight_method = request.preflight_method.as_ref().and_then(|method| method.to_str().ok());
            add("Method", Some(preflight_method.unwrap_or(request.method.as_str()).to_owned()));
            let kind = if request.target(context.hosts).1.is_some() { "OBJECT" } else { "BUCKET" };
            add("ResourceType", Some(kind.to_owned()));
        }
        "NoSuchUpload" | "InvalidPart" | "InvalidPartOrder" => add("UploadId", request.parameter("uploadId")),
        // For a copy, do not name the bucket or key of the request, because the error may concern the source.
        _ if request.is_copy => {}
        "NoSuchKey" => add("Key", request.target(context.hosts).1),
        "NoSuchVersion" => {
            add("Key", request.target(context.hosts).1);
            add("VersionId", request.parameter("versionId"));
        }
        code if BUCKET_ERROR_CODES.contains(&code) => add("BucketName", request.target(context.hosts).0),
        _ => {}
    }
}

fn element(name: &str, text: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("<{name}>").as_bytes());
    escape(text, out);
    out.extend_from_slice(format!("</{name}>").as_bytes());
}

pub fn escape(text: &str, out: &mut Vec<u8>) {
    for byte in text.bytes() {
        match byte {
            b'<' => out.extend_from_slice(b"&lt;"),
            b'>' => out.extend_from_slice(b"&gt;"),
            b'&' => out.extend_from_slice(b"&amp;"),
            other => out.push(other),
        }
    }
}
