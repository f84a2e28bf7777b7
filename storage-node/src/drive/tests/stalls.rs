//! Tests of slow, hung and full drives, and of their statistics.

use std::sync::Condvar;
use std::time::Duration;

use cairn_core::fault::FaultKind;
use cairn_test_support::faulty_fs::FileOperation;
use futures::future::join_all;

use super::*;
use cairn_test_support::chunk_conformance::{assert_holds, name, record};

/// Blocks all disk operations while it is set.
#[derive(Debug, Default)]
struct Hold {
    held: Mutex<bool>,
    changed: Condvar,
}

impl Hold {
    fn set(&self, held: bool) {
        *self.held.lock() = held;
        self.changed.notify_all();
    }

    fn pass(&self) {
        drop(self.changed.wait_while(self.held.lock(), |held| *held).unwrap());
    }
}

/// Opens a drive on its own uncached disk, and returns the handle that blocks that disk.
fn drive_on_hold(options: &DriveOptions) -> (Arc<Drive>, Arc<Hold>) {
    let files = FaultyFs::new(1, FaultPlan { cache_miss: 1.0, ..FaultPlan::default() });
    let drive = open(format(files.shared(), Path::new("/drive")), options, 1).unwrap();
    let hold = Arc::new(Hold::default());
    let holding = hold.clone();
    files.before_each(move |_: FileOperation, _: &Path| holding.pass());
    (drive, hold)
}

fn waiting(drive: &Drive) -> usize {
    let load = drive.stats().load;
    load.puts_waiting + load.reads_waiting
}

