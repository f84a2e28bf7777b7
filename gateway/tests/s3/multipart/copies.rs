//! UploadPartCopy.

use base64::Engine as _;
use cairn_erasure::testing::bytes_of;
use cairn_state_machine::Table;

use super::{PART, Upload, range, same, server, server_of_short_extents, tag};

#[tokio::test(flavor = "multi_thread")]
async fn any_source_range_becomes_part() {
    let server = server_of_short_extents().await;
    let http = &server.http;
    // The source has a part with a manifest, one with a few extents, and a packed one.
    let bodies = [bytes_of(1, 40 << 20), bytes_of(2, PART + 77), bytes_of(3, 5000)];
    let source = Upload::begin(http, "/bucket/source").await;
    for (body, number) in bodies.iter().zip(1..) {
        source.part(number, body.clone()).await.ok();
    }
    source.complete(&bodies.iter().zip(1..).map(|(body, number)| (number, tag(body))).collect::<Vec<_>>()).await.ok();
    let whole = bodies.concat();
    let chunks = server.count(Table::Stripe);
    let upload = Upload::begin(http, "/bucket/k").await;
    let (border, end) = (40 << 20, whole.len());
    let ranges = [
        (0, end),                      // everything: needs manifest pages
        (3 << 20, (3 << 20) + PART),   // within one part, on an extent boundary
        (123, 123 + 9 * (1 << 20)),    // more extents than fit in a row
        (border - 100, border + PART), // across a part boundary
        (border + PART + 70, end),     // the end
        (7, 8),                        // one byte
    ];
    let mut expected = Vec::new();
    let mut parts = Vec::new();
    for (&(from, to), number) in ranges.iter().zip(1u16..) {
        let copied = upload.copy(number, "/bucket/source", Some((from as u64, to as u64 - 1))).await.ok();
        assert_eq!(copied.xml("ETag"), Some(tag(&whole[from..to])), "{from}..{to}");
        if to - from >= PART || number == 6 {
            parts.push((number, tag(&whole[from..to])));
            expected.extend_from_slice(&whole[from..to]);
        }
    }
    assert_eq!(server.count(Table::Stripe), chunks, "no data was written");
    server.check();
    upload.complete(&parts).await.ok();
    // The extents are reference counted, so the source can be deleted.
    http.delete("/bucket/source").await.ok();
    same(&http.get("/bucket/k").await, &expected);
    let at = end + PART - 1;
    same(&range(http, "/bucket/k", at, at + 2).await, &expected[at..at + 2]);
    server.check();
}

/// The range has more extents than one page holds, and its source consists of copied parts.
#[tokio::test(flavor = "multi_thread")]
async fn long_ranges_are_copied_in_pages() {
    let server = server_of_short_extents().await;
    let http = &server.http;
    let body = bytes_of(1, 50 << 20);
    http.put("/bucket/source", body.clone()).await.ok();
    let chained = Upload::begin(http, "/bucket/chained").await;
    let mut parts = Vec::new();
    for number in 1..=6 {
        let copied = chained.copy(number, "/bucket/source", Some((5, (50 << 20) - 6))).await.ok();
        parts.push((number, copied.xml("ETag").unwrap()));
    }
    chained.complete(&parts).await.ok();
    let piece = &body[5..(50 << 20) - 5];
    let whole = [piece; 6].concat();
    let upload = Upload::begin(http, "/bucket/k").await;
    let copied = upload.copy(1, "/bucket/chained", Some((1, whole.len() as u64 - 2))).await.ok();
    let expected = &whole[1..whole.len() - 1];
    assert_eq!(copied.xml("ETag"), Some(tag(expected)));
    upload.complete(&[(1, tag(expected))]).await.ok();
    same(&http.get("/bucket/k").await, expected);
    server.check();
}

