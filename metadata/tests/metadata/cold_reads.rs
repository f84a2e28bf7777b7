//! Tests of uncached rows: their reads run off the async runtime, overlap and are bounded, and the rows of entries are
//! prefetched.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::thread;
use std::thread::ThreadId;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{
    BucketId, BucketName, DriveId, ExtentId, Geometry, LogIndex, ObjectKey, SessionId, StripeId, StripeShape, WallTime,
    WriteId,
};
use cairn_journal::files::FileSystem;
use cairn_journal::files::timeout::TimeoutFs;
use cairn_lsm::{LsmOptions, LsmSizes, LsmStore, ReadClass, RunSet};
use cairn_metadata::apply::evaluate::Evaluator;
use cairn_metadata::apply::state::Applied;
use cairn_metadata::apply::{Applier, EntryContent};
use cairn_metadata::client::view::RowsAt;
use cairn_metadata::device_reads::DeviceReads;
use cairn_metadata::raft::format::{AppliedState, Position};
use cairn_metadata::{BlockingMode, Client, FlushPolicy, MetadataConfig, MetadataNode, NodeFailure, View};
use cairn_state_machine::operation::{Conditions, NewContent, NewExtent, NewPlace, VersionChoice};
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::object::{Attributes, Etag, ObjectRow};
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::stripe::PlacedChunk;
use cairn_state_machine::{Batch, Operation, Outcome, Proposal, RequestId, Row, RowError, STATE_MACHINE_VERSION};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, FileOperation};
use futures::FutureExt;

use super::cluster::Cluster;
use super::world::{NODE, VOTER, World, bootstrap, dir, gateway, until, value_of, write};

/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Holds the reads of some runs until it is opened, like a disk that does not respond.
#[derive(Default)]
struct Gate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Default)]
struct GateState {
    is_open: bool,
    /// The thread of each read so far.
    reads: Vec<ThreadId>,
}

impl Gate {
    fn close(files: &FaultyFs, holds: impl Fn(&Path) -> bool + Send + Sync + 'static) -> Arc<Self> {
        let gate = Arc::new(Self::default());
        let passed = gate.clone();
        files.set_plan(FaultPlan { cache_miss: 1.0, ..FaultPlan::default() });
        files.before_each(move |operation, path| {
            if operation == FileOperation::Read && path.parent().is_some_and(|dir| dir.ends_with("runs")) && holds(path)
            {
                let mut state = passed.state.lock().unwrap();
                state.reads.push(thread::current().id());
                passed.changed.notify_all();
                // If the wait times out, the test has failed. Open the gate then, so that its threads can exit.
                passed.changed.wait_timeout_while(state, 2 * TIMEOUT, |state| !state.is_open).unwrap().0.is_open = true;
            }
        });
        gate
    }

    /// Whether this many reads were held at the same time.
    fn wait_for(&self, reads: usize) -> bool {
        let state = self.state.lock().unwrap();
        !self.changed.wait_timeout_while(state, TIMEOUT, |state| state.reads.len() < reads).unwrap().1.timed_out()
    }

    fn open(&self) {
        self.state.lock().unwrap().is_open = true;
        self.changed.notify_all();
    }

    fn reads(&self) -> Vec<ThreadId> {
        self.state.lock().unwrap().reads.clone()
    }
}

const REGISTERS: u64 = 3000;

fn register(number: u64) -> String {
    format!("register-{number:05}")
}

fn read_register(view: &View, number: u64) -> Result<(), RowError> {
    let row = AccessKeyRow::get(view, &register(number))?.unwrap();
    assert_eq!(row.encrypted_secret.as_slice(), number.to_be_bytes());
    Ok(())
}

/// Writes the registers and waits until `node` has them in a run of many blocks.
async fn flush_registers(seed: u64, client: &Client, node: &MetadataNode) {
    client.propose((0..REGISTERS).map(|number| write(&register(number), number)).collect()).await.unwrap();
    let index = client.read().await.unwrap().index();
    until(seed, node, "a run", |status| status.run_index >= index).await;
}

