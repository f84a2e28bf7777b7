//! A running cluster is cloned into another network, and both copies keep the location of the external backup.
//!
//! Both clusters write, lose power and take over the backup location. Every timeline in the backup must then match the log of one
//! cluster. A restore of production's timeline must have all its objects and none of the clone's.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_backup::store::{DirectoryStore, StoreContext};
use cairn_backup::{BackupConfig, BackupKey, Repository};
use cairn_core::entropy::SeededEntropy;
use cairn_core::{ClusterId, LogIndex};
use cairn_journal::{FileSystem as _, WriterMode};
use cairn_metadata::export::MetadataSource;
use cairn_node::environment::Environment;
use cairn_node::recovery::{PointChoice, RestoreTarget, Source, prepare};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use futures::future::{join_all, select};
use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::super::machine::Machine;
use super::super::workload::BUCKET;
use super::super::{POLL_INTERVAL, REPAIR_TIMEOUT, World, bootstrapped, run};
use super::{BACKUP_DIR, KEY, admin, admin_status, mount, until};

pub(super) const MACHINES: usize = 5;

/// The number of objects that each call of [`write`] adds.
const OBJECTS: u64 = 4;

pub fn simulate(seed: u64) -> Vec<String> {
    let scenario = async |world: &World| {
        world.within(5 * REPAIR_TIMEOUT, "production is restored", Box::pin(clone_and_restore(world))).await;
    };
    run(seed, MACHINES, Some(bootstrapped(MACHINES)), scenario).0
}

async fn clone_and_restore(world: &World) {
    let (first, files) = (&world.machines[0], FaultyFs::new(world.env.seed, FaultPlan::default()));
    files.create_dir_all(Path::new(BACKUP_DIR)).unwrap();
    let repository = open(world, &files);
    start(world, &files).await;
    let window = world.draw(|rng| if rng.random() { 0 } else { 3600 });
    admin(
        first,
        "POST",
        "backup/external",
        json!({"url": BACKUP_DIR, "key": hex::encode(KEY), "window_seconds": window, "data": false}),
    )
    .await;
    write(world, "shared").await;
    assert!(is_backed_up(world).await, "a change of the leader was taken for a clone");
    sleep(Duration::from_millis(world.draw(|rng| rng.random_range(0..2000)))).await;

    let clone = clone_of(world);
    let run_loops = join_all(clone.machines.iter().map(|machine| machine.run()));
    drop(select(Box::pin(compete(world, &clone, &files, &repository)), Box::pin(run_loops)).await);

    world.machines.iter().for_each(|machine| machine.cut_power());
    sleep(POLL_INTERVAL).await;
    world.machines.iter().for_each(|machine| machine.destroy_metadata());
    let timeline = Some(repository.catalog().await.unwrap().highest_timeline());
    let restore = async |env: &Environment, options| {
        let (open, point) = (Box::new(|_| Ok(repository)), PointChoice { timeline, ..PointChoice::LATEST });
        prepare(env, options, Source::Backup { open, location: BACKUP_DIR.into(), point }, &|_| ())
            .await?
            .commit()
            .await
    };
    first.run_offline(None, restore).await.unwrap().unwrap();
    start(world, &files).await;
    for (prefix, expected) in [("shared", 200), ("real-0", 200), ("real-1", 200), ("clone-0", 404), ("clone-1", 404)] {
        for number in 0..OBJECTS {
            let path = format!("/{BUCKET}/{prefix}-{number}");
            assert_eq!(
                first.wait_until_running().await.s3.send("GET", &path, "", Bytes::new()).await.0,
                expected,
                "{path}"
            );
        }
    }
}

pub(super) fn open(world: &World, files: &FaultyFs) -> Repository {
    let clock = world.machines[0].clock.clone();
    let context = StoreContext::new(files.shared(), WriterMode::Task, clock, SeededEntropy::new(0));
    let store = Arc::new(DirectoryStore::new(context, PathBuf::from(BACKUP_DIR)));
    Repository::new(store, ClusterId(0xCA18), Some(BackupKey::from_bytes(KEY)))
}

/// Copies of the machines in another network. They are switched off.
pub(super) fn clone_of(world: &World) -> World {
    let mut clone = World::new(!world.env.seed, MACHINES, false, None);
    let copy =
        |it: &Rc<Machine>| Machine::new(it.number, clone.env.clone(), it.clock.clone(), Some(it.disk().snapshot()));
    clone.machines = world.machines.iter().map(copy).map(Rc::new).collect();
    clone
}

