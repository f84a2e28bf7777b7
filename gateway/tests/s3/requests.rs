//! Request handling: authentication, error codes, and verification of request bodies.

use std::time::Duration;

use crate::support::signer::{Signer, unsigned_chunks};
use crate::support::{ACCESS_KEY, OTHER_KEY, OTHER_SECRET, SECRET_KEY, Server};

#[tokio::test]
async fn only_valid_signatures_are_accepted() {
    let server = Server::start().await.with_bucket().await;
    server.http.put("/bucket/k", "x").await.ok();
    let request = || server.http.request("GET", "/bucket/k");
    let anonymous = request().anonymous().send().await;
    anonymous.assert_error(403, "AccessDenied");
    assert_eq!(anonymous.xml("Resource").as_deref(), Some("/bucket/k"));
    assert_eq!(anonymous.xml("RequestId").as_deref(), Some(anonymous.header("x-amz-request-id")));
    assert_eq!(anonymous.header("server"), "Cairn");
    request().signer(Signer::new(ACCESS_KEY, "wrong")).send().await.assert_error(403, "SignatureDoesNotMatch");
    request().signer(Signer::new("AKIDUNKNOWN", "x")).send().await.assert_error(403, "InvalidAccessKeyId");
    let mut late = Signer::new(ACCESS_KEY, SECRET_KEY);
    late.time -= Duration::from_secs(3600);
    request().signer(late).send().await.assert_error(403, "RequestTimeTooSkewed");
    // A valid signature without permission.
    request().signer(Signer::new(OTHER_KEY, OTHER_SECRET)).send().await.assert_error(403, "AccessDenied");
    request().send().await.ok();
}

#[tokio::test]
async fn presigned_urls() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    let plain = |method: &'static str, target: String| http.request(method, &target).anonymous();
    let query = http.signer.presigned("PUT", &http.host, "/bucket/k", 60);
    plain("PUT", format!("/bucket/k?{query}")).body("hello").send().await.ok();
    let query = http.signer.presigned("GET", &http.host, "/bucket/k", 60);
    assert_eq!(plain("GET", format!("/bucket/k?{query}")).send().await.ok().body, "hello");
    plain("PUT", format!("/bucket/k?{query}")).body("x").send().await.assert_error(403, "SignatureDoesNotMatch");
    let mut early = http.signer.clone();
    early.time -= Duration::from_secs(120);
    let query = early.presigned("GET", &http.host, "/bucket/k", 60);
    plain("GET", format!("/bucket/k?{query}")).send().await.assert_error(403, "AccessDenied");
    let query = http.signer.presigned("GET", &http.host, "/bucket/k", 8 * 24 * 3600);
    plain("GET", format!("/bucket/k?{query}")).send().await.assert_error(400, "AuthorizationQueryParametersError");
    // A header that changes what happens must be signed.
    let query = http.signer.presigned("PUT", &http.host, "/bucket/k", 60);
    let added = plain("PUT", format!("/bucket/k?{query}")).header("x-amz-copy-source", "/bucket/other").send().await;
    added.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn unimplemented_requests_return_501_without_effect() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    http.put("/bucket/k", "x").await.ok();
    for (method, target) in [
        ("DELETE", "/bucket?madeUp="),
        ("DELETE", "/bucket?metadataTable="),
        ("PUT", "/bucket/k?x-id=PutObject&torrent="),
        ("GET", "/bucket/k?torrent="),
        ("POST", "/bucket/k?madeUp="),
    ] {
        http.request(method, target).send().await.assert_error(501, "NotImplemented");
    }
    for (name, value) in [
        ("x-amz-server-side-encryption", "AES256"),
        ("x-amz-copy-source-range", "bytes=0-1"),
        ("x-amz-acl", "aws-exec-read"),
    ] {
        http.request("PUT", "/bucket/other").header(name, value).send().await.assert_error(501, "NotImplemented");
    }
    let class = http.request("PUT", "/bucket/other").header("x-amz-storage-class", "GLACIER").send().await;
    class.assert_error(400, "InvalidStorageClass");
    assert_eq!(http.get("/bucket/k").await.ok().body, "x", "nothing was deleted or overwritten");
    http.get("/bucket/other").await.assert_error(404, "NoSuchKey");
    let form = http.request("POST", "/bucket").header("content-type", "multipart/form-data; boundary=x").anonymous();
    let form = form.body("--x--").send().await;
    assert!(form.status.is_client_error() || form.status == 501, "{form:?}");
}

