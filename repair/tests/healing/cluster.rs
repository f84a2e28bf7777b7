//! The test cluster: six nodes with one in-memory drive each, of which only the first runs, on simulated time.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_backup::{BackupError, Repository};
use cairn_core::clock::SimulatedClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::units::{KIB, MIB};
use cairn_core::{
    BucketId, BucketName, Clock, ClusterId, DriveId, Geometry, NodeId, ObjectKey, StripeId, WallTime, watch,
};
use cairn_erasure::{CodingPool, StripeReader};
use cairn_jobs::Jobs;
use cairn_lsm::LsmSizes;
use cairn_metadata::export::MetadataSource;
use cairn_metadata::fixture::VoterFixture;
use cairn_metadata::query::LocatedPlace;
use cairn_metadata::restore::{RestoreError, RestoreTarget, next_generation, restore};
use cairn_metadata::{BlockingMode, Client, MetadataNode, StartError, View, query};
use cairn_offsite::{Offsite, OffsiteConfig};
use cairn_oplog::{LogIdentity, VoterId};
use cairn_placement::{BlockSize, PendingExtent, StripePlacer, placement_of};
use cairn_repair::daemon::RepairDeps;
use cairn_repair::{
    FaultQueue, LivenessMap, MoveWorker, NodeLiveness, RateLimiter, Redundancy, RepairConfig, RepairDaemon,
    StatusTracker,
};
use cairn_state_machine::operation::{NewContent, NewDrive, ProfileChange, VersionChoice};
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveState;
use cairn_state_machine::{Conditions, Operation, Outcome, Row, RowSource, Table};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use cairn_test_support::memory_drives::{DriveFault, MemoryDrive, MemoryDrives, seeded_bytes};
use tokio::time::Instant;

pub const NODE: NodeId = NodeId(1);
pub const CLUSTER: ClusterId = ClusterId(5);

/// Number of nodes. Each has one drive with the same number.
const NODES: u64 = 6;

const LOG_DRIVES: u64 = 4;

/// Timeout for repair, in simulated time.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

pub struct TestCluster {
    pub drives: MemoryDrives,
    pub client: Client,
    pub stripes: StripePlacer,
    pub clock: Arc<dyn Clock>,
    pub bucket: BucketId,
    pub objects: BTreeMap<String, Bytes>,
    /// The node liveness that the daemons see.
    pub liveness: watch::Sender<LivenessMap>,
    written: u64,
    pub node: MetadataNode,
    /// Holds the log and the runs.
    pub files: FaultyFs,
}

pub struct Daemon {
    pub status: StatusTracker,
    pub daemon: RepairDaemon,
}

/// Starts all jobs of the repair lease, as a node does.
pub fn start_daemon(deps: RepairDeps, config: RepairConfig) -> RepairDaemon {
    start_daemon_with_backup(deps, config, None)
}

/// With an external backup, it also runs the jobs for object data.
pub fn start_daemon_with_backup(deps: RepairDeps, config: RepairConfig, external: Option<Repository>) -> RepairDaemon {
    let daemon = RepairDaemon::start(deps, config);
    let has_backup = external.is_some();
    let open_external = Arc::new(move |_: &_| external.clone().ok_or(BackupError::Empty));
    let config = OffsiteConfig { interval: Duration::from_secs(10), memory_bytes: 64 << 20 };
    let offsite = Offsite::new(daemon.context().clone(), open_external, config);
    if has_backup {
        cairn_offsite::start(daemon.runner(), &offsite);
    }
    cairn_lifecycle::start(daemon.runner(), daemon.context(), offsite);
    cairn_history::start(daemon.runner(), daemon.context());
    daemon
}

/// Runs a test on one thread and paused time.
pub fn run(body: impl AsyncFnOnce(&mut TestCluster)) {
    run_with(LsmSizes::default(), 3, body);
}

pub fn run_with(sizes: LsmSizes, run_copies: usize, body: impl AsyncFnOnce(&mut TestCluster)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let mut cluster = TestCluster::new(sizes, run_copies).await;
        body(&mut cluster).await;
        cluster.audit();
    });
}

