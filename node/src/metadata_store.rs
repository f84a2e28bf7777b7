//! Opens the operation log on this node's drives and starts the Raft member on it.

mod error;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use cairn_core::idle::IdleTracker;
use cairn_core::{DriveId, Geometry, LogIndex};
use cairn_journal::WriterMode;
use cairn_journal::files::reserve::Reserves;
use cairn_journal::files::timeout::TimeoutFs;
use cairn_lsm::LsmOptions;
use cairn_metadata::{
    ApplyPanic, BlockingMode, MetadataConfig, MetadataNode, NoPeers, NodeFailure, Peers, SessionPolicy, StartError,
    StartMode,
};
use cairn_oplog::{
    DriveFailure, GroupNumber, LogIdentity, OpLog, Options, Recovered, RecoveryDirectives, RecoveryRejection,
    StartReport, VoterId, Witness, copies_wanted,
};
use cairn_state_machine::STATE_MACHINE_VERSION;
use cairn_storage_node::MemberRecord;

pub use self::error::StoreError;
use crate::drives::generation::RecordWriter;
use crate::drives::layout::{self, LogLocation};
use crate::drives::locked::LockedDrives;
use crate::drives::log_drives::FOREIGN_LOG;
use crate::drives::markers::log::LogMarker;
use crate::drives::markers::log_end::LogEnd;
use crate::drives::metadata_drives::MetadataDriveError;
use crate::drives::raft_identity::first_voter;
use crate::environment::Environment;

/// Timeout for one I/O step of a run, which is at most 8 MiB. After it the run goes to another drive: until the run is
/// written, the memtable grows and no garbage is collected.
const RUN_IO_TIMEOUT: Duration = Duration::from_secs(30);

/// The delays before a log that seems unusable is opened again. An I/O error may be transient, and discarding a log loses a copy
/// of the metadata and a Raft vote.
const RETRY_DELAYS: [Duration; 3] = [Duration::from_millis(200), Duration::from_millis(800), Duration::from_secs(2)];

/// A drive that hangs must not hold up a shutdown.
const CLOSED_MARKER_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of failed drives that the log of a cluster node is laid out to survive, at least. It equals the parity of STANDARD
/// on six drives.
pub const MIN_PARITY: u8 = 2;

#[derive(Debug, Clone)]
pub struct RaftMemberConfig {
    pub member: u64,
    /// Whether the member bootstraps the cluster, joins it or restarts.
    pub start_mode: StartMode,
    /// Whether the drives record that the log was created. If so, an empty log means that it was lost.
    pub bootstrapped: bool,
    /// The number of local drives whose loss the log must survive.
    pub parity: u8,
    pub peers: Arc<dyn Peers>,
    /// Whether to open a log that is complete but has no write quorum.
    pub allow_read_only: bool,
    pub standalone: bool,
    pub sessions: SessionPolicy,
    pub state_machine_version: u8,
}

impl RaftMemberConfig {
    /// The only voter of a standalone server.
    pub fn standalone(locked: &LockedDrives, bootstrapped: bool) -> Self {
        Self {
            member: first_voter(locked.generation()),
            start_mode: StartMode::Bootstrap,
            bootstrapped,
            parity: u8::try_from(Geometry::standard_for(usize::from(locked.total())).tolerance()).unwrap_or(u8::MAX),
            peers: Arc::new(NoPeers),
            allow_read_only: true,
            standalone: true,
            sessions: SessionPolicy::default(),
            state_machine_version: STATE_MACHINE_VERSION,
        }
    }
}

/// The operation log and the Raft member of this process. Clones share both, so call `stop` on only one clone.
#[derive(Debug, Clone)]
pub struct MetadataStore {
    pub identity: LogIdentity,
    pub log: OpLog,
    /// How the log was opened.
    pub report: Arc<StartReport>,
    pub failed_at_start: Vec<DriveFailure>,
    /// Drives that hold another member's log, which is left untouched.
    pub foreign: BTreeSet<DriveId>,
    /// The space reserves of the drives that hold the log and the runs.
    pub reserves: Arc<Reserves>,
    /// The Raft member and its state machine.
    pub node: MetadataNode,
    markers: RecordWriter,
    log_end: LogEnd,
}

