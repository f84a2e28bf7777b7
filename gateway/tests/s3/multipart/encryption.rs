//! Encrypted multipart uploads. All parts use the data key that was generated when the upload was created.

use cairn_test_support::memory_drives::seeded_bytes;

use super::{PART_BYTES_MIN, Upload, assert_body};
use crate::encryption::{
    PLAIN, SSE_C, SSE_C_OTHER_KEY, SSE_KMS, SSE_S3, assert_sse_headers, read_headers, server, with_source_sse, with_sse,
};

#[tokio::test(flavor = "multi_thread")]
async fn uploaded_and_copied_parts_are_encrypted() {
    let server = server().await;
    let http = &server.http;
    let (first, second, last) =
        (seeded_bytes(1, PART_BYTES_MIN), seeded_bytes(2, PART_BYTES_MIN + 1), seeded_bytes(3, 100));
    let whole = [&first[..], &second, &last].concat();
    for sse in [PLAIN, SSE_S3, SSE_KMS, SSE_C] {
        for source in [PLAIN, SSE_S3, SSE_C_OTHER_KEY] {
            with_sse(http.request("PUT", "/bucket/source"), source).body(second.clone()).send().await.ok();
            let upload =
                Upload::create_with(http, "/bucket/k", with_sse(http.request("POST", "/bucket/k?uploads="), sse)).await;
            let part = with_sse(upload.request("PUT", "partNumber=1"), read_headers(sse))
                .body(first.clone())
                .send()
                .await
                .ok();
            assert_sse_headers(&part, sse);
            let copy = upload.request("PUT", "partNumber=2").header("x-amz-copy-source", "/bucket/source");
            let copied = with_sse(with_source_sse(copy, source), read_headers(sse)).send().await.ok();
            assert_sse_headers(&copied, sse);
            let end =
                with_sse(upload.request("PUT", "partNumber=3"), read_headers(sse)).body(last.clone()).send().await.ok();
            let tag = copied.xml("ETag").unwrap();
            let parts = [(1, part.header("etag").to_owned()), (2, tag), (3, end.header("etag").to_owned())];
            assert_sse_headers(&with_sse(upload.complete_request(&parts), read_headers(sse)).send().await.ok(), sse);
            let got = with_sse(http.request("GET", "/bucket/k"), read_headers(sse)).send().await;
            assert_sse_headers(&got, sse);
            assert_body(&got, &whole);
            let number = with_sse(http.request("GET", "/bucket/k?partNumber=2"), read_headers(sse)).send().await;
            assert_body(&number, &second);
        }
    }
    server.check_invariants();
}

#[tokio::test]
async fn part_requires_key_of_its_upload() {
    let server = server().await;
    let http = &server.http;
    let begin = |sse| Upload::create_with(http, "/bucket/k", with_sse(http.request("POST", "/bucket/k?uploads="), sse));
    let (theirs, ours) = (begin(SSE_C).await, begin(SSE_KMS).await);
    for (upload, sse) in [(&theirs, PLAIN), (&theirs, SSE_C_OTHER_KEY), (&ours, SSE_C)] {
        with_sse(upload.request("PUT", "partNumber=1"), sse).body("x").send().await.assert_error(400, "InvalidRequest");
    }
    with_sse(ours.request("PUT", "partNumber=1"), SSE_S3).body("x").send().await.assert_error(400, "InvalidArgument");
    // Some clients repeat the headers of CreateMultipartUpload.
    with_sse(ours.request("PUT", "partNumber=1"), SSE_KMS).body("x").send().await.ok();
    let part = with_sse(theirs.request("PUT", "partNumber=1"), SSE_C).body("x").send().await.ok();
    let parts = [(1, part.header("etag").to_owned())];
    with_sse(theirs.complete_request(&parts), SSE_C_OTHER_KEY).send().await.assert_error(400, "InvalidRequest");
    theirs.complete(&parts).await.ok();
    assert_eq!(with_sse(http.request("GET", "/bucket/k"), SSE_C).send().await.ok().body, "x");
}