#[tokio::test]
async fn errors_have_their_codes() {
    let server = Server::start().await.with_bucket().await;
    let http = &server.http;
    http.get("/missing/k").await.assert_error(404, "NoSuchBucket");
    http.get("/bucket/k").await.assert_error(404, "NoSuchKey");
    let unread = http.put("/missing/k", "x").await;
    unread.assert_error(404, "NoSuchBucket");
    assert_eq!(unread.header("connection"), "close", "an unread body prevents reuse of the connection");
    assert!(!http.get("/bucket/k").await.headers.contains_key("connection"));
    http.delete("/missing").await.assert_error(404, "NoSuchBucket");
    http.put("/Bad_Name", "").await.assert_error(400, "InvalidBucketName");
    http.put("/bucket", "").await.ok();
    http.put(&format!("/bucket/{}", "k".repeat(1025)), "x").await.assert_error(400, "KeyTooLongError");
    http.get("/bucket/k?versionId=madeup").await.assert_error(400, "InvalidArgument");
    let head = http.request("HEAD", "/bucket/k").send().await;
    assert_eq!((head.status.as_u16(), head.body.len()), (404, 0));
    assert!(head.headers.contains_key("x-amz-request-id"));
    http.delete("/bucket/k").await.ok();
    http.put("/bucket/k", "x").await.ok();
    http.delete("/bucket").await.assert_error(409, "BucketNotEmpty");
    assert_eq!(http.delete("/bucket/k").await.status, 204);
    assert_eq!(http.delete("/bucket").await.status, 204);
    http.request("HEAD", "/bucket").send().await;
}

#[tokio::test]
async fn object_body_digests_are_verified() {
    let server = Server::start().await.with_bucket().await;
    let put = || server.http.request("PUT", "/bucket/k").body("123456789");
    put().header("content-md5", "JfnnlDI7RTiF9RgfG2JNCw==").send().await.ok();
    put().header("content-md5", "AAAAAAAAAAAAAAAAAAAAAA==").send().await.assert_error(400, "BadDigest");
    put().header("content-md5", "AAAA").send().await.assert_error(400, "InvalidDigest");
    put().header("x-amz-checksum-crc32", "AAAAAA==").send().await.assert_error(400, "BadDigest");
    let with_checksum = put().header("x-amz-checksum-crc32", "y/Q5Jg==").send().await.ok();
    assert_eq!(with_checksum.header("x-amz-checksum-crc32"), "y/Q5Jg==");
    let typed = put().header("x-amz-checksum-algorithm", "CRC32").header("x-amz-checksum-type", "FULL_OBJECT");
    assert_eq!(typed.send().await.ok().header("x-amz-checksum-crc32"), "y/Q5Jg==");
    let wrong = put().payload_hash(&crate::support::signer::hash(b"else")).send().await;
    wrong.assert_error(400, "XAmzContentSHA256Mismatch");
    let got = server.http.request("GET", "/bucket/k").header("x-amz-checksum-mode", "ENABLED").send().await.ok();
    assert_eq!((got.header("x-amz-checksum-crc32"), got.header("x-amz-checksum-type")), ("y/Q5Jg==", "FULL_OBJECT"));
    let without_checksum = server.http.get("/bucket/k").await.ok();
    assert!(!without_checksum.headers.contains_key("x-amz-checksum-crc32"));
    let listed = server.http.get("/bucket?list-type=2").await.ok();
    assert_eq!(listed.xml("ChecksumAlgorithm").as_deref(), Some("CRC32"));
}

