//! A running metadata node: connects Raft, the operation log and the LSM store, and starts their background tasks.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_core::watch::{self, channel};
use cairn_core::{Clock, Entropy, LogIndex, NodeId, SessionId, WallTime};
use cairn_journal::FileSystem;
use cairn_lsm::{CacheStatus, LsmOptions, LsmStore, ReadClass, RunSet};
use cairn_oplog::{OpLog, Recovered};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{Operation, Outcome, Rejection, Row};
use futures::future::BoxFuture;

use crate::apply::state::Applied;
use crate::apply::{active_version, outdated, unsupported_version};
use crate::checkpoint::corruption_marker::CorruptionMarker;
use crate::checkpoint::scrub::Scrubber;
use crate::checkpoint::{Checkpointer, Compactor, MaintenanceReport, RunStore, flush_before_stop, relocation};
use crate::client::Client;
use crate::client::propose::{Proposer, forward, run_batcher};
use crate::client::view::RowsAt;
use crate::config::{MetadataConfig, RunLocations, StartMode};
use crate::device_reads::DeviceReads;
use crate::divergence::{self, HistoryComparer};
use crate::error::{ApplyPanic, MembershipError, NoWriteQuorum, NodeFailure, ProposeError, StartError};
use crate::failure::FailureSignal;
use crate::leader::LeaderClient;
use crate::leader::clock::reading::{self, Readings};
use crate::leader::probe::{self, probe_members};
use crate::leader::session_reaper::{reap_expired_sessions, sweep_until_done};
use crate::peers::{PeerCall, PeerError};
use crate::raft::pieces::handle_piece_request;
use crate::raft::snapshot_transfer::{SnapshotReceiver, Transfers, handle_offer};
use crate::raft::{AppliedState, CheckpointRecord, LatestCheckpoint, OpenError, Raft, RaftStartError, StoredRecord};
use crate::status::{MetadataStatus, SnapshotProgress};
use crate::tasks::Tasks;
use crate::trail::TrailWriter;

/// A running voter or learner. Cheap to clone; close it only once.
#[derive(Debug, Clone)]
pub struct MetadataNode {
    pub inner: Arc<Inner>,
}

#[derive(Debug)]
pub struct Inner {
    pub config: Arc<MetadataConfig>,
    pub raft: Raft,
    pub leader: LeaderClient,
    pub rows: LsmStore,
    device_reads: Arc<DeviceReads>,
    pub applied: Arc<Applied>,
    pub proposer: Proposer,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) failure: FailureSignal,
    pub tasks: Tasks,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) clock_readings: Readings,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) log: OpLog,
    pub(crate) latest_checkpoint: LatestCheckpoint,
    maintenance_report: Arc<MaintenanceReport>,
    pub(crate) run_locations: watch::Sender<RunLocations>,
    /// Every session that this process has started, including ended ones. Grows by 8 bytes per session.
    own_sessions: Mutex<BTreeSet<SessionId>>,
    /// The sessions that have skipped a renewal because the server is idle. The next expiry check treats them as renewed, and
    /// clears this set.
    pub(crate) idle_sessions: Mutex<BTreeSet<SessionId>>,
    /// The members whose state hash differed from this node's when it last probed them as the leader.
    pub(crate) diverged: Mutex<BTreeSet<u64>>,
    pub(crate) histories: Arc<HistoryComparer>,
    swept: watch::Receiver<bool>,
    pub(crate) read_only: Option<Arc<NoWriteQuorum>>,
}

impl Inner {
    /// Records that a session belongs to this process, so that the startup sweep skips it. Call this before registering
    /// it.
    pub fn add_own_session(&self, id: SessionId) {
        self.own_sessions.lock().insert(id);
    }

    /// Waits until `index` is applied locally. Returns false if the node fails or the request timeout passes first.
    pub async fn has_applied(&self, index: LogIndex) -> bool {
        let mut applied = self.applied.watch();
        tokio::select! {
            biased;
            applied = applied.wait_for(|applied| *applied >= index) => applied.is_ok(),
            _ = self.failure.wait() => false,
            () = tokio::time::sleep(self.config.request_timeout) => false,
        }
    }