#[test]
fn single_worker_serves_requests_while_bounded_reads_wait() {
    let mut world = World::new(71);
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        flush_registers(71, &client, &node).await;
        client.close().await;
        node.close().await.unwrap();
    });
    (world.config.blocking, world.config.client_device_reads_max) = (BlockingMode::Threads, 2);
    (world.config.flush, world.config.request_timeout) = (FlushPolicy::default(), TIMEOUT);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    let node = runtime.block_on(world.start()).unwrap();
    let client = runtime.block_on(gateway(&node));
    let repair = runtime.block_on(node.client(SessionKind::Repair)).unwrap();
    read_register(&client.read_stale(), 0).unwrap();

    let gate = Gate::close(&world.files, |_| true);
    let (done, results) = mpsc::channel();
    let spawn_read = |view: View, number| {
        let done = done.clone();
        runtime.spawn(async move { done.send((number, read_register(&view, number))).unwrap() });
    };
    let next = || results.recv_timeout(TIMEOUT).expect("the worker is free");
    for number in [400, 800, 1200].into_iter().cycle().take(17) {
        spawn_read(client.read_stale(), number);
    }
    assert!(matches!(next(), (_, Err(RowError::Busy(_)))), "two reads run, fourteen wait, and one exceeds the bound");
    spawn_read(client.read_stale(), 0);
    assert!(matches!(next(), (0, Ok(()))), "a cached row needs no slot");

    // The limit on concurrent device reads does not apply to repair, background jobs or the applier.
    spawn_read(repair.read_stale(), 1600);
    spawn_read(client.read_stale().for_background_job(), 2000);
    let writer = client.clone();
    let written = runtime.spawn(async move { writer.propose(vec![write(&register(2400), 1)]).await });
    assert!(gate.wait_for(5), "five reads overlap");
    assert!(results.try_recv().is_err());

    gate.open();
    (0..18).for_each(|_| next().1.unwrap());
    assert_eq!(runtime.block_on(written).unwrap().unwrap(), [Outcome::Done]);
    read_register(&client.read_stale(), 2800).expect("the slots are free again");
    assert_eq!(value_of(&client.read_stale(), &register(2400)), Some(1));
    let status = node.status();
    assert_eq!((status.device_reads.rejected, status.run_error), (1, None));
}

/// Damages the same data block in every copy of the run with the registers, and reads it.
fn read_damaged_block(files: &FaultyFs, client: &Client) {
    // The copies are on the first three drives.
    for runs in (0..3).map(|drive| dir(drive).join("runs")) {
        for path in files.list(&runs).unwrap().iter().map(|run| runs.join(&run.name)) {
            if files.open(&path).unwrap().len().unwrap() > 60_000 {
                files.flip_bit(&path, 30_000, 3).unwrap();
            }
        }
    }
    let view = client.read_stale();
    let error = (0..REGISTERS).try_for_each(|number| read_register(&view, number)).unwrap_err();
    assert!(matches!(error, RowError::Storage(_)), "{error}");
}

#[test]
fn voter_stops_when_a_read_finds_no_intact_copy() {
    Cluster::run(72, async |cluster| {
        let client = cluster.bootstrap(3).await;
        let victim = (1 + cluster.leader().await) % 3;
        let node = cluster.node(victim);
        flush_registers(72, &client, &node).await;
        let reader = gateway(&node).await;
        // Wait until the first scrub is over. The next is due in a day.
        tokio::time::sleep(Duration::from_secs(120)).await;
        read_damaged_block(&cluster.machines[victim].files, &reader);
        let failure = tokio::time::timeout(Duration::from_secs(5), node.failed()).await.unwrap();
        assert!(matches!(failure, NodeFailure::Rows { .. }), "{failure}");
    });
}

#[test]
fn sole_voter_reports_when_a_read_finds_no_intact_copy() {
    World::new(73).run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        flush_registers(73, &client, &node).await;
        read_damaged_block(&world.files, &client);
        // Wait only five seconds, so that the report must come from the read: the first scrub is due only after a minute.
        tokio::time::sleep(Duration::from_secs(5)).await;
        let status = node.status();
        assert!(status.run_error.is_some_and(|error| error.contains("damaged in every copy")));
        assert!(status.failure.is_none());
        read_register(&client.read_stale(), 0).unwrap();
    });
}

const SESSION: SessionId = SessionId(5);
const OBJECTS: u64 = 4000;

/// An applier without Raft.
struct Member {
    applier: Applier,
    evaluator: Evaluator,
    reads: Arc<DeviceReads>,
}

impl Member {
    fn open(files: Arc<dyn FileSystem>, set: &RunSet, state: AppliedState) -> Self {
        let entropy = SeededEntropy::new(1);
        let options = LsmOptions { files, entropy, sizes: LsmSizes::default() };
        let rows = LsmStore::open(options, set, &directories()).unwrap();
        let config = Arc::new(MetadataConfig::new(NODE, VOTER, directories(), 2));
        let reads = Arc::new(DeviceReads::new(&config));
        rows.set_hooks(reads.clone());
        let applied = Arc::new(Applied::new(state, FlushPolicy::default(), STATE_MACHINE_VERSION));
        let applier = Applier::new(rows.clone(), applied.clone(), config.clone());
        Self { applier, evaluator: Evaluator { rows, applied, config }, reads }
    }

