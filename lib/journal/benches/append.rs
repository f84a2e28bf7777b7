//! Benchmarks of appends and group commit, compared with raw writes and syncs.
//!
//! Run `cargo measure -p cairn-journal --bench append`. It measures the disk that holds the target directory.

use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_dev_deps::criterion::{Criterion, Throughput, criterion_group, criterion_main};
use cairn_journal::files::real::RealFs;
use cairn_journal::{
    Append, BodyReader, Damage, DeleteCandidates, File, FileSystem, Journal, JournalHandle, Options, OwnerKind,
    RecordHeader, RecordInfo, RecordName, RecoveryHandler, WriterMode,
};

#[global_allocator]
static ALLOCATOR: cairn_dev_deps::Allocator = cairn_dev_deps::Allocator;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

struct AcceptAll;

impl RecoveryHandler for AcceptAll {
    fn verify(&mut self, _: &RecordHeader, _: &BodyReader<'_>) -> bool {
        true
    }
    fn found(&mut self, _: &RecordInfo) {}
    fn damaged(&mut self, _: &Damage) {}
}

fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the target directory can be written to")
}

fn journal(dir: &Path) -> Journal {
    let options = Options::new(OwnerKind(*b"bench\0\0\0"), SystemClock::start(), SystemEntropy::shared());
    Journal::open(RealFs::shared(), dir, options, &mut AcceptAll).expect("a journal opens").0
}

/// Uses a static body, so that creating it is not measured.
fn record(body_bytes: usize) -> Append {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    static BODY: [u8; 4 * MIB] = [42; 4 * MIB];
    let name = RecordName::new(&NUMBER.fetch_add(1, Ordering::Relaxed).to_be_bytes());
    Append::new(name, Bytes::from_static(&[7; 64]), vec![Bytes::from_static(&BODY[..body_bytes])])
}

/// Appends and removes old segments, so that the disk does not fill up.
fn append(journal: &mut Journal, records: Vec<Append>) {
    let locations = journal.append_group(records).expect("the disk has free space");
    let last = locations.last().expect("there is at least one record").segment;
    journal.remove_segments_below(last).expect("segments can be removed");
}

/// The baseline: sequential writes and syncs to a preallocated file.
struct RawFile {
    file: Arc<dyn File>,
    at: u64,
}

impl RawFile {
    const LENGTH: u64 = 256 << 20;

    fn new(dir: &Path) -> Self {
        let file = RealFs.create(&dir.join("bare")).expect("a file can be made");
        file.allocate(Self::LENGTH).expect("the disk has free space");
        file.sync_data().expect("the disk syncs");
        Self { file, at: 0 }
    }

    fn write(&mut self, bytes: &Bytes) {
        self.write_in_a_row(BUFFERED, bytes, 1);
    }

    fn write_in_a_row(&mut self, write_fn: WriteFn, bytes: &Bytes, times: u64) {
        let length = (bytes.len() as u64).next_multiple_of(4096);
        if self.at + times * length > Self::LENGTH {
            self.file.punch(0, Self::LENGTH).expect("the file can be punched");
            self.file.allocate(Self::LENGTH).expect("the disk has free space");
            self.at = 0;
        }
        for _ in 0..times {
            write_fn(&*self.file, std::slice::from_ref(bytes), self.at).expect("the write succeeds");
            self.at += length;
        }
        self.file.sync_data().expect("the disk syncs");
    }
}

/// Buffered I/O, or direct I/O from a huge page as the journal uses for large groups.
type WriteFn = fn(&dyn File, &[Bytes], u64) -> std::io::Result<()>;
const BUFFERED: WriteFn = |file, parts, at| file.write_all_vectored_at(parts, at);
const DIRECT: WriteFn = |file, parts, at| file.write_all_vectored_at_direct(parts, at);

/// Interleaves three variants, so that background load affects them equally. Prints the minimum and median of each.
fn interleaved(_: &mut Criterion) {
    const ROUNDS: usize = 300;
    let dir = directory();
    let mut raw = RawFile::new(dir.path());
    let block = Bytes::from(vec![42; KIB]);
    let mut sync_core = journal(&dir.path().join("sync"));
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime starts");
    let handle = start(&dir.path().join("handle"));
    let mut times = [const { Vec::new() }; 3];
    for _ in 0..ROUNDS {
        let mut time = |which: usize, act: &mut dyn FnMut()| {
            let start = Instant::now();
            act();
            times[which].push(start.elapsed());
        };
        time(0, &mut || raw.write(&block));
        time(1, &mut || append(&mut sync_core, vec![record(KIB)]));
        time(2, &mut || {
            black_box(runtime.block_on(handle.append(record(KIB))).expect("the write succeeds"));
        });
    }
    for (name, mut times) in ["bare write and sync", "journal", "handle"].into_iter().zip(times) {
        times.sort_unstable();
        println!("1 KiB interleaved, {name}: min {:?}, median {:?}", times[0], times[ROUNDS / 2]);
    }
}

