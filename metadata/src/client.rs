//! The interface through which other crates use metadata: a session, proposals and linearizable views. It hides where a
//! key is stored, so that one Raft group can later become several.

pub(crate) mod membership;
pub mod propose;
mod reads;
pub mod renewal;
pub mod session;
mod upgrade;
pub mod view;

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::idle::IdleTracker;
use cairn_core::lock::{Mutex, ShardedRwLock};
use cairn_core::spans::{self, Step};
use cairn_core::{BucketId, LogIndex, SessionId, WallTime, watch};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::session::{SessionKind, SessionRow};
use cairn_state_machine::{Operation, Outcome, Row, STATE_MACHINE_VERSION};
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::apply::stripe_observers::StripeObserver;
use crate::client::propose::is_session_ended;
use crate::client::session::{Session, WriteTicket};
use crate::client::view::{RowsAt, View};
use crate::error::{NoWriteQuorum, ProposeError, ReadError};
use crate::node::Inner as Node;
use reads::ReadQueue;

/// A metadata session, renewed in the background while any clone exists. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    node: Arc<Node>,
    current: ShardedRwLock<Arc<Session>>,
    /// Serializes session registration.
    registering: tokio::sync::Mutex<()>,
    reads: ReadQueue,
    /// Cancelled when the client is closed or its last clone is dropped.
    shutdown: CancellationToken,
    ended: Mutex<Option<oneshot::Receiver<()>>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

impl Client {
    pub(crate) async fn open(node: Arc<Node>, kind: SessionKind) -> Result<Self, ProposeError> {
        // In read-only mode the session is not registered: it commits nothing, and no garbage collection runs.
        let read_only = node.read_only.is_some();
        let session = match read_only {
            true => Session::new(SessionId(node.entropy.next_u64()), kind, node.applied.index()),
            false => register(&node, kind).await?,
        };
        let (done, ended) = oneshot::channel();
        let client = Self {
            inner: Arc::new(Inner {
                node: node.clone(),
                current: ShardedRwLock::new(session),
                registering: tokio::sync::Mutex::default(),
                reads: ReadQueue::default(),
                shutdown: CancellationToken::new(),
                ended: Mutex::new(Some(ended)),
            }),
        };
        if read_only {
            return Ok(client);
        }
        let renewal = renewal::renew(Arc::downgrade(&client.inner), node.clone(), client.inner.shutdown.clone());
        node.tasks.spawn(async move {
            renewal.await;
            // The receiver may be gone.
            done.send(()).unwrap_or_default();
        });
        Ok(client)
    }

