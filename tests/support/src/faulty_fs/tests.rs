//! Tests that the simulated filesystem produces the faults that it documents. Crash tests depend on that.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::*;

const DIR: &str = "/disk";

fn disk(seed: u64, plan: FaultPlan) -> FaultyFs {
    let files = FaultyFs::new(seed, plan);
    files.create_dir_all(Path::new(DIR)).unwrap();
    files
}

fn path(name: &str) -> PathBuf {
    Path::new(DIR).join(name)
}

fn durable_file(files: &FaultyFs, name: &str, length: u64) -> Arc<dyn File> {
    let file = files.create(&path(name)).unwrap();
    file.allocate(length).unwrap();
    file.sync_data().unwrap();
    files.sync_dir(Path::new(DIR)).unwrap();
    file
}

fn visible(file: &dyn File) -> Vec<u8> {
    let mut buffer = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut buffer, 0).unwrap();
    buffer
}

#[test]
fn false_reads_leave_the_data_intact_and_rot_does_not() {
    let files = disk(1, FaultPlan::default());
    let file = durable_file(&files, "f", 8192);
    for (byte, offset) in [(1, 0), (2, 0), (3, 4096)] {
        file.write_all_vectored_at(&[Bytes::from(vec![byte; 4096])], offset).unwrap();
    }
    file.sync_data().unwrap();
    let first_bytes = |plan| {
        files.set_plan(plan);
        (0..32).map(|_| visible(&*file)[0]).collect::<BTreeSet<u8>>()
    };
    assert_eq!(first_bytes(FaultPlan { stale_read: 1.0, ..FaultPlan::default() }), [1, 2].into());
    assert_eq!(first_bytes(FaultPlan { misdirected_read: 1.0, ..FaultPlan::default() }), [2, 3].into());
    assert_eq!(first_bytes(FaultPlan::default()), [2].into());
    let before = visible(&*file);
    assert_eq!(files.rot(Path::new(DIR), 1.0), 2);
    files.crash();
    let after = visible(&*files.open(&path("f")).unwrap());
    assert_eq!(before.iter().zip(after).map(|(old, new)| (old ^ new).count_ones()).sum::<u32>(), 2);
}

/// Returns a file's contents after a synced write, two unsynced writes and a crash.
fn after_crash(seed: u64) -> Vec<u8> {
    let files = disk(seed, FaultPlan::default());
    let file = durable_file(&files, "f", 8192);
    file.write_all_vectored_at(&[Bytes::from(vec![1; 4096])], 0).unwrap();
    file.sync_data().unwrap();
    file.write_all_vectored_at(&[Bytes::from(vec![2; 2048])], 0).unwrap();
    file.write_all_vectored_at(&[Bytes::from(vec![3; 4096])], 4096).unwrap();
    files.crash();
    assert!(file.len().is_err(), "a crash invalidates open files");
    visible(&*files.open(&path("f")).unwrap())
}

#[test]
fn unsynced_writes_may_be_lost_torn_or_reordered() {
    let mut seen = BTreeSet::new();
    for seed in 0..200 {
        let bytes = after_crash(seed);
        assert!(bytes[2048..4096].iter().all(|&byte| byte == 1), "synced bytes stay, seed {seed}");
        assert!(bytes[..2048].iter().all(|&byte| byte == 1 || byte == 2), "seed {seed}");
        assert!(bytes[4096..].iter().all(|&byte| byte == 0 || byte == 3), "seed {seed}");
        let kind = |bytes: &[u8], new: u8| match bytes.iter().filter(|&&byte| byte == new).count() {
            0 => "lost",
            all if all == bytes.len() => "kept",
            _ => "torn",
        };
        seen.insert((kind(&bytes[..2048], 2), kind(&bytes[4096..], 3)));
        assert_eq!(bytes, after_crash(seed), "one seed, one outcome");
    }
    for first in ["lost", "kept", "torn"] {
        for second in ["lost", "kept", "torn"] {
            assert!(seen.contains(&(first, second)), "never observed: first {first}, second {second}");
        }
    }
}

