//! Digests of encrypted objects: clients see what they expect, and the drives contain none of them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_core::units::{KIB, MIB};
use cairn_test_support::memory_drives::seeded_bytes;
use http_body_util::StreamBody;
use md5::Md5;
use sha2::{Digest as _, Sha256};

use crate::encryption::{PLAIN, SSE_C, SSE_KMS, SSE_S3, SseHeaders, read_headers, server, with_source_sse, with_sse};
use crate::support::Server;

const SHA256: &str = "x-amz-checksum-sha256";

fn md5(bytes: &[u8]) -> Vec<u8> {
    Md5::digest(bytes).to_vec()
}

fn quoted(md5: &[u8], suffix: &str) -> String {
    format!("\"{}{suffix}\"", hex::encode(md5))
}

/// Searches every byte of the log, the runs and the chunks. Returns how many of the digests were found.
async fn found_on_drives(server: &Server, digests: &[Vec<u8>]) -> usize {
    let mut stored = server.voter.file_contents();
    stored.extend(server.chunk_contents().await);
    let is_stored = |needle: &[u8]| stored.iter().any(|bytes| memchr::memmem::find(bytes, needle).is_some());
    digests.iter().filter(|digest| is_stored(digest) || is_stored(hex::encode(digest).as_bytes())).count()
}

