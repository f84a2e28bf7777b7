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

mod encoded;
mod forward;
mod gathering;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::{Clock, LogIndex};
use cairn_state_machine::{Operation, Outcome, Refusal, RequestId};
use minicbor::{Decode, Encode};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::applied::Applied;
use crate::calendar::Calendar;
use crate::config::NodeConfig;
use crate::error::{Covered, ProposeError};
use crate::leader::{Lead, LeaderWay, Pause};
use crate::peers::PeerError;
use crate::raft::WriteError;
use crate::session::Session;
use crate::session::window::Crowded;
use crate::tasks::Tasks;
use encoded::EncodedOperations;
use gathering::{Gathering, Versions};

/// Maximum number of entries in flight. More would keep the device busy while the state machine runs, but would split
/// the load into smaller entries, each with a fixed cost. Measured on a single voter, one entry commits 1.5 times as
/// much as two with 64 clients, and the same with 512.
const ENTRIES_UNDER_WAY_MAX: u32 = 1;

/// Maximum number of batches in flight to a remote leader. More than one, so that later proposals do not wait for an
/// extra round trip.
const FORWARDS_UNDER_WAY_MAX: u32 = 4;

/// Capacity of the proposal queue: several sessions' worth at 1,024 requests each. Together with the proposal size
/// limit, it bounds memory use.
const QUEUE_MAX: usize = 4096;

type ProposalResult = Result<Answer, WriteError>;

/// The outcomes of a proposal.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Answer {
    /// The entry that carried it.
    #[n(0)]
    pub(crate) index: LogIndex,
    /// One per operation. A repeated request returns its original outcomes.
    #[n(1)]
    pub(crate) outcomes: Vec<Outcome>,
}

/// A queued proposal.
#[derive(Debug)]
struct Waiting {
    asker: Asker,
    operations: Arc<EncodedOperations>,
    reply: oneshot::Sender<ProposalResult>,
}

#[derive(Debug)]
enum Asker {
    /// A proposal that needs no session.
    Anyone,
    /// A local session and the request number.
    Session(Arc<Session>, u64),
    /// Forwarded by a follower. It is never forwarded again: this node either proposes it or responds that it is not
    /// the leader.
    Peer(Option<RequestId>),
}

impl Asker {
    /// The request id, including the session's lowest outstanding request number.
    fn request(&self) -> Option<RequestId> {
        match self {
            Self::Anyone => None,
            Self::Session(session, number) => Some(request_id(session, *number)),
            Self::Peer(request) => *request,
        }
    }
}

/// Submits proposals and waits for their outcomes. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Proposer {
    queue: mpsc::Sender<Waiting>,
    way: LeaderWay,
    covered: Option<Arc<Covered>>,
}

/// Releases a request number when dropped.
#[derive(Debug)]
struct Number<'a> {
    session: &'a Arc<Session>,
    number: u64,
}

impl Drop for Number<'_> {
    fn drop(&mut self) {
        self.session.window().end(self.number);
    }
}

impl Proposer {
    /// Returns a proposer and the queue to pass to [`run_batcher`].
    pub(crate) fn new(way: LeaderWay, covered: Option<Arc<Covered>>) -> (Self, Queue) {
        let (queue, waiting) = mpsc::channel(QUEUE_MAX);
        (Self { queue, way, covered }, Queue(waiting))
    }

    /// Proposes idempotent operations, which need no session.
    pub(crate) async fn without_session(&self, operations: &[Operation]) -> Result<Answer, ProposeError> {
        let operations = Arc::new(EncodedOperations::encode(operations)?);
        self.until_deadline(None, operations).await
    }

    /// Proposes operations as a session request, which takes effect exactly once.
    pub(crate) async fn in_session(
        &self,
        session: &Arc<Session>,
        operations: &[Operation],
    ) -> Result<Answer, ProposeError> {
        let operations = Arc::new(EncodedOperations::encode(operations)?);
        self.until_deadline(Some(session), operations).await
    }

