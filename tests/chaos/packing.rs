//! Repeated SIGKILL while small objects are stored inline and while they are moved into stripes.
//!
//! ```text
//! small PUTs --> inline in the metadata --(a stripe's worth)--> written as chunks --> committed
//!                killed at a random time                        killed just after a chunk write
//! ```
//!
//! The writes are too few and too small for a batch to get its own stripe, so only packing writes chunks. A modified
//! chunk file therefore shows that packing has started, and unreferenced chunks show that it was interrupted.

use std::cell::Cell;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use cairn_harness::cluster::Node;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Cluster, S3, Seed, seed};
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use crate::workload::BUCKET;
use crate::{CAIRN, long};

/// A batch holds at most one object per writer, so with three writers it stays below the 64 KiB that would get a stripe.
const WRITERS: usize = 3;
const OBJECT_BYTES: Range<usize> = 8_000..21_000;

const READERS: usize = 8;

/// Packing starts at this many inline bytes.
const STRIPE_BYTES: u64 = 8 << 20;

const TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug)]
struct Written {
    key: String,
    hash: blake3::Hash,
    acknowledged: bool,
}

/// Writes new objects until the server fails or each writer has written `most`.
async fn write(s3: &S3, generator: &mut StdRng, round: usize, most: usize) -> Vec<Written> {
    let writers = (0..WRITERS).map(|writer| {
        let mut own = StdRng::seed_from_u64(generator.random());
        async move {
            let (mut written, mut acknowledged) = (Vec::new(), true);
            while acknowledged && written.len() < most {
                let key = format!("{round}/{writer}/{}", written.len());
                let length = own.random_range(OBJECT_BYTES);
                let body = seed::bytes(&mut own, length);
                let hash = blake3::hash(&body);
                acknowledged = s3.put(BUCKET, &key, body).await.is_success();
                written.push(Written { key, hash, acknowledged });
            }
            written
        }
    });
    join_all(writers).await.into_iter().flatten().collect()
}

/// Acknowledged objects must exist. Others must be complete or absent.
async fn verify(s3: &S3, written: &[Written]) {
    let readers = written.chunks(written.len().div_ceil(READERS).max(1)).map(|some| async move {
        for Written { key, hash, acknowledged } in some {
            let response = s3.get(BUCKET, key).await;
            match response.status() {
                Some(200) => assert!(blake3::hash(&response.ok()) == *hash, "{key} has the wrong content"),
                Some(404) => assert!(!acknowledged, "{key} was acknowledged and is gone"),
                status => panic!("{key}: {status:?}"),
            }
        }
    });
    join_all(readers).await;
}

/// The latest modification time of any chunk file below `dir`.
fn last_written(dir: &Path) -> Option<SystemTime> {
    let drives = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path().join("chunks"));
    let modified = |path: &Path| fs::metadata(path).ok()?.modified().ok();
    let newest = |chunks: fs::ReadDir| chunks.filter_map(|entry| modified(&entry.ok()?.path())).max();
    drives.filter_map(|chunks| newest(fs::read_dir(chunks).ok()?)).max()
}