    pub(crate) fn estimated_time(&self) -> WallTime {
        let date = self.applied.times().date;
        let elapsed_ms = self.config.idle.since_last_entry().as_millis() as u64;
        WallTime(date.0.saturating_add(elapsed_ms))
    }

    pub(crate) fn own_sessions(&self) -> BTreeSet<SessionId> {
        self.own_sessions.lock().clone()
    }
}

impl MetadataNode {
    /// Starts a node: opens the runs of the latest checkpoint, replays the log as far as it is known to be committed,
    /// and starts Raft. Must be called inside a tokio runtime; then wait for [`Self::ready`]. The log must accept
    /// entries slightly larger than 1 MiB, which it does with 4 MiB segments.
    pub fn start(
        config: MetadataConfig,
        log: OpLog,
        recovered: Recovered,
        rows: LsmOptions,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            config.validate();
            let read_only = check_log(&config, &recovered)?;
            let config = Arc::new(config);
            let (tasks, files) = (Tasks::new(), rows.files.clone());
            let (run_locations, locations) = channel(config.run_locations());
            let (store, device_reads) = open_store(&config, &log, &recovered, rows, locations, &tasks).await?;
            let (lsm, directories) = (store.rows.clone(), config.run_locations().all());
            let incoming_runs = Arc::new(config.blocking.run(move || lsm.receiver(&directories)).await);
            let leader = start_raft(&store, &recovered, entropy.clone(), &tasks).await?;
            let trail = TrailWriter::new(store.rows.clone(), config.trail);
            let (proposer, queue) = Proposer::new(leader.clone(), read_only.clone(), config.idle.clone(), trail);
            // A read-only node does no maintenance and leaves old sessions alone.
            let (swept_sender, swept) = channel(read_only.is_some());
            let monitored = config.reserves.clone().map(|reserves| (reserves, run_locations.subscribe()));
            let inner = Arc::new(Inner {
                config,
                raft: leader.raft.clone(),
                histories: leader.histories.clone(),
                leader,
                rows: store.rows.clone(),
                device_reads,
                applied: store.applied.clone(),
                proposer,
                transfers: store.transfers.clone(),
                failure: store.failure.clone(),
                tasks: tasks.clone(),
                clock_readings: Readings::new(&*clock),
                clock,
                entropy,
                log,
                latest_checkpoint: store.latest_checkpoint.clone(),
                maintenance_report: store.report.clone(),
                run_locations,
                own_sessions: Mutex::default(),
                idle_sessions: Mutex::default(),
                diverged: Mutex::default(),
                swept,
                read_only,
            });
            if inner.read_only.is_none() {
                spawn_maintenance(&inner, &store, files);
            }
            tasks.spawn(run_batcher(queue, inner.clone()));
            if inner.read_only.is_none() {
                tasks.spawn(reading::refresh_while_leader(inner.clone()));
                tasks.spawn_until_stopped(sweep_until_done(inner.clone(), swept_sender));
                tasks.spawn_until_stopped(reap_expired_sessions(inner.clone()));
                tasks.spawn_until_stopped(probe_members(inner.clone()));
                tasks.spawn(divergence::compare_periodically(inner.clone()));
                tasks.spawn(SnapshotReceiver { node: inner.clone(), store, runs: incoming_runs }.run());
                if let Some((reserves, locations)) = monitored {
                    tasks.spawn_until_stopped(crate::checkpoint::space::monitor(inner.clone(), reserves, locations));
                }
            }
            Ok(Self { inner })
        })
    }

    /// Bootstraps a cluster with this node as its only voter by writing the initial membership and the first operation.
    /// Idempotent for the same cluster, so an interrupted bootstrap can be repeated.
    pub fn bootstrap(&self, form: Operation) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let Operation::Bootstrap { cluster, voter, .. } = &form else {
                panic!("bootstrap requires a Form operation, got {form:?}");
            };
            let (cluster, voter) = (*cluster, *voter);
            assert_eq!(voter, self.inner.config.voter, "the first voter must be this member");
            self.inner.raft.initialize().await.map_err(ProposeError::Unavailable)?;
            let response = self.inner.proposer.without_session(&[form]).await?;
            match response.outcomes.as_slice() {
                [Outcome::Done] => Ok(()),
                [Outcome::Rejected(Rejection::AlreadyBootstrapped)] => {
                    let row = ClusterRow::get(&RowsAt(self.inner.rows.view()), &());
                    match row.map_err(|error| ProposeError::Unavailable(error.to_string()))? {
                        Some(row) if row.id == cluster => Ok(()),
                        _ => Err(ProposeError::Rejected(Rejection::AlreadyBootstrapped)),
                    }
                }
                [Outcome::Rejected(rejection)] => Err(ProposeError::Rejected(rejection.clone())),
                other => panic!("unexpected outcome of Form: {other:?}"),
            }
        })
    }

    /// Waits until there is a leader, all committed entries are applied, and the sessions of this node's previous
    /// process are ended. Fails with [`StartError::NotBootstrapped`] if the bootstrap is missing or incomplete. Waits
    /// indefinitely without a quorum, or if this is a new member that receives no log.
    pub fn ready(&self) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(async move {
            let inner = &self.inner;
            let ready = async {
                let joining = inner.config.start_mode == StartMode::Join;
                if !joining && !inner.raft.is_initialized().await.map_err(StartError::Raft)? {
                    return Err(StartError::NotBootstrapped);
                }
                let index = inner.leader.read_index_with_retry().await.ok_or_else(raft_stopped)?;
                inner.applied.watch().wait_for(|applied| *applied >= index).await.map_err(|_| raft_stopped())?;
                divergence::wait_for_agreement(inner).await;
                inner.swept.clone().wait_for(|swept| *swept).await.map_err(|_| raft_stopped())?;
                // The bootstrap may have been interrupted between the initial membership and the first operation.
                let cluster_row = ClusterRow::get(&RowsAt(inner.rows.view()), &());
                let cluster_row = cluster_row.map_err(|error| StartError::Rows(error.into()))?;
                cluster_row.map(|_| ()).ok_or(StartError::NotBootstrapped)
            };
            tokio::select! {
                biased;
                failure = inner.failure.wait() => Err(failure.into()),
                // Prefer the node's failure, which is the root cause.
                ready = ready => ready.map_err(|error| inner.failure.cause().map_or(error, StartError::Stopped)),
            }
        })
    }

    /// Starts a session, which is renewed in the background while the client exists.
    pub fn client(&self, kind: SessionKind) -> BoxFuture<'_, Result<Client, ProposeError>> {
        Box::pin(async move { Client::open(self.inner.clone(), kind).await })
    }

    /// Returns the reason if this node is read-only, which lasts until it restarts with more drives.
    pub fn read_only(&self) -> Option<&NoWriteQuorum> {
        self.inner.read_only.as_deref()
    }

    /// If this member is halted, the entry before which it stopped. A halted member can only be read and exported.
    pub fn halted(&self) -> Option<&ApplyPanic> {
        self.inner.config.halted.as_ref()
    }

    /// Changes where runs are stored. Existing runs are copied in the background.
    pub fn set_run_locations(&self, locations: RunLocations) {
        assert!(
            locations.copies > 0 && locations.copies <= locations.directories.len(),
            "each copy of a run needs its own directory"
        );
        // A notification makes the compactor verify every run, so send none if only the order or `former` has changed.
        self.inner.run_locations.send_if_modified(|now| {
            let before = std::mem::replace(now, locations);
            BTreeSet::from_iter(&before.directories) != BTreeSet::from_iter(&now.directories)
                || before.copies != now.copies
        });
    }

    /// Changes the directories for disposable copies of the runs. They are filled in the background.
    pub async fn set_run_cache(&self, directories: Vec<PathBuf>) {
        let rows = self.inner.rows.clone();
        self.inner.config.blocking.run(move || rows.set_cache_directories(&directories)).await;
    }

    pub fn run_cache(&self) -> CacheStatus {
        self.inner.rows.cache_status()
    }

    /// The files of runs that the scrub has found corrupt since the previous call.
    pub fn take_damaged_run_copies(&self) -> BTreeSet<PathBuf> {
        std::mem::take(&mut self.inner.maintenance_report.damaged_copies.lock())
    }

    /// The error of a run that the scrub could not repair, if there is one.
    pub fn unrepairable_run(&self) -> Option<String> {
        self.inner.maintenance_report.damage()
    }

    /// The number of runs that still have to be moved away from the former directories.
    pub fn runs_to_move(&self) -> usize {
        let former = self.inner.run_locations.borrow().former.clone();
        self.inner.rows.runs_in(&former).len()
    }

    /// The fewest copies that any run has, if that is less than `wanted`.
    pub fn run_copies_below(&self, wanted: u8) -> Option<u8> {
        let RunLocations { mut directories, former, .. } = self.inner.run_locations.borrow().clone();
        directories.extend(former);
        (0..wanted)
            .find(|&copies| !self.inner.rows.under_replicated_runs(usize::from(copies) + 1, &directories).is_empty())
    }

    /// Whether some run has no copy in the current run directories yet. If so, the former drives must stay available.
    pub fn needs_former_run_locations(&self) -> bool {
        let directories = self.inner.run_locations.borrow().directories.clone();
        !self.inner.rows.under_replicated_runs(1, &directories).is_empty()
    }

    /// The rows that this node has applied, however old they are. Needs neither a session nor a quorum, and does not hold back
    /// garbage collection: for diagnostics only.
    pub fn local_rows(&self) -> impl cairn_state_machine::RowSource + use<> {
        RowsAt(self.inner.rows.view().with_class(ReadClass::Client))
    }

    /// Whether this member's history is known to differ from the leader's. Can be true before the member has stopped.
    pub fn differs_from_leader(&self) -> bool {
        crate::divergence::difference_from_leader(&self.inner).is_some()
    }

    pub fn status(&self) -> MetadataStatus {
        let inner = &self.inner;
        let leadership = *inner.raft.leadership().borrow();
        let state = inner.applied.state();
        let index = |index: Option<u64>| LogIndex(index.unwrap_or(0));
        let diverged = match leadership.leader == Some(inner.config.voter) {
            true => &inner.histories.differing() | &*inner.diverged.lock(),
            false => BTreeSet::new(),
        };
        let maintenance = inner.maintenance_report.failures().clone();
        MetadataStatus {
            voter: inner.config.voter,
            leader: leadership.leader,
            term: leadership.term,
            last_index: index(inner.raft.last_index()),
            applied_index: index(state.last.map(|last| last.index)),
            run_index: index(
                inner.latest_checkpoint.get().and_then(|checkpoint| checkpoint.applied.last).map(|last| last.index),
            ),
            purged_index: index(inner.raft.purged_index()),
            rows: inner.rows.stats(),
            device_reads: inner.device_reads.stats(),
            log: inner.log.stats(),
            members: inner.raft.members(),
            member_contact_ages: inner.raft.member_contact_ages(),
            leader_contact_age: inner.raft.leader_contact_age(),
            outgoing_snapshots: inner.transfers.outgoing().clone(),
            state_machine_version: inner.applied.version(),
            confirmed_time_lag: Duration::from_millis(state.time.0.saturating_sub(inner.applied.confirmed_time().0)),
            effects_hash: state.effects_hash,
            diverged,
            run_error: inner.maintenance_report.last_error(),
            maintenance,
            failure: inner.failure.cause(),
        }
    }

    /// The newest state machine version that this node supports.
    pub fn version_max(&self) -> u8 {
        self.inner.config.version_max
    }

    /// The progress of the snapshot that this node is receiving from the leader, if any.
    pub fn incoming_snapshot(&self) -> Option<SnapshotProgress> {
        self.inner.transfers.incoming()
    }

    /// Handles an RPC from another node. Requests and responses are limited to
    /// [`BODY_BYTES_MAX`](crate::BODY_BYTES_MAX). Malformed or misaddressed requests are rejected. A call can take as
    /// long as the request timeout, so handle calls concurrently.
    pub fn handle_rpc(&self, call: PeerCall, body: Bytes) -> BoxFuture<'_, Result<Bytes, PeerError>> {
        Box::pin(async move {
            let inner = &self.inner;
            if let Some(cause) = inner.failure.cause() {
                return Err(PeerError::Rejected(cause.to_string()));
            }
            if let Some(panic) = self.halted() {
                return Err(PeerError::Rejected(panic.to_string()));
            }
            match call {
                // Backpressure: refuse entries while the memtable is full, but only if a flush is pending. Otherwise refusing
                // could deadlock, because the checkpointer starts no flush until the entry that reports its previous one is
                // committed.
                PeerCall::Append if inner.rows.backlog().is_full() && inner.rows.stats().flush_pending => {
                    Err(PeerError::Rejected("the member accepts no entries until it has flushed its memtable".into()))
                }
                PeerCall::Append | PeerCall::Heartbeat => inner.raft.handle_append(&body).await,
                PeerCall::Vote => inner.raft.handle_vote(&body, false).await,
                PeerCall::PreVote => inner.raft.handle_vote(&body, true).await,
                PeerCall::Transfer => inner.raft.handle_transfer(&body).await,
                PeerCall::Propose => forward::handle(&inner.proposer, &body).await,
                PeerCall::ReadIndex => inner.leader.handle_read_index(&body).await,
                PeerCall::Members => inner.leader.handle_membership_change(&body).await,
                PeerCall::Compare => divergence::handle_compare(inner, &body).await,
                PeerCall::Install => handle_offer(inner, &body).await,
                PeerCall::Run => handle_piece_request(inner, &body).await,
                PeerCall::Probe => probe::handle_probe(inner, &body),
            }
        })
    }

    /// Starts a leadership transfer if this node is the leader. The target starts an election; check the status for the
    /// result.
    pub fn start_leadership_transfer(&self, to: u64) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move { self.inner.raft.transfer(to).await.map_err(MembershipError::Unavailable) })
    }

    /// On the leader, completes a change of the voters that a crash, an election or a timeout has interrupted. Returns whether
    /// there was one. A voter that leaves becomes a learner if its node is alive.
    pub async fn finish_voter_change(&self, is_alive: impl Fn(NodeId) -> bool) -> Result<bool, MembershipError> {
        let timeout = self.inner.config.request_timeout;
        match tokio::time::timeout(timeout, self.inner.raft.finish_joint_change(is_alive)).await {
            Ok(result) => result.map_err(|failure| MembershipError::Rejected(failure.to_string())),
            Err(_) => Err(MembershipError::Unavailable(format!("no quorum confirmed it within {timeout:?}"))),
        }
    }

    /// Completes as soon as this member is not the leader of `term`.
    pub async fn leadership_lost(&self, term: u64) {
        let (id, mut leadership) = (self.inner.raft.id(), self.inner.raft.leadership());
        // An error means that Raft has stopped, which also ends the leadership.
        _ = leadership.wait_for(|known| known.leader != Some(id) || known.term != term).await;
    }

    /// Transfers leadership and waits until the target is the leader. Fails if this node is not the leader or the
    /// target is not a voter.
    pub async fn transfer_leadership(&self, to: u64, timeout: Duration) -> Result<(), MembershipError> {
        let raft = &self.inner.raft;
        if !raft.is_leader() {
            return Err(MembershipError::Rejected("this member is not the leader".into()));
        }
        if !raft.members().iter().any(|status| status.member == to && status.is_voter) {
            return Err(MembershipError::Rejected(format!("member {to} is not a voter")));
        }
        if to == raft.id() {
            return Ok(());
        }
        self.start_leadership_transfer(to).await?;
        let mut leadership = raft.leadership();
        match tokio::time::timeout(timeout, leadership.wait_for(|known| known.leader == Some(to))).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(MembershipError::Unavailable("the metadata node has stopped".into())),
            Err(_) => {
                Err(MembershipError::Unavailable(format!("member {to} did not become the leader within {timeout:?}")))
            }
        }
    }

    /// Waits until the node fails. The process should then exit and be restarted.
    pub fn failed(&self) -> BoxFuture<'_, NodeFailure> {
        Box::pin(async move { self.inner.failure.wait().await })
    }

    /// Stops accepting proposals, waits for those in flight, and closes the log cleanly. Close the clients first;
    /// sessions left open are ended at the next startup.
    pub fn close(self) -> BoxFuture<'static, Result<(), NodeFailure>> {
        Box::pin(async move {
            let inner = &self.inner;
            crate::checkpoint::repair_log_before_stop(
                &inner.log,
                &inner.latest_checkpoint,
                &inner.applied,
                &inner.failure,
            )
            .await;
            if inner.config.checkpoints_at_stop && inner.read_only.is_none() {
                flush_before_stop(&inner.log, &inner.latest_checkpoint, &inner.applied, &inner.failure).await;
            }
            inner.tasks.stop().await;
            let raft = inner.raft.shutdown().await.map_err(NodeFailure::Raft);
            // If applying an entry panicked, save the commit index. The next start then replays that entry without needing a
            // quorum, and so meets the panic before it takes part in Raft.
            if let Some(NodeFailure::Panicked(_)) = inner.failure.cause()
                && let Err(error) = inner.raft.save_committed(&inner.log).await
            {
                tracing::warn!(%error, "cannot record that the entry is committed");
            }
            let log = inner.log.close().await.map_err(|error| NodeFailure::Log(error.to_string()));
            // The first failure is the root cause of any others.
            inner.failure.cause().map_or(Ok(()), Err)?;
            raft.and(log)
        })
    }
}

