//! Stripes are re-encoded as drives are lost and return.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::DriveId;
use cairn_erasure::testing::DriveFault;
use cairn_placement::Packing;
use cairn_repair::jobs::JobKind;
use cairn_repair::{NodeStanding, Redundancy, RepairConfig, RepairDaemon};
use cairn_state_machine::rows::topology::DriveState::{Active, Lost};

use crate::world::{Daemon, World, run};

const AWAY: Option<DriveFault> = Some(DriveFault::Unavailable);

/// Whether all stripes have full redundancy and the given geometry.
fn all(geometry: &'static str) -> impl Fn(&World, &Redundancy) -> bool {
    move |world, found| {
        let safe = found.stripes_exposed == 0 && found.drives_unlisted == 0;
        safe && world.geometries().keys().eq([geometry]) && found.stripes == world.rows().len() as u64
    }
}

/// Kills nodes for longer than the grace period.
fn kill(world: &World, nodes: &[u64]) {
    world.fault(nodes, AWAY);
    world.nodes(nodes, NodeStanding::Dead);
}

/// Restarts nodes.
fn start(world: &World, nodes: &[u64]) {
    world.fault(nodes, None);
    world.nodes(nodes, NodeStanding::Alive);
}

#[test]
fn losing_two_of_six_narrows_stripes_until_they_return() {
    run(async |world| {
        world.fill().await;
        let daemon = world.daemon().await;
        let before = world.until(&daemon, "the first scan", all("4+2")).await;
        assert_eq!((before.stripes, before.stripes_reshaped), (15, 0));

        kill(world, &[5, 6]);
        world.put(Packing::Packed, &[("meanwhile", 90_000)]).await;
        let found = world.until(&daemon, "all stripes are 2+2", all("2+2")).await;
        assert_eq!(found.stripes_by_margin, BTreeMap::from([(2, found.stripes)]), "it tolerates two again");
        assert_eq!(found.stripes_reshaped, found.stripes, "the stripes are reported as reshaped");
        assert!(found.stripes < before.stripes, "small stripes were joined: {} of {}", found.stripes, before.stripes);
        assert_eq!((found.stripes_needing_a_drive, found.stripes_to_reshape), (0, 0));
        world.fault(&[1, 2], AWAY);
        world.read_all().await;
        world.fault(&[1, 2], None);

        start(world, &[5, 6]);
        let found = world.until(&daemon, "all stripes are 4+2 again", all("4+2")).await;
        assert_eq!((world.state(5), world.state(6), found.stripes_reshaped), (Active, Active, 0));
        world.fault(&[1, 6], AWAY);
        world.read_all().await;
        world.fault(&[1, 6], None);
        assert_eq!(daemon.meter.progress().failures, 0, "{:?}", daemon.meter.progress());
        daemon.daemon.stop().await;
    });
}

