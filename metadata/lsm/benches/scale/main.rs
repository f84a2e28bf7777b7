//! Shows how costs change as the tree grows: inserts objects with random keys, with one copy of each run, and reports after each
//! tenth of them. Then it deletes a range and scans it.
//!
//! Run `cargo measure -p cairn-lsm --bench scale`. `SCALE_ROWS` sets the number of rows, `SCALE_DIVISOR` divides all sizes,
//! `SCALE_INDEX_CACHE_KIB` overrides the index cache and `SCALE_DIR` sets the directory. One thread does all the work, so the
//! commit rate includes flushes and compactions. Times are CPU time, which other load on the machine distorts less.

mod counting;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::entropy::SeededEntropy;
use cairn_journal::files::real::RealFs;
use cairn_lsm::{CompactionPolicy, LsmOptions, LsmSizes, LsmStore, Row, RunSet};
use counting::{Counters, Counting};

#[global_allocator]
static ALLOCATOR: cairn_dev_deps::Allocator = cairn_dev_deps::Allocator;

const ROWS_PER_ENTRY: usize = 32;
const PAGES: u64 = 200;
const PAGE_ROWS: usize = 1000;

/// A value that, together with its key, takes the same 190 bytes in a run as the row of a small object.
static VALUE: [u8; 130] = [7; 130];

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("the setting is a number"))
}

fn cpu_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("this is Linux");
    Duration::from_nanos(text.split(' ').next().and_then(|field| field.parse().ok()).expect("a number"))
}

fn resident_mib() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("this is Linux");
    let line = status.lines().find(|line| line.starts_with("VmHWM")).expect("the peak of resident memory");
    line.split_whitespace().nth(1).and_then(|kib| kib.parse::<f64>().ok()).expect("a number") / 1024.0
}

/// A bijection that turns sequential numbers into unordered ones.
fn scatter(number: u64) -> u64 {
    let mixed = number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed ^ (mixed >> 32)).wrapping_mul(0xD6E8_FEB8_6659_FD93)
}

fn key(place: u64) -> Bytes {
    format!("bucket-0007/photos/{place:016x}/picture.jpeg").into()
}

struct Bench {
    rows: LsmStore,
    options: LsmOptions,
    directories: [PathBuf; 1],
    counters: Arc<Counters>,
    /// The most extra space that compaction has needed: the peak of the stored bytes, minus the bytes left when it had finished.
    temporary_bytes: u64,
}

impl Bench {
    fn stored_bytes(&self) -> u64 {
        self.counters.written_bytes.load(Relaxed) - self.counters.removed_bytes.load(Relaxed)
    }

    fn reads_during(&self, work: impl FnOnce()) -> u64 {
        let before = self.counters.reads.load(Relaxed);
        work();
        self.counters.reads.load(Relaxed) - before
    }

    fn commit(&mut self, effects: &[Row]) {
        self.rows.apply(LogIndex(self.rows.applied().0 + 1), effects).expect("the memtable accepts the write");
        if self.rows.stats().memtable_bytes >= self.options.sizes.memtable_bytes {
            self.flush_and_compact();
        }
    }

    fn flush_and_compact(&mut self) {
        self.rows.flush(&self.directories).expect("the disk has free space");
        let mut peak_bytes = 0;
        loop {
            peak_bytes = peak_bytes.max(self.stored_bytes());
            assert!(self.rows.remove_obsolete_runs(&self.rows.pin(), &self.directories).failed.is_empty());
            let Some(plan) = self.rows.plan_compaction(&CompactionPolicy::default()) else { break };
            self.rows.compact(&plan.work, &self.directories).expect("the disk has free space");
        }
        self.temporary_bytes = self.temporary_bytes.max(peak_bytes - self.stored_bytes());
    }

    /// Inserts rows, and looks up each key first, as a commit does. Returns the number of file reads that the lookups caused.
    fn insert(&mut self, numbers: std::ops::Range<u64>) -> u64 {
        let mut reads = 0;
        for first in numbers.clone().step_by(ROWS_PER_ENTRY) {
            let row = |number| (key(scatter(number)), Some(Bytes::copy_from_slice(&VALUE)));
            let effects: Vec<Row> = (first..numbers.end).take(ROWS_PER_ENTRY).map(row).collect();
            reads += self.reads_during(|| {
                let view = self.rows.view();
                assert!(effects.iter().all(|(key, _)| view.get(key).expect("the read succeeds").is_none()));
            });
            self.commit(&effects);
        }
        reads
    }

