//! A backup with object data, under power cuts, clock steps, a backup location that loses files, and a cloned cluster that
//! competes for that location.
//!
//! Every complete restore point is restored onto an empty machine, from the backup as it was when it first offered that point and
//! when it last did. The test saves the packs that it drops from the backup. Without them, a restore may report a loss. With
//! them, it must be exact; otherwise Cairn has deleted too much.

pub mod rollback;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use cairn_backup::{DataPoint, pack_name};
use cairn_core::LogIndex;
use cairn_journal::FileSystem as _;
use cairn_metadata::View;
use cairn_node::environment::Environment;
use cairn_node::recovery::{ExternalSettings, NewNode, PointChoice, Refusal, RestoreTarget, Source, prepare};
use cairn_state_machine::Row;
use cairn_state_machine::rows::pack::PackRow;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, Snapshot};
use cairn_test_support::memory_drives::seeded_bytes;
use futures::future::{join_all, select};
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom, SliceRandom};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::super::machine::RunningNode;
use super::super::workload::BUCKET;
use super::super::{POLL_INTERVAL, REPAIR_TIMEOUT, SERVE_TIMEOUT, World, bootstrapped, run};
use super::cloned::{MACHINES, clone_of, is_backed_up, open, start, take_over};
use super::{BACKUP_DIR, KEY, admin, admin_status, mount, until};

const KEYS: usize = 6;
const DROPPED_DIR: &str = "/mnt/dropped";

type Objects = [Option<Bytes>; KEYS];

/// Each state of a cluster's objects, with the log indexes at which it may be current. The ranges of consecutive states overlap
/// during a request.
type Model = Vec<(Range<LogIndex>, Objects)>;

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// One machine loses power during a write.
    PowerCut,
    /// A power cut of all machines, and therefore of the repair leader too.
    Blackout,
    ClockStep,
    DroppedPack,
    DroppedMetadata,
}

struct Target {
    files: FaultyFs,
    /// For each complete point, snapshots of the backup location from when the point was first and last offered.
    points: RefCell<BTreeMap<DataPoint, [Snapshot; 2]>>,
    packs_seen: RefCell<BTreeSet<String>>,
    has_dropped_metadata: Cell<bool>,
    is_rolled_back: bool,
}

/// Production or its clone.
struct Site<'a> {
    world: &'a World,
    target: &'a Target,
    model: Model,
}

pub fn simulate(seed: u64) -> Vec<String> {
    let scenario = async |world: &World| {
        let target = Target::new(seed);
        let models = tokio::select! {
            biased;
            () = target.watch(world) => unreachable!(),
            models = world.within(5 * REPAIR_TIMEOUT, "the faults end", Box::pin(write_under_faults(world, &target))) => models,
        };
        Box::pin(check_points(world, &target, &models)).await;
    };
    run(seed, MACHINES, Some(bootstrapped(MACHINES)), scenario).0
}

/// Runs production and then also its clone under faults. Returns the models of both, and leaves both switched off.
async fn write_under_faults(world: &World, target: &Target) -> [Model; 2] {
    let first = &world.machines[0];
    let mut site = Site { world, target, model: vec![(LogIndex(0)..LogIndex(u64::MAX), Objects::default())] };
    start(world, &target.files).await;
    // Write objects before the backup is enabled, so that only the backup's sweep can find them.
    site.write(4).await;
    let window = world.draw(|rng| rng.random_range(0..3) * 5);
    let settings = json!({"url": BACKUP_DIR, "key": hex::encode(KEY), "window_seconds": window, "data": true});
    admin(first, "POST", "backup/external", settings).await;
    while target.deleted_packs() == 0 {
        site.write(2).await;
    }
    site.inject(vec![Fault::PowerCut, Fault::Blackout, Fault::ClockStep, Fault::DroppedPack]).await;

    let clone = clone_of(world);
    let mut rival = Site { world: &clone, target, model: site.model.clone() };
    let compete = async {
        // Restart production too, so that the clone has an equal chance to write to the backup first.
        world.machines.iter().for_each(|machine| machine.cut_power());
        futures::join!(start(world, &target.files), start(&clone, &target.files));
        futures::join!(site.write(8), rival.write(8));
        let is_owner = is_backed_up(world).await;
        assert!(!is_owner || !is_backed_up(&clone).await, "neither writer was displaced");
        take_over(if is_owner { &clone } else { world }).await;
        futures::join!(site.inject(vec![Fault::PowerCut; 2]), rival.inject(vec![Fault::PowerCut; 2]));
        take_over(world).await;
        clone.machines.iter().for_each(|machine| machine.cut_power());
        sleep(POLL_INTERVAL).await;
    };
    drop(select(Box::pin(compete), Box::pin(join_all(clone.machines.iter().map(|machine| machine.run())))).await);

    site.inject(vec![Fault::PowerCut, Fault::ClockStep, Fault::DroppedMetadata]).await;
    site.write(8).await;
    let written = site.model.last().unwrap().0.start.0;
    let is_current = |status: &Value| {
        let point = status["backups"][1]["data"]["complete_point"]["index"].as_u64();
        point > Some(written) && point >= status["last_change_index"].as_u64()
    };
    until(first, "backup", is_current).await;
    world.machines.iter().for_each(|machine| machine.cut_power());
    sleep(POLL_INTERVAL).await;
    [site.model, rival.model]
}

