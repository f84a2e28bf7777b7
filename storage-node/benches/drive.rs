//! Benchmarks of one drive: single and concurrent puts, cached point reads with verification, and large reads.
//!
//! The drive is created in `CAIRN_BENCH_DIR`, or the system's temporary directory. Use a real disk, because syncs on
//! tmpfs cost nothing.

use std::hint::black_box;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_core::{ChunkStore as _, Clock as _, ClusterId, DriveId, NodeId};
use cairn_dev_deps::criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use cairn_journal::files::real::RealFs;
use cairn_storage_node::{Drive, DriveClass, DriveDir, DriveIdentity, DriveOptions, Formation};
use cairn_test_support::chunk_conformance::{name, record, record_with};
use futures::future::join_all;
use tokio::runtime::Runtime;

fn drive() -> (tempfile::TempDir, Arc<Drive>) {
    let base = std::env::var_os("CAIRN_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let dir = tempfile::tempdir_in(base).expect("a directory for the bench");
    let clock = SystemClock::start();
    let identity = DriveIdentity {
        cluster: ClusterId(1),
        node: NodeId(2),
        drive: DriveId(3),
        state: Formation::Formed,
        created: clock.wall(),
        slot: None,
        class: DriveClass::Data,
    };
    let drive_dir = DriveDir::format(RealFs::shared(), &dir.path().join("drive"), identity);
    let drive_dir = Arc::new(drive_dir.expect("an empty directory"));
    let drive = Drive::open(drive_dir, &DriveOptions::default(), clock, SystemEntropy::shared());
    (dir, drive.expect("a fresh drive"))
}

fn puts(c: &mut Criterion) {
    let runtime = Runtime::new().expect("a runtime");
    let _inside = runtime.enter();
    let (_dir, drive) = drive();
    let next = AtomicU64::new(0);
    let mut group = c.benchmark_group("put");
    group.sample_size(20);
    for (concurrency, length) in [(1u64, 1024), (64, 1024), (1, 4 << 20)] {
        group.throughput(if concurrency > 1 {
            Throughput::Elements(concurrency)
        } else {
            Throughput::Bytes(length as u64)
        });
        group.bench_function(format!("{length}B x {concurrency}"), |b| {
            b.to_async(&runtime).iter_batched(
                || {
                    (0..concurrency)
                        .map(|_| record(name(next.fetch_add(1, Ordering::Relaxed), 0), length))
                        .collect::<Vec<_>>()
                },
                |records| async {
                    let done = join_all(records.into_iter().map(|record| {
                        let drive = drive.clone();
                        tokio::spawn(async move { drive.put(record).await })
                    }));
                    done.await.into_iter().for_each(|put| put.expect("joined").expect("stored"));
                },
                BatchSize::SmallInput,
            );
        });
    }
}

fn gets(c: &mut Criterion) {
    const CHUNKS: u64 = 200;
    const LENGTH: u32 = 1 << 20;
    let runtime = Runtime::new().expect("a runtime");
    let _inside = runtime.enter();
    let (_dir, drive) = drive();
    // Position 0 uses the small blocks of small objects, and position 1 the blocks of large objects.
    let blocks = [4096, 65_536];
    runtime.block_on(async {
        for counter in 0..CHUNKS {
            for (position, block_bytes) in (0..).zip(blocks) {
                let record = record_with(name(counter, position), LENGTH as usize, block_bytes);
                drive.put(record).await.expect("stored");
            }
        }
    });
    let mut group = c.benchmark_group("get");
    let mut turn = 0u64;
    for (what, length, position) in [
        ("4 KiB cached, blocks of 4 KiB", 4096u32, 0),
        ("64 KiB cached, blocks of 64 KiB", 65_536, 1),
        ("1 MiB cached, blocks of 4 KiB", LENGTH, 0),
        ("1 MiB cached, blocks of 64 KiB", LENGTH, 1),
    ] {
        group.throughput(Throughput::Bytes(u64::from(length)));
        group.bench_function(format!("{what}, verified"), |b| {
            b.iter(|| {
                turn += 1;
                let start = ((turn * 40_960) as u32 % LENGTH).min(LENGTH - length);
                let chunk = name(turn % CHUNKS, position);
                let slice = runtime.block_on(drive.get(chunk, start..start + length)).expect("there");
                slice.verify(&chunk).expect("sound")
            });
        });
    }
    group.bench_function("read back 1 MiB from the device", |b| {
        b.iter(|| {
            turn += 1;
            runtime.block_on(drive.read_back(name(turn % CHUNKS, 0))).expect("sound")
        });
    });
}

/// CPU time used by this thread, which is reproducible even on a shared machine.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").expect("/proc/thread-self/schedstat is readable");
    Duration::from_nanos(stat.split(' ').next().and_then(|nanos| nanos.parse().ok()).expect("nanoseconds"))
}

