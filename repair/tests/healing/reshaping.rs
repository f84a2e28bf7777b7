//! Stripes are re-encoded as drives are lost and return.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::DriveId;
use cairn_placement::BlockSize;
use cairn_repair::status::jobs::RepairJobKind;
use cairn_repair::{NodeLiveness, Redundancy, RepairConfig, RepairDaemon};
use cairn_state_machine::operation::RepairCommand;
use cairn_state_machine::rows::topology::DriveState::{Active, Lost};
use cairn_test_support::memory_drives::DriveFault;

use crate::cluster::{Daemon, TestCluster, run};
use crate::settings::order;

const UNAVAILABLE: Option<DriveFault> = Some(DriveFault::Unavailable);

fn all(geometry: &'static str) -> impl Fn(&TestCluster, &Redundancy) -> bool {
    move |cluster, found| {
        let safe = found.stripes_degraded == 0 && found.drives_unlisted == 0;
        safe && cluster.geometries().keys().eq([geometry]) && found.stripes == cluster.rows().len() as u64
    }
}

/// Kills nodes for longer than the grace period.
fn kill(cluster: &TestCluster, nodes: &[u64]) {
    cluster.set_fault(nodes, UNAVAILABLE);
    cluster.set_liveness(nodes, NodeLiveness::Dead);
}

fn start(cluster: &TestCluster, nodes: &[u64]) {
    cluster.set_fault(nodes, None);
    cluster.set_liveness(nodes, NodeLiveness::Alive);
}

#[test]
fn losing_two_of_six_narrows_stripes_until_they_return() {
    run(async |cluster| {
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        let before = cluster.until(&daemon, "the first scan", all("4+2")).await;
        assert_eq!((before.stripes, before.stripes_reshaped), (15, 0));

        kill(cluster, &[5, 6]);
        cluster.put(BlockSize::Small, &[("meanwhile", 90_000)]).await;
        let found = cluster.until(&daemon, "all stripes are 2+2", all("2+2")).await;
        assert_eq!(found.stripes_by_margin, BTreeMap::from([(2, found.stripes)]), "it tolerates two again");
        assert_eq!(found.stripes_reshaped, found.stripes, "the stripes are reported as narrow");
        assert!(found.stripes < before.stripes, "small stripes were joined: {} of {}", found.stripes, before.stripes);
        assert_eq!((found.stripes_needing_a_drive, found.stripes_to_reshape), (0, 0));
        cluster.set_fault(&[1, 2], UNAVAILABLE);
        cluster.read_all().await;
        cluster.set_fault(&[1, 2], None);

        start(cluster, &[5, 6]);
        let found = cluster.until(&daemon, "all stripes are 4+2 again", all("4+2")).await;
        assert_eq!((cluster.state(5), cluster.state(6), found.stripes_reshaped), (Active, Active, 0));
        cluster.set_fault(&[1, 6], UNAVAILABLE);
        cluster.read_all().await;
        cluster.set_fault(&[1, 6], None);
        assert_eq!(daemon.status.progress().failures, 0, "{:?}", daemon.status.progress());
        daemon.daemon.stop().await;
    });
}