fn raft_stopped() -> StartError {
    StartError::Raft("stopped unexpectedly".into())
}

/// Rejects a log with which this node must not start. Returns the reason if the log is read-only.
fn check_log(config: &MetadataConfig, recovered: &Recovered) -> Result<Option<Arc<NoWriteQuorum>>, StartError> {
    let read_only = recovered.report.read_only.then(|| {
        let copies = recovered.report.epoch.quorum.copies_len();
        Arc::new(NoWriteQuorum { copies, missing: recovered.report.missing.clone() })
    });
    if read_only.is_some() && !config.allow_read_only {
        return Err(StartError::ReadOnly { missing: recovered.report.missing.clone() });
    }
    let empty = recovered.vote.is_none() && recovered.last_index.is_none() && recovered.checkpoint.is_none();
    if config.start_mode == StartMode::Restart && empty {
        return Err(StartError::LogLost { member: config.voter });
    }
    Ok(read_only)
}

/// Opens the runs of the log's latest checkpoint.
async fn open_store(
    config: &Arc<MetadataConfig>,
    log: &OpLog,
    recovered: &Recovered,
    rows: LsmOptions,
    locations: watch::Receiver<RunLocations>,
    tasks: &Tasks,
) -> Result<(Arc<RunStore>, Arc<DeviceReads>), StartError> {
    let checkpoint = recovered.checkpoint.as_ref().map(|payload| CheckpointRecord::from_bytes(payload)).transpose()?;
    let marker = CorruptionMarker::new(rows.files.clone(), config.run_directories.clone());
    let (opened, for_config) = (checkpoint.clone(), config.clone());
    let rows = config.blocking.run(move || open_rows(rows, opened.as_ref(), &for_config)).await?;
    let device_reads = Arc::new(DeviceReads::new(config));
    rows.set_hooks(device_reads.clone());
    if marker.exists() {
        // The previous process hit unreadable rows. Find the damage now, not while applying an entry.
        let all = rows.clone();
        let read = config.blocking.run(move || all.verify_readable()).await;
        read.map_err(|error| StartError::Rows(error.into()))?;
        marker.clear();
    }
    let state = checkpoint.as_ref().map_or_else(AppliedState::default, |checkpoint| checkpoint.applied.clone());
    let version = active_version(&RowsAt(rows.view()), config).map_err(|error| StartError::Rows(error.into()))?;
    if version > config.version_max {
        let index = state.last.map_or(LogIndex(0), |last| LogIndex(last.index));
        return Err(StartError::Stopped(unsupported_version(index, version, config.version_max)));
    }
    outdated::check_version(version)?;
    outdated::check_replay(log, recovered, state.last.map_or(0, |last| last.index + 1)).await?;
    let store = RunStore {
        locations,
        config: config.clone(),
        applied: Arc::new(Applied::new(state, config.flush, version)),
        log: log.clone(),
        latest_checkpoint: LatestCheckpoint::new(checkpoint, rows.pin()),
        rows,
        failure: FailureSignal::with_marker(marker),
        report: Arc::default(),
        stopping: tasks.stopping(),
        directories: Mutex::default(),
        checkpoint_lock: tokio::sync::Mutex::default(),
        compaction_lock: tokio::sync::Mutex::default(),
        flushed: tokio::sync::Notify::new(),
        cleanup_deferred: false.into(),
        transfers: Arc::default(),
    };
    Ok((Arc::new(store), device_reads))
}