impl TestCluster {
    async fn new(sizes: LsmSizes, run_copies: usize) -> Self {
        let clock: Arc<dyn Clock> = SimulatedClock::at(WallTime(1_700_000_000_000));
        let drives = MemoryDrives::new(NODES as usize);
        let (node, files) = voter(clock.clone(), sizes, run_copies).await;
        let client = node.client(SessionKind::Gateway).await.unwrap();
        for other in 2..=NODES {
            let joins = Operation::RegisterNode { node: NodeId(other), zone: String::new(), drives: drive_of(other) };
            assert_eq!(client.propose(vec![joins]).await.unwrap(), [Outcome::Done]);
        }
        let create_bucket = Operation::CreateBucket {
            name: BucketName::new("stones").unwrap(),
            owner: "root".into(),
            lock: None,
            acl: None,
        };
        let outcomes = client.propose(vec![create_bucket]).await.unwrap();
        let [Outcome::BucketCreated(bucket)] = outcomes[..] else { panic!("{outcomes:?}") };
        let pool = CodingPool::inline();
        let reader = StripeReader::new(drives.drives.clone(), pool.clone(), Arc::new(FaultQueue::default()));
        let stripes = StripePlacer::new(client.clone(), drives.drives.clone(), pool, reader, clock.clone());
        let alive = |node| (NodeId(node), NodeLiveness::Alive);
        let liveness = watch::Sender::new((2..=NODES).map(alive).collect());
        let objects = BTreeMap::new();
        Self { drives, client, stripes, clock, bucket, objects, liveness, written: 0, node, files }
    }

    pub async fn add_nodes(&mut self, count: u64) {
        for _ in 0..count {
            let number = self.drives.each.len() as u64 + 1;
            let drive = MemoryDrive::new(DriveId(number));
            self.drives.drives.insert(drive.clone());
            self.drives.each.push(drive);
            let joins = Operation::RegisterNode { node: NodeId(number), zone: String::new(), drives: drive_of(number) };
            assert_eq!(self.client.propose(vec![joins]).await.unwrap(), [Outcome::Done]);
            self.set_liveness(&[number], NodeLiveness::Alive);
        }
    }

    /// The dependencies for a daemon, with a new session.
    pub async fn deps(&self) -> RepairDeps {
        RepairDeps {
            jobs: Jobs::default(),
            client: self.node.client(SessionKind::Repair).await.unwrap(),
            drives: self.drives.drives.clone(),
            pool: CodingPool::inline(),
            worker: MoveWorker::new(self.drives.drives.clone(), CodingPool::inline(), self.clock.clone(), 160 * MIB),
            faults: Arc::new(FaultQueue::default()),
            damage: Arc::default(),
            status: StatusTracker::default(),
            limiter: RateLimiter::new(self.clock.clone()),
            clock: self.clock.clone(),
            liveness: Some(self.liveness.subscribe()),
            peers: None,
        }
    }

    pub async fn daemon(&self) -> Daemon {
        let deps = self.deps().await;
        let status = deps.status.clone();
        Daemon { status, daemon: start_daemon(deps, RepairConfig::for_dev()) }
    }

    /// Writes objects together in one stripe, as a gateway does.
    pub async fn put(&mut self, block_size: BlockSize, named: &[(&str, u64)]) {
        let bodies: Vec<Bytes> = named.iter().map(|(_, length)| self.body(*length)).collect();
        let pending: Vec<PendingExtent> = named
            .iter()
            .zip(&bodies)
            .map(|((key, _), data)| PendingExtent {
                id: None,
                bucket: self.bucket,
                key: ObjectKey::new(*key).unwrap(),
                part: None,
                offset: 0,
                data: data.clone(),
                cipher: None,
                origin: Some(cairn_erasure::Origin::whole(false)),
                frames: None,
            })
            .collect();
        let placed = self.stripes.place(ProfileId::STANDARD, block_size, &pending).await.unwrap();
        let puts = pending.iter().zip(placed.extents()).map(|(pending, extent)| Operation::PutObject {
            bucket: self.bucket,
            key: pending.key.clone(),
            attributes: attributes(&pending.data),
            content: NewContent::Extents(vec![extent]),
            conditions: Conditions::default(),
            session: placed.write().session,
        });
        let puts = puts.collect();
        let outcomes = self.stripes.commit(&mut [placed], puts).await.unwrap();
        assert!(outcomes.iter().all(|outcome| !matches!(outcome, Outcome::Rejected(_))), "{outcomes:?}");
        self.objects.extend(named.iter().map(|(key, _)| (*key).to_owned()).zip(bodies));
    }

