//! Benchmarks of append latency, compared with a raw write and fdatasync, and of concurrent appends on one and three
//! drives. Uses `CAIRN_BENCH_DIR`, or the system's temporary directory.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_core::{ClusterId, DriveId, NodeId};
use cairn_dev_deps::criterion::{Criterion, Throughput, criterion_group, criterion_main};
use cairn_journal::files::real::RealFs;
use cairn_oplog::{LogDrive, LogIdentity, LogRecord, OpLog, Options, VoterId, WriterMode};
use tokio::runtime::Runtime;

const ENTRY_BYTES: usize = 1024;
const CONCURRENT: u64 = 64;

fn directory() -> tempfile::TempDir {
    match std::env::var_os("CAIRN_BENCH_DIR") {
        Some(dir) => tempfile::tempdir_in(dir),
        None => tempfile::tempdir(),
    }
    .expect("a directory for the bench")
}

fn open(runtime: &Runtime, root: &Path, drives: u64, groups_in_flight: usize) -> OpLog {
    let drives =
        (1..=drives).map(|id| LogDrive { id: DriveId(id), dir: root.join(format!("d{id}")), files: RealFs::shared() });
    let drives: Vec<LogDrive> = drives.collect();
    let mut options = Options::new(SystemClock::start());
    options.copies_wanted = drives.len() as u8;
    options.groups_in_flight = groups_in_flight;
    let identity = LogIdentity { cluster: ClusterId(1), node: NodeId(1), voter: VoterId(1) };
    let opened = runtime.block_on(OpLog::open(drives, identity, options, SystemEntropy::shared(), WriterMode::Thread));
    opened.expect("a log in empty directories").0
}

fn entry(index: u64) -> Vec<LogRecord> {
    vec![LogRecord::Append { first_index: index, entries: vec![Bytes::from(vec![7; ENTRY_BYTES])] }]
}

async fn append_one(log: &OpLog, next: &mut u64) {
    log.append(entry(*next)).expect("room").await.expect("durable");
    *next += 1;
    purge_periodically(log, *next).await;
}

async fn append_many(log: &OpLog, next: &mut u64) {
    let completions: Vec<_> =
        (*next..*next + CONCURRENT).map(|index| log.append(entry(index)).expect("room")).collect();
    for completion in completions {
        completion.await.expect("durable");
    }
    *next += CONCURRENT;
    purge_periodically(log, *next).await;
}

/// 64 closed-loop clients that append 16 times each.
async fn closed_loop_clients(log: &OpLog, next: &mut u64) {
    let first = *next;
    let index = std::sync::Arc::new(std::sync::Mutex::new(first));
    let clients = (0..CONCURRENT).map(|_| {
        let (log, index) = (log.clone(), index.clone());
        tokio::spawn(async move {
            for _ in 0..16 {
                let completion = {
                    let mut index = index.lock().expect("no task panicked");
                    let completion = log.append(entry(*index)).expect("room");
                    *index += 1;
                    completion
                };
                completion.await.expect("durable");
            }
        })
    });
    for client in clients.collect::<Vec<_>>() {
        client.await.expect("no task panicked");
    }
    *next = first + CONCURRENT * 16;
    purge_periodically(log, *next).await;
}

async fn purge_periodically(log: &OpLog, next: u64) {
    if next.is_multiple_of(1 << 15) {
        log.purge(next - 1, Bytes::new()).await.expect("durable");
    }
}

/// Compares a single append on one and three drives with a raw write and fdatasync of one and two blocks. The cases are
/// interleaved because disk latency varies too much over time for consecutive runs to be comparable.
fn single_append_latency(runtime: &Runtime) {
    const ROUNDS: usize = 400;
    let root = directory();
    let one_drive = open(runtime, &root.path().join("one"), 1, 1);
    let three_drives = open(runtime, &root.path().join("three"), 3, 1);
    let file = OpenOptions::new().write(true).create_new(true).open(root.path().join("bare")).expect("a file");
    file.write_all_at(&vec![0; 16 << 20], 0).and_then(|()| file.sync_all()).expect("room");
    let (mut at, mut next_one, mut next_three) = (0, 0, 0);
    let names = ["bare, 4 KiB", "bare, 8 KiB", "log on 1 drive", "log on 3 drives"];
    let mut times: [Vec<Duration>; 4] = Default::default();
    for round in 0..ROUNDS {
        for which in 0..names.len() {
            // Rotate the order, so that each case runs in each position equally often.
            let which = (which + round) % names.len();
            let start = Instant::now();
            match which {
                0 | 1 => {
                    let block = vec![7; 4096 * (which + 1)];
                    file.write_all_at(&block, at).and_then(|()| file.sync_data()).expect("synced");
                    at = (at + block.len() as u64) % (15 << 20);
                }
                2 => runtime.block_on(append_one(&one_drive, &mut next_one)),
                _ => runtime.block_on(append_one(&three_drives, &mut next_three)),
            }
            times[which].push(start.elapsed());
        }
    }
    println!("single append of 1 KiB, {ROUNDS} rounds: min, median, p90");
    for (name, mut times) in names.into_iter().zip(times) {
        times.sort_unstable();
        println!("  {name:16} {:>9.1?} {:>9.1?} {:>9.1?}", times[0], times[ROUNDS / 2], times[ROUNDS * 9 / 10]);
    }
}

fn appends(c: &mut Criterion) {
    let runtime = Runtime::new().expect("a runtime");
    single_append_latency(&runtime);

    let mut group = c.benchmark_group("64 concurrent appends of 1 KiB");
    group.throughput(Throughput::Elements(CONCURRENT));
    for drives in [1, 3] {
        for in_flight in [1, 2] {
            let root = directory();
            let log = open(&runtime, root.path(), drives, in_flight);
            let mut next = 0;
            group.bench_function(format!("{drives} drives, {in_flight} groups in flight"), |b| {
                b.iter(|| runtime.block_on(append_many(&log, &mut next)));
            });
        }
    }
    group.finish();

    let mut group = c.benchmark_group("64 clients, 16 appends of 1 KiB each");
    group.throughput(Throughput::Elements(CONCURRENT * 16));
    for drives in [1, 3] {
        for in_flight in [1, 2, 4] {
            let root = directory();
            let log = open(&runtime, root.path(), drives, in_flight);
            let mut next = 0;
            group.bench_function(format!("{drives} drives, {in_flight} groups in flight"), |b| {
                b.iter(|| runtime.block_on(closed_loop_clients(&log, &mut next)));
            });
        }
    }
    group.finish();
}

criterion_group!(benches, appends);
criterion_main!(benches);
