//! Configuration of a metadata node. The defaults are for production; tests and simulations use smaller values.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::idle::IdleTracker;
use cairn_core::units::{GIB, MIB};
use cairn_core::{LogIndex, NodeId};
use cairn_journal::files::reserve::Reserves;
use cairn_state_machine::STATE_MACHINE_VERSION;

use crate::apply::state::FlushPressure;
use crate::error::ApplyPanic;
use crate::peers::{NoPeers, Peers};
use crate::trail::TrailConfig;

#[derive(Debug, Clone)]
pub struct MetadataConfig {
    pub node: NodeId,
    pub voter: u64,
    /// Whether this node has run under the member id `voter` before.
    pub start_mode: StartMode,
    pub peers: Arc<dyn Peers>,
    /// Whether to serve reads from a log that has no write quorum. Safe only for a standalone server, which then elects
    /// itself without persisting its vote.
    pub allow_read_only: bool,
    /// An existing directory for runs on each of the node's drives. Directories beyond `run_copies` replace those that
    /// fail.
    pub run_directories: Vec<PathBuf>,
    /// Number of copies of each run; the same as for the log.
    pub run_copies: usize,
    /// See [`RunLocations::former`].
    pub former_run_directories: Vec<PathBuf>,
    /// Directories on fast devices for one disposable copy of each run.
    pub run_cache_directories: Vec<PathBuf>,
    /// The reserves of the drives that hold the log and the runs. If `None`, free space is not monitored.
    pub reserves: Option<Arc<Reserves>>,
    /// Bytes of a run fetched per request during snapshot transfer. Each piece is buffered in memory and competes with
    /// log replication for the network.
    pub piece_bytes: usize,
    /// Number of runs fetched at once during snapshot transfer. Each has one piece in flight.
    pub runs_in_flight: usize,
    pub flush: FlushPolicy,
    /// How much of the log to retain before the latest checkpoint.
    pub retention: RetentionPolicy,
    pub trail: TrailConfig,
    /// The delay between a start and the first scrub.
    pub scrub_delay: Duration,
    pub scrub_interval: Duration,
    pub sessions: SessionPolicy,
    pub timers: RaftTimers,
    pub request_timeout: Duration,
    pub blocking: BlockingMode,
    /// Number of row reads of clients that may wait for a device at once. Seven times as many may wait for their turn. Each
    /// occupies a thread of tokio's blocking pool.
    pub client_device_reads_max: usize,
    /// The newest state machine version that this node supports. The cluster uses the minimum over all members, so
    /// lowering this holds back an upgrade or simulates an older release.
    pub version_max: u8,
    /// Whether there has never been another member, so that the whole log is committed and is replayed during the start.
    pub is_log_committed: bool,
    /// Whether a stop writes a checkpoint if the log has only one copy.
    pub checkpoints_at_stop: bool,
    /// Whether this is a standalone server. Such a server receives no Raft snapshots. If it has too few drives left for a
    /// profile's geometry, it stores a full copy of new data on each active drive instead (ADR 0115).
    pub is_standalone: bool,
    /// Tracks whether the server is idle. Enable idling only if no other member can join while this node runs.
    pub idle: IdleTracker,
    /// The entry that panicked in an earlier run, if the member is to start halted: it then replays only the entries before that
    /// one, and takes no part in Raft. The log must be read-only.
    pub halted: Option<ApplyPanic>,
    /// An upper bound on the indexes that this member applied before the current start.
    pub applied_earlier_max: LogIndex,
    /// Fault injection: applying an entry that writes an object with this key panics.
    pub panic_on_key: Option<String>,
}

impl MetadataConfig {
    /// The production defaults, for a node that bootstraps a cluster or runs standalone.
    pub fn new(node: NodeId, voter: u64, run_directories: Vec<PathBuf>, run_copies: usize) -> Self {
        Self {
            node,
            voter,
            start_mode: StartMode::Bootstrap,
            peers: Arc::new(NoPeers),
            allow_read_only: false,
            run_directories,
            run_copies,
            former_run_directories: Vec::new(),
            run_cache_directories: Vec::new(),
            reserves: None,
            piece_bytes: MIB as usize,
            runs_in_flight: 8,
            flush: FlushPolicy::default(),
            retention: RetentionPolicy::default(),
            trail: TrailConfig::default(),
            scrub_delay: Duration::from_secs(60),
            scrub_interval: Duration::from_secs(24 * 3600),
            sessions: SessionPolicy::default(),
            timers: RaftTimers::default(),
            request_timeout: Duration::from_secs(10),
            blocking: BlockingMode::Threads,
            client_device_reads_max: 128,
            version_max: STATE_MACHINE_VERSION,
            is_log_committed: false,
            checkpoints_at_stop: false,
            is_standalone: false,
            idle: IdleTracker::default(),
            halted: None,
            applied_earlier_max: LogIndex(u64::MAX),
            panic_on_key: None,
        }
    }

    pub(crate) fn run_locations(&self) -> RunLocations {
        let (directories, former) = (self.run_directories.clone(), self.former_run_directories.clone());
        RunLocations { directories, copies: self.run_copies, former }
    }

