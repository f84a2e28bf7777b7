//! Rewrites valid requests that s3s would reject or misinterpret.
//!
//! s3s accepts only one ETag where HTTP allows a list, and rejects malformed ranges and dates that AWS ignores. It does
//! not support repeated list headers, non-ASCII content headers, headers in the query, or `+` as
//! a space or a long alias in a copy source.
//!
//! A request must not change before its signature is verified. These requests therefore take a custom route: s3s
//! verifies the signature, this module normalizes the request, and a second s3s service receives it with the verified
//! key in place of the signature.
//!
//! ```text
//! s3s: signature -+-> access -> operation                       nearly all requests
//!                 +-> normalize -> s3s without routes: access -> operation
//! ```

use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, header};
use s3s::dto::{ETagCondition, Range, Timestamp, TimestampFormat};
use s3s::{Body, S3Request, S3Result, s3_error};

use crate::authn::sigv4::UNSIGNED;
use crate::authn::sigv4::fast_verify::EMPTY_SHA256;
use crate::authn::{VerifiedKey, scheme};
use crate::http::query_string::{self, Pair, with_query};
use crate::operations::parameters::{self, Role};
use crate::protocol::anonymous_body::{self, PAYLOAD_HEADER};
use crate::protocol::{alias, minio, names};
use crate::s3::object::raw_headers::{self, CONTENT_HEADERS, NonAsciiHeaders, OriginalHeaders, non_ascii_value};

/// Headers of GET and HEAD that the gateway parses itself, and that s3s might reject.
const READ_HEADERS: [HeaderName; 5] =
    [header::IF_MATCH, header::IF_MODIFIED_SINCE, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE, header::RANGE];

/// Write preconditions that carry an ETag. s3s requires it to be quoted or alphanumeric, and AWS does not.
pub const WRITE_ETAG_HEADERS: [HeaderName; 4] = [
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    HeaderName::from_static("x-amz-copy-source-if-match"),
    HeaderName::from_static("x-amz-copy-source-if-none-match"),
];

/// Stored headers that HTTP defines as lists. The AWS SDK for Java adds `aws-chunked` as a second `Content-Encoding`.
const LIST_HEADERS: [HeaderName; 3] = [header::CACHE_CONTROL, header::CONTENT_ENCODING, header::CONTENT_LANGUAGE];

const COPY_SOURCE: HeaderName = HeaderName::from_static("x-amz-copy-source");

/// The `response-*` parameters of a signed read, and the headers that they override.
const RESPONSE_OVERRIDES: [(&str, HeaderName); 5] = [
    ("response-cache-control", header::CACHE_CONTROL),
    ("response-content-disposition", header::CONTENT_DISPOSITION),
    ("response-content-encoding", header::CONTENT_ENCODING),
    ("response-content-language", header::CONTENT_LANGUAGE),
    ("response-content-type", header::CONTENT_TYPE),
];

/// If `pair` is a `response-*` parameter with a non-ASCII value, returns the response header that it overrides.
fn non_ascii_override(pair: &Pair<'_>) -> Option<HeaderName> {
    let name =
        RESPONSE_OVERRIDES.iter().find(|(parameter, _)| pair.name == *parameter).map(|(_, name)| name.clone())?;
    let non_ascii = !pair.value.is_ascii() && HeaderValue::from_bytes(pair.value.as_bytes()).is_ok();
    non_ascii.then_some(name)
}

