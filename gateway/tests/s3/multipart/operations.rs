//! The basic multipart operations: create, upload part, list, complete and abort.

use cairn_core::units::MIB;
use cairn_state_machine::{Operation, Table};
use cairn_test_support::memory_drives::seeded_bytes;

use super::{PART_BYTES_MIN, Upload, assert_body, etag_of, multipart_etag, range, server, server_with_small_extents};

#[tokio::test(flavor = "multi_thread")]
async fn parts_can_be_uploaded_in_any_order() {
    let server = server().await;
    let http = &server.http;
    let begin = http
        .request("POST", "/bucket/a/key?uploads=")
        .header("content-type", "text/bla")
        .header("cache-control", "no-cache")
        .header("x-amz-meta-colour", "green")
        .header("x-amz-tagging", "a=1&b=2");
    let upload = Upload::create_with(http, "/bucket/a/key", begin).await;
    let bodies = [seeded_bytes(1, PART_BYTES_MIN), seeded_bytes(2, PART_BYTES_MIN + 1), seeded_bytes(3, 10)];
    let (first, second, third) = tokio::join!(
        upload.part(7, bodies[1].clone()),
        upload.part(10_000, bodies[2].clone()),
        upload.part(2, bodies[0].clone())
    );
    for (response, body) in [(&first, &bodies[1]), (&second, &bodies[2]), (&third, &bodies[0])] {
        assert_eq!((response.status.as_u16(), response.header("etag")), (200, etag_of(body).as_str()), "{response:?}");
    }
    http.get("/bucket/a/key").await.assert_error(404, "NoSuchKey");
    assert!(http.get("/bucket?list-type=2").await.ok().xml_all("Key").is_empty());
    let listed = upload.list("").await.ok();
    let owner = http.get("/").await.ok().xml("ID").unwrap();
    assert!(listed.xml("Initiator").unwrap().contains(&format!("<ID>{owner}</ID>")));
    assert_eq!(listed.xml_all("PartNumber"), ["2", "7", "10000"]);
    assert_eq!(listed.xml_all("Size"), [PART_BYTES_MIN.to_string(), (PART_BYTES_MIN + 1).to_string(), "10".to_owned()]);
    assert_eq!(listed.xml_all("ETag"), [etag_of(&bodies[0]), etag_of(&bodies[1]), etag_of(&bodies[2])]);
    let parts = [(2, etag_of(&bodies[0])), (7, etag_of(&bodies[1])), (10_000, etag_of(&bodies[2]))];
    let completed = upload.complete(&parts).await.ok();
    let expected = multipart_etag(bodies.iter().map(|body| &body[..]));
    assert_eq!(completed.xml("ETag"), Some(expected.clone()));
    assert_eq!(completed.xml("Location"), Some(format!("http://{}/bucket/a/key", http.host)));
    let whole = [&bodies[0][..], &bodies[1], &bodies[2]].concat();
    let got = http.get("/bucket/a/key").await;
    assert_body(&got, &whole);
    for (header, value) in [
        ("etag", expected.as_str()),
        ("content-type", "text/bla"),
        ("cache-control", "no-cache"),
        ("x-amz-meta-colour", "green"),
        ("x-amz-tagging-count", "2"),
    ] {
        assert_eq!(got.header(header), value);
    }
    for (from, to) in [
        (PART_BYTES_MIN - 1, PART_BYTES_MIN + 1),
        (2 * PART_BYTES_MIN - 5, whole.len()),
        (0, 1),
        (2 * PART_BYTES_MIN, 2 * PART_BYTES_MIN + 2),
        (1, 2 * PART_BYTES_MIN + 3),
    ] {
        assert_body(&range(http, "/bucket/a/key", from, to).await, &whole[from..to]);
    }
    for (number, body) in [(2, &bodies[0]), (7, &bodies[1]), (10_000, &bodies[2])] {
        let part = http.get(&format!("/bucket/a/key?partNumber={number}")).await;
        assert_body(&part, body);
        assert_eq!((part.status.as_u16(), part.header("x-amz-mp-parts-count")), (206, "3"));
    }
    http.get("/bucket/a/key?partNumber=3").await.assert_error(416, "InvalidPartNumber");
    let again = upload.complete(&parts).await.ok();
    assert_eq!((again.xml("ETag"), again.xml("Key").as_deref()), (Some(expected), Some("a/key")));
    upload.list("").await.assert_error(404, "NoSuchUpload");
    upload.part(1, "x").await.assert_error(404, "NoSuchUpload");
    http.put("/bucket/a/key", "another").await.ok();
    upload.complete(&parts).await.assert_error(404, "NoSuchUpload");
    server.check_invariants();
    http.delete("/bucket/a/key").await.ok();
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn large_parts_have_manifests_and_small_ones_are_batched() {
    let server = server_with_small_extents().await;
    let http = &server.http;
    let upload = Upload::create(http, "/bucket/k").await;
    // With 1 MiB extents, the five parts need two manifest pages (of 32 extents), one page, no manifest, a shared stripe, and no
    // extent.
    let bodies: Vec<_> =
        [40, 9, 5].into_iter().zip(1..).map(|(mib, seed)| seeded_bytes(seed, mib * MIB as usize)).collect();
    let mut parts = Vec::new();
    for (body, number) in bodies.iter().zip(1..) {
        parts.push((number, upload.part(number, body.clone()).await.ok().header("etag").to_owned()));
    }
    let last = seeded_bytes(9, 700_000);
    parts.push((4, upload.part(4, last.clone()).await.ok().header("etag").to_owned()));
    upload.part(5, "").await.ok();
    upload.complete(&parts).await.ok();
    let whole = [&bodies[0][..], &bodies[1], &bodies[2], &last].concat();
    assert_body(&http.get("/bucket/k").await, &whole);
    for at in [MIB as usize, 32 << 20, 40 << 20, 49 << 20, 54 << 20] {
        assert_body(&range(http, "/bucket/k", at - 3, at + 3).await, &whole[at - 3..at + 3]);
    }
    assert_body(&range(http, "/bucket/k", 39 << 20, 50 << 20).await, &whole[39 << 20..50 << 20]);
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn last_upload_of_part_wins() {
    let server = server_with_small_extents().await;
    let upload = Upload::create(&server.http, "/bucket/k").await;
    for seed in 1..=3 {
        upload.part(1, seeded_bytes(seed, 10 << 20)).await.ok();
        server.check_invariants();
    }
    let listed = upload.list("").await.ok();
    assert_eq!(listed.xml_all("ETag"), [etag_of(&seeded_bytes(3, 10 << 20))]);
    upload.complete(&[(1, etag_of(&seeded_bytes(1, 10 << 20)))]).await.assert_error(400, "InvalidPart");
    upload.complete(&[(1, etag_of(&seeded_bytes(3, 10 << 20)))]).await.ok();
    assert_body(&server.http.get("/bucket/k").await, &seeded_bytes(3, 10 << 20));
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn aborted_upload_is_gone() {
    let server = server().await;
    let http = &server.http;
    let upload = Upload::create(http, "/bucket/k").await;
    let other = Upload::create(http, "/bucket/k").await;
    let part = upload.part(1, "part").await.ok().header("etag").to_owned();
    other.part(1, "other").await.ok();
    let aborted = upload.abort().await;
    assert_eq!(aborted.status.as_u16(), 204);
    upload.abort().await.assert_error(404, "NoSuchUpload");
    upload.list("").await.assert_error(404, "NoSuchUpload");
    upload.part(2, "late").await.assert_error(404, "NoSuchUpload");
    upload.complete(&[(1, part)]).await.assert_error(404, "NoSuchUpload");
    let listed = http.get("/bucket?uploads=").await.ok();
    assert_eq!(listed.xml_all("UploadId"), std::slice::from_ref(&other.id));
    other.complete(&[(1, etag_of(b"other"))]).await.ok();
    assert_body(&http.get("/bucket/k").await, b"other");
    for (key, id) in [("k", "made-up"), ("other", &upload.id), ("k", "00000000000000ff0000")] {
        let named = Upload { target: format!("/bucket/{key}"), id: id.to_owned(), http: http.clone() };
        named.abort().await.assert_error(404, "NoSuchUpload");
        named.part(1, "x").await.assert_error(404, "NoSuchUpload");
        named.complete(&[(1, etag_of(b"x"))]).await.assert_error(404, "NoSuchUpload");
    }
    let nowhere = Upload { target: "/missing/k".into(), ..upload };
    nowhere.part(1, "x").await.assert_error(404, "NoSuchBucket");
    http.request("POST", "/missing/k?uploads=").send().await.assert_error(404, "NoSuchBucket");
    http.get("/missing?uploads=").await.assert_error(404, "NoSuchBucket");
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn parts_are_listed_in_pages() {
    let server = server().await;
    let upload = Upload::create(&server.http, "/bucket/k").await;
    for number in [1, 2, 5, 9, 10_000] {
        upload.part(number, format!("part {number}")).await.ok();
    }
    let mut seen = Vec::new();
    let mut marker = "0".to_owned();
    loop {
        let page = upload.list(&format!("max-parts=2&part-number-marker={marker}")).await.ok();
        assert_eq!((page.xml("MaxParts").as_deref(), page.xml("PartNumberMarker")), (Some("2"), Some(marker)));
        seen.extend(page.xml_all("PartNumber"));
        marker = page.xml("NextPartNumberMarker").unwrap();
        if page.xml("IsTruncated").unwrap() == "false" {
            break;
        }
    }
    assert_eq!(seen, ["1", "2", "5", "9", "10000"]);
    assert!(upload.list("part-number-marker=10000").await.ok().xml_all("PartNumber").is_empty());
    assert!(upload.list("part-number-marker=2147483647").await.ok().xml_all("PartNumber").is_empty());
    let none = upload.list("max-parts=0").await.ok();
    assert_eq!((none.xml_all("PartNumber").len(), none.xml("IsTruncated").as_deref()), (0, Some("false")));
    upload.list("max-parts=-1").await.assert_error(400, "InvalidArgument");
    upload.list("part-number-marker=-1").await.assert_error(400, "InvalidArgument");
    upload.list("max-parts=many").await.assert_error(400, "InvalidArgument");
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_are_listed_in_pages() {
    let server = server().await;
    let http = &server.http;
    let mut initiated = Vec::new();
    for key in ["a", "a", "b/1", "b/2", "c", "d%20d"] {
        initiated.push((key.to_owned(), begin(http, key).await));
    }
    let all = http.get("/bucket?uploads=").await.ok();
    let found: Vec<_> = all.xml_all("Key").into_iter().zip(all.xml_all("UploadId")).collect();
    let mut expected = initiated.clone();
    expected.iter_mut().for_each(|(key, _)| *key = key.replace("%20", " "));
    assert_eq!(found, expected);
    assert_eq!(all.xml_all("StorageClass"), ["STANDARD"; 6]);
    let (mut seen, mut query) = (Vec::new(), String::new());
    loop {
        let page = http.get(&format!("/bucket?delimiter=%2F&max-uploads=1{query}&uploads=")).await.ok();
        seen.extend(page.xml_all("UploadId"));
        seen.extend(page.xml_all("CommonPrefixes"));
        if page.xml("IsTruncated").unwrap() == "false" {
            break;
        }
        let id = page.xml("NextUploadIdMarker").unwrap_or_default();
        query = format!("&key-marker={}&upload-id-marker={id}", page.xml("NextKeyMarker").unwrap().replace('/', "%2F"));
    }
    let ids: Vec<_> = initiated.iter().map(|(_, id)| id.clone()).collect();
    let prefix = "<Prefix>b/</Prefix>".to_owned();
    assert_eq!(seen, [&ids[0], &ids[1], &prefix, &ids[4], &ids[5]].map(String::clone));
    let after = http.get("/bucket?key-marker=a&uploads=").await.ok();
    assert_eq!(after.xml_all("UploadId"), ids[2..], "after all uploads of the key");
    let below = http.get("/bucket?encoding-type=url&prefix=d&uploads=").await.ok();
    assert_eq!((below.xml_all("Key"), below.xml("EncodingType").as_deref()), (vec!["d%20d".to_owned()], Some("url")));
    http.get("/bucket?key-marker=a&upload-id-marker=made-up&uploads=").await.assert_error(400, "InvalidArgument");
    http.get("/bucket?max-uploads=-1&uploads=").await.assert_error(400, "InvalidArgument");
}

async fn begin(http: &crate::support::client::HttpClient, key: &str) -> String {
    http.request("POST", &format!("/bucket/{key}?uploads=")).send().await.ok().xml("UploadId").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_part_leaves_nothing() {
    use tokio::io::AsyncWriteExt;
    let server = server_with_small_extents().await;
    let upload = Upload::create(&server.http, "/bucket/k").await;
    let body = seeded_bytes(1, 60 << 20);
    let (request, _) = upload.request("PUT", "partNumber=1").payload_hash("UNSIGNED-PAYLOAD").signed();
    let request = request.body(()).unwrap();
    let target = request.uri().path_and_query().unwrap();
    let mut head = format!("PUT {target} HTTP/1.1\r\ncontent-length: {}\r\n", body.len());
    for (name, value) in request.headers() {
        head.push_str(&format!("{name}: {}\r\n", value.to_str().unwrap()));
    }
    let mut connection = tokio::net::TcpStream::connect(server.address).await.unwrap();
    connection.write_all(format!("{head}\r\n").as_bytes()).await.unwrap();
    connection.write_all(&body[..50 << 20]).await.unwrap();
    drop(connection);
    // The first page of the part's manifest was committed before the disconnect. Wait until the manifest is queued for removal.
    let abandoned = async {
        while server.count_rows(Table::Retirement) == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(10), abandoned).await.unwrap();
    assert!(upload.list("").await.ok().xml_all("PartNumber").is_empty());
    upload.part(1, "again").await.ok();
    upload.complete(&[(1, etag_of(b"again"))]).await.ok();
    assert_body(&server.http.get("/bucket/k").await, b"again");
    server.check_invariants();
}

/// An upload can be continued after a gateway restarts or loses its session.
#[tokio::test(flavor = "multi_thread")]
async fn upload_outlives_its_session() {
    let server = server_with_small_extents().await;
    let upload = Upload::create(&server.http, "/bucket/k").await;
    let bodies = [seeded_bytes(1, 12 << 20), seeded_bytes(2, 10 << 20)];
    upload.part(1, bodies[0].clone()).await.ok();
    let id = server.metadata.session();
    let ended = server.metadata.propose(vec![Operation::EndSession { id, last_renewal: None }]).await;
    ended.unwrap();
    let put = async {
        // A write under the old session is rejected, and its retry succeeds.
        while let response = upload.part(2, bodies[1].clone()).await
            && !response.status.is_success()
        {
            response.assert_error(503, "SlowDown");
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(120), put).await.unwrap();
    assert_ne!(server.metadata.session(), id);
    upload.complete(&[(1, etag_of(&bodies[0])), (2, etag_of(&bodies[1]))]).await.ok();
    assert_body(&server.http.get("/bucket/k").await, &bodies.concat());
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_part_requests_are_rejected() {
    let server = server().await;
    let upload = Upload::create(&server.http, "/bucket/k").await;
    for number in ["0", "10001", "-1", "x", ""] {
        let response = upload.request("PUT", &format!("partNumber={number}")).body("x").send().await;
        response.assert_error(400, "InvalidArgument");
    }
    let part = || upload.request("PUT", "partNumber=1").body("body");
    part().header("content-md5", "rL0Y20zC+Fzt72VPzMSk2A==").send().await.assert_error(400, "BadDigest");
    part().header("x-amz-checksum-crc32", "AAAAAA==").send().await.assert_error(400, "BadDigest");
    part().header("x-amz-meta-late", "x").send().await.assert_error(501, "NotImplemented");
    part().header("x-amz-storage-class", "STANDARD").send().await.assert_error(501, "NotImplemented");
    part().anonymous().send().await.assert_error(403, "AccessDenied");
    assert!(upload.list("").await.ok().xml_all("PartNumber").is_empty());
    server.http.request("PUT", "/bucket/k?partNumber=1").body("x").send().await.assert_error(501, "NotImplemented");
    server.http.get("/bucket/k").await.assert_error(404, "NoSuchKey");
}
