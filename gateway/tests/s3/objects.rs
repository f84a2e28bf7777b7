//! PUT and GET round trips across sizes, write paths and drive failures.

use crate::support::Server;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::units::{KIB, MIB};
use cairn_core::{ChunkStore, DriveId};
use cairn_gateway::GatewayConfig;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveState};
use cairn_state_machine::{Operation, Outcome, Row, Table};
use cairn_test_support::memory_drives::{DriveFault, seeded_bytes};
use http_body_util::{BodyExt, StreamBody};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use md5::{Digest, Md5};

fn etag_of(bytes: &[u8]) -> String {
    format!("\"{}\"", hex::encode(Md5::digest(bytes)))
}

fn count(server: &Server, table: Table) -> usize {
    server.count_rows(table)
}

async fn bucket(config: GatewayConfig) -> Server {
    Server::with_config(6, config).await.with_bucket().await
}

fn small_memory() -> GatewayConfig {
    GatewayConfig { memory_bytes_max: 64 * MIB, ..GatewayConfig::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_size_round_trips() {
    let server = bucket(small_memory()).await;
    for size in [0, 1, 100, 4096, 64 * KIB - 1, 64 * KIB, 64 * KIB + 1, MIB - 1, MIB, MIB + 1, 5 * MIB + 7, 17 * MIB] {
        let body = seeded_bytes(size, size as usize);
        let path = format!("/bucket/of/{size}");
        let put = server.http.put(&path, body.clone()).await.ok();
        assert_eq!(put.header("etag"), etag_of(&body));
        assert_eq!(put.header("x-amz-object-size"), size.to_string());
        let got = server.http.get(&path).await.ok();
        assert!(got.body == body, "{size} bytes");
        assert_eq!(got.header("etag"), etag_of(&body));
        assert_eq!(got.header("content-length"), size.to_string());
        assert_eq!(got.header("content-type"), "binary/octet-stream");
        let head = server.http.request("HEAD", &path).send().await.ok();
        assert_eq!(head.header("content-length"), size.to_string());
        assert!(head.body.is_empty());
    }
    assert_eq!(count(&server, Table::Manifest), 0, "these objects need no manifest");
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn large_object_with_manifest_round_trips() {
    let config = GatewayConfig { extent_bytes_max: MIB, ..small_memory() };
    let server = bucket(config).await;
    let body = seeded_bytes(1, (70 * MIB + 1234) as usize);
    server.http.put("/bucket/long", body.clone()).await.ok();
    assert_eq!((count(&server, Table::Manifest), count(&server, Table::ManifestPage)), (1, 3));
    let got = server.http.get("/bucket/long").await.ok();
    assert!(got.body == body);
    for range in [0..10, MIB - 1..MIB + 1, 31 * MIB..34 * MIB + 5, 70 * MIB..70 * MIB + 1234] {
        let requested = format!("bytes={}-{}", range.start, range.end - 1);
        let part = server.http.request("GET", "/bucket/long").header("range", &requested).send().await.ok();
        assert_eq!(part.status, 206);
        assert!(part.body == body.slice(range.start as usize..range.end as usize), "{requested}");
        assert_eq!(part.header("content-range"), format!("bytes {}-{}/{}", range.start, range.end - 1, body.len()));
    }
    server.check_invariants();
    server.http.delete("/bucket/long").await.ok();
    server.check_invariants();
    server.http.get("/bucket/long").await.assert_error(404, "NoSuchKey");
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_and_metadata_round_trip() {
    let server = bucket(small_memory()).await;
    let put = server.http.request("PUT", "/bucket/a%20key/%C3%A4").body("text");
    let put = put
        .header("content-type", "text/plain")
        .header("content-encoding", "gzip")
        .header("content-language", "de")
        .header("content-disposition", "attachment")
        .header("cache-control", "no-store")
        .header("expires", "Thu, 01 Dec 2033 16:00:00 GMT")
        .header("x-amz-meta-colour", "green")
        .header("x-amz-storage-class", "STANDARD")
        .header("x-amz-acl", "private");
    put.send().await.ok();
    for method in ["GET", "HEAD"] {
        let got = server.http.request(method, "/bucket/a%20key/%C3%A4").send().await.ok();
        for (name, value) in [
            ("content-type", "text/plain"),
            ("content-encoding", "gzip"),
            ("content-language", "de"),
            ("content-disposition", "attachment"),
            ("cache-control", "no-store"),
            ("expires", "Thu, 01 Dec 2033 16:00:00 GMT"),
            ("x-amz-meta-colour", "green"),
            ("accept-ranges", "bytes"),
        ] {
            assert_eq!(got.header(name), value, "{method}");
        }
        assert!(got.headers.contains_key("last-modified"));
        assert!(!got.headers.contains_key("x-amz-version-id"), "the bucket was never versioned");
    }
    let got = server.http.get("/bucket/a%20key/%C3%A4?response-content-type=image%2Fpng").await.ok();
    assert_eq!(got.header("content-type"), "image/png");
    let too_much = server.http.request("PUT", "/bucket/k").header("x-amz-meta-a", &"x".repeat(2048)).send().await;
    too_much.assert_error(400, "MetadataTooLarge");
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_headers_accept_non_ascii() {
    let server = bucket(small_memory()).await;
    let http = &server.http;
    let disposition = "attachment; filename=\"é—.pdf\"";
    let put = http
        .request("PUT", "/bucket/k")
        .header("content-disposition", disposition)
        .header("content-type", "text/plain");
    put.body("text").send().await.ok();
    let copy = http.request("PUT", "/bucket/copy").header("x-amz-copy-source", "/bucket/k");
    copy.header("x-amz-metadata-directive", "REPLACE").header("cache-control", "ä").send().await.ok();
    for method in ["GET", "HEAD"] {
        let got = http.request(method, "/bucket/k").send().await.ok();
        assert_eq!(got.headers["content-disposition"].as_bytes(), disposition.as_bytes(), "{method}");
        assert_eq!(got.header("content-type"), "text/plain");
        let got = http.request(method, "/bucket/copy").send().await.ok();
        assert_eq!(got.headers["cache-control"].as_bytes(), "ä".as_bytes(), "{method}");
    }
    assert_eq!(http.get("/bucket/k").await.ok().body, "text");
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_and_conditions() {
    let server = bucket(small_memory()).await;
    let body = seeded_bytes(3, 1000);
    server.http.put("/bucket/k", body.clone()).await.ok();
    let request = |name: &'static str, value: String| {
        let http = server.http.clone();
        async move { http.request("GET", "/bucket/k").header(name, &value).send().await }
    };
    let suffix = request("range", "bytes=-10".into()).await.ok();
    assert_eq!((suffix.status.as_u16(), &suffix.body[..]), (206, &body[990..]));
    let outside = request("range", "bytes=1000-".into()).await;
    outside.assert_error(416, "InvalidRange");
    assert_eq!(outside.header("content-range"), "bytes */1000");
    request("if-match", "\"other\"".into()).await.assert_error(412, "PreconditionFailed");
    let known = request("if-none-match", etag_of(&body)).await;
    assert_eq!((known.status.as_u16(), known.body.len()), (304, 0));
    assert_eq!(known.header("etag"), etag_of(&body));
    let stale = server.http.request("GET", "/bucket/k").header("range", "bytes=0-1").header("if-range", "\"x\"");
    assert_eq!(stale.send().await.ok().body, body);
    let head = server.http.request("HEAD", "/bucket/k").header("range", "bytes=0-1").send().await.ok();
    assert_eq!((head.status.as_u16(), head.header("content-length")), (206, "2"));
    server.http.put("/bucket/empty", "").await.ok();
    server
        .http
        .request("GET", "/bucket/empty")
        .header("range", "bytes=0-1")
        .send()
        .await
        .assert_error(416, "InvalidRange");
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_one_concurrent_create_succeeds() {
    let server = bucket(small_memory()).await;
    let tries =
        (0..20).map(|number: u32| {
            let http = server.http.clone();
            async move {
                http.request("PUT", "/bucket/k").header("if-none-match", "*").body(number.to_string()).send().await
            }
        });
    let responses = futures::future::join_all(tries).await;
    let won: Vec<_> = responses.iter().filter(|response| response.status.is_success()).collect();
    assert_eq!(won.len(), 1);
    responses
        .iter()
        .filter(|response| !response.status.is_success())
        .for_each(|lost| lost.assert_error(412, "PreconditionFailed"));
    let got = server.http.get("/bucket/k").await.ok();
    assert_eq!(got.header("etag"), won[0].header("etag"));
    let mismatched = server.http.request("PUT", "/bucket/k").header("if-match", "\"other\"").body("x").send().await;
    mismatched.assert_error(412, "PreconditionFailed");
    let matched = server.http.request("PUT", "/bucket/k").header("if-match", got.header("etag")).body("x").send().await;
    matched.ok();
    let absent = server.http.request("PUT", "/bucket/absent").header("if-match", "\"other\"").body("x").send().await;
    absent.assert_error(404, "NoSuchKey");
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn small_objects_share_stripes() {
    let server = bucket(small_memory()).await;
    let puts = (0..300u64).map(|number| {
        let http = server.http.clone();
        async move { http.put(&format!("/bucket/{number}"), seeded_bytes(number, 3000)).await.ok() }
    });
    futures::future::join_all(puts).await;
    let stripes = count(&server, Table::Stripe);
    assert!(stripes < 150, "{stripes} stripes for 300 concurrent objects");
    for number in 0..300u64 {
        let got = server.http.get(&format!("/bucket/{number}")).await.ok();
        assert!(got.body == seeded_bytes(number, 3000), "object {number}");
    }
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn degraded_reads_tolerate_m_lost_drives() {
    let server = bucket(small_memory()).await;
    // Large enough for a stripe. Smaller objects are inline and need no data drive.
    let (small, large) = (seeded_bytes(1, 100_000), seeded_bytes(2, (9 * MIB) as usize));
    server.http.put("/bucket/tiny", "t").await.ok();
    server.http.put("/bucket/small", small.clone()).await.ok();
    server.http.put("/bucket/large", large.clone()).await.ok();
    for failed in [[1, 2], [3, 4], [5, 6], [1, 6]] {
        server.set_drive_fault(failed, DriveFault::Unavailable);
        assert!(server.http.get("/bucket/small").await.ok().body == small, "without {failed:?}");
        assert!(server.http.get("/bucket/large").await.ok().body == large, "without {failed:?}");
        server.set_drive_fault(failed, None);
    }
    assert!(!server.faults.take().is_empty(), "degraded reads report their faults");
    server.set_drive_fault(1..=6, DriveFault::Unavailable);
    server.http.get("/bucket/large").await.assert_error(503, "InternalError");
    server.http.get("/bucket/small").await.assert_error(503, "InternalError");
    assert!(server.http.get("/bucket/tiny").await.ok().body == "t");
}

#[tokio::test(flavor = "multi_thread")]
async fn degraded_read_reads_no_data_twice() {
    let server = bucket(small_memory()).await;
    let body = seeded_bytes(2, (9 * MIB) as usize);
    server.http.put("/bucket/k", body.clone()).await.ok();
    let read = || server.drives.each.iter().map(|drive| drive.take_reads().1).sum::<u64>();
    for failed in [[1, 2], [3, 4], [5, 6]] {
        server.set_drive_fault(failed, DriveFault::Unavailable);
        // The first read discovers which drives are unavailable.
        server.http.get("/bucket/k").await.ok();
        read();
        assert!(server.http.get("/bucket/k").await.ok().body == body, "without {failed:?}");
        let read = read();
        assert!(read <= 9 * MIB + MIB / 4, "{read} bytes without {failed:?}");
        server.set_drive_fault(failed, None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn degraded_writes_keep_redundancy_or_fail() {
    let server = bucket(small_memory()).await;
    for (failed, number) in [(1..=1, 1), (1..=2, 2), (1..=3, 3)] {
        server.set_drive_fault(failed.clone(), DriveFault::Unavailable);
        let body = seeded_bytes(number, (2 * MIB) as usize);
        server.http.put(&format!("/bucket/{number}"), body.clone()).await.ok();
        server.http.put(&format!("/bucket/small{number}"), body.slice(..100_000)).await.ok();
        server.set_drive_fault(failed, None);
        // The objects still tolerate the loss of two other drives.
        server.set_drive_fault([5, 6], DriveFault::Unavailable);
        assert!(server.http.get(&format!("/bucket/{number}")).await.ok().body == body);
        assert!(server.http.get(&format!("/bucket/small{number}")).await.ok().body == body.slice(..100_000));
        server.set_drive_fault([5, 6], None);
    }
    server.set_drive_fault(1..=4, DriveFault::Unavailable);
    server.http.put("/bucket/refused", seeded_bytes(1, 100_000)).await.assert_error(503, "ServiceUnavailable");
    server.http.put("/bucket/refused", seeded_bytes(1, 2 << 20)).await.assert_error(503, "ServiceUnavailable");
    server.http.get("/bucket/refused").await.assert_error(404, "NoSuchKey");
    // Inline objects depend only on the metadata, which is unaffected.
    server.http.put("/bucket/tiny", "t").await.ok();
    assert!(server.http.get("/bucket/tiny").await.ok().body == "t");
}

#[tokio::test(flavor = "multi_thread")]
async fn inline_objects_need_no_data_drive() {
    // No stripe has been written yet, so the drives' capacity is unknown.
    let server = bucket(small_memory()).await;
    server.set_drive_fault(1..=6, DriveFault::Unavailable);
    server.http.put("/bucket/tiny", "t").await.ok();
    assert!(server.http.get("/bucket/tiny").await.ok().body == "t");
    server.http.put("/bucket/small", seeded_bytes(1, 100_000)).await.assert_error(503, "ServiceUnavailable");
    server.http.put("/bucket/large", seeded_bytes(1, 2 << 20)).await.assert_error(503, "ServiceUnavailable");
    server.set_drive_fault(1..=6, None);
    server.http.put("/bucket/large", seeded_bytes(1, 2 << 20)).await.ok();
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_data_avoids_draining_drives() {
    let server = bucket(small_memory()).await;
    let drive = DriveId(3);
    let from = DriveState::Active;
    let drained = Operation::SetDriveState { drive, from, to: DriveState::Draining };
    assert_eq!(server.metadata.propose(vec![drained]).await.unwrap(), [Outcome::Done]);
    for number in 0..20u64 {
        server.http.put(&format!("/bucket/{number}"), seeded_bytes(number, 70_000)).await.ok();
    }
    server.http.put("/bucket/large", seeded_bytes(99, (3 * MIB) as usize)).await.ok();
    assert!(server.drives.drive(drive).names().is_empty(), "a draining drive receives no chunks");
    server.check_invariants();
}

/// Puts an object of several extents and drains a drive between the first extent and the commit. Returns the response
/// status and the drive.
async fn put_while_draining(server: &Server, body: &Bytes) -> (u16, DriveId) {
    let length = body.len().to_string();
    let builder =
        server.http.request("PUT", "/bucket/k").payload_hash("UNSIGNED-PAYLOAD").header("content-length", &length);
    let (request, _) = builder.signed();
    let (sender, frames) = tokio::sync::mpsc::channel::<Bytes>(1);
    let frames = futures::stream::unfold(frames, |mut frames| async {
        let frame = frames.recv().await?;
        Some((Ok::<_, std::io::Error>(http_body::Frame::data(frame)), frames))
    });
    let client: Client<_, _> = Client::builder(TokioExecutor::new()).build_http();
    let request = request.body(StreamBody::new(Box::pin(frames))).unwrap();
    let response = tokio::spawn(async move { client.request(request).await.unwrap() });
    let half = body.len() / 2;
    sender.send(body.slice(..half)).await.unwrap();
    let written = async {
        loop {
            if let Some(drive) = server.drives.each.iter().find(|drive| !drive.names().is_empty()) {
                break drive.drive();
            }
            tokio::task::yield_now().await;
        }
    };
    let drive = tokio::time::timeout(Duration::from_secs(10), written).await.unwrap();
    let drained = Operation::SetDriveState { drive, from: DriveState::Active, to: DriveState::Draining };
    assert_eq!(server.metadata.propose(vec![drained]).await.unwrap(), [Outcome::Done]);
    sender.send(body.slice(half..)).await.unwrap();
    drop(sender);
    (response.await.unwrap().status().as_u16(), drive)
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_excludes_drive_drained_during_write() {
    let config = GatewayConfig { extent_bytes_max: MIB, ..small_memory() };
    let server = Server::with_config(7, config.clone()).await.with_bucket().await;
    let body = seeded_bytes(1, (6 * MIB) as usize);
    let (status, drained) = put_while_draining(&server, &body).await;
    assert_eq!(status, 200);
    assert!(server.http.get("/bucket/k").await.ok().body == body);
    let named = DriveLedgerRow::get(&server.metadata.read_stale(), &drained).unwrap().unwrap_or_default();
    assert_eq!(named.chunks, 0, "the drained drive's chunks were placed elsewhere");
    server.check_invariants();

    // Without a spare drive the write fails, and its retry succeeds.
    let server = bucket(config).await;
    let (status, _) = put_while_draining(&server, &body).await;
    assert_eq!(status, 503);
    server.http.put("/bucket/k", body.clone()).await.ok();
    assert!(server.http.get("/bucket/k").await.ok().body == body);
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn read_failure_after_first_byte_aborts_connection() {
    let config = GatewayConfig { extent_bytes_max: MIB, ..small_memory() };
    let server = bucket(config).await;
    let body = seeded_bytes(1, (60 * MIB) as usize);
    server.http.put("/bucket/k", body.clone()).await.ok();
    let (request, _) = server.http.request("GET", "/bucket/k").signed();
    let response = server.http.client.request(request.body(http_body_util::Full::default()).unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    server.set_drive_fault(1..=3, DriveFault::Unavailable);
    let mut received = Vec::new();
    let mut incoming = response.into_body();
    let ended = loop {
        match incoming.frame().await {
            None => break "cleanly",
            Some(Err(_)) => break "with an error",
            Some(Ok(frame)) => received.extend_from_slice(&frame.into_data().unwrap()),
        }
    };
    assert_eq!(ended, "with an error");
    assert!(
        received.len() < body.len() && body.starts_with(&received),
        "the received bytes are a strict prefix of the object"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_upload_leaves_nothing() {
    use tokio::io::AsyncWriteExt;
    let config = GatewayConfig { extent_bytes_max: MIB, ..small_memory() };
    let server = bucket(config).await;
    let body = seeded_bytes(1, (80 * MIB) as usize);
    let (request, _) = server.http.request("PUT", "/bucket/k").payload_hash("UNSIGNED-PAYLOAD").signed();
    let request = request.body(()).unwrap();
    let mut head = format!("PUT /bucket/k HTTP/1.1\r\ncontent-length: {}\r\n", body.len());
    for (name, value) in request.headers() {
        head.push_str(&format!("{name}: {}\r\n", value.to_str().unwrap()));
    }
    let mut connection = tokio::net::TcpStream::connect(server.address).await.unwrap();
    connection.write_all(format!("{head}\r\n").as_bytes()).await.unwrap();
    connection.write_all(&body[..(70 * MIB) as usize]).await.unwrap();
    drop(connection);
    server.http.get("/bucket/k").await.assert_error(404, "NoSuchKey");
    // The first page of the object's manifest was committed before the disconnect. Wait until the manifest is queued for removal.
    let abandoned = async {
        while count(&server, Table::Retirement) == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), abandoned).await.unwrap();
    server.http.put("/bucket/k", Bytes::from_static(b"again")).await.ok();
    server.check_invariants();
}

#[tokio::test(flavor = "multi_thread")]
async fn running_requests_finish_when_the_server_stops() {
    let mut server = bucket(small_memory()).await;
    let body = seeded_bytes(1, (20 * MIB) as usize);
    let put = tokio::spawn({
        let (http, body) = (server.http.clone(), body.clone());
        async move { http.put("/bucket/k", body).await }
    });
    tokio::task::yield_now().await;
    let closed_forcibly = server.stop().await;
    assert_eq!(closed_forcibly, 0);
    if let Ok(response) = put.await {
        response.ok();
    }
}
