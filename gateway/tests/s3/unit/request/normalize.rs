//! Tests of `request::normalize`.

use cairn_gateway::request::normalize::{WRITE_ETAG_HEADERS, is_needed, join_lists, normalize_copy_source};
use cairn_gateway::s3::object::raw_headers::NonAsciiHeaders;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header};

fn headers(sent: &[(&'static str, &'static str)]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in sent {
        headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    headers
}

#[test]
fn only_unparsable_read_headers_need_normalization() {
    let date = "Sun, 06 Nov 1994 08:49:37 GMT";
    for (sent, needed) in [
        (&[][..], false),
        (&[("range", "bytes=0-1"), ("if-match", "\"x\""), ("if-modified-since", date)], false),
        (&[("if-none-match", "*")], false),
        (&[("range", "bytes=1-0")], true),
        (&[("range", "bytes=0-1,3-4")], true),
        (&[("range", "bytes=0-1"), ("range", "bytes=0-1")], true),
        (&[("if-match", "\"x\""), ("if-match", "\"y\"")], true),
        (&[("if-none-match", "\"x\", y")], true),
        (&[("if-modified-since", "Sunday, 06-Nov-94 08:49:37 GMT")], true),
        (&[("if-unmodified-since", "never")], true),
    ] {
        for method in [Method::GET, Method::HEAD] {
            assert_eq!(is_needed(&method, &Uri::from_static("/b/k"), &headers(sent)), needed, "{sent:?}");
        }
        assert!(!is_needed(&Method::PUT, &Uri::from_static("/b/k"), &headers(sent)), "s3s rejects: {sent:?}");
    }
}

#[test]
fn unquoted_etag_needs_normalization() {
    for (sent, needed) in [("a_b", true), ("\"a_b\"", false), ("*", false), ("ab12-3", false), ("\"a\", \"b\"", false)]
    {
        for name in &WRITE_ETAG_HEADERS {
            let headers = HeaderMap::from_iter([(name.clone(), HeaderValue::from_static(sent))]);
            assert_eq!(is_needed(&Method::PUT, &Uri::from_static("/b/k"), &headers), needed, "{name}: {sent}");
        }
    }
}

#[test]
fn plus_in_copy_source_is_a_space() {
    for (sent, expected) in [("/b/a+b%2Bc", Some("/b/a%20b%2Bc")), ("/b/a%20b%2Bc", None)] {
        let sent = headers(&[("x-amz-copy-source", sent)]);
        assert_eq!(normalize_copy_source(&sent), expected.map(HeaderValue::from_static));
        assert_eq!(is_needed(&Method::PUT, &Uri::from_static("/b/k"), &sent), expected.is_some());
    }
}

#[test]
fn repeated_metadata_is_joined() {
    let mut sent = headers(&[("x-amz-meta-a", "1"), ("x-amz-meta-b", "2"), ("x-amz-meta-a", "3, 4"), ("via", "x")]);
    sent.append("via", HeaderValue::from_static("y"));
    assert!(is_needed(&Method::PUT, &Uri::from_static("/b/k"), &sent));
    join_lists(&mut sent);
    assert!(!is_needed(&Method::PUT, &Uri::from_static("/b/k"), &sent), "other headers may be repeated");
    assert_eq!(
        (sent["x-amz-meta-a"].to_str().unwrap(), sent["x-amz-meta-b"].to_str().unwrap(), sent.len()),
        ("1,3, 4", "2", 4)
    );
}

#[test]
fn non_ascii_headers_bypass_s3s() {
    let name = "attachment; filename=\"é—.pdf\"";
    let mut sent = headers(&[("cache-control", "no-cache")]);
    sent.insert(header::CONTENT_DISPOSITION, HeaderValue::from_bytes(name.as_bytes()).unwrap());
    assert!(is_needed(&Method::PUT, &Uri::from_static("/b/k"), &sent));
    assert_eq!(
        NonAsciiHeaders::take(&mut sent),
        Some(NonAsciiHeaders(vec![(header::CONTENT_DISPOSITION, name.to_owned())]))
    );
    assert!(!is_needed(&Method::PUT, &Uri::from_static("/b/k"), &sent));
    assert_eq!((NonAsciiHeaders::take(&mut sent), sent.len()), (None, 1));
    sent.insert(header::CONTENT_DISPOSITION, HeaderValue::from_bytes(b"\xE9").unwrap());
    assert!(!is_needed(&Method::PUT, &Uri::from_static("/b/k"), &sent), "not UTF-8: s3s rejects it");
}

#[test]
fn non_ascii_response_override_needs_normalization() {
    for (query, needed) in [
        ("response-content-disposition=%C3%A9", true),
        ("response-content-disposition=e", false),
        ("response-content-disposition=%C3%A9%0A", false),
        ("response-expires=%C3%A9", false),
        ("prefix=response-%C3%A9", false),
    ] {
        let uri: Uri = format!("/b/k?{query}").parse().unwrap();
        assert_eq!(is_needed(&Method::GET, &uri, &HeaderMap::new()), needed, "{query}");
    }
}

#[test]
fn headers_in_the_query_need_normalization() {
    for (query, needed) in [
        ("X-Amz-Signature=s&X-Amz-Date=d&x-id=GetObject", false),
        ("X-Amz-Signature=s&x-amz-checksum-mode=ENABLED", true),
        ("X-Amz-Signature=s&X-Amz-Acl=private", true),
        ("X-Amz-Signature=s&X-Amz-Content-Sha256=UNSIGNED-PAYLOAD", false),
        ("x-amz-checksum-mode=ENABLED", true),
        ("If-None-Match=*", true),
        ("partNumber=1&uploadId=x", false),
    ] {
        let uri: Uri = format!("/b/k?{query}").parse().unwrap();
        assert_eq!(is_needed(&Method::PUT, &uri, &HeaderMap::new()), needed, "{query}");
    }
}
