//! Tests of a running log whose drives fail, hang, fill up or disappear.

use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use cairn_core::DriveId;
use cairn_core::clock::SystemClock;
use cairn_journal::WriterMode;
use cairn_journal::files::real::RealFs;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, FileOperation};

use super::fixture::{Fixture, entries, identity, vote};
use crate::{LogDrive, OpLog, Options};

/// Blocks a disk's syncs while it is closed.
#[derive(Clone, Default)]
struct Gate(Arc<(Mutex<bool>, Condvar)>);

impl Gate {
    fn on(disk: &FaultyFs) -> Self {
        let gate = Self::default();
        let hook_gate = gate.clone();
        disk.before_each(move |operation, _| {
            if operation == FileOperation::Sync {
                let (closed, opened) = &*hook_gate.0;
                let guard = closed.lock().unwrap();
                drop(opened.wait_while(guard, |closed| *closed).unwrap());
            }
        });
        gate
    }

    fn set_closed(&self, closed: bool) {
        *self.0.0.lock().unwrap() = closed;
        self.0.1.notify_all();
    }
}

const HEDGE_AFTER: Duration = Duration::from_millis(100);
const DRIVE_TIMEOUT: Duration = Duration::from_millis(500);

/// Opens a log on six drives with their own threads, so that one can hang independently. Its clock is advanced only by the test, so
/// a busy machine makes no other drive slow.
async fn threaded(seed: u64) -> (Fixture, OpLog, Vec<Gate>) {
    open_threaded(Fixture::new(seed, 6)).await
}

async fn open_threaded(mut fixture: Fixture) -> (Fixture, OpLog, Vec<Gate>) {
    fixture.options.hedge_after = HEDGE_AFTER;
    fixture.options.drive_timeout = DRIVE_TIMEOUT;
    let gates = fixture.disks.iter().map(|(_, disk)| Gate::on(disk)).collect();
    let drives =
        fixture.disks.iter().map(|(id, disk)| LogDrive { id: *id, dir: "/drive".into(), files: disk.shared() });
    let (log, _) =
        OpLog::open(drives.collect(), identity(), fixture.options.clone(), fixture.entropy.clone(), WriterMode::Thread)
            .await
            .unwrap();
    (fixture, log, gates)
}

