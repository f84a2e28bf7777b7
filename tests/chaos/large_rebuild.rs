//! Rebuilds a disk with chunks of a thousand stripes while clients read, then decodes every object from the
//! rebuilt chunks.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{S3, Seed, seed};
use futures::{StreamExt, stream};
use serde_json::Value;

use crate::workload::BUCKET;
use crate::{CAIRN, destroy};

/// Generous, because the rebuild competes with clients on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(300);

const READERS: usize = 8;

/// Above the inline limit, so that each sequential write gets its own stripe.
const LENGTH_MIN: usize = 66_000;

/// Distinct objects, each a different slice of one random buffer.
struct Objects {
    random: Bytes,
    count: usize,
}

impl Objects {
    fn body(&self, number: usize) -> Bytes {
        let from = number * 16;
        self.random.slice(from..from + LENGTH_MIN + number % 4096)
    }

    async fn verify(&self, s3: &S3, when: &str) {
        let read = async |number: usize| {
            let found = s3.get(BUCKET, &number.to_string()).await.ok();
            assert!(found == self.body(number), "object {number} {when}");
        };
        stream::iter(0..self.count).map(read).buffer_unordered(READERS).collect::<()>().await;
    }
}

fn chunks(server: &Server, disk: &str) -> Option<u64> {
    let status: Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap();
    status["drives"]
        .as_array()?
        .iter()
        .find(|drive| drive["label"].as_str().is_some_and(|path| path.ends_with(disk)))?["chunks"]
        .as_u64()
}

/// Waits, without blocking the task, until data and log are fully redundant.
async fn until_redundant(server: &Server) {
    let started = Instant::now();
    loop {
        let (text, _) = server.cli_async(&["status", "--json"]).await;
        let status: Value = serde_json::from_str(&text).unwrap_or_default();
        if status["fully_redundant"] == true && status["metadata"]["survives_drives"] == 2 {
            return;
        }
        assert!(started.elapsed() < TIMEOUT, "{text}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_rebuild_is_byte_exact() {
    let mut generator = Seed::take("large rebuild").generator();
    // Stay below `MANY_SMALL_STRIPES`, or compaction would merge the stripes as they are written.
    let count = cairn_repair::execute::compact::MANY_SMALL_STRIPES - 24;
    let objects = Objects { random: seed::bytes(&mut generator, count * 16 + 2 * LENGTH_MIN), count };
    let home = tempfile::tempdir().unwrap();
    let state = home.path().join("state");
    let mut disks: Vec<PathBuf> = (1..=6).map(|number| home.path().join(format!("disk-{number}"))).collect();
    let server = Launch::server(CAIRN, &state, &disks).args(&["--form"]).start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    for number in 0..count {
        s3.put(BUCKET, &number.to_string(), objects.body(number)).await.ok();
    }
    assert_eq!(chunks(&server, "disk-3"), Some(count as u64), "each object has a stripe, on all six disks");

    // Remove the disk while the server has its files open.
    destroy(&disks[2]);
    objects.verify(&s3, "while a disk is missing").await;
    while !server.cli(&["status"]).0.contains("[drive-failed]") {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let fresh = home.path().join("disk-7");
    fs::create_dir(&fresh).unwrap();
    let started = Instant::now();
    let rebuilt = async {
        let replace = ["drive", "replace", "disk-3", fresh.to_str().unwrap()];
        let (cli_output, code) = server.cli_async(&replace).await;
        assert_eq!(code, 0, "{cli_output}");
        until_redundant(&server).await;
        started.elapsed()
    };
    let (elapsed, ()) = tokio::join!(rebuilt, objects.verify(&s3, "while it is rebuilt"));
    eprintln!("{count} chunks were rebuilt in {elapsed:?} with {READERS} readers");
    assert_eq!(chunks(&server, "disk-7"), Some(count as u64));
    server.wait_until_closed(&disks[2], TIMEOUT);
    let (audit, code) = server.cli(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
    server.stop();

    // After two more losses, decoding each stripe requires its rebuilt chunk.
    disks[2] = fresh;
    for lost in disks.drain(..2) {
        fs::remove_dir_all(lost).unwrap();
    }
    let server = Launch::server(CAIRN, &state, &disks).start();
    objects.verify(&server.s3(), "decoded from rebuilt chunks").await;
}
