//! Tests of `s3::object::range`.

use cairn_gateway::s3::object::range::{content_range, from_headers, resolve};
use http::{HeaderMap, header};
use s3s::dto::Range as S3Range;

#[test]
fn ranges_resolve_as_in_rfc_9110() {
    for (text, size, expected) in [
        ("bytes=0-0", 10, Some(0..1)),
        ("bytes=2-4", 10, Some(2..5)),
        ("bytes=2-", 10, Some(2..10)),
        ("bytes=2-100", 10, Some(2..10)),
        ("bytes=-3", 10, Some(7..10)),
        ("bytes=-30", 10, Some(0..10)),
        ("bytes=9-9", 10, Some(9..10)),
        ("bytes=10-", 10, None),
        ("bytes=10-20", 10, None),
        ("bytes=-0", 10, None),
        ("bytes=0-0", 0, None),
        ("bytes=-1", 0, Some(0..0)),
        ("bytes=-0", 0, None),
    ] {
        let sent = S3Range::parse(text).unwrap();
        assert_eq!(resolve(Some(&sent), size).ok(), expected, "{text} of {size}");
    }
    assert_eq!(resolve(None, 10).unwrap(), 0..10);
    assert_eq!(content_range(&(2..5), 10), "bytes 2-4/10");
}

#[test]
fn malformed_or_multiple_ranges_are_ignored() {
    for (values, expected) in [
        (&["bytes=2-4"][..], true),
        (&[], false),
        (&["bytes=4-2"], false),
        (&["bytes=0-1,4-5"], false),
        (&["bytes=0-1", "bytes=4-5"], false),
        (&["lines=0-1"], false),
        (&["bytes=x"], false),
        (&["bytes="], false),
        (&["0-1"], false),
    ] {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(header::RANGE, http::HeaderValue::from_static(value));
        }
        assert_eq!(from_headers(&headers).is_some(), expected, "{values:?}");
    }
}
