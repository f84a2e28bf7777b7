//! Disasters. Backups run during random faults; then the metadata is destroyed and recovered, with power cuts during the recovery.
//!
//! Afterwards every object must read back, no chunk may be gone, and no log index may be issued again.

pub mod cloned;
pub mod new_leader;
pub mod offsite;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_backup::store::DirectoryStore;
use cairn_backup::{BackupConfig, BackupKey, Repository};
use cairn_core::{ChunkName, DriveId};
use cairn_harness::object_mix::ObjectMix;
use cairn_journal::FileSystem as _;
use cairn_node::environment::Environment;
use cairn_node::recovery::{PointChoice, Refusal, Source, prepare, prepare_rejoin};
use cairn_state_machine::rows::topology::DriveState;
use cairn_state_machine::{Operation, Outcome};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use rand::RngExt;
use rand::seq::{IteratorRandom, SliceRandom};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::faults::FaultKind;
use super::machine::Machine;
use super::{POLL_INTERVAL, REPAIR_TIMEOUT, World, bootstrapped, run};

const MOUNT: &str = "/mnt";
pub const BACKUP_DIR: &str = "/mnt/backup";
pub const KEY: [u8; 32] = [9; 32];

/// Longer than the interval of stripe compaction.
const COMPACTION_TIME: Duration = Duration::from_secs(70);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disaster {
    /// Three of five voters are gone, and one of them returns.
    LostQuorum,
    /// All metadata is gone. The external backup is from before deletes, compaction and a drain.
    StaleBackup,
    /// All metadata is gone, and so are as many drives as a stripe has parity chunks.
    OnlyDrives,
}

pub fn simulate(seed: u64) -> Vec<String> {
    let disaster = [Disaster::LostQuorum, Disaster::StaleBackup, Disaster::OnlyDrives][(seed % 3) as usize];
    // A drain needs a seventh drive.
    let (machines, formed) = if disaster == Disaster::StaleBackup { (7, None) } else { (6, Some(bootstrapped(6))) };
    let scenario = async |world: &World| {
        let config =
            BackupConfig { interval: Duration::from_secs(2), base_after_segments: 8, ..BackupConfig::default() };
        world.machines.iter().for_each(|machine| machine.backup.set(config));
        if disaster == Disaster::StaleBackup {
            world.form().await;
        }
        let mut mix = world.draw_mix();
        // Replace the faults that reduce redundancy, because the disaster that follows must start with every drive intact.
        for kind in mix.kinds.iter_mut().filter(|kind| kind.affects_redundancy()) {
            *kind = FaultKind::PowerCut;
        }
        world.note(&format!("{disaster:?} after {mix:?}"));
        let mut model = Box::pin(world.run_with_workload(world.inject_faults(&mix))).await;
        // Cancel any scheduled power cut that is still pending.
        world.machines.iter().for_each(|machine| machine.disk().stop_faults());
        world
            .within(5 * REPAIR_TIMEOUT, "the disaster is recovered", Box::pin(strike_and_recover(world, disaster)))
            .await;
        for running in world.members().filter_map(|machine| machine.running()) {
            Box::pin(model.verify(&running)).await;
        }
    };
    run(seed, machines, formed, scenario).0
}

