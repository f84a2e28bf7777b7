//! The document of an error, as AWS writes it: its words, and what it names beside them.
//!
//! s3s writes a code and a sentence of its documentation, some of them before any of our code ran. Clients show the sentence
//! to people, and some compare it. So where nobody said something better, AWS's own words take its place; and what an answer
//! can know of its request (bucket, key, upload, the condition that failed) stands in elements of its own.

use std::borrow::Cow;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{HeaderMap, HeaderName, Method, Request, Uri};
use s3s::{S3Error, S3ErrorCode};

use crate::http::host::Hosts;
use crate::http::request_id::RequestId;
use crate::http::{query_string, url_encoding};

/// What stays of a request when it has gone into s3s. To keep these copies nothing but counts.
#[derive(Debug, Clone)]
pub struct RequestSummary {
    /// The method.
    pub method: Method,
    /// The target, as it was sent.
    pub uri: Uri,
    host: Option<HeaderValue>,
    range: Option<HeaderValue>,
    /// The header that can have failed, if it is only one.
    condition: Option<&'static str>,
    /// The method that a page wants to use, where a browser asks for it.
    wanted: Option<HeaderValue>,
    /// Whether it names a source: what is missing may be that.
    copies: bool,
}

/// Conditions, and how AWS writes them.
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

/// AWS's words where s3s has others, or none.
const WORDS: &[(&str, &str)] = &[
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

/// Codes of which AWS says which bucket is meant.
const OF_BUCKETS: &[&str] = &[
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
    /// Keeps what an answer may need.
    pub fn from_request<B>(request: &Request<B>) -> Self {
        let headers = request.headers();
        Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            host: headers.get(header::HOST).cloned(),
            range: headers.get(header::RANGE).cloned(),
            condition: only_condition(headers),
            wanted: headers.get(header::ACCESS_CONTROL_REQUEST_METHOD).cloned(),
            copies: headers.contains_key("x-amz-copy-source"),
        }
    }

    /// The bucket and the key that are meant.
    fn target(&self, hosts: &Hosts) -> (Option<String>, Option<String>) {
        let path = self.uri.path().trim_start_matches('/');
        let host = self.host.as_ref().and_then(|host| host.to_str().ok());
        let host = host.or_else(|| self.uri.authority().map(http::uri::Authority::as_str));
        let (bucket, key) = match host.and_then(|host| hosts.bucket(host)) {
            Some(bucket) => (Some(bucket), path),
            None => match path.split_once('/') {
                Some((bucket, key)) => (decoded(bucket), key),
                None => (decoded(path), ""),
            },
        };
        (bucket.filter(|bucket| !bucket.is_empty()), decoded(key).filter(|key| !key.is_empty()))
    }

    fn parameter(&self, name: &str) -> Option<String> {
        let pairs = query_string::pairs(self.uri.query().unwrap_or_default()).ok()?;
        pairs.into_iter().find(|pair| pair.name == name).map(|pair| pair.value.into_owned())
    }
}

/// A piece of a path. A plus is a plus there.
fn decoded(text: &str) -> Option<String> {
    url_encoding::decode(&text.replace('+', "%2B")).map(Cow::into_owned)
}

fn only_condition(headers: &HeaderMap) -> Option<&'static str> {
    let written =
        |sent: &HeaderName| CONDITIONS.iter().find(|(name, _)| sent.as_str() == *name).map(|(_, written)| *written);
    let mut sent = headers.keys().filter_map(written);
    sent.next().filter(|_| sent.next().is_none())
}

/// For whom an error is written.
#[derive(Debug, Clone, Copy)]
pub struct ResponseContext<'a> {
    /// The request.
    pub request: &'a RequestSummary,
    /// Which hosts name buckets.
    pub hosts: &'a Hosts,
    /// Where this is. Clients that signed for another region sign anew for the one that the error names.
    pub region: &'a str,
    /// The request's name.
    pub id: RequestId,
}

