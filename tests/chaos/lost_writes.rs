//! A drive that acknowledges writes but loses them. Rebuilding and packing must detect this by reading back, and use
//! another drive.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::server::Launch;
use cairn_harness::{S3, Seed, seed};
use serde_json::Value;

use crate::CAIRN;
use crate::workload::BUCKET;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Enough that the faulty drive is chosen for some rebuilds.
const OBJECTS: usize = 200;

/// Each object is small enough to be stored inline, and together they fill a stripe.
const SMALL_OBJECTS: usize = 150;
const SMALL_BYTES: usize = 60_000;

async fn verify(s3: &S3, objects: &BTreeMap<String, Bytes>) {
    for (key, body) in objects {
        assert!(s3.get(BUCKET, key).await.ok() == *body, "{key} has the wrong content");
    }
}

/// Checks that repair reported a failed read-back.
fn assert_lost_write_detected(repair: &Value) {
    let detected = repair["last_failure"].as_str().is_some_and(|reason| reason.contains("does not read back"));
    assert!(detected && repair["failures"].as_u64() > Some(0), "{repair:#}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuild_detects_lost_writes() {
    let mut generator = Seed::take("drive that loses writes").generator();
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let launch = Launch::dev(CAIRN, &dir).args(&["--drives", "8"]);
    let server = launch.start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    let mut objects = BTreeMap::new();
    for number in 0..OBJECTS {
        let (key, body) = (number.to_string(), seed::bytes(&mut generator, 100_000));
        s3.put(BUCKET, &key, body.clone()).await.ok();
        objects.insert(key, body);
    }
    server.wait_until_redundant(TIMEOUT);
    // Prevent rebuilds until the fault is enabled.
    assert_eq!(server.cli(&["repair", "pause"]).1, 0);
    server.stop();
    fs::remove_dir_all(dir.join("drive-3")).unwrap();

    let server = launch.clone().args(&["--lose-writes-on", "drive-8"]).start();
    assert_eq!(server.cli(&["repair", "resume"]).1, 0);
    server.wait_until_redundant(TIMEOUT);
    let status: Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap();
    assert_lost_write_detected(&status["repair"]);
    verify(&server.s3(), &objects).await;
    let (audit, code) = server.cli(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
    server.stop();

    // The drive's earlier chunks are intact, and none of the lost writes is referenced.
    let server = launch.start();
    server.wait_until_redundant(TIMEOUT);
    verify(&server.s3(), &objects).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn packing_detects_lost_writes() {
    let mut generator = Seed::take("packing onto a drive that loses writes").generator();
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, &home.path().join("data"));
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    server.stop();

    // 4+2 uses all six drives, so every stripe involves the faulty one.
    let server = launch.clone().args(&["--lose-writes-on", "drive-6"]).start();
    let s3 = server.s3();
    let mut objects = BTreeMap::new();
    for number in 0..SMALL_OBJECTS {
        let (key, body) = (number.to_string(), seed::bytes(&mut generator, SMALL_BYTES));
        s3.put(BUCKET, &key, body.clone()).await.ok();
        objects.insert(key, body);
    }
    let started = Instant::now();
    loop {
        let status: Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap_or_default();
        if status["repair"]["objects_packed"].as_u64() > Some(0) {
            assert_lost_write_detected(&status["repair"]);
            break;
        }
        assert!(started.elapsed() < TIMEOUT, "nothing is packed: {status:#}");
        std::thread::sleep(Duration::from_millis(200));
    }
    // The stripe must avoid the faulty drive. A chunk there would stay missing, as no other drive is free for a rebuild.
    server.wait_until_redundant(TIMEOUT);
    verify(&s3, &objects).await;
    let (audit, code) = server.cli(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
}
