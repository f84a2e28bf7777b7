//! Batches concurrent proposals into log entries.
//!
//! ```text
//! propose --+                                        +--> outcomes
//! propose --+--> bounded queue --> one batch, one ---+--> outcomes      the next batch fills while one is in flight
//! propose --+                      entry             +--> outcomes
//! ```
//! A follower forwards its batches to the leader, which batches them again. A proposal that gets no response is resent
//! with the same request number, so it takes effect exactly once even if the leader changes.
//!
//! A single proposal is never delayed. The number of entries in flight is bounded ([`ENTRIES_IN_FLIGHT_MAX`]), so under
//! load proposals form a few large entries instead of many small ones. See also [`BatchBuilder::fill`].

pub mod batch;
pub mod encoded;
pub mod forward;
mod timestamps;

use std::sync::Arc;
use std::time::Duration;

use cairn_core::LogIndex;
use cairn_core::idle::IdleTracker;
use cairn_state_machine::{Operation, Outcome, Rejection, RequestId};
use minicbor::{Decode, Encode};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client::session::Session;
use crate::client::session::window::WindowFull;
use crate::error::{NoWriteQuorum, ProposeError};
use crate::leader::clock::confirm::Confirmation;
use crate::leader::{LeaderBackoff, LeaderClient, LeaderLocation};
use crate::node::Inner as Node;
use crate::raft::WriteError;
use crate::trail::TrailWriter;
use batch::{BatchBuilder, Versions};
use encoded::EncodedOperations;
use timestamps::Timestamper;

/// Maximum number of entries in flight. More would keep the device busy while the state machine runs, but would split the load
/// into smaller entries, each with a fixed cost. On a single voter, a limit of one had 1.5 times the throughput of two with 64
/// clients, and the same with 512. Dating an entry also requires that the previous one has been applied.
const ENTRIES_IN_FLIGHT_MAX: u32 = 1;

/// Maximum number of batches in flight to a remote leader. More than one, so that later proposals do not wait for an
/// extra round trip.
const FORWARDS_IN_FLIGHT_MAX: u32 = 4;

/// Capacity of the proposal queue: several sessions' worth at 1,024 requests each. Together with the proposal size
/// limit, it bounds memory use.
const QUEUE_MAX: usize = 4096;

/// Added to the timeout of a proposal if the disks may have to spin up, which takes up to 15 seconds.
const SPIN_UP_TIMEOUT: Duration = Duration::from_secs(20);

/// A disk is assumed to keep spinning for this long after a write.
const SPIN_DOWN_AFTER_MIN: Duration = Duration::from_secs(60);

pub type ProposalResult = Result<ProposalResponse, WriteError>;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ProposalResponse {
    /// The index of the log entry that carried the proposal.
    #[n(0)]
    pub index: LogIndex,
    /// One per operation. A repeated request returns its original outcomes.
    #[n(1)]
    pub outcomes: Vec<Outcome>,
}

#[derive(Debug)]
pub struct QueuedProposal {
    pub origin: Origin,
    pub operations: Arc<EncodedOperations>,
    pub reply: oneshot::Sender<ProposalResult>,
    queued: Instant,
}

impl QueuedProposal {
    pub fn new(origin: Origin, operations: Arc<EncodedOperations>, reply: oneshot::Sender<ProposalResult>) -> Self {
        Self { origin, operations, reply, queued: Instant::now() }
    }
}

#[derive(Debug)]
pub enum Origin {
    NoSession,
    Session(Arc<Session>, u64),
    /// Forwarded by a follower. It is never forwarded again: this node either proposes it or responds that it is not
    /// the leader.
    Peer(Option<RequestId>),
    /// An operator's confirmation of the clocks. It has no operations, and is not forwarded.
    Operator(Confirmation),
    /// Added by the leader to its own entry. No caller waits for it.
    Leader,
}

impl Origin {
    /// The request id, including the session's lowest outstanding request number.
    fn request(&self) -> Option<RequestId> {
        match self {
            Self::NoSession | Self::Operator(_) | Self::Leader => None,
            Self::Session(session, number) => Some(request_id(session, *number)),
            Self::Peer(request) => *request,
        }
    }
}

/// Submits proposals and waits for their outcomes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Proposer {
    queue: mpsc::Sender<QueuedProposal>,
    leader: LeaderClient,
    read_only: Option<Arc<NoWriteQuorum>>,
    idle: IdleTracker,
    trail: TrailWriter,
}

