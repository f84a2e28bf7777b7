//! The repair daemon's interface to other nodes. The leader polls their client latencies once a second, and they report
//! damage to it.

use std::fmt::Debug;
use std::sync::Arc;

use cairn_core::NodeId;
use cairn_core::latency::ClientLatencyReport;
use futures::future::BoxFuture;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::{RateLimiter, SAMPLE_INTERVAL};
use crate::lease::Leadership;
use crate::scan::damage::{DamageRecord, Position};
use crate::status::StatusTracker;

/// RPCs to the repair daemons of other nodes.
pub trait RepairPeers: Send + Sync + Debug {
    /// The combined recent client latencies of all other nodes. Nodes that do not respond within a second are omitted.
    fn client_latencies(&self) -> BoxFuture<'_, ClientLatencyReport>;

    /// Reports damage to the repair leader. Returns whether it was recorded; if not, the caller retries.
    fn report_damage<'a>(&'a self, leader: NodeId, damaged: &'a [(Position, DamageRecord)]) -> BoxFuture<'a, bool>;

    /// Whether a node is reachable from this one. If not, nothing can be concluded about its drives.
    fn is_reachable(&self, node: NodeId) -> BoxFuture<'_, bool>;
}

/// Polls remote client latencies while this daemon is the leader.
pub(crate) async fn poll_latencies(
    peers: Arc<dyn RepairPeers>,
    limiter: Arc<RateLimiter>,
    status: StatusTracker,
    stop: CancellationToken,
) {
    let mut ticker = tokio::time::interval(SAMPLE_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(ticker.tick()).await.is_some() {
        if status.leadership() != Leadership::Leading {
            continue;
        }
        if let Some(waits) = stop.run_until_cancelled(peers.client_latencies()).await {
            limiter.add_remote_latencies(&waits);
        }
    }
}
