//! Corrupt chunks are rebuilt whichever node finds them, and are tracked until then.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_core::latency::Waits;
use cairn_core::{ChunkError, ChunkName, DriveId, NodeId, StripeId};
use cairn_erasure::Faults;
use cairn_erasure::testing::DriveFault;
use cairn_placement::Packing;
use cairn_repair::damage::{Damage, Found, Position};
use cairn_repair::{Elsewhere, FaultQueue, Leadership, RepairConfig, RepairDaemon, Reporting, ReportingParts};
use cairn_state_machine::operation::RepairOrder;
use cairn_state_machine::rows::stripe::PlacedChunk;
use cairn_state_machine::rows::topology::DriveState;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::orders::order;
use crate::world::{Daemon, NODE, World, run};

/// Fake peers: the leader's damage table, if it is reachable, and the nodes that are unreachable.
#[derive(Debug, Default)]
struct Way(Mutex<Option<Arc<Damage>>>, Vec<NodeId>);

impl Elsewhere for Way {
    fn waits(&self) -> BoxFuture<'_, Waits> {
        async { Waits::default() }.boxed()
    }

    fn tell<'a>(&'a self, leader: NodeId, damaged: &'a [(Position, Found)]) -> BoxFuture<'a, bool> {
        assert_eq!(leader, NODE);
        let note = |leader: &Arc<Damage>| damaged.iter().all(|&(position, found)| leader.note(position, found));
        async move { self.0.lock().unwrap().as_ref().is_some_and(note) }.boxed()
    }

    fn reaches(&self, node: NodeId) -> BoxFuture<'_, bool> {
        let reached = !self.1.contains(&node);
        async move { reached }.boxed()
    }
}

/// Starts a daemon and returns it with its fault queue and damage table.
async fn daemon(world: &World, way: Option<Arc<Way>>) -> (Daemon, Arc<FaultQueue>, Arc<Damage>) {
    let mut parts = world.parts().await;
    parts.elsewhere = way.map(|way| way as Arc<dyn Elsewhere>);
    let (meter, config) = (parts.meter.clone(), RepairConfig::for_dev());
    let reporting = ReportingParts {
        client: world.client.clone(),
        drives: parts.drives.clone(),
        faults: parts.faults.clone(),
        damage: parts.damage.clone(),
        clock: parts.clock.clone(),
        elsewhere: parts.elsewhere.clone(),
    };
    let (faults, damage) = (parts.faults.clone(), parts.damage.clone());
    // The tasks end with the runtime.
    Reporting::start(reporting, config.retry_delay);
    (Daemon { meter, daemon: RepairDaemon::start(parts, config) }, faults, damage)
}

/// Corrupts a chunk and reports it to `faults`.
fn rot(world: &World, told: &FaultQueue) -> (StripeId, PlacedChunk) {
    let (stripe, row) = world.rows().pop_first().unwrap();
    let (chunk, drive) = (row.chunk(stripe, 0).unwrap(), row.positions[0].drive);
    assert!(world.drives.drive(drive).damage(chunk, 0));
    told.report(stripe, 0, drive, &ChunkError::Damaged { chunk, drive, what: "block 0".to_owned() });
    (stripe, row.positions[0])
}

