//! Tests the features in combination. Each seed selects some, and the [model](super::model) uses them on the same three keys.
//!
//! ```text
//! use the features -> random faults, and an upgrade -> full redundancy -> a disaster and its recovery -> use them again
//!   -> read everything through every node -> restore the backup onto an empty machine, and read everything there
//! ```
//!
//! In some seeds the disaster comes before the faults.

use std::cell::Cell;
use std::time::Duration;

use cairn_backup::BackupConfig;
use cairn_state_machine::Operation;
use cairn_state_machine::rows::lifecycle::Day;
use cairn_test_support::faulty_fs::Snapshot;
use cairn_test_support::simulated_network::Faults;
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::drive_replacement::add_drive;
use super::faults::{FaultKind, FaultMix};
use super::invariants::InvariantChecker;
use super::machine::RunningNode;
use super::model::ModelClient;
use super::model::generator::{Generator, Kind};
use super::model::wire::Call;
use super::recovery::{self, offsite};
use super::{
    BUCKET, COOLDOWN, REPAIR_TIMEOUT, SERVE_TIMEOUT, World, bootstrapped, key_service, run, standby, tables, upgrade,
};

const MEMBERS: usize = 5;
const MACHINES_WITH_STORAGE_ONLY: usize = 7;
const TABLE_CLIENTS: usize = 3;

/// Jobs that are paused, so that they have unfinished work when the disaster strikes.
const PAUSED_JOBS: [&str; 7] =
    ["rewind-and-fork", "migration", "replication", "notification", "transition", "profile-change", "history"];

/// The time before the first fault, in which the client applies several features to the objects.
const WARM_UP: Duration = Duration::from_secs(8);

/// The number of objects, with rows of about 1.5 KiB, that fill the oldest level of the LSM tree.
const FILLER_OBJECTS: usize = 100;

pub fn simulate(seed: u64) -> Vec<String> {
    let generator = Generator::with_all_features(StdRng::seed_from_u64(!seed));
    let kinds = generator.kinds.clone();
    let has = |kind| kinds.contains(&kind);
    let members = MEMBERS + usize::from(has(Kind::SpareMember));
    let machines = if has(Kind::StorageOnly) { MACHINES_WITH_STORAGE_ONLY } else { members };
    let disks =
        (!has(Kind::Upgrade)).then(|| [bootstrapped(members), vec![Snapshot::default(); machines - members]].concat());
    let scenario = async |world: &World| {
        let mix = Box::pin(start(world, &kinds, members)).await;
        let mut model = ModelClient::new(world, generator);
        // Pairing is refused during an upgrade or a migration, so those seeds pair the standby only at the end.
        let pairs_first = has(Kind::Standby) && ![Kind::Upgrade, Kind::Migration, Kind::Cutover].into_iter().any(has);
        let standby = if pairs_first { Some(Box::pin(standby::pair(world)).await) } else { None };
        let upgrades_last = has(Kind::Upgrade) && world.draw(|rng| rng.random_ratio(1, 3));
        let upgrade = async |is_due: bool| {
            if is_due {
                world.within(2 * REPAIR_TIMEOUT, "the upgrade is final", upgrade::run(world)).await;
                world.within(2 * REPAIR_TIMEOUT, "all serve after the upgrade", world.wait_until_serving()).await;
            }
        };
        // The recovery needs the consent of every machine, so run it first if a machine may be lost for good.
        let recovers_first = has(Kind::Recovery) && (has(Kind::SpareMember) || world.draw(|rng| rng.random()));
        if recovers_first {
            Box::pin(model.run(&Cell::new(Some(Instant::now() + WARM_UP / 2)))).await;
            world.within(5 * REPAIR_TIMEOUT, "the disaster is recovered", Box::pin(recover(world, &mut model))).await;
        }
        let faults = async {
            sleep(if recovers_first { WARM_UP / 4 } else { WARM_UP }).await;
            futures::join!(world.inject_faults(&mix), upgrade(has(Kind::Upgrade) && !upgrades_last));
            world.within(SERVE_TIMEOUT, "all serve after the faults", world.wait_until_serving()).await;
            world.until.set(Some(Instant::now() + COOLDOWN));
        };
        let mut warehouse = tables::Warehouse::default();
        let tables = async {
            if has(Kind::Tables) {
                warehouse = tables::run_and_check(world, tables::create_warehouse(world).await, TABLE_CLIENTS).await;
            }
        };
        tokio::select! {
            biased;
            () = Box::pin(maintain(world, has(Kind::Rewrap))) => unreachable!(),
            _ = Box::pin(async { futures::join!(faults, tables, model.run(&world.until)) }) => {}
        }
        Box::pin(world.check_final_state()).await;
        let copies = if has(Kind::Tables) { model.copy_warehouse().await } else { Vec::new() };
        let verify_tables = async |running: &RunningNode| {
            for bucket in &copies {
                world
                    .within(REPAIR_TIMEOUT, "the tables are read", Box::pin(warehouse.verify(&running.s3, bucket)))
                    .await;
            }
        };
        if has(Kind::Recovery) && !recovers_first {
            world.within(5 * REPAIR_TIMEOUT, "the disaster is recovered", Box::pin(recover(world, &mut model))).await;
        }
        upgrade(upgrades_last).await;
        Box::pin(model.finish()).await;
        verify_tables(&world.machines[0].wait_until_running().await).await;
        audit(world).await;
        if has(Kind::Standby) {
            // Do not switch the sites' roles if a restore follows, because the restore needs the backup of a primary.
            Box::pin(standby::compare(world, standby, !has(Kind::Backup))).await;
            model.record_on_all_objects(Kind::Standby);
        }
        if has(Kind::Backup) {
            let verify = async |running: &RunningNode| {
                model.verify(running).await;
                verify_tables(running).await;
            };
            Box::pin(offsite::restore_newest(world, verify)).await;
        }
    };
    run(seed, machines, disks, scenario).0
}

