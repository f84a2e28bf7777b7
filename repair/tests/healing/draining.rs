//! Draining moves a drive's data during reads and writes, without ever reducing redundancy.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_core::DriveId;
use cairn_erasure::testing::DriveFault;
use cairn_placement::Packing;
use cairn_repair::drain::{CannotDrain, Devices, plan};
use cairn_repair::jobs::JobKind;
use cairn_state_machine::rows::topology::DriveState::{Active, Draining, Lost, Removed};

use crate::world::{Daemon, World, run};

/// Waits until a drive is removed, asserting that no stripe is degraded in the meantime.
async fn until_removed(world: &World, daemon: &Daemon, drive: u64) {
    let removed = async {
        while world.state(drive) != Removed {
            let exposed = daemon.meter.redundancy().stripes_exposed;
            assert_eq!(exposed, 0, "a position on a draining drive is not missing");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(120), removed).await;
    assert!(waited.is_ok(), "{:#?} {:#?}", daemon.meter.progress(), daemon.meter.jobs());
    assert!(world.rows().values().all(|row| row.positions.iter().all(|placed| placed.drive != DriveId(drive))));
}

#[test]
fn drive_is_drained_and_removed_during_writes() {
    run(async |world| {
        world.add_nodes(1).await;
        world.fill().await;
        let daemon = world.daemon().await;
        world.until(&daemon, "the first scan", |_, found| found.stripes_exposed == 0).await;
        world.declare(&[2], Active, Draining).await;
        world.put(Packing::Packed, &[("meanwhile", 70_000), ("small-3", 9)]).await;
        world.delete("small-9").await;
        until_removed(world, &daemon, 2).await;
        world.read_all().await;
        let jobs = daemon.meter.jobs().all(world.clock.elapsed());
        let drained = jobs.iter().find(|job| job.kind == JobKind::Drain).unwrap();
        assert!(drained.chunks_done > 0 && drained.bytes_done > 0, "{drained:?}");
        assert_eq!(daemon.meter.progress().positions_moved, 0, "nothing was rebuilt");
        daemon.daemon.stop().await;
    });
}

#[test]
fn drain_completes_when_the_drive_fails() {
    run(async |world| {
        world.add_nodes(1).await;
        world.fill().await;
        world.fault(&[4], Some(DriveFault::Unavailable));
        world.declare(&[4], Active, Draining).await;
        let daemon = world.daemon().await;
        while world.state(4) != Removed {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn cancelled_drain_keeps_the_drive_and_its_data() {
    run(async |world| {
        world.add_nodes(1).await;
        world.fill().await;
        let daemon = world.daemon().await;
        world.until(&daemon, "the first scan", |_, found| found.stripes_exposed == 0).await;
        // No other drive can accept the data.
        world.fault(&[1, 2, 4, 5, 6, 7], Some(DriveFault::Full));
        world.declare(&[3], Active, Draining).await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(world.state(3), Draining);
        world.declare(&[3], Draining, Active).await;
        world.fault(&[1, 2, 4, 5, 6, 7], None);
        let before = world.rows();
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(world.rows(), before, "nothing moves any more");
        assert_eq!(world.state(3), Active);
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn drain_needs_enough_remaining_drives() {
    run(async |world| {
        world.fill().await;
        let asked = async |world: &World, drives: &[u64]| {
            let leaving: BTreeSet<DriveId> = drives.iter().map(|&drive| DriveId(drive)).collect();
            let view = world.client.read().await.unwrap();
            plan(&view, &world.drives.drives, &Devices::new(), &leaving).await.unwrap()
        };
        let refused = asked(world, &[2]).await.unwrap_err();
        assert!(matches!(refused, CannotDrain::TooFewDrives { left: 5, .. }), "{refused}");
        // If the drain is forced, the data and the drive stay until there is a target.
        let daemon = world.daemon().await;
        world.declare(&[2], Active, Draining).await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(world.state(2), Draining);
        let jobs = daemon.meter.jobs().all(world.clock.elapsed());
        let waits = jobs.iter().find(|job| job.kind == JobKind::Drain).unwrap().waits.clone().unwrap();
        assert!(waits.contains("add one"), "{waits}");

        world.add_nodes(2).await;
        let found = asked(world, &[2]).await.unwrap();
        assert_eq!((found.drives_left, found.survives_drives, found.survives_nodes_then), (7, 2, 2));
        assert!(found.bytes > 0 && found.chunks > 0);
        while world.state(2) != Removed {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let refused = asked(world, &[2]).await.unwrap_err();
        assert!(matches!(refused, CannotDrain::NotInUse { state: Removed, .. }), "{refused}");
        world.fault(&[3], Some(DriveFault::Unavailable));
        world.declare(&[3], Active, Lost).await;
        assert!(matches!(asked(world, &[3]).await, Err(CannotDrain::NotInUse { state: Lost, .. })));
        daemon.daemon.stop().await;
        world.read_all().await;
    });
}