impl MetadataStore {
    /// Opens the log and starts the Raft member. The cluster may still need to be bootstrapped.
    ///
    /// If `directives` accept a loss, the store is opened read-only. The caller can copy it into a new generation. The log is not
    /// changed, so it is complete again if its missing drives return.
    ///
    /// If an entry panics during the replay, the store is read-only and [halted](MetadataNode::halted) just before it.
    pub async fn start(
        env: &Environment,
        locked: &LockedDrives,
        member: RaftMemberConfig,
        directives: RecoveryDirectives,
    ) -> Result<Self, StoreError> {
        let mut halted = None;
        loop {
            let opened = Box::pin(Self::open(env, locked, member.clone(), directives.clone(), halted)).await;
            // After a panic, open again and halt before that entry. Each round replays less, so the loop ends.
            halted = opened.as_ref().err().and_then(StoreError::panic).cloned();
            if halted.is_none() {
                return opened;
            }
        }
    }

    async fn open(
        env: &Environment,
        locked: &LockedDrives,
        member: RaftMemberConfig,
        directives: RecoveryDirectives,
        halted: Option<ApplyPanic>,
    ) -> Result<Self, StoreError> {
        let identity = LogIdentity { cluster: locked.cluster(), node: locked.node(), voter: VoterId(member.member) };
        let idle = if member.standalone { IdleTracker::standalone() } else { IdleTracker::default() };
        let log_end = LogEnd::new(env, locked, member.member);
        let opening = LogOpening { env, locked, member: &member, log_end: &log_end, is_halted: halted.is_some() };
        let (log, recovered, applied_max) = Box::pin(opening.open(identity, directives, idle.clone())).await?;
        let foreign: BTreeSet<DriveId> = recovered.report.foreign.iter().copied().collect();
        foreign.iter().for_each(|drive| locked.metadata().fail(*drive, FOREIGN_LOG));
        let mut drives: Vec<LogLocation> = locked.log_dirs().iter().map(|dir| LogLocation::of(dir)).collect();
        drives.retain(|drive| !foreign.contains(&drive.id));
        let (runs, cache) = layout::run_locations(&recovered.report.epoch.quorum, &drives);
        let mut config = MetadataConfig::new(locked.node(), member.member, runs.directories, runs.copies);
        (config.former_run_directories, config.run_cache_directories) = (runs.former, cache);
        (config.start_mode, config.peers, config.sessions) = (member.start_mode, member.peers, member.sessions);
        let reserves = Arc::new(Reserves::default());
        drives.into_iter().for_each(|drive| reserves.insert(drive.reserve));
        config.reserves = (!env.is_temporary).then(|| reserves.clone());
        config.allow_read_only = member.allow_read_only || halted.is_some();
        config.is_log_committed = member.standalone && member.bootstrapped;
        config.checkpoints_at_stop =
            member.standalone && config.start_mode == StartMode::Bootstrap && !env.is_temporary;
        config.is_standalone = member.standalone;
        // Scrub at once if errors are on record, so that damage in a run does not disappear from the verdict after a restart.
        if env.faults.errors().values().any(|errors| errors.read + errors.metadata_checksum > 0) {
            config.scrub_delay = Duration::ZERO;
        }
        config.idle = idle;
        config.halted = halted;
        config.panic_on_key = crate::fault_injection::panic_on_key();
        config.applied_earlier_max = applied_max.unwrap_or(config.applied_earlier_max);
        let applied_max = config.applied_earlier_max;
        let report = Arc::new(recovered.report.clone());
        let failed_at_start = recovered.failed.clone();
        let is_writable = !recovered.report.read_only;
        config.version_max = member.state_machine_version;
        let rows = lsm_options(env, reserves.clone());
        config.flush.memtable_bytes = rows.sizes.memtable_bytes;
        let drive_bytes = smallest_drive_bytes(locked);
        config.retention = env.log_retention.policy(drive_bytes);
        config.flush.log_bytes = crate::config::log_retention::flush_log_bytes(drive_bytes);
        config.trail.keep_days = env.log_retention.audit_days.unwrap_or(config.trail.keep_days);
        config.trail.name_policy = crate::trail::name_grant;
        if env.writer_mode == WriterMode::Task {
            config.blocking = BlockingMode::Inline;
        }
        let clock = env.clock.clone();
        let started = MetadataNode::start(config, log.clone(), recovered, rows, clock, env.entropy.clone()).await;
        // After a failure the caller may open the log again, so it must be closed.
        if started.is_err()
            && let Err(error) = log.close().await
        {
            tracing::info!(%error, "cannot close the log after a failed start");
        }
        let markers = RecordWriter::new(locked, env.writer_mode);
        // A replay that panicked has acknowledged nothing, so it counts as a clean shutdown. Write the `Closed` marker again,
        // because opening the log may have appended groups after the one that the old marker names.
        if is_writable && matches!(started, Err(StartError::Stopped(NodeFailure::Panicked(_)))) {
            mark_closed(&markers, member.member, &log, applied_max).await;
        }
        Ok(Self { identity, log, report, failed_at_start, foreign, reserves, log_end, node: started?, markers })
    }

