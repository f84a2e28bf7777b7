//! The only module that uses openraft. Its version is pinned, and none of its types are exposed outside this module.
//!
//! ```text
//! entry -> Raft::write -> openraft -> LogStore -> operation log -> acknowledged -> committed
//!                                                                                     |
//!                outcomes <- callback, in the applying task <- StateMachine <---------+
//!
//! incoming RPCs -> handlers -> openraft -> Network -> outgoing RPCs          (both encoded by `message`)
//! ```

mod commit_guard;
pub mod format;
mod handlers;
pub mod install;
pub mod log_store;
pub mod members;
mod membership;
pub mod message;
mod network;
pub mod pieces;
mod runtime;
mod snapshot;
pub(crate) mod snapshot_transfer;
pub mod sole_member;
mod state_machine;
pub mod type_config;
pub mod volatile;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_core::watch::{Receiver, channel};
use cairn_core::{Entropy, LogIndex, NodeId};
use cairn_oplog::{LogRecord, OpLog, OpLogError, Recovered};
use cairn_state_machine::Outcome;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResult;
use openraft::{Config, ReadPolicy, SnapshotPolicy};
use tokio::time::Instant;

pub use format::FormatError;
pub(crate) use format::{
    AppliedState, CheckpointRecord, ENTRY_HEADER_BYTES, MEMBERS_MAX, MembershipRecord, PURGE_POINTS_MAX, Position,
    PurgePoint, StoredEntry, StoredRecord, begin_entry, decode_entry,
};
pub(crate) use log_store::OpenError;
pub(crate) use members::ChangeFailure;
pub use members::{MemberChange, MemberStatus};
pub(crate) use snapshot::LatestCheckpoint;
pub(crate) use snapshot_transfer::Transfers;
pub(crate) use sole_member::SoleMember;

use crate::apply::Applier;
use crate::checkpoint::RunStore;
use crate::config::MetadataConfig;
use crate::divergence::HistoryComparer;
use crate::error::NodeFailure;
use crate::failure::FailureSignal;
use crate::tasks::Tasks;
use commit_guard::CommitGuard;
use log_store::{LogStore, WriteHooks};
use network::Network;
use runtime::Runtime;
use state_machine::StateMachine;
use type_config::{EncodedBatch, Reply, TypeConfig, Voter};

/// Timeout of one snapshot offer.
const INSTALL_TIMEOUT_MS: u64 = 20_000;

/// How long to wait for Raft to pick up the latest checkpoint before triggering it again.
const SNAPSHOT_TRIGGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Called once with the result of a write, in the applying task. If Raft stops, it is dropped without being called and
/// the outcome is unknown.
pub type WriteCallback = Box<dyn FnOnce(Result<(LogIndex, Vec<Vec<Outcome>>), WriteError>) + Send>;

/// Why a write has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// This voter is not the leader. A request can safely be retried with the same number.
    #[error("this member is not the leader")]
    NotLeader,
    /// Not accepted: the leader's queue is full.
    #[error("the leader is overloaded")]
    Busy,
    /// Not accepted: the upgrade to this state machine version is not finalized.
    #[error("state machine version {0} is not in use yet")]
    UnsupportedVersion(u8),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// Retry when there is a leader.
    #[error("this member is not the leader")]
    NotLeader,
    /// A quorum did not respond in time.
    #[error("{0}")]
    Unavailable(String),
    /// Raft has stopped. Do not retry.
    #[error("raft has stopped")]
    Stopped,
}

/// The leader and the size of the group, as far as this member knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) leader: Option<u64>,
    pub(crate) node: Option<NodeId>,
    pub(crate) term: u64,
    pub(crate) voters: usize,
    /// Number of voters and learners.
    pub(crate) members: usize,
}

/// This member's handle to the Raft group. Cheap to clone.
#[derive(Clone)]
pub struct Raft {
    voter: Voter,
    id: u64,
    raft: openraft::Raft<TypeConfig, StateMachine>,
    leadership: Receiver<Leadership>,
    sole_member: SoleMember,
    guard: Arc<CommitGuard>,
    /// When a message from the leader was last accepted.
    last_leader_contact: Arc<Mutex<Option<Instant>>>,
    /// Each membership change holds this lock shared while it runs, so that it is not mistaken for an interrupted change.
    running_changes: Arc<tokio::sync::RwLock<()>>,
}