    /// Proposes with a given request number, like a retry after a lost response.
    #[cfg(test)]
    pub(crate) async fn as_request(
        &self,
        session: &Arc<Session>,
        number: u64,
        operations: &[Operation],
    ) -> Result<Answer, ProposeError> {
        let operations = Arc::new(EncodedOperations::encode(operations)?);
        let (reply, answer) = oneshot::channel();
        let waiting = Waiting { asker: Asker::Session(session.clone(), number), operations, reply };
        self.queue.send(waiting).await.expect("the node is running");
        Ok(answer.await.expect("the node is running").expect("the node is the leader"))
    }

    /// Handles proposals forwarded by a follower.
    pub(crate) async fn answer(&self, body: &Bytes) -> Result<Bytes, PeerError> {
        forward::answer(self, body).await
    }

    async fn until_deadline(
        &self,
        session: Option<&Arc<Session>>,
        operations: Arc<EncodedOperations>,
    ) -> Result<Answer, ProposeError> {
        if let Some(covered) = &self.covered {
            return Err(ProposeError::ReadOnly((**covered).clone()));
        }
        // Once the proposal is queued it may commit, so a timeout then means that the outcome is unknown.
        let mut handed_in = false;
        let attempt = self.attempt(session, operations, &mut handed_in);
        match tokio::time::timeout(self.way.deadline, attempt).await {
            Ok(result) => result,
            Err(_) if handed_in => Err(ProposeError::Unavailable(format!(
                "no quorum confirmed it within {:?}; run `cairn status`",
                self.way.deadline
            ))),
            Err(_) => Err(ProposeError::Overloaded),
        }
    }

