//! Detects the authentication scheme of a request before s3s sees it.
//!
//! Requests with several schemes are rejected here, because s3s would pick one of them. So are unknown methods and
//! oversized headers. POST forms are never passed to s3s.

use http::{HeaderMap, HeaderValue, Method, header, request};
use s3s::{S3Result, s3_error};

use crate::authn::sigv2;
use crate::http::query_string::Pair;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthScheme {
    /// A SigV4 signature in the `Authorization` header or in the query, or no signature at all.
    SigV4OrAnonymous,

    /// In the `Authorization` header or in the query.
    SigV2,
    /// A POST form, which is either unsigned or signed in its fields.
    Form,
}

/// Limit on the total size of header names and values. AWS allows half as much, but counts differently.
pub const HEADER_BYTES_MAX: usize = 16 * 1024;

/// `pairs` is the parsed query of `head`.
pub fn detect(head: &request::Parts, pairs: &[Pair<'_>]) -> S3Result<AuthScheme> {
    validate_method(&head.method)?;
    let bytes: usize = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if bytes > HEADER_BYTES_MAX {
        return Err(s3_error!(RequestHeaderSectionTooLarge));
    }
    let has = |name: &str| pairs.iter().any(|Pair { name: sent, .. }| sent == name);
    let in_query_2 = has(sigv2::SIGNATURE);
    let in_query_4 = has("X-Amz-Algorithm") || has("X-Amz-Signature");
    let mut lines = head.headers.get_all(header::AUTHORIZATION).iter();
    let by_header = lines.next();
    let schemes = usize::from(in_query_2) + usize::from(in_query_4) + usize::from(by_header.is_some()) + lines.count();
    if schemes > 1 {
        return Err(s3_error!(
            InvalidArgument,
            "Only one auth mechanism allowed; only the X-Amz-Algorithm query parameter, Signature query string parameter or \
             the Authorization header should be specified"
        ));
    }
    if schemes == 0 && is_form(&head.method, &head.headers) {
        return Ok(AuthScheme::Form);
    }
    reject_form(&head.method, &head.headers)?;
    let Some(by_header) = by_header else {
        return Ok(if in_query_2 { AuthScheme::SigV2 } else { AuthScheme::SigV4OrAnonymous });
    };
    match HeaderValue::as_bytes(by_header) {
        sent if sent.starts_with(sigv2::SCHEME.as_bytes()) => Ok(AuthScheme::SigV2),
        sent if sent.starts_with(b"AWS4-") => Ok(AuthScheme::SigV4OrAnonymous),
        sent if !sent.contains(&b' ') => {
            Err(s3_error!(InvalidArgument, "Authorization header is invalid -- one and only one ' ' (space) required."))
        }
        _ => Err(s3_error!(InvalidArgument, "Unsupported Authorization Type")),
    }
}

fn validate_method(method: &Method) -> S3Result<()> {
    match *method {
        Method::GET | Method::HEAD | Method::PUT | Method::POST | Method::DELETE => Ok(()),
        // OPTIONS does not get here, because CORS preflight requests are answered before authentication.
        _ => Err(s3_error!(MethodNotAllowed)),
    }
}

/// Rejects a POST form that is signed outside its fields, before s3s can buffer all of it in memory. Call this again after moving
/// query parameters into headers, because one of them can set `Content-Type`.
pub fn reject_form(method: &Method, headers: &HeaderMap) -> S3Result<()> {
    if is_form(method, headers) {
        return Err(s3_error!(
            InvalidRequest,
            "A POST form must be signed in its fields, not in a header or the query string."
        ));
    }
    Ok(())
}

fn is_form(method: &Method, headers: &HeaderMap) -> bool {
    let types = headers.get_all(header::CONTENT_TYPE).iter();
    *method == Method::POST
        && types.filter_map(|value| value.to_str().ok()).any(|value| {
            let kind = value.split(';').next().unwrap_or_default();
            kind.trim().eq_ignore_ascii_case("multipart/form-data")
        })
}