#[test]
fn geometry_follows_each_lost_and_returning_drive() {
    run(async |world| {
        world.fill().await;
        let daemon = world.daemon().await;
        kill(world, &[2]);
        world.until(&daemon, "all stripes are 3+2", all("3+2")).await;
        world.read_all().await;
        kill(world, &[4]);
        world.until(&daemon, "all stripes are 2+2", all("2+2")).await;
        start(world, &[2]);
        world.until(&daemon, "all stripes are 3+2", all("3+2")).await;
        assert_eq!((world.state(2), world.state(4)), (Active, Lost));
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn suspect_nodes_are_reported_but_cause_no_moves() {
    run(async |world| {
        world.fill().await;
        let daemon = world.daemon().await;
        world.until(&daemon, "the first scan", all("4+2")).await;
        let rows = world.rows();
        world.fault(&[3, 4], AWAY);
        world.nodes(&[3, 4], NodeStanding::Suspect);
        let found = world.until(&daemon, "two drives are unresponsive", |_, found| found.drives_unlisted == 2).await;
        assert_eq!(found.positions_unreachable, 2 * found.stripes);
        assert_eq!((found.positions_missing, found.stripes_exposed, found.stripes_lost), (0, found.stripes, 0));
        assert_eq!(
            found.stripes_by_margin,
            BTreeMap::from([(0, found.stripes)]),
            "unreachable positions do not count toward redundancy"
        );
        // Writes continue in a narrower geometry.
        world.put(Packing::Packed, &[("meanwhile", 200_000)]).await;
        tokio::time::sleep(Duration::from_secs(900)).await;
        let after = world.rows();
        assert!(rows.iter().all(|(id, row)| after.get(id) == Some(row)), "nothing was moved");
        assert_eq!(world.geometries()["2+2"], 1);
        world.read_all().await;
        start(world, &[3, 4]);
        world.until(&daemon, "full redundancy", all("4+2")).await;
        assert_eq!((world.state(3), world.state(4)), (Active, Active));
        daemon.daemon.stop().await;
    });
}

#[test]
fn losing_three_of_six_holds_losses_and_reports_why() {
    run(async |world| {
        world.fill().await;
        let daemon = world.daemon().await;
        world.until(&daemon, "the first scan", all("4+2")).await;
        let rows = world.rows();
        kill(world, &[2, 3, 4]);
        let found = world.until(&daemon, "three drives are unresponsive", |_, found| found.drives_unlisted == 3).await;
        assert_eq!((found.stripes_lost, found.stripes_unreachable), (0, rows.len() as u64));
        tokio::time::sleep(Duration::from_secs(900)).await;
        let held = daemon.meter.progress().held.unwrap();
        assert!(held.contains("3 nodes or zones are unreachable"), "{held}");
        assert_eq!((world.state(2), world.state(3), world.state(4)), (Active, Active, Active));
        assert_eq!(world.rows(), rows);
        // It was a network failure.
        start(world, &[2, 3, 4]);
        world.until(&daemon, "full redundancy", all("4+2")).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(daemon.meter.progress().held, None);
        assert_eq!(world.rows(), rows, "returning nodes cause no data movement");
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn unrepairable_stripes_wait_for_a_drive() {
    run(async |world| {
        world.fill().await;
        let daemon = world.daemon().await;
        kill(world, &[3, 4]);
        world.until(&daemon, "all stripes are 2+2", all("2+2")).await;
        world.fault(&[5, 6], AWAY);
        world.declare(&[5, 6], Active, Lost).await;
        daemon.daemon.wake();
        let all_wait = |_: &World, found: &Redundancy| found.stripes_needing_a_drive == found.stripes;
        let found = world.until(&daemon, "all stripes need a drive", all_wait).await;
        assert_eq!(found.stripes_by_margin, BTreeMap::from([(0, found.stripes)]));
        world.read_all().await;
        // The drive still has its chunks, but there is no drive for the fourth position.
        start(world, &[5]);
        world.until(&daemon, "all stripes are 1+2", all("1+2")).await;
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn obsolete_chunks_on_returning_drive_are_collected() {
    run(async |world| {
        world.fill().await;
        let daemon = world.daemon().await;
        kill(world, &[5, 6]);
        world.until(&daemon, "all stripes are 2+2", all("2+2")).await;
        let held = world.drives.drive(DriveId(5)).names().len();
        assert_eq!(held, 15, "it was unreachable when its chunks became garbage");
        start(world, &[5, 6]);
        world.until(&daemon, "all stripes are 4+2 again", all("4+2")).await;
        let clean = |world: &World| {
            let named = world.rows().len();
            world.drives.each.iter().all(|drive| drive.names().len() == named)
        };
        let began = tokio::time::Instant::now();
        while !clean(world) {
            assert!(began.elapsed() < Duration::from_secs(3600), "garbage was not collected in time");
            // Garbage rows are flushed when they are ten minutes old.
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn delayed_reshape_reports_its_wait_reason() {
    run(async |world| {
        world.fault(&[6], AWAY);
        world.put(Packing::Packed, &[("narrow", 90_000)]).await;
        world.fault(&[6], None);
        let parts = world.parts().await;
        let daemon = Daemon { meter: parts.meter.clone(), daemon: RepairDaemon::start(parts, RepairConfig::default()) };
        world.until(&daemon, "a stripe to recode", |_, found| found.stripes_to_reshape == 1).await;
        let jobs = daemon.meter.jobs().all(world.clock.elapsed());
        let waits = jobs.iter().find(|job| job.kind == JobKind::Recode).unwrap().waits.clone().unwrap();
        assert!(waits.contains("starts within 24 h"), "{waits}");
        daemon.daemon.stop().await;
    });
}
