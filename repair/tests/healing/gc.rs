//! Garbage collection deletes chunks from the drives, and again if they reappear.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::{ChunkName, ChunkRecord, ChunkStore as _, DriveId};
use cairn_erasure::testing::{DriveFault, MemoryDrive};
use cairn_placement::Packing;
use cairn_repair::gc::{Round, collect};
use cairn_state_machine::rows::topology::DriveState;

use crate::cluster::{TestCluster, run};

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

#[test]
fn failing_drive_does_not_block_gc_on_others() {
    run(async |cluster| {
        // More than one garbage collection step per drive.
        for _ in 0..600 {
            cluster.put(Packing::Large, &[("again", 100)]).await;
        }
        cluster.delete("again").await;
        cluster.set_fault(&[1], Some(DriveFault::Unavailable));
        let (drives, timeout) = (&cluster.drives.drives, Duration::from_secs(1));
        tokio::time::sleep(GC_TIMEOUT).await;
        let mut round = Round::default();
        for kept in [600, 0] {
            while collect(&cluster.client, drives, timeout, &mut round).await.unwrap().is_some() {}
            let left: Vec<usize> = cluster.drives.each.iter().map(|drive| drive.names().len()).collect();
            assert_eq!(left, [kept, 0, 0, 0, 0, 0]);
            // The next round retries the drive.
            cluster.set_fault(&[1], None);
        }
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
            cluster.put(Packing::Large, &[("again", 100)]).await;
        }
        cluster.add_nodes(1).await;
        tokio::time::sleep(GC_TIMEOUT).await;
        cluster.set_fault(&[1], Some(DriveFault::SlowToDelete(each)));
        let left = |cluster: &TestCluster| cluster.drives.drive(DriveId(1)).names().len();
        let daemon = cluster.daemon().await;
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