#[tokio::test(flavor = "multi_thread")]
async fn whole_object_part_copy_keeps_digests() {
    let server = server().await;
    let http = &server.http;
    let body = bytes_of(1, PART);
    let put = http.ask("PUT", "/bucket/source").body(body.clone()).header("x-amz-checksum-algorithm", "CRC32");
    let put = put.send().await.ok();
    let crc32 = put.header("x-amz-checksum-crc32").to_owned();
    let begin = http.ask("POST", "/bucket/k?uploads=").header("x-amz-checksum-algorithm", "CRC32");
    let upload = Upload::begun(http, "/bucket/k", begin).await;
    let known = upload.copy(1, "bucket/source", None).await.ok();
    let range = upload.copy(2, "bucket/source", Some((0, PART as u64 - 1))).await.ok();
    let part = upload.copy(3, "bucket/source", Some((0, 9))).await.ok();
    assert_eq!((known.xml("ETag"), known.xml("ChecksumCRC32")), (Some(tag(&body)), Some(crc32.clone())));
    assert_eq!((range.xml("ETag"), range.xml("ChecksumCRC32")), (Some(tag(&body)), Some(crc32)));
    let crc = u32::try_from(crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, &body[..10])).unwrap();
    let crc = base64::engine::general_purpose::STANDARD.encode(crc.to_be_bytes());
    assert_eq!((part.xml("ETag"), part.xml("ChecksumCRC32")), (Some(tag(&body[..10])), Some(crc)));
    // The source may be empty, and may be the key that is being uploaded.
    http.put("/bucket/k", "").await.ok();
    let empty = upload.copy(4, "bucket/k", None).await.ok();
    assert_eq!(empty.xml("ETag"), Some(tag(b"")));
    let parts = [(1, tag(&body)), (2, tag(&body)), (4, tag(b""))];
    upload.complete(&parts).await.ok();
    same(&http.get("/bucket/k").await, &[&body[..], &body].concat());
    server.check();
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_parts_use_storage_class_of_upload() {
    let server = server().await;
    let http = &server.http;
    server.add_class("MIRRORS", "1+2").await;
    let body = bytes_of(1, PART + 5);
    http.put("/bucket/source", body.clone()).await.ok();
    http.put("/bucket/empty", "").await.ok();
    let begin = http.ask("POST", "/bucket/k?uploads=").header("x-amz-storage-class", "MIRRORS");
    let upload = Upload::begun(http, "/bucket/k", begin).await;
    let standard = server.stripes_of("4+2");
    // The whole object, a range, an inline range, and an empty object.
    let copied = upload.copy(1, "/bucket/source", None).await.ok();
    assert_eq!(copied.xml("ETag"), Some(tag(&body)));
    assert!(copied.xml("LastModified").is_some() && copied.xml("ChecksumCRC64NVME").is_some());
    let large = server.stripes_of("1+2");
    assert!(large > 0, "the part uses the upload's geometry");
    let copied = upload.copy(2, "/bucket/source", Some((3, PART as u64 + 2))).await.ok();
    assert_eq!(copied.xml("ETag"), Some(tag(&body[3..PART + 3])));
    assert!(server.stripes_of("1+2") > large);
    let copied = upload.copy(3, "/bucket/source", Some((0, 9))).await.ok();
    assert_eq!(copied.xml("ETag"), Some(tag(&body[..10])));
    assert_eq!(upload.copy(4, "/bucket/empty", None).await.ok().xml("ETag"), Some(tag(b"")));
    assert_eq!(server.stripes_of("4+2"), standard);
    let parts = [(1, tag(&body)), (2, tag(&body[3..PART + 3])), (3, tag(&body[..10]))];
    upload.complete(&parts).await.ok();
    let whole = [&body[..], &body[3..PART + 3], &body[..10]].concat();
    let got = http.get("/bucket/k").await;
    same(&got, &whole);
    assert_eq!(got.header("x-amz-storage-class"), "MIRRORS");

    // Extents that match the profile are shared. Others are rewritten, even for an upload without a class.
    let begin = http.ask("POST", "/bucket/same?uploads=").header("x-amz-storage-class", "MIRRORS");
    let stripes = server.count(Table::Stripe);
    Upload::begun(http, "/bucket/same", begin).await.copy(1, "/bucket/k", None).await.ok();
    assert_eq!(server.count(Table::Stripe), stripes, "no data was written");
    let plain = Upload::begin(http, "/bucket/plain").await;
    assert_eq!(plain.copy(1, "/bucket/k", None).await.ok().xml("ETag"), Some(tag(&whole)));
    assert!(server.stripes_of("4+2") > standard);
    server.check();
}

