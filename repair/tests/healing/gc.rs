//! Garbage collection deletes chunks from the drives, and again if they reappear.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_core::{ChunkName, ChunkRecord, ChunkStore as _, DriveId, ObjectKey};
use cairn_metadata::query;
use cairn_placement::BlockSize;
use cairn_repair::{RepairConfig, RepairDaemon};
use cairn_state_machine::rows::topology::DriveState;
use cairn_test_support::memory_drives::{DriveFault, MemoryDrive};

use crate::cluster::{Daemon, TestCluster, run};

/// Garbage is collected once its row is flushed, which happens when it is ten minutes old.
const GC_TIMEOUT: Duration = Duration::from_secs(3600);

/// Waits until each drive holds a chunk of every stripe, and nothing else.
async fn until_clean(cluster: &TestCluster) {
    let started = tokio::time::Instant::now();
    while !cluster.drives.each.iter().all(|drive| drive.names().len() == cluster.rows().len()) {
        assert!(started.elapsed() < GC_TIMEOUT, "garbage was not collected in time");
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
}

async fn records(drive: &MemoryDrive) -> BTreeMap<ChunkName, ChunkRecord> {
    let mut records = BTreeMap::new();
    for name in drive.names() {
        let head = drive.header(name).await.unwrap();
        let body = drive.get(name, 0..head.length()).await.unwrap().verify(&name).unwrap();
        records.insert(name, ChunkRecord { header: head, body: vec![body] });
    }
    records
}

/// Deletions are not synced, so a power failure can restore a chunk whose garbage row is gone.
#[test]
fn chunk_restored_by_power_failure_is_collected_again() {
    run(async |cluster| {
        cluster.fill().await;
        let drive = cluster.drives.drive(DriveId(1)).clone();
        let mut deleted = records(&drive).await;
        let daemon = cluster.daemon().await;
        cluster.delete("large-0").await;
        until_clean(cluster).await;
        deleted.retain(|name, _| !drive.names().contains(name));
        assert!(!deleted.is_empty());
        for chunk in deleted.into_values() {
            drive.put(chunk).await.unwrap();
        }
        assert!(drive.names().len() > cluster.rows().len());
        until_clean(cluster).await;
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

/// Leaves garbage that is due on every drive: several batches each.
async fn make_garbage(cluster: &mut TestCluster) {
    for _ in 0..600 {
        cluster.put(BlockSize::Large, &[("again", 100)]).await;
    }
    cluster.delete("again").await;
    tokio::time::sleep(GC_TIMEOUT).await;
}

/// Starts a daemon without `auto_heal`, which would declare the drives with injected faults lost because they are not writable.
async fn daemon_that_keeps_drives(cluster: &TestCluster) -> Daemon {
    let (deps, config) = (cluster.deps().await, RepairConfig { auto_heal: false, ..RepairConfig::for_dev() });
    Daemon { status: deps.status.clone(), daemon: RepairDaemon::start(deps, config) }
}

fn chunks_left(cluster: &TestCluster) -> Vec<usize> {
    cluster.drives.each.iter().map(|drive| drive.names().len()).collect()
}

#[test]
fn failing_and_hung_drives_do_not_delay_gc_on_others() {
    run(async |cluster| {
        make_garbage(cluster).await;
        cluster.set_fault(&[1], Some(DriveFault::Unavailable));
        cluster.set_fault(&[2], Some(DriveFault::SlowToDelete(GC_TIMEOUT)));
        // The second daemon is on the same node, so both collect its drive.
        let daemons = [daemon_that_keeps_drives(cluster).await, daemon_that_keeps_drives(cluster).await];
        let config = RepairConfig::for_dev();
        // Wait for the second round of collection, in which the leader finds the drives of the other nodes.
        tokio::time::sleep(config.gc_interval + config.drive_timeout / 2).await;
        assert_eq!(chunks_left(cluster), [600, 600, 0, 0, 0, 0]);
        cluster.set_fault(&[1, 2], None);
        until_clean(cluster).await;
        for daemon in daemons {
            assert_eq!(daemon.status.progress().failures, 0);
            daemon.daemon.stop().await;
        }
    });
}

/// How long garbage collection takes while clients are active.
fn time_to_collect(is_low_on_space: bool) -> Duration {
    let mut elapsed = Duration::ZERO;
    run(async |cluster| {
        make_garbage(cluster).await;
        if is_low_on_space {
            crate::compaction::limit_drives(cluster, 1);
        }
        cluster.set_fault(&[2, 3, 4, 5, 6], Some(DriveFault::SlowToDelete(Duration::from_millis(50))));
        let (deps, clients) = (cluster.deps().await, Arc::new(AtomicBool::new(true)));
        deps.limiter.watch_clients(clients.clone());
        let daemon = RepairDaemon::start(deps, RepairConfig::for_dev());
        let (step, all) = (Duration::from_millis(100), chunks_left(cluster));
        let mut left = all.clone();
        while left != [0; 6] {
            assert!(elapsed < GC_TIMEOUT, "garbage collection is starved");
            tokio::time::sleep(step).await;
            left = chunks_left(cluster);
            clients.store(true, Ordering::Relaxed);
            // Start the clock only when deletion has begun on drives 2 to 6. They belong to other nodes, so they all begin later
            // than drive 1.
            elapsed += if left[1..] == all[1..] { Duration::ZERO } else { step };
        }
        daemon.stop().await;
    });
    elapsed
}

#[test]
fn gc_yields_to_clients_unless_space_is_low() {
    let (yielding, urgent) = (time_to_collect(false), time_to_collect(true));
    assert!(yielding > 3 * urgent && yielding < 5 * urgent, "{yielding:?}, {urgent:?}");
}

#[test]
fn view_of_rows_only_does_not_hold_back_gc() {
    run(async |cluster| {
        cluster.put(BlockSize::Large, &[("gone", 100)]).await;
        let (view, daemon) = (cluster.client.read().await.unwrap(), cluster.daemon().await);
        cluster.delete("gone").await;
        tokio::time::sleep(GC_TIMEOUT).await;
        assert_eq!(chunks_left(cluster), [1; 6]);
        let rows = view.into_rows_only();
        until_clean(cluster).await;
        assert!(query::newest(&rows, cluster.bucket, &ObjectKey::new("gone").unwrap()).unwrap().is_some());
        daemon.daemon.stop().await;
    });
}

#[test]
fn rebuild_does_not_wait_for_many_gc_steps() {
    check_rebuild_during_gc(6000, Duration::from_millis(10));
}

#[test]
fn rebuild_does_not_wait_for_slow_gc_step() {
    check_rebuild_during_gc(300, Duration::from_secs(2));
}

/// Loses a drive while another has `chunks` chunks to delete, taking `each` per chunk.
fn check_rebuild_during_gc(chunks: usize, each: Duration) {
    run(async |cluster| {
        for _ in 0..chunks {
            cluster.put(BlockSize::Large, &[("again", 100)]).await;
        }
        cluster.add_nodes(1).await;
        tokio::time::sleep(GC_TIMEOUT).await;
        cluster.set_fault(&[1], Some(DriveFault::SlowToDelete(each)));
        let left = |cluster: &TestCluster| cluster.drives.drive(DriveId(1)).names().len();
        let daemon = daemon_that_keeps_drives(cluster).await;
        cluster.until(&daemon, "garbage collection has started", |cluster, _| left(cluster) < chunks).await;
        cluster.set_fault(&[2], Some(DriveFault::Unavailable));
        cluster.set_drive_state(&[2], DriveState::Active, DriveState::Lost).await;
        cluster.until(&daemon, "the rebuild has started", |_, _| daemon.status.progress().positions_moved > 0).await;
        assert!(left(cluster) > chunks / 2, "most of the garbage is still there");
        tokio::time::sleep(Duration::from_secs(3000)).await;
        assert_eq!(left(cluster), 1, "the garbage is collected eventually");
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}