    /// Proposes operations as one request. They are applied in order at a single log index, and each has its own
    /// outcome. Concurrent proposals share a log entry.
    pub fn propose(&self, operations: Vec<Operation>) -> BoxFuture<'_, Result<Vec<Outcome>, ProposeError>> {
        Box::pin(async move { self.propose_in_span(&operations).await })
    }

    /// Like [`Self::propose`], but borrows the operations so that the caller can retry them.
    pub fn propose_slice<'a>(
        &'a self,
        operations: &'a [Operation],
    ) -> BoxFuture<'a, Result<Vec<Outcome>, ProposeError>> {
        Box::pin(self.propose_in_span(operations))
    }

    async fn propose_in_span(&self, operations: &[Operation]) -> Result<Vec<Outcome>, ProposeError> {
        self.check_version(operations).await?;
        let span = spans::start(Step::MetadataCommit { operations: operations.len() });
        span.finish(self.inner.propose(operations).await)
    }

    /// The state machine version that this node has applied. The cluster's may already be higher.
    pub fn machine_version(&self) -> u8 {
        self.inner.node.applied.version()
    }

    /// The newest state machine version that this node supports.
    pub fn version_max(&self) -> u8 {
        self.inner.node.config.version_max
    }

    /// Refuses operations that need an upgrade which is not finalized yet. A leader on the previous release cannot decode them,
    /// and would reject every proposal that is forwarded in the same request.
    async fn check_version(&self, operations: &[Operation]) -> Result<(), ProposeError> {
        let active = self.machine_version();
        if active >= STATE_MACHINE_VERSION || matches!(operations, [Operation::UpgradeStateMachine { .. }]) {
            return Ok(());
        }
        let required = operations.iter().map(Operation::min_version).max().unwrap_or(active);
        if required <= active {
            return Ok(());
        }
        // Check again with a linearizable read: the upgrade may be committed, but not yet applied on this node.
        let view = self.read().await.map_err(|error| ProposeError::Unavailable(error.to_string()))?;
        let cluster = ClusterRow::get(&view, &()).map_err(|error| ProposeError::Unavailable(error.to_string()))?;
        if cluster.is_some_and(|cluster| cluster.machine_version < required) {
            return Err(ProposeError::UnsupportedVersion { required });
        }
        Ok(())
    }

    /// Returns a linearizable view: it contains every write acknowledged before this call. Concurrent callers share one
    /// ReadIndex request and one view.
    pub fn read(&self) -> BoxFuture<'_, Result<View, ReadError>> {
        Box::pin(async move {
            let span = spans::start(Step::MetadataRead);
            span.finish(reads::read(&self.inner).await)
        })
    }

    /// Returns a view of the locally applied rows, which may be arbitrarily stale. For status pages and planners.
    pub fn read_stale(&self) -> View {
        View::open(&self.inner.node, &self.inner.current())
    }

    /// Like [`Self::read_stale`], for preparing a write whose guard makes the commit fail if the view was out of date. Returns
    /// `None` if this node cannot rely on guards, or if [`Self::read`] would be just as fast.
    pub fn read_provisional(&self) -> Option<View> {
        let node = &self.inner.node;
        let is_useful = !node.raft.is_sole_member() && node.raft.leadership().borrow().leader.is_some();
        // A guard names a log index, so it is meaningless if this node's history has diverged from the leader's.
        let is_guarded = || !node.failure.has_failed() && crate::divergence::difference_from_leader(node).is_none();
        (is_useful && is_guarded()).then(|| self.read_stale())
    }

    /// The confirmed time of the last entry. This time can move backward. Use it for time-based deletion, so that a wrong clock
    /// cannot destroy data.
    pub fn confirmed_time(&self) -> WallTime {
        self.inner.node.applied.confirmed_time()
    }

    /// The date of the last entry applied on this node. Session renewals advance it, but only hourly on an idle standalone
    /// server.
    pub fn applied_time(&self) -> WallTime {
        self.inner.node.applied.times().date
    }

    /// Approximately the date that an entry would get now. Never use it to decide that something has expired.
    pub fn estimated_time(&self) -> WallTime {
        self.inner.node.estimated_time()
    }

    pub fn idle(&self) -> &IdleTracker {
        &self.inner.node.config.idle
    }

    /// Ends the idle state. If the log has not been written for a while, first commits an empty entry, to detect drives that
    /// failed meanwhile.
    pub async fn resume(&self) -> Result<(), ProposeError> {
        let written = match self.idle().is_dormant() && self.read_only().is_none() {
            true => self.inner.node.proposer.without_session(&[]).await.map(drop),
            false => Ok(()),
        };
        self.idle().record_activity();
        written
    }

    /// The last index applied on this node. Rows read at this index are still current here.
    pub fn applied_index(&self) -> LogIndex {
        self.inner.node.applied.index()
    }

    /// The index of the last applied entry that changed something worth backing up. Later entries are routine, such as session
    /// renewals.
    pub fn last_change(&self) -> LogIndex {
        self.inner.node.applied.last_change()
    }

    /// An upper bound on the index of the last applied entry that affected the bucket: one that changed its versions, uploads or
    /// settings, any profile, or the corrections of dates.
    pub fn last_change_of(&self, bucket: BucketId) -> LogIndex {
        self.inner.node.applied.last_change_of(bucket)
    }

    /// The number of rows read through the views of the current session. Only repair sessions count them.
    pub fn rows_read(&self) -> u64 {
        self.read_stale().rows_read()
    }

    /// Follows [`Self::applied_index`].
    pub fn watch_applied(&self) -> watch::Receiver<LogIndex> {
        self.inner.node.applied.watch()
    }

    /// Signals whenever this node has applied a change to a bucket's change feed. Views that are opened afterwards include it.
    pub fn watch_changes(&self, bucket: BucketId) -> watch::Receiver<()> {
        self.inner.node.applied.change_watchers.subscribe(bucket)
    }

    /// Reports every stripe row that this node applies from now on, until the observer is dropped.
    pub fn observe_stripes(&self, observer: Weak<dyn StripeObserver>) {
        self.inner.node.applied.stripe_observers.add(observer);
    }

    /// See [`MetadataConfig::is_standalone`](crate::MetadataConfig::is_standalone).
    pub fn allows_plain_copies(&self) -> bool {
        self.inner.node.config.is_standalone
    }

    /// Returns the reason if this node is read-only, which lasts until it restarts.
    pub fn read_only(&self) -> Option<&NoWriteQuorum> {
        self.inner.node.read_only.as_deref()
    }

    /// Sets whether drives are low on space. If so, this node flushes garbage rows within seconds instead of minutes,
    /// so that they can be collected.
    pub fn set_reclaim_urgent(&self, urgent: bool) {
        self.inner.node.applied.set_reclaim_urgent(urgent);
    }

    /// Whether any drive of the cluster is low on space or full, so that garbage collection is urgent.
    pub fn is_reclaim_urgent(&self) -> bool {
        self.inner.node.applied.is_reclaim_urgent() || self.is_full()
    }

    /// Whether a node's metadata drives were recently full. The state machine makes the final decision; this lets a
    /// gateway reject a write before it reads the body.
    pub fn is_full(&self) -> bool {
        self.inner.node.applied.space.is_cluster_full()
    }

    /// How long the oldest unfinished write to this node's log has waited for the drives.
    pub fn log_wait(&self) -> Duration {
        self.node().log.stats().unacknowledged_for
    }

    pub fn session(&self) -> SessionId {
        self.inner.current().id()
    }

    pub fn begin_write(&self) -> WriteTicket {
        WriteTicket::begin(self.inner.current())
    }

    pub fn node(&self) -> &Node {
        &self.inner.node
    }

    pub fn current(&self) -> Arc<Session> {
        self.inner.current()
    }

    /// Ends the session. Its leases are released, its uncommitted writes become garbage, and its outstanding tickets
    /// and views become invalid.
    pub fn close(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.inner.shutdown.cancel();
            let ended = self.inner.ended.lock().take();
            if let Some(ended) = ended {
                // An error also means that the task has ended.
                ended.await.unwrap_or_default();
            }
        })
    }
}

