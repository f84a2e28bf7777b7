//! Fault tests: corrupt, truncated, foreign and newer run files, power failures, I/O errors and interrupted writes.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::harness::*;
use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_journal::files::FileSystem as _;
use cairn_lsm::run::format::RunFileError;
use cairn_lsm::{CompactionPolicy, LsmError, LsmStore, RunSet};
use cairn_test_support::faulty_fs::{FaultPlan, FileOperation};

/// A store with one multi-block run, reopened so that nothing is cached.
fn with_a_run(seed: u64) -> (Machine, LsmStore, RunSet) {
    let mut machine = Machine::new(seed);
    let rows = machine.open(&RunSet::empty()).unwrap();
    fill(&mut machine, &rows, "a", 300);
    rows.flush(&directories()).unwrap().unwrap();
    let set = run_set(&rows);
    let rows = machine.open(&set).unwrap();
    (machine, rows, set)
}

fn path_of(rows: &LsmStore, drive: usize) -> std::path::PathBuf {
    directories()[drive].join(rows.runs().last().unwrap().id.file_name())
}

#[test]
fn damaged_block_is_read_from_other_copy_and_repaired() {
    let (machine, rows, set) = with_a_run(1);
    machine.files.flip_bit(&path_of(&rows, 0), 5000, 3).unwrap();
    machine.files.set_unreadable(&path_of(&rows, 1), 5000..5001).unwrap();
    assert_exact(&machine, &rows.view());

    let damage = rows.take_damage();
    assert_eq!(damage.len(), 2, "{damage:?}");
    assert_eq!(damage[0].copy.path, path_of(&rows, 0));
    assert!(matches!(damage[0].copy.reason, RunFileError::Damaged(_)));
    assert!(matches!(damage[1].copy.reason, RunFileError::Io(_)));
    assert!(damage.iter().all(|damage| damage.run == rows.runs()[0].id && damage.block == Some(1)));
    assert!(rows.take_damage().is_empty());

    let repaired = rows.repair_run(rows.runs()[0].id, &directories()).unwrap();
    assert_eq!((repaired.intact, repaired.written), (1, vec![path_of(&rows, 0), path_of(&rows, 1)]));
    // Remove the only copy that was originally intact.
    machine.files.shared().remove(&path_of(&rows, 2)).unwrap();
    let rows = machine.open(&set).unwrap();
    assert_exact(&machine, &rows.view());
    assert!(rows.take_damage().is_empty());
}

#[test]
fn block_damaged_in_all_copies_fails_only_that_block() {
    let (machine, rows, _) = with_a_run(2);
    for drive in 0..3 {
        machine.files.flip_bit(&path_of(&rows, drive), 5000 + drive as u64, 0).unwrap();
    }
    let error = read_all(&rows.view()).unwrap_err();
    let LsmError::BlockUnavailable { run, block, tried } = &error else { panic!("{error}") };
    assert_eq!((*run, *block, tried.len()), (rows.runs()[0].id, 1, 3));
    for directory in directories() {
        assert!(error.to_string().contains(directory.to_str().unwrap()), "{error}");
    }
    assert_eq!(rows.view().get(b"a000000").unwrap().unwrap().len(), 101);
}

#[test]
fn every_bit_of_a_run_is_covered_by_a_check() {
    let (machine, rows, set) = with_a_run(3);
    for drive in [1, 2] {
        machine.files.shared().remove(&path_of(&rows, drive)).unwrap();
    }
    let path = path_of(&rows, 0);
    let expected = machine.map(set.index());
    let length = rows.runs()[0].file_bytes;
    // Flip a bit in each of the first and last 128 bytes, and in every 97th byte between them.
    for offset in (0..128).chain((128..length - 128).step_by(97)).chain(length - 128..length) {
        machine.files.flip_bit(&path, offset, (offset % 8) as u8).unwrap();
        let read = LsmStore::open(machine.options(), &set, &directories())
            .and_then(|rows| rows.verify_readable().and_then(|()| read_all(&rows.view())));
        // Part of the trailer is redundant, so a flip there is either detected or harmless.
        assert!(read.is_err() || read.is_ok_and(|found| found == expected && offset > length - 64), "byte {offset}");
        machine.files.flip_bit(&path, offset, (offset % 8) as u8).unwrap();
    }
    assert_eq!(read_all(&machine.open(&set).unwrap().view()).unwrap(), expected);
}

