//! Buckets with compression: clients see no difference, and the stored bytes shrink.

use bytes::Bytes;
use cairn_core::BucketName;
use cairn_core::frames::FRAME_BYTES;
use cairn_core::units::MIB;
use cairn_metadata::query;
use cairn_state_machine::rows::config::{BucketCompression, BucketConfig};
use cairn_state_machine::rows::extent::CompressionLedgerRow;
use cairn_state_machine::{Operation, Outcome, Row};
use cairn_test_support::memory_drives::{DriveFault, seeded_bytes};
use md5::{Digest, Md5};

use crate::encryption::{PLAIN, SSE_C, SSE_S3, SseHeaders, read_headers, server, with_sse};
use crate::support::Server;

const FRAME: usize = FRAME_BYTES as usize;

/// Compresses to about half.
fn text(seed: u64, length: usize) -> Bytes {
    seeded_bytes(seed, length).iter().map(|byte| b'a' + byte % 16).collect()
}

async fn compress(server: &Server, includes_encrypted: bool) {
    let name = BucketName::new("bucket").unwrap();
    let (id, _) = query::bucket_by_name(&server.metadata.read_stale(), &name).unwrap().unwrap();
    let config = BucketConfig::Compression(BucketCompression { includes_encrypted });
    assert_eq!(
        server.metadata.propose(vec![Operation::PutBucketConfig { id, config }]).await.unwrap(),
        [Outcome::Done]
    );
}

fn ledger(server: &Server) -> CompressionLedgerRow {
    CompressionLedgerRow::get(&server.metadata.read_stale(), &()).unwrap().unwrap_or_default()
}

/// Reads the object whole, and in ranges around the boundaries of frames and extents.
async fn assert_reads(server: &Server, path: &str, sse: SseHeaders, data: &Bytes) {
    let get = || with_sse(server.http.request("GET", path), read_headers(sse));
    assert!(get().send().await.ok().body == data, "{path}");
    let starts =
        [0, 1, FRAME - 1, FRAME, 4 * FRAME - 9, data.len() - 1].into_iter().filter(|start| *start < data.len());
    for (start, length) in starts.flat_map(|start| [1, 60_000, FRAME - 7, 5 * FRAME].map(|length| (start, length))) {
        let end = data.len().min(start + length);
        let response = get().header("range", &format!("bytes={start}-{}", end - 1)).send().await;
        assert!(response.body == data[start..end], "{path}: {start} to {end}");
    }
}

#[tokio::test]
async fn compressed_objects_read_back_in_any_range_also_without_two_drives() {
    let server = server().await;
    compress(&server, true).await;
    let mixed = [text(3, MIB as usize), seeded_bytes(3, MIB as usize), text(4, 300_000)].concat().into();
    let bodies = [text(1, 5000), vec![0; 900_000].into(), text(2, 3 * FRAME + 1), mixed];
    let mut objects = Vec::new();
    for (number, (sse, data)) in
        [PLAIN, SSE_C].into_iter().flat_map(|sse| bodies.iter().map(move |it| (sse, it))).enumerate()
    {
        let (path, before) = (format!("/bucket/{number}"), ledger(&server));
        let response = with_sse(server.http.request("PUT", &path), sse).body(data.clone()).send().await.ok();
        assert!(sse == SSE_C || response.header("etag").contains(&hex::encode(Md5::digest(data))));
        assert!(ledger(&server).logical_bytes > before.logical_bytes, "{path} is compressed");
        assert_reads(&server, &path, sse, data).await;
        objects.push((path, sse, data));
    }
    server.check_invariants();
    server.set_drive_fault([1, 4], DriveFault::Unavailable);
    for (path, sse, data) in &objects {
        assert_reads(&server, path, sse, data).await;
        server.http.delete(path).await.ok();
    }
    assert_eq!(ledger(&server), CompressionLedgerRow::default());
}

#[tokio::test]
async fn encrypted_objects_are_compressed_only_on_request() {
    let server = server().await;
    for includes_encrypted in [false, true] {
        compress(&server, includes_encrypted).await;
        for length in [100_000, 2_000_000] {
            with_sse(server.http.request("PUT", "/bucket/k"), SSE_S3).body(text(1, length)).send().await.ok();
            assert_eq!(ledger(&server).logical_bytes, if includes_encrypted { length as u64 } else { 0 });
        }
    }
}

#[tokio::test]
async fn part_copy_shares_compressed_extents_from_within_a_frame() {
    let server = server().await;
    compress(&server, false).await;
    let data = text(1, 3 * MIB as usize);
    server.http.put("/bucket/source", data.clone()).await.ok();
    let before = ledger(&server);
    let upload = server.http.request("POST", "/bucket/copy?uploads").send().await.ok().xml("UploadId").unwrap();
    let part = server.http.request("PUT", &format!("/bucket/copy?partNumber=1&uploadId={upload}"));
    let part =
        part.header("x-amz-copy-source", "bucket/source").header("x-amz-copy-source-range", "bytes=1001-3100000");
    let etag = part.send().await.ok().xml("ETag").unwrap();
    let parts = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    );
    server.http.request("POST", &format!("/bucket/copy?uploadId={upload}")).body(parts).send().await.ok();
    server.http.delete("/bucket/source").await.ok();
    assert_eq!(ledger(&server), before);
    assert_reads(&server, "/bucket/copy", PLAIN, &data.slice(1001..=3_100_000)).await;
    server.check_invariants();
}

#[tokio::test]
async fn one_byte_reads_one_frame() {
    let server = server().await;
    compress(&server, false).await;
    server.http.put("/bucket/k", text(1, 2 * MIB as usize)).await.ok();
    server.http.request("GET", "/bucket/k").header("range", "bytes=600000-600000").send().await;
    let read: u64 = server.drives.each.iter().map(|drive| drive.take_reads().1).sum();
    assert!((1..FRAME as u64).contains(&read), "{read}");
}
