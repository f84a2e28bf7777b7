//! Kill -9 of a server whose small objects stand in the metadata and move into stripes, over and over, in the middle of both.
//!
//! ```text
//! small PUTs --> here, in the metadata --(a stripe's worth)--> written as chunks --> committed
//!                killed after any time                         killed when drives have just been written to
//! ```
//! The writers are so few, and what they write is so small, that no flush of theirs is worth a stripe: chunks are written by packing
//! alone. So a change of a drive's chunks says that it has begun, and chunks that no row names say afterwards that it was cut off.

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

/// A flush holds one object of each writer at most, which is less than the 64 KiB that are worth a stripe.
const WRITERS: usize = 3;
const OBJECT_BYTES: Range<usize> = 8_000..21_000;

/// How many read back at once.
const READERS: usize = 8;

/// As many bytes in the metadata are packed.
const STRIPE_BYTES: u64 = 8 << 20;

/// How long packing may take to begin, and to end.
const PATIENCE: Duration = Duration::from_secs(90);

/// One object, and whether the server said that it is stored.
#[derive(Debug)]
struct Written {
    key: String,
    hash: blake3::Hash,
    acknowledged: bool,
}

/// Writes objects that nobody has written before, until the server stops answering or each writer has put so many.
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
                acknowledged = s3.put(BUCKET, &key, body).await.happened();
                written.push(Written { key, hash, acknowledged });
            }
            written
        }
    });
    join_all(writers).await.into_iter().flatten().collect()
}

/// What was acknowledged is there. What was not is there whole, or not at all.
async fn verify(s3: &S3, written: &[Written]) {
    let readers = written.chunks(written.len().div_ceil(READERS).max(1)).map(|some| async move {
        for Written { key, hash, acknowledged } in some {
            let answer = s3.get(BUCKET, key).await;
            match answer.status() {
                Some(200) => assert!(blake3::hash(&answer.ok()) == *hash, "{key} has other bytes"),
                Some(404) => assert!(!acknowledged, "{key} was acknowledged and is gone"),
                status => panic!("{key}: {status:?}"),
            }
        }
    });
    join_all(readers).await;
}

/// When a chunk was written last to a drive below this directory.
fn last_written(dir: &Path) -> Option<SystemTime> {
    let drives = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path().join("chunks"));
    let modified = |path: &Path| fs::metadata(path).ok()?.modified().ok();
    let newest = |chunks: fs::ReadDir| chunks.filter_map(|entry| modified(&entry.ok()?.path())).max();
    drives.filter_map(|chunks| newest(fs::read_dir(chunks).ok()?)).max()
}