cairn_core::opaque_debug!(Raft, id);

#[derive(Debug, thiserror::Error)]
pub(crate) enum RaftStartError {
    /// The Raft state in the log cannot be loaded.
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("{0}")]
    Raft(String),
}

/// The checkpoint's state, limited to the entries whose positions in it are certain to be those in the log. A cluster member's checkpoint
/// may come from a snapshot, but the past of its log has only entries that the member has applied itself.
fn known_positions(state: AppliedState, config: &MetadataConfig, recovered: &Recovered) -> Option<AppliedState> {
    if config.is_log_committed {
        return Some(state);
    }
    let last = state.position_of(recovered.past_end? - 1)?;
    Some(AppliedState { last: Some(last), ..state })
}

impl Raft {
    /// Starts Raft from the recovered log. Entries known to be committed are applied before this returns, and the rest
    /// once there is a leader.
    pub(crate) async fn start(
        store: &Arc<RunStore>,
        recovered: &Recovered,
        histories: Arc<HistoryComparer>,
        entropy: &dyn Entropy,
        tasks: &Tasks,
    ) -> Result<Self, RaftStartError> {
        let RunStore { config, rows, applied, log, failure, transfers, .. } = &**store;
        let applier = Applier::new(rows.clone(), applied.clone(), config.clone());
        let (sole_member, speculator) = (SoleMember::default(), applier.speculator().clone());
        let guard = CommitGuard::new(applied.clone(), failure.clone());
        let hooks = WriteHooks {
            guard: guard.clone(),
            sole_member: sole_member.clone(),
            speculator: speculator.clone(),
            reserves: config.reserves.clone(),
            rows: rows.clone(),
        };
        // With a read-only log, this voter's vote and entries are kept only in memory.
        let read_only = recovered.report.read_only;
        // During the start, the log store takes the positions of old entries from the checkpoint instead of reading the entries. It
        // gets only a weak reference, so this ends when the function returns.
        let checkpointed = known_positions(applied.state(), config, recovered).map(Arc::new);
        let during_start = checkpointed.as_ref().map(Arc::downgrade).unwrap_or_default();
        let log_store =
            LogStore::open(log.clone(), recovered, failure.clone(), tasks.clone(), read_only, hooks, during_start)
                .await?;
        log_store.choose_replay_end(config, applied.index()).await?;
        let state_machine = StateMachine { applier, store: store.clone() };
        let raft_config = raft_config(config).map_err(|error| RaftStartError::Raft(error.to_string()))?;
        // Every task that openraft spawns derives its randomness from this seed.
        let seed = entropy.next_u64();
        let (transfers, applied, log) = (transfers.clone(), applied.clone(), log.clone());
        let network = Network { id: config.voter, node: config.node, histories, transfers, applied, log };
        let start = openraft::Raft::new(config.voter, Arc::new(raft_config), network, log_store, state_machine);
        let start = Runtime::seeded(seed, start);
        let raft = Box::pin(start).await.map_err(|error| RaftStartError::Raft(error.to_string()))?;
        let leadership = watch_leadership(&raft, config, failure.clone(), tasks);
        let started = Self {
            voter: Voter { node: config.node },
            id: config.voter,
            raft,
            leadership,
            sole_member,
            guard,
            last_leader_contact: Arc::default(),
            running_changes: Arc::default(),
        };
        if config.halted.is_none() {
            started.elect_if_sole_voter().await.map_err(RaftStartError::Raft)?;
        }
        tasks.spawn(speculator.run(started.sole_member.clone(), tasks.stopping()));
        Ok(started)
    }