/// Whether the chunk is replaced within the given time.
async fn rebuilt(world: &World, (stripe, rotten): (StripeId, PlacedChunk), within: Duration) -> bool {
    let other = async {
        while world.rows()[&stripe].positions[0] == rotten {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(within, other).await.is_ok()
}

const SOON: Duration = Duration::from_secs(30);

#[test]
fn damage_found_by_follower_is_rebuilt_by_leader() {
    run(async |world| {
        world.fill().await;
        let (leader, _, damage) = daemon(world, None).await;
        world.until(&leader, "the first scan", |_, found| found.stripes_exposed == 0).await;
        let way = Arc::new(Way::default());
        let (other, readers, _) = daemon(world, Some(way.clone())).await;
        let rotten = rot(world, &readers);
        assert!(!rebuilt(world, rotten, SOON).await, "the leader is unreachable");
        *way.0.lock().unwrap() = Some(damage);
        assert!(rebuilt(world, rotten, SOON).await, "{:?}", leader.meter);
        assert!(matches!(other.meter.leadership(), Leadership::Following(_)));
        world.read_all().await;
        other.daemon.stop().await;
        leader.daemon.stop().await;
    });
}

#[test]
fn damage_survives_leader_change() {
    run(async |world| {
        world.fill().await;
        // The leader records the damage but stops before repairing it.
        order(world, RepairOrder::Pause(true)).await;
        let (leader, _, damage) = daemon(world, None).await;
        world.until(&leader, "the first scan", |_, found| found.stripes_exposed == 0).await;
        let (other, readers, _) = daemon(world, Some(Arc::new(Way(Mutex::new(Some(damage)), Vec::new())))).await;
        let rotten = rot(world, &readers);
        world.until(&leader, "the leader has the report", |_, found| found.stripes_exposed == 1).await;
        leader.daemon.stop().await;
        order(world, RepairOrder::Pause(false)).await;
        assert!(rebuilt(world, rotten, SOON).await, "{:?}", other.meter);
        world.read_all().await;
        other.daemon.stop().await;
    });
}

#[test]
fn damage_found_while_paused_is_rebuilt_after_resume() {
    run(async |world| {
        world.fill().await;
        order(world, RepairOrder::Pause(true)).await;
        let (daemon, readers, _) = daemon(world, None).await;
        let rotten = rot(world, &readers);
        assert!(!rebuilt(world, rotten, 4 * SOON).await);
        assert_eq!(daemon.meter.redundancy().stripes_exposed, 1, "the stripe stays reported as degraded");
        order(world, RepairOrder::Pause(false)).await;
        assert!(rebuilt(world, rotten, SOON).await, "{:?}", daemon.meter);
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn only_missing_or_corrupt_chunks_count_as_damage() {
    run(async |world| {
        world.put(Packing::Large, &[("large", 900_000)]).await;
        order(world, RepairOrder::Pause(true)).await;
        let (daemon, readers, damage) = daemon(world, None).await;
        let (stripe, row) = world.rows().pop_first().unwrap();
        let at = |position: u8| (row.positions[usize::from(position)].drive, row.chunk(stripe, position).unwrap());
        assert!(world.drives.drive(at(0).0).damage(at(0).1, 0) && world.drives.drive(at(1).0).lose(at(1).1));
        world.fault(&[at(2).0.0], Some(DriveFault::Unavailable));
        world.fault(&[at(3).0.0], Some(DriveFault::Busy));
        for position in 0..5 {
            let (drive, chunk) = at(position);
            readers.report(stripe, position, drive, &ChunkError::NotFound(chunk, drive));
        }
        let known = async |world: &World| {
            let view = world.client.read().await.unwrap();
            damage.by(&view, view.index()).unwrap().into_keys().map(|(_, position)| position).collect::<Vec<_>>()
        };
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(known(world).await, [0, 1]);
        // Pending reports are verified when the drive responds again.
        let (drive, chunk) = (world.drives.drive(at(2).0), at(2).1);
        let hidden = ChunkName { position: 9, ..chunk };
        assert!(drive.misdirect(chunk, hidden) && drive.lose(chunk));
        world.fault(&[at(2).0.0, at(3).0.0], None);
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(known(world).await, [0, 1, 2]);
        // A chunk that reappears is cleared at the next recheck.
        assert!(drive.misdirect(hidden, chunk));
        tokio::time::sleep(Duration::from_secs(700)).await;
        assert_eq!(known(world).await, [0, 1]);
        order(world, RepairOrder::Pause(false)).await;
        world.until(&daemon, "full redundancy", |_, found| found.stripes_exposed == 0).await;
        assert!(known(world).await.is_empty());
        world.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn drive_unreachable_only_from_leader_is_not_lost() {
    run(async |world| {
        world.add_nodes(1).await;
        world.fill().await;
        let (first, ..) = daemon(world, Some(Arc::new(Way(Mutex::default(), vec![NodeId(3)])))).await;
        world.until(&first, "the first scan", |_, found| found.stripes_exposed == 0).await;
        let away = world.drives.drives.remove(DriveId(3)).unwrap();
        tokio::time::sleep(4 * SOON).await;
        assert_eq!(world.state(3), DriveState::Active, "the drive's health is unknown");
        first.daemon.stop().await;
        // Now the node is reachable but does not have the drive.
        let (next, ..) = daemon(world, Some(Arc::default())).await;
        world
            .until(&next, "rebuilt", |world, found| found.stripes_exposed == 0 && world.state(3) != DriveState::Active)
            .await;
        world.drives.drives.insert(away);
        world.until(&next, "back", |world, _| world.state(3) == DriveState::Active).await;
        world.read_all().await;
        next.daemon.stop().await;
    });
}