#[test]
fn unsynced_directory_changes_may_be_lost() {
    let mut survived = BTreeSet::new();
    for seed in 0..50 {
        let files = disk(seed, FaultPlan::default());
        durable_file(&files, "old", 0);
        let new = files.create(&path("new")).unwrap();
        new.sync_data().unwrap();
        files.remove(&path("old")).unwrap();
        files.crash();
        survived.insert((files.open(&path("old")).is_ok(), files.open(&path("new")).is_ok()));
    }
    assert_eq!(survived.len(), 4, "every combination occurs");
}

#[test]
fn failed_sync_leaves_data_only_in_page_cache() {
    let mut arrived = 0;
    for seed in 0..20 {
        let files = disk(seed, FaultPlan::default());
        let file = durable_file(&files, "f", 4096);
        file.write_all_vectored_at(&[Bytes::from(vec![9; 4096])], 0).unwrap();
        files.fail_next(FileOperation::Sync, "f");
        assert!(file.sync_data().is_err());
        file.sync_data().unwrap();
        assert_eq!(visible(&*file), [9; 4096], "the data stays visible");
        let mut device = [0; 4096];
        file.read_exact_at_direct(&mut device, 0).unwrap();
        let mut again = [0; 4096];
        file.read_exact_at_direct(&mut again, 0).unwrap();
        assert_eq!(again, device, "the second sync brought nothing more");
        files.crash();
        assert_eq!(visible(&*files.open(&path("f")).unwrap()), device, "but what had arrived is durable");
        arrived += usize::from(device == [9; 4096]);
    }
    assert!(arrived < 20, "a failed sync loses something");
}

#[test]
fn unsynced_punch_may_be_lost() {
    let mut back = 0;
    for seed in 0..20 {
        let files = disk(seed, FaultPlan::default());
        let file = durable_file(&files, "f", 0);
        file.write_all_vectored_at(&[Bytes::from(vec![9; 4096])], 0).unwrap();
        file.sync_data().unwrap();
        file.punch(0, 4096).unwrap();
        files.crash();
        back += usize::from(visible(&*files.open(&path("f")).unwrap()) == [9; 4096]);
    }
    assert!(back > 0 && back < 20);
}

#[test]
fn capacity_is_enforced() {
    let files = disk(1, FaultPlan { capacity_bytes: 4 * 4096, ..FaultPlan::default() });
    let file = files.create(&path("f")).unwrap();
    file.allocate(3 * 4096).unwrap();
    assert_eq!(files.space(Path::new(DIR)).unwrap().available_bytes, 4096);
    assert_eq!(file.allocate(5 * 4096).unwrap_err().kind(), io::ErrorKind::StorageFull);
    file.write_all_vectored_at(&[Bytes::from(vec![1; 3 * 4096])], 0).unwrap();
    file.punch(0, 2 * 4096).unwrap();
    assert_eq!(files.space(Path::new(DIR)).unwrap().available_bytes, 3 * 4096);
}

#[test]
fn power_can_fail_during_any_operation() {
    let run = |after: Option<u64>| {
        let files = disk(3, FaultPlan::default());
        if let Some(after) = after {
            files.power_off_after(after);
        }
        let all = || -> io::Result<()> {
            let file = files.create(&path("f"))?;
            file.write_all_vectored_at(&[Bytes::from_static(b"hello")], 0)?;
            file.sync_data()?;
            files.sync_dir(Path::new(DIR))
        };
        (all().is_ok(), files)
    };
    let (done, files) = run(None);
    assert!(done);
    let changes = files.changes();
    assert_eq!(changes, 4);
    for after in 0..changes {
        let (done, files) = run(Some(after));
        assert!(!done, "operations fail without power");
        assert!(files.list(Path::new(DIR)).is_err());
        files.crash();
        files.list(Path::new(DIR)).unwrap();
    }
}

