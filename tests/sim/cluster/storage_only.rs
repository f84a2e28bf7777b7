//! Random faults in a cluster with storage-only nodes, followed by a change of roles in each direction under power cuts.

use std::time::Duration;

use bytes::Bytes;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveState;
use cairn_state_machine::{Operation, Outcome, Row, Table};
use cairn_test_support::faulty_fs::FaultPlan;
use rand::RngExt;
use tokio::time::sleep;

use super::machine::Machine;
use super::{BUCKET, POLL_INTERVAL, REPAIR_TIMEOUT, World, run};

/// Five voters, and a learner that can replace one.
const MEMBERS: usize = 6;

const MACHINES: usize = 8;

pub fn simulate(seed: u64) -> Vec<String> {
    let scenario = async |world: &World| {
        world.machines[MEMBERS..].iter().for_each(|machine| machine.storage_only.set(true));
        let mix = world.draw_mix();
        world.form().await;
        let steps = async {
            world.inject_faults(&mix).await;
            world.within(REPAIR_TIMEOUT, "all serve after the faults", world.wait_until_serving()).await;
            world.within(REPAIR_TIMEOUT, "all voters run", wait_until_all_voters_run(world)).await;
            let member = &world.machines[world.draw(|rng| rng.random_range(1..MEMBERS))];
            world.within(REPAIR_TIMEOUT, "a member becomes storage-only", change_roles(world, member)).await;
            let storage = &world.machines[MEMBERS];
            world.within(REPAIR_TIMEOUT, "a storage-only node becomes a member", change_roles(world, storage)).await;
        };
        world.run_with_workload(steps).await;
        let view = world.machines[0].wait_until_running().await.log.read().await.unwrap();
        let members = world.machines[0].wait_until_running().await.metadata.status().members;
        for machine in world.machines.iter().filter(|machine| machine.storage_only.get()) {
            let node = machine.storage_node.get().expect("the node is registered");
            assert_eq!(machine.metadata_files(), 0, "machine {} has a log or runs", machine.number);
            assert!(members.iter().all(|member| member.node != node), "machine {} receives the log", machine.number);
            assert!(cairn_repair::scan::drive_states(&view).unwrap().values().any(|drive| drive.node == node));
        }
    };
    run(seed, MACHINES, None, scenario).0
}

/// Five nodes collect their own garbage, and the leader also collects the sixth node's. The leader's status counts all of it.
pub fn garbage_collection() {
    const OBJECTS: u64 = 8;
    const OBJECT_BYTES: u64 = 2 << 20;
    let scenario = async |world: &World| {
        world.machines[5].storage_only.set(true);
        world.form().await;
        let running = world.machines[0].wait_until_running().await;
        for number in 0..OBJECTS {
            let (path, body) = (format!("/{BUCKET}/{number}"), vec![7; OBJECT_BYTES as usize]);
            assert_eq!(running.s3.send("PUT", &path, "", body.into()).await.0, 200);
            assert_eq!(running.s3.send("DELETE", &path, "", Bytes::new()).await.0, 204);
        }
        // Make a drive low on space, so that garbage is collected within seconds.
        let low = &world.machines[1];
        low.plan(FaultPlan { capacity_bytes: low.used_bytes() + (32 << 20), ..FaultPlan::default() });
        let collected = async || {
            let status = world.status(&running).await?;
            status["repair"]["jobs"].as_array()?.iter().find(|job| job["kind"] == "collect")?["bytes_done"].as_u64()
        };
        let all = async {
            while collected().await < Some(OBJECTS * OBJECT_BYTES * 3 / 2) {
                sleep(Duration::from_secs(1)).await;
            }
        };
        world.within(REPAIR_TIMEOUT, "all garbage is collected and counted", all).await;
    };
    run(1, 6, None, scenario);
}