/// The lowest CPU time per call over several batches.
fn min_cpu_time(mut call: impl FnMut()) -> Duration {
    const BATCHES: u32 = 15;
    let mut calls = 1;
    loop {
        let started = cpu_time();
        (0..calls).for_each(|_| call());
        if cpu_time() - started > Duration::from_millis(20) {
            break;
        }
        calls *= 2;
    }
    let batch = |_| {
        let started = cpu_time();
        (0..calls).for_each(|_| call());
        (cpu_time() - started) / calls
    };
    (0..BATCHES).map(batch).min().expect("there are some batches")
}

/// Compares the CPU time of reads with their targets and with a raw read and hash.
fn per_core(_: &mut Criterion) {
    const CHUNKS: u64 = 32;
    const LENGTH: u32 = 1 << 20;
    let runtime = Runtime::new().expect("a runtime");
    let _inside = runtime.enter();
    let (dir, drive) = drive();
    let blocks = [4096, 65_536];
    runtime.block_on(async {
        for counter in 0..CHUNKS {
            for (position, block_bytes) in (0..).zip(blocks) {
                drive.put(record_with(name(counter, position), LENGTH as usize, block_bytes)).await.expect("stored");
            }
        }
    });
    let bare = dir.path().join("bare");
    std::fs::write(&bare, vec![42; CHUNKS as usize * LENGTH as usize]).expect("the disk has free space");
    let bare = std::fs::File::open(bare).expect("just written");
    let mut turn = 0u64;
    let mut next = |length: u32| {
        turn += 1;
        (turn % CHUNKS, ((turn * 40_960) as u32 % LENGTH).min(LENGTH - length))
    };
    for (what, length, position, target) in [
        ("4 KiB, blocks of 4 KiB", 4096u32, 0, "150,000/s"),
        ("64 KiB, blocks of 64 KiB", 65_536, 1, "none"),
        ("1 MiB, blocks of 4 KiB", LENGTH, 0, "none"),
        ("1 MiB, blocks of 64 KiB", LENGTH, 1, "3 GB/s"),
    ] {
        let ours = min_cpu_time(|| {
            let (counter, start) = next(length);
            let chunk = name(counter, position);
            let slice = runtime.block_on(drive.get(chunk, start..start + length)).expect("there");
            black_box(slice.verify(&chunk).expect("sound"));
        });
        let mut buffer = vec![0; length as usize];
        let floor = min_cpu_time(|| {
            let (counter, start) = next(length);
            bare.read_exact_at(&mut buffer, counter * u64::from(LENGTH) + u64::from(start)).expect("there");
            for block in buffer.chunks(blocks[usize::from(position)] as usize) {
                black_box(blake3::hash(block));
            }
        });
        println!(
            "get {what}, cached and verified: {:.2} us of a core, {:.0}/s, {:.2} GB/s; bare read and hash {:.2} us, {:.2} \
             times as long (aim: {target})",
            ours.as_secs_f64() * 1e6,
            1.0 / ours.as_secs_f64(),
            f64::from(length) / ours.as_secs_f64() / 1e9,
            floor.as_secs_f64() * 1e6,
            ours.as_secs_f64() / floor.as_secs_f64(),
        );
    }
}

criterion_group!(benches, per_core, puts, gets);
criterion_main!(benches);
