//! A drive that says it has stored what it has not: what is rebuilt or packed onto it does not read back, and goes elsewhere.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::server::Launch;
use cairn_harness::{S3, Seed, seed};
use serde_json::Value;

use crate::CAIRN;
use crate::workload::BUCKET;

/// How long it may take until all is well.
const PATIENCE: Duration = Duration::from_secs(90);

/// So many that the drive is chosen for some of what is rebuilt.
const OBJECTS: usize = 200;

/// So many small ones that they fill a stripe, and so small that each stands in the metadata until then.
const SMALL_OBJECTS: usize = 150;
const SMALL_BYTES: usize = 60_000;

async fn verify(s3: &S3, objects: &BTreeMap<String, Bytes>) {
    for (key, body) in objects {
        assert!(s3.get(BUCKET, key).await.ok() == *body, "{key} does not read as it was written");
    }
}

/// Somebody has asked the drive for what it was to have, and says so.
fn must_be_found_out(repair: &Value) {
    let found_out = repair["last_failure"].as_str().is_some_and(|why| why.contains("does not read back"));
    assert!(found_out && repair["failures"].as_u64() > Some(0), "{repair:#}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_that_is_rebuilt_is_left_to_a_drive_that_lies() {
    let mut generator = Seed::take("a drive that lies").generator();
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
    server.wait_until_redundant(PATIENCE);
    // Nothing is to be rebuilt before the drive begins to lie.
    assert_eq!(server.ask(&["repair", "pause"]).1, 0);
    server.stop();
    fs::remove_dir_all(dir.join("drive-3")).unwrap();

    let server = launch.clone().args(&["--lose-writes-on", "drive-8"]).start();
    assert_eq!(server.ask(&["repair", "resume"]).1, 0);
    server.wait_until_redundant(PATIENCE);
    let status: Value = serde_json::from_str(&server.ask(&["status", "--json"]).0).unwrap();
    must_be_found_out(&status["repair"]);
    verify(&server.s3(), &objects).await;
    let (audit, code) = server.ask(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
    server.stop();

    // What it had before it still has, and nothing that was lost is missed.
    let server = launch.start();
    server.wait_until_redundant(PATIENCE);
    verify(&server.s3(), &objects).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_that_is_packed_is_left_to_a_drive_that_lies() {
    let mut generator = Seed::take("packing onto a drive that lies").generator();
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, &home.path().join("data"));
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    server.stop();

    // One of six, and 4+2 takes them all: no stripe is made without asking it.
    let server = launch.clone().args(&["--lose-writes-on", "drive-6"]).start();
    let s3 = server.s3();
    let mut objects = BTreeMap::new();
    for number in 0..SMALL_OBJECTS {
        let (key, body) = (number.to_string(), seed::bytes(&mut generator, SMALL_BYTES));
        s3.put(BUCKET, &key, body.clone()).await.ok();
        objects.insert(key, body);
    }
    let began = Instant::now();
    loop {
        let status: Value = serde_json::from_str(&server.ask(&["status", "--json"]).0).unwrap_or_default();
        if status["repair"]["objects_packed"].as_u64() > Some(0) {
            must_be_found_out(&status["repair"]);
            break;
        }
        assert!(began.elapsed() < PATIENCE, "nothing is packed: {status:#}");
        std::thread::sleep(Duration::from_millis(200));
    }
    // What had been left to it could go nowhere else, and would be missed for as long as it lies.
    server.wait_until_redundant(PATIENCE);
    verify(&s3, &objects).await;
    let (audit, code) = server.ask(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
}
