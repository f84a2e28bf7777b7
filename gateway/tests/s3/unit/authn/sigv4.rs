//! Tests of `authn::sigv4`.

mod fast_verify;

use cairn_gateway::authn::sigv4::{ALGORITHM, DATE_HEADER, fill_date_header, validate};
use cairn_gateway::http::query_string;
use http::{HeaderMap, HeaderValue, Request};
use s3s::S3Error;

const SCOPE: &str = "K/20260101/eu-west-1/s3/aws4_request";

fn check(request: http::request::Builder) -> Result<(), (String, String)> {
    let (head, ()) = request.body(()).unwrap().into_parts();
    let detail = |error: S3Error| (error.code().as_str().to_owned(), error.message().unwrap_or_default().to_owned());
    let pairs = query_string::pairs(head.uri.query().unwrap_or_default()).unwrap();
    validate(&head, &pairs, "here").map_err(detail)
}

fn signed(authorization: &str) -> http::request::Builder {
    Request::builder().header("authorization", authorization).header("x-amz-date", "20260101T000000Z")
}

fn auth_header(credential: &str) -> String {
    format!("{ALGORITHM} Credential={credential}, SignedHeaders=host,Signature=abc")
}

#[test]
fn well_formed_requests_pass() {
    for credential in [SCOPE, "K/E/Y/20260101/eu-west-1/s3/aws4_request"] {
        assert_eq!(check(signed(&auth_header(credential))), Ok(()));
    }
    assert_eq!(check(Request::builder().uri("/b/k?versionId=1")), Ok(()), "not signed at all");
    let dated =
        Request::builder().header("authorization", auth_header(SCOPE)).header("date", "Sun, 06 Nov 1994 08:49:37 GMT");
    assert_eq!(check(dated), Ok(()));
}

#[test]
fn date_header_fills_missing_amz_date() {
    let date = ("date", "Sun, 06 Nov 1994 08:49:37 GMT");
    for (sent, stamped) in [
        (&[date, ("authorization", "x")][..], Some("19941106T084937Z")),
        (&[date, ("authorization", "x"), (DATE_HEADER, "20260101T000000Z")], Some("20260101T000000Z")),
        (&[("date", "yesterday"), ("authorization", "x")], None),
        (&[date], None),
    ] {
        let pair = |&(name, value)| (http::HeaderName::from_static(name), HeaderValue::from_static(value));
        let mut headers: HeaderMap = sent.iter().map(pair).collect();
        fill_date_header(&mut headers);
        assert_eq!(headers.get(DATE_HEADER).map(|timestamp| timestamp.to_str().unwrap()), stamped, "{sent:?}");
    }
}

#[test]
fn malformed_header_gets_specific_error() {
    for (sent, code, detail) in [
        ("AWS4-HMAC-SHA256".to_owned(), "InvalidArgument", "one and only one"),
        ("AWS4-X Credential=x".into(), "InvalidArgument", "Unsupported"),
        (format!("{ALGORITHM} Credential={SCOPE}, Signature=x"), "AuthorizationHeaderMalformed", "three components"),
        (
            format!("{ALGORITHM} Credential={SCOPE}, Signature=x, SignedHeader=x"),
            "AuthorizationHeaderMalformed",
            "missing SignedHeaders",
        ),
        (
            format!("{ALGORITHM} Credential={SCOPE}, Signature=x, SignedHeaders"),
            "AuthorizationHeaderMalformed",
            "component \"SignedHeaders\"",
        ),
        (auth_header("K/20260101/s3/aws4_request"), "AuthorizationHeaderMalformed", "mal-formed"),
        (auth_header("K/20260101/eu-west-1/s3/aws5_request"), "AuthorizationHeaderMalformed", "aws5_request"),
        (auth_header("K/20260101/eu-west-1/ec2/aws4_request"), "AuthorizationHeaderMalformed", "ec2"),
        (auth_header("K/20260101/US/s3/aws4_request"), "AuthorizationHeaderMalformed", "expecting 'here'"),
        (auth_header("K/2026-1-1/eu-west-1/s3/aws4_request"), "AuthorizationHeaderMalformed", "yyyyMMdd"),
    ] {
        let (found, message) = check(signed(&sent)).unwrap_err();
        assert!(found == code && message.contains(detail), "{sent}: {found} {message}");
    }
    let undated = Request::builder().header("authorization", auth_header(SCOPE));
    assert_eq!(check(undated).unwrap_err().0, "AccessDenied");
    let payload = signed(&auth_header(SCOPE)).header("x-amz-content-sha256", "abc");
    assert_eq!(check(payload).unwrap_err().0, "InvalidArgument");
}

#[test]
fn malformed_presigned_url_gets_specific_error() {
    let presigned = |change: &str, with: &str| {
        let valid = format!(
            "X-Amz-Algorithm={ALGORITHM}&X-Amz-Credential={}&X-Amz-Date=20260101T000000Z&X-Amz-Expires=60\
             &X-Amz-SignedHeaders=host&X-Amz-Signature=abc",
            SCOPE.replace('/', "%2F")
        );
        check(Request::builder().uri(format!("/b/k?{}", valid.replace(change, with))))
    };
    assert_eq!(presigned("", ""), Ok(()));
    for (change, with, detail) in [
        ("&X-Amz-Signature=abc", "", "requires the X-Amz-Algorithm"),
        ("Expires=60", "Expires=", "requires the X-Amz-Algorithm"),
        (ALGORITHM, "AWS4-ECDSA-P256-SHA256", "only supports"),
        ("%2Fs3%2F", "%2F", "mal-formed"),
        ("Date=20260101T000000Z", "Date=20260102T000000Z", "not the same"),
        ("Date=20260101T000000Z", "Date=now", "ISO8601"),
        ("Expires=60", "Expires=soon", "should be a number"),
        ("Expires=60", "Expires=-60", "non-negative"),
        ("Expires=60", "Expires=604801", "less than a week"),
    ] {
        let (code, message) = presigned(change, with).unwrap_err();
        assert!(code == "AuthorizationQueryParametersError" && message.contains(detail), "{with}: {code} {message}");
    }
}

#[test]
fn header_cannot_be_signed_many_times() {
    let in_header = signed(&auth_header(SCOPE).replace("=host", "=a;a;a;a;a;host;A"));
    let in_query = Request::builder().uri(format!(
        "/b/k?X-Amz-Algorithm={ALGORITHM}&X-Amz-Credential={SCOPE}&X-Amz-Date=20260101T000000Z&X-Amz-Expires=1\
         &X-Amz-Signature=abc&X-Amz-SignedHeaders=a%3Ba%3Ba%3Ba%3Ba%3Ba%3Bhost"
    ));
    for request in [in_header, in_query] {
        let (_, message) = check(request).unwrap_err();
        assert!(message.contains("repeats"), "{message}");
    }
}