/// Releases a request number when dropped.
#[derive(Debug)]
struct RequestNumberGuard<'a> {
    session: &'a Arc<Session>,
    number: u64,
}

impl Drop for RequestNumberGuard<'_> {
    fn drop(&mut self) {
        self.session.window().end(self.number);
    }
}

impl Proposer {
    /// Returns a proposer and the queue to pass to [`run_batcher`].
    pub(crate) fn new(
        leader: LeaderClient,
        read_only: Option<Arc<NoWriteQuorum>>,
        idle: IdleTracker,
        trail: TrailWriter,
    ) -> (Self, Queue) {
        let (queue, waiting) = mpsc::channel(QUEUE_MAX);
        (Self { queue, leader, read_only, idle, trail }, Queue(waiting))
    }

    /// Every proposal of this node is encoded here, so none can lack its notes for the audit trail.
    fn encode(&self, operations: &[Operation]) -> Result<Arc<EncodedOperations>, ProposeError> {
        let mut encoded = EncodedOperations::encode(operations)?;
        encoded.authors = self.trail.add_notes(operations, encoded.authors);
        // The authors are not covered by the limit on the operations. The whole entry must still fit in one message.
        if encoded.bytes() > crate::wire::PAYLOAD_BYTES_MAX - encoded::PROPOSAL_BYTES_MAX / 4 {
            return Err(ProposeError::TooLarge { operations: operations.len(), bytes: encoded.bytes() });
        }
        Ok(Arc::new(encoded))
    }

    fn timeout(&self) -> Duration {
        let may_spin_up = self.idle.since_last_entry() >= SPIN_DOWN_AFTER_MIN;
        self.leader.timeout + if may_spin_up { SPIN_UP_TIMEOUT } else { Duration::ZERO }
    }

    /// Proposes idempotent operations, which need no session.
    pub async fn without_session(&self, operations: &[Operation]) -> Result<ProposalResponse, ProposeError> {
        let operations = self.encode(operations)?;
        self.propose_with_timeout(None, operations).await
    }

    /// On the leader, commits an entry that is dated with this confirmation.
    pub(crate) async fn confirm_clock(&self, confirmation: Confirmation) -> Result<(), ProposeError> {
        if let Some(read_only) = &self.read_only {
            return Err(ProposeError::ReadOnly((**read_only).clone()));
        }
        let operations = Arc::new(EncodedOperations::encode(&[])?);
        let (reply, response) = oneshot::channel();
        let waiting = QueuedProposal::new(Origin::Operator(confirmation), operations, reply);
        self.queue.try_send(waiting).map_err(|_| ProposeError::Overloaded)?;
        match tokio::time::timeout(self.timeout(), response).await {
            Ok(Ok(Ok(_))) => Ok(()),
            _ => Err(ProposeError::Unavailable("the leader has changed or has no quorum; run `cairn status`".into())),
        }
    }

    /// Proposes operations as a session request, which takes effect exactly once.
    pub(crate) async fn in_session(
        &self,
        session: &Arc<Session>,
        operations: &[Operation],
    ) -> Result<ProposalResponse, ProposeError> {
        let operations = self.encode(operations)?;
        self.propose_with_timeout(Some(session), operations).await
    }

    /// Proposes with a given request number, like a retry after a lost response.
    pub async fn as_request(
        &self,
        session: &Arc<Session>,
        number: u64,
        operations: &[Operation],
    ) -> Result<ProposalResponse, ProposeError> {
        let operations = self.encode(operations)?;
        let (reply, response) = oneshot::channel();
        let waiting = QueuedProposal::new(Origin::Session(session.clone(), number), operations, reply);
        self.queue.send(waiting).await.expect("the node is running");
        Ok(response.await.expect("the node is running").expect("the node is the leader"))
    }

    async fn propose_with_timeout(
        &self,
        session: Option<&Arc<Session>>,
        operations: Arc<EncodedOperations>,
    ) -> Result<ProposalResponse, ProposeError> {
        if let Some(read_only) = &self.read_only {
            return Err(ProposeError::ReadOnly((**read_only).clone()));
        }
        // Once the proposal is queued it may commit, so a timeout then means that the outcome is unknown.
        let mut submitted = false;
        let attempt = self.attempt(session, operations, &mut submitted);
        let timeout = self.timeout();
        match tokio::time::timeout(timeout, attempt).await {
            Ok(result) => result,
            Err(_) if submitted => {
                Err(ProposeError::Unavailable(format!("no quorum confirmed it within {timeout:?}; run `cairn status`")))
            }
            Err(_) => Err(ProposeError::Overloaded),
        }
    }

