//! Random faults in a cluster with storage-only nodes, followed by a change of roles in each direction under power cuts.

use std::time::Duration;

use rand::RngExt;
use tokio::time::sleep;

use super::faults::FaultMix;
use super::machine::Machine;
use super::{POLL_INTERVAL, REPAIR_TIMEOUT, World, init_logging, run};

/// Five voters, and a learner that can replace one.
const MEMBERS: usize = 6;

const MACHINES: usize = 8;

pub fn simulate(seed: u64) -> Vec<String> {
    init_logging();
    let scenario = async |world: &World| {
        world.machines[MEMBERS..].iter().for_each(|machine| machine.storage_only.set(true));
        world.form().await;
        let mix = world.draw(FaultMix::draw);
        world.note(&format!("{mix:?}"));
        let steps = async {
            world.inject_faults(&mix).await;
            world.within(REPAIR_TIMEOUT, "all serve after the faults", world.wait_until_serving()).await;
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
