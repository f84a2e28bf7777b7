//! Commit latency and throughput on real files, for one voter with its log in three directories, compared with the raw
//! device.
//!
//! ```text
//! cargo measure -p cairn-metadata --bench commit            in the system's temporary directory
//! CAIRN_BENCH_DIR=/mnt/disk cargo measure ...               in another directory
//! ```

mod node;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_core::{BucketId, ExtentId};
use cairn_metadata::{Client, MetadataNode};
use cairn_oplog::LogRecord;
use cairn_state_machine::Outcome;
use cairn_state_machine::batch::STATE_MACHINE_VERSION;
use cairn_state_machine::operation::{NewExtent, NewPlace};
use cairn_state_machine::rows::session::SessionKind;
use node::COPIES;

/// The inline bytes of each commit. 4,096 is a lone small object, which is committed inline. 64 stands for an object under load,
/// whose data goes into a stripe, so that its commit carries only a reference.
const OBJECT_BYTES: [usize; 2] = [4096, 64];
const ROUND_DURATION: Duration = Duration::from_secs(3);

fn main() {
    let parent = std::env::var_os("CAIRN_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let dir = tempfile::Builder::new().prefix("cairn-commit").tempdir_in(parent).expect("create a temporary directory");
    println!("{}: state machine {STATE_MACHINE_VERSION}, {COPIES} directories", dir.path().display());
    measure_device(dir.path());
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("threads");
    runtime.block_on(measure(dir.path()));
}

/// Measures an 8 KiB write plus fdatasync, the lower bound for a commit.
fn measure_device(dir: &Path) {
    let file = File::create(dir.join("bare")).expect("a file");
    file.set_len(64 << 20).expect("preallocate the file");
    file.sync_all().expect("a sync");
    let mut times = Vec::new();
    for n in 0..400 {
        let started = Instant::now();
        file.write_all_at(&[7; 8192], n * 8192).expect("a write");
        file.sync_data().expect("a sync");
        times.push(started.elapsed());
    }
    report("raw write and fdatasync of 8 KiB", &mut times);
}

async fn measure(dir: &Path) {
    for bytes in OBJECT_BYTES {
        // Use a fresh log for each size, so that neither pays for compacting the other's rows.
        measure_objects(&dir.join(bytes.to_string()), bytes).await;
    }
}

async fn measure_objects(dir: &Path, bytes: usize) {
    println!("objects of {bytes} bytes in the commit");
    let (node, log) = node::start(dir, node::MEMTABLE_BYTES, node::COPIES).await;
    let client = node.client(SessionKind::Gateway).await.expect("a session");
    let bucket = node::bucket(&client, "bench").await;

    // Alternate a bare log append with a full commit, so that both see the same noise. The dummy record would break a restart,
    // but this log is never reopened.
    let (mut log_only, mut commits) = (Vec::new(), Vec::new());
    for n in 0..500 {
        let started = Instant::now();
        let record = LogRecord::Committed { payload: vec![7; bytes + 300].into() };
        log.append(vec![record]).expect("the log is running").await.expect("a group");
        log_only.push(started.elapsed());
        let started = Instant::now();
        put(&client, bucket, &format!("lone/{n}"), bytes).await;
        commits.push(started.elapsed());
    }
    report("log append of the same size", &mut log_only);
    report("a single PUT", &mut commits);
    for clients in [1, 8, 64, 512] {
        measure_concurrent(&node, &client, bucket, clients, bytes).await;
    }
    reads(&client, 64).await;
    client.close().await;
    node.close().await.expect("close the node");
}

async fn put(client: &Client, bucket: BucketId, key: &str, bytes: usize) {
    let ticket = client.begin_write();
    let extent = NewExtent {
        id: ExtentId { write: ticket.id(), ordinal: 0 },
        length: bytes as u32,
        place: NewPlace::Inline(vec![7; bytes].into()),
        frames: None,
    };
    let put = node::put(bucket, key, extent, client.session());
    let outcomes = client.propose(vec![put]).await.expect("a response");
    assert!(matches!(outcomes[..], [Outcome::Put { .. }]), "{outcomes:?}");
}

async fn measure_concurrent(node: &MetadataNode, client: &Client, bucket: BucketId, clients: u64, bytes: usize) {
    let stop = Arc::new(AtomicBool::new(false));
    let before = node.status();
    let started = Instant::now();
    let tasks: Vec<_> = (0..clients)
        .map(|n| {
            let (client, stop) = (client.clone(), stop.clone());
            tokio::spawn(async move {
                let mut times = Vec::new();
                let mut count = 0;
                while !stop.load(Ordering::Relaxed) {
                    let started = Instant::now();
                    put(&client, bucket, &format!("concurrent/{clients}/{n}/{count}"), bytes).await;
                    times.push(started.elapsed());
                    count += 1;
                }
                times
            })
        })
        .collect();
    tokio::time::sleep(ROUND_DURATION).await;
    stop.store(true, Ordering::Relaxed);
    let mut times = Vec::new();
    for task in tasks {
        times.extend(task.await.expect("a client"));
    }
    let seconds = started.elapsed().as_secs_f64();
    let after = node.status();
    let entries = after.last_index.0 - before.last_index.0;
    let groups = after.log.groups - before.log.groups;
    println!(
        "{clients:>4} clients: {:>8.0} commits/s, {:.1} proposals an entry, {:.0} groups/s, {:.4} groups a commit, runs {} of {} MiB, failure {:?}",
        times.len() as f64 / seconds,
        times.len() as f64 / entries as f64,
        groups as f64 / seconds,
        groups as f64 / times.len() as f64,
        after.rows.runs,
        after.rows.run_bytes >> 20,
        after.failure,
    );
    report("     each", &mut times);
}

async fn reads(client: &Client, readers: u64) {
    let stop = Arc::new(AtomicBool::new(false));
    let count = Arc::new(AtomicU64::new(0));
    let tasks: Vec<_> = (0..readers)
        .map(|_| {
            let (client, stop, count) = (client.clone(), stop.clone(), count.clone());
            tokio::spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    client.read().await.expect("a view");
                    count.fetch_add(1, Ordering::Relaxed);
                    // Reads complete immediately, so without yielding the readers would starve the timer that stops
                    // them.
                    tokio::task::consume_budget().await;
                }
            })
        })
        .collect();
    tokio::time::sleep(ROUND_DURATION).await;
    stop.store(true, Ordering::Relaxed);
    for task in tasks {
        task.await.expect("a reader");
    }
    println!(
        "{readers:>4} readers: {:>8.0} linearizable views/s",
        count.load(Ordering::Relaxed) as f64 / ROUND_DURATION.as_secs_f64()
    );
}

fn report(what: &str, times: &mut [Duration]) {
    times.sort_unstable();
    let at = |quantile: f64| times[((times.len() - 1) as f64 * quantile) as usize];
    println!("{what}: p50 {:?}, p95 {:?}, p99 {:?}, max {:?}", at(0.5), at(0.95), at(0.99), at(1.0));
}
