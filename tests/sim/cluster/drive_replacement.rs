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
use super::{BUCKET, POLL_INTERVAL, REPAIR_TIMEOUT, SERVE_TIMEOUT, World, bootstrapped, run};

const MACHINES: usize = 5;

const DRIVE_FAILURES: usize = 3;

pub fn simulate(seed: u64) -> Vec<String> {
    run(seed, MACHINES, Some(bootstrapped(MACHINES)), async |world| {
        world.run_with_workload(fail_and_replace_drives(world)).await;
    })
    .0
}

async fn fail_and_replace_drives(world: &World) {
    // One machine gets two additional drives, and another gets one.
    let first = world.draw(|rng| rng.random_range(0..MACHINES));
    let (of_three, of_two) = (&world.machines[first], &world.machines[(first + 1) % MACHINES]);
    let mut candidates = Vec::new();
    for machine in [of_three, of_three, of_two] {
        candidates.push((machine, add_drive(world, machine, None).await));
    }
    // A third machine gets one metadata drive as a cache, or three: enough for its log and a spare.
    let with_flash = &world.machines[(first + 2) % MACHINES];
    let flash = add_metadata_drives(world, with_flash, world.draw(|rng| if rng.random() { 1 } else { 3 })).await;
    for failure in 0..DRIVE_FAILURES {
        if failure == 1 {
            world.note(&format!("metadata drive {} of machine {} dies", flash.display(), with_flash.number));
            with_flash.disks.fail(&flash);
        }
        let which = world.draw(|rng| rng.random_range(0..candidates.len()));
        let (machine, old) = candidates.remove(which);
        world.note(&format!("{} of machine {} dies", old.display(), machine.number));
        machine.disks.fail(&old);
        sleep(Duration::from_millis(world.draw(|rng| rng.random_range(0..4_000)))).await;
        if world.draw(|rng| rng.random_ratio(1, 2)) {
            let hit = world.random_machine();
            world.note(&format!("machine {} loses its power", hit.number));
            hit.cut_power();
            sleep(Duration::from_millis(world.draw(|rng| rng.random_range(1..3_000)))).await;
            hit.start();
        }
        candidates.push((machine, add_drive(world, machine, Some(&old)).await));
        world.within(SERVE_TIMEOUT, "the log uses only healthy drives", wait_for_healthy_log(machine)).await;
        let now = machine.wait_until_running().await.metadata.status().applied_index.0;
        world
            .within(REPAIR_TIMEOUT, "the failed drive is rebuilt", world.wait_until_redundant(now, &RefCell::default()))
            .await;
    }
}

/// Restarts the machine with new metadata drives, formats them, and returns the first.
async fn add_metadata_drives(world: &World, machine: &Machine, count: usize) -> PathBuf {
    let paths: Vec<PathBuf> = (0..count).map(|_| machine.add_disk()).collect();
    machine.metadata_drives.replace(paths.clone());
    machine.cut_power();
    sleep(POLL_INTERVAL).await;
    machine.start();
    let adding = async {
        for path in &paths {
            let request = Bytes::from(serde_json::json!({ "path": path }).to_string());
            loop {
                let s3 = machine.wait_until_running().await.s3;
                let (status, message) = s3.send("POST", "/.cairn/v1/drives", "", request.clone()).await;
                if status == 200 || String::from_utf8_lossy(&message).contains("already") {
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        let node = machine.wait_until_running().await.metadata;
        let (log_drives, caches) = (node.status().log.epoch.quorum.drive_set.len(), node.run_cache().directories.len());
        assert_eq!((log_drives, caches), if count == 1 { (1, 1) } else { (count, 0) });
    };
    world.within(REPAIR_TIMEOUT, "metadata drives are added", adding).await;
    paths[0].clone()
}

/// Waits until the log has dropped all failed drives. Another failure before that could lose its write quorum.
async fn wait_for_healthy_log(machine: &Machine) {
    loop {
        let log = machine.wait_until_running().await.metadata.status().log;
        if log.epoch.quorum.drive_set.iter().all(|drive| log.healthy.contains(drive)) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Adds a new drive, replacing `old` if given, and retries until that succeeds.
pub(super) async fn add_drive(world: &World, machine: &Machine, old: Option<&Path>) -> PathBuf {
    let mut name = old.and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
    let adding = async {
        let mut fresh = machine.add_disk();
        for number in 0_u64.. {
            let s3 = machine.wait_until_running().await.s3;
            // Write an object first, because the node detects the failure of the old drive only when it writes to it.
            let (path, body) = (format!("/{BUCKET}/large-{}", number % 8), vec![7; 300 * KIB as usize]);
            s3.send("PUT", &path, "", Bytes::from(body)).await;
            let request = serde_json::json!({ "path": fresh, "replaces": name }).to_string();
            let (status, message) = s3.send("POST", "/.cairn/v1/drives", "", request.into()).await;
            if status == 200 {
                break;
            }
            // If the node crashed during the request, its next start registers the formatted drive. Use another disk as
            // the replacement.
            let message = String::from_utf8_lossy(&message);
            world.note(&format!("cannot add {}: {status} {message}", fresh.display()));
            if message.contains("already") {
                machine.configure_drive(None, &fresh);
                fresh = machine.add_disk();
            }
            // An earlier request has succeeded without a response, and repair has already removed the old drive.
            if number > 0 && message.contains("no drive") {
                name = None;
            }
            sleep(POLL_INTERVAL).await;
        }
        fresh
    };
    let fresh = world.within(REPAIR_TIMEOUT, "a new drive is added", adding).await;
    machine.configure_drive(old, &fresh);
    world.note(&format!("{} is a drive of machine {}", fresh.display(), machine.number));
    fresh
}