/// Checks that the nodes rebuild chunks themselves. It counts their share of the work, because the repair leader would silently
/// do the work of a node that cannot.
pub fn rebuild_on_every_node() {
    let scenario = async |world: &World| {
        world.machines[5..].iter().for_each(|machine| machine.storage_only.set(true));
        world.form().await;
        world.within(REPAIR_TIMEOUT, "all serve", world.wait_until_serving()).await;
        // Wait until the gateway has polled the health of the new drives, which it does every second.
        sleep(Duration::from_secs(3)).await;
        let running = world.machines[0].wait_until_running().await;
        let (body, path) = (Bytes::from(vec![7; 300_000]), |number| format!("/{BUCKET}/{number}"));
        for number in 0..32 {
            assert_eq!(running.s3.send("PUT", &path(number), "", body.clone()).await.0, 200);
        }
        let placed = || {
            let mut placed = Vec::new();
            let scanned = StripeRow::scan(&running.log.read_stale(), &[Table::Stripe as u8], |id, row| {
                placed.extend(row.positions.iter().map(|chunk| (id, chunk.drive)));
                std::ops::ControlFlow::Continue(())
            });
            scanned.map(|()| placed).unwrap()
        };
        let (before, drives) = (placed(), cairn_repair::scan::drive_states(&running.log.read_stale()).unwrap());
        let [first, second, gone] = [5, 6, 7].map(|number| world.machines[number].storage_node.get().unwrap());
        world.machines[7].cut_power();
        let lost = drives.iter().filter(|(_, row)| row.node == gone);
        let lose =
            lost.map(|(&drive, _)| Operation::SetDriveState { drive, from: DriveState::Active, to: DriveState::Lost });
        assert!(running.log.propose(lose.collect()).await.unwrap().iter().all(|outcome| *outcome == Outcome::Done));
        let rebuilt = async {
            while placed().iter().any(|(_, drive)| drives[drive].node == gone) {
                sleep(POLL_INTERVAL).await;
            }
        };
        world.within(REPAIR_TIMEOUT, "the rebuild", rebuilt).await;
        let leader = cairn_repair::lease::leader(&running.log.read_stale()).unwrap().unwrap().node;
        let is_moved = |chunk: &(_, _)| !before.contains(chunk) && before.iter().any(|(id, _)| *id == chunk.0);
        let mut targets: Vec<_> = placed().into_iter().filter(is_moved).map(|(_, drive)| drives[&drive].node).collect();
        targets.retain(|node| *node != leader);
        let by_peers: u64 =
            world.members().filter_map(|it| Some(it.running()?.repair.progress().chunks_by_peers)).sum();
        assert!(by_peers >= targets.len() as u64, "{by_peers} of {}", targets.len());
        assert!(targets.contains(&first) || targets.contains(&second), "{targets:?}");
        for number in 0..32 {
            assert_eq!(running.s3.send("GET", &path(number), "", Bytes::new()).await, (200, body.clone()));
        }
    };
    // Seed 7 has no early compaction, which would replace the stripes before their chunks are moved.
    run(7, MACHINES, None, scenario);
}

/// Restarts a machine with the other set of roles, and interrupts the change twice.
async fn change_roles(world: &World, machine: &Machine) {
    let storage_only = !machine.storage_only.get();
    world.note(&format!("machine {} restarts with storage_only = {storage_only}", machine.number));
    for longest_ms in [1, 1_500, 3_000] {
        sleep(Duration::from_millis(world.draw(|rng| rng.random_range(0..longest_ms)))).await;
        machine.cut_power();
        sleep(POLL_INTERVAL).await;
        machine.storage_only.set(storage_only);
        machine.start();
    }
    while machine.storage_node.get().is_none() && machine.running().is_none() {
        sleep(POLL_INTERVAL).await;
    }
}

/// A node that has lost its log serves under a new member id before its former voter is replaced. Taking another voter away
/// meanwhile could cost the quorum.
async fn wait_until_all_voters_run(world: &World) {
    loop {
        let statuses = Vec::from_iter(world.members().filter_map(|it| Some(it.running()?.metadata.status())));
        let mut voters = statuses.iter().flat_map(|status| &status.members).filter(|member| member.is_voter);
        if !statuses.is_empty() && voters.all(|voter| statuses.iter().any(|status| status.voter == voter.member)) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}