#[tokio::test(flavor = "multi_thread")]
async fn part_copy_honors_source_version_and_conditions() {
    let server = server().await;
    let http = &server.http;
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    http.put("/bucket?versioning=", enabled).await.ok();
    let old = http.put("/bucket/source", "old").await.ok().header("x-amz-version-id").to_owned();
    let new = http.put("/bucket/source", "new").await.ok().header("x-amz-version-id").to_owned();
    let upload = Upload::begin(http, "/bucket/k").await;
    let copied = upload.copy(1, &format!("/bucket/source?versionId={old}"), None).await.ok();
    assert_eq!((copied.xml("ETag"), copied.header("x-amz-copy-source-version-id")), (Some(tag(b"old")), &*old));
    let copied = upload.copy(1, "/bucket/source", None).await.ok();
    assert_eq!((copied.xml("ETag"), copied.header("x-amz-copy-source-version-id")), (Some(tag(b"new")), &*new));
    for (name, value, holds) in [
        ("if-match", tag(b"new"), true),
        ("if-match", tag(b"old"), false),
        ("if-none-match", tag(b"new"), false),
        ("if-none-match", tag(b"old"), true),
        ("if-modified-since", "Sun, 06 Nov 1994 08:49:37 GMT".to_owned(), true),
        ("if-unmodified-since", "Sun, 06 Nov 1994 08:49:37 GMT".to_owned(), false),
    ] {
        let ask = upload.ask("PUT", "partNumber=2").header("x-amz-copy-source", "/bucket/source");
        let answer = ask.header(&format!("x-amz-copy-source-{name}"), &value).send().await;
        match holds {
            true => drop(answer.ok()),
            false => answer.refused(412, "PreconditionFailed"),
        }
    }
    let marker = http.delete("/bucket/source").await.ok().header("x-amz-version-id").to_owned();
    upload.copy(3, "/bucket/source", None).await.refused(404, "NoSuchKey");
    upload.copy(3, &format!("/bucket/source?versionId={marker}"), None).await.refused(400, "InvalidRequest");
    server.check();
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_sources_and_ranges_are_rejected() {
    let server = server().await;
    let http = &server.http;
    http.put("/bucket/source", "12345").await.ok();
    let upload = Upload::begin(http, "/bucket/k").await;
    let with = |range: &str| {
        let ask = upload.ask("PUT", "partNumber=1").header("x-amz-copy-source", "/bucket/source");
        ask.header("x-amz-copy-source-range", range)
    };
    for range in ["0-2", "bytes=0", "bytes=hello-world", "bytes=0-bar", "bytes=hello-", "bytes=0-2,3-5", "bytes=4-3"] {
        with(range).send().await.refused(400, "InvalidArgument");
    }
    for range in ["bytes=0-5", "bytes=0-21", "bytes=5-5", "bytes=99-100"] {
        with(range).send().await.refused(400, "InvalidArgument");
    }
    upload.copy(1, "/bucket/missing", None).await.refused(404, "NoSuchKey");
    upload.copy(1, "/missing/source", None).await.refused(404, "NoSuchBucket");
    upload.copy(0, "/bucket/source", None).await.refused(400, "InvalidArgument");
    let aborted = Upload::begin(http, "/bucket/k").await;
    aborted.abort().await;
    aborted.copy(1, "/bucket/source", None).await.refused(404, "NoSuchUpload");
    assert!(upload.list("").await.ok().all("PartNumber").is_empty());
}
