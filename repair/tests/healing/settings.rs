//! Pausing and throttling apply to the current repair leader and its successors.

use std::time::Duration;

use cairn_repair::status::jobs::RepairJobKind;
use cairn_state_machine::Operation;
use cairn_state_machine::Outcome;
use cairn_state_machine::operation::RepairCommand;
use cairn_state_machine::rows::topology::DriveState::{Active, Draining, Lost, Removed};
use cairn_test_support::memory_drives::DriveFault;

use crate::cluster::{TestCluster, run};
use crate::moving::put_inline;

pub async fn order(cluster: &TestCluster, order: RepairCommand) {
    assert_eq!(cluster.client.propose(vec![Operation::ControlRepair(order)]).await.unwrap(), [Outcome::Done]);
}

#[test]
fn pause_survives_leader_change_until_resumed() {
    run(async |cluster| {
        cluster.add_nodes(1).await;
        cluster.fill().await;
        order(cluster, RepairCommand::Pause(true)).await;
        let first = cluster.daemon().await;
        cluster.set_fault(&[2], Some(DriveFault::Unavailable));
        cluster.set_drive_state(&[2], Active, Lost).await;
        let degraded = cluster
            .until(&first, "degraded stripes are counted while paused", |_, found| found.stripes_degraded > 0)
            .await;
        first.daemon.stop().await;

        let next = cluster.daemon().await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(next.status.redundancy().stripes_degraded, degraded.stripes_degraded, "nothing was moved");
        let jobs = next.status.jobs().all(cluster.clock.elapsed());
        let rebuild = jobs.iter().find(|job| job.kind == RepairJobKind::Rebuild).unwrap();
        assert!(rebuild.chunks_left > 0 && rebuild.blocked_by.as_ref().unwrap().contains("resume"), "{rebuild:?}");

        order(cluster, RepairCommand::Pause(false)).await;
        cluster.until(&next, "full redundancy", |_, found| found.stripes_degraded == 0).await;
        cluster.read_all().await;
        next.daemon.stop().await;
    });
}

#[test]
fn pause_stops_packing_and_reports_remaining_work() {
    run(async |cluster| {
        put_inline(cluster, 1100).await;
        order(cluster, RepairCommand::Pause(true)).await;
        let daemon = cluster.daemon().await;
        let packing = |cluster: &TestCluster| {
            let jobs = daemon.status.jobs().all(cluster.clock.elapsed());
            jobs.into_iter().find(|job| job.kind == RepairJobKind::Pack).map(|job| (job.chunks_done, job.chunks_left))
        };
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!((packing(cluster), cluster.rows().len()), (Some((0, 1100)), 0));
        order(cluster, RepairCommand::Pause(false)).await;
        let packed = async {
            // Packing moves 1,024 of the 1,100 extents. The rest stay inline, because they do not fill a stripe.
            while packing(cluster) != Some((1024, 0)) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        assert!(tokio::time::timeout(Duration::from_secs(30), packed).await.is_ok(), "{:?}", packing(cluster));
        assert_eq!(cluster.rows().len(), 1);
        daemon.daemon.stop().await;
    });
}

#[test]
fn rate_limit_applies_to_drain_and_does_not_delay_shutdown() {
    run(async |cluster| {
        cluster.add_nodes(1).await;
        cluster.fill().await;
        let slowly = RepairCommand::Throttle { bytes_per_second: Some(8 << 10), ignore_client_load: true };
        order(cluster, slowly).await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "the first scan", |_, found| found.stripes_degraded == 0).await;
        cluster.set_drive_state(&[1], Active, Draining).await;
        let started = tokio::time::Instant::now();
        while cluster.state(1) != Removed {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let jobs = daemon.status.jobs().all(cluster.clock.elapsed());
        let moved = jobs.iter().find(|job| job.kind == RepairJobKind::Drain).unwrap().bytes_done;
        // The shortest time that the rate limit allows. Two stripes move at once, and each may exceed the limit by one chunk.
        let least = moved.saturating_sub(2 << 18) / (8 << 10);
        assert!(started.elapsed().as_secs() >= least, "{moved} bytes within {:?}", started.elapsed());

        order(cluster, RepairCommand::Throttle { bytes_per_second: Some(1), ignore_client_load: false }).await;
        cluster.add_nodes(1).await;
        cluster.set_drive_state(&[3], Active, Draining).await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        let started = tokio::time::Instant::now();
        daemon.daemon.stop().await;
        assert!(started.elapsed() < Duration::from_secs(2), "{:?}", started.elapsed());
    });
}
