//! Two voters lose one of the two drives of their logs at once, while a third is off. The cluster has a quorum only if both continue
//! under their member ids (ADR 0162). Afterwards a stale drive returns alone.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::RngExt;
use tokio::time::sleep;

use super::drive_replacement::add_drive;
use super::machine::{DRIVE, Machine};
use super::{POLL_INTERVAL, SERVE_TIMEOUT, World, bootstrapped, run};

const MACHINES: usize = 5;

/// A path at which there is no drive.
const UNMOUNTED: &str = "/unmounted";

/// A machine whose log is on its first disk and on `second`.
struct Mirror<'a> {
    machine: &'a Machine,
    second: PathBuf,
    member: u64,
}

pub fn simulate(seed: u64) -> Vec<String> {
    run(seed, MACHINES, Some(bootstrapped(MACHINES)), async |world| {
        world.run_with_workload(Box::pin(scenario(world))).await;
    })
    .0
}

async fn scenario(world: &World) {
    let first = world.draw(|rng| rng.random_range(0..MACHINES));
    let machine = |distance: usize| &*world.machines[(first + distance) % MACHINES];
    let mirrors = [add_second_drive(world, machine(0)).await, add_second_drive(world, machine(1)).await];
    sleep(Duration::from_millis(world.draw(|rng| rng.random_range(0..6_000)))).await;

    let restarts = world.env.seed.is_multiple_of(2);
    world.note(&format!("machines {first} and the next each lose a disk; all machines restart: {restarts}"));
    machine(2).cut_power();
    if restarts {
        world.machines.iter().for_each(|machine| machine.cut_power());
        sleep(POLL_INTERVAL).await;
    }
    mirrors.iter().for_each(|mirror| mirror.machine.disks.fail(&mirror.second));
    [0, 1, 3, 4].into_iter().for_each(|distance| machine(distance).start());
    for mirror in &mirrors {
        let member = world.within(SERVE_TIMEOUT, "the log continues", wait_for_copies(mirror.machine, 1)).await;
        assert_eq!(member, mirror.member, "machine {} keeps its member id", mirror.machine.number);
    }
    machine(2).start();
    world.within(SERVE_TIMEOUT, "all serve", world.wait_until_serving()).await;

    let [replaced, returning] = &mirrors;
    return_stale_drive(world, returning).await;
    add_drive(world, replaced.machine, Some(&replaced.second)).await;
}

async fn add_second_drive<'a>(world: &World, machine: &'a Machine) -> Mirror<'a> {
    let second = add_drive(world, machine, None).await;
    let member = world.within(SERVE_TIMEOUT, "the log is on both drives", wait_for_copies(machine, 2)).await;
    Mirror { machine, second, member }
}

/// Starts the machine with only the drive that had failed, and then with both.
async fn return_stale_drive(world: &World, mirror: &Mirror<'_>) {
    let Mirror { machine, second, member } = mirror;
    let (current, unmounted) = (Path::new(DRIVE), Path::new(UNMOUNTED));
    world.note(&format!("machine {} starts with only its stale drive", machine.number));
    machine.cut_power();
    sleep(POLL_INTERVAL).await;
    machine.disks.reattach(second);
    machine.configure_drive(Some(current), unmounted);
    machine.start();
    let new_member = world.within(SERVE_TIMEOUT, "the node is readmitted", wait_for_copies(machine, 1)).await;
    assert_ne!(new_member, *member, "a stale log must not continue");

    machine.cut_power();
    sleep(POLL_INTERVAL).await;
    machine.configure_drive(Some(unmounted), current);
    machine.start();
    world.within(SERVE_TIMEOUT, "the log is on both drives again", wait_for_copies(machine, 2)).await;
}

/// Waits until the node serves reads, with this many copies of its log. Returns its member id.
async fn wait_for_copies(machine: &Machine, copies: u8) -> u64 {
    loop {
        let running = machine.wait_until_running().await;
        let status = running.metadata.status();
        if status.log.epoch.quorum.copies == copies && running.log.read().await.is_ok() {
            return status.voter;
        }
        sleep(POLL_INTERVAL).await;
    }
}