#[tokio::test]
async fn xml_body_digests_are_verified() {
    let server = Server::start().await.with_bucket().await;
    server.http.put("/bucket/k", "x").await.ok();
    let document = "<Delete><Object><Key>k</Key></Object></Delete>";
    let delete = || server.http.request("POST", "/bucket?delete=").body(document);
    delete().header("content-md5", "AAAAAAAAAAAAAAAAAAAAAA==").send().await.assert_error(400, "BadDigest");
    delete().header("x-amz-checksum-crc32", "AAAAAA==").send().await.assert_error(400, "BadDigest");
    let wrong = delete().payload_hash(&crate::support::signer::hash(b"else")).send().await;
    wrong.assert_error(400, "XAmzContentSHA256Mismatch");
    assert_eq!(server.http.get("/bucket/k").await.ok().body, "x", "the rejected requests had no effect");
    assert_eq!(delete().send().await.ok().xml_all("Key"), ["k"]);
}

/// The AWS SDK for Java sends the caller's encoding and `aws-chunked` on separate lines.
#[tokio::test]
async fn repeated_content_encoding_is_joined() {
    let server = Server::start().await.with_bucket().await;
    let put = server.http.request("PUT", "/bucket/k").payload_hash("STREAMING-AWS4-HMAC-SHA256-PAYLOAD");
    let put = put.header("content-encoding", "gzip,aws-chunked").header("x-amz-decoded-content-length", "4");
    let (mut request, seed) = put.signed();
    request.headers_mut().unwrap().insert("content-encoding", "gzip".parse().unwrap());
    let chunks = server.http.signer.signed_chunks(&seed, b"data", 65536, &[]);
    server.http.send(request.header("content-encoding", "aws-chunked").body(chunks.into()).unwrap()).await.ok();
    let got = server.http.get("/bucket/k").await.ok();
    assert_eq!((got.header("content-encoding"), &got.body[..]), ("gzip", &b"data"[..]));
}

#[tokio::test]
async fn aws_chunked_bodies_are_decoded_and_verified() {
    let server = Server::start().await.with_bucket().await;
    let body: Vec<u8> = (0..200_000u32).map(|number| number as u8).collect();
    let length = body.len().to_string();
    let crc = {
        let digest = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, &body) as u32;
        base64::Engine::encode(&base64::engine::general_purpose::STANDARD, digest.to_be_bytes())
    };
    let put = |payload: &str| {
        let request =
            server.http.request("PUT", "/bucket/k").payload_hash(payload).header("content-encoding", "aws-chunked");
        request.header("x-amz-decoded-content-length", &length)
    };
    let signed = || put("STREAMING-AWS4-HMAC-SHA256-PAYLOAD");
    signed().send_chunks(|signer, seed| signer.signed_chunks(seed, &body, 65536, &[])).await.ok();
    let got = server.http.get("/bucket/k").await.ok();
    assert!(got.body == body);
    assert!(!got.headers.contains_key("content-encoding"), "aws-chunked is not stored");
    let forged = signed().send_chunks(|signer, seed| {
        let mut chunks = signer.signed_chunks(seed, &body, 65536, &[]);
        chunks[70_000] ^= 1;
        chunks
    });
    forged.await.assert_error(403, "SignatureDoesNotMatch");
    let truncated = signed().send_chunks(|signer, seed| signer.signed_chunks(seed, &body[..65536], 65536, &[]));
    truncated.await.assert_error(400, "IncompleteBody");
    let long = [&body[..], b"more"].concat();
    let overlong = signed().send_chunks(|signer, seed| signer.signed_chunks(seed, &long, 65536, &[]));
    overlong.await.assert_error(400, "IncompleteBody");

    let with_trailer = |payload| put(payload).header("x-amz-trailer", "x-amz-checksum-crc32");
    let signed_trailer = || with_trailer("STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER");
    let trailer = [("x-amz-checksum-crc32", &*crc)];
    signed_trailer().send_chunks(|signer, seed| signer.signed_chunks(seed, &body, 65536, &trailer)).await.ok();
    let unsigned = || with_trailer("STREAMING-UNSIGNED-PAYLOAD-TRAILER");
    let stored = unsigned().send_chunks(|_, _| unsigned_chunks(&body, 65536, &trailer)).await.ok();
    assert_eq!(stored.header("x-amz-checksum-crc32"), crc);
    // s3s cannot parse this ETag, so the request is normalized. The trailer must still be read.
    let normalized = unsigned().header("if-none-match", "a_b");
    normalized.send_chunks(|_, _| unsigned_chunks(&body, 65536, &trailer)).await.ok();
    let wrong = [("x-amz-checksum-crc32", "AAAAAA==")];
    unsigned().send_chunks(|_, _| unsigned_chunks(&body, 65536, &wrong)).await.assert_error(400, "BadDigest");
    let missing = unsigned().send_chunks(|_, _| unsigned_chunks(&body, 65536, &[])).await;
    missing.assert_error(400, "MalformedTrailerError");
    let document = server.http.request("PUT", "/bucket?tagging=").payload_hash("STREAMING-UNSIGNED-PAYLOAD-TRAILER");
    let document = document.header("x-amz-decoded-content-length", &length);
    document.send_chunks(|_, _| unsigned_chunks(&body[..9], 65536, &[])).await.assert_error(400, "InvalidRequest");
}

