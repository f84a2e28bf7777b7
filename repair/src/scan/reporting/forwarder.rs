//! Forwards locally confirmed damage to the repair leader, which is the only daemon that rebuilds.
//!
//! A node stores only the damage that it knows of, so the leader may lack a report or have lost it. Reports are therefore
//! repeated periodically, and sent to a new leader immediately. An entry is kept until the log replaces its chunk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{MonotonicTime, SessionId};
use tokio_util::sync::CancellationToken;

use super::ReportingDeps;
use crate::error::RepairError;
use crate::lease;
use crate::scan::damage::{DamageRecord, Position};
use crate::throttle::peers::RepairPeers;

/// Interval after which unrepaired damage is reported again.
const RESEND_INTERVAL: Duration = Duration::from_secs(600);

const BATCH_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct DamageForwarder {
    deps: ReportingDeps,
    peers: Arc<dyn RepairPeers>,
    /// The session of the leader that receives the reports, and when `sent` was last cleared to send them all again.
    recipient: Option<(SessionId, MonotonicTime)>,
    sent: BTreeSet<(Position, DamageRecord)>,
}

impl DamageForwarder {
    pub(super) fn new(deps: ReportingDeps, peers: Arc<dyn RepairPeers>) -> Self {
        Self { deps, peers, recipient: None, sent: BTreeSet::new() }
    }

    pub(super) async fn run(mut self, interval: Duration, stop: CancellationToken) {
        while stop.run_until_cancelled(tokio::time::sleep(interval)).await.is_some() {
            if self.deps.damage.is_empty() {
                continue;
            }
            match stop.run_until_cancelled(self.forward()).await {
                Some(Ok(())) => {}
                Some(Err(error)) => tracing::debug!(%error, "cannot determine the repair leader to report damage to"),
                None => return,
            }
        }
    }

    /// Sends the leader the entries that it has not received yet.
    async fn forward(&mut self) -> Result<(), RepairError> {
        let view = self.deps.client.read().await?;
        let (leader, damaged) = (lease::leader(&view)?, self.deps.damage.current(&view, view.index())?);
        drop(view);
        let Some(leader) = leader else { return Ok(()) };
        let now = self.deps.clock.elapsed();
        let is_current = |(session, since): (SessionId, MonotonicTime)| {
            session == leader.session && now.since(since) < RESEND_INTERVAL
        };
        if !self.recipient.is_some_and(is_current) {
            (self.recipient, self.sent) = (Some((leader.session, now)), BTreeSet::new());
        }
        let unsent = damaged.into_iter().filter(|(position, found)| !self.sent.contains(&(*position, *found)));
        let unsent: Vec<(Position, DamageRecord)> = unsent.collect();
        for batch in unsent.chunks(BATCH_MAX) {
            if !self.peers.report_damage(leader.node, batch).await {
                break;
            }
            self.sent.extend(batch.iter().map(|(position, found)| (*position, *found)));
        }
        Ok(())
    }
}