    /// Starts a member of a cluster, and retries while it [needs a readmission](StoreError::needs_readmission). The caller then discards
    /// its log, so a transient error must be ruled out first.
    pub async fn start_with_retries(
        env: &Environment,
        locked: &LockedDrives,
        member: RaftMemberConfig,
    ) -> Result<Self, StoreError> {
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let error = match Self::start(env, locked, member.clone(), RecoveryDirectives::default()).await {
                Err(error) if error.needs_readmission() => error,
                started => return started,
            };
            let Some(delay) = delays.next() else { return Err(error) };
            let error = anyhow::Error::from(error);
            tracing::warn!(error = format!("{error:#}"), ?delay, "cannot open this node's metadata; retrying");
            tokio::time::sleep(delay).await;
        }
    }

    /// Starts the only voter of a standalone server.
    ///
    /// Refuses to declare drives lost while the log on the metadata drives is missing. The server would continue the old log left
    /// on the data drives, whose runs are deleted, and that would invalidate the real log even if its drives returned.
    pub async fn start_standalone(
        env: &Environment,
        locked: &LockedDrives,
        member: RaftMemberConfig,
        directives: RecoveryDirectives,
    ) -> Result<Self, StoreError> {
        let log_missing = || StoreError::Other(MetadataDriveError::LogMissing.into());
        let is_log_missing = locked.metadata().is_log_missing(locked.dirs());
        if is_log_missing && (directives.accept_loss || !directives.declared_lost.is_empty()) {
            return Err(log_missing());
        }
        // If no drive is declared lost, it is safe to try even when the log seems to be missing. The log refuses to open on an
        // outdated copy, and it does open if its move to the metadata drives had not yet begun.
        let started = Self::start(env, locked, member, directives).await;
        started.map_err(|error| if is_log_missing && error.is_log_lost() { log_missing() } else { error })
    }

    /// Opens the node's copy of the metadata without contact to other nodes, even if the log is read-only. Returns `None` if the
    /// node has no member id.
    pub async fn open_alone(
        env: &Environment,
        locked: &LockedDrives,
        record: MemberRecord,
    ) -> Result<Option<Self>, StoreError> {
        let alone = RaftMemberConfig { start_mode: StartMode::Restart, ..RaftMemberConfig::standalone(locked, true) };
        let member = match record.membership {
            Some(membership) => {
                RaftMemberConfig { member: membership.member, parity: MIN_PARITY, standalone: false, ..alone }
            }
            None if record.is_cluster_node() => return Ok(None),
            None => alone,
        };
        let start = |accept_loss| {
            Box::pin(Self::start(
                env,
                locked,
                member.clone(),
                RecoveryDirectives { accept_loss, ..RecoveryDirectives::default() },
            ))
        };
        match start(false).await {
            // Retry and accept the loss: a damaged or shortened log may still be the best copy that the cluster has.
            Err(error)
                if record.is_cluster_node()
                    && matches!(
                        error.rejection(),
                        Some(RecoveryRejection::Shortened { .. } | RecoveryRejection::DamagedStructure { .. })
                    ) =>
            {
                start(true).await.map(Some)
            }
            started => started.map(Some),
        }
    }

    /// Whether this start has dropped drives from a log that had no write quorum.
    pub fn was_forced(&self) -> bool {
        !self.report.read_only && self.report.epoch.forced
    }

    /// Waits until the member fails. A divergence is recorded at once, because the shutdown that follows may not complete.
    pub async fn failed(&self) -> NodeFailure {
        let failure = self.node.failed().await;
        if let NodeFailure::Diverged { index } = failure
            && let Err(error) = self.mark(LogMarker::Diverged, index).await
        {
            tracing::warn!(error = format!("{error:#}"), "cannot record the divergence; the shutdown retries");
        }
        failure
    }

    async fn mark(&self, marker: LogMarker, value: u64) -> anyhow::Result<()> {
        let member = self.identity.voter.0;
        self.markers.write(move |dir| marker.raise(dir, member, value)).await
    }

    /// Stops the Raft member and closes the log. The directories stay locked, so the caller can start again or close
    /// the drives.
    pub async fn stop(self) -> anyhow::Result<()> {
        let closed = self.node.clone().close().await;
        if self.node.read_only().is_none()
            && let Err(error) = self.log_end.record_if_detached(self.log.stats().acknowledged.0)
        {
            tracing::warn!(%error, "cannot record the log's end in the state directory; do not start on an older copy of the drives");
        }
        match closed {
            Err(cause @ NodeFailure::Diverged { index }) => {
                return self.mark(LogMarker::Diverged, index).await.context(cause);
            }
            // After a panic the log is intact, so continue with the clean shutdown. The next start reports the panic.
            Err(NodeFailure::Panicked(_)) => {}
            closed => closed?,
        }
        // Do not record the end of a read-only log: its last entries may have too few copies to be found again.
        if self.node.read_only().is_none() {
            mark_closed(&self.markers, self.identity.voter.0, &self.log, self.node.applied_max()).await;
        }
        Ok(())
    }
}

