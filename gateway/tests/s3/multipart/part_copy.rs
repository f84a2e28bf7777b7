//! UploadPartCopy.

use base64::Engine as _;
use cairn_state_machine::rows::bucket::Quota;
use cairn_state_machine::{Operation, Table};
use cairn_test_support::memory_drives::seeded_bytes;

use super::{PART_BYTES_MIN, Upload, assert_body, etag_of, range, server, server_with_small_extents};
use crate::commit::{apply, bucket_id};

#[tokio::test(flavor = "multi_thread")]
async fn any_source_range_becomes_part() {
    let server = server_with_small_extents().await;
    let http = &server.http;
    // The source has a part with a manifest, one with a few extents, and a batched one.
    let bodies = [seeded_bytes(1, 40 << 20), seeded_bytes(2, PART_BYTES_MIN + 77), seeded_bytes(3, 5000)];
    let source = Upload::create(http, "/bucket/source").await;
    for (body, number) in bodies.iter().zip(1..) {
        source.part(number, body.clone()).await.ok();
    }
    source
        .complete(&bodies.iter().zip(1..).map(|(body, number)| (number, etag_of(body))).collect::<Vec<_>>())
        .await
        .ok();
    let whole = bodies.concat();
    let chunks = server.count_rows(Table::Stripe);
    let upload = Upload::create(http, "/bucket/k").await;
    let (boundary, end) = (40 << 20, whole.len());
    let ranges = [
        (0, end),                                    // everything: needs manifest pages
        (3 << 20, (3 << 20) + PART_BYTES_MIN),       // within one part, on an extent boundary
        (123, 123 + 9 * (1 << 20)),                  // more extents than fit in a row
        (boundary - 100, boundary + PART_BYTES_MIN), // across a part boundary
        (boundary + PART_BYTES_MIN + 70, end),       // the end
        (7, 8),                                      // one byte
    ];
    let mut expected = Vec::new();
    let mut parts = Vec::new();
    for (&(from, to), number) in ranges.iter().zip(1u16..) {
        let copied = upload.copy(number, "/bucket/source", Some((from as u64, to as u64 - 1))).await.ok();
        assert_eq!(copied.xml("ETag"), Some(etag_of(&whole[from..to])), "{from}..{to}");
        if to - from >= PART_BYTES_MIN || number == 6 {
            parts.push((number, etag_of(&whole[from..to])));
            expected.extend_from_slice(&whole[from..to]);
        }
    }
    assert_eq!(server.count_rows(Table::Stripe), chunks, "no data was written");
    server.check_invariants();
    upload.complete(&parts).await.ok();
    // The extents are reference counted, so the source can be deleted.
    http.delete("/bucket/source").await.ok();
    assert_body(&http.get("/bucket/k").await, &expected);
    let at = end + PART_BYTES_MIN - 1;
    assert_body(&range(http, "/bucket/k", at, at + 2).await, &expected[at..at + 2]);
    server.check_invariants();
}

