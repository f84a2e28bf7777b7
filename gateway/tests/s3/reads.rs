//! GET and HEAD: ranges and conditions as real clients send them, part numbers, checksums and attributes.

use crate::support::Server;
use crate::support::client::TestResponse;

const BODY: &str = "123456789";
const TAG: &str = "25f9e794323b453885f5181f1b624d0b";

async fn bucket() -> Server {
    let server = Server::start().await.with_bucket().await;
    server.http.put("/bucket/k", BODY).await.ok();
    server.http.put("/bucket/empty", "").await.ok();
    server
}

async fn send(server: &Server, method: &str, target: &str, headers: &[(&str, &str)]) -> TestResponse {
    let mut request = server.http.request(method, target);
    for (name, value) in headers {
        request = request.header(name, value);
    }
    request.send().await
}

#[tokio::test]
async fn malformed_range_returns_whole_object() {
    let server = bucket().await;
    for (range, status, length) in [
        ("bytes=0-0", 206, 1),
        ("bytes=7-", 206, 2),
        ("bytes=-3", 206, 3),
        ("bytes=0-99", 206, 9),
        ("bytes=5-2", 200, 9),
        ("bytes=0-1,4-5", 200, 9),
        ("bytes=x", 200, 9),
        ("lines=1-2", 200, 9),
        ("bytes", 200, 9),
    ] {
        for method in ["GET", "HEAD"] {
            let got = send(&server, method, "/bucket/k", &[("range", range)]).await.ok();
            assert_eq!((got.status.as_u16(), got.header("content-length")), (status, &*length.to_string()), "{range}");
            assert_eq!(got.headers.contains_key("content-range"), status == 206, "{range}");
            assert_eq!(got.header("accept-ranges"), "bytes");
        }
    }
    for range in ["bytes=9-", "bytes=-0"] {
        let outside = send(&server, "GET", "/bucket/k", &[("range", range)]).await;
        outside.assert_error(416, "InvalidRange");
        assert_eq!(outside.header("content-range"), "bytes */9");
    }
}

#[tokio::test]
async fn conditions_accept_etag_lists_and_all_date_formats() {
    let server = bucket().await;
    let (listed, weak) = (format!("\"x, y\", \"{TAG}\""), format!("W/\"{TAG}\""));
    let now = send(&server, "HEAD", "/bucket/k", &[]).await.ok().header("last-modified").to_owned();
    for (name, value, status) in [
        ("if-match", TAG, 200),
        ("if-match", &*listed, 200),
        ("if-match", "\"a\", \"b\"", 412),
        ("if-match", &*weak, 412),
        ("if-match", "*", 200),
        ("if-none-match", &*listed, 304),
        ("if-none-match", &*weak, 304),
        ("if-none-match", "*", 304),
        ("if-none-match", "\"a\",\"b\"", 200),
        ("if-modified-since", &*now, 304),
        ("if-modified-since", "Sunday, 06-Nov-94 08:49:37 GMT", 200),
        ("if-modified-since", "Wed Nov 16 08:49:37 1994", 200),
        ("if-modified-since", "not a date", 200),
        ("if-unmodified-since", &*now, 200),
        ("if-unmodified-since", "Sunday, 06-Nov-94 08:49:37 GMT", 412),
        ("if-unmodified-since", "not a date", 200),
    ] {
        for method in ["GET", "HEAD"] {
            let got = send(&server, method, "/bucket/k", &[(name, value)]).await;
            assert_eq!(got.status.as_u16(), status, "{method} {name}: {value}");
            assert_eq!(got.headers.contains_key("etag"), status != 412, "{method} {name}: {value}");
        }
    }
    // The gateway rewrites a request whose condition lists several ETags. The range, the version and the other conditions must
    // survive that.
    let several = [("if-match", &*listed), ("range", "bytes=1-2"), ("if-none-match", "\"z\"")];
    let got = send(&server, "GET", "/bucket/k?versionId=null&response-cache-control=no-store", &several).await.ok();
    assert_eq!((got.status.as_u16(), &got.body[..]), (206, &b"23"[..]));
    assert_eq!((got.header("cache-control"), got.header("x-amz-version-id")), ("no-store", "null"));
}