    /// Writes a mix of packed and large objects.
    pub async fn fill(&mut self) {
        let names: Vec<String> = (0..60).map(|n| format!("small-{n}")).collect();
        for batch in names.chunks(5) {
            let named: Vec<(&str, u64)> =
                batch.iter().zip(1..).map(|(key, n)| (key.as_str(), n * 3 * KIB + 3)).collect();
            self.put(BlockSize::Small, &named).await;
        }
        for (key, length) in [("large-0", MIB), ("large-1", 700 * KIB + 1), ("large-2", 300 * KIB + 77)] {
            self.put(BlockSize::Large, &[(key, length)]).await;
        }
    }

    pub async fn delete(&mut self, key: &str) {
        let delete = Operation::DeleteObject {
            bucket: self.bucket,
            key: ObjectKey::new(key).unwrap(),
            version: VersionChoice::Newest,
            conditions: Conditions::default(),
            bypass: None,
        };
        let outcomes = self.client.propose(vec![delete]).await.unwrap();
        assert!(!matches!(outcomes[0], Outcome::Rejected(_)), "{outcomes:?}");
        self.objects.remove(key);
    }

    fn body(&mut self, length: u64) -> Bytes {
        self.written += 1;
        seeded_bytes(self.written, length as usize)
    }

    /// Reads every object and compares it with what was written.
    pub async fn read_all(&self) {
        self.read_objects(&self.client.read().await.unwrap(), self.bucket, &self.objects).await;
    }

    pub async fn read_objects(&self, view: &View, bucket: BucketId, objects: &BTreeMap<String, Bytes>) {
        for (key, expected) in objects {
            let row = query::newest(view, bucket, &ObjectKey::new(key.as_str()).unwrap()).unwrap().unwrap();
            let (_, content) = row.object().unwrap();
            let mut found = Vec::new();
            for located in query::locate(view, content, 0..expected.len() as u64, usize::MAX).unwrap() {
                let LocatedPlace::Stripe { id, row, offset } = located.place else { panic!("{key} is inline") };
                let range = offset..offset + u64::from(located.length);
                for part in self.stripes.reader.read(&placement_of(id, &row), range).await.unwrap() {
                    found.extend_from_slice(&part);
                }
            }
            assert!(found == *expected, "{key} differs from what was written");
        }
    }

    pub fn rows(&self) -> BTreeMap<StripeId, StripeRow> {
        let mut found = BTreeMap::new();
        let view = self.client.read_stale();
        view.scan(&[Table::Stripe as u8], Some(&[Table::Stripe as u8 + 1]), &mut |key, value| {
            found.insert(StripeRow::parse_key(key).unwrap(), StripeRow::decode(key, value).unwrap());
            core::ops::ControlFlow::Continue(())
        })
        .unwrap();
        found
    }

    pub fn geometries(&self) -> BTreeMap<String, usize> {
        let mut found = BTreeMap::new();
        for row in self.rows().values() {
            *found.entry(row.shape.geometry.to_string()).or_default() += 1;
        }
        found
    }

    /// The operation that gives the STANDARD profile this geometry.
    pub fn change_standard(&self, geometry: &str) -> Operation {
        let (id, class, geometry) = (ProfileId::STANDARD, "STANDARD".into(), geometry.parse().unwrap());
        let from = ProfileRow::get(&self.client.read_stale(), &id).unwrap().map(|row| row.geometry);
        Operation::Profile(ProfileChange::Put { id, class, geometry, from, allow_lower_redundancy: true, domain: None })
    }

    pub fn set_fault(&self, drives: &[u64], fault: Option<DriveFault>) {
        for &drive in drives {
            self.drives.drive(DriveId(drive)).set_fault(fault);
        }
    }

    pub fn set_liveness(&self, nodes: &[u64], state: NodeLiveness) {
        self.liveness.send_if_modified(|liveness| {
            liveness.extend(nodes.iter().map(|&node| (NodeId(node), state)));
            true
        });
    }