/// Asserts that every operation reports `etag` for the object, and that conditional reads are evaluated against it.
async fn assert_etag(server: &Server, key: &str, sse: SseHeaders, etag: &str) {
    let (http, target) = (&server.http, format!("/bucket/{key}"));
    let read = |method| with_sse(http.request(method, &target), read_headers(sse));
    assert_eq!(read("HEAD").send().await.ok().header("etag"), etag);
    assert_eq!(read("GET").header("if-none-match", etag).send().await.status, 304);
    assert_eq!(read("HEAD").header("if-match", etag).send().await.status, 200);
    let attributes = with_sse(http.request("GET", &format!("{target}?attributes=")), read_headers(sse));
    let attributes = attributes.header("x-amz-object-attributes", "ETag").send().await.ok();
    assert_eq!(attributes.xml("ETag").unwrap().trim_matches('"'), etag.trim_matches('"'));
    for query in [format!("prefix={key}"), format!("list-type=2&prefix={key}"), format!("prefix={key}&versions=")] {
        assert_eq!(http.get(&format!("/bucket?{query}")).await.ok().xml("ETag").unwrap(), etag, "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn digests_of_encrypted_objects_and_their_copies_are_not_stored() {
    for sse in [PLAIN, SSE_S3, SSE_KMS, SSE_C] {
        let server = server().await;
        let (http, mut digests) = (&server.http, Vec::new());
        // The sizes give an object that is inline in the log, one in a shared stripe, and a streamed one.
        for size in [8, 100 * KIB, MIB + 1] {
            let body = seeded_bytes(size, size as usize);
            let (sha256, sha512) = (Sha256::digest(&body).to_vec(), sha2::Sha512::digest(&body).to_vec());
            let put = with_sse(http.request("PUT", "/bucket/k"), sse).header(SHA256, &BASE64.encode(&sha256));
            let put = put.body(body.clone()).send().await.ok();
            let etag = put.header("etag");
            assert_eq!(etag == quoted(&md5(&body), ""), sse != SSE_C, "{sse:?}");
            assert_eq!(put.header(SHA256), BASE64.encode(&sha256));
            assert_etag(&server, "k", sse, etag).await;
            for target in ["/bucket/k", "/bucket/k?partNumber=1"] {
                let head =
                    with_sse(http.request("HEAD", target), read_headers(sse)).header("x-amz-checksum-mode", "ENABLED");
                assert_eq!(head.send().await.ok().header(SHA256), BASE64.encode(&sha256));
            }

            let to = if sse == PLAIN { PLAIN } else { SSE_S3 };
            let copy = with_sse(with_source_sse(http.request("PUT", "/bucket/copy"), sse), to);
            let copy = copy.header("x-amz-copy-source", "/bucket/k").header("x-amz-copy-source-if-match", etag);
            let copied = copy.header("x-amz-checksum-algorithm", "SHA512").send().await.ok();
            assert_eq!(copied.xml("ETag").unwrap(), quoted(&md5(&body), ""));
            assert_eq!(copied.xml("ChecksumSHA512").unwrap(), BASE64.encode(&sha512));
            assert_etag(&server, "copy", to, &quoted(&md5(&body), "")).await;
            digests.extend([md5(&body), sha256, sha512]);
        }
        assert_eq!(found_on_drives(&server, &digests).await, if sse == PLAIN { digests.len() } else { 0 }, "{sse:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn digests_of_encrypted_parts_are_not_stored() {
    for sse in [PLAIN, SSE_S3, SSE_C] {
        let server = server().await;
        let http = &server.http;
        let bodies = [seeded_bytes(1, 5 * MIB as usize), seeded_bytes(2, 8)];
        let (md5s, sums) =
            (bodies.each_ref().map(|body| md5(body)), bodies.each_ref().map(|body| Sha256::digest(body).to_vec()));
        let create =
            with_sse(http.request("POST", "/bucket/k?uploads="), sse).header("x-amz-checksum-algorithm", "SHA256");
        let id = create.send().await.ok().xml("UploadId").unwrap();
        let request = |method, query: &str| {
            with_sse(http.request(method, &format!("/bucket/k?{query}uploadId={id}")), read_headers(sse))
        };
        let first = request("PUT", "partNumber=1&").body(bodies[0].clone()).send().await.ok();
        with_sse(http.request("PUT", "/bucket/source"), sse).body(bodies[1].clone()).send().await.ok();
        let second =
            with_source_sse(request("PUT", "partNumber=2&"), sse).header("x-amz-copy-source", "/bucket/source");
        let second = second.send().await.ok();
        let etags = [first.header("etag").to_owned(), second.xml("ETag").unwrap()];
        let encoded = sums.each_ref().map(|sum| BASE64.encode(sum));
        assert_eq!(etags == md5s.each_ref().map(|md5| quoted(md5, "")), sse != SSE_C);
        assert_eq!([first.header(SHA256).to_owned(), second.xml("ChecksumSHA256").unwrap()], encoded);
        let listed = request("GET", "").send().await.ok();
        assert_eq!((listed.xml_all("ETag"), listed.xml_all("ChecksumSHA256")), (etags.to_vec(), encoded.to_vec()));
        let keyless = http.get(&format!("/bucket/k?uploadId={id}")).await.ok();
        assert_eq!(
            (keyless.xml_all("ETag"), keyless.xml_all("ChecksumSHA256").is_empty()),
            (etags.to_vec(), sse == SSE_C)
        );

        let part = |at: usize| {
            let (number, etag, sum) = (at + 1, &etags[at], &encoded[at]);
            format!(
                "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag><ChecksumSHA256>{sum}</ChecksumSHA256></Part>"
            )
        };
        let document = format!("<CompleteMultipartUpload>{}{}</CompleteMultipartUpload>", part(0), part(1));
        let (whole_md5, whole_sum) = (md5(&md5s.concat()), Sha256::digest(sums.concat()).to_vec());
        let composite = format!("{}-2", BASE64.encode(&whole_sum));
        // The second request is a retry.
        for _ in 0..2 {
            let completed = request("POST", "").body(document.clone()).send().await.ok();
            let etag = completed.xml("ETag").unwrap();
            assert_eq!(etag == quoted(&whole_md5, "-2"), sse != SSE_C);
            assert_eq!(completed.xml("ChecksumSHA256").unwrap(), composite);
            assert_etag(&server, "k", sse, &etag).await;
        }
        let head = with_sse(http.request("HEAD", "/bucket/k?partNumber=2"), read_headers(sse));
        assert_eq!(head.header("x-amz-checksum-mode", "ENABLED").send().await.ok().header(SHA256), encoded[1]);
        let attributes = with_sse(http.request("GET", "/bucket/k?attributes="), read_headers(sse));
        let attributes = attributes.header("x-amz-object-attributes", "Checksum,ObjectParts").send().await.ok();
        let reported = attributes.xml_all("ChecksumSHA256");
        assert!(reported[0].starts_with(&BASE64.encode(&whole_sum)) && reported[1..] == encoded, "{reported:?}");

        let digests = [md5s, sums, [whole_md5, whole_sum]].concat();
        assert_eq!(found_on_drives(&server, &digests).await, if sse == PLAIN { digests.len() } else { 0 }, "{sse:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conditional_writes_work_and_do_not_log_the_md5() {
    for sse in [SSE_S3, SSE_C] {
        let server = server().await;
        let http = &server.http;
        let put = |body: &'static str| with_sse(http.request("PUT", "/bucket/k"), sse).body(body);
        let etag = async || http.get("/bucket").await.ok().xml("ETag").unwrap();
        put("pin=1").header("if-none-match", &quoted(&md5(b"pin=1"), "")).send().await.ok();
        let stale = etag().await;
        put("pin=2").header("if-none-match", &stale).send().await.assert_error(412, "PreconditionFailed");
        put("pin=2").header("if-none-match", "*").send().await.assert_error(412, "PreconditionFailed");
        put("pin=2").header("if-match", &stale).send().await.ok();
        put("pin=3").header("if-match", &stale).send().await.assert_error(412, "PreconditionFailed");

        with_sse(http.request("PUT", "/bucket/source"), sse).body("pin=3").send().await.ok();
        let copy = || {
            with_sse(with_source_sse(http.request("PUT", "/bucket/k"), sse), sse)
                .header("x-amz-copy-source", "/bucket/source")
        };
        copy().header("if-match", &stale).send().await.assert_error(412, "PreconditionFailed");
        copy().header("if-match", &etag().await).send().await.ok();

        let id = with_sse(http.request("POST", "/bucket/k?uploads="), sse).send().await.ok().xml("UploadId").unwrap();
        let part = with_sse(http.request("PUT", &format!("/bucket/k?partNumber=1&uploadId={id}")), read_headers(sse));
        let part = part.body("pin=4").send().await.ok();
        let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.header("etag"));
        let document = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
        let complete = || http.request("POST", &format!("/bucket/k?uploadId={id}")).body(document.clone());
        complete().header("if-match", &stale).send().await.assert_error(412, "PreconditionFailed");
        let completed = complete().header("if-match", &etag().await).send().await.ok();
        assert_eq!(completed.xml("ETag").unwrap(), etag().await);

        let delete = |etag: &str| http.request("DELETE", "/bucket/k").header("if-match", etag).send();
        let last = etag().await;
        delete(&stale).await.assert_error(412, "PreconditionFailed");
        assert_eq!(delete(&last).await.status, 204);
        delete(&last).await.assert_error(404, "NoSuchKey");
        let document = format!("<Delete><Object><Key>source</Key><ETag>{}</ETag></Object></Delete>", etag().await);
        let many = http.request("POST", "/bucket?delete=").header("content-md5", &crate::support::md5(&document));
        assert_eq!(many.body(document).send().await.ok().xml("Code"), None);

        let mut digests = ["pin=1", "pin=2", "pin=3", "pin=4"].map(|body| md5(body.as_bytes())).to_vec();
        digests.push(md5(&digests[3]));
        assert_eq!(found_on_drives(&server, &digests).await, 0, "{sse:?}");
    }
}

#[tokio::test]
async fn conditional_put_that_races_with_an_identical_rewrite_can_be_retried() {
    let server = server().await;
    let put = || with_sse(server.http.request("PUT", "/bucket/k"), SSE_S3);
    let etag = quoted(&md5(b"same"), "");
    for (concurrent, status) in [("same", 409), ("different", 412)] {
        put().body("same").send().await.ok();
        // Pause the PUT at its first read of the body. By then the gateway has translated `If-Match` into the encrypted ETag that
        // is stored, which the concurrent rewrite then changes.
        let (polled, is_polled) = tokio::sync::oneshot::channel();
        let (release, is_released) = tokio::sync::oneshot::channel();
        let body = futures::stream::once(async move {
            polled.send(()).unwrap();
            is_released.await.map(|()| http_body::Frame::data(bytes::Bytes::from_static(b"new")))
        });
        let head = put().header("if-match", &etag).header("content-length", "3").payload_hash("UNSIGNED-PAYLOAD");
        let request = head.signed().0.body(StreamBody::new(Box::pin(body))).unwrap();
        let rewrite = async {
            is_polled.await.unwrap();
            put().body(concurrent).send().await.ok();
            release.send(()).unwrap();
        };
        let (response, ()) = tokio::join!(server.gateway.handle(request), rewrite);
        assert_eq!(response.status(), status, "{concurrent}");
    }
}