/// The error's document as AWS would write it; none where it is no error's.
pub(super) fn complete(text: &Bytes, answered: &HeaderMap, asked: ResponseContext<'_>) -> Option<Bytes> {
    let begun = text.strip_suffix(b"</Error>")?;
    let code = std::str::from_utf8(between(begun, b"<Code>", b"</Code>")?.1).ok()?;
    let mut written = Vec::with_capacity(begun.len() + asked.request.uri.path().len() + 320);
    match (between(begun, b"<Message>", b"</Message>"), words(code)) {
        (Some((at, said)), Some(words)) if is_default(code, said) => {
            written.extend_from_slice(&begun[..at]);
            escape(words, &mut written);
            written.extend_from_slice(&begun[at + said.len()..]);
        }
        (Some((at, said)), _) => {
            written.extend_from_slice(&begun[..at]);
            written.extend_from_slice(with_plain_quotes(said).as_bytes());
            written.extend_from_slice(&begun[at + said.len()..]);
        }
        (None, Some(words)) => {
            written.extend_from_slice(begun);
            element("Message", words, &mut written);
        }
        (None, None) => written.extend_from_slice(begun),
    }
    // Clients sign anew for the region that is named, which helps only where that was what is wrong.
    if code == "AuthorizationHeaderMalformed" && memchr::memmem::find(begun, b"; the region ").is_some() {
        element("Region", asked.region, &mut written);
    }
    if code == "InvalidArgument"
        && let Some(name) = between(begun, b"<Message>", b"</Message>").and_then(|(_, said)| header_blamed(said))
    {
        element("ArgumentName", name, &mut written);
    }
    details(code, answered, asked, &mut written);
    element("Resource", asked.request.uri.path(), &mut written);
    element("RequestId", &asked.id.to_string(), &mut written);
    element("HostId", &asked.id.extended(), &mut written);
    written.extend_from_slice(b"</Error>");
    Some(Bytes::from(written))
}

/// What is said of an error that stands among others in a document of its own: what was said, or else AWS's words for its code.
pub fn message(error: &S3Error) -> Option<&str> {
    let code = error.code();
    let default = code.default_message();
    error.message().filter(|said| Some(*said) != default).or_else(|| words(code.as_str())).or(default)
}

/// The header with whose name a sentence about it begins. Some clients send the request once more without it.
fn header_blamed(said: &[u8]) -> Option<&str> {
    let name = std::str::from_utf8(said).ok()?.split(' ').next()?;
    name.starts_with("x-amz-").then_some(name)
}

fn words(code: &str) -> Option<&'static str> {
    WORDS.iter().find(|(named, _)| *named == code).map(|(_, words)| *words)
}

/// A text as AWS writes it. The writer of s3s escapes quotes, too, which no reader needs there, and some clients look for what is quoted.
fn with_plain_quotes(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace("&apos;", "'").replace("&quot;", "\"")
}

/// Whether nobody said more than s3s says of a code.
fn is_default(code: &str, said: &[u8]) -> bool {
    let Ok(code) = code.parse::<S3ErrorCode>();
    let mut default = Vec::new();
    code.default_message().is_some_and(|text| {
        escape(text, &mut default);
        with_plain_quotes(said).as_bytes() == default
    })
}

/// Where a text stands between two others, and the text.
fn between<'t>(text: &'t [u8], before: &[u8], behind: &[u8]) -> Option<(usize, &'t [u8])> {
    let at = memchr::memmem::find(text, before)? + before.len();
    let length = memchr::memmem::find(&text[at..], behind)?;
    Some((at, &text[at..at + length]))
}

fn details(code: &str, answered: &HeaderMap, asked: ResponseContext<'_>, out: &mut Vec<u8>) {
    let request = asked.request;
    let mut say = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            element(name, &crate::protocol::names::xml_text(value), out);
        }
    };
    match code {
        "PreconditionFailed" => say("Condition", request.condition.map(str::to_owned)),
        "InvalidRange" => {
            let size =
                answered.get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok()?.strip_prefix("bytes */"));
            say("RangeRequested", request.range.as_ref().and_then(|range| range.to_str().ok()).map(str::to_owned));
            say("ActualObjectSize", size.map(str::to_owned));
        }
        "MethodNotAllowed" => {
            say("Method", Some(request.method.to_string()));
            let marker = answered.contains_key("x-amz-delete-marker");
            say("ResourceType", marker.then(|| "DeleteMarker".to_owned()));
        }
        "AccessForbidden" => {
            let wanted = request.wanted.as_ref().and_then(|method| method.to_str().ok());
            say("Method", Some(wanted.unwrap_or(request.method.as_str()).to_owned()));
            let kind = if request.target(asked.hosts).1.is_some() { "OBJECT" } else { "BUCKET" };
            say("ResourceType", Some(kind.to_owned()));
        }
        "NoSuchUpload" | "InvalidPart" | "InvalidPartOrder" => say("UploadId", request.parameter("uploadId")),
        // What is missing may be the source, of which the target's name would be said.
        _ if request.copies => {}
        "NoSuchKey" => say("Key", request.target(asked.hosts).1),
        "NoSuchVersion" => {
            say("Key", request.target(asked.hosts).1);
            say("VersionId", request.parameter("versionId"));
        }
        code if OF_BUCKETS.contains(&code) => say("BucketName", request.target(asked.hosts).0),
        _ => {}
    }
}