fn open_error(machine: &Machine, set: &RunSet) -> RunFileError {
    match LsmStore::open(machine.options(), set, &directories()[..1]) {
        Err(LsmError::RunUnavailable { tried, .. }) => tried.into_iter().next().unwrap().reason,
        other => panic!("opened: {other:?}"),
    }
}

#[test]
fn invalid_run_files_yield_specific_errors() {
    let (mut machine, rows, set) = with_a_run(4);
    let files = machine.files.shared();
    let path = path_of(&rows, 0);
    let length = rows.runs()[0].file_bytes;
    let file = files.open(&path).unwrap();
    let mut whole = vec![0; length as usize];
    file.read_exact_at(&mut whole, 0).unwrap();
    let whole = Bytes::from(whole);
    let rewrite = |bytes: &Bytes| {
        file.truncate(0).unwrap();
        file.write_all_vectored_at(std::slice::from_ref(bytes), 0).unwrap();
    };

    for cut in [0, 1, 63, 64, 65, 128, length / 2, length - 1] {
        rewrite(&whole.slice(..cut as usize));
        assert!(matches!(open_error(&machine, &set), RunFileError::Damaged(_)), "cut at {cut}");
    }
    rewrite(&Bytes::from([whole.as_ref(), &[0; 100]].concat()));
    assert!(matches!(open_error(&machine, &set), RunFileError::Damaged(_)));
    rewrite(&Bytes::from(vec![b'x'; length as usize]));
    assert!(matches!(open_error(&machine, &set), RunFileError::NotARun(_)));
    let mut newer = whole.to_vec();
    newer[9] = 3;
    rewrite(&Bytes::from(newer));
    let found = open_error(&machine, &set);
    assert!(matches!(found, RunFileError::Newer { found: 3 }));
    assert!(found.to_string().contains("version 3"), "{found}");

    // An intact run under another run's file name.
    machine.apply(&rows, vec![put("b", "1")]);
    rows.flush(&directories()).unwrap();
    let other = rows.runs()[0];
    files.rename(&directories()[0].join(other.id.file_name()), &path).unwrap();
    assert!(matches!(open_error(&machine, &set), RunFileError::WrongRun));

    files.remove(&path).unwrap();
    assert!(matches!(open_error(&machine, &set), RunFileError::Missing));
    // One intact copy is enough.
    assert_exact(&machine, &machine.open(&set).unwrap().view());
}

/// Flushes, merges, purges and removes runs. `checkpointed` is updated at each durable checkpoint.
fn run_workload(machine: &mut Machine, rows: &LsmStore, checkpointed: &mut RunSet) -> Result<(), LsmError> {
    let mut checkpoint = || {
        *checkpointed = run_set(rows);
        rows.remove_obsolete_runs(&rows.pin(), &directories());
    };
    for round in 0..4 {
        let row = |n: usize| {
            if round == 3 { tombstone(&format!("k{n:02}")) } else { put(&format!("k{n:02}"), &format!("{round}")) }
        };
        machine.apply(rows, (round..20).step_by(1 + round % 2).map(row).collect());
        rows.flush(&directories())?;
        checkpoint();
        let policy = CompactionPolicy { width_min: 3, ..CompactionPolicy::default() };
        while let Some(plan) = rows.plan_compaction(&policy) {
            rows.compact(&plan.work, &directories())?;
            checkpoint();
        }
    }
    Ok(())
}