    /// A sole voter starts an election immediately instead of waiting for the election timeout.
    async fn elect_if_sole_voter(&self) -> Result<(), String> {
        let voters = |state: &openraft::RaftState<TypeConfig>| -> Vec<u64> {
            state.membership_state.effective().voter_ids().collect()
        };
        let voters = self.raft.with_raft_state(voters).await.map_err(|error| error.to_string())?;
        if voters == [self.id] {
            self.raft.trigger().elect(false).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// The voters according to the last membership in the log: none, one set, or two during a change.
    pub(crate) async fn voter_sets(&self) -> Result<Vec<Vec<u64>>, String> {
        let sets = |state: &openraft::RaftState<TypeConfig>| -> Vec<Vec<u64>> {
            let sets = state.membership_state.effective().membership().get_joint_config().iter();
            sets.filter(|set| !set.is_empty()).map(|set| set.iter().copied().collect()).collect()
        };
        self.raft.with_raft_state(sets).await.map_err(|error| error.to_string())
    }

    /// Whether the log has ever held a membership.
    pub(crate) async fn is_initialized(&self) -> Result<bool, String> {
        self.raft.is_initialized().await.map_err(|error| error.to_string())
    }

    /// Writes the initial membership, with this member as the only voter. Idempotent.
    pub(crate) async fn initialize(&self) -> Result<(), String> {
        match self.raft.initialize(BTreeMap::from([(self.id, self.voter)])).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(error.to_string()),
        }
        self.elect_if_sole_voter().await
    }

    /// Proposes an entry and calls `done` with the result.
    pub async fn write(&self, entry: Bytes, done: WriteCallback) {
        let reply = Reply(Box::new(move |result: ClientWriteResult<TypeConfig>| {
            done(match result {
                Ok(response) => Ok((LogIndex(response.log_id.index), response.data.0)),
                // A discarded entry may or may not have been committed by another leader. That does not matter, because
                // retries are deduplicated.
                Err(ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_)) => {
                    Err(WriteError::NotLeader)
                }
                Err(error) => {
                    tracing::error!(%error, "unexpected membership error for a batch entry");
                    Err(WriteError::NotLeader)
                }
            });
        }));
        if let Err(error) = self.raft.client_write_ff(EncodedBatch(entry), Some(reply)).await {
            // The callback was dropped with the message, so the callers see an unknown outcome.
            tracing::debug!(%error, "cannot propose an entry: raft has stopped");
        }
    }

    /// Raft's ReadIndex: returns an index that covers every write acknowledged before this call. It may not be applied
    /// yet.
    pub(crate) async fn read_index(&self) -> Result<LogIndex, ReadIndexError> {
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Ok(LogIndex(linearizer.read_log_id().index())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => Err(ReadIndexError::NotLeader),
            Err(RaftError::Fatal(_)) => Err(ReadIndexError::Stopped),
            Err(error) => Err(ReadIndexError::Unavailable(error.to_string())),
        }
    }

    /// Whether this is proven to be the only member, so that local reads are linearizable.
    pub(crate) fn is_sole_member(&self) -> bool {
        self.sole_member.is_proven()
    }

    /// Runs `catch_up`, which must obtain a read index and wait until it is applied. If this turns out to be the only
    /// member, [`Self::is_sole_member`] is true from then on.
    pub(crate) async fn read_barrier<T>(&self, catch_up: impl Future<Output = Option<T>>) -> Option<T> {
        let generation = self.sole_member.generation();
        let reached = catch_up.await?;
        let id = self.id;
        if self.is_leader() && self.leadership.borrow().members == 1 {
            let only = self.raft.with_raft_state(move |state| {
                let members = state.membership_state.effective();
                members.voter_ids().eq([id]) && members.nodes().count() == 1
            });
            if only.await.unwrap_or(false) {
                self.sole_member.prove(generation);
            }
        }
        Some(reached)
    }

    pub(crate) fn leadership(&self) -> Receiver<Leadership> {
        self.leadership.clone()
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Whether this member believes that it is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.leadership.borrow().leader == Some(self.id)
    }

    /// Makes Raft adopt the latest checkpoint as its snapshot, then purges the log up to a position.
    pub(crate) async fn purge(&self, up_to: Position) -> Result<(), String> {
        let trigger = self.raft.trigger();
        let mut snapshot = self.raft.watch_snapshot_progress();
        let enough = Some(type_config::LogId::from(up_to));
        loop {
            trigger.snapshot().await.map_err(|error| error.to_string())?;
            // Trigger again after a timeout, because Raft ignores the trigger while it is still building an older snapshot.
            if let Ok(built) = tokio::time::timeout(SNAPSHOT_TRIGGER_TIMEOUT, snapshot.wait_until_ge(&enough)).await {
                built.map_err(|error| error.to_string())?;
                break;
            }
        }
        trigger.purge_log(up_to.index).await.map_err(|error| error.to_string())
    }