#[tokio::test]
async fn single_part_object_is_part_one() {
    let server = bucket().await;
    for method in ["GET", "HEAD"] {
        let first = send(&server, method, "/bucket/k?partNumber=1", &[("x-amz-checksum-mode", "ENABLED")]).await.ok();
        assert_eq!((first.status.as_u16(), first.header("content-range")), (206, "bytes 0-8/9"));
        assert_eq!(first.header("x-amz-checksum-crc64nvme"), "rosUhgp5mIg=");
        assert!(!first.headers.contains_key("x-amz-mp-parts-count"));
        let empty = send(&server, method, "/bucket/empty?partNumber=1", &[]).await.ok();
        assert_eq!((empty.status.as_u16(), empty.header("content-length")), (200, "0"));
        assert_eq!(send(&server, method, "/bucket/k?partNumber=2", &[]).await.status.as_u16(), 416);
    }
    send(&server, "GET", "/bucket/k?partNumber=2", &[]).await.assert_error(416, "InvalidPartNumber");
    for number in ["0", "-1", "10001", "x", "99999999999"] {
        let rejected = send(&server, "GET", &format!("/bucket/k?partNumber={number}"), &[]).await;
        rejected.assert_error(400, "InvalidArgument");
    }
    send(&server, "GET", "/bucket/k?partNumber=1", &[("range", "bytes=0-1")]).await.assert_error(400, "InvalidRequest");
}

#[tokio::test]
async fn full_reads_return_checksum() {
    let server = bucket().await;
    let has_header = |response: &TestResponse, name: &str| response.headers.contains_key(name);
    let mode = [("x-amz-checksum-mode", "ENABLED")];
    let whole = send(&server, "GET", "/bucket/k", &mode).await.ok();
    assert_eq!(whole.header("x-amz-checksum-crc64nvme"), "rosUhgp5mIg=");
    assert_eq!(whole.header("x-amz-checksum-type"), "FULL_OBJECT");
    let without_checksum = send(&server, "GET", "/bucket/k", &[]).await.ok();
    assert!(!has_header(&without_checksum, "x-amz-checksum-crc64nvme"));
    let part = send(&server, "GET", "/bucket/k", &[mode[0], ("range", "bytes=0-3")]).await.ok();
    assert!(!has_header(&part, "x-amz-checksum-crc64nvme"), "a partial range has no checksum");
    let all = send(&server, "GET", "/bucket/k", &[mode[0], ("range", "bytes=0-99")]).await.ok();
    assert_eq!(
        (all.status.as_u16(), all.header("x-amz-checksum-crc64nvme")),
        (206, "rosUhgp5mIg="),
        "the range covers the object"
    );
    let head = send(&server, "HEAD", "/bucket/k", &mode).await.ok();
    assert_eq!(head.header("x-amz-checksum-crc64nvme"), "rosUhgp5mIg=");
    let requested = server.http.request("PUT", "/bucket/asked").header("x-amz-checksum-algorithm", "SHA1").body(BODY);
    assert_eq!(requested.send().await.ok().header("x-amz-checksum-sha1"), "98O8HYCOBHMq32eZZczDTKeuNEE=");
    for kind in ["md5", "sha512", "xxhash64", "xxhash3", "xxhash128"] {
        let put = || server.http.request("PUT", "/bucket/new").body(BODY);
        let name = format!("x-amz-checksum-{kind}");
        put().header(&name, "AAAA").send().await.assert_error(400, "InvalidRequest");
        let created = put().header("x-amz-checksum-algorithm", &kind.to_uppercase()).send().await.ok();
        put().header(&name, created.header(&name)).send().await.ok();
        let read = send(&server, "GET", "/bucket/new", &mode).await.ok();
        assert_eq!(read.header(&name), created.header(&name));
    }
}

#[tokio::test]
async fn object_attributes_returns_requested_fields() {
    let server = bucket().await;
    let request = |target: &'static str, attributes: &'static str| {
        let server = &server;
        async move { send(server, "GET", target, &[("x-amz-object-attributes", attributes)]).await }
    };
    let all = request("/bucket/k?attributes", "ETag,Checksum,ObjectParts,StorageClass,ObjectSize").await.ok();
    assert_eq!(all.xml("ETag").as_deref(), Some(TAG), "without quotes, as AWS writes it here");
    assert_eq!(all.xml("ChecksumCRC64NVME").as_deref(), Some("rosUhgp5mIg="));
    assert_eq!(all.xml("ChecksumType").as_deref(), Some("FULL_OBJECT"));
    assert_eq!((all.xml("StorageClass").as_deref(), all.xml("ObjectSize").as_deref()), (Some("STANDARD"), Some("9")));
    assert_eq!(all.xml("ObjectParts"), None);
    assert!(all.headers.contains_key("last-modified"));
    let one = request("/bucket/k?attributes&versionId=null", "ObjectSize").await.ok();
    assert_eq!((one.xml("ETag"), one.xml("ObjectSize").as_deref()), (None, Some("9")));
    assert_eq!(one.header("x-amz-version-id"), "null");
    request("/bucket/k?attributes", "ETag,Colour").await.assert_error(400, "InvalidArgument");
    request("/bucket/k?attributes", " ").await.assert_error(400, "InvalidRequest");
    send(&server, "GET", "/bucket/k?attributes", &[]).await.assert_error(400, "InvalidRequest");
    request("/bucket/nothing?attributes", "ETag").await.assert_error(404, "NoSuchKey");
    request("/missing/k?attributes", "ETag").await.assert_error(404, "NoSuchBucket");
}

