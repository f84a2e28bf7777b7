//! A running metadata node: connects Raft, the operation log and the LSM store, and starts their background tasks.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::follow::{self, follow};
use cairn_core::{Clock, Entropy, LogIndex, SessionId, WallTime};
use cairn_lsm::{Rows, RowsOptions, RunSet};
use cairn_oplog::{OpLog, Recovered};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{Operation, Outcome, Refusal, Row};
use futures::future::BoxFuture;

use crate::applied::Applied;
use crate::applier::{Applier, entries_of, too_new};
use crate::calendar::Calendar;
use crate::client::Client;
use crate::config::{NodeConfig, RunPlaces, Standing};
use crate::error::{ChangeError, Covered, NodeFailure, ProposeError, StartError};
use crate::failure::Failure;
use crate::housekeeping::{keep_house, sweep_until_done};
use crate::leader::LeaderWay;
use crate::peers::{PeerCall, PeerError};
use crate::propose::{Gatherer, Proposer, gather};
use crate::raft::{AppliedState, Installer, Kept, Mark, NewestMark, OpenError, Parts, Raft, RaftStartError};
use crate::receiving::{Receiver, answer_offer, answer_piece};
use crate::runs::{Compactor, Keeper, KeeperReport, RunStore};
use crate::scrubbing::Scrubber;
use crate::status::MetadataStatus;
use crate::suspicion::Suspicion;
use crate::tasks::Tasks;
use crate::view::RowsAt;
use crate::witnesses::{self, ask_members};

/// A running voter or learner. Cheap to clone; close it only once.
#[derive(Debug, Clone)]
pub struct MetadataNode {
    pub(crate) inner: Arc<Inner>,
}

/// State shared by a node and its clients.
#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) raft: Raft,
    pub(crate) leader: LeaderWay,
    pub(crate) rows: Rows,
    pub(crate) applied: Arc<Applied>,
    pub(crate) proposer: Proposer,
    pub(crate) receiver: Receiver,
    pub(crate) failure: Failure,
    pub(crate) tasks: Tasks,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) calendar: Arc<Mutex<Calendar>>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) log: OpLog,
    newest: NewestMark,
    keeper: Arc<KeeperReport>,
    pub(crate) run_places: follow::Sender<RunPlaces>,
    /// Every session that this process has started, including ended ones. Grows by 8 bytes per session.
    own_sessions: Mutex<BTreeSet<SessionId>>,
    /// Members whose state hash differs from ours. Updated only while this node is the leader.
    pub(crate) astray: Mutex<BTreeSet<u64>>,
    swept: follow::Receiver<bool>,
    /// Set if the node is read-only.
    pub(crate) covered: Option<Arc<Covered>>,
}

impl Inner {
    /// Records that a session belongs to this process, so that the startup sweep skips it. Call this before registering
    /// it.
    pub(crate) fn own_session(&self, id: SessionId) {
        self.own_sessions.lock().unwrap_or_else(PoisonError::into_inner).insert(id);
    }

    /// Waits until `index` is applied locally. Returns false if the node fails or the request timeout passes first.
    pub(crate) async fn has_applied(&self, index: LogIndex) -> bool {
        let mut applied = self.applied.watch();
        tokio::select! {
            biased;
            applied = applied.wait_for(|applied| *applied >= index) => applied.is_ok(),
            _ = self.failure.happened() => false,
            () = tokio::time::sleep(self.config.deadline) => false,
        }
    }

