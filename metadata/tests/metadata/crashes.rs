//! Repeated power failures at random points. Acknowledged proposals survive, and every proposal is atomic.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_metadata::{Client, MetadataNode};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::world::{World, gateway, small_runs, value_of, write};

const WRITERS: u64 = 5;
const LIVES: usize = 6;

/// The last value that a writer proposed and the last one that was acknowledged.
#[derive(Debug, Clone, Copy, Default)]
struct Progress {
    acknowledged: u64,
    proposed: u64,
}

type Ledger = Arc<Mutex<BTreeMap<u64, Progress>>>;

async fn work(client: Client, writer: u64, ledger: Ledger, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed ^ writer);
    loop {
        let value = {
            let mut ledger = ledger.lock().unwrap();
            let progress = ledger.entry(writer).or_default();
            progress.proposed += 1;
            progress.proposed
        };
        // Two registers in one proposal: both change, or neither.
        let pair = vec![write(&format!("{writer}-left"), value), write(&format!("{writer}-right"), value)];
        match client.propose(pair).await {
            Ok(_) => ledger.lock().unwrap().get_mut(&writer).unwrap().acknowledged = value,
            // The power is off.
            Err(_) => return,
        }
        if random.random_ratio(1, 4) {
            tokio::time::sleep(Duration::from_millis(random.random_range(0..50))).await;
        }
    }
}

async fn check(node: &MetadataNode, ledger: &Ledger, seed: u64) {
    let client = gateway(node).await;
    let view = client.read().await.unwrap();
    for (writer, progress) in ledger.lock().unwrap().iter_mut() {
        let left = value_of(&view, &format!("{writer}-left")).unwrap_or(0);
        let right = value_of(&view, &format!("{writer}-right")).unwrap_or(0);
        assert_eq!(left, right, "seed {seed}: a proposal was applied partially");
        assert!(left >= progress.acknowledged, "seed {seed}: writer {writer} has {progress:?} but reads {left}");
        assert!(left <= progress.proposed, "seed {seed}: writer {writer} never wrote {left}");
        // A value that was read must survive from now on.
        progress.acknowledged = left;
    }
    client.close().await;
}

/// Restarts and crashes a node repeatedly, sometimes during startup.
fn run_crashes(seed: u64) -> Vec<(u64, u64)> {
    let mut world = World::new(seed);
    if seed % 2 == 1 {
        world.sizes = small_runs();
    }
    let mut random = StdRng::seed_from_u64(seed);
    let ledger = Ledger::default();
    let mut trace = Vec::new();
    for _ in 0..LIVES {
        let crash_in_start = random.random_ratio(1, 3);
        if crash_in_start {
            world.files.power_off_after(random.random_range(1..60));
        }
        let changes = random.random_range(1..1500);
        world.run_and_crash(async |world| {
            let Ok(node) = world.start().await else { return };
            if !crash_in_start {
                check(&node, &ledger, seed).await;
                world.files.power_off_after(changes);
            }
            let Ok(client) = node.client(cairn_state_machine::rows::session::SessionKind::Gateway).await else {
                return;
            };
            let writers = (0..WRITERS).map(|writer| work(client.clone(), writer, ledger.clone(), seed));
            futures::future::join_all(writers).await;
        });
    }
    world.run(async |world| {
        let node = world.start().await.unwrap_or_else(|error| panic!("seed {seed}: the last start fails: {error}"));
        check(&node, &ledger, seed).await;
        let status = node.status();
        node.close().await.unwrap();
        trace.push((status.applied_index.0, status.run_index.0));
        trace.push((u64::from_be_bytes(status.effects_hash[..8].try_into().unwrap()), world.files.changes()));
    });
    trace
}

#[test]
fn acknowledged_proposals_survive_crashes_atomically() {
    let first: u64 = std::env::var("CAIRN_SEED").map_or(1000, |seed| seed.parse().unwrap());
    for seed in first..first + 25 {
        let trace = std::panic::catch_unwind(|| run_crashes(seed));
        assert!(trace.is_ok(), "CAIRN_SEED={seed} replays it");
    }
}

#[test]
fn crash_run_is_deterministic() {
    assert_eq!(run_crashes(77), run_crashes(77));
}

/// Writes until a compaction finishes or the power fails. Returns the number of disk changes until the compaction, if
/// any, and the last acknowledged value.
async fn write_until_compacted(world: &mut World, power_off_after: Option<u64>) -> (Option<u64>, u64) {
    world.sizes = small_runs();
    let node = world.start().await.unwrap();
    let client = gateway(&node).await;
    if let Some(operations) = power_off_after {
        world.files.power_off_after(operations);
    }
    let before = world.files.changes();
    let (mut acknowledged, mut levels) = (0, 0);
    for value in 1..2000 {
        let Ok(_) = client.propose(vec![write(&format!("k{}", value % 90), value), write("last", value)]).await else {
            return (None, acknowledged);
        };
        acknowledged = value;
        let now = node.status().rows.levels;
        if now < levels {
            return (Some(world.files.changes() - before), acknowledged);
        }
        levels = now;
    }
    panic!("no compaction after 2,000 proposals");
}

#[test]
fn crash_at_any_point_of_compaction_loses_nothing() {
    const SEED: u64 = 50;
    let (compacted, _) = World::new(SEED).run(async |world| write_until_compacted(world, None).await);
    let compacted = compacted.expect("no power failure was scheduled");
    // Cut the power at each disk change while the compaction writes its output, checkpoints it and deletes its inputs.
    for operations in compacted.saturating_sub(120)..compacted + 5 {
        let mut world = World::new(SEED);
        let (_, acknowledged) = world.run_and_crash(async |world| write_until_compacted(world, Some(operations)).await);
        world.run(async |world| {
            let node = world.start().await.unwrap_or_else(|error| panic!("power off after {operations}: {error}"));
            let last = value_of(&gateway(&node).await.read().await.unwrap(), "last").unwrap();
            assert!(last == acknowledged || last == acknowledged + 1, "after {operations}: {last}, {acknowledged}");
        });
    }
}
