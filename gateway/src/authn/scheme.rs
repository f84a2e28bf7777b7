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
    /// Handled by s3s.
    SigV4OrAnonymous,

    /// In the `Authorization` header or in the query.
    SigV2,
    /// A POST form, which is either unsigned or signed in its fields.
    Form,
}

/// Limit on the total size of header names and values. AWS allows half as much, but counts differently.
const HEADER_BYTES_MAX: usize = 16 * 1024;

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
    if head.method == Method::POST && is_form(&head.headers) {
        // s3s would buffer the whole form in memory, regardless of its signature.
        return match schemes {
            0 => Ok(AuthScheme::Form),
            _ => Err(s3_error!(
                InvalidRequest,
                "A POST form must be signed in its fields, not in a header or the query string."
            )),
        };
    }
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
        // CORS preflight requests are handled earlier.
        _ => Err(s3_error!(MethodNotAllowed)),
    }
}

fn is_form(headers: &HeaderMap) -> bool {
    let types = headers.get_all(header::CONTENT_TYPE).iter();
    types.filter_map(|value| value.to_str().ok()).any(|value| {
        let kind = value.split(';').next().unwrap_or_default();
        kind.trim().eq_ignore_ascii_case("multipart/form-data")
    })
}

#[cfg(test)]
mod tests {
    use http::Request;

    use crate::http::query_string;

    use super::*;

    fn detect_scheme(method: Method, target: &str, headers: &[(&str, &str)]) -> Result<AuthScheme, String> {
        let mut request = Request::builder().method(method).uri(target);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (head, ()) = request.body(()).unwrap().into_parts();
        let pairs = query_string::pairs(head.uri.query().unwrap_or_default()).unwrap();
        detect(&head, &pairs).map_err(|error| error.code().as_str().to_owned())
    }

    #[test]
    fn only_one_auth_scheme_is_allowed() {
        let v4 = ("authorization", "AWS4-HMAC-SHA256 Credential=x");
        let v2 = ("authorization", "AWS k:s");
        for (target, headers, expected) in [
            ("/b/k", &[][..], Ok(AuthScheme::SigV4OrAnonymous)),
            ("/b/k", &[v4], Ok(AuthScheme::SigV4OrAnonymous)),
            ("/b/k", &[v2], Ok(AuthScheme::SigV2)),
            ("/b/k?Signature=x", &[], Ok(AuthScheme::SigV2)),
            ("/b/k?X-Amz-Signature=x&X-Amz-Algorithm=y", &[], Ok(AuthScheme::SigV4OrAnonymous)),
            ("/b/k?Signature=x", &[v4], Err("InvalidArgument")),
            ("/b/k?Signature=x&X-Amz-Signature=y", &[], Err("InvalidArgument")),
            ("/b/k?X-Amz-Signature=y", &[v2], Err("InvalidArgument")),
            ("/b/k", &[v4, v4], Err("InvalidArgument")),
            ("/b/k", &[("authorization", "Basic eDp5")], Err("InvalidArgument")),
            ("/b/k", &[("authorization", "AWS")], Err("InvalidArgument")),
            ("/b/k", &[("authorization", "")], Err("InvalidArgument")),
        ] {
            let result = detect_scheme(Method::GET, target, headers);
            assert_eq!(result, expected.map_err(str::to_owned), "{target} {headers:?}");
        }
    }

    #[test]
    fn post_forms_bypass_s3s() {
        let v4 = ("authorization", "AWS4-HMAC-SHA256 Credential=x");
        for (kind, plain, signed) in [
            ("multipart/form-data; boundary=x", Ok(AuthScheme::Form), Err("InvalidRequest")),
            ("Multipart/Form-Data", Ok(AuthScheme::Form), Err("InvalidRequest")),
            ("application/x-www-form-urlencoded", Ok(AuthScheme::SigV4OrAnonymous), Ok(AuthScheme::SigV4OrAnonymous)),
        ] {
            let kind = ("content-type", kind);
            assert_eq!(detect_scheme(Method::POST, "/b", &[kind]), plain.map_err(str::to_owned));
            assert_eq!(detect_scheme(Method::POST, "/b", &[kind, v4]), signed.map_err(str::to_owned));
            assert_eq!(detect_scheme(Method::PUT, "/b", &[kind]), Ok(AuthScheme::SigV4OrAnonymous));
        }
    }

    #[test]
    fn unknown_methods_and_oversized_headers_are_rejected() {
        for (method, code) in
            [("PATCH", "MethodNotAllowed"), ("MADEUP", "MethodNotAllowed"), ("OPTIONS", "MethodNotAllowed")]
        {
            let method = Method::from_bytes(method.as_bytes()).unwrap();
            assert_eq!(detect_scheme(method, "/b/k", &[]), Err(code.to_owned()));
        }
        let long = "x".repeat(HEADER_BYTES_MAX);
        assert_eq!(detect_scheme(Method::PUT, "/b/k", &[("x", &long)]), Err("RequestHeaderSectionTooLarge".to_owned()));
        assert_eq!(detect_scheme(Method::PUT, "/b/k", &[("x", &long[1..])]), Ok(AuthScheme::SigV4OrAnonymous));
    }
}
