//! The repair daemon's interface to other nodes. The repair leader asks them once a second whether they have clients, and sends
//! them chunks to move. They report damaged chunks to the leader.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::NodeId;
use futures::future::BoxFuture;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::RateLimiter;
use crate::execute::worker::rewrite::{RewriteReport, RewriteTask};
use crate::execute::worker::{BatchReport, MoveTask};
use crate::lease::Leadership;
use crate::scan::damage::DamageReport;
use crate::status::StatusTracker;
use crate::status::jobs::Amount;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Why another node's worker gave no report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerError {
    /// The node is the local one, or declined the batch. Run the batch on the local worker, which can write to any drive.
    RunLocally,
    /// The outcome is unknown.
    Failed(String),
}

/// RPCs to the repair daemons of other nodes.
pub trait RepairPeers: Send + Sync + Debug {
    /// Sends `has_clients` to all other nodes. Returns whether any of them has clients, and the garbage that they have collected
    /// since the last poll. Nodes that do not respond within a second are omitted.
    fn poll(&self, has_clients: bool) -> BoxFuture<'_, (bool, Amount)>;

    /// Reports damage to the repair leader. Returns whether it was recorded; if not, the caller retries.
    fn report_damage<'a>(&'a self, leader: NodeId, reports: &'a [DamageReport]) -> BoxFuture<'a, bool>;

    /// Runs a batch on a node's worker. The report has one result per task.
    fn move_chunks<'a>(
        &'a self,
        node: NodeId,
        tasks: &'a [MoveTask],
    ) -> BoxFuture<'a, Result<BatchReport, WorkerError>>;

    /// Has a node's worker write a new stripe.
    fn rewrite<'a>(&'a self, node: NodeId, task: &'a RewriteTask) -> BoxFuture<'a, Result<RewriteReport, WorkerError>>;

    /// Whether a node is reachable from this one. If not, nothing can be concluded about its drives.
    fn is_reachable(&self, node: NodeId) -> BoxFuture<'_, bool>;

    /// The newest state machine version that a node supports. `None` if it does not say.
    fn version_max(&self, _node: NodeId) -> BoxFuture<'_, Option<u8>> {
        Box::pin(std::future::ready(None))
    }
}

/// On the repair leader, asks the other nodes whether they have clients. Each poll passes on the previous result, so that a node
/// without clients of its own also throttles its repair work.
pub(crate) async fn poll_clients(
    peers: Arc<dyn RepairPeers>,
    limiter: Arc<RateLimiter>,
    status: StatusTracker,
    stop: CancellationToken,
) {
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut has_clients = false;
    while stop.run_until_cancelled(ticker.tick()).await.is_some() {
        if status.leadership() != Leadership::Leading {
            continue;
        }
        if let Some((remote, collected)) = stop.run_until_cancelled(peers.poll(has_clients)).await {
            limiter.record_remote_clients(remote);
            status.add_collected(collected);
            has_clients = remote || limiter.has_local_clients();
        }
    }
}
