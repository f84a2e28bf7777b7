//! Garbage collection deletes chunks from the drives, and again if they reappear.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::{ChunkName, ChunkRecord, ChunkStore as _, DriveId};
use cairn_erasure::testing::{DriveFault, MemoryDrive};
use cairn_placement::Packing;
use cairn_repair::execute::collect::{Round, collect};
use cairn_state_machine::rows::topology::DriveState;

use crate::world::{World, run};

/// Garbage is collected once its row is flushed, which happens when it is ten minutes old.
const COLLECTING: Duration = Duration::from_secs(3600);

/// Waits until each drive holds a chunk of every stripe, and nothing else.
async fn until_clean(world: &World) {
    let began = tokio::time::Instant::now();
    while !world.drives.each.iter().all(|drive| drive.names().len() == world.rows().len()) {
        assert!(began.elapsed() < COLLECTING, "garbage was not collected in time");
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
}

/// A copy of all chunks on a drive.
async fn records(drive: &MemoryDrive) -> BTreeMap<ChunkName, ChunkRecord> {
    let mut records = BTreeMap::new();
    for name in drive.names() {
        let head = drive.head(name).await.unwrap();
        let body = drive.get(name, 0..head.length()).await.unwrap().verified(&name).unwrap();
        records.insert(name, ChunkRecord { head, body: vec![body] });
    }
    records
}

/// Deletions are not synced, so a power failure can restore a chunk whose garbage row is gone.
#[test]
fn chunk_restored_by_power_failure_is_collected_again() {
    run(async |world| {
        world.fill().await;
        let drive = world.drives.drive(DriveId(1)).clone();
        let mut deleted = records(&drive).await;
        let daemon = world.daemon().await;
        world.delete("large-0").await;
        until_clean(world).await;
        deleted.retain(|name, _| !drive.names().contains(name));
        assert!(!deleted.is_empty());
        for chunk in deleted.into_values() {
            drive.put(chunk).await.unwrap();
        }
        assert!(drive.names().len() > world.rows().len());
        until_clean(world).await;
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn failing_drive_does_not_block_gc_on_others() {
    run(async |world| {
        // More than one garbage collection step per drive.
        for _ in 0..600 {
            world.put(Packing::Large, &[("again", 100)]).await;
        }
        world.delete("again").await;
        world.fault(&[1], Some(DriveFault::Unavailable));
        let (drives, patience) = (&world.drives.drives, Duration::from_secs(1));
        tokio::time::sleep(COLLECTING).await;
        let mut round = Round::default();
        for kept in [600, 0] {
            while collect(&world.client, drives, patience, &mut round).await.unwrap().is_some() {}
            let left: Vec<usize> = world.drives.each.iter().map(|drive| drive.names().len()).collect();
            assert_eq!(left, [kept, 0, 0, 0, 0, 0]);
            // The next round retries the drive.
            world.fault(&[1], None);
        }
    });
}

#[test]
fn rebuild_does_not_wait_for_many_gc_steps() {
    rebuilt_while_collecting(6000, Duration::from_millis(10));
}

#[test]
fn rebuild_does_not_wait_for_slow_gc_step() {
    rebuilt_while_collecting(300, Duration::from_secs(2));
}

/// Loses a drive while another has `chunks` chunks to delete, taking `each` per chunk.
fn rebuilt_while_collecting(chunks: usize, each: Duration) {
    run(async |world| {
        for _ in 0..chunks {
            world.put(Packing::Large, &[("again", 100)]).await;
        }
        world.add_nodes(1).await;
        tokio::time::sleep(COLLECTING).await;
        world.fault(&[1], Some(DriveFault::SlowToDelete(each)));
        let left = |world: &World| world.drives.drive(DriveId(1)).names().len();
        let daemon = world.daemon().await;
        world.until(&daemon, "garbage collection has started", |world, _| left(world) < chunks).await;
        world.fault(&[2], Some(DriveFault::Unavailable));
        world.declare(&[2], DriveState::Active, DriveState::Lost).await;
        world.until(&daemon, "the rebuild has started", |_, _| daemon.meter.progress().positions_moved > 0).await;
        assert!(left(world) > chunks / 2, "most of the garbage is still there");
        tokio::time::sleep(Duration::from_secs(3000)).await;
        assert_eq!(left(world), 1, "the garbage is collected eventually");
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}