    /// The same rows with empty caches.
    fn reopen(&self, files: Arc<dyn FileSystem>) -> Self {
        Self::open(files, self.evaluator.rows.pin().set(), self.applier.applied().state())
    }

    /// Encodes one entry for each list of operations, at the next indexes.
    fn entries(&self, entries: Vec<Vec<Operation>>) -> Vec<(LogIndex, Bytes)> {
        let entry = |(number, operations): (u64, Vec<Operation>)| {
            let request = RequestId { session: SESSION, number, lowest_pending: number };
            let request = (!operations[0].needs_no_session()).then_some(request);
            let proposals = vec![Proposal { request, operations, authors: None }];
            let batch =
                Batch { machine_version: STATE_MACHINE_VERSION, time: WallTime(1), proposals, confirmed_time: None };
            (LogIndex(number), batch.encode())
        };
        (self.applier.applied().index().0 + 1..).zip(entries).map(entry).collect()
    }

    /// Applies entries that were committed together.
    async fn apply(&mut self, entries: Vec<Vec<Operation>>) -> Vec<Outcome> {
        let (entries, mut outcomes) = (self.entries(entries), Vec::new());
        for (index, batch) in &entries {
            let position = Position { term: 1, index: index.0 };
            outcomes.extend(self.applier.apply(position, EntryContent::Batch(batch), &entries).await.unwrap().concat());
        }
        assert!(!outcomes.iter().any(|outcome| matches!(outcome, Outcome::Rejected(_))), "{outcomes:?}");
        outcomes
    }
}

fn directories() -> Vec<PathBuf> {
    (0..2).map(|drive| dir(drive).join("runs")).collect()
}

fn key(number: u64) -> ObjectKey {
    ObjectKey::new(format!("object-{number:05}")).unwrap()
}

/// Puts an object in a stripe of its own.
fn put(bucket: BucketId, number: u64, counter: u64) -> [Operation; 3] {
    let write = WriteId { session: SESSION, counter };
    let shape = StripeShape::for_data(100_000, Geometry::new(2, 2).unwrap(), 64 * 1024).unwrap();
    let (id, positions) = (StripeId(write), (0..4).map(|n| PlacedChunk { drive: DriveId(n), write }).collect());
    let place = NewPlace::Stripe { stripe: id, offset: 0 };
    let put = Operation::PutObject {
        bucket,
        key: key(number),
        attributes: Attributes::new(100, Etag { md5: [7; 16], parts: None }),
        content: NewContent::Extents(vec![NewExtent {
            id: ExtentId { write, ordinal: 0 },
            length: 100,
            place,
            frames: None,
        }]),
        conditions: Conditions::default(),
        session: SESSION,
    };
    [Operation::CreateStripe { id, shape, positions }, put, Operation::FinalizeStripe { id }]
}

fn delete(bucket: BucketId, number: u64) -> Operation {
    let (version, conditions) = (VersionChoice::Newest, Conditions::default());
    Operation::DeleteObject { bucket, key: key(number), version, conditions, bypass: None }
}

/// A member whose objects are all in one run.
async fn flushed_objects() -> (FaultyFs, Member, BucketId) {
    let files = FaultyFs::new(1, FaultPlan::default());
    directories().iter().for_each(|runs| files.create_dir_all(runs).unwrap());
    let mut member = Member::open(files.shared(), &RunSet::empty(), AppliedState::default());
    let register = Operation::RegisterSession { id: SESSION, kind: SessionKind::Gateway, node: NODE };
    let name = BucketName::new("photos").unwrap();
    let create = Operation::CreateBucket { name, owner: "root".into(), lock: None, acl: None };
    let outcomes = member.apply(vec![vec![bootstrap()], vec![register], vec![create]]).await;
    let Outcome::BucketCreated(bucket) = outcomes[2] else { panic!("{outcomes:?}") };
    let entry = |first: u64| (first..first + 100).flat_map(|number| put(bucket, number, 1 + number)).collect();
    member.apply((0..OBJECTS).step_by(100).map(entry).collect()).await;
    member.evaluator.rows.flush(&directories()).unwrap();
    (files, member, bucket)
}

