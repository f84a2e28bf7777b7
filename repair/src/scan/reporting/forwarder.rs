//! Forwards locally confirmed damage to the repair leader, which is the only daemon that rebuilds.
//!
//! A node stores only the damage that it knows of, so the leader may lack a report or have lost it. Reports are therefore
//! repeated periodically, and sent to a new leader immediately. An entry is kept until the log replaces its chunk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{ChunkName, LogIndex, MonotonicTime, SessionId};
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
    /// The session of the leader that receives the reports, and when it was last sent all of them.
    recipient: Option<(SessionId, MonotonicTime)>,
    /// The chunks whose latest finding the leader has received.
    sent: BTreeSet<ChunkName>,
}

impl DamageForwarder {
    pub(super) fn new(deps: ReportingDeps, peers: Arc<dyn RepairPeers>) -> Self {
        Self { deps, peers, recipient: None, sent: BTreeSet::new() }
    }

    pub(super) async fn run(mut self, interval: Duration, stop: CancellationToken) {
        while stop.run_until_cancelled(tokio::time::sleep(interval)).await.is_some() {
            if self.deps.damage.is_empty() {
                self.sent.clear();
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
        let index = view.index();
        drop(view);
        let Some(leader) = leader else { return Ok(()) };
        let now = self.deps.clock.elapsed();
        if self.recipient.is_none_or(|(session, _)| session != leader.session) {
            (self.recipient, self.sent) = (Some((leader.session, now)), BTreeSet::new());
        }
        // Do not wait for this node's survey of a finding. It can be slow, and the leader would trust the old bad blocks meanwhile.
        let findings = self.deps.damage.take_findings();
        self.sent.retain(|chunk| self.deps.damage.contains(*chunk) && !findings.contains(chunk));
        let (repeated, new): (Vec<_>, Vec<_>) = damaged.into_iter().partition(|entry| self.sent.contains(&name(entry)));
        for batch in new.chunks(BATCH_MAX) {
            if !self.peers.report_damage(leader.node, &with_index(batch, index)).await {
                return Ok(());
            }
            self.sent.extend(batch.iter().map(name));
        }
        if self.recipient.is_some_and(|(_, since)| now.since(since) >= RESEND_INTERVAL) {
            // Omit the indexes, so that the leader does not read the disks again.
            for batch in repeated.chunks(BATCH_MAX) {
                if !self.peers.report_damage(leader.node, &with_index(batch, LogIndex(0))).await {
                    return Ok(());
                }
            }
            self.recipient = Some((leader.session, now));
        }
        Ok(())
    }
}

fn name(&((stripe, position), found): &(Position, DamageRecord)) -> ChunkName {
    ChunkName { stripe, position, write: found.write }
}

fn with_index(entries: &[(Position, DamageRecord)], index: LogIndex) -> Vec<(Position, DamageRecord)> {
    entries.iter().map(|&(position, found)| (position, DamageRecord { index, ..found })).collect()
}