    fn keys(&self, from: u64, to: u64, limit: usize) -> Vec<Bytes> {
        let mut cursor = self.rows.view().cursor(&key(from), Some(&key(to))).expect("the read succeeds");
        std::iter::from_fn(|| cursor.next_row().expect("the read succeeds")).take(limit).map(|(key, _)| key).collect()
    }

    fn grow(&mut self, count: u64) {
        println!(
            "rows      MiB   levels runs  rows/s  reads/key  written  temporary  peak MiB  index MiB  page µs  reads/page"
        );
        for tenth in 1..=10 {
            let (started, rows) = (cpu_time(), count / 10 * tenth);
            let lookup_reads = self.insert(rows - count / 10..rows);
            let rate = (count / 10) as f64 / (cpu_time() - started).as_secs_f64();
            let started = cpu_time();
            let page = |page| drop(self.keys(scatter(page) / 2, u64::MAX, PAGE_ROWS));
            let page_reads = self.reads_during(|| (0..PAGES).for_each(page)) / PAGES;
            let page_us = (cpu_time() - started).as_micros() / u128::from(PAGES);
            let (stats, stored) = (self.rows.stats(), self.stored_bytes() as f64);
            println!(
                "{rows:<9} {:<5} {:<6} {:<5} {rate:<7.0} {:<10.3} {:<8.1} {:<10} {:<9.1} {:<10.1} {page_us:<8} {page_reads}",
                stats.run_bytes >> 20,
                stats.levels,
                stats.runs,
                lookup_reads as f64 / (count / 10) as f64,
                self.counters.written_bytes.load(Relaxed) as f64 / stored,
                format!("{:.1} %", 100.0 * self.temporary_bytes as f64 / stored),
                resident_mib(),
                stats.cached_index_bytes as f64 / f64::from(1 << 20),
            );
        }
    }

    /// Deletes a quarter of the rows in key order, as garbage collection does, and then scans the emptied range repeatedly.
    fn empty_a_range(&mut self) {
        let (from, to) = (1 << 62, 1 << 63);
        let (before, mut deleted) = (self.counters.written_bytes.load(Relaxed), 0);
        let mut cursor = self.rows.view().cursor(&key(from), Some(&key(to))).expect("the read succeeds");
        loop {
            let rows = std::iter::from_fn(|| cursor.next_row().expect("the read succeeds")).take(ROWS_PER_ENTRY);
            let effects: Vec<Row> = rows.map(|(key, _)| (Bytes::copy_from_slice(&key), None)).collect();
            if effects.is_empty() {
                break;
            }
            deleted += effects.len();
            self.commit(&effects);
        }
        drop(cursor);
        let mut scan = || {
            self.flush_and_compact();
            self.reads_during(|| assert!(self.keys(from, to, 1).is_empty()))
        };
        let reads: Vec<u64> = (0..4).map(|_| scan()).collect();
        let written = (self.counters.written_bytes.load(Relaxed) - before) >> 20;
        println!("deleted {deleted} rows and wrote {written} MiB; reads of successive scans of their range: {reads:?}");
    }
}

fn main() {
    let count = setting("SCALE_ROWS").unwrap_or(2_000_000);
    let divisor = setting("SCALE_DIVISOR").unwrap_or(256);
    let mut sizes = LsmSizes::divided_by(divisor as u32);
    sizes.index_cache_bytes =
        setting("SCALE_INDEX_CACHE_KIB").map_or(sizes.index_cache_bytes, |kib| (kib << 10) as usize);
    println!("the shape of {} rows: {sizes:?}", count * divisor);
    let base = std::env::var_os("SCALE_DIR").map_or_else(std::env::temp_dir, PathBuf::from);
    let directory = tempfile::tempdir_in(base).expect("the disk has free space");
    let (directories, counters) = ([directory.path().to_owned()], Arc::new(Counters::default()));
    let files = Arc::new(Counting(RealFs::shared(), counters.clone()));
    let options = LsmOptions { files, entropy: SeededEntropy::new(1), sizes };
    let rows = LsmStore::open(options.clone(), &RunSet::empty(), &directories).expect("an empty store opens");
    let mut bench = Bench { rows, options, directories, counters, temporary_bytes: 0 };
    bench.grow(count);
    let open = || LsmStore::open(bench.options.clone(), bench.rows.pin().set(), &bench.directories);
    println!("reads of a start: {}", bench.reads_during(|| drop(open().expect("the runs are intact"))));
    bench.empty_a_range();
}
