//! Data loss beyond the parity count. Lost objects must be reported and others unaffected. The redundancy status is
//! compared with a physical audit and with client reads.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Response, S3, Seed, seed};
use serde_json::Value;

use crate::CAIRN;
use crate::workload::BUCKET;

const TIMEOUT: Duration = Duration::from_secs(90);

fn status(server: &Server) -> Value {
    serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap_or_default()
}

fn until(server: &Server, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let started = Instant::now();
    loop {
        let status = status(server);
        if holds(&status) {
            return status;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out after {TIMEOUT:?}: {what}: {status:#}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// The number of missing chunks per stripe, according to a physical audit.
fn missing(server: &Server) -> BTreeMap<String, u64> {
    let (text, _) = server.cli(&["audit", "--physical", "--json"]);
    let report: Value = serde_json::from_str(&text).unwrap();
    let mut stripes = BTreeMap::new();
    for imbalance in report["mismatches"].as_array().unwrap() {
        let chunk = imbalance["subject"].as_str().unwrap().strip_prefix("chunk ").expect("only chunks are missing");
        *stripes.entry(chunk.split('/').next().unwrap().to_owned()).or_default() += 1;
    }
    stripes
}

/// Returns the keys that cannot be read, and verifies the content of the others.
async fn unreadable(s3: &S3, objects: &BTreeMap<String, Bytes>) -> BTreeSet<String> {
    let mut unreadable = BTreeSet::new();
    for (key, body) in objects {
        match s3.get(BUCKET, key).await {
            Response::Received(status, found) if status.is_success() => {
                assert!(found == *body, "{key} has the wrong content")
            }
            Response::Received(status, error_body) => {
                let error_body = String::from_utf8(error_body.to_vec()).unwrap();
                assert!(
                    status.as_u16() == 500 && error_body.contains("InternalError") && error_body.contains("lost"),
                    "{error_body}"
                );
                unreadable.insert(key.clone());
            }
            Response::Unknown(reason) => panic!("{key}: {reason}"),
        }
    }
    unreadable
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_lost_drives_lose_only_affected_objects() {
    let mut generator = Seed::take("degraded objects").generator();
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    // With six-chunk stripes on eight drives, losing three drives destroys some stripes but not all.
    let server = Launch::dev(CAIRN, &dir).args(&["--drives", "8"]).start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    s3.make_bucket("untouched").await.ok();
    s3.put("untouched", "small", Bytes::from_static(b"stored inline")).await.ok();
    let mut objects = BTreeMap::new();
    for number in 0..40 {
        let (key, body) = (format!("object {number}"), seed::bytes(&mut generator, 150_000 + number * 1000));
        s3.put(BUCKET, &key, body.clone()).await.ok();
        objects.insert(key, body);
    }
    let counted = |status: &Value| status["degraded"]["counted_at_index"].is_u64();
    let found = until(&server, "all stripes are healthy", |status| counted(status) && status["data"]["stripes"] == 40);
    assert_eq!(found["degraded"]["total"]["healthy"]["objects"], 41, "{found:#}");
    assert!(found["degraded"]["since_ms"].is_null() && found["data"]["survives_drives"] == 2, "{found:#}");
    assert_eq!(server.cli(&["unreadable"]), ("all objects are readable\n".to_owned(), 0));
    let (launch, _) = server.stop();

    for number in 2..=4 {
        for file in fs::read_dir(dir.join(format!("drive-{number}/chunks"))).unwrap() {
            fs::remove_file(file.unwrap().path()).unwrap();
        }
    }
    let server = launch.start();
    let s3 = server.s3();
    let settled = |status: &Value| {
        let data = &status["data"];
        counted(status)
            && data["stripes_lost"].as_u64() > Some(0)
            && data["stripes_lost"] == data["stripes_degraded"]
            && status["degraded"]["total"]["by_margin"].as_object().is_some_and(serde_json::Map::is_empty)
    };
    let found = until(&server, "all repairable stripes are repaired", settled);
    // Compare the status with the chunks on the drives.
    let missing = missing(&server);
    assert!(missing.values().all(|chunks| *chunks == 3), "{missing:?}");
    assert_eq!(found["data"]["stripes_lost"], missing.len(), "{found:#}");
    assert_eq!(found["data"]["chunks_missing"], 3 * missing.len());
    // Compare with client reads.
    let lost = unreadable(&s3, &objects).await;
    assert!(!lost.is_empty() && lost.len() < objects.len(), "{} of {} objects", lost.len(), objects.len());
    let (total, buckets) = (&found["degraded"]["total"], found["degraded"]["buckets"].as_array().unwrap());
    assert_eq!(
        (&total["lost"]["objects"], &total["healthy"]["objects"]),
        (&lost.len().into(), &(41 - lost.len()).into())
    );
    let bytes: usize = lost.iter().map(|key| objects[key].len()).sum();
    assert_eq!(total["lost"]["bytes"], bytes);
    assert_eq!((buckets.len(), &buckets[0]["name"]), (1, &BUCKET.into()), "{buckets:?}");
    assert!(found["degraded"]["since_ms"].is_u64() && found["fully_redundant"] == false);
    // Compare with `cairn unreadable`.
    let (text, code) = server.cli(&["unreadable", "--json"]);
    let listed: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(listed.iter().all(|found| found["reason"] == "lost" && found["bucket"] == BUCKET), "{text}");
    let listed: BTreeSet<String> = listed.iter().map(|found| found["key"].as_str().unwrap().to_owned()).collect();
    assert_eq!((listed, code), (lost.clone(), 3));
    assert_eq!(server.cli(&["unreadable", "untouched"]).1, 0);
    assert_eq!(server.cli(&["unreadable", "no-such-bucket"]).1, 1);
    let (text, code) = server.cli(&["status"]);
    let versions = if lost.len() == 1 { "version is" } else { "versions are" };
    assert!(code == 3 && text.contains(&format!("{} {versions} lost", lost.len())), "{text}");

    // Writes still work, and deleting the lost objects restores a healthy status.
    s3.put(BUCKET, "new", seed::bytes(&mut generator, 200_000)).await.ok();
    for key in &lost {
        s3.delete(BUCKET, key).await.ok();
        objects.remove(key);
    }
    server.wait_until_redundant(TIMEOUT);
    assert!(unreadable(&s3, &objects).await.is_empty());
    assert_eq!(server.cli(&["unreadable"]).1, 0);
}