#[tokio::test]
async fn response_headers_can_be_overridden() {
    let server = bucket().await;
    let target = "/bucket/k?response-cache-control=no-cache&response-content-disposition=attachment%3B%20filename%3D%22a%22\
                  &response-content-encoding=gzip&response-content-language=de&response-content-type=text%2Fplain\
                  &response-expires=Thu%2C%2001%20Dec%202033%2016%3A00%3A00%20GMT";
    for method in ["GET", "HEAD"] {
        let got = send(&server, method, target, &[]).await.ok();
        for (name, value) in [
            ("cache-control", "no-cache"),
            ("content-disposition", "attachment; filename=\"a\""),
            ("content-encoding", "gzip"),
            ("content-language", "de"),
            ("content-type", "text/plain"),
            ("expires", "Thu, 01 Dec 2033 16:00:00 GMT"),
        ] {
            assert_eq!(got.header(name), value, "{method}");
        }
        let beyond = "/bucket/k?response-cache-control=no-cache&response-content-disposition=%C3%A9";
        let got = send(&server, method, beyond, &[]).await.ok();
        assert_eq!(
            (got.headers["content-disposition"].as_bytes(), got.header("cache-control")),
            ("é".as_bytes(), "no-cache")
        );
        let anonymous = server.http.request(method, beyond).anonymous().send().await;
        assert_eq!(anonymous.status.as_u16(), 400, "anonymous requests cannot override headers");
    }
}

/// To get the response of s3s for comparison, the test adds a meaningless query parameter, which the fast path does not accept.
#[tokio::test]
async fn fast_path_and_s3s_responses_are_identical() {
    let server = bucket().await;
    let described = [("content-type", "text/plain"), ("x-amz-meta-a", "=?UTF-8?B?w6Q=?="), ("x-amz-tagging", "b=c")];
    send(&server, "PUT", "/bucket/a%20b%2B/%C3%A4", &described).await.ok();
    let by_host = format!("bucket.localhost:{}", server.address.port());
    let comparable = |mut response: TestResponse| {
        ["date", "x-amz-request-id", "x-amz-id-2"].into_iter().for_each(|name| drop(response.headers.remove(name)));
        let body = response.xml("Code").map_or(response.body, Into::into);
        (response.status, response.headers, body)
    };
    for path in ["/bucket/k", "/bucket/empty", "/bucket/a%20b%2B/%C3%A4", "/bucket/none", "/none/k", "/bucket//k", "/k"]
    {
        for header in [
            ("x-amz-checksum-mode", "ENABLED"),
            ("range", "bytes=2-3"),
            ("if-none-match", TAG),
            ("if-match", "\"other\""),
            ("host", &by_host),
            ("x-amz-made-up", "1"),
            ("x-amz-expected-bucket-owner", "another"),
        ] {
            for method in ["GET", "HEAD"] {
                let fast = send(&server, method, path, &[header]).await;
                let general = send(&server, method, &format!("{path}?x-id=Nothing"), &[header]).await;
                assert_eq!(comparable(fast), comparable(general), "{method} {path} {header:?}");
            }
        }
    }
}

#[tokio::test]
async fn response_expires_may_precede_1970() {
    let server = bucket().await;
    let target = "/bucket/k?response-expires=Fri%2C%2001%20Jan%201960%2000%3A00%3A00%20GMT";
    for method in ["GET", "HEAD"] {
        assert_eq!(send(&server, method, target, &[]).await.ok().header("expires"), "Fri, 01 Jan 1960 00:00:00 GMT");
    }
}