/// Starts Raft, which applies the entries that are known to be committed.
async fn start_raft(
    store: &Arc<RunStore>,
    recovered: &Recovered,
    entropy: Arc<dyn Entropy>,
    tasks: &Tasks,
) -> Result<LeaderClient, StartError> {
    let RunStore { config, applied, log, latest_checkpoint, failure, .. } = &**store;
    let histories = HistoryComparer::new(applied.clone(), log.clone(), config.peers.clone(), failure.clone());
    let started = Raft::start(store, recovered, histories.clone(), &*entropy, tasks).await;
    let raft = started.map_err(|error| start_error(error, failure))?;
    if let Some(checkpoint) = latest_checkpoint.get().filter(|_| !recovered.report.read_only)
        && let Some(position) = outdated::purge_point(log, &checkpoint).await
    {
        tracing::info!(index = position.index, "purging the log entries that are older than the previous release");
        // If Raft has stopped, the node reports the cause, and the next start repeats the purge.
        if let Err(reason) = raft.purge(position).await {
            tracing::warn!(%reason, "cannot purge the operation log");
        }
    }
    Ok(LeaderClient { raft, histories, entropy, timeout: config.request_timeout })
}

/// Starts the tasks that write, compact, move and scrub the runs.
fn spawn_maintenance(node: &Inner, store: &Arc<RunStore>, files: Arc<dyn FileSystem>) {
    let Inner { raft, proposer, tasks, .. } = node;
    let compactor = Compactor::new(store.clone());
    let checkpointer =
        Checkpointer { store: store.clone(), raft: raft.clone(), proposer: proposer.clone(), frozen: None };
    let scrubber =
        Scrubber { store: store.clone(), files, device_reads: node.device_reads.clone(), raft: raft.clone() };
    tasks.spawn(checkpointer.run());
    tasks.spawn(compactor.run());
    tasks.spawn(relocation::run(store.clone()));
    tasks.spawn(scrubber.run());
}