async fn strike_and_recover(world: &World, disaster: Disaster) {
    let first = &world.machines[0];
    if disaster == Disaster::StaleBackup {
        mount_backup_location(world);
        admin(
            first,
            "POST",
            "backup/external",
            json!({"url": BACKUP_DIR, "key": hex::encode(KEY), "window_seconds": 0, "data": false}),
        )
        .await;
    }
    let mix = ObjectMix::write(&first.wait_until_running().await.s3).await;
    until(first, "backup", is_shipped).await;

    let mut order = machines_with_voters_first(world).await;
    let (mut destroyed, mut returning) = (Vec::new(), None);
    match disaster {
        Disaster::LostQuorum => returning = Some(order.remove(0)),
        Disaster::OnlyDrives => destroyed.extend(order.drain(..2)),
        Disaster::StaleBackup => {
            mount(world, &FaultyFs::new(0, FaultPlan::default()));
            mix.delete_half(&first.wait_until_running().await.s3).await;
            sleep(COMPACTION_TIME).await;
            destroyed.push(order.remove(0));
            drain(destroyed[0]).await;
        }
    }
    let (chunks, last_index) = (chunks_of(&order).await, first.wait_until_running().await.metadata.status().last_index);
    world.machines.iter().for_each(|machine| machine.cut_power());
    sleep(POLL_INTERVAL).await;
    let without_metadata = if disaster == Disaster::LostQuorum { 2 } else { order.len() };
    order[..without_metadata].iter().for_each(|machine| machine.destroy_metadata());
    mount_backup_location(world);

    let chosen = order[world.draw(|rng| rng.random_range(0..order.len()))];
    order.iter().filter(|machine| machine.number != chosen.number).for_each(|machine| machine.start());
    sleep(Duration::from_secs(10)).await;
    recover(world, chosen, disaster).await;
    chosen.start();
    for machine in &order {
        machine.wait_until_running().await;
    }
    if let Some(old) = returning {
        return_and_rejoin(old).await;
    }

    until(chosen, "recovery", is_counted).await;
    let running = order[0].wait_until_running().await;
    mix.verify(&running.s3).await;
    assert!(running.log.applied_index().0 > last_index.0 + (1 << 35), "invariant 22 (no index is issued twice)");
    assert!(chunks.is_subset(&chunks_of(&order).await), "invariant 21 (nothing is deleted during a recovery)");
    finish(chosen, !destroyed.is_empty()).await;
    sleep(Duration::from_secs(20)).await;
    mix.verify(&running.s3).await;
    assert_eq!(cairn_invariants::check(&running.log.read().await.unwrap()).unwrap(), []);
}

/// Destroys the metadata of a majority or of all members, and recovers all of it from a random source. Returns the machine that
/// ran the recovery.
pub(super) async fn lose_and_recover_metadata(world: &World) -> &Machine {
    let status = until(&world.machines[0], "backup", is_shipped).await;
    world.machines.iter().for_each(|machine| machine.cut_power());
    sleep(POLL_INTERVAL).await;
    let disaster = match world.draw(|rng| rng.random_range(0..3)) {
        0 => Disaster::OnlyDrives,
        1 if status["backups"][1]["enabled"] == true => Disaster::StaleBackup,
        _ => Disaster::LostQuorum,
    };
    world.note(&format!("{disaster:?}"));
    let survivors = if disaster == Disaster::LostQuorum { 2 } else { 0 };
    world.members().skip(survivors).for_each(|machine| machine.destroy_metadata());
    let chosen = world.draw(|rng| world.members().choose(rng)).unwrap();
    world.machines.iter().filter(|machine| machine.number != chosen.number).for_each(|machine| machine.start());
    sleep(Duration::from_secs(10)).await;
    recover(world, chosen, disaster).await;
    chosen.start();
    world.wait_until_serving().await;
    chosen
}

fn is_shipped(status: &Value) -> bool {
    status["backups"].as_array().unwrap().iter().all(|backup| backup["enabled"] == false || backup["pending"] == false)
}

fn is_counted(report: &Value) -> bool {
    report["unreadable_versions"] == 0 && report["adoption"]["state"] == "complete"
}