pub(super) async fn audit(world: &World) {
    let view = world.machines[0].wait_until_running().await.log.read().await.unwrap();
    assert_eq!(cairn_invariants::check(&view).unwrap(), []);
}

/// Configures and starts the machines. Returns the mix of faults to inject.
async fn start(world: &World, kinds: &[Kind], members: usize) -> FaultMix {
    let has = |kind| kinds.contains(&kind);
    let has_location = has(Kind::Backup) || has(Kind::RemoteClass);
    let mut mix = world.draw_mix();
    if has(Kind::SeveralDrives) {
        // Exclude the faults whose injection or repair assumes that a machine has only one disk.
        mix.kinds.retain(|it| {
            !it.affects_redundancy() && !matches!(it, FaultKind::ReplacedDirectory | FaultKind::SwappedDirectories)
        });
        mix.kinds.push(FaultKind::HungDrive);
    }
    world.faults.borrow_mut().has_spare_member = has(Kind::SpareMember);
    mix.kinds.extend(has(Kind::SpareMember).then_some(FaultKind::LostMachine));
    mix.kinds.extend(has(Kind::KeyService).then_some(FaultKind::KeyServiceOutage));
    mix.kinds.extend(has_location.then_some(FaultKind::BackupOutage));
    mix.kinds.extend(world.draw(|rng| rng.random_ratio(1, 4)).then_some(FaultKind::HungDisk));
    recovery::mount_backup_location(world);
    for machine in &world.machines {
        machine.storage_only.set(machine.number >= members);
        machine.has_small_runs.set(has(Kind::DeepMetadata));
        machine.default_key.set(has(Kind::KeyService).then_some(key_service::DEFAULT_KEY));
        machine.lifecycle_day.set(Day::from_seconds(1));
        if has_location || has(Kind::Recovery) {
            // Back up often, because most objects exist for only a few seconds.
            let interval = Duration::from_millis(if has_location { 600 } else { 2_000 });
            machine.backup.set(BackupConfig { interval, base_after_segments: 24, ..BackupConfig::default() });
        }
    }
    if has(Kind::Upgrade) {
        upgrade::install_previous_release(world);
        world.form().await;
    }
    world.machines.iter().for_each(|machine| machine.start());
    world.within(SERVE_TIMEOUT, "all serve at first", world.wait_until_serving()).await;
    if has(Kind::SeveralDrives) {
        for number in [0, 1, 1] {
            add_drive(world, &world.machines[number], None).await;
        }
    }
    if has(Kind::DeepMetadata) {
        let s3 = world.machines[0].wait_until_running().await.s3;
        let put = async |number| {
            Call::new("PUT", format!("/{BUCKET}/filler-{number}"), "", "")
                .header("x-amz-meta-filler", Some("x".repeat(1400)))
                .send(&s3)
                .await
                .0
        };
        assert_eq!(join_all((0..FILLER_OBJECTS).map(put)).await, [200; FILLER_OBJECTS]);
    }
    // Add network delay. Without it, no client request could run between a background job's read and its write.
    let delay = Duration::ZERO..=Duration::from_millis(world.draw(|rng| rng.random_range(0..3) * 5));
    world.env.network.set_faults(Faults { delay, ..Faults::default() });
    mix
}

/// Checks the invariants, rewraps keys, and requests the checkpoints that garbage collection waits for. Never returns.
async fn maintain(world: &World, rewraps: bool) {
    let interval = Duration::from_secs(1);
    for (turn, machine) in world.machines.iter().cycle().enumerate() {
        sleep(interval).await;
        world.check_invariants(turn);
        machine.running().iter().for_each(|running| running.metadata.request_checkpoint());
        if rewraps
            && turn % 3 == 0
            && let Some(running) = machine.running()
        {
            let keys = machine.key_service.master_keys(true, None, machine.clock.clone());
            let result = timeout(interval, key_service::rewrap(running.log, keys, turn as u64)).await;
            world.note(&format!("rewrap: {result:?}"));
        }
    }
}

/// Loses and recovers the metadata. The model client runs before the loss, during the unfinished recovery, and after it.
async fn recover(world: &World, model: &mut ModelClient<'_>) {
    let pause_jobs = async |paused| {
        let operations = PAUSED_JOBS.map(|name| Operation::PauseJob(name.into(), paused));
        // The outcomes are not checked, because jobs cannot be paused until the upgrade is finalized.
        let outcomes = world.machines[0].wait_until_running().await.log.propose(operations.into()).await;
        world.note(&format!("jobs are paused: {paused}: {outcomes:?}"));
    };
    pause_jobs(true).await;
    model.run(&Cell::new(Some(Instant::now() + COOLDOWN / 2))).await;
    let chosen = recovery::lose_and_recover_metadata(world).await;
    pause_jobs(false).await;
    model.record_on_all_objects(Kind::Recovery);
    let until = Cell::new(None);
    let operator = async {
        sleep(COOLDOWN / 2).await;
        recovery::finish(chosen, true).await;
        until.set(Some(Instant::now() + COOLDOWN / 2));
    };
    futures::join!(operator, model.run(&until));
    let view = chosen.wait_until_running().await.log.read().await.unwrap();
    world.checker.replace(InvariantChecker::after_recovery(&view));
}
