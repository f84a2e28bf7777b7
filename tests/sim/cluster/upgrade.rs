//! An upgrade of the state machine during the faults. The cluster is formed by a node of the previous release.

use std::time::Duration;

use cairn_metadata::View;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::topology::NodeRow;
use cairn_state_machine::{Row, RowError, STATE_MACHINE_VERSION};
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::machine::address;
use super::workload::REQUEST_TIMEOUT;
use super::{POLL_INTERVAL, World};
use crate::coverage;

pub fn is_planned(world: &World) -> bool {
    world.env.seed % 20 == 10
}

pub fn is_final(view: &View) -> Result<bool, RowError> {
    Ok(ClusterRow::get(view, &())?.is_some_and(|cluster| cluster.machine_version == STATE_MACHINE_VERSION))
}

/// Makes machine 0, which forms the cluster, run the previous release. Call this before the cluster is formed.
pub fn install_previous_release(world: &World) {
    world.machines[0].state_machine_version.set(STATE_MACHINE_VERSION - 1);
}

/// Upgrades machine 0 and returns once the upgrade is finalized. Checks that finalizing is refused before that.
pub async fn run(world: &World) {
    let old = &world.machines[0];
    sleep(Duration::from_millis(world.draw(|rng| rng.random_range(0..3_000)))).await;
    assert!(!finalize(world).await, "the upgrade was finalized while a node runs the previous release");
    world.note("machine 0 gets the new release");
    old.state_machine_version.set(STATE_MACHINE_VERSION);
    if old.is_switched_on() {
        old.cut_power();
        old.start();
    }
    while !finalize(world).await {
        remove_lost_learner(world).await;
        sleep(POLL_INTERVAL).await;
    }
    world.note("the upgrade is final");
}

/// Removes a lost learner, as the guide advises, because finalizing an upgrade needs a response from every member. A lost voter
/// is removed automatically.
async fn remove_lost_learner(world: &World) {
    let Some(running) = world.machines.iter().find_map(|machine| machine.running()) else { return };
    let members = running.metadata.status().members;
    for learner in members.iter().filter(|member| !member.is_voter) {
        let Ok(Some(row)) = NodeRow::get(&running.log.read_stale(), &learner.node) else { continue };
        let Some(lost) = world.machines.iter().find(|it| row.address == Some(address(it.number).to_string())) else {
            continue;
        };
        // A machine that has lost its only disk returns as a new node, so its old learner is lost too.
        let current = lost.running().map(|it| it.metadata.status().voter);
        let is_replaced = members.iter().any(|it| Some(it.member) == current && it.node != learner.node);
        if lost.is_lost.get() || is_replaced {
            tokio::select! {
                biased;
                () = running.power.wait_until_off() => {}
                result = timeout(REQUEST_TIMEOUT, running.log.remove_member(learner.member)) => {
                    world.note(&format!("machine {} is removed: {result:?}", lost.number));
                }
            }
        }
    }
}

async fn finalize(world: &World) -> bool {
    let Some(running) = world.random_machine().running() else { return false };
    let is_final = tokio::select! {
        biased;
        () = running.power.wait_until_off() => false,
        result = timeout(REQUEST_TIMEOUT, Box::pin(running.log.finalize_upgrade(STATE_MACHINE_VERSION))) => matches!(result, Ok(Ok(()))),
    };
    coverage::operation("FinalizeUpgrade", if is_final { "ok" } else { "unknown" });
    is_final
}