fn single_append(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("1 KiB alone");
    let dir = directory();
    let mut raw = RawFile::new(dir.path());
    let block = Bytes::from(vec![42; KIB]);
    group.bench_function("bare write and sync", |bench| bench.iter(|| raw.write(&block)));
    let mut sync_core = journal(&dir.path().join("sync"));
    group.bench_function("journal", |bench| bench.iter(|| append(&mut sync_core, vec![record(KIB)])));
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime starts");
    let handle = start(&dir.path().join("handle"));
    group.bench_function("handle", |bench| {
        bench.iter(|| black_box(runtime.block_on(handle.append(record(KIB))).expect("the disk takes it")));
    });
    group.finish();
}

fn group_commit(criterion: &mut Criterion) {
    const WRITERS: usize = 64;
    let mut group = criterion.benchmark_group("64 times 1 KiB");
    group.throughput(Throughput::Elements(WRITERS as u64));
    let dir = directory();
    let mut sync_core = journal(&dir.path().join("sync"));
    group.bench_function("one sync each", |bench| {
        bench.iter(|| (0..WRITERS).for_each(|_| append(&mut sync_core, vec![record(KIB)])));
    });
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime starts");
    let handle = start(&dir.path().join("handle"));
    group.bench_function("gathered", |bench| {
        bench.iter(|| {
            runtime.block_on(async {
                let appends: Vec<_> = (0..WRITERS)
                    .map(|_| {
                        let handle = handle.clone();
                        tokio::spawn(async move { handle.append(record(KIB)).await })
                    })
                    .collect();
                for append in appends {
                    append.await.expect("the task ends").expect("the disk takes it");
                }
            });
        });
    });
    group.finish();
}

/// The number of rounds for each side of a comparison.
const ROUNDS: usize = 9;

#[derive(Clone, Copy)]
enum Ratio {
    /// Baseline time divided by measured time.
    Speed,
    /// Measured time divided by baseline time.
    Time,
}

/// Interleaves a variant and its baseline, and prints their medians and ratio.
fn compare<'a>(what: &str, target: &str, ratio: Ratio, ours: &'a mut dyn FnMut(), baseline: &'a mut dyn FnMut()) {
    let mut times = [const { Vec::new() }; 2];
    for _ in 0..ROUNDS {
        for (times, act) in times.iter_mut().zip([&mut *ours, &mut *baseline]) {
            let started = Instant::now();
            act();
            times.push(started.elapsed());
        }
    }
    times.iter_mut().for_each(|times| times.sort_unstable());
    let [ours, baseline] = times.map(|times| times[ROUNDS / 2].as_secs_f64());
    let (ratio, word) = match ratio {
        Ratio::Speed => (baseline / ours, "as fast"),
        Ratio::Time => (ours / baseline, "as long"),
    };
    println!("{what}: {:.2} ms against {:.2} ms, {ratio:.2} times {word} (aim: {target})", ours * 1e3, baseline * 1e3);
}

/// Compares each performance target with its baseline.
fn ratios(_: &mut Criterion) {
    let dir = directory();
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime starts");
    let handle = start(&dir.path().join("handle"));
    let mut one_each = journal(&dir.path().join("one-each"));
    let mut raw = RawFile::new(dir.path());
    // Closed-loop writers: each appends its next record when the previous one is acknowledged.
    let grouped = |each: usize, writers: usize, rounds: usize| {
        runtime.block_on(async {
            let mut appends = tokio::task::JoinSet::new();
            for _ in 0..writers {
                let handle = handle.clone();
                appends.spawn(async move {
                    let mut last = 0;
                    for _ in 0..rounds {
                        last = handle.append(record(each)).await.expect("the disk takes it").segment;
                    }
                    last
                });
            }
            let next = appends.join_all().await.into_iter().max().expect("something was appended");
            handle.remove_segments_below(next).await.expect("segments can be removed");
        });
    };
    compare(
        "64 writers of 1 KiB, four times, and as many with one sync each",
        "at least 20",
        Ratio::Speed,
        &mut || grouped(KIB, 64, 4),
        &mut || (0..256).for_each(|_| append(&mut one_each, vec![record(KIB)])),
    );
    let kibibyte = Bytes::from(vec![42; KIB]);
    compare(
        "the same, and as many bare writes with one sync each",
        "at least 20",
        Ratio::Speed,
        &mut || grouped(KIB, 64, 4),
        &mut || (0..256).for_each(|_| raw.write(&kibibyte)),
    );
    // The baseline here writes as many bytes as a group of 64 records, directly into new blocks. No journal can be faster than
    // that.
    let group = Bytes::from(vec![42; 92 * KIB]);
    compare(
        "the same, and as many bytes written bare, one sync for each time",
        "none",
        Ratio::Speed,
        &mut || grouped(KIB, 64, 4),
        &mut || (0..4).for_each(|_| raw.write_in_a_row(DIRECT, &group, 1)),
    );
    compare(
        "50 appends of 1 KiB one after the other, and bare writes with a sync each",
        "at most 1.3",
        Ratio::Time,
        &mut || (0..50).for_each(|_| append(&mut one_each, vec![record(KIB)])),
        &mut || (0..50).for_each(|_| raw.write(&kibibyte)),
    );
    compare(
        "50 appends of 1 KiB one after the other through the writer's thread, and the same",
        "at most 1.3",
        Ratio::Time,
        &mut || {
            (0..50).for_each(|_| {
                black_box(runtime.block_on(handle.append(record(KIB))).expect("the disk takes it"));
            });
        },
        &mut || (0..50).for_each(|_| raw.write(&kibibyte)),
    );
    compare_throughput(grouped, &mut raw);
}