    pub async fn set_drive_state(&self, drives: &[u64], from: DriveState, to: DriveState) {
        let change = |&drive: &u64| Operation::SetDriveState { drive: DriveId(drive), from, to };
        let outcomes = self.client.propose(drives.iter().map(change).collect()).await.unwrap();
        assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done), "{outcomes:?}");
    }

    pub fn state(&self, drive: u64) -> DriveState {
        cairn_repair::scan::drive_states(&self.client.read_stale()).unwrap()[&DriveId(drive)].state
    }

    /// Waits until a daemon's redundancy status satisfies `holds`.
    pub async fn until(&self, daemon: &Daemon, what: &str, holds: impl Fn(&Self, &Redundancy) -> bool) -> Redundancy {
        let started = Instant::now();
        while started.elapsed() < REPAIR_TIMEOUT {
            let found = daemon.status.redundancy();
            if found.as_of_index.is_some() && holds(self, &found) {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("{what}: {:#?} {:#?} {:?}", daemon.status.redundancy(), daemon.status.progress(), self.geometries());
    }

    /// Checks all row invariants.
    pub fn audit(&self) {
        let findings = cairn_invariants::check(&self.client.read_stale()).unwrap();
        assert!(findings.is_empty(), "{findings:#?}");
    }
}

pub fn attributes(data: &Bytes) -> Attributes {
    Attributes::new(data.len() as u64, Etag { md5: [0; 16], parts: None })
}

fn drive_of(node: u64) -> Vec<NewDrive> {
    vec![NewDrive { id: DriveId(node), weight: 1, label: String::new() }]
}

/// A metadata node on four simulated drives, which hold no object data. Its log is on three of them.
pub fn metadata_drives(
    voter: u64,
    sizes: LsmSizes,
    run_copies: usize,
    clock: Arc<dyn Clock>,
) -> (VoterFixture, FaultyFs) {
    let files = FaultyFs::new(1, FaultPlan::default());
    let identity = LogIdentity { cluster: CLUSTER, node: NODE, voter: VoterId(voter) };
    let entropy = SeededEntropy::new(voter + 1);
    let mut fixture = VoterFixture::new(identity, files.shared(), Path::new("/"), LOG_DRIVES, 3, clock, entropy);
    fixture.log.segment_bytes = 4 * MIB;
    fixture.rows.sizes = sizes;
    fixture.config.run_copies = run_copies;
    fixture.config.flush.memtable_bytes = sizes.memtable_bytes;
    fixture.config.blocking = BlockingMode::Inline;
    fixture.config.retention.bytes = 0;
    fixture.create_directories().unwrap();
    (fixture, files)
}

impl TestCluster {
    /// Replaces the metadata node with a new generation that is restored from `source`. Stop all daemons first. The caller
    /// sets `objects` to those that it expects.
    pub async fn recover(&mut self, source: &dyn MetadataSource, target: RestoreTarget) -> Result<(), RestoreError> {
        let generation = next_generation(self.client.applied_index(), self.clock.wall());
        let (drives, files) = metadata_drives(generation.0, LsmSizes::default(), 3, self.clock.clone());
        let restored = restore(source, target, drives.config.clone(), drives.rows.clone(), &|_| ()).await?;
        let (log, _) = drives.open_log().await.unwrap();
        restored.begin_generation(&log, "a test".into(), false, self.clock.wall()).await?;
        log.close().await.unwrap();
        self.node.clone().close().await.unwrap();
        (self.node, _) = drives.start().await.unwrap();
        self.files = files;
        self.node.ready().await.unwrap();
        self.client = self.node.client(SessionKind::Gateway).await.unwrap();
        self.stripes = self.placer(self.client.clone());
        Ok(())
    }

    pub fn placer(&self, client: Client) -> StripePlacer {
        let (drives, reader) = (self.drives.drives.clone(), self.stripes.reader.clone());
        StripePlacer::new(client, drives, CodingPool::inline(), reader, self.clock.clone())
    }
}

/// Starts a real metadata node and bootstraps the cluster.
async fn voter(clock: Arc<dyn Clock>, sizes: LsmSizes, run_copies: usize) -> (MetadataNode, FaultyFs) {
    let (drives, faulty) = metadata_drives(1, sizes, run_copies, clock);
    let (voter, _) = drives.start().await.unwrap();
    assert!(matches!(voter.ready().await, Err(StartError::NotBootstrapped)));
    let form = Operation::Bootstrap {
        cluster: CLUSTER,
        node: NODE,
        zone: String::new(),
        drives: drive_of(NODE.0),
        standard: Geometry::standard_for(6),
        access_key: "root".into(),
        encrypted_secret: b"sealed".to_vec().into(),
        voter: 1,
    };
    voter.bootstrap(form).await.unwrap();
    voter.ready().await.unwrap();
    (voter, faulty)
}