/// The copied range has more extents than one manifest page holds, and the source object itself consists of copied parts.
#[tokio::test(flavor = "multi_thread")]
async fn long_ranges_are_copied_in_pages() {
    let server = server_with_small_extents().await;
    let http = &server.http;
    let body = seeded_bytes(1, 50 << 20);
    http.put("/bucket/source", body.clone()).await.ok();
    let chained = Upload::create(http, "/bucket/chained").await;
    let mut parts = Vec::new();
    for number in 1..=6 {
        let copied = chained.copy(number, "/bucket/source", Some((5, (50 << 20) - 6))).await.ok();
        parts.push((number, copied.xml("ETag").unwrap()));
    }
    chained.complete(&parts).await.ok();
    let piece = &body[5..(50 << 20) - 5];
    let whole = [piece; 6].concat();
    let upload = Upload::create(http, "/bucket/k").await;
    let copied = upload.copy(1, "/bucket/chained", Some((1, whole.len() as u64 - 2))).await.ok();
    let expected = &whole[1..whole.len() - 1];
    assert_eq!(copied.xml("ETag"), Some(etag_of(expected)));
    upload.complete(&[(1, etag_of(expected))]).await.ok();
    assert_body(&http.get("/bucket/k").await, expected);
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn whole_object_part_copy_keeps_digests() {
    let server = server().await;
    let http = &server.http;
    let body = seeded_bytes(1, PART_BYTES_MIN);
    let put = http.request("PUT", "/bucket/source").body(body.clone()).header("x-amz-checksum-algorithm", "CRC32");
    let put = put.send().await.ok();
    let crc32 = put.header("x-amz-checksum-crc32").to_owned();
    let begin = http.request("POST", "/bucket/k?uploads=").header("x-amz-checksum-algorithm", "CRC32");
    let upload = Upload::create_with(http, "/bucket/k", begin).await;
    let known = upload.copy(1, "bucket/source", None).await.ok();
    let range = upload.copy(2, "bucket/source", Some((0, PART_BYTES_MIN as u64 - 1))).await.ok();
    let part = upload.copy(3, "bucket/source", Some((0, 9))).await.ok();
    assert_eq!((known.xml("ETag"), known.xml("ChecksumCRC32")), (Some(etag_of(&body)), Some(crc32.clone())));
    assert_eq!((range.xml("ETag"), range.xml("ChecksumCRC32")), (Some(etag_of(&body)), Some(crc32)));
    let crc = u32::try_from(crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, &body[..10])).unwrap();
    let crc = base64::engine::general_purpose::STANDARD.encode(crc.to_be_bytes());
    assert_eq!((part.xml("ETag"), part.xml("ChecksumCRC32")), (Some(etag_of(&body[..10])), Some(crc)));
    // The source may be empty, and may be the key that is being uploaded.
    http.put("/bucket/k", "").await.ok();
    let empty = upload.copy(4, "bucket/k", None).await.ok();
    assert_eq!(empty.xml("ETag"), Some(etag_of(b"")));
    let parts = [(1, etag_of(&body)), (2, etag_of(&body)), (4, etag_of(b""))];
    upload.complete(&parts).await.ok();
    assert_body(&http.get("/bucket/k").await, &[&body[..], &body].concat());
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_parts_use_storage_class_of_upload() {
    let server = server().await;
    let http = &server.http;
    server.add_class("MIRRORS", "1+2").await;
    let body = seeded_bytes(1, PART_BYTES_MIN + 5);
    http.put("/bucket/source", body.clone()).await.ok();
    http.put("/bucket/empty", "").await.ok();
    let begin = http.request("POST", "/bucket/k?uploads=").header("x-amz-storage-class", "MIRRORS");
    let upload = Upload::create_with(http, "/bucket/k", begin).await;
    let standard = server.count_stripes("4+2");
    // The whole object, a range, an inline range, and an empty object.
    let copied = upload.copy(1, "/bucket/source", None).await.ok();
    assert_eq!(copied.xml("ETag"), Some(etag_of(&body)));
    assert!(copied.xml("LastModified").is_some() && copied.xml("ChecksumCRC64NVME").is_none());
    let large = server.count_stripes("1+2");
    assert!(large > 0, "the part uses the upload's geometry");
    let copied = upload.copy(2, "/bucket/source", Some((3, PART_BYTES_MIN as u64 + 2))).await.ok();
    assert_eq!(copied.xml("ETag"), Some(etag_of(&body[3..PART_BYTES_MIN + 3])));
    assert!(server.count_stripes("1+2") > large);
    let copied = upload.copy(3, "/bucket/source", Some((0, 9))).await.ok();
    assert_eq!(copied.xml("ETag"), Some(etag_of(&body[..10])));
    assert_eq!(upload.copy(4, "/bucket/empty", None).await.ok().xml("ETag"), Some(etag_of(b"")));
    assert_eq!(server.count_stripes("4+2"), standard);
    let parts = [(1, etag_of(&body)), (2, etag_of(&body[3..PART_BYTES_MIN + 3])), (3, etag_of(&body[..10]))];
    upload.complete(&parts).await.ok();
    let whole = [&body[..], &body[3..PART_BYTES_MIN + 3], &body[..10]].concat();
    let got = http.get("/bucket/k").await;
    assert_body(&got, &whole);
    assert_eq!(got.header("x-amz-storage-class"), "MIRRORS");

    // A part copy shares the source's extents if they match the upload's profile. Otherwise it rewrites them, even if the upload
    // names no storage class.
    let begin = http.request("POST", "/bucket/same?uploads=").header("x-amz-storage-class", "MIRRORS");
    let stripes = server.count_rows(Table::Stripe);
    Upload::create_with(http, "/bucket/same", begin).await.copy(1, "/bucket/k", None).await.ok();
    assert_eq!(server.count_rows(Table::Stripe), stripes, "no data was written");
    let plain = Upload::create(http, "/bucket/plain").await;
    assert_eq!(plain.copy(1, "/bucket/k", None).await.ok().xml("ETag"), Some(etag_of(&whole)));
    assert!(server.count_stripes("4+2") > standard);
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn part_copy_honors_source_version_and_conditions() {
    let server = server().await;
    let http = &server.http;
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    http.put("/bucket?versioning=", enabled).await.ok();
    let old = http.put("/bucket/source", "old").await.ok().header("x-amz-version-id").to_owned();
    let new = http.put("/bucket/source", "new").await.ok().header("x-amz-version-id").to_owned();
    let upload = Upload::create(http, "/bucket/k").await;
    let copied = upload.copy(1, &format!("/bucket/source?versionId={old}"), None).await.ok();
    assert_eq!((copied.xml("ETag"), copied.header("x-amz-copy-source-version-id")), (Some(etag_of(b"old")), &*old));
    let copied = upload.copy(1, "/bucket/source", None).await.ok();
    assert_eq!((copied.xml("ETag"), copied.header("x-amz-copy-source-version-id")), (Some(etag_of(b"new")), &*new));
    for (name, value, holds) in [
        ("if-match", etag_of(b"new"), true),
        ("if-match", etag_of(b"old"), false),
        ("if-none-match", etag_of(b"new"), false),
        ("if-none-match", etag_of(b"old"), true),
        ("if-modified-since", "Sun, 06 Nov 1994 08:49:37 GMT".to_owned(), true),
        ("if-unmodified-since", "Sun, 06 Nov 1994 08:49:37 GMT".to_owned(), false),
    ] {
        let request = upload.request("PUT", "partNumber=2").header("x-amz-copy-source", "/bucket/source");
        let response = request.header(&format!("x-amz-copy-source-{name}"), &value).send().await;
        match holds {
            true => drop(response.ok()),
            false => response.assert_error(412, "PreconditionFailed"),
        }
    }
    let marker = http.delete("/bucket/source").await.ok().header("x-amz-version-id").to_owned();
    upload.copy(3, "/bucket/source", None).await.assert_error(404, "NoSuchKey");
    upload.copy(3, &format!("/bucket/source?versionId={marker}"), None).await.assert_error(400, "InvalidRequest");
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_sources_and_ranges_are_rejected() {
    let server = server().await;
    let http = &server.http;
    http.put("/bucket/source", "12345").await.ok();
    let upload = Upload::create(http, "/bucket/k").await;
    let with = |range: &str| {
        let request = upload.request("PUT", "partNumber=1").header("x-amz-copy-source", "/bucket/source");
        request.header("x-amz-copy-source-range", range)
    };
    for range in ["0-2", "bytes=0", "bytes=hello-world", "bytes=0-bar", "bytes=hello-", "bytes=0-2,3-5", "bytes=4-3"] {
        with(range).send().await.assert_error(400, "InvalidArgument");
    }
    for range in ["bytes=0-5", "bytes=0-21", "bytes=5-5", "bytes=99-100"] {
        with(range).send().await.assert_error(400, "InvalidArgument");
    }
    upload.copy(1, "/bucket/missing", None).await.assert_error(404, "NoSuchKey");
    upload.copy(1, "/missing/source", None).await.assert_error(404, "NoSuchBucket");
    upload.copy(0, "/bucket/source", None).await.assert_error(400, "InvalidArgument");
    let aborted = Upload::create(http, "/bucket/k").await;
    aborted.abort().await;
    aborted.copy(1, "/bucket/source", None).await.assert_error(404, "NoSuchUpload");
    assert!(upload.list("").await.ok().xml_all("PartNumber").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn small_range_does_not_keep_a_large_extent_where_a_quota_applies() {
    let server = server().await;
    let http = &server.http;
    apply(&server, Operation::SetQuota(bucket_id(&server), Quota { bytes: Some(8 << 20), objects: None })).await;
    let body = seeded_bytes(1, 2 << 20);
    http.put("/bucket/source", body.clone()).await.ok();
    let extents = server.count_rows(Table::Extent);
    let upload = Upload::create(http, "/bucket/k").await;
    upload.copy(1, "/bucket/source", Some((7, (2 << 20) - 1))).await.ok();
    assert_eq!(server.count_rows(Table::Extent), extents, "most of an extent is shared");
    upload.copy(1, "/bucket/source", Some((7, 7))).await.ok();
    assert_eq!(server.count_rows(Table::Extent), extents + 1, "the byte has its own extent");
    upload.complete(&[(1, etag_of(&body[7..8]))]).await.ok();
    assert_body(&http.get("/bucket/k").await, &body[7..8]);
}

#[tokio::test(flavor = "multi_thread")]
async fn small_parts_can_be_appended_repeatedly() {
    let server = server().await;
    let http = &server.http;
    let mut expected = seeded_bytes(1, PART_BYTES_MIN).to_vec();
    http.put("/bucket/k", seeded_bytes(1, PART_BYTES_MIN)).await.ok();
    for seed in 2..5 {
        let tail = seeded_bytes(seed, 40_000);
        let upload = Upload::create(http, "/bucket/k").await;
        upload.copy(1, "/bucket/k", None).await.ok();
        upload.part(2, tail.clone()).await.ok();
        upload.complete(&[(1, etag_of(&expected)), (2, etag_of(&tail))]).await.ok();
        expected.extend_from_slice(&tail);
    }
    assert_body(&http.get("/bucket/k").await, &expected);
}