impl Inner {
    fn current(&self) -> Arc<Session> {
        self.current.read().clone()
    }

    async fn propose(&self, operations: &[Operation]) -> Result<Vec<Outcome>, ProposeError> {
        if operations.is_empty() {
            return Ok(Vec::new());
        }
        let session = self.current();
        let response = self.node.proposer.in_session(&session, operations).await?;
        if response.outcomes.iter().all(is_session_ended) && self.has_ended(&session, response.index).await {
            self.replace(&session).await?;
            return Err(ProposeError::SessionEnded(session.id()));
        }
        Ok(response.outcomes)
    }

    /// Checks the rows to confirm that a session has ended, after one of its requests was rejected for that reason at
    /// `index`.
    async fn has_ended(&self, session: &Session, index: LogIndex) -> bool {
        if !self.node.has_applied(index).await {
            return false;
        }
        match SessionRow::get(&RowsAt(self.node.rows.view()), &session.id()) {
            Ok(row) => row.is_none(),
            Err(error) => {
                tracing::error!(%error, session = %session.id(), "cannot read the session row");
                false
            }
        }
    }

    /// Replaces an ended session, unless another task already has.
    async fn replace(&self, ended: &Arc<Session>) -> Result<(), ProposeError> {
        let _guard = self.registering.lock().await;
        if self.current().id() != ended.id() {
            return Ok(());
        }
        tracing::warn!(session = %ended.id(), "metadata session expired; starting a new one");
        let session = register(&self.node, ended.kind()).await?;
        *self.current.write() = session;
        Ok(())
    }
}

/// Registers a session. If the response is lost, an unused session may remain until it expires.
async fn register(node: &Node, kind: SessionKind) -> Result<Arc<Session>, ProposeError> {
    let id = kind.session_id(node.entropy.next_u64());
    node.add_own_session(id);
    let operation = Operation::RegisterSession { id, kind, node: node.config.node };
    let response = node.proposer.without_session(&[operation]).await?;
    match response.outcomes.as_slice() {
        // The session's views must not be older than its registration, which the leader may have applied before this
        // node.
        [Outcome::Done] if node.has_applied(response.index).await => Ok(Session::new(id, kind, response.index)),
        [Outcome::Done] => Err(ProposeError::Unavailable("this node is not keeping up with the log".into())),
        [Outcome::Rejected(rejection)] => Err(ProposeError::Rejected(rejection.clone())),
        other => panic!("unexpected outcome of RegisterSession: {other:?}"),
    }
}