fn open_rows(
    mut options: LsmOptions,
    checkpoint: Option<&CheckpointRecord>,
    config: &MetadataConfig,
) -> Result<LsmStore, StartError> {
    let set = match checkpoint {
        Some(checkpoint) => RunSet::decode(&checkpoint.run_set).map_err(|error| StartError::Rows(error.into()))?,
        None => RunSet::empty(),
    };
    if let Some(checkpoint) = checkpoint {
        assert_eq!(
            checkpoint.applied.last.map(|last| last.index),
            Some(set.index().0),
            "checkpoint and run set must be at the same index"
        );
    }
    // Raise the memtable limit to the flush threshold, so that backpressure does not begin before a flush is due.
    options.sizes.memtable_bytes = options.sizes.memtable_bytes.max(config.flush.memtable_bytes);
    let rows = LsmStore::open(options, &set, &config.run_locations().all());
    let rows = rows.map_err(|error| StartError::Rows(error.into()))?;
    rows.set_cache_directories(&config.run_cache_directories);
    Ok(rows)
}

fn start_error(error: RaftStartError, failure: &FailureSignal) -> StartError {
    if let Some(cause) = failure.cause() {
        return StartError::Stopped(cause);
    }
    match error {
        RaftStartError::Open(OpenError::Format(error)) => StartError::Format(error),
        RaftStartError::Open(OpenError::Read(error)) => StartError::Log(error.into()),
        RaftStartError::Raft(reason) => StartError::Raft(reason),
    }
}
