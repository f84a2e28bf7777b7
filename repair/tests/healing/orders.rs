//! Pausing and throttling apply to the current repair leader and its successors.

use std::time::Duration;

use cairn_erasure::testing::DriveFault;
use cairn_repair::jobs::JobKind;
use cairn_state_machine::Operation;
use cairn_state_machine::Outcome;
use cairn_state_machine::operation::RepairOrder;
use cairn_state_machine::rows::topology::DriveState::{Active, Draining, Lost, Removed};

use crate::moving::put_here;
use crate::world::{World, run};

pub async fn order(world: &World, order: RepairOrder) {
    assert_eq!(world.client.propose(vec![Operation::OrderRepair(order)]).await.unwrap(), [Outcome::Done]);
}

#[test]
fn pause_survives_leader_change_until_resumed() {
    run(async |world| {
        world.add_nodes(1).await;
        world.fill().await;
        order(world, RepairOrder::Pause(true)).await;
        let first = world.daemon().await;
        world.fault(&[2], Some(DriveFault::Unavailable));
        world.declare(&[2], Active, Lost).await;
        let exposed = world
            .until(&first, "degraded stripes are counted while paused", |_, found| found.stripes_exposed > 0)
            .await;
        first.daemon.stop().await;

        let next = world.daemon().await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(next.meter.redundancy().stripes_exposed, exposed.stripes_exposed, "nothing was moved");
        let jobs = next.meter.jobs().all(world.clock.elapsed());
        let rebuild = jobs.iter().find(|job| job.kind == JobKind::Rebuild).unwrap();
        assert!(rebuild.chunks_left > 0 && rebuild.waits.as_ref().unwrap().contains("resume"), "{rebuild:?}");

        order(world, RepairOrder::Pause(false)).await;
        world.until(&next, "full redundancy", |_, found| found.stripes_exposed == 0).await;
        world.read_all().await;
        next.daemon.stop().await;
    });
}

#[test]
fn pause_stops_packing_and_reports_remaining_work() {
    run(async |world| {
        put_here(world, 1100).await;
        order(world, RepairOrder::Pause(true)).await;
        let daemon = world.daemon().await;
        let packing = |world: &World| {
            let jobs = daemon.meter.jobs().all(world.clock.elapsed());
            jobs.into_iter().find(|job| job.kind == JobKind::Pack).map(|job| (job.chunks_done, job.chunks_left))
        };
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!((packing(world), world.rows().len()), (Some((0, 1100)), 0));
        order(world, RepairOrder::Pause(false)).await;
        let packed = async {
            // What is left does not fill a stripe.
            while packing(world) != Some((1024, 0)) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        assert!(tokio::time::timeout(Duration::from_secs(30), packed).await.is_ok(), "{:?}", packing(world));
        assert_eq!(world.rows().len(), 1);
        daemon.daemon.stop().await;
    });
}

#[test]
fn rate_limit_applies_to_drain_and_does_not_delay_shutdown() {
    run(async |world| {
        world.add_nodes(1).await;
        world.fill().await;
        let slowly = RepairOrder::Throttle { bytes_per_second: Some(8 << 10), regardless: true };
        order(world, slowly).await;
        let daemon = world.daemon().await;
        world.until(&daemon, "the first scan", |_, found| found.stripes_exposed == 0).await;
        world.declare(&[1], Active, Draining).await;
        let began = tokio::time::Instant::now();
        while world.state(1) != Removed {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let jobs = daemon.meter.jobs().all(world.clock.elapsed());
        let moved = jobs.iter().find(|job| job.kind == JobKind::Drain).unwrap().bytes_done;
        // Two stripes move at once, and each may overdraw the last chunk.
        let least = moved.saturating_sub(2 << 18) / (8 << 10);
        assert!(began.elapsed().as_secs() >= least, "{moved} bytes within {:?}", began.elapsed());

        order(world, RepairOrder::Throttle { bytes_per_second: Some(1), regardless: false }).await;
        world.add_nodes(1).await;
        world.declare(&[3], Active, Draining).await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        let began = tokio::time::Instant::now();
        daemon.daemon.stop().await;
        assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    });
}
