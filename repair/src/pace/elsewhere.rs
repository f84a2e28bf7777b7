//! The repair daemon's interface to other nodes. The leader polls their client latencies once a second, and they report
//! damage to it.

use std::fmt::Debug;
use std::sync::Arc;

use cairn_core::NodeId;
use cairn_core::latency::Waits;
use futures::future::BoxFuture;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::{LOOK_EVERY, Pace};
use crate::damage::{Found, Position};
use crate::lease::Leadership;
use crate::meter::Meter;

/// RPCs to the repair daemons of other nodes.
pub trait Elsewhere: Send + Sync + Debug {
    /// The combined recent client latencies of all other nodes. Nodes that do not respond within a second are omitted.
    fn waits(&self) -> BoxFuture<'_, Waits>;

    /// Reports damage to the repair leader. Returns whether it was recorded; if not, the caller retries.
    fn tell<'a>(&'a self, leader: NodeId, damaged: &'a [(Position, Found)]) -> BoxFuture<'a, bool>;

    /// Whether a node is reachable from this one. If not, nothing can be concluded about its drives.
    fn reaches(&self, node: NodeId) -> BoxFuture<'_, bool>;
}

/// Polls remote client latencies while this daemon is the leader.
pub(crate) async fn listen(others: Arc<dyn Elsewhere>, pace: Arc<Pace>, meter: Meter, stop: CancellationToken) {
    let mut ask = tokio::time::interval(LOOK_EVERY);
    ask.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(ask.tick()).await.is_some() {
        if meter.leadership() != Leadership::Leading {
            continue;
        }
        if let Some(waits) = stop.run_until_cancelled(others.waits()).await {
            pace.hear(&waits);
        }
    }
}