#[test]
fn latest_checkpoint_survives_power_failure_at_any_point() {
    let new_machine = |seed| {
        let mut machine = Machine::with_runs_of(seed, 512);
        machine.sizes.run_set_bytes = 300;
        machine
    };
    let total = {
        let (mut machine, mut checkpointed) = (new_machine(0), RunSet::empty());
        let rows = machine.open(&checkpointed).unwrap();
        run_workload(&mut machine, &rows, &mut checkpointed).unwrap();
        assert!(checkpointed.manifest().is_some());
        machine.files.changes()
    };
    assert!(total > 200, "{total} changes");
    for after in 0..total {
        for seed in 0..3 {
            let seed = after * 3 + seed;
            let mut machine = new_machine(seed);
            let rows = machine.open(&RunSet::empty()).unwrap();
            let mut checkpointed = RunSet::empty();
            machine.files.power_off_after(after);
            let _ = run_workload(&mut machine, &rows, &mut checkpointed);
            machine.files.crash();
            let rows =
                machine.open(&checkpointed).unwrap_or_else(|error| panic!("seed {seed}, after {after}: {error}"));
            assert_exact(&machine, &rows.view());
            // Files left by the crash do not interfere with further work.
            run_workload(&mut machine, &rows, &mut checkpointed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert_exact(&machine, &rows.view());
            for directory in directories() {
                assert_eq!(run_files(&machine, &directory).len(), rows.runs().len(), "seed {seed}, after {after}");
            }
        }
    }
}

#[test]
fn failure_at_any_sync_changes_nothing_even_if_it_is_the_manifests() {
    for failing in 0.. {
        let mut machine = Machine::with_runs_of(failing, 2000);
        machine.sizes.run_set_bytes = 0;
        let rows = machine.open(&RunSet::empty()).unwrap();
        let (files, syncs) = (machine.files.clone(), AtomicU64::new(0));
        machine.files.before_each(move |operation, _| {
            if operation == FileOperation::Sync && syncs.fetch_add(1, Ordering::Relaxed) == failing {
                files.fail_next(FileOperation::Sync, "");
            }
        });
        let mut failures = 0;
        let mut attempt = |work: &dyn Fn() -> Result<bool, LsmError>| {
            let before = run_set(&rows);
            work().unwrap_or_else(|_| {
                failures += 1;
                assert_eq!(run_set(&rows), before);
                work().unwrap()
            })
        };
        for _ in 0..2 {
            fill(&mut machine, &rows, "a", 30);
            attempt(&|| rows.flush(&directories()).map(|index| index.is_some()));
        }
        let work = merge_of(&rows, 0, 2);
        while attempt(&|| rows.compact(&work, &directories())) {}
        rows.remove_obsolete_runs(&rows.pin(), &directories());
        assert_exact(&machine, &machine.open(&run_set(&rows)).unwrap().view());
        if failures == 0 {
            return assert!(failing > 20, "{failing} syncs");
        }
    }
}

#[test]
fn lookups_work_without_a_damaged_filter() {
    let (machine, rows, _) = with_a_run(14);
    // Damage the filter. It has 384 bytes, and only the footer (68 bytes) and the trailer (64) follow it.
    let offset = rows.runs()[0].file_bytes - 64 - 68 - 100;
    (0..3).for_each(|drive| machine.files.flip_bit(&path_of(&rows, drive), offset, 0).unwrap());
    assert_exact(&machine, &rows.view());
    assert!(!rows.take_damage().is_empty());
}

#[test]
fn repair_combines_copies_that_are_damaged_in_different_blocks() {
    let (mut machine, _, set) = with_a_run(15);
    machine.sizes.open_files = 0;
    let rows = machine.open(&set).unwrap();
    for (drive, offset) in [(0, 5000), (1, 15_000), (2, 15_000)] {
        machine.files.flip_bit(&path_of(&rows, drive), offset, 0).unwrap();
    }
    assert_eq!(rows.repair_run(rows.runs()[0].id, &directories()).unwrap().written.len(), 3);
    assert_exact(&machine, &rows.view());
}

#[test]
fn failed_flush_or_compaction_can_be_retried() {
    let operations =
        [FileOperation::Name, FileOperation::Write, FileOperation::Sync, FileOperation::SyncDir, FileOperation::Read];
    for (seed, operation) in operations.into_iter().enumerate() {
        let mut machine = Machine::new(seed as u64);
        let rows = machine.open(&RunSet::empty()).unwrap();
        fill(&mut machine, &rows, "a", 100);
        let before = run_set(&rows);
        machine.files.set_plan(match operation {
            FileOperation::Write => FaultPlan { write_error: 1.0, ..FaultPlan::default() },
            FileOperation::Read => FaultPlan { read_error: 1.0, ..FaultPlan::default() },
            FileOperation::Sync => FaultPlan { sync_error: 1.0, ..FaultPlan::default() },
            _ => FaultPlan::default(),
        });
        if matches!(operation, FileOperation::Name | FileOperation::SyncDir) {
            // Fail the next sync of one drive's directory, or the next name operation on any path.
            machine.files.fail_next(operation, if operation == FileOperation::SyncDir { "drive1/rows" } else { "" });
        }
        let error = rows.flush(&directories()).unwrap_err();
        assert!(matches!(error, LsmError::Write { .. } | LsmError::ReadBack(_)), "{operation:?}: {error}");
        assert_eq!(run_set(&rows), before);
        assert!(rows.stats().flush_pending);
        machine.files.set_plan(FaultPlan::default());
        // Applies and reads continue after the failure.
        machine.apply(&rows, vec![put("a000001", "newer"), tombstone("a000002")]);
        assert_exact(&machine, &rows.view());
        rows.flush(&directories()).unwrap().unwrap();
        assert_eq!(run_set(&rows).index(), LogIndex(10), "the frozen memtable is flushed first");
        rows.flush(&directories()).unwrap().unwrap();
        assert_eq!(run_set(&rows).index(), LogIndex(11));
        assert_exact(&machine, &rows.view());

        machine.files.set_plan(FaultPlan { read_error: 1.0, ..FaultPlan::default() });
        assert!(merge(&rows, 0, 2).is_err());
        machine.files.set_plan(FaultPlan::default());
        assert_exact(&machine, &rows.view());
        merge(&rows, 0, 2).unwrap();
        assert_exact(&machine, &rows.view());
        let set = run_set(&rows);
        rows.remove_obsolete_runs(&rows.pin(), &directories());
        assert_exact(&machine, &machine.open(&set).unwrap().view());
    }
}

#[test]
fn full_disk_fails_flush_with_path() {
    let mut machine = Machine::new(9);
    let rows = machine.open(&RunSet::empty()).unwrap();
    fill(&mut machine, &rows, "a", 1000);
    machine.files.set_plan(FaultPlan { capacity_bytes: 100_000, ..FaultPlan::default() });
    let error = rows.flush(&directories()).unwrap_err();
    assert!(matches!(&error, LsmError::Write { .. }) && error.to_string().contains("/drive"), "{error}");
    assert_exact(&machine, &rows.view());
    // Remove the partial files and retry with more capacity.
    rows.remove_obsolete_runs(&rows.pin(), &directories());
    machine.files.set_plan(FaultPlan::default());
    rows.flush(&directories()).unwrap();
    assert_exact(&machine, &machine.open(&run_set(&rows)).unwrap().view());
}

#[test]
fn partly_applied_index_is_invisible_and_stops_store() {
    let mut machine = Machine::new(8);
    let rows = machine.open(&RunSet::empty()).unwrap();
    machine.apply(&rows, vec![put("a", "1"), put("b", "1")]);
    // A batch with a repeated key makes `apply` panic after it has written the first row.
    let apply = || rows.apply(LogIndex(2), &[put("a", "2"), put("a", "3")]);
    assert!(catch_unwind(AssertUnwindSafe(apply)).is_err());
    assert!(matches!(rows.apply(LogIndex(2), &[put("b", "2")]), Err(LsmError::Stopped)));
    assert_eq!(rows.applied(), LogIndex(1));
    assert_exact(&machine, &rows.view());
    assert!(matches!(rows.flush(&directories()), Err(LsmError::Stopped)));
}

#[test]
fn replaced_runs_are_removed_only_after_their_last_view() {
    let mut machine = Machine::new(7);
    machine.sizes.open_files = 0;
    let rows = machine.open(&RunSet::empty()).unwrap();
    fill(&mut machine, &rows, "a", 300);
    rows.flush(&directories()).unwrap();
    fill(&mut machine, &rows, "b", 300);
    rows.flush(&directories()).unwrap();
    let view = rows.view();
    let mut cursor = view.cursor(b"a", None).unwrap();
    cursor.next_row().unwrap();
    machine.apply(&rows, vec![tombstone("a000005")]);
    rows.flush(&directories()).unwrap();
    merge(&rows, 0, 3).unwrap();
    let removed = rows.remove_obsolete_runs(&rows.pin(), &directories());
    assert_eq!((removed.removed, removed.deferred), (3, 6));
    assert_exact(&machine, &view);
    let mut rest = 1;
    while cursor.next_row().unwrap().is_some() {
        rest += 1;
    }
    assert_eq!(rest, 600);
    drop((view, cursor));
    assert_eq!(rows.remove_obsolete_runs(&rows.pin(), &directories()).removed, 6);
}

#[test]
fn scrub_finds_corruption_in_unread_copy() {
    let (machine, rows, _) = with_a_run(12);
    let run = rows.runs()[0].id;
    let read_back = || {
        let mut scrub = rows.begin_scrub(run).unwrap();
        while !scrub.step(1)? {}
        Ok::<(), LsmError>(())
    };
    read_back().unwrap();
    machine.files.flip_bit(&path_of(&rows, 2), 5000, 3).unwrap();
    assert_exact(&machine, &rows.view());
    assert!(rows.take_damage().is_empty(), "reads go to the first copy");
    let error = read_back().unwrap_err();
    assert!(matches!(&error, LsmError::ReadBack(bad) if bad.path == path_of(&rows, 2)), "{error}");
    rows.verify_readable().unwrap();
    assert_eq!(rows.repair_run(run, &directories()).unwrap().written, [path_of(&rows, 2)]);
    read_back().unwrap();

    // Remove a copy that the store still has open. The check must notice that its name is gone.
    machine.files.remove(&path_of(&rows, 0)).unwrap();
    let error = read_back().unwrap_err();
    assert!(matches!(&error, LsmError::ReadBack(bad) if matches!(bad.reason, RunFileError::Missing)), "{error}");
    assert_eq!(rows.repair_run(run, &directories()).unwrap().written, [path_of(&rows, 0)]);
    read_back().unwrap();
}

#[test]
fn bad_copy_is_kept_if_it_cannot_be_rebuilt() {
    let (machine, rows, set) = with_a_run(13);
    for drive in 0..3 {
        machine.files.flip_bit(&path_of(&rows, drive), 5000 + drive as u64, 0).unwrap();
    }
    assert!(matches!(rows.verify_readable(), Err(LsmError::BlockUnavailable { block: 1, .. })));
    let error = rows.repair_run(rows.runs()[0].id, &directories()).unwrap_err();
    assert!(matches!(error, LsmError::BlockUnavailable { block: 1, .. }), "{error}");
    let rows = machine.open(&set).unwrap();
    assert_eq!(rows.view().get(b"a000000").unwrap().unwrap().len(), 101, "other blocks are served from all copies");
    for directory in directories() {
        assert_eq!(run_files(&machine, &directory).len(), 1);
    }
}

#[test]
fn interrupted_repair_keeps_the_blocks_of_a_bad_copy() {
    for changes in 0..20 {
        let (machine, rows, set) = with_a_run(changes);
        for (drive, offset) in [(0, 5000), (1, 10_000), (2, 10_000)] {
            machine.files.flip_bit(&path_of(&rows, drive), offset, 0).unwrap();
        }
        machine.files.power_off_after(changes);
        drop(rows.repair_run(rows.runs()[0].id, &directories()));
        machine.files.crash();
        let rows = machine.open(&set).unwrap();
        rows.repair_run(rows.runs()[0].id, &directories()).unwrap();
        assert_exact(&machine, &rows.view());
    }
}