    pub(crate) fn validate(&self) {
        assert!(self.run_copies > 0, "run_copies must be at least 1");
        assert!(self.run_copies <= self.run_directories.len(), "each copy of a run needs its own directory");
        assert!(self.piece_bytes > 0, "piece_bytes must be at least 1");
        assert!(self.runs_in_flight > 0, "runs_in_flight must be at least 1");
        assert!((1..=STATE_MACHINE_VERSION).contains(&self.version_max), "unsupported state machine version");
        let sessions = self.sessions;
        assert!(
            sessions.renew_interval_min <= sessions.renew_interval_max,
            "the minimum renewal interval must not exceed the maximum"
        );
        assert!(sessions.renew_interval_max < sessions.timeout, "sessions must be renewed before they expire");
    }
}

/// Where runs are stored. This can change while the node is running.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunLocations {
    /// An existing directory on each of the node's drives.
    pub directories: Vec<PathBuf>,
    /// Number of copies of each run.
    pub copies: usize,
    /// Directories that take no new runs but may still hold some. Those runs are moved to `directories`.
    pub former: Vec<PathBuf>,
}

impl RunLocations {
    /// Every directory that may hold a durable copy.
    pub fn all(&self) -> Vec<PathBuf> {
        [&self.directories[..], &self.former].concat()
    }
}

/// How a node interprets an empty log at startup. A member that has lost its log has also lost its votes and
/// acknowledgements, and could contradict them if it continued under the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartMode {
    /// The first voter. An empty log means that the cluster has yet to be bootstrapped.
    Bootstrap,
    /// A newly admitted member. It waits for the leader to replicate the log.
    Join,
    /// A member that has run before. Startup fails if the log is empty.
    Restart,
}

/// Where blocking work, such as flushes and compactions, runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockingMode {
    /// On tokio's blocking pool. For real disks.
    Threads,
    /// In the calling task. For deterministic simulations, where nothing blocks.
    Inline,
}

impl BlockingMode {
    pub async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> T {
        match self {
            Self::Inline => work(),
            Self::Threads => match tokio::task::spawn_blocking(work).await {
                Ok(done) => done,
                Err(error) => match error.try_into_panic() {
                    Ok(panic) => std::panic::resume_unwind(panic),
                    Err(cancelled) => {
                        panic!("blocking task was cancelled, which happens only at runtime shutdown: {cancelled}")
                    }
                },
            },
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct FlushPolicy {
    /// Flush when the memtable reaches this size.
    pub memtable_bytes: u64,
    /// Flush when the entries that a restart would replay take this much space on a drive.
    pub log_bytes: u64,
    /// Flush when a garbage row, or a large number of tombstones, has been waiting this long.
    pub garbage_age: Duration,
}

impl Default for FlushPolicy {
    fn default() -> Self {
        Self { memtable_bytes: 64 * MIB, log_bytes: 512 * MIB, garbage_age: Duration::from_secs(600) }
    }
}

impl FlushPolicy {
    /// Whether a flush is due, ignoring the age of garbage.
    pub(crate) fn is_due(&self, pressure: &FlushPressure) -> bool {
        pressure.is_urgent()
            || pressure.memtable_bytes >= self.memtable_bytes
            || pressure.log_bytes_on_disk() >= self.log_bytes
    }
}

/// How much of the log before the latest checkpoint is retained for auditing. The excess is purged at the next flush.
#[derive(Debug, Clone, Copy)]
pub struct RetentionPolicy {
    /// Maximum age, measured in quorum-confirmed time.
    pub age: Duration,
    /// The most space that the entries may take on a drive, typically about 5% of it.
    pub bytes: u64,
}

impl RetentionPolicy {
    /// Retains only what a restart needs.
    pub(crate) const NONE: Self = Self { age: Duration::ZERO, bytes: 0 };
}

impl Default for RetentionPolicy {
    fn default() -> Self {
        Self { age: Duration::from_secs(7 * 24 * 3600), bytes: GIB }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct SessionPolicy {
    /// A session expires after this long without a renewal, measured on the leader's monotonic clock.
    pub timeout: Duration,
    pub renew_interval_max: Duration,
    /// Minimum interval between renewals, used when a watermark has advanced.
    pub renew_interval_min: Duration,
}

impl Default for SessionPolicy {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(60),
            renew_interval_max: Duration::from_secs(10),
            renew_interval_min: Duration::from_secs(3),
        }
    }
}

/// Raft timeouts in milliseconds. A sole voter does not use them: it elects itself at startup.
#[derive(Debug, Clone, Copy)]
pub struct RaftTimers {
    pub heartbeat_ms: u64,
    /// A voter starts an election after the leader has been silent for `election_ms_max` plus a random time between the
    /// two bounds. An election round, including making the votes durable, may take `election_ms_min`.
    pub election_ms_min: u64,
    pub election_ms_max: u64,
}

impl Default for RaftTimers {
    fn default() -> Self {
        // An election starts 1.7 to 2 s after the last heartbeat and completes within 3 s even on a busy disk. About
        // six consecutive heartbeats must be lost to cause a spurious one.
        Self { heartbeat_ms: 250, election_ms_min: 700, election_ms_max: 1_000 }
    }
}
