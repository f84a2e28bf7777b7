//! Rebalancing moves a new drive's share of the data to it, on request.

use std::time::Duration;

use cairn_core::DriveId;
use cairn_repair::plan::rebalance;
use cairn_state_machine::Row;
use cairn_state_machine::operation::RepairCommand;
use cairn_state_machine::rows::repair::RepairSettingsRow;
use cairn_test_support::memory_drives::DriveFault;

use crate::cluster::{TestCluster, run};
use crate::settings::order;

fn is_rebalancing(cluster: &TestCluster) -> bool {
    RepairSettingsRow::get(&cluster.client.read_stale(), &()).unwrap().is_some_and(|row| row.rebalance.is_some())
}

fn positions_on(cluster: &TestCluster, drive: u64) -> usize {
    cluster.rows().values().flat_map(|row| &row.positions).filter(|placed| placed.drive == DriveId(drive)).count()
}

#[test]
fn rebalance_fills_new_drive_and_then_stops() {
    run(async |cluster| {
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "the first scan", |_, found| found.stripes_degraded == 0).await;
        cluster.add_nodes(1).await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(positions_on(cluster, 7), 0, "rebalancing was not requested");
        let plan = rebalance::plan(&cluster.client, &cluster.drives.drives, None).await.unwrap();
        assert!(plan.moving.chunks > 0 && plan.moving.chunks < plan.all.chunks / 3, "{plan:?}");
        assert_eq!(plan.drives[&DriveId(7)].gains, plan.moving.bytes, "only the new one gains");

        // Nothing moves while a drive is unresponsive, because the ring's placement may be about to change.
        cluster.set_fault(&[3], Some(DriveFault::Unavailable));
        order(cluster, RepairCommand::Rebalance).await;
        tokio::time::sleep(Duration::from_secs(8)).await;
        assert_eq!(positions_on(cluster, 7), 0);
        cluster.set_fault(&[3], None);
        let mut waited = 0;
        while is_rebalancing(cluster) {
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(daemon.status.redundancy().stripes_degraded, 0);
            waited += 1;
            assert!(waited < 300, "{:?}", daemon.status.jobs());
        }
        assert_eq!(positions_on(cluster, 7) as u64, plan.moving.chunks);
        let left = rebalance::plan(&cluster.client, &cluster.drives.drives, None).await.unwrap();
        assert_eq!(left.moving.chunks, 0);
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn stopped_rebalance_moves_no_more_data() {
    run(async |cluster| {
        cluster.fill().await;
        cluster.add_nodes(2).await;
        order(cluster, RepairCommand::Throttle { bytes_per_second: Some(4 << 10), ignore_client_load: false }).await;
        order(cluster, RepairCommand::Rebalance).await;
        let daemon = cluster.daemon().await;
        while positions_on(cluster, 7) + positions_on(cluster, 8) == 0 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        order(cluster, RepairCommand::StopRebalancing(None)).await;
        order(cluster, RepairCommand::Throttle { bytes_per_second: None, ignore_client_load: false }).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let before = cluster.rows();
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(cluster.rows(), before);
        let left = rebalance::plan(&cluster.client, &cluster.drives.drives, None).await.unwrap();
        assert!(left.moving.chunks > 0, "not all of it had moved");
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}
