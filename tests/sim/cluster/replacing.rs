//! Randomized failure and replacement of log drives, under client load and power cuts. This exercises changes to each
//! log's drive set.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::units::KIB;
use rand::RngExt;
use tokio::time::sleep;

use super::machine::Machine;
use super::{BUCKET, HEALING, LOOK, SERVING, World, formed, run, tell_if_asked};

const MACHINES: usize = 5;

/// The number of consecutive drive failures.
const DEATHS: usize = 3;

/// Runs the simulation for a seed and returns its trace.
pub fn simulate(seed: u64) -> Vec<String> {
    tell_if_asked();
    run(seed, MACHINES, Some(formed(MACHINES)), async |world| world.at_work(come_and_go(world)).await).0
}

async fn come_and_go(world: &World) {
    // One machine gets two additional drives, and another gets one.
    let first = world.draw(|chance| chance.random_range(0..MACHINES));
    let (of_three, of_two) = (&world.machines[first], &world.machines[(first + 1) % MACHINES]);
    let mut mortal = Vec::new();
    for machine in [of_three, of_three, of_two] {
        mortal.push((machine, take_in(world, machine, None).await));
    }
    for _ in 0..DEATHS {
        let which = world.draw(|chance| chance.random_range(0..mortal.len()));
        let (machine, old) = mortal.remove(which);
        world.note(&format!("{} of machine {} dies", old.display(), machine.number));
        machine.disks.die(&old);
        sleep(Duration::from_millis(world.draw(|chance| chance.random_range(0..4_000)))).await;
        if world.draw(|chance| chance.random_ratio(1, 2)) {
            let hit = world.some_machine();
            world.note(&format!("machine {} loses its power", hit.number));
            hit.cut();
            sleep(Duration::from_millis(world.draw(|chance| chance.random_range(1..3_000)))).await;
            hit.start();
        }
        mortal.push((machine, take_in(world, machine, Some(&old)).await));
        world.within(SERVING, "the log uses only healthy drives", on_living_drives(machine)).await;
        let now = machine.runs().await.metadata.status().applied_index.0;
        world.within(HEALING, "the failed drive is rebuilt", world.all_whole(now, &RefCell::default())).await;
    }
}

/// Waits until the log has dropped all failed drives. Another failure before that could lose its write quorum.
async fn on_living_drives(machine: &Machine) {
    loop {
        let log = machine.runs().await.metadata.status().log;
        if log.epoch.quorum.roster.iter().all(|drive| log.healthy.contains(drive)) {
            return;
        }
        sleep(LOOK).await;
    }
}

/// Adds a new drive, replacing `old` if given, and retries until that succeeds.
async fn take_in(world: &World, machine: &Machine, old: Option<&Path>) -> PathBuf {
    let name = old.and_then(Path::file_name).unwrap_or_default().to_string_lossy().into_owned();
    let taking = async {
        let mut fresh = machine.put_in();
        for number in 0_u64.. {
            let s3 = machine.runs().await.s3;
            // A drive failure is detected only by a write.
            let (path, body) = (format!("/{BUCKET}/large-{}", number % 8), vec![7; 300 * KIB as usize]);
            s3.send("PUT", &path, "", Bytes::from(body)).await;
            let request = serde_json::json!({ "path": fresh, "replaces": name }).to_string();
            let (status, said) = s3.send("POST", "/.cairn/v1/drives", "", request.into()).await;
            if status == 200 {
                break;
            }
            // If the node crashed during the request, its next start registers the formatted drive. Use another disk as
            // the replacement.
            let said = String::from_utf8_lossy(&said);
            world.note(&format!("cannot add {}: {status} {said}", fresh.display()));
            if said.contains("already") {
                machine.name_drives(None, &fresh);
                fresh = machine.put_in();
            }
            sleep(LOOK).await;
        }
        fresh
    };
    let fresh = world.within(HEALING, "a new drive is added", taking).await;
    machine.name_drives(old, &fresh);
    world.note(&format!("{} is a drive of machine {}", fresh.display(), machine.number));
    fresh
}
