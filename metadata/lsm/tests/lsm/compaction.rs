//! What compaction, lookups, scans and a start cost, counted in runs and in file operations.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::harness::*;
use cairn_lsm::run_set::RUN_SET_BYTES_MAX;
use cairn_lsm::{CompactionPolicy, LsmError, LsmStore, RunId, RunSet};
use cairn_test_support::faulty_fs::{FaultPlan, FileOperation};

const RUN_BYTES: u64 = 16 << 10;

fn store(seed: u64, run_bytes: u64) -> (Machine, LsmStore) {
    let mut machine = Machine::with_runs_of(seed, run_bytes);
    machine.sizes.run_set_bytes = RUN_SET_BYTES_MAX;
    machine.sizes.block_cache_bytes = 0;
    let rows = machine.open(&RunSet::empty()).unwrap();
    (machine, rows)
}

fn key(number: usize) -> String {
    format!("k{number:06}")
}

fn flush_puts(machine: &mut Machine, rows: &LsmStore, numbers: impl Iterator<Item = usize>) {
    machine.apply(rows, numbers.map(|number| put(&key(number), &"v".repeat(100))).collect());
    rows.flush(&directories()).unwrap();
}

fn flush_deletes(machine: &mut Machine, rows: &LsmStore, numbers: Range<usize>) {
    machine.apply(rows, numbers.map(|number| tombstone(&key(number))).collect());
    rows.flush(&directories()).unwrap();
}

fn ids(rows: &LsmStore) -> BTreeSet<RunId> {
    rows.runs().iter().map(|run| run.id).collect()
}

fn tombstones(rows: &LsmStore) -> u64 {
    rows.runs().iter().map(|run| run.tombstones).sum()
}

fn reads_during(machine: &Machine, work: impl FnOnce()) -> u64 {
    let reads = Arc::new(AtomicU64::new(0));
    let counter = reads.clone();
    // Make every read miss the page cache, because the counting hook below sees only reads from the device.
    machine.files.set_plan(FaultPlan { cache_miss: 1.0, ..FaultPlan::default() });
    machine.files.before_each(move |operation, _| {
        counter.fetch_add(u64::from(operation == FileOperation::Read), Ordering::Relaxed);
    });
    work();
    machine.files.stop_faults();
    reads.load(Ordering::Relaxed)
}

/// Four levels whose keys are interleaved.
fn interleaved(seed: u64) -> (Machine, LsmStore) {
    let (mut machine, rows) = store(seed, RUN_BYTES);
    (0..4).for_each(|level| flush_puts(&mut machine, &rows, (level..8000).step_by(4)));
    (machine, rows)
}

#[test]
fn merge_writes_one_bounded_run_per_step_and_frees_inputs_as_it_goes() {
    let (machine, rows) = interleaved(1);
    let before = rows.stats().run_bytes;
    while let Some(plan) = rows.plan_compaction(&CompactionPolicy::default()) {
        let old = ids(&rows);
        rows.compact(&plan.work, &directories()).unwrap();
        let manifest = run_set(&rows).manifest().map(|run| run.id);
        let new: Vec<_> =
            rows.runs().into_iter().filter(|run| !old.contains(&run.id) && Some(run.id) != manifest).collect();
        assert!(new.len() == 1 && new[0].file_bytes < RUN_BYTES * 11 / 10, "{new:?}");
        assert!(rows.stats().run_bytes < before + 5 * RUN_BYTES, "each input has at most one partly consumed run");
    }
    assert!(rows.stats().levels == 1 && rows.stats().runs > 50, "{:?}", rows.stats());
    assert_exact(&machine, &rows.view());
}

#[test]
fn merge_continues_after_a_restart_at_every_step() {
    let uninterrupted = settle(&interleaved(2).1);
    let (machine, mut rows) = interleaved(2);
    let mut steps = 0;
    while let Some(plan) = rows.plan_compaction(&CompactionPolicy::default()) {
        rows.compact(&plan.work, &directories()).unwrap();
        rows.remove_obsolete_runs(&rows.pin(), &directories());
        machine.files.crash();
        rows = machine.open(&RunSet::decode(&run_set(&rows).encode()).unwrap()).unwrap();
        steps += 1;
    }
    assert_eq!((steps, rows.stats().levels), (uninterrupted, 1));
    assert_exact(&machine, &rows.view());
}

#[test]
fn merge_does_not_copy_runs_that_overlap_nothing() {
    let (mut machine, rows) = store(3, RUN_BYTES);
    for level in 0..4 {
        // Every level also has the first and the last key, like the counters that each commit updates.
        flush_puts(&mut machine, &rows, [0].into_iter().chain(level * 2000 + 1..level * 2000 + 2000).chain([9999]));
    }
    let before = ids(&rows);
    settle(&rows);
    let kept = ids(&rows).intersection(&before).count();
    assert!(rows.stats().levels == 1 && kept + 9 >= before.len() && kept > 40, "{kept} of {}", before.len());
    assert_exact(&machine, &rows.view());
}

