//! Changing a bucket's profile: existing objects are re-encoded under load, and new objects use the profile
//! immediately.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::Seed;
use cairn_harness::server::{Launch, Server};
use md5::{Digest, Md5};
use serde_json::Value;

use crate::CAIRN;
use crate::workload::{BUCKET, Model};

/// Time allowed to re-encode a few hundred objects under load.
const TIMEOUT: Duration = Duration::from_secs(120);

async fn json(server: &Server, args: &[&str]) -> Value {
    let (text, code) = server.cli_async(&[args, &["--json"]].concat()).await;
    assert_eq!(code, 0, "{args:?}: {text}");
    serde_json::from_str(&text).unwrap()
}

/// The geometries of an object's stripes. Empty for an inline object.
async fn geometries(server: &Server, key: &str) -> BTreeSet<String> {
    let explained = json(server, &["placement", "explain", &format!("{BUCKET}/{key}")]).await;
    let extents = explained["extents"].as_array().unwrap().iter();
    extents.filter_map(|extent| Some(extent["stripe"]["geometry"].as_str()?.to_owned())).collect()
}

/// Applies a profile and waits until the bucket is re-encoded.
async fn apply(server: &Server, class: &str) -> Duration {
    let (text, code) = server.cli_async(&["profile", "apply", BUCKET, class]).await;
    assert_eq!((text.as_str(), code), ("", 1), "the command requires confirmation");
    let plan = json(server, &["profile", "apply", BUCKET, class, "--yes"]).await;
    assert!(plan["refused"].is_null() && plan["survives"] == 2, "{plan:#}");
    wait_until_reencoded(server, class).await
}

/// Whether the whole bucket has been re-encoded to this class.
async fn is_reencoded(server: &Server, class: &str) -> bool {
    let found = json(server, &["profile", "ls"]).await;
    let of = found["buckets"].as_array().unwrap().iter().find(|of| of["bucket"] == BUCKET);
    of.is_some_and(|of| of["reencoded"] == true && of["class"] == class)
}

async fn wait_until_reencoded(server: &Server, class: &str) -> Duration {
    let started = Instant::now();
    while !is_reencoded(server, class).await {
        assert!(started.elapsed() < TIMEOUT, "the bucket was not re-encoded to {class}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    started.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_is_reencoded_under_load_and_back() {
    if !crate::long() {
        return;
    }
    let mut generator = Seed::take("another profile").generator();
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    let mut model = Model::default();
    model.write(&s3, &mut generator, 6, 60).await;
    server.wait_until_redundant(Duration::from_secs(60));
    json(&server, &["profile", "add", "NARROW", "2+2"]).await;
    assert_ne!(server.cli(&["profile", "apply", BUCKET, "NOWHERE", "--yes"]).1, 0);

    for (class, geometry) in [("NARROW", "2+2"), ("STANDARD", "4+2")] {
        let elapsed = model.with_load(std::slice::from_ref(&s3), &mut generator, apply(&server, class)).await;
        model.verify(&s3).await;
        let mut coded = 0;
        for key in model.keys() {
            let found = geometries(&server, &key).await;
            assert!(found.iter().all(|found| found == geometry), "{key} has {found:?} after {class}");
            coded += found.len();
        }
        assert!(coded > 0, "all objects are inline, so nothing was tested");
        eprintln!("{class}: {coded} objects in stripes, re-encoded in {elapsed:?} under load");
    }
    let report = json(&server, &["audit", "--physical"]).await;
    assert_eq!(report["consistent"], true, "{report:#}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reencoding_waits_for_earlier_multipart_uploads() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    json(&server, &["profile", "add", "NARROW", "2+2"]).await;
    let (path, part) = (format!("/{BUCKET}/late"), Bytes::from(vec![7; 300_000]));
    let created = s3.request("POST", &path, "uploads=", &[], Bytes::new()).await.ok();
    let created = String::from_utf8(created.to_vec()).unwrap();
    let (_, rest) = created.split_once("<UploadId>").unwrap();
    let (upload, _) = rest.split_once("</UploadId>").unwrap();
    s3.request("PUT", &path, &format!("partNumber=1&uploadId={upload}"), &[], part.clone()).await.ok();

    json(&server, &["profile", "apply", BUCKET, "NARROW", "--yes"]).await;
    // While the upload is unfinished, the re-encoding job must report that it waits for that upload.
    let started = Instant::now();
    loop {
        let status: Value = serde_json::from_str(&server.cli_async(&["status", "--json"]).await.0).unwrap();
        let jobs = status["repair"]["jobs"].as_array().unwrap();
        let waits =
            |job: &Value| job["blocked_by"].as_str().is_some_and(|reason| reason.contains("uploads that began before"));
        if jobs.iter().any(|job| job["kind"] == "profile" && waits(job)) {
            break;
        }
        assert!(started.elapsed() < TIMEOUT, "{jobs:#?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(!is_reencoded(&server, "NARROW").await, "the open upload still has the old profile");

    let etag = hex::encode(Md5::digest(&part));
    let listed = format!("<Part><PartNumber>1</PartNumber><ETag>\"{etag}\"</ETag></Part>");
    let document = format!("<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>");
    s3.request("POST", &path, &format!("uploadId={upload}"), &[], document.into()).await.ok();
    wait_until_reencoded(&server, "NARROW").await;
    assert_eq!(geometries(&server, "late").await, ["2+2".to_owned()].into());
    assert_eq!(s3.get(BUCKET, "late").await.ok(), part);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_objects_use_the_bucket_profile() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    json(&server, &["profile", "add", "MIRRORS", "1+3"]).await;
    for (class, geometry) in [("MIRRORS", "1+3"), ("STANDARD", "4+2")] {
        let plan = json(&server, &["profile", "apply", BUCKET, class, "--yes"]).await;
        assert_eq!(plan["lowers_redundancy"], class == "STANDARD", "{plan:#}");
        for length in [200_000, 3 << 20] {
            let key = format!("{class}-{length}");
            s3.put(BUCKET, &key, Bytes::from(vec![7; length])).await.ok();
            assert_eq!(geometries(&server, &key).await, [geometry.to_owned()].into(), "{key}");
            assert_eq!(s3.get(BUCKET, &key).await.ok().len(), length);
        }
    }
    // Lowering the fault tolerance requires confirmation.
    assert_ne!(server.cli(&["profile", "set-default", "5+1"]).1, 0);
    let found = json(&server, &["profile", "ls"]).await;
    assert_eq!(found["profiles"][0]["geometry"], "4+2", "{found:#}");
    json(&server, &["profile", "set-default", "3+2", "--yes"]).await;
    s3.put(BUCKET, "after", Bytes::from(vec![7; 200_000])).await.ok();
    assert_eq!(geometries(&server, "after").await, ["3+2".to_owned()].into());
}
