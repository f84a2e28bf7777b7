//! Checksums of parts and of multipart objects.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_test_support::memory_drives::seeded_bytes;
use sha2::{Digest, Sha256};

use super::{PART_BYTES_MIN, Upload, etag_of, server};
use crate::encryption::{self, PLAIN, SSE_C, SSE_S3, read_headers, with_source_sse, with_sse};
use crate::support::client::TestResponse;
use crate::support::signer::unsigned_chunks;

fn crc32(bytes: &[u8]) -> String {
    let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, bytes);
    BASE64.encode(u32::try_from(crc).unwrap().to_be_bytes())
}

fn crc64(bytes: &[u8]) -> String {
    BASE64.encode(crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Nvme, bytes).to_be_bytes())
}

fn sha256(bytes: &[u8]) -> String {
    BASE64.encode(Sha256::digest(bytes))
}

async fn head(upload: &Upload) -> TestResponse {
    upload.http.request("HEAD", &upload.target).header("x-amz-checksum-mode", "ENABLED").send().await.ok()
}

async fn begin(server: &crate::support::Server, key: &str, headers: &[(&str, &str)]) -> Upload {
    let (target, query) = (format!("/bucket/{key}"), format!("/bucket/{key}?uploads="));
    let request =
        headers.iter().fold(server.http.request("POST", &query), |request, (name, value)| request.header(name, value));
    Upload::create_with(&server.http, &target, request).await
}