#[test]
fn tombstones_are_kept_only_while_an_older_run_may_have_the_key() {
    let (mut machine, rows) = store(4, RUN_BYTES);
    for effects in [
        vec![put("a", "1"), put("old", "1"), put("z", "1")],
        vec![put("new", "1")],
        vec![tombstone("never"), tombstone("new"), tombstone("old")],
    ] {
        machine.apply(&rows, effects);
        rows.flush(&directories()).unwrap();
    }
    assert_eq!(tombstones(&rows), 2);
    merge(&rows, 0, 2).unwrap();
    assert_eq!(tombstones(&rows), 1);
    assert_exact(&machine, &rows.view());
    merge(&rows, 0, 2).unwrap();
    assert_eq!((tombstones(&rows), rows.stats().run_entries), (0, 2));
    assert_exact(&machine, &rows.view());
}

#[test]
fn runs_of_tombstones_are_purged_without_rewriting_the_rest() {
    let (mut machine, rows) = store(5, RUN_BYTES);
    flush_puts(&mut machine, &rows, 0..8000);
    let before = ids(&rows);
    flush_deletes(&mut machine, &rows, 3000..4024);
    settle(&rows);
    assert_eq!((tombstones(&rows), rows.stats().levels), (0, 1));
    assert!(ids(&rows).difference(&before).count() <= 3, "only the runs at both ends, and the manifest");
    assert_exact(&machine, &rows.view());
}

#[test]
fn scattered_deletes_free_their_space_without_further_writes_or_scans() {
    let (mut machine, rows) = store(9, 1 << 20);
    flush_puts(&mut machine, &rows, 0..10_000);
    let before = rows.stats().run_bytes;
    let mut delete_a_tenth = |first: usize| {
        machine.apply(&rows, (first..10_000).step_by(10).map(|number| tombstone(&key(number))).collect());
        rows.flush(&directories()).unwrap();
        settle(&rows)
    };
    assert_eq!(delete_a_tenth(0), 0, "too few tombstones to rewrite all rows for");
    delete_a_tenth(1);
    assert!(rows.stats().run_bytes < before * 82 / 100, "{:?} after {before}", rows.stats());
    assert_exact(&machine, &rows.view());
}

#[test]
fn repeated_scans_of_an_emptied_range_get_it_purged() {
    let (mut machine, rows) = store(6, 1 << 20);
    flush_puts(&mut machine, &rows, 0..20_000);
    flush_deletes(&mut machine, &rows, 5000..7000);
    assert_eq!(settle(&rows), 0, "too few tombstones to rewrite a run for");
    let scan = || {
        let mut cursor = rows.view().cursor(key(5000).as_bytes(), Some(key(7000).as_bytes())).unwrap();
        assert_eq!(cursor.next_row().unwrap(), None);
    };
    assert!(reads_during(&machine, scan) > 50);
    assert_eq!(settle(&rows), 0, "one scan has cost less than a rewrite");
    (0..2).for_each(|_| scan());
    settle(&rows);
    scan();
    assert_eq!((reads_during(&machine, scan), tombstones(&rows)), (1, 0));
    assert_exact(&machine, &rows.view());
}

#[test]
fn new_key_rarely_reads_a_block_and_old_key_reads_one() {
    let (mut machine, rows) = store(7, 1 << 20);
    (0..3).for_each(|level| flush_puts(&mut machine, &rows, (level..40_000).step_by(4)));
    let look_up = |first: usize| {
        for number in (first..40_000).step_by(40) {
            assert_eq!(rows.view().get(key(number).as_bytes()).unwrap().is_some(), first < 3);
        }
    };
    (0..4).for_each(look_up);
    assert!(reads_during(&machine, || look_up(3)) < 100, "for 1,000 keys");
    assert_eq!(reads_during(&machine, || look_up(2)), 1000);
}

#[test]
fn start_reads_few_runs_and_index_memory_is_bounded() {
    let start = |rows_count| {
        let (mut machine, rows) = store(8, 1024);
        flush_puts(&mut machine, &rows, 0..rows_count);
        let set = RunSet::decode(&run_set(&rows).encode()).unwrap();
        machine.sizes.index_cache_bytes = 16 << 10;
        let reads = reads_during(&machine, || drop(machine.open(&set).unwrap()));
        let rows = machine.open(&set).unwrap();
        assert_exact(&machine, &rows.view());
        assert!(rows.stats().cached_index_bytes <= 16 << 10);
        (machine, rows, reads)
    };
    let ((_, _, few), (machine, rows, many)) = (start(1000), start(8000));
    // With more runs, a start reads only a longer manifest: one more block for about 25 runs.
    assert!(rows.stats().runs > 800 && many < few + 800 / 20, "{few} and {many} reads");

    // A start notices missing copies even of the runs that it does not read.
    let (set, last) = (run_set(&rows), *rows.runs().last().unwrap());
    let remove = |drive: usize| machine.files.shared().remove(&directories()[drive].join(last.id.file_name())).unwrap();
    remove(0);
    assert_eq!(machine.open(&set).unwrap().under_replicated_runs(3, &directories()), [last.id]);
    (1..3).for_each(remove);
    assert!(matches!(machine.open(&set), Err(LsmError::RunUnavailable { run, .. }) if run == last.id));
}