struct LogOpening<'a> {
    env: &'a Environment,
    locked: &'a LockedDrives,
    member: &'a RaftMemberConfig,
    log_end: &'a LogEnd,
    is_halted: bool,
}

impl LogOpening<'_> {
    /// Opens the log, which must not end earlier than the marker files record. Unless a loss is accepted, also returns the
    /// highest index that the member may have applied.
    async fn open(
        self,
        identity: LogIdentity,
        directives: RecoveryDirectives,
        idle: IdleTracker,
    ) -> Result<(OpLog, Recovered, Option<LogIndex>), StoreError> {
        let Self { env, locked, member, log_end, is_halted } = self;
        // A new log begins on the data drives. Only `LogDrives` moves it to metadata drives, or back.
        let dirs = if member.bootstrapped { locked.log_dirs() } else { locked.writable_dirs() };
        let mut directives = RecoveryDirectives { keep_drive_set: locked.metadata().is_configured(), ..directives };
        // Drives that were dropped for repeated write failures leave the log now, but only if no drive is missing. Otherwise the
        // log may need them for its write quorum or for the witness's vote, and `LogDrives` removes them later. If no other drive
        // is left, they stay, and the log is read-only.
        let has_all_drives = locked.dirs().len() >= usize::from(locked.total());
        let does_drive_remain = locked.dirs().iter().any(|dir| dir.dropped().is_none());
        if has_all_drives && does_drive_remain && directives.declared_lost.is_empty() {
            let dropped = locked.dirs().iter().filter(|dir| dir.dropped().is_some());
            directives.replaced.extend(dropped.map(|dir| dir.identity().drive));
        }
        let copies = copies_wanted(member.parity, 0, dirs.len());
        let accepts_loss = directives.accept_loss;
        let recorded_end =
            if member.bootstrapped { log_end.read().context("cannot list the state directory")? } else { 0 };
        let closed = LogMarker::Closed.read(locked, member.member)?;
        let applied = LogMarker::Applied.read(locked, member.member)?;
        let acknowledged_min =
            if accepts_loss { 0 } else { closed.filter(|_| member.bootstrapped).unwrap_or(0).max(recorded_end) };
        // A member that only offers its log to a recovery must leave it as it is, and needs no witness.
        let fails_over = !member.standalone && !member.allow_read_only;
        let witness = if member.standalone || fails_over { locked.witness() } else { None };
        let default = Options::new(env.clock.clone());
        let options = Options {
            idle,
            acknowledged_min: GroupNumber(acknowledged_min),
            read_only: accepts_loss || is_halted,
            unwritable: dirs.iter().filter_map(|dir| Some((dir.identity().drive, dir.unwritable()?.clone()))).collect(),
            initialized: member.bootstrapped,
            witness: witness.map(|witness| witness.clone() as Arc<dyn Witness>),
            fails_over,
            bypasses_witness: member.standalone && matches!(member.start_mode, StartMode::Restart),
            copies_wanted: copies,
            directives,
            cache_bytes: env.memory.log_cache as usize,
            queue_bytes: env.memory.log_queue as usize,
            initial_segment_bytes: env.initial_segment_bytes(default.initial_segment_bytes),
            ..default
        };
        let drives = dirs.iter().map(|dir| LogLocation::of(dir).log_drive());
        let opened = OpLog::open(drives.collect(), identity, options, env.entropy.clone(), env.writer_mode).await;
        let (log, recovered) = opened?;
        if !accepts_loss && let Err(error) = log_end.remove(recorded_end) {
            tracing::warn!(%error, "cannot remove the record of the log's end from the state directory");
        }
        let applied_max = (!accepts_loss).then(|| applied_earlier_max(&recovered, closed, applied));
        Ok((log, recovered, applied_max))
    }
}