#[tokio::test(flavor = "multi_thread")]
async fn composite_checksum_covers_part_checksums() {
    let server = server().await;
    let upload = begin(&server, "k", &[("x-amz-checksum-algorithm", "SHA256")]).await;
    let bodies = [seeded_bytes(1, PART_BYTES_MIN), seeded_bytes(2, 1000)];
    let mut parts = Vec::new();
    for (body, number) in bodies.iter().zip(1u16..) {
        let response = upload.request("PUT", &format!("partNumber={number}")).body(body.clone());
        // The second part declares no checksum, so the server computes it.
        let response = if number == 1 { response.header("x-amz-checksum-sha256", &sha256(body)) } else { response };
        let response = response.send().await.ok();
        assert_eq!(response.header("x-amz-checksum-sha256"), sha256(body));
        parts.push((number, etag_of(body), format!("<ChecksumSHA256>{}</ChecksumSHA256>", sha256(body))));
    }
    let listed = upload.list("").await.ok();
    assert_eq!(listed.xml_all("ChecksumSHA256"), bodies.each_ref().map(|body| sha256(body)));
    assert_eq!(
        (listed.xml("ChecksumAlgorithm").as_deref(), listed.xml("ChecksumType").as_deref()),
        (Some("SHA256"), Some("COMPOSITE"))
    );
    let other = upload.request("PUT", "partNumber=3").body("x").header("x-amz-checksum-crc32", &crc32(b"x"));
    other.send().await.assert_error(400, "InvalidRequest");
    let digests = bodies.each_ref().map(Sha256::digest).concat();
    let composite = format!("{}-2", sha256(&digests));
    for (name, value) in [
        ("x-amz-checksum-sha256", "bad"),
        ("x-amz-checksum-sha256", &*sha256(b"other")),
        ("x-amz-checksum-sha256", &*composite.replace("-2", "-3")),
        ("x-amz-checksum-crc32", &*crc32(b"x")),
    ] {
        upload.complete_request_with(&parts).header(name, value).send().await.assert_error(400, "BadDigest");
    }
    let other = upload.complete_request_with(&parts).header("x-amz-checksum-type", "FULL_OBJECT");
    other.send().await.assert_error(400, "InvalidRequest");
    let mut wrong = parts.clone();
    wrong[0].2 = format!("<ChecksumSHA256>{}</ChecksumSHA256>", sha256(b"other"));
    upload.complete_request_with(&wrong).send().await.assert_error(400, "InvalidPart");
    wrong[0].2 = format!("<ChecksumCRC32>{}</ChecksumCRC32>", crc32(&bodies[0]));
    upload.complete_request_with(&wrong).send().await.assert_error(400, "BadDigest");
    for malformed in [format!("{}{}", parts[0].2, wrong[0].2), "<ChecksumSHA256>no base64</ChecksumSHA256>".to_owned()]
    {
        wrong[0].2 = malformed;
        upload.complete_request_with(&wrong).send().await.assert_error(400, "InvalidArgument");
    }
    let right = upload.complete_request_with(&parts).header("x-amz-checksum-sha256", &composite);
    let completed = right.header("x-amz-checksum-type", "COMPOSITE").send().await.ok();
    assert_eq!(
        (completed.xml("ChecksumSHA256"), completed.xml("ChecksumType").as_deref()),
        (Some(composite.clone()), Some("COMPOSITE"))
    );
    let head = head(&upload).await;
    assert_eq!((head.header("x-amz-checksum-sha256"), head.header("x-amz-checksum-type")), (&*composite, "COMPOSITE"));
    for (number, body) in bodies.iter().enumerate() {
        let part = server.http.request("GET", &format!("/bucket/k?partNumber={}", number + 1));
        let part = part.header("x-amz-checksum-mode", "ENABLED").send().await.ok();
        let reported = (part.header("x-amz-checksum-sha256"), part.header("x-amz-checksum-type"));
        assert_eq!(reported, (&*sha256(body), "COMPOSITE"));
    }
    let attributes = server.http.request("GET", "/bucket/k?attributes").header("x-amz-object-attributes", "Checksum");
    let attributes = attributes.send().await.ok();
    assert_eq!(
        (attributes.xml("ChecksumSHA256"), attributes.xml("ChecksumType").as_deref()),
        (Some(sha256(&digests)), Some("COMPOSITE")),
        "GetObjectAttributes omits the number of parts"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_multipart_object_has_full_object_checksum() {
    let server = encryption::server().await;
    let http = &server.http;
    let bodies = [seeded_bytes(1, PART_BYTES_MIN), seeded_bytes(2, 1000)];
    let whole = bodies.concat();
    for (sse, algorithm, inherited) in
        [(PLAIN, "CRC32", crc32(&whole)), (SSE_C, "CRC32", crc32(&whole)), (SSE_S3, "SHA256", sha256(&whole))]
    {
        let create = with_sse(http.request("POST", "/bucket/k?uploads="), sse);
        let upload = Upload::create_with(http, "/bucket/k", create.header("x-amz-checksum-algorithm", algorithm)).await;
        let mut parts = Vec::new();
        for (body, number) in bodies.iter().zip(1u16..) {
            let part = with_sse(upload.request("PUT", &format!("partNumber={number}")), read_headers(sse));
            parts.push((number, part.body(body.clone()).send().await.ok().header("etag").to_owned()));
        }
        let source = with_sse(upload.complete_request(&parts), read_headers(sse)).send().await.ok();
        assert_eq!(source.xml("ChecksumType").as_deref(), Some("COMPOSITE"));
        for (requested, expected) in [(None, inherited), (Some("CRC64NVME"), crc64(&whole))] {
            let mut copy = with_sse(with_source_sse(http.request("PUT", "/bucket/copy"), sse), sse);
            if let Some(requested) = requested {
                copy = copy.header("x-amz-checksum-algorithm", requested);
            }
            let copied = copy.header("x-amz-copy-source", "/bucket/k").send().await.ok();
            let name = requested.unwrap_or(algorithm);
            assert_eq!(copied.xml(&format!("Checksum{name}")).as_ref(), Some(&expected), "{name} {sse:?}");
            assert_eq!(copied.xml("ETag"), source.xml("ETag"));
            let head = with_sse(http.request("HEAD", "/bucket/copy"), read_headers(sse));
            let head = head.header("x-amz-checksum-mode", "ENABLED").send().await.ok();
            let stored = head.header(&format!("x-amz-checksum-{}", name.to_lowercase()));
            assert_eq!((stored, head.header("x-amz-checksum-type")), (&*expected, "FULL_OBJECT"), "{name} {sse:?}");
        }
    }
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn full_object_checksum_covers_all_bytes() {
    let server = server().await;
    let bodies = [seeded_bytes(1, PART_BYTES_MIN), seeded_bytes(2, PART_BYTES_MIN + 1), seeded_bytes(3, 1)];
    let whole = bodies.concat();
    let full = ("x-amz-checksum-type", "FULL_OBJECT");
    for (key, headers, name, expected) in [
        ("default", &[][..], "x-amz-checksum-crc64nvme", crc64(&whole)),
        ("crc64", &[("x-amz-checksum-algorithm", "CRC64NVME")], "x-amz-checksum-crc64nvme", crc64(&whole)),
        ("crc32", &[("x-amz-checksum-algorithm", "CRC32"), full], "x-amz-checksum-crc32", crc32(&whole)),
    ] {
        let upload = begin(&server, key, headers).await;
        let mut parts = Vec::new();
        for (body, number) in bodies.iter().zip(1u16..) {
            upload.part(number, body.clone()).await.ok().header(name);
            parts.push((number, etag_of(body)));
        }
        upload.complete_request(&parts).header(name, "AAAAAA==").send().await.assert_error(400, "BadDigest");
        let completed = upload.complete_request(&parts).header(name, &expected).send().await.ok();
        assert_eq!(completed.xml("ChecksumType").as_deref(), Some("FULL_OBJECT"));
        let head = head(&upload).await;
        assert_eq!((head.header(name), head.header("x-amz-checksum-type")), (&*expected, "FULL_OBJECT"), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn part_checksum_can_be_trailer() {
    let server = server().await;
    let upload = begin(&server, "k", &[("x-amz-checksum-algorithm", "CRC32")]).await;
    let body = seeded_bytes(1, 300_000);
    let send = |digest: String| {
        let request = upload
            .request("PUT", "partNumber=1")
            .payload_hash("STREAMING-UNSIGNED-PAYLOAD-TRAILER")
            .header("x-amz-decoded-content-length", &body.len().to_string())
            .header("content-encoding", "aws-chunked")
            .header("x-amz-trailer", "x-amz-checksum-crc32");
        let body = body.clone();
        request.send_chunks(move |_, _| unsigned_chunks(&body, 65_536, &[("x-amz-checksum-crc32", &digest)]))
    };
    send(crc32(b"other")).await.assert_error(400, "BadDigest");
    assert!(upload.list("").await.ok().xml_all("PartNumber").is_empty());
    assert_eq!(send(crc32(&body)).await.ok().header("x-amz-checksum-crc32"), crc32(&body));
    let digest = BASE64.decode(crc32(&body)).unwrap();
    let completed = upload.complete(&[(1, etag_of(&body))]).await.ok();
    assert_eq!(completed.xml("ChecksumCRC32"), Some(format!("{}-1", crc32(&digest))));
}

#[tokio::test(flavor = "multi_thread")]
async fn incompatible_algorithm_and_type_are_rejected() {
    let server = server().await;
    for headers in [
        &[("x-amz-checksum-algorithm", "SHA1"), ("x-amz-checksum-type", "FULL_OBJECT")][..],
        &[("x-amz-checksum-algorithm", "CRC64NVME"), ("x-amz-checksum-type", "COMPOSITE")],
        &[("x-amz-checksum-algorithm", "MD4")],
        &[("x-amz-checksum-type", "COMPOSITE")],
    ] {
        let request = server.http.request("POST", "/bucket/k?uploads=");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        request.send().await.assert_error(400, "InvalidRequest");
    }
    assert!(server.http.get("/bucket?uploads=").await.ok().xml_all("UploadId").is_empty());
}