pub(super) async fn finish(machine: &Machine, force: bool) {
    // The confirmation token changes whenever the recovery report does, so retry with a fresh token.
    loop {
        let request = json!({"token": until(machine, "recovery", is_counted).await["token"], "force": force});
        if admin_status(machine, "POST", "recovery/finish", request).await.0 == 200 {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs the offline recovery command. The power fails during the first attempts.
async fn recover(world: &World, machine: &Machine, disaster: Disaster) {
    let attempts = world.draw(|rng| [Some(rng.random_range(0..30)), Some(rng.random_range(20..90)), None]);
    for writes in attempts {
        let command = async |env: &Environment, options| {
            let (point, context) = (PointChoice::LATEST, env.backup_context());
            let store = Arc::new(DirectoryStore::new(context, PathBuf::from(BACKUP_DIR)));
            let open = Box::new(|cluster| Ok(Repository::new(store, cluster, Some(BackupKey::from_bytes(KEY)))));
            let source = match disaster {
                Disaster::LostQuorum => Source::Survivors,
                Disaster::StaleBackup => Source::Backup { open, location: BACKUP_DIR.into(), point },
                Disaster::OnlyDrives => Source::Scan { dirs: Vec::new(), point },
            };
            prepare(env, options, source, &|_| ()).await?.commit().await
        };
        let result = machine.run_offline(writes, command).await;
        world.note(&format!("recovery on machine {} with a power cut after {writes:?}: {result:?}", machine.number));
        match result {
            None => {}
            Some(Ok(without_consent)) => return assert_eq!(without_consent, [""; 0]),
            // An earlier attempt had already committed the recovery when the power failed.
            Some(Err(error)) if error.downcast_ref() == Some(&Refusal::QuorumWithThisNode) => return,
            Some(Err(error)) => panic!("the recovery failed: {error:#}"),
        }
    }
}

async fn return_and_rejoin(old: &Machine) {
    old.start();
    for _ in 0..60 {
        sleep(POLL_INTERVAL).await;
        assert!(old.running().is_none(), "invariant 22 (generations do not mix): an old voter serves");
    }
    old.cut_power();
    sleep(Duration::from_secs(2)).await;
    let rejoin = async |env: &Environment, options| prepare_rejoin(env, options).await?.commit();
    old.run_offline(None, rejoin).await.unwrap().unwrap();
    old.start();
    old.wait_until_running().await;
}

/// Returns the voters and then the learners, each in random order.
async fn machines_with_voters_first(world: &World) -> Vec<&Machine> {
    let mut machines = Vec::new();
    for machine in &world.machines {
        let status = machine.wait_until_running().await.metadata.status();
        machines.push((!status.members.iter().any(|it| it.member == status.voter && it.is_voter), &**machine));
    }
    world.draw(|rng| machines.shuffle(rng));
    machines.sort_by_key(|(is_learner, _)| *is_learner);
    machines.into_iter().map(|(_, machine)| machine).collect()
}

async fn drain(machine: &Machine) {
    let running = machine.wait_until_running().await;
    let drive = running.drives[0].upgrade().unwrap().drive();
    let start = Operation::SetDriveState { drive, from: DriveState::Active, to: DriveState::Draining };
    assert_eq!(running.log.propose(vec![start]).await.unwrap(), [Outcome::Done]);
    let is_in_use = |listed: &Value| listed["id"] == drive.to_string() && listed["state"] != "removed";
    until(machine, "status", |status| !status["drives"].as_array().unwrap().iter().any(is_in_use)).await;
}

async fn chunks_of(machines: &[&Machine]) -> BTreeSet<(DriveId, ChunkName)> {
    let mut chunks = BTreeSet::new();
    for machine in machines {
        for drive in machine.wait_until_running().await.drives.iter().filter_map(|drive| drive.upgrade()) {
            chunks.extend(drive.list(None, 100_000).await.unwrap().iter().map(|stat| (drive.drive(), stat.name)));
        }
    }
    assert!(!chunks.is_empty());
    chunks
}

pub(super) fn mount_backup_location(world: &World) {
    world.backup_location.create_dir_all(Path::new(BACKUP_DIR)).unwrap();
    mount(world, &world.backup_location);
}

fn mount(world: &World, files: &FaultyFs) {
    world.machines.iter().for_each(|machine| machine.disks.mount_remote(Path::new(MOUNT), files.clone()));
}

async fn admin_status(machine: &Machine, method: &str, path: &str, body: Value) -> (u16, Bytes) {
    let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
    Box::pin(machine.wait_until_running().await.s3.send(method, &format!("/.cairn/v1/{path}"), "", body)).await
}

async fn admin(machine: &Machine, method: &str, path: &str, body: Value) {
    let (status, response) = admin_status(machine, method, path, body).await;
    assert_eq!(status, 200, "{path}: {response:?}");
}

/// Repeats a GET of the admin API until its response satisfies `holds`.
async fn until(machine: &Machine, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let started = tokio::time::Instant::now();
    loop {
        let (status, body) = admin_status(machine, "GET", path, Value::Null).await;
        match serde_json::from_slice(&body) {
            Ok(response) if status == 200 && holds(&response) => return response,
            _ => assert!(started.elapsed() < REPAIR_TIMEOUT, "{path}: {status} {body:?}"),
        }
        sleep(POLL_INTERVAL).await;
    }
}