/// Records a clean shutdown of the log.
async fn mark_closed(markers: &RecordWriter, member: u64, log: &OpLog, applied_max: LogIndex) {
    let group = log.stats().acknowledged.0;
    let marking = markers.write(move |dir| {
        // Write `Applied` first, because `Closed` is what makes it valid.
        LogMarker::Applied.raise(dir, member, applied_max.0)?;
        LogMarker::Closed.raise(dir, member, group)
    });
    let marked = tokio::time::timeout(CLOSED_MARKER_TIMEOUT, marking).await;
    if let Err(error) = marked.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        tracing::warn!(error = format!("{error:#}"), "cannot record the clean shutdown; it counts as a crash");
    }
}

/// The highest index that may have been applied before this start. Only a clean shutdown records it, so after a crash it is the
/// log's last index.
fn applied_earlier_max(recovered: &Recovered, closed: Option<u64>, applied: Option<u64>) -> LogIndex {
    let recorded = applied.filter(|_| closed == Some(recovered.report.last.0));
    LogIndex(recorded.or(recovered.last_index).unwrap_or(0))
}

pub fn lsm_options(env: &Environment, reserves: Arc<Reserves>) -> LsmOptions {
    LsmOptions {
        files: match env.writer_mode {
            WriterMode::Thread => TimeoutFs::shared(reserves, RUN_IO_TIMEOUT),
            WriterMode::Task => reserves,
        },
        entropy: env.entropy.clone(),
        sizes: env.memory.lsm_sizes(),
    }
}

/// The size of the smallest filesystem among the drives. A filesystem that cannot be queried is ignored.
fn smallest_drive_bytes(locked: &LockedDrives) -> u64 {
    let sizes = locked.log_dirs().into_iter().filter_map(|dir| dir.files().space(dir.path()).ok());
    sizes.map(|space| space.total_bytes).min().unwrap_or(u64::MAX)
}