#[test]
fn geometry_follows_each_lost_and_returning_drive() {
    run(async |cluster| {
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        kill(cluster, &[2]);
        cluster.until(&daemon, "all stripes are 3+2", all("3+2")).await;
        cluster.read_all().await;
        kill(cluster, &[4]);
        cluster.until(&daemon, "all stripes are 2+2", all("2+2")).await;
        start(cluster, &[2]);
        cluster.until(&daemon, "all stripes are 3+2", all("3+2")).await;
        assert_eq!((cluster.state(2), cluster.state(4)), (Active, Lost));
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn suspect_nodes_are_reported_but_cause_no_moves() {
    run(async |cluster| {
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "the first scan", all("4+2")).await;
        let rows = cluster.rows();
        cluster.set_fault(&[3, 4], UNAVAILABLE);
        cluster.set_liveness(&[3, 4], NodeLiveness::Suspect);
        let found = cluster.until(&daemon, "two drives are unresponsive", |_, found| found.drives_unlisted == 2).await;
        assert_eq!(found.positions_unreachable, 2 * found.stripes);
        assert_eq!((found.positions_missing, found.stripes_degraded, found.stripes_lost), (0, found.stripes, 0));
        assert_eq!(
            found.stripes_by_margin,
            BTreeMap::from([(0, found.stripes)]),
            "unreachable positions do not count toward redundancy"
        );
        // Writes continue in a narrower geometry.
        cluster.put(BlockSize::Small, &[("meanwhile", 200_000)]).await;
        tokio::time::sleep(Duration::from_secs(900)).await;
        let after = cluster.rows();
        assert!(rows.iter().all(|(id, row)| after.get(id) == Some(row)), "nothing was moved");
        assert_eq!(cluster.geometries()["2+2"], 1);
        cluster.read_all().await;
        start(cluster, &[3, 4]);
        cluster.until(&daemon, "full redundancy", all("4+2")).await;
        assert_eq!((cluster.state(3), cluster.state(4)), (Active, Active));
        daemon.daemon.stop().await;
    });
}

#[test]
fn losing_three_of_six_holds_losses_and_reports_why() {
    run(async |cluster| {
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "the first scan", all("4+2")).await;
        let rows = cluster.rows();
        kill(cluster, &[2, 3, 4]);
        let found =
            cluster.until(&daemon, "three drives are unresponsive", |_, found| found.drives_unlisted == 3).await;
        assert_eq!((found.stripes_lost, found.stripes_unreachable), (0, rows.len() as u64));
        tokio::time::sleep(Duration::from_secs(900)).await;
        let held = daemon.status.progress().hold_reason.unwrap();
        assert!(held.contains("3 nodes or zones are unreachable"), "{held}");
        assert_eq!((cluster.state(2), cluster.state(3), cluster.state(4)), (Active, Active, Active));
        assert_eq!(cluster.rows(), rows);
        // The nodes return, as they would after a network failure.
        start(cluster, &[2, 3, 4]);
        cluster.until(&daemon, "full redundancy", all("4+2")).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(daemon.status.progress().hold_reason, None);
        assert_eq!(cluster.rows(), rows, "returning nodes cause no data movement");
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn unrepairable_stripes_wait_for_a_drive() {
    run(async |cluster| {
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        kill(cluster, &[3, 4]);
        cluster.until(&daemon, "all stripes are 2+2", all("2+2")).await;
        cluster.set_fault(&[5, 6], UNAVAILABLE);
        cluster.set_drive_state(&[5, 6], Active, Lost).await;
        daemon.daemon.wake();
        let all_wait = |_: &TestCluster, found: &Redundancy| found.stripes_needing_a_drive == found.stripes;
        let found = cluster.until(&daemon, "all stripes need a drive", all_wait).await;
        assert_eq!(found.stripes_by_margin, BTreeMap::from([(0, found.stripes)]));
        cluster.read_all().await;
        // Drive 5 returns with its chunks. That makes three drives, too few for 2+2, so the stripes are re-encoded to 1+2.
        start(cluster, &[5]);
        cluster.until(&daemon, "all stripes are 1+2", all("1+2")).await;
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn obsolete_chunks_on_returning_drive_are_collected() {
    run(async |cluster| {
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        kill(cluster, &[5, 6]);
        cluster.until(&daemon, "all stripes are 2+2", all("2+2")).await;
        let held = cluster.drives.drive(DriveId(5)).names().len();
        assert_eq!(held, 15, "it was unreachable when its chunks became garbage");
        start(cluster, &[5, 6]);
        cluster.until(&daemon, "all stripes are 4+2 again", all("4+2")).await;
        let clean = |cluster: &TestCluster| {
            let named = cluster.rows().len();
            cluster.drives.each.iter().all(|drive| drive.names().len() == named)
        };
        let started = tokio::time::Instant::now();
        while !clean(cluster) {
            assert!(started.elapsed() < Duration::from_secs(3600), "garbage was not collected in time");
            // Garbage rows are flushed when they are ten minutes old.
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn operators_request_ends_the_delay_only_for_earlier_changes() {
    for request in [RepairCommand::Run, RepairCommand::Rebalance] {
        run(async move |cluster| {
            cluster.set_fault(&[6], UNAVAILABLE);
            cluster.put(BlockSize::Small, &[("narrow", 90_000)]).await;
            cluster.set_fault(&[6], None);
            let deps = cluster.deps().await;
            let daemon =
                Daemon { status: deps.status.clone(), daemon: RepairDaemon::start(deps, RepairConfig::default()) };
            order(cluster, request).await;
            cluster.until(&daemon, "the stripe is 4+2", all("4+2")).await;
            kill(cluster, &[6]);
            cluster.until(&daemon, "a stripe to re-encode", |_, found| found.stripes_to_reshape == 1).await;
            tokio::time::sleep(Duration::from_secs(120)).await;
            assert!(cluster.geometries().keys().eq(["4+2"]));
            daemon.daemon.stop().await;
        });
    }
}

#[test]
fn delayed_reshape_reports_its_wait_reason() {
    run(async |cluster| {
        cluster.set_fault(&[6], UNAVAILABLE);
        cluster.put(BlockSize::Small, &[("narrow", 90_000)]).await;
        cluster.set_fault(&[6], None);
        let deps = cluster.deps().await;
        let daemon = Daemon { status: deps.status.clone(), daemon: RepairDaemon::start(deps, RepairConfig::default()) };
        cluster.until(&daemon, "a stripe to re-encode", |_, found| found.stripes_to_reshape == 1).await;
        let jobs = daemon.status.jobs().all(cluster.clock.elapsed());
        let waits = jobs.iter().find(|job| job.kind == RepairJobKind::Recode).unwrap().blocked_by.clone().unwrap();
        assert!(waits.contains("starts within 24 h"), "{waits}");
        daemon.daemon.stop().await;
    });
}
