//! Tests of disposable copies on a fast device: reads use them, and a fault on that device only makes reads slower.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use cairn_journal::files::FileSystem;
use cairn_lsm::{LsmStore, RunSet};
use cairn_test_support::faulty_fs::{FaultPlan, FileOperation};

use crate::harness::{Machine, assert_exact, directories, fill, merge, put, run_files, run_set};

const FAST: &str = "/fast/cache";

/// The size of the block cache and of the index cache.
const CACHE_BYTES: usize = 16 << 10;

fn machine(seed: u64) -> Machine {
    let mut machine = Machine::with_runs_of(seed, 32 << 10);
    (machine.sizes.block_cache_bytes, machine.sizes.index_cache_bytes) = (CACHE_BYTES, CACHE_BYTES);
    // Only reads that miss the page cache reach a device.
    machine.files.set_plan(FaultPlan { cache_miss: 1.0, ..FaultPlan::default() });
    machine.files.create_dir_all(Path::new(FAST)).unwrap();
    machine
}

fn open(machine: &Machine, set: &RunSet) -> LsmStore {
    let rows = machine.open(set).unwrap();
    rows.set_cache_directories(&[FAST.into()]);
    rows
}

/// Writes two levels, which together are more than ten times as large as both caches.
fn fill_two_levels(machine: &mut Machine, rows: &LsmStore) {
    for count in [3000, 1000] {
        fill(machine, rows, "a", count);
        rows.flush(&directories()).unwrap().unwrap();
    }
    assert!(rows.stats().run_bytes > 20 * CACHE_BYTES as u64);
}

/// Looks up and lists every row, and returns the number of reads from the slow devices.
fn slow_reads(machine: &Machine, rows: &LsmStore) -> u64 {
    let counts = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
    let counted = counts.clone();
    machine.files.before_each(move |operation, path| {
        if operation == FileOperation::Read {
            counted[usize::from(path.starts_with(FAST))].fetch_add(1, Relaxed);
        }
    });
    assert_exact(machine, &rows.view());
    let [slow, fast] = [0, 1].map(|device| counts[device].load(Relaxed));
    assert!(slow + fast > 100, "the rows must not fit into memory");
    slow
}

fn refill(rows: &LsmStore) {
    while rows.refill_cache() {}
}

fn cached_files(machine: &Machine) -> Vec<PathBuf> {
    run_files(machine, Path::new(FAST)).iter().map(|name| Path::new(FAST).join(name)).collect()
}

fn problem(rows: &LsmStore) -> Option<String> {
    rows.cache_status().directories[Path::new(FAST)].clone()
}

#[test]
fn no_row_is_read_from_a_slow_device() {
    let mut machine = machine(1);
    let rows = open(&machine, &RunSet::empty());
    fill_two_levels(&mut machine, &rows);
    assert_eq!(slow_reads(&machine, &rows), 0, "after flushes");
    merge(&rows, 0, 2).unwrap();
    assert_eq!(slow_reads(&machine, &rows), 0, "after a merge");
    let set = run_set(&rows);
    drop(rows);
    machine.files.crash();
    let rows = open(&machine, &set);
    assert_eq!(slow_reads(&machine, &rows), 0, "after a restart");
    rows.set_cache_directories(&[]);
    assert!(slow_reads(&machine, &rows) > 100, "without the fast device");
}

#[test]
fn copies_of_replaced_runs_are_removed() {
    let mut machine = machine(2);
    let rows = open(&machine, &RunSet::empty());
    fill_two_levels(&mut machine, &rows);
    merge(&rows, 0, 2).unwrap();
    assert!(cached_files(&machine).len() > rows.runs().len());
    refill(&rows);
    assert_eq!(cached_files(&machine).len(), rows.runs().len());
}

#[test]
fn missing_and_damaged_copies_are_bypassed_and_refilled() {
    let faults: [fn(&Machine, &Path); 4] = [
        |machine, path| machine.files.remove(path).unwrap(),
        |machine, path| machine.files.flip_bit(path, 200, 1).unwrap(),
        |machine, path| machine.files.set_unreadable(path, 200..201).unwrap(),
        |machine, path| machine.files.open(path).unwrap().truncate(100).unwrap(),
    ];
    for (fault, is_stopped) in faults.into_iter().flat_map(|fault| [(fault, false), (fault, true)]) {
        let mut machine = machine(3);
        let mut rows = open(&machine, &RunSet::empty());
        fill_two_levels(&mut machine, &rows);
        cached_files(&machine).iter().for_each(|path| fault(&machine, path));
        if is_stopped {
            rows = open(&machine, &run_set(&rows));
        }
        assert!(slow_reads(&machine, &rows) > 0);
        assert!(rows.take_damage().is_empty(), "no durable copy needs repair");
        refill(&rows);
        assert_eq!((slow_reads(&machine, &rows), problem(&rows)), (0, None));
    }
}