/// Returns when one is written next.
async fn packing_begins(dir: &Path) {
    let (began, before) = (Instant::now(), last_written(dir));
    while last_written(dir) == before {
        assert!(began.elapsed() < PATIENCE, "nothing is packed");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Ends the server after so long; where it is to be packing, after that has begun.
async fn kill(server: Server, packing: bool, after: Duration) -> Launch {
    if packing {
        packing_begins(server.dir()).await;
    }
    tokio::time::sleep(after).await;
    server.kill()
}

/// What an audit finds once everything is packed that fills a stripe. Then no chunk is on its way.
fn audit_at_rest(ask: impl Fn(&[&str]) -> (String, i32)) -> Value {
    let began = Instant::now();
    loop {
        let (text, code) = ask(&["audit", "--physical", "--json"]);
        let report: Value = serde_json::from_str(&text).unwrap_or_default();
        if code == 0 && report["bytes_in_metadata"].as_u64().is_some_and(|bytes| bytes < STRIPE_BYTES) {
            return report;
        }
        assert!(began.elapsed() < PATIENCE, "it does not balance, or does not come to rest: {text}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Chunks that no stripe names. Nothing is deleted here, so each is of packing that was cut off.
fn strays(report: &Value) -> u64 {
    let of = |drive: &Value, what: &str| drive["inventory"][what].as_u64().unwrap();
    report["drives"].as_array().unwrap().iter().map(|drive| of(drive, "garbage") + of(drive, "unreferenced")).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_objects_survive_kill_9_before_and_while_they_are_packed() {
    let rounds = if long() { 100 } else { 10 };
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("kill -9 of packing").generator();
    let mut server = Launch::dev(CAIRN, &home.path().join("data")).start();
    server.s3().make_bucket(BUCKET).await.ok();
    let (mut everything, mut found) = (Vec::new(), audit_at_rest(|args| server.ask(args)));
    let (mut round, mut here, mut packing) = (0, 0, 0);
    // A kill may come a moment before the first chunk is there, or after the commit: then there are more rounds.
    while round < rounds || (packing == 0 && round < 6 * rounds) {
        let meant = round % 2 == 1;
        let after = Duration::from_millis(generator.random_range(0..if meant { 25 } else { 400 }));
        let s3 = server.s3();
        let killer = tokio::spawn(kill(server, meant, after));
        let written = write(&s3, &mut generator, round, usize::MAX).await;
        server = killer.await.unwrap().start();
        verify(&server.s3(), &written).await;
        let before = strays(&found);
        found = audit_at_rest(|args| server.ask(args));
        here += usize::from(found["bytes_in_metadata"].as_u64() > Some(0));
        packing += usize::from(strays(&found) > before);
        everything.extend(written);
        round += 1;
    }
    eprintln!("{round} kills: {here} left objects in the metadata, {packing} cut packing off");
    assert!(here > 0 && packing > 0, "both were to be met in {round} rounds: {here} and {packing}");
    assert!(found["stripes"].as_u64() > Some(0), "something was packed to the end, too: {found}");
    verify(&server.s3(), &everything).await;
    server.wait_until_redundant(PATIENCE);
}

/// The index of the oldest entry that a node's log has.
fn log_begins(cluster: &Cluster, node: &Node) -> Option<u64> {
    let (lines, _) = cluster.ask_node(node, &["log", "tail", "--from", "0", "--json"]);
    lines.lines().find_map(|line| serde_json::from_str::<Value>(line).ok()?["index"].as_u64())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_objects_are_packed_across_a_change_of_leader_and_reach_the_old_one_by_a_snapshot() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("packing in a cluster").generator();
    let mut cluster = Cluster::of(Launch::dev(CAIRN, &home.path().join("data")).args(&["--log-retention-mib", "0"]), 3);
    cluster.wait_until("three voters", PATIENCE, |status| status["metadata"]["voters"] == 3);
    let leader = cluster.leader();
    let others: Vec<Node> = cluster.nodes().into_iter().filter(|node| *node != leader).collect();
    let (s3, dir) = (cluster.s3(&others[0]), cluster.dir(&others[0]));
    s3.make_bucket(BUCKET).await.ok();

    let (mut written, mut rounds, killed) = (Vec::new(), 0.., Cell::new(false));
    let mut write_until = async |done: &dyn Fn() -> bool| {
        let began = Instant::now();
        while !done() {
            assert!(began.elapsed() < 2 * PATIENCE, "it does not come to that");
            written.extend(write(&s3, &mut generator, rounds.next().unwrap(), 50).await);
        }
    };
    let killer = async {
        packing_begins(&dir).await;
        cluster.kill(&leader);
        killed.set(true);
    };
    tokio::join!(killer, async { write_until(&|| killed.get()).await });

    // Until no log has what it would need to catch up.
    let applied = |status: &Value| status["metadata"]["applied_index"].as_u64();
    let left_at = Cell::new(None);
    cluster.wait_until("another leader", PATIENCE, |status| {
        left_at.set(applied(status));
        status["metadata"]["leader"].as_str().is_some_and(|now| now != leader.id)
    });
    let beyond = left_at.get().unwrap() + 100;
    write_until(&|| others.iter().all(|node| log_begins(&cluster, node) > Some(beyond))).await;
    cluster.wait_until("packed without it", PATIENCE, |status| {
        status["stored"]["bytes_in_metadata"].as_u64().is_some_and(|bytes| bytes < STRIPE_BYTES)
    });
    cluster.restart(&leader);
    let found = audit_at_rest(|args| cluster.ask(args));
    assert!(found["stripes"].as_u64() > Some(0), "{found}");
    for node in cluster.nodes() {
        verify(&cluster.s3(&node), &written).await;
    }
    assert!(cluster.stop().success());
}