fn element(name: &str, text: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("<{name}>").as_bytes());
    escape(text, out);
    out.extend_from_slice(format!("</{name}>").as_bytes());
}

/// Writes a text into a document.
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

#[cfg(test)]
mod tests {
    use cairn_core::NodeId;

    use crate::protocol::response;
    use cairn_core::entropy::SeededEntropy;
    use s3s::s3_error;

    use super::*;
    use crate::http::request_id::RequestIds;

    fn document(error: S3Error, request: http::request::Builder) -> String {
        let id = RequestIds::new(NodeId(1), &*SeededEntropy::new(1)).next();
        let request = RequestSummary::from_request(&request.body(()).unwrap());
        let asked = ResponseContext { request: &request, hosts: &Hosts::new(&[]), region: "here", id };
        let answer = response::finish(response::from_error(error), asked);
        String::from_utf8(answer.body().bytes().unwrap().to_vec()).unwrap()
    }

    fn get(target: &str) -> http::request::Builder {
        Request::builder().uri(target)
    }

    #[test]
    fn errors_speak_as_aws_does_unless_somebody_said_more() {
        for (code, _) in WORDS {
            let Ok(parsed) = code.parse::<S3ErrorCode>();
            let text = document(S3Error::new(parsed), get("/b/k"));
            let mut said = b"<Message>".to_vec();
            escape(words(code).unwrap(), &mut said);
            assert!(text.contains(&format!("{}</Message>", String::from_utf8(said).unwrap())), "{text}");
            assert_eq!(text.matches("<Message>").count(), 1, "{text}");
        }
        let text = document(s3_error!(InvalidArgument, "a < \"b\""), get("/b/k"));
        assert!(text.contains("<Message>a &lt; \"b\"</Message>"), "{text}");
        let text = document(s3_error!(InvalidArgument, "x-amz-acl header is wrong."), get("/b/k"));
        assert!(text.contains("<ArgumentName>x-amz-acl</ArgumentName>"), "{text}");
        let text = document(s3_error!(MalformedXML, "line 5"), get("/b"));
        assert!(text.contains("<Message>line 5</Message>"), "{text}");
    }

    #[test]
    fn errors_name_what_they_are_about() {
        let conditional = || get("/b/k").header("if-match", "x");
        for (error, request, expected) in [
            (s3_error!(NoSuchBucket), get("/photos/a"), "<BucketName>photos</BucketName>"),
            (
                s3_error!(NoSuchBucket),
                get("/a").header("host", "photos.localhost:9000"),
                "<BucketName>photos</BucketName>",
            ),
            (s3_error!(NoSuchKey), get("/photos/a%20b+c/%26"), "<Key>a b+c/&amp;</Key>"),
            (s3_error!(NoSuchKey), get("/a/b").header("host", "photos.localhost"), "<Key>a/b</Key>"),
            (s3_error!(NoSuchVersion), get("/b/k?versionId=7"), "<Key>k</Key><VersionId>7</VersionId>"),
            (s3_error!(NoSuchUpload), get("/b/k?uploadId=7"), "<UploadId>7</UploadId>"),
            (s3_error!(PreconditionFailed), conditional(), "<Condition>If-Match</Condition>"),
            (s3_error!(MethodNotAllowed), get("/b/k"), "<Method>GET</Method><Resource>"),
            (
                s3_error!(AuthorizationHeaderMalformed, "x; the region 'US' is wrong"),
                get("/b"),
                "<Region>here</Region>",
            ),
        ] {
            let text = document(error, request);
            assert!(text.contains(expected), "{text}");
        }
        for (error, request, unsaid) in [
            (s3_error!(PreconditionFailed), conditional().header("if-none-match", "x"), "<Condition>"),
            (s3_error!(NoSuchKey), get("/b/k").header("x-amz-copy-source", "/c/d"), "<Key>"),
            (s3_error!(AuthorizationHeaderMalformed, "missing Signature"), get("/b"), "<Region>"),
        ] {
            let text = document(error, request);
            assert!(!text.contains(unsaid), "{text}");
        }
    }
}