    async fn attempt(
        &self,
        session: Option<&Arc<Session>>,
        operations: Arc<EncodedOperations>,
        handed_in: &mut bool,
    ) -> Result<Answer, ProposeError> {
        let number = match session {
            Some(session) => {
                let number = session.window().begin().await.map_err(|Crowded| ProposeError::Overloaded)?;
                Some(Number { session, number })
            }
            None => None,
        };
        let mut pause = Pause::new(&self.way);
        loop {
            let asker =
                number.as_ref().map_or(Asker::Anyone, |number| Asker::Session(number.session.clone(), number.number));
            let (reply, answer) = oneshot::channel();
            let waiting = Waiting { asker, operations: operations.clone(), reply };
            // An earlier attempt may still commit, whatever happens to this one.
            let before = std::mem::replace(handed_in, true);
            match self.queue.try_send(waiting) {
                Ok(()) => {}
                Err(_) if before => return Err(ProposeError::Unavailable("the leader has changed".into())),
                Err(TrySendError::Full(_)) => return Err(ProposeError::Overloaded),
                Err(TrySendError::Closed(_)) => return Err(ProposeError::Closed),
            }
            match answer.await {
                // The earlier attempt may have taken effect before the session ended.
                Ok(Ok(answer)) if before && answer.outcomes.iter().all(is_ended) => {
                    return Err(ProposeError::Unavailable("the session ended while the request was in flight".into()));
                }
                Ok(Ok(answer)) => return Ok(answer),
                // Retrying with the same number is safe even if the next leader commits the earlier attempt.
                Ok(Err(WriteError::NotLeader)) => {
                    if pause.wait().await.is_none() {
                        return Err(ProposeError::Unavailable("the metadata node has stopped".into()));
                    }
                }
                Ok(Err(WriteError::Busy)) if !before => return Err(ProposeError::Overloaded),
                Ok(Err(WriteError::NotYet(needs))) => return Err(ProposeError::NotYet { needs }),
                Ok(Err(WriteError::Busy)) => {
                    return Err(ProposeError::Unavailable("the leader is overloaded".into()));
                }
                Err(_) => return Err(ProposeError::Unavailable("the metadata node has stopped".into())),
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Queue(mpsc::Receiver<Waiting>);

/// The dependencies of [`run_batcher`].
pub(crate) struct Gatherer {
    pub(crate) way: LeaderWay,
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) applied: Arc<Applied>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) calendar: Arc<Mutex<Calendar>>,
    pub(crate) tasks: Tasks,
}

impl Gatherer {
    /// Waits until this leader has applied everything committed in earlier terms, and returns its term. Until then it
    /// knows neither the last timestamp nor the state machine version.
    async fn knows_the_log(&self) -> Option<u64> {
        let known = *self.way.raft.leadership().borrow();
        if known.leader != Some(self.way.raft.id()) {
            return None;
        }
        let index = self.way.raft.read_index().await.ok()?;
        self.applied.watch().wait_for(|applied| *applied >= index).await.ok()?;
        Some(known.term)
    }
}

/// Batches proposals until shutdown, then closes the queue and waits for the entries in flight.
pub(crate) async fn gather(Queue(mut queue): Queue, gatherer: Gatherer) {
    let way = gatherer.way.clone();
    let Gatherer { config, applied, clock, tasks, .. } = &gatherer;
    let stopping = tasks.stopping();
    let writing = Arc::new(Semaphore::new(ENTRIES_UNDER_WAY_MAX as usize));
    let forwarding = Arc::new(Semaphore::new(FORWARDS_UNDER_WAY_MAX as usize));
    let mut knows_log_in = None;
    let mut left_over = None;
    let mut last = 0;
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
        let under_way = if way.lead() == Lead::Here { &writing } else { &forwarding };
        // Leadership may change during this wait. The entry in flight then completes with an error.
        let Some(permit) = leave(under_way, &stopping, way.deadline).await else {
            tracing::warn!("shutting down with a log entry in flight; queued proposals are dropped");
            return;
        };
        let mut gathering = Gathering::default();
        gathering.add(first);
        left_over = gathering.fill(&mut queue, last).await;
        last = gathering.count();
        match way.lead() {
            Lead::Here => {
                if knows_log_in != Some(way.raft.leadership().borrow().term) {
                    knows_log_in = tokio::select! {
                        biased;
                        () = stopping.cancelled() => None,
                        known = tokio::time::timeout(way.deadline, gatherer.knows_the_log()) => known.ok().flatten(),
                    };
                    if knows_log_in.is_none() {
                        gathering.turn_away();
                        continue;
                    }
                }
                let times = {
                    let alone = way.raft.leadership().borrow().voters <= 1;
                    let mut calendar = gatherer.calendar.lock().unwrap_or_else(PoisonError::into_inner);
                    calendar.assign((clock.wall(), clock.elapsed()), applied.times(), alone)
                };
                let versions = Versions { entries: applied.function(), known: config.function };
                let Some((entry, replies)) = gathering.finish(versions, times) else { continue };
                let done = move |result| {
                    replies.send(result);
                    drop(permit);
                };
                way.raft.write(entry, Box::new(done)).await;
            }
            Lead::There { member, node } => {
                let Some((body, replies)) = gathering.finish_for(member) else { continue };
                let way = way.clone();
                tasks.spawn(async move {
                    forward::send(&way, member, node, body, replies).await;
                    drop(permit);
                });
            }
            Lead::Nobody => gathering.turn_away(),
        }
    }
    // Without a quorum the entry does not complete until Raft stops. Callers have their own timeouts.
    let all = writing.acquire_many(ENTRIES_UNDER_WAY_MAX);
    if tokio::time::timeout(way.deadline, all).await.is_err() {
        tracing::warn!("shutting down with a log entry in flight; its outcome is unknown");
    }
}

/// Acquires an in-flight permit. Returns `None` if none becomes free within `timeout` after shutdown starts. This
/// avoids a deadlock: without a quorum the entry in flight completes only when Raft stops, and Raft is stopped only
/// after this task ends.
async fn leave(
    under_way: &Arc<Semaphore>,
    stopping: &CancellationToken,
    patience: Duration,
) -> Option<OwnedSemaphorePermit> {
    let given_up = async {
        stopping.cancelled().await;
        tokio::time::sleep(patience).await;
    };
    tokio::select! {
        biased;
        permit = under_way.clone().acquire_owned() => Some(permit.expect("the semaphore is never closed")),
        () = given_up => None,
    }
}

/// Whether an operation was rejected because its session has ended.
pub(crate) fn is_ended(outcome: &Outcome) -> bool {
    *outcome == Outcome::Refused(Refusal::SessionEnded)
}

fn request_id(session: &Session, number: u64) -> RequestId {
    RequestId { session: session.id(), number, lowest_unanswered: session.window().lowest_unanswered().min(number) }
}