/// The arguments of `grouped` are the record size, the number of writers and the number of rounds.
fn compare_throughput(grouped: impl Fn(usize, usize, usize), raw: &mut RawFile) {
    let mebibyte = Bytes::from(vec![42; MIB]);
    for (how, write_fn) in [("plainly", BUFFERED), ("with direct I/O", DIRECT)] {
        // Records occupy whole blocks. Including overhead, the first size fills four and the second needs a fifth.
        for (what, each) in
            [("records that take 16 KiB", 16 * KIB - 256), ("bodies of 16 KiB, which take 20", 16 * KIB)]
        {
            compare(
                &format!("64 writers of {what}, 32 times, and 32 MiB written {how}, a sync for each MiB"),
                "at least 0.8",
                Ratio::Speed,
                &mut || grouped(each, 64, 32),
                &mut || (0..32).for_each(|_| raw.write_in_a_row(write_fn, &mebibyte, 1)),
            );
        }
        compare(
            &format!("the same, and 32 MiB written {how} with one sync at the end"),
            "none",
            Ratio::Speed,
            &mut || grouped(16 * KIB, 64, 32),
            &mut || raw.write_in_a_row(write_fn, &mebibyte, 32),
        );
        compare(
            &format!("16 chunks of 4 MiB from four writers, and 64 MiB written {how} with one sync at the end"),
            "at least 0.9",
            Ratio::Speed,
            &mut || grouped(4 * MIB, 4, 4),
            &mut || raw.write_in_a_row(write_fn, &mebibyte, 64),
        );
    }
}

/// Deletes, in order, the chunks of a sealed segment, each of the size that 64 small PUTs produce.
fn deleting(_: &mut Criterion) {
    let filled = |_| {
        let dir = directory();
        let mut writing = journal(dir.path());
        let written = (0..256u32).map(|number| {
            let name = RecordName::new(&number.to_be_bytes());
            let chunk = Append::new(name, Bytes::new(), vec![Bytes::from_static(&[42; 64 * KIB])]);
            (writing.append_group(vec![chunk]).expect("the disk has free space")[0], name)
        });
        let candidates: DeleteCandidates = written.collect();
        // Reopening seals the segment.
        drop(writing);
        (journal(dir.path()), candidates, dir)
    };
    let deleter = |batched: bool| {
        let mut journals: Vec<_> = (0..ROUNDS).map(filled).collect();
        move || {
            let (mut journal, mut candidates, _dir) = journals.pop().expect("there is one for each turn");
            while let Some((&location, name)) = candidates.first_key_value() {
                if batched && let Some(batch) = journal.find_punch_batch(location, &candidates) {
                    candidates.retain(|location, _| !batch.locations().contains(location));
                    journal.punch_batch(batch).expect("the disk makes holes");
                } else {
                    journal.punch(location, name).expect("the disk makes holes");
                    candidates.remove(&location);
                }
            }
        }
    };
    compare(
        "256 chunks of 64 KiB deleted in batches, and one by one",
        "none",
        Ratio::Speed,
        &mut deleter(true),
        &mut deleter(false),
    );
}

fn start(dir: &Path) -> JournalHandle {
    JournalHandle::start(journal(dir), WriterMode::Thread, "bench", JournalHandle::QUEUE_BYTES)
        .expect("a thread starts")
}

criterion_group! {
    name = benches;
    config = Criterion::default().sample_size(20);
    targets = ratios, deleting, interleaved, single_append, group_commit
}
criterion_main!(benches);
