//! Tests of the async handle, in both writer modes and on simulated and real disks.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::files::real::RealFs;
use crate::tests::{Recorder, append, body, disk, name, open, options};
use crate::{FileSystem, RecoveryReport};
use cairn_test_support::faulty_fs::{FaultyFs, FileOperation};

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().build().unwrap()
}

fn start(files: &FaultyFs, mode: WriterMode) -> JournalHandle {
    JournalHandle::start(open(files).0, mode, "test-journal", JournalHandle::QUEUE_BYTES).unwrap()
}

async fn append_all(handle: &JournalHandle, numbers: std::ops::Range<u64>) -> Vec<SharedResult<RecordLocation>> {
    let tasks: Vec<_> = numbers
        .map(|number| {
            let handle = handle.clone();
            tokio::spawn(async move { handle.append(append(number, 3000)).await })
        })
        .collect();
    let mut locations = Vec::new();
    for task in tasks {
        locations.push(task.await.unwrap());
    }
    locations
}

#[test]
fn concurrent_appends_are_group_committed() {
    for mode in [WriterMode::Thread, WriterMode::Task] {
        runtime().block_on(async {
            let files = disk(1);
            let handle = start(&files, mode);
            let before = files.changes();
            let locations = append_all(&handle, 0..100).await;
            let changes = files.changes() - before;
            for (number, location) in locations.into_iter().enumerate() {
                let record = handle.reader().read_record(location.unwrap(), &name(number as u64)).unwrap();
                assert_eq!(record.body, body(number as u64, 3000));
            }
            if mode == WriterMode::Task {
                assert!(changes < 20, "{changes} changes: create, allocate, header, two syncs, then few groups");
            }
            handle.close().await.unwrap();
            assert!(matches!(*handle.append(append(7, 1)).await.unwrap_err(), JournalError::Closed));
            assert!(matches!(handle.submit(append(7, 1), |_| {}), Err(JournalError::Closed)));
            assert!(matches!(*handle.sync().await.unwrap_err(), JournalError::Closed));
            assert!(matches!(*handle.close().await.unwrap_err(), JournalError::Closed));
            let (_, recovery, recorder) = open(&files);
            assert!(recovery.clean);
            assert_eq!(recorder.found.len(), 100);
        });
    }
}

#[test]
fn task_mode_is_deterministic() {
    let locations = || {
        runtime().block_on(async {
            let handle = start(&disk(1), WriterMode::Task);
            append_all(&handle, 0..50).await.into_iter().map(|location| location.unwrap()).collect::<Vec<_>>()
        })
    };
    assert_eq!(locations(), locations());
}

#[test]
fn failed_sync_fails_every_append_in_group() {
    for mode in [WriterMode::Thread, WriterMode::Task] {
        runtime().block_on(async {
            let files = disk(1);
            let handle = start(&files, mode);
            handle.append(append(1000, 10)).await.unwrap();
            files.fail_next(FileOperation::Sync, ".segment");
            let results = append_all(&handle, 0..20).await;
            for result in results {
                let error = result.unwrap_err();
                assert!(matches!(*error, JournalError::Io { .. } | JournalError::Poisoned(_)), "{error}");
            }
            assert!(handle.poisoned().is_some());
            assert!(matches!(*handle.close().await.unwrap_err(), JournalError::Poisoned(_)));
        });
    }
}

#[test]
fn submitted_records_complete_once_and_in_order() {
    runtime().block_on(async {
        let handle = start(&disk(1), WriterMode::Task);
        let (results, mut completed) = tokio::sync::mpsc::unbounded_channel();
        for number in 0..30 {
            let results = results.clone();
            handle
                .submit(append(number, 100), move |location| results.send((number, location.unwrap())).unwrap())
                .unwrap();
        }
        drop(results);
        let mut all = Vec::new();
        while let Some(result) = completed.recv().await {
            all.push(result);
        }
        assert!(all.iter().map(|(number, _)| *number).eq(0..30));
        assert!(all.iter().map(|(_, location)| *location).is_sorted());
    });
}