pub fn is_needed(method: &Method, uri: &Uri, headers: &HeaderMap) -> bool {
    let read = matches!(*method, Method::GET | Method::HEAD);
    if read && READ_HEADERS.iter().any(|name| headers.contains_key(name) && !is_parsable(headers, name)) {
        return true;
    }
    if !read && WRITE_ETAG_HEADERS.iter().any(|name| quote_etag(headers, name).is_some()) {
        return true;
    }
    if !read && (normalize_copy_source(headers).is_some() || shorten_copy_source(headers).is_some()) {
        return true;
    }
    if !read && minio::has_unset_source_condition(headers) {
        return true;
    }
    if !read && !repeated_lists(headers).is_empty() {
        return true;
    }
    if !read && CONTENT_HEADERS.iter().any(|name| non_ascii_value(headers, name).is_some()) {
        return true;
    }
    if !read && headers.iter().any(|(name, value)| raw_headers::is_undecodable_metadata(name, value)) {
        return true;
    }
    let needs_change = |pair: &Pair<'_>| match parameters::role(method, &pair.name, &pair.value) {
        Role::Header | Role::Discarded => true,
        Role::Signature => payload_hash(pair).is_some(),
        Role::Parameter => *method == Method::GET && non_ascii_override(pair).is_some(),
    };
    // A malformed query is left for s3s to reject.
    query_string::pairs(uri.query().unwrap_or_default()).is_ok_and(|pairs| pairs.iter().any(needs_change))
}

/// The SHA-256 of the body, if `pair` declares it in the query. s3s verifies that hash only if it is in a header.
pub fn payload_hash<'p>(pair: &'p Pair<'_>) -> Option<&'p str> {
    let is_hash = pair.name.eq_ignore_ascii_case(PAYLOAD_HEADER) && !matches!(&*pair.value, UNSIGNED | EMPTY_SHA256);
    is_hash.then_some(&pair.value)
}

/// Adds quotes to an ETag that s3s cannot parse without them.
fn quote_etag(headers: &HeaderMap, name: &HeaderName) -> Option<HeaderValue> {
    let sent = headers.get(name)?.to_str().ok()?.trim();
    if sent.contains(['"', ',']) || ETagCondition::parse_http_header(sent.as_bytes()).is_ok() {
        return None;
    }
    HeaderValue::try_from(format!("\"{sent}\"")).ok()
}

/// Rewrites `+` as `%20` in the copy source, if it contains any.
pub fn normalize_copy_source(headers: &HeaderMap) -> Option<HeaderValue> {
    let sent = headers.get(&COPY_SOURCE)?.to_str().ok()?;
    sent.contains('+').then(|| HeaderValue::try_from(sent.replace('+', "%20")).ok())?
}

/// Replaces the bucket in the copy source if it is an alias too long for s3s. The replacement is never resolved: authorization
/// finds the source bucket from the original header.
fn shorten_copy_source(headers: &HeaderMap) -> Option<HeaderValue> {
    alias::split_long_copy_source(headers.get(&COPY_SOURCE)?.to_str().ok()?)?.1.try_into().ok()
}

/// The names of metadata headers and [`LIST_HEADERS`] that occur more than once.
fn repeated_lists(headers: &HeaderMap) -> Vec<HeaderName> {
    // Most requests have no repeated header.
    if headers.len() == headers.keys_len() {
        return Vec::new();
    }
    let is_list = |name: &HeaderName| name.as_str().starts_with("x-amz-meta-") || LIST_HEADERS.contains(name);
    let repeated = |name: &&HeaderName| is_list(name) && headers.get_all(*name).iter().nth(1).is_some();
    headers.keys().filter(repeated).cloned().collect()
}

/// Joins repeated list headers with commas, as AWS and the signature algorithms do.
pub fn join_lists(headers: &mut HeaderMap) {
    for name in repeated_lists(headers) {
        let values: Vec<&[u8]> = headers.get_all(&name).iter().map(HeaderValue::as_bytes).collect();
        let joined = HeaderValue::from_bytes(&values.join(&b","[..]));
        headers.insert(name, joined.expect("header values joined by commas are a valid header value"));
    }
}

fn is_parsable(headers: &HeaderMap, name: &HeaderName) -> bool {
    let mut values = headers.get_all(name).iter();
    let (Some(only), None) = (values.next(), values.next()) else { return false };
    let Ok(text) = only.to_str() else { return false };
    if *name == header::RANGE {
        Range::parse(text).is_ok()
    } else if *name == header::IF_MATCH || *name == header::IF_NONE_MATCH {
        ETagCondition::parse_http_header(text.as_bytes()).is_ok()
    } else {
        Timestamp::parse(TimestampFormat::HttpDate, text).is_ok()
    }
}