    async fn attempt(
        &self,
        session: Option<&Arc<Session>>,
        operations: Arc<EncodedOperations>,
        submitted: &mut bool,
    ) -> Result<ProposalResponse, ProposeError> {
        let number = match session {
            Some(session) => {
                let number = session.window().begin().await.map_err(|WindowFull| ProposeError::Overloaded)?;
                Some(RequestNumberGuard { session, number })
            }
            None => None,
        };
        let mut backoff = LeaderBackoff::new(&self.leader);
        loop {
            let origin = number
                .as_ref()
                .map_or(Origin::NoSession, |number| Origin::Session(number.session.clone(), number.number));
            let (reply, response) = oneshot::channel();
            let waiting = QueuedProposal::new(origin, operations.clone(), reply);
            // An earlier attempt may still commit, whatever happens to this one.
            let is_retry = std::mem::replace(submitted, true);
            match self.queue.try_send(waiting) {
                Ok(()) => {}
                Err(_) if is_retry => return Err(ProposeError::Unavailable("the leader has changed".into())),
                Err(TrySendError::Full(_)) => return Err(ProposeError::Overloaded),
                Err(TrySendError::Closed(_)) => return Err(ProposeError::Closed),
            }
            match response.await {
                // A retry that is rejected because the session has ended has an unknown outcome: the earlier attempt may have
                // been applied.
                Ok(Ok(response)) if is_retry && response.outcomes.iter().all(is_session_ended) => {
                    return Err(ProposeError::Unavailable("the session ended while the request was in flight".into()));
                }
                Ok(Ok(response)) => return Ok(response),
                // Retrying with the same number is safe even if the next leader commits the earlier attempt.
                Ok(Err(WriteError::NotLeader)) => {
                    if backoff.wait().await.is_none() {
                        return Err(ProposeError::Unavailable("the metadata node has stopped".into()));
                    }
                }
                Ok(Err(WriteError::Busy)) if !is_retry => return Err(ProposeError::Overloaded),
                Ok(Err(WriteError::UnsupportedVersion(required))) => {
                    return Err(ProposeError::UnsupportedVersion { required });
                }
                Ok(Err(WriteError::Busy)) => {
                    return Err(ProposeError::Unavailable("the leader is overloaded".into()));
                }
                Err(_) => return Err(ProposeError::Unavailable("the metadata node has stopped".into())),
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Queue(mpsc::Receiver<QueuedProposal>);

/// Waits until this leader has applied everything committed in earlier terms, and returns its term. Until then it
/// knows neither the last timestamp nor the state machine version.
async fn catch_up_as_leader(node: &Node) -> Option<u64> {
    let known = *node.raft.leadership().borrow();
    if known.leader != Some(node.raft.id()) {
        return None;
    }
    let index = node.raft.read_index().await.ok()?;
    node.applied.watch().wait_for(|applied| *applied >= index).await.ok()?;
    Some(known.term)
}

/// Batches proposals until shutdown, then closes the queue and waits for the entries in flight.
pub(crate) async fn run_batcher(Queue(mut queue): Queue, node: Arc<Node>) {
    let Node { leader, tasks, .. } = &*node;
    let mut timestamper = Timestamper::new(node.clone());
    let stopping = tasks.stopping();
    let writing = Arc::new(Semaphore::new(ENTRIES_IN_FLIGHT_MAX as usize));
    let forwarding = Arc::new(Semaphore::new(FORWARDS_IN_FLIGHT_MAX as usize));
    let mut caught_up_term = None;
    let mut left_over = None;
    let mut last_batch_len = 0;
    loop {
        let next = match left_over.take() {
            Some(waiting) => Some(waiting),
            None => tokio::select! {
                biased;
                next = queue.recv() => next,
                () = stopping.cancelled(), if !queue.is_closed() => {
                    queue.close();
                    continue;
                }
            },
        };
        let Some(first) = next else { break };
        let was_leader = leader.locate() == LeaderLocation::Local;
        let in_flight = if was_leader { &writing } else { &forwarding };
        // Leadership may change during this wait. The entry in flight then completes with an error.
        let Some(permit) = acquire_permit(in_flight, &stopping, leader.timeout).await else {
            tracing::warn!("shutting down with a log entry in flight; queued proposals are dropped");
            return;
        };
        let mut batch = BatchBuilder::default();
        batch.add(first);
        left_over = batch.fill(&mut queue, last_batch_len).await;
        last_batch_len = batch.count();
        match leader.locate() {
            // This node became the leader during the wait. The permit is only for forwarding, so a write with it could put a
            // second entry in flight.
            LeaderLocation::Local if !was_leader => batch.fail(&WriteError::NotLeader),
            LeaderLocation::Local => write_entry(&node, &mut timestamper, &mut caught_up_term, permit, batch).await,
            LeaderLocation::Remote { member, node } => {
                let Some((body, replies)) = batch.finish_for_forwarding(member) else { continue };
                let leader = leader.clone();
                tasks.spawn(async move {
                    forward::send(&leader, member, node, body, replies).await;
                    drop(permit);
                });
            }
            LeaderLocation::Unknown => batch.fail(&WriteError::NotLeader),
        }
    }
    // Limit the wait for the entry in flight, because without a quorum it does not complete until Raft stops.
    let all = writing.acquire_many(ENTRIES_IN_FLIGHT_MAX);
    if tokio::time::timeout(leader.timeout, all).await.is_err() {
        tracing::warn!("shutting down with a log entry in flight; its outcome is unknown");
    }
}

/// On the leader, dates a batch and writes it as one entry, or fails it. The permit is released when the entry completes.
/// `caught_up_term` is the last result of [`catch_up_as_leader`].
async fn write_entry(
    node: &Node,
    timestamper: &mut Timestamper,
    caught_up_term: &mut Option<u64>,
    permit: OwnedSemaphorePermit,
    mut batch: BatchBuilder,
) {
    let Node { leader, config, applied, tasks, .. } = node;
    if *caught_up_term != Some(leader.raft.leadership().borrow().term) {
        *caught_up_term = tokio::select! {
            biased;
            () = tasks.stopping.cancelled() => None,
            known = tokio::time::timeout(leader.timeout, catch_up_as_leader(node)) => known.ok().flatten(),
        };
        if caught_up_term.is_none() {
            batch.fail(&WriteError::NotLeader);
            return;
        }
        timestamper.begin_term();
    }
    if node.rows.backlog().is_full() {
        batch.refuse_client_writes();
    }
    let times = match timestamper.assign(&mut batch).await {
        Ok(times) => times,
        Err(error) => {
            tracing::warn!(%error, "cannot read the corrections of the time; refusing writes. Check the drives");
            batch.fail(&WriteError::Busy);
            return;
        }
    };
    // If the term changed while the clocks were read, another leader may have written entries with later dates.
    if *caught_up_term != Some(leader.raft.leadership().borrow().term) {
        batch.fail(&WriteError::NotLeader);
        return;
    }
    let versions = Versions { active: applied.version(), supported: config.version_max };
    let Some((entry, replies)) = batch.finish(versions, times) else { return };
    let done = move |result| {
        replies.send(result);
        drop(permit);
    };
    leader.raft.write(entry, Box::new(done)).await;
}

/// Acquires an in-flight permit. Returns `None` if none becomes free within `timeout` after shutdown starts. This
/// avoids a deadlock: without a quorum the entry in flight completes only when Raft stops, and Raft is stopped only
/// after this task ends.
async fn acquire_permit(
    in_flight: &Arc<Semaphore>,
    stopping: &CancellationToken,
    timeout: Duration,
) -> Option<OwnedSemaphorePermit> {
    let timed_out = async {
        stopping.cancelled().await;
        tokio::time::sleep(timeout).await;
    };
    tokio::select! {
        biased;
        permit = in_flight.clone().acquire_owned() => Some(permit.expect("the semaphore is never closed")),
        () = timed_out => None,
    }
}

pub(crate) fn is_session_ended(outcome: &Outcome) -> bool {
    *outcome == Outcome::Rejected(Rejection::SessionEnded)
}

fn request_id(session: &Session, number: u64) -> RequestId {
    RequestId { session: session.id(), number, lowest_pending: session.window().lowest_outstanding().min(number) }
}