impl Site<'_> {
    async fn view(&self) -> View {
        loop {
            match self.world.machines[0].wait_until_running().await.log.read().await {
                Ok(view) => return view,
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Writes, overwrites and deletes through the first machine.
    async fn write(&mut self, count: usize) {
        let world = self.world;
        for _ in 0..count {
            let key = world.draw(|rng| rng.random_range(0..KEYS));
            let length =
                world.draw(|rng| *[None, Some(100), Some(20_000), Some(70_000), Some(140_000)].choose(rng).unwrap());
            let body = length.map(|length| seeded_bytes(world.draw(|rng| rng.random()), length));
            let method = if body.is_some() { "PUT" } else { "DELETE" };
            let before = self.view().await.index();
            let s3 = world.machines[0].wait_until_running().await.s3;
            while Box::pin(s3.send(method, &format!("/{BUCKET}/{key}"), "", body.clone().unwrap_or_default())).await.0
                >= 300
            {
                sleep(POLL_INTERVAL).await;
            }
            let after = self.view().await.index();
            world.note(&format!("{method} {key} of {length:?} bytes between {before} and {after}"));
            let (indexes, objects) = self.model.last_mut().unwrap();
            indexes.end = after;
            let mut objects = objects.clone();
            objects[key] = body;
            self.model.push((before..LogIndex(u64::MAX), objects));

            let deleted = &self.live_packs(LogIndex(u64::MAX)).await - &self.target.undeleted_packs();
            assert!(deleted.is_empty() || self.target.is_rolled_back, "rows refer to deleted packs: {deleted:?}");
            sleep(Duration::from_millis(world.draw(|rng| rng.random_range(0..1500)))).await;
        }
        // Request checkpoints, because a backup pack without live data is deleted only after them.
        world.machines.iter().filter_map(|machine| machine.running()).for_each(|it| it.metadata.request_checkpoint());
    }

    async fn live_packs(&self, created_by: LogIndex) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        let add = |_, pack: PackRow| {
            names.extend((pack.live_bytes > 0 && pack.created.index <= created_by).then(|| pack_name(&pack.file)));
            ControlFlow::Continue(())
        };
        PackRow::scan(&self.view().await, &[PackRow::TABLE as u8], add).unwrap();
        names
    }

    /// Injects each fault once, in random order, with writes between them.
    async fn inject(&mut self, mut faults: Vec<Fault>) {
        let (world, files) = (self.world, &self.target.files);
        world.draw(|rng| faults.shuffle(rng));
        for fault in faults {
            world.note(&format!("{fault:?}"));
            let machine = &world.machines[world.draw(|rng| rng.random_range(1..MACHINES))];
            match fault {
                Fault::PowerCut => {
                    machine.wait_until_running().await;
                    machine.cut_power_after(world.draw(|rng| rng.random_range(0..40)));
                    while machine.is_switched_on() {
                        self.write(1).await;
                    }
                    start(world, files).await;
                }
                Fault::Blackout => {
                    // Cut the power just after a write to the backup location, when the metadata may not record the new file yet.
                    let changes = files.changes();
                    for _ in (0..500).take_while(|_| files.changes() == changes) {
                        sleep(Duration::from_millis(2)).await;
                    }
                    world.machines.iter().for_each(|machine| machine.cut_power());
                    start(world, files).await;
                }
                Fault::ClockStep => {
                    let step_ms =
                        world.draw(|rng| *[-86_400_000, -5_000, 5_000, 3_600_000, 86_400_000].choose(rng).unwrap());
                    let count = world.draw(|rng| rng.random_range(1..=MACHINES));
                    world.note(&format!("{count} clocks step by {step_ms} ms"));
                    world.machines[..count].iter().for_each(|machine| machine.clock.jump(step_ms));
                }
                Fault::DroppedPack => {
                    let mut needed = BTreeSet::new();
                    while needed.is_empty() {
                        self.write(1).await;
                        let newest = self.target.points.borrow().keys().last().unwrap().index;
                        needed = self.live_packs(newest).await;
                    }
                    self.drop_one(needed);
                    self.target.observe(world).await;
                    // Verify in half of the cases. In the others, the next repair leader finds the loss.
                    if world.draw(|rng| rng.random()) {
                        admin_status(&world.machines[0], "POST", "backup/verify", json!({"target": "external"})).await;
                    }
                }
                Fault::DroppedMetadata => {
                    self.target.has_dropped_metadata.set(true);
                    let prefix = world.draw(|rng| *["log-", "base-", "run-", "point-"].choose(rng).unwrap());
                    self.drop_one(names(files, BACKUP_DIR, prefix));
                }
            }
            self.write(5).await;
            assert_eq!(cairn_invariants::check(&self.view().await).unwrap(), []);
        }
    }

    fn drop_one(&self, names: BTreeSet<String>) {
        let name = self.world.draw(|rng| names.iter().choose(rng)).expect("there is a file to drop");
        self.world.note(&format!("the target drops {name}"));
        self.target.files.move_tree(&Path::new(BACKUP_DIR).join(name), &Path::new(DROPPED_DIR).join(name));
    }
}

fn names(files: &FaultyFs, dir: &str, prefix: &str) -> BTreeSet<String> {
    let entries = files.list(Path::new(dir)).unwrap_or_default();
    entries.into_iter().map(|entry| entry.name).filter(|name| name.starts_with(prefix)).collect()
}

fn packs(files: &FaultyFs, dir: &str) -> BTreeSet<String> {
    names(files, &format!("{dir}/packs"), "").iter().map(|name| format!("packs/{name}")).collect()
}

impl Target {
    fn new(seed: u64) -> Self {
        let files = FaultyFs::new(seed, FaultPlan::default());
        for dir in [Path::new(BACKUP_DIR), &Path::new(DROPPED_DIR).join("packs")] {
            files.create_dir_all(dir).unwrap();
            dir.ancestors().for_each(|dir| files.sync_dir(dir).unwrap());
        }
        Self {
            files,
            points: RefCell::default(),
            packs_seen: RefCell::default(),
            has_dropped_metadata: Cell::new(false),
            is_rolled_back: false,
        }
    }

    fn undeleted_packs(&self) -> BTreeSet<String> {
        &packs(&self.files, BACKUP_DIR) | &packs(&self.files, DROPPED_DIR)
    }

    fn deleted_packs(&self) -> usize {
        self.packs_seen.borrow().difference(&self.undeleted_packs()).count()
    }

    /// Calls [`Self::observe`] after each change of the backup location. Never returns.
    async fn watch(&self, world: &World) {
        loop {
            let changes = self.files.changes();
            while self.files.changes() == changes {
                sleep(Duration::from_millis(50)).await;
            }
            self.observe(world).await;
        }
    }

    /// Records the backup's packs and restore points. The reads never yield, so they see one consistent state.
    async fn observe(&self, world: &World) {
        self.packs_seen.borrow_mut().extend(packs(&self.files, BACKUP_DIR));
        let offered = open(world, &self.files).catalog().await.unwrap().points();
        let listed = names(&self.files, BACKUP_DIR, "point-");
        let is_intact = offered.len() == listed.len() || self.has_dropped_metadata.get();
        assert!(is_intact, "the base or the log of a point was deleted: of {listed:?}, {offered:?} remain");
        let now = self.files.snapshot();
        for point in offered.into_iter().filter(|point| point.is_complete) {
            self.points.borrow_mut().entry(point).or_insert_with(|| [now.clone(), now.clone()])[1] = now.clone();
        }
    }
}

async fn check_points(world: &World, target: &Target, models: &[Model; 2]) {
    let points = target.points.take();
    let newest = *points.keys().last().unwrap();
    let mut refusals = 0;
    for (&point, snapshots) in &points {
        let is_current = |(indexes, _): &&(Range<LogIndex>, _)| indexes.contains(&point.index);
        let mut states: Vec<_> = models.iter().flatten().filter(is_current).map(|(_, objects)| objects).collect();
        if point == newest {
            states = vec![&models[0].last().unwrap().1];
        }
        for snapshot in snapshots {
            world.note(&format!("restoring {point:?}"));
            let files = FaultyFs::from_snapshot(0, FaultPlan::default(), snapshot.clone());
            let Err(error) = restore(world, &files, point, false, &states).await else { continue };
            assert!(matches!(error.downcast_ref(), Some(Refusal::DataMissing(_))), "{point:?}: {error:#}");
            assert_ne!(point, newest, "the data of a dropped pack was not uploaded again");
            refusals += 1;
            restore(world, &files, point, true, &states).await.unwrap();
            for name in packs(&files, DROPPED_DIR) {
                files.move_tree(&Path::new(DROPPED_DIR).join(&name), &Path::new(BACKUP_DIR).join(&name));
            }
            restore(world, &files, point, false, &states).await.expect("no pack of an offered point is deleted");
        }
    }
    world.note(&format!("{} points, {refusals} refusals, {} deleted packs", points.len(), target.deleted_packs()));
    assert!(
        points.len() >= 4 && refusals > 0 && newest.timeline > LogIndex(0),
        "too little has happened: {:?}",
        points.keys()
    );
}

/// Restores `point` onto an empty machine, whose objects must then be one of `states`. With `force`, reads may fail, but for no
/// more bytes than the restore has reported as missing.
async fn restore(
    world: &World,
    files: &FaultyFs,
    point: DataPoint,
    force: bool,
    states: &[&Objects],
) -> anyhow::Result<()> {
    let check = async |running: &RunningNode, missing_bytes: u64| {
        let mut responses = Vec::new();
        for key in 0..KEYS {
            responses.push(running.s3.send("GET", &format!("/{BUCKET}/{key}"), "", Bytes::new()).await);
        }
        let is_match =
            |objects: &&Objects| unreadable_bytes(objects, &responses).is_some_and(|bytes| bytes <= missing_bytes);
        let found = Vec::from_iter(responses.iter().map(|(status, body)| (status, body.len())));
        assert!(
            states.iter().any(is_match),
            "{point:?}, which lacks {missing_bytes} bytes, differs from the model: {found:?}"
        );
    };
    restore_and_check(world, files, point, force, check).await
}

/// Waits for a restore point with every change so far, stops the cluster, and restores that point onto an empty machine.
pub(in crate::cluster) async fn restore_newest(world: &World, check: impl AsyncFnOnce(&RunningNode)) {
    let written = world.machines[0].wait_until_running().await.log.last_change().0;
    let is_current = |status: &Value| status["backups"][1]["data"]["complete_point"]["index"].as_u64() >= Some(written);
    until(&world.machines[0], "backup", is_current).await;
    world.machines.iter().for_each(|machine| machine.cut_power());
    let files = &world.backup_location;
    let points = open(world, files).catalog().await.unwrap().points();
    let point = points.into_iter().filter(|point| point.is_complete).max().unwrap();
    world.note(&format!("restoring {point:?}"));
    restore_and_check(world, files, point, false, async |running, _| check(running).await).await.unwrap();
}

/// `check` also gets the number of bytes that are reported as missing.
async fn restore_and_check(
    world: &World,
    files: &FaultyFs,
    point: DataPoint,
    force: bool,
    check: impl AsyncFnOnce(&RunningNode, u64),
) -> anyhow::Result<()> {
    let new = World::new(world.draw(|rng| rng.random()), 1, false, None);
    let machine = &new.machines[0];
    mount(&new, files);
    let source = Source::NewDrives {
        settings: Box::new(ExternalSettings { url: BACKUP_DIR.into(), key: hex::encode(KEY), s3: None }),
        node: NewNode { is_cluster_node: true, ..NewNode::default() },
        point: PointChoice { target: RestoreTarget::Index(point.index), timeline: Some(point.timeline), force },
    };
    let command = async |env: &Environment, options| {
        let prepared = prepare(env, options, source, &|_| ()).await?;
        assert_eq!(prepared.plan.index, point.index.0);
        let missing_bytes = prepared.plan.data.as_ref().unwrap().missing_bytes;
        prepared.commit().await.map(|_| missing_bytes)
    };
    let missing_bytes = machine.run_offline(None, command).await.unwrap()?;
    assert_eq!(missing_bytes > 0, force);
    let read = async {
        machine.start();
        new.within(SERVE_TIMEOUT, "the restored node serves", new.wait_until_serving()).await;
        let running = machine.wait_until_running().await;
        check(&running, missing_bytes).await;
        assert_eq!(cairn_invariants::check(&running.log.read_stale()).unwrap(), []);
        machine.cut_power();
        sleep(POLL_INTERVAL).await;
    };
    drop(select(Box::pin(read), Box::pin(machine.run())).await);
    Ok(())
}

/// The total size of the objects whose reads failed with a 5xx, or `None` if any response is wrong.
fn unreadable_bytes(objects: &Objects, responses: &[(u16, Bytes)]) -> Option<u64> {
    let bytes = objects.iter().zip(responses).map(|pair| match pair {
        (None, (404, _)) => Some(0),
        (Some(expected), (200, body)) if body == expected => Some(0),
        (Some(expected), (500.., _)) => Some(expected.len() as u64),
        _ => None,
    });
    bytes.sum()
}
