//! The repair daemon's interface to other nodes. The leader polls their client latencies once a second and hands them
//! chunks to move, and they report damage to it.

use std::fmt::Debug;
use std::sync::Arc;

use cairn_core::NodeId;
use cairn_core::latency::ClientLatencyReport;
use futures::future::BoxFuture;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::{RateLimiter, SAMPLE_INTERVAL};
use crate::execute::worker::rewrite::{RewriteReport, RewriteTask};
use crate::execute::worker::{BatchReport, MoveTask};
use crate::lease::Leadership;
use crate::scan::damage::{DamageRecord, Position};
use crate::status::StatusTracker;
use crate::status::jobs::Amount;

/// Why another node's worker gave no report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerError {
    /// The node is this one, or it declined the batch. The local worker can write to any drive.
    RunLocally,
    /// The outcome is unknown.
    Failed(String),
}

/// RPCs to the repair daemons of other nodes.
pub trait RepairPeers: Send + Sync + Debug {
    /// Sends the cluster's last client latencies to all other nodes. Returns their combined recent latencies, and the garbage
    /// that they have collected since the last poll. Nodes that do not respond within a second are omitted.
    fn poll<'a>(&'a self, cluster: &'a ClientLatencyReport) -> BoxFuture<'a, (ClientLatencyReport, Amount)>;

    /// Reports damage to the repair leader. Returns whether it was recorded; if not, the caller retries.
    fn report_damage<'a>(&'a self, leader: NodeId, damaged: &'a [(Position, DamageRecord)]) -> BoxFuture<'a, bool>;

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
}

/// Polls the other nodes while this daemon is the leader. Each poll passes on the latencies of the previous one, so that
/// a node without clients of its own also yields.
pub(crate) async fn poll_latencies(
    peers: Arc<dyn RepairPeers>,
    limiter: Arc<RateLimiter>,
    status: StatusTracker,
    stop: CancellationToken,
) {
    let mut ticker = tokio::time::interval(SAMPLE_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut cluster = ClientLatencyReport::default();
    while stop.run_until_cancelled(ticker.tick()).await.is_some() {
        if status.leadership() != Leadership::Leading {
            continue;
        }
        if let Some((remote, collected)) = stop.run_until_cancelled(peers.poll(&cluster)).await {
            limiter.add_remote_latencies(&remote);
            status.add_collected(collected);
            cluster = remote;
            cluster.add(&limiter.local_latencies());
        }
    }
}
