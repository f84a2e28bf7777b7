//! A simulated machine with four drives, on which a node can be started and crashed repeatedly.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use cairn_core::entropy::SeededEntropy;
use cairn_core::{Clock, ClusterId, DriveId, Geometry, LogIndex, MonotonicTime, NodeId, WallTime};
use cairn_lsm::LsmSizes;
use cairn_metadata::fixture::VoterFixture;
use cairn_metadata::{BlockingMode, Client, FlushPolicy, MetadataConfig, MetadataNode, RetentionPolicy, StartError};
use cairn_oplog::{LogIdentity, VoterId};
use cairn_state_machine::operation::NewDrive;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{Operation, Row, RowSource};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use tokio::time::Instant;

pub(super) const NODE: NodeId = NodeId(0xA0);
pub(super) const VOTER: u64 = 1;
pub(super) const DRIVES: u64 = 4;

/// A clock on tokio's paused time, which advances only when all tasks are idle.
#[derive(Debug)]
pub(super) struct PausedClock {
    pub(super) start: Instant,
    pub(super) wall: u64,
    /// The wall clock offset in milliseconds.
    pub(super) ahead: Arc<AtomicI64>,
}

impl Clock for PausedClock {
    fn wall(&self) -> WallTime {
        WallTime(
            (self.wall + u64::try_from(self.start.elapsed().as_millis()).unwrap())
                .saturating_add_signed(self.ahead.load(Ordering::Relaxed)),
        )
    }

    fn elapsed(&self) -> MonotonicTime {
        MonotonicTime(self.start.elapsed())
    }
}

pub(super) struct World {
    pub(super) files: FaultyFs,
    pub(super) config: MetadataConfig,
    pub(super) sizes: LsmSizes,
    pub(super) drives: u64,
    /// The segment size of the log, which bounds the size of an entry.
    pub(super) segment_bytes: u64,
    entropy: Arc<SeededEntropy>,
    starts: u64,
    bootstrapped: bool,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let files = FaultyFs::new(seed, FaultPlan::default());
        for drive in 0..DRIVES {
            files.shared().create_dir_all(&dir(drive).join("runs")).unwrap();
            files.shared().sync_dir(&dir(drive)).unwrap();
            files.shared().sync_dir(&PathBuf::from("/")).unwrap();
        }
        let directories = (0..DRIVES).map(|drive| dir(drive).join("runs")).collect();
        let mut config = MetadataConfig::new(NODE, VOTER, directories, 3);
        // These tests use root keys as registers, and rely on each write being one small row.
        config.trail.keep_days = 0;
        config.blocking = BlockingMode::Inline;
        // Small enough that a few dozen proposals cause a flush, and a few flushes cause a log purge.
        config.flush =
            FlushPolicy { memtable_bytes: 8 << 10, log_bytes: 1 << 20, garbage_age: Duration::from_secs(600) };
        config.retention = RetentionPolicy { age: Duration::from_secs(3600), bytes: 3 << 19 };
        Self {
            files,
            config,
            sizes: LsmSizes::default(),
            drives: DRIVES,
            segment_bytes: 256 << 10,
            entropy: SeededEntropy::new(seed),
            starts: 0,
            bootstrapped: false,
        }
    }

    pub(super) async fn start(&mut self) -> Result<MetadataNode, StartError> {
        let files = self.files.shared();
        let (wall, ahead) = (1_000_000 + self.starts * 1_000_000_000, Arc::default());
        let clock = Arc::new(PausedClock { start: Instant::now(), wall, ahead });
        let identity = LogIdentity { cluster: ClusterId(7), node: NODE, voter: VoterId(VOTER) };
        let mut fixture =
            VoterFixture::new(identity, files, Path::new("/"), self.drives, 3, clock, self.entropy.clone());
        fixture.config = self.config.clone();
        fixture.log.initialized = self.bootstrapped;
        fixture.log.segment_bytes = self.segment_bytes;
        fixture.rows.sizes = self.sizes;
        let (node, _) = fixture.start().await?;
        if let Err(StartError::NotBootstrapped) = node.ready().await {
            node.bootstrap(bootstrap()).await.map_err(|error| StartError::Raft(error.to_string()))?;
            self.bootstrapped = true;
        }
        node.ready().await?;
        self.bootstrapped = true;
        Ok(node)
    }

    /// Runs one process lifetime. Tasks that are still running afterwards are dropped, as by a kill.
    pub(super) fn run<T>(&mut self, body: impl AsyncFnOnce(&mut Self) -> T) -> T {
        self.starts += 1;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(body(self))
    }

    /// Like [`Self::run`], followed by a power failure.
    pub(super) fn run_and_crash<T>(&mut self, body: impl AsyncFnOnce(&mut Self) -> T) -> T {
        let result = self.run(body);
        self.files.crash();
        result
    }
}

/// Runs so small that merges take several steps, checkpoints need manifests and files are reopened.
pub(super) fn small_runs() -> LsmSizes {
    LsmSizes { run_bytes: 2048, open_files: 4, run_set_bytes: 600, ..LsmSizes::default() }
}

pub(super) fn dir(drive: u64) -> PathBuf {
    PathBuf::from(format!("/d{drive}"))
}

pub(super) fn bootstrap() -> Operation {
    Operation::Bootstrap {
        cluster: ClusterId(7),
        node: NODE,
        zone: String::new(),
        drives: (0..DRIVES).map(|n| NewDrive { id: DriveId(n), weight: 1, label: format!("d{n}") }).collect(),
        standard: Geometry::new(2, 2).unwrap(),
        access_key: "root".into(),
        encrypted_secret: b"sealed".to_vec().into(),
        voter: VOTER,
    }
}

pub(super) async fn gateway(node: &MetadataNode) -> Client {
    node.client(SessionKind::Gateway).await.unwrap()
}

/// Access keys serve as registers: any id and any short secret are accepted, and the last write wins.
pub(super) fn write(register: &str, value: u64) -> Operation {
    Operation::PutRootKey { id: register.to_owned(), encrypted_secret: value.to_be_bytes().to_vec().into() }
}

pub(super) fn value_of(view: &impl RowSource, register: &str) -> Option<u64> {
    let row = AccessKeyRow::get(view, &register.to_owned()).unwrap()?;
    Some(u64::from_be_bytes(row.encrypted_secret.as_slice().try_into().unwrap()))
}

/// Fails the test and prints the seed if `future` takes more than an hour of simulated time.
pub(super) async fn within<T>(seed: u64, what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(Duration::from_secs(3600), future).await {
        Ok(done) => done,
        Err(_) => panic!("seed {seed}: timed out waiting for {what}"),
    }
}

pub(super) async fn until(
    seed: u64,
    node: &MetadataNode,
    what: &str,
    holds: impl Fn(&cairn_metadata::MetadataStatus) -> bool,
) {
    within(seed, what, async {
        while !holds(&node.status()) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
}

pub(super) const fn at(index: u64) -> LogIndex {
    LogIndex(index)
}