/// Waits for the next chunk write.
async fn packing_begins(dir: &Path) {
    let (started, before) = (Instant::now(), last_written(dir));
    while last_written(dir) == before {
        assert!(started.elapsed() < TIMEOUT, "nothing is packed");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Kills the server after a delay. If `packing` is set, the delay starts when packing does.
async fn kill(server: Server, packing: bool, after: Duration) -> Launch {
    if packing {
        packing_begins(server.dir()).await;
    }
    tokio::time::sleep(after).await;
    server.kill()
}

/// Waits until too few inline bytes remain to fill a stripe, so that packing is idle, and returns the audit report.
fn audit_when_idle(cli: impl Fn(&[&str]) -> (String, i32)) -> Value {
    let started = Instant::now();
    loop {
        let (text, code) = cli(&["audit", "--physical", "--json"]);
        let report: Value = serde_json::from_str(&text).unwrap_or_default();
        if code == 0 && report["bytes_in_metadata"].as_u64().is_some_and(|bytes| bytes < STRIPE_BYTES) {
            return report;
        }
        assert!(started.elapsed() < TIMEOUT, "the audit fails or packing does not finish: {text}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Counts unreferenced chunks. The test deletes nothing, so they come from interrupted packing.
fn unreferenced_chunks(report: &Value) -> u64 {
    let of = |drive: &Value, what: &str| drive["inventory"][what].as_u64().unwrap();
    report["drives"].as_array().unwrap().iter().map(|drive| of(drive, "garbage") + of(drive, "unreferenced")).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_objects_survive_kill_9_during_packing() {
    let rounds = if long() { 100 } else { 4 };
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("kill -9 of packing").generator();
    let mut server = Launch::dev(CAIRN, &home.path().join("data")).start();
    server.s3().make_bucket(BUCKET).await.ok();
    let (mut everything, mut found) = (Vec::new(), audit_when_idle(|args| server.cli(args)));
    let (mut round, mut inline, mut packing) = (0, 0, 0);
    // A kill can land before the first chunk write or after the commit. Add rounds until one interrupts packing.
    while round < rounds || (packing == 0 && round < rounds + 50) {
        let during_packing = round % 2 == 1;
        let after = Duration::from_millis(generator.random_range(0..if during_packing { 25 } else { 400 }));
        let s3 = server.s3();
        let killer = tokio::spawn(kill(server, during_packing, after));
        let written = write(&s3, &mut generator, round, usize::MAX).await;
        server = killer.await.unwrap().start();
        verify(&server.s3(), &written).await;
        let before = unreferenced_chunks(&found);
        found = audit_when_idle(|args| server.cli(args));
        inline += usize::from(found["bytes_in_metadata"].as_u64() > Some(0));
        packing += usize::from(unreferenced_chunks(&found) > before);
        everything.extend(written);
        round += 1;
    }
    eprintln!("{round} kills: {inline} left inline objects, {packing} interrupted packing");
    assert!(inline > 0 && packing > 0, "both cases must occur in {round} rounds: {inline} and {packing}");
    assert!(found["stripes"].as_u64() > Some(0), "some packing must have completed: {found}");
    verify(&server.s3(), &everything).await;
    server.wait_until_redundant(TIMEOUT);
}

/// The first index that a node retains, or `None` if it has purged nothing. The changes that the command prints do not show this,
/// because they include older ones from the audit trail.
fn first_log_index(cluster: &Cluster, node: &Node) -> Option<u64> {
    let (text, _) = cluster.cli_on(node, &["log", "tail", "--from", "1"]);
    let (_, rest) = text.split_once("the log starts at index ")?;
    rest.split_once(';')?.0.parse().ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn packing_survives_leader_change_and_snapshot_catch_up() {
    if !long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("packing in a cluster").generator();
    let mut cluster =
        Cluster::from_launch(Launch::dev(CAIRN, &home.path().join("data")).args(&["--log-retention-mib", "0"]), 3);
    cluster.wait_until("three voters", TIMEOUT, |status| status["metadata"]["voters"] == 3);
    let leader = cluster.leader();
    let others: Vec<Node> = cluster.nodes().into_iter().filter(|node| *node != leader).collect();
    let (s3, dir) = (cluster.s3(&others[0]), cluster.dir(&others[0]));
    s3.make_bucket(BUCKET).await.ok();

    let (mut written, mut rounds, killed) = (Vec::new(), 0.., Cell::new(false));
    let mut write_until = async |done: &dyn Fn() -> bool| {
        let started = Instant::now();
        while !done() {
            assert!(started.elapsed() < 2 * TIMEOUT, "the condition was not reached");
            written.extend(write(&s3, &mut generator, rounds.next().unwrap(), 50).await);
        }
    };
    let killer = async {
        packing_begins(&dir).await;
        cluster.kill(&leader);
        killed.set(true);
    };
    tokio::join!(killer, async { write_until(&|| killed.get()).await });

    // Write until the logs are truncated past the old leader's position, so that it needs a snapshot.
    let applied = |status: &Value| status["metadata"]["applied_index"].as_u64();
    let left_at = Cell::new(None);
    cluster.wait_until("another leader", TIMEOUT, |status| {
        left_at.set(applied(status));
        status["metadata"]["leader"].as_str().is_some_and(|now| now != leader.id)
    });
    let beyond = left_at.get().unwrap() + 100;
    write_until(&|| others.iter().all(|node| first_log_index(&cluster, node) > Some(beyond))).await;
    cluster.wait_until("packed without the old leader", TIMEOUT, |status| {
        status["stored"]["bytes_in_metadata"].as_u64().is_some_and(|bytes| bytes < STRIPE_BYTES)
    });
    cluster.restart(&leader);
    let found = audit_when_idle(|args| cluster.cli(args));
    assert!(found["stripes"].as_u64() > Some(0), "{found}");
    for node in cluster.nodes() {
        verify(&cluster.s3(&node), &written).await;
    }
    assert!(cluster.stop().success());
}