#[tokio::test]
async fn content_length_is_required() {
    let server = Server::start().await.with_bucket().await;
    let (request, _) = server.http.request("PUT", "/bucket/k").payload_hash("UNSIGNED-PAYLOAD").signed();
    let frames =
        futures::stream::iter([Ok::<_, std::io::Error>(http_body::Frame::data(bytes::Bytes::from_static(b"x")))]);
    let request = request.body(http_body_util::StreamBody::new(frames)).unwrap();
    let client: hyper_util::client::legacy::Client<_, _> =
        hyper_util::client::legacy::Client::builder(hyper_util::rt::TokioExecutor::new()).build_http();
    let response = client.request(request).await.unwrap();
    assert_eq!(response.status(), 411);
}

#[tokio::test]
async fn virtual_hosts_name_buckets() {
    let server = Server::start().await.with_bucket().await;
    let port = server.address.port();
    let host = format!("bucket.localhost:{port}");
    let put = server.http.request("PUT", "/k").header("host", &host).body("x").send().await;
    put.ok();
    assert_eq!(server.http.get("/bucket/k").await.ok().body, "x");
    for key in ["/.cairn/v1/status", "/health/live"] {
        server.http.request("PUT", key).header("host", &host).body("an object").send().await.ok();
        assert_eq!(server.http.request("GET", key).header("host", &host).send().await.ok().body, "an object");
        server
            .http
            .request("GET", key)
            .header("host", &host)
            .anonymous()
            .send()
            .await
            .assert_error(403, "AccessDenied");
    }
    let plain = server.http.request("GET", "/").header("host", &format!("localhost:{port}")).send().await.ok();
    assert_eq!(plain.xml_all("Name"), ["bucket"]);
}

#[tokio::test]
async fn admin_api_requires_root_key() {
    let server = Server::start().await;
    let target = "/.cairn/v1/status?all=1";
    let root = server.http.get(target).await.ok();
    assert_eq!(root.body, r#"{"request": "GET status?all=1", "bytes": 0}"#);
    assert_eq!(root.header("content-type"), "application/json");
    server.http.request("GET", target).anonymous().send().await.assert_error(403, "AccessDenied");
    let other = server.http.request("GET", target).signer(Signer::new(OTHER_KEY, OTHER_SECRET)).send().await;
    other.assert_error(403, "AccessDenied");
}

#[tokio::test]
async fn health_needs_no_signature_and_shadows_no_object() {
    let server = Server::start().await;
    for path in ["/health/live", "/health/ready"] {
        assert_eq!(server.http.request("GET", path).anonymous().send().await.status, 200);
    }
    server.http.put("/health", "").await.ok();
    server.http.put("/health/live", "an object").await.ok();
    assert_eq!(server.http.get("/health/live").await.ok().body, "an object");
}
