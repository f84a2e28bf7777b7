//! Tests of `authn::scheme`.

use cairn_gateway::authn::scheme::{AuthScheme, HEADER_BYTES_MAX, detect};
use cairn_gateway::http::query_string;
use http::{Method, Request};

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