#[test]
fn snapshots_are_independent() {
    let files = disk(1, FaultPlan::default());
    let file = durable_file(&files, "f", 0);
    file.write_all_vectored_at(&[Bytes::from_static(b"one")], 0).unwrap();
    file.sync_data().unwrap();
    let snapshot = files.snapshot();
    file.write_all_vectored_at(&[Bytes::from_static(b"two")], 0).unwrap();
    let other = FaultyFs::from_snapshot(2, FaultPlan::default(), snapshot);
    assert_eq!(visible(&*other.open(&path("f")).unwrap()), b"one");
    other.remove(&path("f")).unwrap();
    assert_eq!(visible(&*file), b"two");
}

#[test]
fn bit_flips_and_unreadable_ranges_are_localized() {
    let files = disk(1, FaultPlan::default());
    let file = durable_file(&files, "f", 8192);
    files.flip_bit(&path("f"), 5000, 3).unwrap();
    assert_eq!(visible(&*file)[5000], 8);
    files.set_unreadable(&path("f"), 4096..8192).unwrap();
    let mut buffer = [0; 4096];
    file.read_exact_at(&mut buffer, 0).unwrap();
    assert!(file.read_exact_at(&mut buffer, 1).is_err());
    assert!(file.read_exact_at_direct(&mut buffer, 4096).is_err());
    file.write_all_vectored_at(&[Bytes::from(vec![0; 4096])], 4096).unwrap();
    file.read_exact_at(&mut buffer, 4096).unwrap();
}

#[test]
fn silent_faults_lose_or_misdirect_writes() {
    for fault in [SilentFault::Lost, SilentFault::Misdirected] {
        let files = disk(1, FaultPlan::default());
        let file = durable_file(&files, "f", 0);
        let other = durable_file(&files, "other", 0);
        for file in [&file, &other] {
            file.write_all_vectored_at(&[Bytes::from(vec![1; 64 * 4096])], 0).unwrap();
            file.sync_data().unwrap();
        }
        files.corrupt_next(fault, "f");
        file.write_all_vectored_at(&[Bytes::from(vec![2; 4096])], 0).unwrap();
        file.sync_data().unwrap();
        other.sync_data().unwrap();
        assert_eq!(visible(&*file)[..4096], [2; 4096], "the write is visible at its offset");
        let mut device = [0; 4096];
        file.read_exact_at_direct(&mut device, 0).unwrap();
        assert_eq!(device, [1; 4096], "the device has what was there before");
        files.crash();
        let both =
            [visible(&*files.open(&path("f")).unwrap()), visible(&*files.open(&path("other")).unwrap())].concat();
        let strays = both.iter().filter(|&&byte| byte == 2).count();
        assert_eq!(strays, if fault == SilentFault::Lost { 0 } else { 4096 }, "{fault:?}");
    }
}

#[test]
fn hook_runs_before_each_operation() {
    let files = disk(1, FaultPlan::default());
    let seen = Arc::new(Mutex::new(Vec::new()));
    let (recorded, other) = (seen.clone(), files.clone());
    files.before_each(move |operation, path| {
        assert!(other.list(Path::new(DIR)).is_ok(), "no lock is held during the hook");
        recorded.lock().push((operation, path.to_owned()));
    });
    let file = durable_file(&files, "f", 4096);
    file.write_all_vectored_at(&[Bytes::from_static(b"x")], 0).unwrap();
    file.read_exact_at(&mut [0], 0).unwrap();
    assert!(file.read_exact_at_cached(&mut [0], 0).unwrap());
    let operations: Vec<FileOperation> = seen.lock().iter().map(|(operation, _)| *operation).collect();
    assert_eq!(operations, [FileOperation::Write, FileOperation::Sync, FileOperation::Write, FileOperation::Read]);
}