async fn wait_until(what: &str, ready: impl Fn() -> bool) {
    let started_at = Instant::now();
    while !ready() {
        assert!(started_at.elapsed() < Duration::from_secs(20), "timed out after 20 s: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Appends an entry while `hung` drives hang. When the other drives have synced it, advances the clock by the hedge delay.
async fn append_past_hung_drives(fixture: &Fixture, log: &OpLog, index: u64, hung: usize) {
    let appended = log.append(vec![entries(index, &["hedged"])]).unwrap();
    wait_until("only the hung drives are awaited", || log.stats().awaited.len() == hung).await;
    fixture.clock.advance(HEDGE_AFTER);
    appended.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_sync_is_hedged() {
    let (fixture, log, gates) = threaded(1).await;
    for number in 0..20 {
        log.append(vec![entries(number, &["before"])]).unwrap().await.unwrap();
    }
    // Block two of the three drives in use.
    gates[0].set_closed(true);
    gates[1].set_closed(true);
    append_past_hung_drives(&fixture, &log, 20, 2).await;
    // The clock stands still, so these appends complete only if they do not wait for the hedge delay.
    for number in 21..60 {
        let appended = log.append(vec![entries(number, &["during"])]).unwrap();
        tokio::time::timeout(Duration::from_secs(20), appended).await.unwrap().unwrap();
    }
    let stats = log.stats();
    assert_eq!(stats.healthy[4..], [DriveId(1), DriveId(2)], "slow drives have the lowest priority");
    assert!(stats.hedged > 0 && stats.failed.is_empty(), "a slow drive is not treated as failed");
    gates.iter().for_each(|gate| gate.set_closed(false));
    log.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_drive_is_excluded_and_rereplicated() {
    let (fixture, log, gates) = threaded(2).await;
    for number in 0..50 {
        log.append(vec![entries(number, &["x"])]).unwrap().await.unwrap();
    }
    gates[0].set_closed(true);
    append_past_hung_drives(&fixture, &log, 50, 1).await;
    fixture.clock.advance(DRIVE_TIMEOUT);
    wait_until("the drive is excluded", || log.stats().failed == [DriveId(1)]).await;
    wait_until("all groups are fully replicated", || log.stats().under_replicated == 0).await;
    assert!(log.stats().copied >= 50, "{:?}", log.stats());
    gates[0].set_closed(false);
    wait_until("the drive is used again", || log.stats().healthy.len() == 6).await;
    assert_eq!(log.stats().failed, []);
    log.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stall_of_all_drives_causes_no_hedging() {
    let (fixture, log, gates) = threaded(3).await;
    log.append(vec![entries(0, &["before"])]).unwrap().await.unwrap();
    gates.iter().for_each(|gate| gate.set_closed(true));
    let waiting = log.append(vec![entries(1, &["during"])]).unwrap();
    fixture.clock.advance(3 * HEDGE_AFTER);
    // Wait long enough for the log to check its timers at least once.
    tokio::time::sleep(5 * HEDGE_AFTER).await;
    gates.iter().for_each(|gate| gate.set_closed(false));
    waiting.await.unwrap();
    let stats = log.stats();
    assert_eq!(stats.hedged, 0);
    assert_eq!(stats.healthy, (1..=6).map(DriveId).collect::<Vec<_>>());
    log.close().await.unwrap();
}

#[tokio::test]
async fn rereplication_runs_concurrently_with_appends() {
    let mut fixture = Fixture::new(4, 6);
    let (log, _) = fixture.open().await.unwrap();
    for number in 0..100 {
        log.append(vec![entries(number, &[&"y".repeat(500)])]).unwrap().await.unwrap();
    }
    for failing in 1..=2_u64 {
        fixture.disk(failing).fail_next(FileOperation::Sync, "");
        for number in 0..50 {
            log.append(vec![entries(50 + 50 * failing + number, &["more"])]).unwrap().await.unwrap();
        }
    }
    wait_until("all groups are fully replicated", || log.stats().under_replicated == 0).await;
    assert_eq!(log.stats().failed.len(), 2);
    log.close().await.unwrap();
    // Recovery with replacements for the two failed drives has nothing left to copy.
    fixture.disks.drain(..2);
    fixture.add();
    fixture.add();
    fixture.options.initialized = true;
    fixture.options.directives.replaced = [DriveId(1), DriveId(2)].into();
    let (log, recovered) = fixture.open().await.unwrap();
    assert_eq!((recovered.report.copied, recovered.last_index), (0, Some(199)));
    log.close().await.unwrap();
}

#[tokio::test]
async fn full_drive_is_restored_when_space_is_freed() {
    let mut fixture = Fixture::new(5, 3);
    fixture.options.segment_bytes = 64 << 10;
    fixture.options.copies_wanted = 2;
    let (log, _) = fixture.open().await.unwrap();
    fixture.disk(2).set_plan(FaultPlan { capacity_bytes: 1, ..FaultPlan::default() });
    for number in 0..60 {
        log.append(vec![entries(number, &[&"z".repeat(2000)])]).unwrap().await.unwrap();
    }
    assert_eq!(log.stats().failed, [DriveId(2)]);
    fixture.disk(2).set_plan(FaultPlan::default());
    wait_until("the drive is restored", || log.stats().healthy.contains(&DriveId(2))).await;
    assert!(log.stats().failed.is_empty());
    wait_until("all groups are fully replicated", || log.stats().under_replicated == 0).await;
    // After another drive fails, the restored one is needed for the quorum.
    fixture.disk(1).fail_next(FileOperation::Sync, "");
    log.append(vec![vote("on two and three")]).unwrap().await.unwrap();
    assert_eq!(log.stats().failed, [DriveId(1)]);
    log.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_directory_is_detected_although_syncs_succeed() {
    let root = tempfile::tempdir().unwrap();
    let dir = |id: u64| root.path().join(format!("d{id}"));
    let drives =
        (1..=4).map(|id| LogDrive { id: DriveId(id), dir: dir(id), files: RealFs::shared() }).collect::<Vec<_>>();
    let mut options = Options::new(SystemClock::start());
    options.copies_wanted = 2;
    options.segment_bytes = 1 << 20;
    let entropy = cairn_core::entropy::SystemEntropy::shared();
    let (log, _) = OpLog::open(drives, identity(), options, entropy, WriterMode::Thread).await.unwrap();
    for number in 0..20 {
        log.append(vec![entries(number, &["kept"])]).unwrap().await.unwrap();
    }
    std::fs::remove_dir_all(dir(1)).unwrap();
    log.append(vec![entries(20, &["synced to a file without a name"])]).unwrap().await.unwrap();
    wait_until("the drive is excluded", || log.stats().failed == [DriveId(1)]).await;
    wait_until("all groups are fully replicated", || log.stats().under_replicated == 0).await;
    log.append(vec![entries(21, &["after"])]).unwrap().await.unwrap();
    log.close().await.unwrap();
    assert!(!Path::new(&dir(1)).exists(), "the directory is not recreated");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_on_a_drive_that_fails_before_the_acknowledgement_is_replaced() {
    let mut fixture = Fixture::new(7, 6);
    fixture.options.groups_in_flight = 2;
    let (fixture, log, gates) = open_threaded(fixture).await;
    gates[0].set_closed(true);
    let first = log.append(vec![entries(0, &["synced by drives 2 and 3"])]).unwrap();
    wait_until("only the hung drive is awaited", || log.stats().awaited.len() == 1).await;
    fixture.disk(2).fail_next(FileOperation::Sync, "");
    let second = log.append(vec![entries(1, &["fails on drive 2"])]).unwrap();
    wait_until("the drive is excluded", || log.stats().failed == [DriveId(2)]).await;
    wait_until("the earlier groups are fully replicated", || log.stats().under_replicated == 0).await;
    let copied = log.stats().copied;
    gates[0].set_closed(false);
    first.await.unwrap();
    second.await.unwrap();
    wait_until("the first group is copied", || log.stats().copied > copied).await;
    log.close().await.unwrap();
}