    pub(crate) fn own_sessions(&self) -> BTreeSet<SessionId> {
        self.own_sessions.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl MetadataNode {
    /// Starts a node: opens the runs of the latest checkpoint, replays the log as far as it is known to be committed,
    /// and starts Raft. Must be called inside a tokio runtime; then wait for [`Self::ready`]. The log must accept
    /// entries slightly larger than 1 MiB, which it does with 4 MiB segments.
    pub fn start(
        config: NodeConfig,
        log: OpLog,
        recovered: Recovered,
        rows: RowsOptions,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::begin(config, log, recovered, rows, clock, entropy))
    }

    async fn begin(
        config: NodeConfig,
        log: OpLog,
        recovered: Recovered,
        rows: RowsOptions,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, StartError> {
        config.check();
        let covered = recovered.report.read_only.then(|| {
            let copies = recovered.report.epoch.quorum.copies_len();
            Arc::new(Covered { copies, missing: recovered.report.missing.clone() })
        });
        if covered.is_some() && !config.serve_covered {
            return Err(StartError::ReadOnly { missing: recovered.report.missing });
        }
        let empty = recovered.vote.is_none() && recovered.last_index.is_none() && recovered.mark.is_none();
        if config.standing == Standing::Member && empty {
            return Err(StartError::Forgotten { member: config.voter });
        }
        let config = Arc::new(config);
        let mark = recovered.mark.as_ref().map(|payload| Mark::from_bytes(payload)).transpose()?;
        let suspicion = Suspicion::new(rows.files.clone(), config.run_directories.clone());
        let rows = open_rows(rows, mark.as_ref(), &config)?;
        if suspicion.is_there() {
            // The previous process hit unreadable rows. Find the damage now, not while applying an entry.
            let all = rows.clone();
            let read = config.work.run(move || all.read_whole()).await;
            read.map_err(|error| StartError::Rows(error.into()))?;
            suspicion.lift();
        }
        let state = mark.as_ref().map_or_else(AppliedState::default, |mark| mark.applied.clone());
        let entries = entries_of(&RowsAt(rows.view()), &config).map_err(|error| StartError::Rows(error.into()))?;
        if entries > config.function {
            let index = state.last.map_or(LogIndex(0), |last| LogIndex(last.index));
            return Err(StartError::Stopped(too_new(index, entries, config.function)));
        }
        let applied = Arc::new(Applied::new(state, config.cut, entries));
        let (failure, tasks, newest) = (Failure::noting(suspicion), Tasks::new(), NewestMark::new(mark));
        let turn = Arc::new(tokio::sync::Mutex::new(()));
        let compacting = Arc::new(tokio::sync::Mutex::new(()));
        let (run_places, places) = follow(config.run_places());
        let installer = Installer {
            places: run_places.subscribe(),
            config: config.clone(),
            rows: rows.clone(),
            applied: applied.clone(),
            log: log.clone(),
            newest: newest.clone(),
            compacting: compacting.clone(),
            turn: turn.clone(),
        };
        let parts = Parts {
            config: &config,
            log: log.clone(),
            recovered: &recovered,
            applier: Applier::new(rows.clone(), applied.clone(), config.clone()),
            newest: newest.clone(),
            installer,
            failure: failure.clone(),
            entropy: &*entropy,
            tasks: &tasks,
            forgetful: covered.is_some(),
        };
        let raft = Raft::start(parts).await.map_err(|error| start_error(error, &failure))?;
        let leader = LeaderWay {
            raft: raft.clone(),
            peers: config.peers.clone(),
            entropy: entropy.clone(),
            deadline: config.deadline,
        };
        let (proposer, queue) = Proposer::new(leader.clone(), covered.clone());
        let stopping = tasks.stopping();
        let calendar = Arc::new(Mutex::new(Calendar::default()));
        let gatherer = Gatherer {
            way: leader.clone(),
            config: config.clone(),
            applied: applied.clone(),
            clock: clock.clone(),
            calendar: calendar.clone(),
            tasks: tasks.clone(),
        };
        tasks.spawn(gather(queue, gatherer));
        let store = Arc::new(RunStore {
            places: run_places.subscribe(),
            config: config.clone(),
            rows: rows.clone(),
            applied: applied.clone(),
            log: log.clone(),
            newest: newest.clone(),
            failure: failure.clone(),
            report: Arc::default(),
            stopping,
            directories: Mutex::default(),
            turn,
            flushed: tokio::sync::Notify::new(),
        });
        let report = store.report.clone();
        let compactor = Compactor::new(store.clone(), places, compacting);
        let keeper = Keeper { store, raft: raft.clone(), proposer: proposer.clone(), frozen: None };
        let scrubber = Scrubber {
            config: config.clone(),
            rows: rows.clone(),
            raft: raft.clone(),
            failure: failure.clone(),
            report: report.clone(),
            places: run_places.subscribe(),
            stopping: tasks.stopping(),
        };
        // A read-only node does no maintenance and leaves old sessions alone.
        let (swept_sender, swept) = follow(covered.is_some());
        if covered.is_none() {
            tasks.spawn(keeper.run());
            tasks.spawn(compactor.run());
            tasks.spawn(scrubber.run());
        }
        let monitored = config.reserves.clone().map(|reserves| (reserves, run_places.subscribe()));
        let inner = Arc::new(Inner {
            config,
            raft,
            leader,
            rows,
            applied,
            proposer,
            receiver: Receiver::default(),
            failure,
            tasks: tasks.clone(),
            clock,
            calendar,
            entropy,
            log,
            newest,
            keeper: report,
            run_places,
            own_sessions: Mutex::default(),
            astray: Mutex::default(),
            swept,
            covered,
        });
        if inner.covered.is_none() {
            tasks.spawn(sweep_until_done(inner.clone(), swept_sender));
            tasks.spawn(keep_house(inner.clone()));
            tasks.spawn(ask_members(inner.clone()));
            if let Some((reserves, places)) = monitored {
                tasks.spawn(crate::space::monitor(inner.clone(), reserves, places));
            }
        }
        Ok(Self { inner })
    }

    /// Bootstraps a cluster with this node as its only voter by writing the initial membership and the first operation.
    /// Idempotent for the same cluster, so an interrupted bootstrap can be repeated.
    pub fn form(&self, form: Operation) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let Operation::Form { cluster, voter, .. } = &form else {
                panic!("bootstrap requires a Form operation, got {form:?}");
            };
            let (cluster, voter) = (*cluster, *voter);
            assert_eq!(voter, self.inner.config.voter, "the first voter must be this member");
            self.inner.raft.initialize().await.map_err(ProposeError::Unavailable)?;
            let answer = self.inner.proposer.without_session(&[form]).await?;
            match answer.outcomes.as_slice() {
                [Outcome::Done] => Ok(()),
                [Outcome::Refused(Refusal::AlreadyFormed)] => {
                    let row = ClusterRow::get(&RowsAt(self.inner.rows.view()), &());
                    match row.map_err(|error| ProposeError::Unavailable(error.to_string()))? {
                        Some(row) if row.id == cluster => Ok(()),
                        _ => Err(ProposeError::Refused(Refusal::AlreadyFormed)),
                    }
                }
                [Outcome::Refused(refusal)] => Err(ProposeError::Refused(refusal.clone())),
                other => panic!("unexpected outcome of Form: {other:?}"),
            }
        })
    }

    /// Waits until there is a leader, all committed entries are applied, and the sessions of this node's previous
    /// process are ended. Fails with [`StartError::NotInitialized`] if the bootstrap is missing or incomplete. Waits
    /// indefinitely without a quorum, or if this is a new member that receives no log.
    pub fn ready(&self) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(async move {
            let inner = &self.inner;
            let ready = async {
                let waits = inner.config.standing == Standing::Newcomer;
                if !waits && !inner.raft.is_initialized().await.map_err(StartError::Raft)? {
                    return Err(StartError::NotFormed);
                }
                let index = inner.leader.until_read_index().await.ok_or_else(ended)?;
                inner.applied.watch().wait_for(|applied| *applied >= index).await.map_err(|_| ended())?;
                inner.swept.clone().wait_for(|swept| *swept).await.map_err(|_| ended())?;
                // The bootstrap may have been interrupted between the initial membership and the first operation.
                let formed = ClusterRow::get(&RowsAt(inner.rows.view()), &());
                let formed = formed.map_err(|error| StartError::Rows(error.into()))?;
                formed.map(|_| ()).ok_or(StartError::NotFormed)
            };
            tokio::select! {
                biased;
                failure = inner.failure.happened() => Err(failure.into()),
                // Prefer the node's failure, which is the root cause.
                ready = ready => ready.map_err(|error| inner.failure.cause().map_or(error, StartError::Stopped)),
            }
        })
    }

    /// Starts a session, which is renewed in the background while the client exists.
    pub fn client(&self, kind: SessionKind) -> BoxFuture<'_, Result<Client, ProposeError>> {
        Box::pin(async move { Client::begin(self.inner.clone(), kind).await })
    }

    /// Returns the reason if this node is read-only, which lasts until it restarts with more drives.
    pub fn covered(&self) -> Option<&Covered> {
        self.inner.covered.as_deref()
    }

    /// Changes where runs are stored. Existing runs are copied in the background.
    pub fn set_run_places(&self, places: RunPlaces) {
        assert!(
            places.copies > 0 && places.copies <= places.directories.len(),
            "each copy of a run needs its own directory"
        );
        self.inner.run_places.change(|now| std::mem::replace(now, places.clone()) != places);
    }

    /// The rows that this node has applied, however old they are. Needs neither a session nor a quorum, and does not hold back
    /// garbage collection: for diagnostics only.
    pub fn local_rows(&self) -> impl cairn_state_machine::RowSource + use<> {
        RowsAt(self.inner.rows.view())
    }

    /// The node's current status.
    pub fn status(&self) -> MetadataStatus {
        let inner = &self.inner;
        let leadership = *inner.raft.leadership().borrow();
        let state = inner.applied.state();
        let index = |index: Option<u64>| LogIndex(index.unwrap_or(0));
        let astray = match leadership.leader == Some(inner.config.voter) {
            true => inner.astray.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            false => BTreeSet::new(),
        };
        let maintenance = inner.keeper.failures().clone();
        MetadataStatus {
            voter: inner.config.voter,
            leader: leadership.leader,
            term: leadership.term,
            last_index: index(inner.raft.last_index()),
            applied_index: index(state.last.map(|last| last.index)),
            run_index: index(inner.newest.get().and_then(|mark| mark.applied.last).map(|last| last.index)),
            purged_index: index(inner.raft.purged_index()),
            rows: inner.rows.stats(),
            log: inner.log.stats(),
            members: inner.raft.members(),
            heard: inner.raft.heard(),
            leader_heard: inner.raft.leader_heard(),
            function: inner.applied.function(),
            unsure: Duration::from_millis(state.time.0.saturating_sub(state.sure_time().0)),
            effects_hash: state.effects_hash,
            astray,
            run_error: inner.keeper.last_error(),
            maintenance,
            failure: inner.failure.cause(),
        }
    }

    /// Handles an RPC from another node. Requests and responses are limited to
    /// [`BODY_BYTES_MAX`](crate::BODY_BYTES_MAX). Malformed or misaddressed requests are rejected. A call can take as
    /// long as the request timeout, so handle calls concurrently.
    pub fn answer(&self, call: PeerCall, body: Bytes) -> BoxFuture<'_, Result<Bytes, PeerError>> {
        Box::pin(async move {
            let inner = &self.inner;
            if let Some(cause) = inner.failure.cause() {
                return Err(PeerError::Refused(cause.to_string()));
            }
            match call {
                PeerCall::Append | PeerCall::Heartbeat => inner.raft.answer_append(&body).await,
                PeerCall::Vote => inner.raft.answer_vote(&body, false).await,
                PeerCall::PreVote => inner.raft.answer_vote(&body, true).await,
                PeerCall::Transfer => inner.raft.answer_transfer(&body).await,
                PeerCall::Propose => inner.proposer.answer(&body).await,
                PeerCall::ReadIndex => inner.leader.answer_read_index(&body).await,
                PeerCall::Members => inner.leader.answer_change(&body).await,
                PeerCall::Install => answer_offer(inner, &body).await,
                PeerCall::Run => answer_piece(inner, &body).await,
                PeerCall::About => witnesses::answer(inner, &body),
            }
        })
    }

    /// Starts a leadership transfer if this node is the leader. The target starts an election; check the status for the
    /// result.
    pub fn transfer_lead(&self, to: u64) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move { self.inner.raft.transfer(to).await.map_err(ChangeError::Unavailable) })
    }

    /// Transfers leadership and waits until the target is the leader. Fails if this node is not the leader or the
    /// target is not a voter.
    pub async fn hand_lead(&self, to: u64, patience: Duration) -> Result<(), ChangeError> {
        let raft = &self.inner.raft;
        if !raft.leads() {
            return Err(ChangeError::Refused("this member is not the leader".into()));
        }
        if !raft.members().iter().any(|status| status.member == to && status.votes) {
            return Err(ChangeError::Refused(format!("member {to} is not a voter")));
        }
        if to == raft.id() {
            return Ok(());
        }
        self.transfer_lead(to).await?;
        let mut leadership = raft.leadership();
        match tokio::time::timeout(patience, leadership.wait_for(|known| known.leader == Some(to))).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ChangeError::Unavailable("the metadata node has stopped".into())),
            Err(_) => {
                Err(ChangeError::Unavailable(format!("member {to} did not become the leader within {patience:?}")))
            }
        }
    }

    /// Accepts this machine's clock as correct, at an operator's request, so that object locks expire by it. Allowed
    /// only on a sole voter; with several voters a majority of their clocks confirms the time.
    pub fn believe_clock(&self) -> Result<WallTime, ChangeError> {
        let inner = &self.inner;
        if !inner.raft.leads() {
            return Err(ChangeError::Refused("this member is not the leader".into()));
        }
        if inner.raft.members().iter().filter(|member| member.votes).count() > 1 {
            return Err(ChangeError::Refused(
                "the cluster has several voters, so a majority of their clocks confirms the time".into(),
            ));
        }
        let wall = inner.clock.wall();
        inner.calendar.lock().unwrap_or_else(PoisonError::into_inner).agree(wall, inner.clock.elapsed());
        Ok(wall)
    }

    /// Waits until the node fails. The process should then exit and be restarted.
    pub fn failed(&self) -> BoxFuture<'_, NodeFailure> {
        Box::pin(async move { self.inner.failure.happened().await })
    }

    /// Stops accepting proposals, waits for those in flight, and closes the log cleanly. Close the clients first;
    /// sessions left open are ended at the next startup.
    pub fn close(self) -> BoxFuture<'static, Result<(), NodeFailure>> {
        Box::pin(async move {
            let inner = &self.inner;
            inner.tasks.stop().await;
            let raft = inner.raft.shutdown().await.map_err(NodeFailure::Raft);
            let log = inner.log.close().await.map_err(|error| NodeFailure::Log(error.to_string()));
            // The first failure is the root cause of any others.
            inner.failure.cause().map_or(Ok(()), Err)?;
            raft.and(log)
        })
    }
}

fn ended() -> StartError {
    StartError::Raft("stopped unexpectedly".into())
}

fn open_rows(options: RowsOptions, mark: Option<&Mark>, config: &NodeConfig) -> Result<Rows, StartError> {
    let set = match mark {
        Some(mark) => RunSet::decode(&mark.run_set).map_err(|error| StartError::Rows(error.into()))?,
        None => RunSet::empty(),
    };
    if let Some(mark) = mark {
        assert_eq!(
            mark.applied.last.map(|last| last.index),
            Some(set.index().0),
            "checkpoint and run set must be at the same index"
        );
    }
    Rows::open(options, &set, &config.run_directories).map_err(|error| StartError::Rows(error.into()))
}

fn start_error(error: RaftStartError, failure: &Failure) -> StartError {
    if let Some(cause) = failure.cause() {
        return StartError::Stopped(cause);
    }
    match error {
        RaftStartError::Open(OpenError::Format(error)) => StartError::Format(error),
        RaftStartError::Open(OpenError::Read(error)) => StartError::Log(error.into()),
        RaftStartError::Raft(reason) => StartError::Raft(reason),
    }
}