    pub(crate) fn last_index(&self) -> Option<u64> {
        self.raft.data_metrics().borrow_watched().last_log.map(|id| id.index)
    }

    pub(crate) fn purged_index(&self) -> Option<u64> {
        self.raft.data_metrics().borrow_watched().purged.map(|id| id.index)
    }

    /// Logs the commit position, which otherwise waits for the next append. Call it after [`Self::shutdown`].
    pub(crate) async fn save_committed(&self, log: &OpLog) -> Result<(), OpLogError> {
        let bounds = *self.guard.bounds();
        let Some(last) = bounds.committed.min(bounds.last) else { return Ok(()) };
        log.append(vec![LogRecord::Committed { payload: format::StoredPosition { last }.to_bytes() }])?.await
    }

    /// Stops Raft. Records that it has already queued are still written.
    pub async fn shutdown(&self) -> Result<(), String> {
        self.raft.shutdown().await.map_err(|error| error.to_string())
    }
}

fn raft_config(config: &MetadataConfig) -> Result<Config, openraft::ConfigError> {
    let timers = config.timers;
    Config {
        cluster_name: "cairn".into(),
        heartbeat_interval: timers.heartbeat_ms,
        election_timeout_min: timers.election_ms_min,
        election_timeout_max: timers.election_ms_max,
        // The checkpointer decides when to flush and how much of the log to retain.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_elect: config.halted.is_none(),
        enable_pre_vote: Some(true),
        // Resend entries that a member has acknowledged and then lost. A member that notices such a loss rejoins under a new id,
        // but a disk can also lose its last writes unnoticed. Refusing to resend would not stop that member from voting, and
        // would only leave it behind until the next election.
        allow_log_reversion: Some(true),
        // The timeout applies to each offer of a snapshot, not to the whole transfer: a member that is still fetching runs
        // responds at once.
        install_snapshot_timeout: INSTALL_TIMEOUT_MS,
        // A restarted leader must be elected again: only a new leader's first committed entry establishes what was
        // committed before.
        enable_leader_restore: Some(false),
        ..Config::default()
    }
    .validate()
}

/// Publishes leadership changes, and fails the node if Raft stops unexpectedly.
fn watch_leadership(
    raft: &openraft::Raft<TypeConfig, StateMachine>,
    config: &MetadataConfig,
    failure: FailureSignal,
    tasks: &Tasks,
) -> Receiver<Leadership> {
    let (sender, receiver) = channel(Leadership::default());
    let mut metrics = raft.server_metrics();
    let all_metrics = raft.metrics();
    let standalone = config.idle.is_enabled().then(|| raft.clone());
    let stopping = tasks.stopping();
    tasks.spawn(async move {
        loop {
            let now = {
                let metrics = metrics.borrow_and_update();
                let leader = metrics.current_leader;
                let member = leader.and_then(|id| metrics.membership_config.get_node(&id));
                let voters = metrics.membership_config.voter_ids().count();
                let term = metrics.vote.leader_id.term;
                let members = metrics.membership_config.nodes().count();
                Leadership { leader, node: member.map(|voter| voter.node), term, voters, members }
            };
            // Stop openraft's heartbeat timer while a standalone server leads alone, so that it can idle.
            if let Some(raft) = &standalone {
                raft.runtime_config().tick(now.leader.is_none() || now.members > 1);
            }
            sender.send_if_modified(|known| {
                let changed = *known != now;
                *known = now;
                changed
            });
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                changed = metrics.changed() => if changed.is_err() {
                    let cause = match &all_metrics.borrow_watched().running_state {
                        Ok(()) => "its task exited unexpectedly".to_owned(),
                        Err(fatal) => format!("its task exited unexpectedly: {fatal}"),
                    };
                    failure.fail(NodeFailure::Raft(cause));
                    return;
                },
            }
        }
    });
    receiver
}
