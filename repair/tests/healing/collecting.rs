//! What was deleted goes from the drives, and goes again when one of them has it back.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::{ChunkName, ChunkRecord, ChunkStore as _, DriveId};
use cairn_erasure::testing::{DriveFault, MemoryDrive};
use cairn_placement::Packing;
use cairn_repair::execute::collect::{Round, collect};
use cairn_state_machine::rows::topology::DriveState;

use crate::world::{World, run};

/// Garbage is collected once a run holds it, and a run is cut when garbage is ten minutes old.
const COLLECTING: Duration = Duration::from_secs(3600);

/// Waits until each drive holds a chunk of every stripe, and nothing else.
async fn until_clean(world: &World) {
    let began = tokio::time::Instant::now();
    while !world.drives.each.iter().all(|drive| drive.names().len() == world.rows().len()) {
        assert!(began.elapsed() < COLLECTING, "nobody collects what is left");
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
}

/// All that a drive holds, to be put there again.
async fn records(drive: &MemoryDrive) -> BTreeMap<ChunkName, ChunkRecord> {
    let mut records = BTreeMap::new();
    for name in drive.names() {
        let head = drive.head(name).await.unwrap();
        let body = drive.get(name, 0..head.length()).await.unwrap().verified(&name).unwrap();
        records.insert(name, ChunkRecord { head, body: vec![body] });
    }
    records
}

/// Deleting syncs nothing, so a drive may have a chunk again that the log has forgotten.
#[test]
fn a_chunk_that_a_power_cut_brings_back_is_collected_again() {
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
fn garbage_that_one_drive_keeps_is_in_the_way_of_no_other() {
    run(async |world| {
        // More than a step of the collector, on each drive.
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
            // The next round asks it again.
            world.fault(&[1], None);
        }
    });
}

#[test]
fn a_lost_drive_does_not_wait_for_many_steps_of_collecting() {
    rebuilt_while_collecting(6000, Duration::from_millis(10));
}

#[test]
fn a_lost_drive_does_not_wait_for_a_long_step_of_collecting() {
    rebuilt_while_collecting(300, Duration::from_secs(2));
}

/// One drive has so many chunks to delete, and takes so long for each, when another one is lost.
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
        world.until(&daemon, "collecting has begun", |world, _| left(world) < chunks).await;
        world.fault(&[2], Some(DriveFault::Unavailable));
        world.declare(&[2], DriveState::Active, DriveState::Lost).await;
        world.until(&daemon, "it is rebuilt", |_, _| daemon.meter.progress().positions_moved > 0).await;
        assert!(left(world) > chunks / 2, "most of the garbage is still there");
        tokio::time::sleep(Duration::from_secs(3000)).await;
        assert_eq!(left(world), 1, "and is not forgotten");
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}
