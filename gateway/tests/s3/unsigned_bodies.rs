//! Bodies of anonymous requests, and `aws-chunked` bodies without a trailer.

use bytes::Bytes;
use http_body_util::StreamBody;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;

use crate::support::Server;
use crate::support::signer::{hash, unsigned_chunks};

const UNSIGNED_CHUNKS: &str = "STREAMING-UNSIGNED-PAYLOAD-TRAILER";
const CRC32: &str = "x-amz-checksum-crc32";

async fn server_with_writable_bucket() -> Server {
    let server = Server::start().await;
    server.http.request("PUT", "/bucket").header("x-amz-acl", "public-read-write").send().await.ok();
    server
}

#[tokio::test]
async fn anonymous_chunks_are_decoded_and_their_trailer_is_verified() {
    let server = server_with_writable_bucket().await;
    let put = || {
        let request = server.http.request("PUT", "/bucket/k").anonymous().header("content-encoding", "aws-chunked");
        request.header("x-amz-decoded-content-length", "9").header("x-amz-trailer", CRC32)
    };
    let chunks = |checksum| unsigned_chunks(b"123456789", 4, &[(CRC32, checksum)]);
    put().body(chunks("AAAAAA==")).send().await.assert_error(400, "BadDigest");
    put().body(unsigned_chunks(b"123456789", 4, &[])).send().await.assert_error(400, "MalformedTrailerError");
    put().body(unsigned_chunks(b"1234", 4, &[])).send().await.assert_error(400, "IncompleteBody");
    server.http.get("/bucket/k").await.assert_error(404, "NoSuchKey");
    put().header("x-amz-content-sha256", UNSIGNED_CHUNKS).body(chunks("y/Q5Jg==")).send().await.ok();
    server.http.delete("/bucket/k").await.ok();

    // Send the body as boto3 does, without a length or a payload hash header. Each byte is an HTTP frame of its own.
    let frame = |byte| Ok::<_, std::io::Error>(http_body::Frame::data(Bytes::from(vec![byte])));
    let body = StreamBody::new(futures::stream::iter(chunks("y/Q5Jg==").into_iter().map(frame)));
    let client = Client::builder(TokioExecutor::new()).build_http();
    let response = client.request(put().signed().0.body(body).unwrap()).await.unwrap();
    assert_eq!((response.status().as_u16(), response.headers()[CRC32].to_str().unwrap()), (200, "y/Q5Jg=="));
    let stored = server.http.get("/bucket/k").await.ok();
    assert!(stored.body == "123456789" && !stored.headers.contains_key("content-encoding"), "{stored:?}");
}

#[tokio::test]
async fn anonymous_payload_hash_is_verified() {
    let server = server_with_writable_bucket().await;
    let put = |payload: &str| {
        server
            .http
            .request("PUT", "/bucket/k")
            .anonymous()
            .header("x-amz-content-sha256", payload)
            .body("content")
            .send()
    };
    put(&hash(b"else")).await.assert_error(400, "XAmzContentSHA256Mismatch");
    // Signed chunks in an anonymous request are refused, so that their framing is not stored as content.
    put("STREAMING-AWS4-HMAC-SHA256-PAYLOAD").await.assert_error(400, "InvalidRequest");
    put("no hash").await.assert_error(400, "XAmzContentSHA256Mismatch");
    server.http.get("/bucket/k").await.assert_error(404, "NoSuchKey");
    put(&hash(b"content")).await.ok();
    put("UNSIGNED-PAYLOAD").await.ok();
}

#[tokio::test]
async fn unsigned_chunks_need_no_trailer() {
    let server = Server::start().await.with_bucket().await;
    let put = || {
        let request = server.http.request("PUT", "/bucket/k").payload_hash(UNSIGNED_CHUNKS);
        request.header("x-amz-decoded-content-length", "9")
    };
    put().send_chunks(|_, _| unsigned_chunks(b"123456789", 4, &[])).await.ok();
    assert_eq!(server.http.get("/bucket/k").await.ok().body, "123456789");
    let undeclared = put().send_chunks(|_, _| unsigned_chunks(b"987654321", 4, &[(CRC32, "y/Q5Jg==")]));
    undeclared.await.assert_error(400, "MalformedTrailerError");
    assert_eq!(server.http.get("/bucket/k").await.ok().body, "123456789");
    let added = put().signed().0.header("x-amz-trailer", CRC32);
    let body = unsigned_chunks(b"123456789", 4, &[(CRC32, "y/Q5Jg==")]);
    server.http.send(added.body(body.into()).unwrap()).await.assert_error(403, "AccessDenied");
}