#[test]
fn missing_directory_stops_neither_start_nor_flush_nor_merge() {
    let mut machine = machine(4);
    let rows = machine.open(&RunSet::empty()).unwrap();
    let gone = PathBuf::from(FAST).join("gone");
    rows.set_cache_directories(std::slice::from_ref(&gone));
    fill_two_levels(&mut machine, &rows);
    merge(&rows, 0, 2).unwrap();
    refill(&rows);
    assert!(slow_reads(&machine, &rows) > 0 && rows.cache_status().directories[&gone].is_some());
    machine.files.create_dir_all(&gone).unwrap();
    refill(&rows);
    assert_eq!(slow_reads(&machine, &rows), 0);
}

#[test]
fn failed_write_of_a_copy_does_not_fail_the_flush() {
    for operation in [FileOperation::Write, FileOperation::Sync, FileOperation::Read] {
        let mut machine = machine(5);
        let rows = open(&machine, &RunSet::empty());
        let files = machine.files.clone();
        machine.files.before_each(move |current, path| {
            if current == operation && path.starts_with(FAST) {
                files.fail_next(operation, path.to_str().unwrap());
            }
        });
        fill_two_levels(&mut machine, &rows);
        merge(&rows, 0, 2).unwrap();
        assert!(!rows.refill_cache() && problem(&rows).is_some(), "{operation:?}");
        assert_eq!((cached_files(&machine), rows.cache_status().cached_runs), (vec![], 0));
        machine.files.stop_faults();
        machine.files.set_plan(FaultPlan { cache_miss: 1.0, ..FaultPlan::default() });
        refill(&rows);
        assert_eq!((slow_reads(&machine, &rows), problem(&rows)), (0, None));
    }
}

#[test]
fn full_device_caches_part_of_the_rows() {
    let mut machine = machine(6);
    let rows = machine.open(&RunSet::empty()).unwrap();
    fill_two_levels(&mut machine, &rows);
    let space = machine.files.space(Path::new(FAST)).unwrap();
    let capacity_bytes = space.total_bytes - space.available_bytes + rows.stats().run_bytes / 2;
    machine.files.set_plan(FaultPlan { cache_miss: 1.0, capacity_bytes, ..FaultPlan::default() });
    rows.set_cache_directories(&[FAST.into()]);
    refill(&rows);
    let status = rows.cache_status();
    assert!((1..status.runs).contains(&status.cached_runs) && problem(&rows).is_some(), "{status:?}");
    assert!(slow_reads(&machine, &rows) > 0);
}

#[test]
fn disposable_copy_is_not_a_durable_copy() {
    let mut machine = machine(7);
    let rows = open(&machine, &RunSet::empty());
    fill_two_levels(&mut machine, &rows);
    assert_eq!(rows.under_replicated_runs(1, &[FAST.into()]).len(), rows.runs().len());
}

#[test]
fn former_directory_keeps_a_run_until_it_has_all_its_new_copies() {
    let mut machine = machine(8);
    let rows = machine.open(&RunSet::empty()).unwrap();
    fill_two_levels(&mut machine, &rows);
    let (former, new) = (directories(), ["/new0", "/new1"].map(PathBuf::from));
    new.iter().for_each(|directory| machine.files.create_dir_all(directory).unwrap());
    let runs = rows.runs();
    for (moved, run) in runs.iter().enumerate() {
        rows.repair_run(run.id, &new[..1]).unwrap();
        assert_eq!(new.each_ref().map(|directory| rows.has_copy_in(run.id, directory)), [true, false]);
        rows.vacate(&former, 2, &new);
        assert_eq!(run_files(&machine, &former[0]).len(), runs.len() - moved);
        rows.repair_run(run.id, &new).unwrap();
    }
    rows.vacate(&former, 2, &new);
    assert!(!rows.has_run_files(&former));
    assert_exact(&machine, &rows.view());
}

#[test]
fn reads_of_large_runs_are_spread_over_the_copies() {
    let mut machine = machine(9);
    machine.sizes.run_bytes = 1 << 20;
    let rows = machine.open(&RunSet::empty()).unwrap();
    let value = "v".repeat(50_000);
    for number in 0..300 {
        machine.apply(&rows, vec![put(&format!("{number:03}"), &value)]);
    }
    rows.flush(&directories()).unwrap();
    let read = Arc::new([0, 1, 2].map(|_| AtomicU64::new(0)));
    let counted = read.clone();
    machine.files.before_each(move |_, path| {
        let drive = directories().iter().position(|directory| path.starts_with(directory));
        counted[drive.unwrap()].fetch_add(1, Relaxed);
    });
    assert_exact(&machine, &rows.view());
    assert!(read.iter().all(|count| count.load(Relaxed) > 0), "{read:?}");
}