/// Normalizes a request. Its signature, if any, must have been verified.
pub fn normalize(request: S3Request<Body>) -> S3Result<Request<Body>> {
    let S3Request { input, method, uri, mut headers, mut extensions, credentials, trailing_headers, .. } = request;
    // Only signed requests may override response headers. Otherwise the parameters stay in the query and are rejected
    // later.
    let may_override = method == Method::GET && credentials.is_some();
    if let Some(credentials) = credentials {
        extensions.insert(VerifiedKey { access_key: credentials.access_key });
    }
    // The first s3s service has already decoded `aws-chunked`, so its trailers must be passed on.
    if let Some(trailers) = trailing_headers {
        extensions.insert(trailers);
    }
    let (mut kept, mut texts) = (Vec::new(), Vec::new());
    for pair in query_string::pairs(uri.query().unwrap_or_default())? {
        if let Some(hash) = payload_hash(&pair) {
            anonymous_body::expect_sha256(&extensions, hash)?;
            hoist(&pair, &mut headers)?;
        }
        match parameters::role(&method, &pair.name, &pair.value) {
            Role::Header => hoist(&pair, &mut headers)?,
            Role::Signature | Role::Discarded => {}
            Role::Parameter => match non_ascii_override(&pair).filter(|_| may_override) {
                Some(name) => texts.push((name, pair.value.into_owned())),
                None => kept.push(pair.raw),
            },
        }
    }
    scheme::reject_form(&method, &headers)?;
    headers.remove(header::AUTHORIZATION);
    if !texts.is_empty() {
        extensions.insert(NonAsciiHeaders(texts));
    }
    if matches!(method, Method::GET | Method::HEAD) {
        extensions.insert(OriginalHeaders(headers.clone()));
        READ_HEADERS.iter().for_each(|name| while headers.remove(name).is_some() {});
    } else {
        join_lists(&mut headers);
        raw_headers::escape_metadata(&mut headers);
        if let Some(source) = normalize_copy_source(&headers) {
            headers.insert(COPY_SOURCE, source);
        }
        if let Some(texts) = NonAsciiHeaders::take(&mut headers) {
            extensions.insert(texts);
        }
        if minio::has_unset_source_condition(&headers) {
            headers.remove(minio::SOURCE_IF_NONE_MATCH);
        }
        for name in &WRITE_ETAG_HEADERS {
            if let Some(quoted) = quote_etag(&headers, name) {
                headers.insert(name, quoted);
            }
        }
        if let Some(source) = shorten_copy_source(&headers) {
            extensions.insert(OriginalHeaders(headers.clone()));
            headers.insert(COPY_SOURCE, source);
        }
    }
    let mut normalized = Request::new(input);
    *normalized.method_mut() = method;
    *normalized.uri_mut() = with_query(&uri, &kept.join("&"));
    *normalized.headers_mut() = headers;
    *normalized.extensions_mut() = extensions;
    Ok(normalized)
}

fn hoist(pair: &Pair<'_>, headers: &mut HeaderMap) -> S3Result<()> {
    let malformed = || {
        s3_error!(InvalidArgument, "The parameter {} is not a valid header.", names::xml_text(pair.name.to_string()))
    };
    let name = HeaderName::try_from(&*pair.name).map_err(|_| malformed())?;
    let value = HeaderValue::from_bytes(pair.value.as_bytes()).map_err(|_| malformed())?;
    // A browser adds a default `Content-Type` header. If the query also has a content type, the query's value replaces it.
    if headers.insert(&name, value.clone()).is_some_and(|sent| sent != value && name != header::CONTENT_TYPE) {
        return Err(s3_error!(InvalidArgument, "{name} was sent with two values."));
    }
    Ok(())
}