/// Lets production and the clone compete for the backup location. At the end production owns it, and the clone is off.
async fn compete(world: &World, clone: &World, files: &FaultyFs, repository: &Repository) {
    // Usually restart production too, so that the clone has an equal chance to write to the backup first.
    if world.draw(|rng| rng.random_bool(0.7)) {
        world.machines.iter().for_each(|machine| machine.cut_power());
    }
    futures::join!(start(world, files), start(clone, files));
    for round in 0..2 {
        let (real_keys, clone_keys) = (format!("real-{round}"), format!("clone-{round}"));
        futures::join!(Box::pin(write(world, &real_keys)), Box::pin(write(clone, &clone_keys)));
        let backed_up = [is_backed_up(world).await, is_backed_up(clone).await];
        world.note(&format!("production and the clone are backed up: {backed_up:?}"));
        assert!(round > 0 || backed_up != [true, true], "both copies report a current backup in one timeline");
        check_timelines(repository, [world, clone]).await;
        if round == 0 {
            take_over(if backed_up[0] { clone } else { world }).await;
        }
    }
    let before = repository.catalog().await.unwrap().ranges();
    take_over(world).await;
    assert!(is_backed_up(world).await, "the change of owner has failed");
    let after = repository.catalog().await.unwrap().ranges();
    let is_kept = |timeline, index| after.iter().any(|it| it.timeline == timeline && it.last.index >= index);
    assert!(before.iter().all(|it| is_kept(it.timeline, it.last.index)), "{before:?} became {after:?}");
    check_timelines(repository, [world, clone]).await;
    clone.machines.iter().for_each(|machine| machine.cut_power());
    sleep(POLL_INTERVAL).await;
}

pub(super) async fn start(world: &World, files: &FaultyFs) {
    mount(world, files);
    let config = BackupConfig { interval: Duration::from_secs(1), base_after_segments: 4, ..BackupConfig::default() };
    sleep(POLL_INTERVAL).await;
    for machine in &world.machines {
        machine.backup.set(config);
        machine.start();
    }
    world.wait_until_serving().await;
}

/// Writes through the first machine, while others lose power.
async fn write(world: &World, prefix: &str) {
    for number in 0..OBJECTS {
        let path = format!("/{BUCKET}/{prefix}-{number}");
        while world.machines[0].wait_until_running().await.s3.send("PUT", &path, "", path.clone().into()).await.0 != 200
        {
            sleep(POLL_INTERVAL).await;
        }
        sleep(Duration::from_millis(world.draw(|rng| rng.random_range(0..1500)))).await;
        if let Some(machine) = world.machines.get(world.draw(|rng| rng.random_range(1..3 * MACHINES))) {
            machine.cut_power();
            sleep(POLL_INTERVAL).await;
            machine.start();
        }
    }
}

/// Returns true once the external backup is current, or false once another cluster has taken over its location.
pub(super) async fn is_backed_up(world: &World) -> bool {
    let is_displaced = |status: &Value| status["backups"][1]["displaced"] == true;
    let is_settled = |status: &Value| is_displaced(status) || status["backups"][1]["pending"] == false;
    !is_displaced(&until(&world.machines[0], "backup", is_settled).await)
}

pub(super) async fn take_over(world: &World) {
    while admin_status(&world.machines[0], "POST", "backup/take-over", json!({})).await.0 != 200 {
        sleep(POLL_INTERVAL).await;
    }
}

/// Compares all entries of each backup timeline with the logs of production and the clone.
async fn check_timelines(repository: &Repository, copies: [&World; 2]) {
    let catalog = repository.catalog().await.unwrap();
    let mut timelines = Vec::new();
    // Reading the backup store never yields to other tasks, so no file is deleted during this loop.
    for range in catalog.ranges() {
        let chosen = catalog.choose(range.timeline).unwrap();
        let point = repository.restore_point(chosen, RestoreTarget::Index(range.first.index)).await.unwrap();
        let (first, mut frames) = (point.base().next, Vec::new());
        while first.0 + frames.len() as u64 <= range.last.index.0 {
            frames.extend(point.entries(LogIndex(first.0 + frames.len() as u64)).await.unwrap().frames);
        }
        timelines.push((range, first, frames));
    }
    assert!(!timelines.is_empty());
    assert_eq!(repository.verify(&|_| ()).await.unwrap().problems, [""; 0]);
    for (range, first, frames) in timelines {
        let mut is_true = false;
        for copy in copies {
            copy.wait_until_serving().await;
            let node = copy.machines[0].wait_until_running().await.metadata;
            is_true |=
                node.applied_entries(first, &node.applied_point(), 1 << 30).await.unwrap().frames.starts_with(&frames);
        }
        assert!(is_true, "invariant 20 (a timeline has one history): {range:?} is the log of neither copy");
    }
}