#[test]
fn hung_drive_queues_are_bounded_and_other_drives_are_unaffected() {
    const WAITING_MAX: usize = 40;
    let options = DriveOptions {
        reads_max: 4,
        waiting_max: WAITING_MAX,
        queue_bytes: 64 * 1024,
        ..options(WriterMode::Thread, IndexKind::Memory)
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap();
    runtime.block_on(async {
        let (hung, hold) = drive_on_hold(&options);
        let (healthy, _) = drive_on_hold(&options);
        for drive in [&hung, &healthy] {
            for counter in 0..20 {
                drive.put(record(name(counter, 0), 9000)).await.unwrap();
            }
        }
        hold.set(true);
        let calls: Vec<_> = (0..200u64)
            .map(|counter| {
                let hung = hung.clone();
                tokio::spawn(async move {
                    if counter % 2 == 0 {
                        hung.put(record(name(1000 + counter, 0), 9000)).await
                    } else {
                        hung.get(name(counter % 20, 0), 0..9000).await.map(drop)
                    }
                })
            })
            .collect();
        // The healthy drive completes its work while the other is hung.
        let work = async {
            for counter in 0..200 {
                healthy.put(record(name(1000 + counter, 0), 9000)).await.unwrap();
                assert_holds(&*healthy, &record(name(counter % 20, 0), 9000)).await;
            }
            join_all((0..20).map(|counter| healthy.delete(name(counter, 0)))).await
        };
        let deleted =
            tokio::time::timeout(Duration::from_secs(60), work).await.expect("the healthy drive is not blocked");
        assert!(deleted.into_iter().all(|result| result.unwrap()));

        // None of the 100 puts and 100 reads on the hung drive has completed. Both of its queues fill, and it rejects the rest.
        let full = async {
            while waiting(&hung) < 2 * WAITING_MAX {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), full).await.expect("both queues fill");
        let load = hung.stats().load;
        assert!(load.puts_waiting <= WAITING_MAX && load.reads_waiting <= WAITING_MAX, "{load:?}");
        assert!(load.queued_bytes <= 64 * 1024 && load.reads_in_flight <= 4, "{load:?}");
        assert!(matches!(hung.get(name(3, 0), 0..9000).await, Err(ChunkError::Busy(DRIVE))), "{load:?}");
        hold.set(false);
        let (mut served, mut busy) = (0, 0);
        for result in calls {
            match result.await.unwrap() {
                Ok(()) => served += 1,
                Err(ChunkError::Busy(DRIVE)) => busy += 1,
                Err(other) => panic!("{other}"),
            }
        }
        assert!(served >= WAITING_MAX && busy > 0, "{served} were served, {busy} were rejected");
        let load = hung.stats().load;
        assert_eq!(load, crate::Load::default(), "the queues are empty");
        assert_consistent(&hung).await;
        assert_eq!(hung.health().errors, 0, "a slow drive has no errors");
    });
}

/// A panic of the writer thread must be reported. It is easily missed, since the process continues and the journal merely looks
/// closed.
#[test]
fn writer_panic_makes_drive_read_only() {
    one_thread().block_on(async {
        let disk = Simulated::new(1, FaultPlan::default());
        let drive = disk.open(1);
        drive.put(record(name(1, 0), 5000)).await.unwrap();
        disk.files.before_each(|operation, _| assert_ne!(operation, FileOperation::Sync, "injected panic"));
        assert!(drive.put(record(name(2, 0), 5000)).await.is_err());
        disk.files.stop_faults();
        assert!(!drive.check_files().await, "no further checks are needed");
        assert!(drive.health().writable.unwrap_err().message.contains("panicked"));
        assert!(matches!(drive.put(record(name(3, 0), 5000)).await, Err(ChunkError::ReadOnly(..))));
        assert_holds(&*drive, &record(name(1, 0), 5000)).await;
    });
}

#[test]
fn latencies_are_recorded_per_operation() {
    let clock = ManualClock::at(WallTime(5));
    let files = FaultyFs::new(1, FaultPlan { cache_miss: 1.0, ..FaultPlan::default() });
    one_thread().block_on(async {
        let dir = format(files.shared(), Path::new("/drive"));
        let drive = Drive::open(dir, &simulated(), clock.clone(), SeededEntropy::new(1)).unwrap();
        files.before_each(move |operation, _| {
            clock.advance(match operation {
                FileOperation::Sync => Duration::from_millis(10),
                FileOperation::Read => Duration::from_millis(2),
                _ => Duration::ZERO,
            });
        });
        for counter in 0..50 {
            drive.put(record(name(counter, 0), 100)).await.unwrap();
            drop(drive.get(name(counter, 0), 0..100).await.unwrap());
        }
        assert!(drive.get(name(99, 0), 0..1).await.is_err());
        let found = drive.latencies();
        assert_eq!(
            (found.put.count, found.get.count, found.delete.count),
            (50, 50, 0),
            "failed operations are not recorded"
        );
        assert!(found.put.p50 >= Duration::from_millis(10) && found.put.p50 < Duration::from_millis(12), "{found:?}");
        assert!(found.get.p99 >= Duration::from_millis(2) && found.get.p99 < Duration::from_millis(3), "{found:?}");
        assert_eq!(found, drive.stats().latencies);
    });
}

#[test]
fn space_accounting_matches_file_system() {
    one_thread().block_on(async {
        let disk = Simulated::new(1, FaultPlan::default());
        let drive = disk.open(1);
        let allocated = || -> u64 {
            let files = disk.segments().into_iter().map(|path| disk.files.open(&path).unwrap());
            files.map(|file| file.allocated_bytes().unwrap()).sum()
        };
        for counter in 0..60 {
            drive.put(record(name(counter, 0), 5000)).await.unwrap();
            assert_eq!(drive.stats().space.allocated_bytes(), allocated());
        }
        for counter in (0..60).step_by(2) {
            assert!(drive.delete(name(counter, 0)).await.unwrap());
            let stats = drive.stats();
            assert_eq!(stats.space.allocated_bytes(), allocated(), "after deleting {counter}");
            assert_eq!(stats.space.live_bytes, drive.health().live_bytes);
        }
        let stats = drive.stats();
        assert_eq!((stats.chunks, stats.space.live_bytes), (30, 30 * 8192));
        assert!(stats.space.punched_bytes > 0 && stats.space.free_bytes > 0);
    });
}

/// The disk is filled from outside, stays full across a restart, and is then freed.
#[test]
fn writes_resume_after_full_disk_is_freed() {
    let disk = Simulated::new(1, FaultPlan::default());
    let fill = |full: bool| {
        let capacity_bytes = if full { 0 } else { FaultPlan::default().capacity_bytes };
        disk.files.set_plan(FaultPlan { capacity_bytes, ..FaultPlan::default() });
    };
    for seed in 0..3 {
        one_thread().block_on(async {
            fill(false);
            let drive = disk.open(seed);
            drive.put(record(name(seed * 1000, 0), 5000)).await.unwrap();
            fill(true);
            let mut counter = seed * 1000 + 1;
            while drive.put(record(name(counter, 0), 5000)).await.is_ok() {
                counter += 1;
                assert!(counter < seed * 1000 + 100, "the segment eventually fills");
            }
            assert!(matches!(drive.put(record(name(counter, 0), 5000)).await, Err(ChunkError::Full(DRIVE))));
        });
        one_thread().block_on(async {
            // A full drive can be opened, read and deleted from.
            let drive = disk.open(seed + 10);
            assert_eq!(
                drive.filesystem(),
                FsCapabilities::ALL,
                "a full filesystem cannot be probed, so its type decides"
            );
            assert_holds(&*drive, &record(name(seed * 1000, 0), 5000)).await;
            assert!(drive.delete(name(seed * 1000, 0)).await.unwrap());
            assert_eq!(drive.health().writable, Ok(()));
            fill(false);
            drive.put(record(name(seed * 1000, 0), 5000)).await.unwrap();
            assert_holds(&*drive, &record(name(seed * 1000, 0), 5000)).await;
            assert_consistent(&drive).await;
        });
    }
}

#[tokio::test]
async fn hung_write_makes_drive_temporarily_read_only() {
    let (files, clock) = (FaultyFs::new(1, FaultPlan::default()), ManualClock::at(WallTime(5)));
    let (dir, options) = (format(files.shared(), Path::new("/drive")), options(WriterMode::Thread, IndexKind::Memory));
    let drive = Drive::open(dir, &options, clock.clone(), SeededEntropy::new(1)).unwrap();
    let (hold, syncing) = (Arc::new(Hold::default()), Arc::new(tokio::sync::Notify::new()));
    let (holding, notify) = (hold.clone(), syncing.clone());
    hold.set(true);
    files.before_each(move |operation: FileOperation, _: &Path| {
        if operation == FileOperation::Sync {
            notify.notify_one();
            holding.pass();
        }
    });
    let meanwhile = async {
        syncing.notified().await;
        clock.advance(Duration::from_secs(29));
        assert_eq!(drive.writable(), Ok(()));
        clock.advance(Duration::from_secs(1));
        let fault = drive.health().writable.unwrap_err();
        assert_eq!((fault.kind, &*fault.message), (FaultKind::Hung, "a write has hung for 30 s"));
        assert!(matches!(drive.put(record(name(2, 0), 9000)).await, Err(ChunkError::ReadOnly(..))));
        hold.set(false);
    };
    tokio::join!(drive.put(record(name(1, 0), 9000)), meanwhile).0.unwrap();
    // The writer thread acknowledges the put before it clears its busy time, so wait until it has done both.
    drive.inner.journal.sync().await.unwrap();
    drive.put(record(name(2, 0), 9000)).await.unwrap();
    assert_consistent(&drive).await;
}
