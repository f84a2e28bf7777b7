//! Benchmarks lookups and scans over a million rows.
//!
//! Run `cargo measure -p cairn-lsm --bench probe`. Each figure is a mean over many operations on deterministic data that
//! is slow to generate, so this is not a statistical benchmark. Reads and writes are measured in CPU time; flush,
//! compaction and open in elapsed time.
//!
//! `PROBE_ROWS` sets the number of rows, `PROBE_DIR` the directory and `PROBE_CACHE_MIB` the block cache size.
//! `PROBE_MEMORY=1` only fills one memtable and prints the memory use of the process.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::entropy::SeededEntropy;
use cairn_journal::files::real::RealFs;
use cairn_lsm::memtable::Memtable;
use cairn_lsm::{CompactionPolicy, LsmOptions, LsmSizes, LsmStore, Row, RunSet, View};

/// Use the server's allocator, because the choice of allocator changes the results by a third.
#[global_allocator]
static ALLOCATOR: cairn_dev_deps::Allocator = cairn_dev_deps::Allocator;

/// A small PUT writes about six rows: version, extent, stripe, the stripe's live bytes and two ledgers.
const ROWS_PER_INDEX: u64 = 6;
const FLUSH_BYTES: u64 = 64 << 20;
const LOOKUPS: u64 = 300_000;
const PAGES: u64 = 300;
const PAGE_ROWS: usize = 1000;

/// Measures this thread's CPU time, which is not distorted by other load on the machine.
struct CpuTimer {
    start: Duration,
}

impl CpuTimer {
    fn start() -> Self {
        Self { start: Self::cpu_time() }
    }

    fn elapsed(&self) -> Duration {
        Self::cpu_time() - self.start
    }

    fn cpu_time() -> Duration {
        let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("this is Linux");
        let nanoseconds = text.split(' ').next().and_then(|field| field.parse().ok());
        Duration::from_nanos(nanoseconds.expect("its first field is a number"))
    }
}

fn mib(bytes: u64) -> u64 {
    bytes >> 20
}

/// A bijection that turns sequential numbers into unordered, distinct keys.
fn scatter(number: u64) -> u64 {
    number.wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// A 48-byte key like that of an object row: table, bucket, name, terminator.
fn key(number: u64) -> Bytes {
    let place = scatter(number);
    let mut key = vec![0x20, 0, 0, 0, 0, 0, 0, 0, 7];
    key.extend_from_slice(format!("photos/{:02x}/{place:016x}/{:08x}.j", place >> 56, number as u32).as_bytes());
    key.extend_from_slice(&[0, 1]);
    assert_eq!(key.len(), 48);
    Bytes::from(key)
}

fn value(number: u64) -> Bytes {
    let mut value = vec![7; 100];
    value[..8].copy_from_slice(&number.to_be_bytes());
    Bytes::from(value)
}

struct Lcg(u64);

impl Lcg {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }
}

fn report(what: &str, figure: impl std::fmt::Debug, of: &str) {
    println!("  {what:<58} {figure:>12.1?} {of}");
}

fn time_memtable(memtable: &Memtable, rows: u64) {
    println!("memtable, {rows} rows");
    let start = CpuTimer::start();
    for number in 0..rows {
        let index = LogIndex(number / ROWS_PER_INDEX + 1);
        memtable.write(index, &[(key(number), Some(value(number)))]);
    }
    report("write", start.elapsed() / rows as u32, "a row");
    let at = LogIndex(rows);
    let mut random = Lcg(1);
    let mut lookups = |first: u64| {
        let keys: Vec<Bytes> = (0..LOOKUPS).map(|_| key(first + random.below(rows))).collect();
        let start = CpuTimer::start();
        for key in &keys {
            let found = memtable.get(key, at);
            assert_eq!(found.is_some(), first == 0);
        }
        start.elapsed() / LOOKUPS as u32
    };
    report("lookup, hit", lookups(0), "");
    report("lookup, miss", lookups(rows), "");
    let mut page = Vec::new();
    let start = CpuTimer::start();
    for _ in 0..PAGES {
        page.clear();
        memtable.page(&key(random.below(rows)), None, at, PAGE_ROWS, &mut page);
    }
    report("page of 1,000", start.elapsed() / PAGES as u32, "");
}

fn time_reads(what: &str, rows: &LsmStore, count: u64) {
    println!("{what}: {:?}", rows.stats());
    let view = rows.view();
    let mut random = Lcg(2);
    let mut three = |missing: bool, hot: u64| {
        let keys: Vec<Bytes> = (0..LOOKUPS).map(|_| key(random.below(hot) + if missing { count } else { 0 })).collect();
        let start = CpuTimer::start();
        for key in &keys {
            let found = view.get(key).expect("the read succeeds");
            assert_eq!(found.is_none(), missing);
        }
        3 * start.elapsed() / LOOKUPS as u32
    };
    report("three lookups, among all rows", three(false, count), "");
    report("three lookups, among 2,000 rows, whose blocks are cached", three(false, 2_000), "");
    report("three lookups, of missing rows", three(true, count), "");
    time_pages(&view, count);
}