#[test]
fn queue_is_bounded() {
    runtime().block_on(async {
        let journal = open(&disk(1)).0;
        let handle = JournalHandle::start(journal, WriterMode::Task, "small", 10 * BLOCK_BYTES).unwrap();
        let completed = Arc::new(AtomicUsize::new(0));
        let count = || {
            let completed = completed.clone();
            move |location: SharedResult<RecordLocation>| {
                location.unwrap();
                completed.fetch_add(1, Ordering::SeqCst);
            }
        };
        // The writer task has not run yet, so nothing leaves the queue. Five records of two blocks each fill it.
        let taken = (0..10).take_while(|&number| handle.submit(append(number, 5000), count()).is_ok()).count();
        assert_eq!(taken, 5);
        assert!(matches!(handle.submit(append(9, 5000), count()), Err(JournalError::Busy)));
        // `append` waits for space, even for a record larger than the queue.
        handle.append(append(99, 100_000)).await.unwrap();
        assert_eq!(completed.load(Ordering::SeqCst), 5);
        let error = handle.append(append(99, 2_000_000)).await.unwrap_err();
        assert!(matches!(*error, JournalError::TooLarge { .. }));
    });
}

#[test]
fn handle_punches_records_and_removes_segments() {
    runtime().block_on(async {
        let files = disk(1);
        let journal = crate::tests::try_open(&files, options(1, 64 * 1024)).unwrap().0;
        let handle = JournalHandle::start(journal, WriterMode::Thread, "t", JournalHandle::QUEUE_BYTES).unwrap();
        let mut locations = Vec::new();
        for number in 0..20 {
            locations.push(handle.append(append(number, 9000)).await.unwrap());
        }
        assert!(handle.punch(locations[0], name(0)).await.unwrap());
        assert!(!handle.punch(locations[0], name(0)).await.unwrap());
        handle.sync().await.unwrap();
        let last = locations[19].segment;
        assert!(handle.remove_segment(locations[0].segment).await.unwrap());
        assert!(handle.remove_segments_below(last).await.unwrap() > 1);
        assert_eq!(handle.reader().segments(), [last]);
        assert_eq!(handle.usage().segments, 1);
    });
}

#[test]
fn dropped_handle_drains_queue_without_clean_marker() {
    let files = disk(1);
    runtime().block_on(async {
        let handle = start(&files, WriterMode::Task);
        let (done, result) = oneshot::channel();
        handle.submit(append(1, 10), move |location| drop(done.send(location))).unwrap();
        drop(handle);
        result.await.unwrap().unwrap();
        tokio::task::yield_now().await;
    });
    let (_, recovery, recorder): (_, RecoveryReport, _) = open(&files);
    assert!(!recovery.clean);
    assert_eq!(recorder.found.len(), 1);
}

#[test]
fn acknowledged_records_survive_reopen_on_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let files: Arc<dyn FileSystem> = RealFs::shared();
    let options = || options(1, 8 * 1024 * 1024);
    let mut all = Vec::new();
    for round in 0..3u64 {
        let mut recorder = Recorder::default();
        let (journal, recovery) = Journal::open(files.clone(), dir.path(), options(), &mut recorder).unwrap();
        assert_eq!(recovery.clean, round != 1);
        assert_eq!(recorder.found.len(), all.len());
        assert_eq!(recorder.damage, []);
        let handle = JournalHandle::start(journal, WriterMode::Thread, "real", JournalHandle::QUEUE_BYTES).unwrap();
        for &(number, location) in &all {
            assert_eq!(handle.reader().read_record(location, &name(number)).unwrap().body, body(number, 300_000));
        }
        runtime().block_on(async {
            for number in round * 20..round * 20 + 20 {
                all.push((number, handle.append(append(number, 300_000)).await.unwrap()));
            }
            let (number, location) = all.remove(0);
            let before = handle.usage();
            assert!(handle.punch(location, name(number)).await.unwrap());
            match cairn_platform::is_portable() {
                true => assert_eq!(handle.usage().punched_bytes, 0, "no space is freed without holes"),
                false => assert_eq!(handle.usage().punched_bytes, before.punched_bytes + location.stored_bytes()),
            }
            if round > 0 {
                handle.close().await.unwrap();
            } else {
                // Do not close the journal in this round. Only wait until its writer is idle.
                handle.sync().await.unwrap();
            }
        });
    }
}

#[test]
fn writer_panic_poisons_journal() {
    for mode in [WriterMode::Thread, WriterMode::Task] {
        runtime().block_on(async {
            let handle = start(&disk(1), mode);
            let failed: SharedResult<()> = handle.control(|_| panic!("simulated assertion failure")).await;
            assert!(matches!(*failed.unwrap_err(), JournalError::Closed));
            while handle.poisoned().is_none() {
                tokio::task::yield_now().await;
            }
            assert!(matches!(*handle.append(append(1, 10)).await.unwrap_err(), JournalError::Closed));
        });
    }
}
