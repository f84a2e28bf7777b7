//! Rebalancing moves a new drive's share of the data to it, on request.

use std::time::Duration;

use cairn_core::DriveId;
use cairn_erasure::testing::DriveFault;
use cairn_repair::rebalance;
use cairn_state_machine::operation::RepairOrder;
use cairn_state_machine::rows::repair::RepairWishesRow;
use cairn_state_machine::{Operation, Outcome, Row};

use crate::world::{World, run};

async fn order(world: &World, order: RepairOrder) {
    assert_eq!(world.client.propose(vec![Operation::OrderRepair(order)]).await.unwrap(), [Outcome::Done]);
}

fn wished(world: &World) -> bool {
    RepairWishesRow::get(&world.client.read_stale(), &()).unwrap().is_some_and(|row| row.rebalance.is_some())
}

/// Positions on a drive.
fn held(world: &World, drive: u64) -> usize {
    world.rows().values().flat_map(|row| &row.positions).filter(|placed| placed.drive == DriveId(drive)).count()
}

#[test]
fn rebalance_fills_new_drive_and_then_stops() {
    run(async |world| {
        world.fill().await;
        let daemon = world.daemon().await;
        world.until(&daemon, "the first scan", |_, found| found.stripes_exposed == 0).await;
        world.add_nodes(1).await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(held(world, 7), 0, "rebalancing was not requested");
        let plan = rebalance::plan(&world.client, &world.drives.drives, None).await.unwrap();
        assert!(plan.moving.chunks > 0 && plan.moving.chunks < plan.all.chunks / 3, "{plan:?}");
        assert_eq!(plan.drives[&DriveId(7)].gains, plan.moving.bytes, "only the new one gains");

        // Nothing moves while a drive is unresponsive, because the ring's placement may be about to change.
        world.fault(&[3], Some(DriveFault::Unavailable));
        order(world, RepairOrder::Rebalance).await;
        tokio::time::sleep(Duration::from_secs(8)).await;
        assert_eq!(held(world, 7), 0);
        world.fault(&[3], None);
        let mut waited = 0;
        while wished(world) {
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(daemon.meter.redundancy().stripes_exposed, 0);
            waited += 1;
            assert!(waited < 300, "{:?}", daemon.meter.jobs());
        }
        assert_eq!(held(world, 7) as u64, plan.moving.chunks);
        let left = rebalance::plan(&world.client, &world.drives.drives, None).await.unwrap();
        assert_eq!(left.moving.chunks, 0);
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn stopped_rebalance_moves_no_more_data() {
    run(async |world| {
        world.fill().await;
        world.add_nodes(2).await;
        order(world, RepairOrder::Throttle { bytes_per_second: Some(4 << 10), regardless: false }).await;
        order(world, RepairOrder::Rebalance).await;
        let daemon = world.daemon().await;
        while held(world, 7) + held(world, 8) == 0 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        order(world, RepairOrder::StopRebalancing(None)).await;
        order(world, RepairOrder::Throttle { bytes_per_second: None, regardless: false }).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let before = world.rows();
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(world.rows(), before);
        let left = rebalance::plan(&world.client, &world.drives.drives, None).await.unwrap();
        assert!(left.moving.chunks > 0, "not all of it had moved");
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}