fn time_pages(view: &View, count: u64) {
    let mut random = Lcg(3);
    let mut rows = 0;
    let start = CpuTimer::start();
    for _ in 0..PAGES {
        let mut cursor = view.cursor(&key(random.below(count)), None).expect("the read succeeds");
        for _ in 0..PAGE_ROWS {
            rows += usize::from(cursor.next_row().expect("the read succeeds").is_some());
        }
    }
    report("page of 1,000, anywhere", start.elapsed() / PAGES as u32, "");
    assert!(rows > PAGES as usize * PAGE_ROWS / 2);
    let start = CpuTimer::start();
    for _ in 0..PAGES {
        let mut cursor = view.cursor(&[0x20], None).expect("the read succeeds");
        // One seek for each of 256 common prefixes.
        for prefix in 0..256 {
            cursor
                .seek(&[&key(0)[..9], format!("photos/{prefix:02x}/").as_bytes()].concat())
                .expect("the read succeeds");
            assert!(cursor.next_row().expect("the read succeeds").is_some());
        }
    }
    report("256 common prefixes by seeks", start.elapsed() / PAGES as u32, "");
    let start = CpuTimer::start();
    let mut cursor = view.cursor(&[], None).expect("the read succeeds");
    let mut all = 0;
    while cursor.next_row().expect("the read succeeds").is_some() {
        all += 1;
    }
    assert_eq!(all, count);
    report("scan of all rows", start.elapsed(), "");
}

fn apply(rows: &LsmStore, numbers: std::ops::Range<u64>) {
    let numbers: Vec<u64> = numbers.collect();
    for chunk in numbers.chunks(ROWS_PER_INDEX as usize) {
        let effects: Vec<Row> = chunk.iter().map(|&number| (key(number), Some(value(number)))).collect();
        rows.apply(LogIndex(rows.applied().0 + 1), &effects).expect("the memtable accepts the write");
    }
}

fn sizes() -> LsmSizes {
    let sizes = LsmSizes { memtable_bytes: FLUSH_BYTES, ..LsmSizes::default() };
    let mib = std::env::var("PROBE_CACHE_MIB").ok().and_then(|mib| mib.parse::<usize>().ok());
    mib.map_or(sizes, |mib| LsmSizes { block_cache_bytes: mib << 20, ..sizes })
}

fn open(set: &RunSet, drives: &[PathBuf]) -> LsmStore {
    let entropy = SeededEntropy::new(1);
    let options = LsmOptions { files: RealFs::shared(), entropy, sizes: sizes() };
    LsmStore::open(options, set, drives).expect("the runs are intact")
}

fn time_rows(directory: &Path, count: u64) {
    let drives: Vec<PathBuf> = (0..3).map(|drive| directory.join(format!("drive{drive}"))).collect();
    for drive in &drives {
        std::fs::create_dir_all(drive).expect("the disk has free space");
    }
    let rows = open(&RunSet::empty(), &drives);
    println!("\nLSM store: apply {count} rows, flush 3 copies every 64 MiB, compact");
    // Leave a full memtable unflushed.
    let in_memtable = (FLUSH_BYTES / 164).min(count / 2);
    let mut applying = Duration::ZERO;
    let mut next = 0;
    while next < count - in_memtable {
        let upto = (next + FLUSH_BYTES / 164).min(count - in_memtable);
        let start = CpuTimer::start();
        apply(&rows, next..upto);
        applying += start.elapsed();
        let start = Instant::now();
        rows.flush(&drives).expect("the disk has free space");
        report("flush", start.elapsed(), &format!("{} rows", upto - next));
        next = upto;
    }
    let start = CpuTimer::start();
    apply(&rows, next..count);
    applying += start.elapsed();
    report("apply", applying / count as u32, "a row");
    time_reads("uncompacted runs and a full memtable", &rows, count);

    rows.flush(&drives).expect("the disk has free space");
    let policy = CompactionPolicy { width_min: 2, ..CompactionPolicy::default() };
    while let Some(plan) = rows.plan_compaction(&policy) {
        let start = Instant::now();
        rows.compact(&plan.work, &drives).expect("the disk has free space");
        report("compaction step", start.elapsed(), &format!("of {} MiB", mib(plan.input_bytes)));
    }
    let set = rows.pin().set().clone();
    rows.remove_obsolete_runs(&rows.pin(), &drives);
    time_reads("one level and an empty memtable", &rows, count);
    drop(rows);
    let start = Instant::now();
    let rows = open(&set, &drives);
    report("open", start.elapsed(), "");
    let start = Instant::now();
    apply(&rows, count..count + in_memtable);
    report("replay a full memtable from the log", start.elapsed(), "");
}

fn report_memory() {
    let memtable = Memtable::default();
    time_memtable(&memtable, FLUSH_BYTES / 164);
    let status = std::fs::read_to_string("/proc/self/status").expect("this is Linux");
    for line in status.lines().filter(|line| line.starts_with("VmRSS") || line.starts_with("VmHWM")) {
        println!("  {line}");
    }
}

fn main() {
    let count: u64 = std::env::var("PROBE_ROWS").ok().and_then(|rows| rows.parse().ok()).unwrap_or(1_000_000);
    let base = std::env::var("PROBE_DIR").unwrap_or_else(|_| std::env::temp_dir().display().to_string());
    let directory = tempfile::tempdir_in(base).expect("the disk has free space");
    if std::env::var_os("PROBE_MEMORY").is_some() {
        return report_memory();
    }
    for rows in [count / 10, 2 * count / 5, count] {
        time_memtable(&Memtable::default(), rows);
    }
    time_rows(directory.path(), count);
}
