//! Only the lease holder repairs, and another daemon takes over when it stops.

use std::time::Duration;

use cairn_placement::BlockSize;
use cairn_repair::{Leadership, NodeLiveness, Redundancy};
use cairn_state_machine::rows::topology::DriveState::Active;
use cairn_test_support::memory_drives::DriveFault;

use crate::cluster::{NODE, run};

#[test]
fn follower_does_no_work_and_has_no_findings() {
    run(async |cluster| {
        cluster.fill().await;
        let first = cluster.daemon().await;
        cluster.until(&first, "the first scan", |_, found| found.stripes_degraded == 0).await;
        let second = cluster.daemon().await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(first.status.leadership(), Leadership::Leading);
        let Leadership::Following(leader) = second.status.leadership() else { panic!("{:?}", second.status) };
        assert_eq!(leader.node, NODE);
        assert_eq!(second.status.redundancy(), Redundancy::default(), "a follower reports no redundancy");
        assert_eq!(second.status.progress().passes, 0);

        // Waking a follower has no effect. Stopping the leader does.
        second.daemon.wake();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(second.status.progress().passes, 0);
        first.daemon.stop().await;
        let found = cluster.until(&second, "a scan by the new leader", |_, found| found.stripes_degraded == 0).await;
        assert_eq!(second.status.leadership(), Leadership::Leading);
        assert_eq!(found.stripes, 15);
        second.daemon.stop().await;
    });
}

#[test]
fn new_leader_does_not_restart_reshape_delay() {
    run(async |cluster| {
        cluster.fill().await;
        let first = cluster.daemon().await;
        cluster.until(&first, "the first scan", |_, found| found.stripes_degraded == 0).await;
        let second = cluster.daemon().await;
        cluster.set_fault(&[2, 6], Some(DriveFault::Unavailable));
        cluster.set_liveness(&[2, 6], NodeLiveness::Dead);
        while cluster.state(6) == Active {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        cluster.put(BlockSize::Small, &[("meanwhile", 5000)]).await;
        tokio::time::sleep(Duration::from_secs(8)).await;
        assert_eq!(cluster.geometries()["4+2"], 15);
        first.daemon.stop().await;
        // The ten-second delay before re-encoding is measured from a time in the log, so it does not start again with the new
        // leader.
        let started = tokio::time::Instant::now();
        let found = cluster.until(&second, "all stripes are 2+2", |cluster, found| {
            found.stripes_degraded == 0 && cluster.geometries().keys().eq(["2+2"])
        });
        let found = found.await;
        assert!(started.elapsed() < Duration::from_secs(9), "{:?}", started.elapsed());
        assert_eq!(found.stripes_reshaped, found.stripes);
        cluster.read_all().await;
        second.daemon.stop().await;
    });
}
