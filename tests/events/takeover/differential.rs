//! Random operations against a MinIO that is killed during them. The seed fixes the operations, but not where a kill interrupts them.

use std::time::Duration;

use bytes::Bytes;
use cairn_harness::{S3, Seed, Server};
use cairn_s3_client::xml::Element;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::Value;
use tokio::sync::mpsc;

use super::content::{LARGE, MULTIPART, SMALL, SSE_S3, upload};
use super::{COPYING, PAUSED, Site, Snapshot, is_finished, migrations, prune, stop};
use crate::eventually;
use crate::migration::{VERSIONING, send};

const BUCKETS: [&str; 3] = ["/unversioned", "/versioned", "/toggled"];
const KEYS: [&str; 6] = ["a", "b.txt", "dir-", "dir/c", "dir/d.txt", "dir/sub/e"];
const KILLS: usize = 4;

/// Runs a random operation, which MinIO may refuse, such as on a missing key. Returns `None` once MinIO is down.
async fn operate(s3: &S3, bucket: &str, random: &mut StdRng) -> Option<hyper::Response<Bytes>> {
    let request = async |method, path: &str, query: &str, body: String| {
        s3.exchange(method, path, query, &[], body.into()).await.ok()
    };
    let key = KEYS.choose(random).unwrap();
    let path = &format!("{bucket}/{key}");
    let number = random.random_range(0..1000);
    match random.random_range(0..12) {
        0 | 1 => request("DELETE", path, "", String::new()).await,
        2 | 3 => {
            let response = request("GET", bucket, "versions=", String::new()).await?;
            let listing = Element::parse(response.body()).unwrap();
            let Some(version) = listing.children.iter().filter(|it| it.text("Key") == Some(key)).cycle().nth(number)
            else {
                return Some(response);
            };
            request("DELETE", path, &format!("versionId={}", version.text("VersionId").unwrap()), String::new()).await
        }
        4 => {
            let tags = format!("<Tagging><TagSet><Tag><Key>n</Key><Value>{number}</Value></Tag></TagSet></Tagging>");
            request("PUT", path, "tagging=", tags).await
        }
        5 => {
            let source = format!("{bucket}/{}", KEYS.choose(random).unwrap());
            let headers = [
                ("x-amz-copy-source", &*source),
                ("x-amz-metadata-directive", "REPLACE"),
                ("x-amz-meta-from", &source),
            ];
            s3.exchange("PUT", path, "", &headers, Bytes::new()).await.ok()
        }
        6 if bucket == "/toggled" => {
            request("PUT", bucket, "versioning=", VERSIONING.replace("Enabled", ["Enabled", "Suspended"][number % 2]))
                .await
        }
        _ => {
            let size = [0, 0, SMALL, SMALL, SMALL, 300_000, LARGE, MULTIPART].choose(random).unwrap() + number;
            upload(s3, path, size, if random.random_bool(0.3) { SSE_S3 } else { &[] }).await
        }
    }
}

/// A kill can leave a version that MinIO lists, although its data is gone. The migration must then name the key, and not finish.
fn assert_only_unserved_keys_failed(server: &Server, bucket: &str, expected: &Snapshot) {
    let (text, _) = server.cli(&["migrate", "report", bucket, "--json"]);
    let report: Value = serde_json::from_str(&text).unwrap();
    let findings = report["findings"].as_array().unwrap();
    assert!(!findings.is_empty(), "{text}");
    for finding in findings {
        let key = finding["key"].as_str().unwrap();
        assert!(expected.has_unserved_version(bucket, key), "MinIO served this key: {finding}");
    }
}

#[tokio::test]
async fn cairn_serves_what_minio_serves_after_random_operations_and_kills() {
    let mut random = Seed::take("takeover").generator();
    let Some(mut site) = Site::for_long_test([&[1][..], &[4], &[4, 4]].choose(&mut random).unwrap()) else { return };
    for bucket in BUCKETS {
        send(&site.minio.s3(), "PUT", bucket, "", "").await;
    }
    send(&site.minio.s3(), "PUT", "/versioned", "versioning=", VERSIONING).await;
    for _ in 0..KILLS {
        let s3 = site.minio.s3();
        let (sender, mut completed) = mpsc::unbounded_channel();
        let client = async |(bucket, seed): (&str, Seed)| {
            let mut random = seed.generator();
            while operate(&s3, bucket, &mut random).await.is_some() {
                sender.send(()).unwrap();
            }
        };
        let clients = BUCKETS.map(|bucket| (bucket, Seed(random.random()))).map(|it| Box::pin(client(it)));
        let kill = async {
            for _ in 0..random.random_range(40..120) {
                tokio::time::timeout(Duration::from_secs(120), completed.recv()).await.unwrap();
            }
            site.minio.kill();
        };
        tokio::join!(futures::future::join_all(clients), kill);
        site.minio.restart();
    }
    // MinIO heals or removes an interrupted write when it is read.
    let s3 = site.minio.s3();
    eventually("MinIO's responses are stable", async || {
        (Snapshot::take(&s3).await == Snapshot::take(&s3).await).then_some(())
    })
    .await;
    let mut expected = site.stop_minio().await;
    expected.exempt_unserved_keys();

    let server = site.cairn(PAUSED).start();
    expected.assert_current(&server, "before the copy").await;
    stop(server);
    let server = site.cairn(COPYING).start();
    let all = migrations(&server, |it| is_finished(it) || it["state"] == "verified").await;
    let unfinished = Vec::from_iter(all.iter().filter(|it| !is_finished(it)).map(|it| it["bucket"].as_str().unwrap()));
    for bucket in &unfinished {
        assert_only_unserved_keys_failed(&server, bucket, &expected);
    }
    if !unfinished.is_empty() {
        return expected.assert_current(&server, "after the copy").await;
    }
    assert!(prune(&server).await.len() <= KILLS * BUCKETS.len(), "only interrupted operations leave files");
    expected.assert_all(&server, "after pruning").await;
}
