//! Draining moves a drive's data during reads and writes, without ever reducing redundancy.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_core::DriveId;
use cairn_placement::BlockSize;
use cairn_repair::plan::drain::{Devices, DrainPlanError, plan};
use cairn_repair::status::jobs::RepairJobKind;
use cairn_state_machine::rows::topology::DriveState::{Active, Draining, Lost, Removed};
use cairn_test_support::memory_drives::DriveFault;

use crate::cluster::{Daemon, TestCluster, run};

/// Waits until a drive is removed, asserting that no stripe is degraded in the meantime.
async fn until_removed(cluster: &TestCluster, daemon: &Daemon, drive: u64) {
    let removed = async {
        while cluster.state(drive) != Removed {
            let exposed = daemon.status.redundancy().stripes_degraded;
            assert_eq!(exposed, 0, "a position on a draining drive is not missing");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(120), removed).await;
    assert!(waited.is_ok(), "{:#?} {:#?}", daemon.status.progress(), daemon.status.jobs());
    assert!(cluster.rows().values().all(|row| row.positions.iter().all(|placed| placed.drive != DriveId(drive))));
}

#[test]
fn drive_is_drained_and_removed_during_writes() {
    run(async |cluster| {
        cluster.add_nodes(1).await;
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "the first scan", |_, found| found.stripes_degraded == 0).await;
        cluster.set_drive_state(&[2], Active, Draining).await;
        cluster.put(BlockSize::Small, &[("meanwhile", 70_000), ("small-3", 9)]).await;
        cluster.delete("small-9").await;
        until_removed(cluster, &daemon, 2).await;
        cluster.read_all().await;
        let jobs = daemon.status.jobs().all(cluster.clock.elapsed());
        let drained = jobs.iter().find(|job| job.kind == RepairJobKind::Drain).unwrap();
        assert!(drained.chunks_done > 0 && drained.bytes_done > 0, "{drained:?}");
        assert_eq!(daemon.status.progress().positions_moved, 0, "nothing was rebuilt");
        daemon.daemon.stop().await;
    });
}

#[test]
fn drain_completes_when_the_drive_fails() {
    run(async |cluster| {
        cluster.add_nodes(1).await;
        cluster.fill().await;
        cluster.set_fault(&[4], Some(DriveFault::Unavailable));
        cluster.set_drive_state(&[4], Active, Draining).await;
        let daemon = cluster.daemon().await;
        while cluster.state(4) != Removed {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn cancelled_drain_keeps_the_drive_and_its_data() {
    run(async |cluster| {
        cluster.add_nodes(1).await;
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "the first scan", |_, found| found.stripes_degraded == 0).await;
        // No other drive can accept the data.
        cluster.set_fault(&[1, 2, 4, 5, 6, 7], Some(DriveFault::Full));
        cluster.set_drive_state(&[3], Active, Draining).await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(cluster.state(3), Draining);
        cluster.set_drive_state(&[3], Draining, Active).await;
        cluster.set_fault(&[1, 2, 4, 5, 6, 7], None);
        let before = cluster.rows();
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(cluster.rows(), before, "nothing moves any more");
        assert_eq!(cluster.state(3), Active);
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn drain_needs_enough_remaining_drives() {
    run(async |cluster| {
        cluster.fill().await;
        let plan_drain = async |cluster: &TestCluster, drives: &[u64]| {
            let leaving: BTreeSet<DriveId> = drives.iter().map(|&drive| DriveId(drive)).collect();
            let view = cluster.client.read().await.unwrap();
            plan(&view, &cluster.drives.drives, &Devices::new(), &leaving).await.unwrap()
        };
        let error = plan_drain(cluster, &[2]).await.unwrap_err();
        assert!(matches!(error, DrainPlanError::TooFewDrives { left: 5, .. }), "{error}");
        // If the drain is forced, the data and the drive stay until there is a target.
        let daemon = cluster.daemon().await;
        cluster.set_drive_state(&[2], Active, Draining).await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(cluster.state(2), Draining);
        let jobs = daemon.status.jobs().all(cluster.clock.elapsed());
        let waits = jobs.iter().find(|job| job.kind == RepairJobKind::Drain).unwrap().blocked_by.clone().unwrap();
        assert!(waits.contains("add one"), "{waits}");

        cluster.add_nodes(2).await;
        let found = plan_drain(cluster, &[2]).await.unwrap();
        assert_eq!((found.drives_left, found.survives_drives), (7, 2));
        assert!(found.bytes > 0 && found.chunks > 0);
        while cluster.state(2) != Removed {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let error = plan_drain(cluster, &[2]).await.unwrap_err();
        assert!(matches!(error, DrainPlanError::NotInUse { state: Removed, .. }), "{error}");
        cluster.set_fault(&[3], Some(DriveFault::Unavailable));
        cluster.set_drive_state(&[3], Active, Lost).await;
        assert!(matches!(plan_drain(cluster, &[3]).await, Err(DrainPlanError::NotInUse { state: Lost, .. })));
        daemon.daemon.stop().await;
        cluster.read_all().await;
    });
}