/// Applies the entries while no rows are cached. Checks that the device reads overlap, that the applier's own thread makes none
/// of them, and that the result is the same as with cached rows.
async fn assert_prefetched(entries: impl Fn(BucketId) -> Vec<Vec<Operation>>) {
    let (files, mut warm, bucket) = flushed_objects().await;
    let mut cold = warm.reopen(files.shared());
    // Apply one PUT first, to load the rows that every operation needs, such as the bucket's.
    let first = || vec![put(bucket, 0, 2 * OBJECTS).to_vec()];
    warm.apply(first()).await;
    cold.apply(first()).await;
    let expected = warm.apply(entries(bucket)).await;
    assert_eq!(warm.reads.stats().started, 0, "nothing is prefetched while the page cache has the rows");

    let gate = Gate::close(&files, |_| true);
    let held = gate.clone();
    let overlapped = thread::spawn(move || (held.wait_for(16), held.open()).0);
    assert_eq!(cold.apply(entries(bucket)).await, expected);
    assert!(overlapped.join().unwrap(), "16 reads overlap");
    assert!(!gate.reads().contains(&thread::current().id()));
    assert_eq!(cold.applier.applied().effects_hash(), warm.applier.applied().effects_hash());
}

fn scattered() -> impl Iterator<Item = u64> {
    (100..OBJECTS).step_by(100)
}

#[tokio::test]
async fn deletes_of_one_entry_are_prefetched() {
    assert_prefetched(|bucket| vec![scattered().map(|number| delete(bucket, number)).collect()]).await;
}

#[tokio::test]
async fn overwrites_of_one_entry_are_prefetched() {
    assert_prefetched(|bucket| vec![scattered().flat_map(|number| put(bucket, number, OBJECTS + number)).collect()])
        .await;
}

#[tokio::test]
async fn small_entries_of_a_replay_are_prefetched_together() {
    assert_prefetched(|bucket| scattered().map(|number| vec![delete(bucket, number)]).collect()).await;
}

#[tokio::test]
async fn speculation_does_not_wait_for_a_device() {
    let (files, member, bucket) = flushed_objects().await;
    let (index, entry) = member.entries(vec![vec![delete(bucket, 7)]]).remove(0);
    let speculate = || member.evaluator.evaluate_from_memory(member.evaluator.rows.view(), index, &entry);
    files.set_plan(FaultPlan { cache_miss: 1.0, ..FaultPlan::default() });
    assert!(speculate().is_none());
    files.set_plan(FaultPlan::default());
    assert!(speculate().is_some());
    assert_eq!(member.reads.stats().started, 0);
}

/// Long enough that a drive that works never times out.
const DRIVE_TIMEOUT: Duration = Duration::from_secs(2);

fn read_object(member: &Member, bucket: BucketId, number: u64) -> Result<Option<ObjectRow>, RowError> {
    ObjectRow::get(&RowsAt(member.evaluator.rows.view().with_class(ReadClass::Client)), &(bucket, key(number)))
}

#[tokio::test]
async fn hanging_copy_is_bypassed() {
    let (files, member, bucket) = flushed_objects().await;
    let member = member.reopen(TimeoutFs::shared(files.shared(), DRIVE_TIMEOUT));
    // The drive that is read first hangs.
    let hanging = std::sync::OnceLock::new();
    let gate = Gate::close(&files, move |path| hanging.get_or_init(|| path.to_owned()) == path);
    assert!(scattered().all(|number| read_object(&member, bucket, number).unwrap().is_some()));
    assert_eq!(gate.reads().len(), 1, "later reads avoid the drive");
    gate.open();
}

#[tokio::test]
async fn hanging_drives_are_not_corruption() {
    let (files, member, bucket) = flushed_objects().await;
    let mut member = member.reopen(TimeoutFs::shared(files.shared(), DRIVE_TIMEOUT));
    let gate = Gate::close(&files, |_| true);
    assert!(matches!(read_object(&member, bucket, 7), Err(RowError::Busy(_))));
    assert!(member.reads.take_unreadable().now_or_never().is_none());

    // Paused time advances only while the applier sleeps between two attempts.
    tokio::time::pause();
    let mut applied = Box::pin(member.apply(vec![vec![delete(bucket, 7)]]));
    assert!(tokio::time::timeout(Duration::from_secs(10), &mut applied).await.is_err());
    gate.open();
    assert!(matches!(applied.await[..], [Outcome::Deleted { version: Some(_), .. }]));
}
