//! Drives that are taken out of use: what they hold moves while it is read and written, and is never less safe for it.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_core::DriveId;
use cairn_erasure::testing::DriveFault;
use cairn_placement::Packing;
use cairn_repair::drain::{CannotDrain, Devices, plan};
use cairn_repair::jobs::JobKind;
use cairn_state_machine::rows::topology::DriveState::{Active, Draining, Lost, Removed};

use crate::world::{Daemon, World, run};

/// Waits until the log says so of a drive. While it is drained nothing is ever exposed.
async fn until_removed(world: &World, daemon: &Daemon, drive: u64) {
    let removed = async {
        while world.state(drive) != Removed {
            let exposed = daemon.meter.redundancy().stripes_exposed;
            assert_eq!(exposed, 0, "a position on a drive that is drained is not missing");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(120), removed).await;
    assert!(waited.is_ok(), "{:#?} {:#?}", daemon.meter.progress(), daemon.meter.jobs());
    assert!(world.rows().values().all(|row| row.positions.iter().all(|placed| placed.drive != DriveId(drive))));
}

#[test]
fn a_drained_drive_is_emptied_and_removed_while_objects_come_and_go() {
    run(async |world| {
        world.add_nodes(1).await;
        world.fill().await;
        let daemon = world.daemon().await;
        world.until(&daemon, "a first census", |_, found| found.stripes_exposed == 0).await;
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
fn a_drive_that_fails_while_it_is_drained_is_emptied_all_the_same() {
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
fn whoever_changes_their_mind_keeps_the_drive_and_what_is_on_it() {
    run(async |world| {
        world.add_nodes(1).await;
        world.fill().await;
        let daemon = world.daemon().await;
        world.until(&daemon, "a first census", |_, found| found.stripes_exposed == 0).await;
        // Nothing takes what would leave it.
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
fn a_drive_that_others_cannot_do_without_is_not_drained() {
    run(async |world| {
        world.fill().await;
        let asked = async |world: &World, drives: &[u64]| {
            let leaving: BTreeSet<DriveId> = drives.iter().map(|&drive| DriveId(drive)).collect();
            let view = world.client.read().await.unwrap();
            plan(&view, &world.drives.drives, &Devices::new(), &leaving).await.unwrap()
        };
        let refused = asked(world, &[2]).await.unwrap_err();
        assert!(matches!(refused, CannotDrain::TooFewDrives { left: 5, .. }), "{refused}");
        // Somebody says so all the same: what has nowhere to go stays, and the drive with it.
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
