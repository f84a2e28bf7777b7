//! Carries a node's damage towards the repair leader, which is the only daemon that rebuilds (`docs/design/repair.md#reports-of-damage`).
//!
//! ```text
//! storage-only node --send_to_member--> any member --send_to_leader--> repair leader
//! ```
//! [`Sender`] decides for both steps what to send and when to send it again. The two functions only supply the recipient.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use cairn_core::{ChunkName, LogIndex, SessionId};
use cairn_metadata::Client;
use tokio::time::{Instant, sleep};

use super::damage::{DamageReport, DamageSet, ReportKind};
use crate::error::RepairError;
use crate::lease;
use crate::throttle::peers::RepairPeers;

/// The limit on the reports in one message to a member. Each costs the member a read of its stripe's row.
pub const MEMBER_BATCH_MAX: usize = 256;

const LEADER_BATCH_MAX: usize = 4096;

/// A storage-only node learns only from a reply that its member has changed, or that a chunk was rebuilt. It therefore repeats its
/// reports more often than a member does.
const MEMBER_REPEAT_INTERVAL: Duration = Duration::from_secs(60);

const LEADER_REPEAT_INTERVAL: Duration = Duration::from_secs(600);

/// How often a storage-only node looks for new findings.
const MEMBER_POLL_INTERVAL: Duration = Duration::from_secs(1);

const MEMBER_RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Sender {
    batch_max: usize,
    repeat_interval: Duration,
    /// The reports that the recipient has not acknowledged yet.
    queue: BTreeMap<ChunkName, ReportKind>,
    /// The number of the set's findings that have been queued.
    findings: u64,
    next_repetition: Instant,
    /// Set if the recipient has changed. The earlier one may have been lost before it passed a finding on, so the next repetition
    /// reports everything as new.
    may_have_lost_findings: bool,
    /// The last chunk of a batch that has failed. The next round continues after it, so that a batch that always fails cannot
    /// starve the others.
    resume_after: Option<ChunkName>,
}

impl Sender {
    /// A new sender reports all damage as new.
    fn new(batch_max: usize, repeat_interval: Duration) -> Self {
        Self {
            batch_max,
            repeat_interval,
            queue: BTreeMap::new(),
            findings: 0,
            next_repetition: Instant::now() + repeat_interval,
            may_have_lost_findings: false,
            resume_after: None,
        }
    }

    /// Queues the new findings, and the repetitions if they are due.
    fn collect(&mut self, damage: &DamageSet) {
        if Instant::now() >= self.next_repetition {
            self.next_repetition = Instant::now() + self.repeat_interval;
            if self.may_have_lost_findings {
                self.may_have_lost_findings = false;
                self.findings = 0;
            }
            for chunk in damage.snapshot().into_keys() {
                self.queue.entry(chunk).or_insert(ReportKind::Repeated);
            }
        }
        let (found, findings) = damage.findings_after(self.findings);
        self.findings = findings;
        for chunk in found {
            self.queue.insert(chunk, ReportKind::New { referenced_at: None });
        }
    }

    /// The batches of one round. The caller sends them in order, and stops at the first failure. The rows at `referenced_at`, if it
    /// is given, must refer to every queued chunk that `damage` still has.
    fn batches(&mut self, damage: &DamageSet, referenced_at: Option<LogIndex>) -> Vec<Vec<DamageReport>> {
        self.queue.retain(|chunk, _| damage.contains(*chunk));
        let mut start = Unbounded;
        if let Some(failed) = self.resume_after.take()
            && self.queue.last_key_value().is_some_and(|(last, _)| *last > failed)
        {
            start = Excluded(failed);
        }
        let mut reports = Vec::new();
        for (&chunk, &kind) in self.queue.range((start, Unbounded)) {
            reports.push(match kind {
                ReportKind::New { .. } => DamageReport::new(chunk, referenced_at),
                ReportKind::Repeated => DamageReport { chunk, kind },
            });
        }
        reports.chunks(self.batch_max).map(<[_]>::to_vec).collect()
    }

    fn delivered(&mut self, batch: &[DamageReport]) {
        for report in batch {
            self.queue.remove(&report.chunk);
        }
    }

    fn failed(&mut self, batch: &[DamageReport]) {
        self.resume_after = batch.last().map(|report| report.chunk);
    }
}

/// Runs on every member. A new leader gets all damage at once.
pub(super) async fn send_to_leader(
    damage: &DamageSet,
    client: &Client,
    peers: &dyn RepairPeers,
    interval: Duration,
) -> Infallible {
    let mut sender = Sender::new(LEADER_BATCH_MAX, LEADER_REPEAT_INTERVAL);
    let mut recipient = None;
    loop {
        sleep(interval).await;
        if damage.is_empty() {
            continue;
        }
        if let Err(error) = send_to_leader_once(&mut sender, &mut recipient, damage, client, peers).await {
            tracing::debug!(%error, "cannot determine the repair leader to report damage to");
        }
    }
}

async fn send_to_leader_once(
    sender: &mut Sender,
    recipient: &mut Option<SessionId>,
    damage: &DamageSet,
    client: &Client,
    peers: &dyn RepairPeers,
) -> Result<(), RepairError> {
    loop {
        // Collect before the read, so that the view is at least as new as every queued finding.
        sender.collect(damage);
        let view = client.read().await?;
        let index = view.index();
        damage.retain_referenced(&view, index)?;
        let Some(leader) = lease::leader(&view)? else { return Ok(()) };
        drop(view);
        if *recipient != Some(leader.session) {
            *recipient = Some(leader.session);
            *sender = Sender::new(LEADER_BATCH_MAX, LEADER_REPEAT_INTERVAL);
            continue;
        }
        for batch in sender.batches(damage, Some(index)) {
            if !peers.report_damage(leader.node, &batch).await {
                sender.failed(&batch);
                break;
            }
            sender.delivered(&batch);
        }
        return Ok(());
    }
}

/// Runs on a storage-only node. `relay` returns the member that has received the reports, and the chunks that the rows still refer
/// to. The others are forgotten.
pub async fn send_to_member<M: Copy + Eq, E: Display, F: Future<Output = Result<(M, Vec<ChunkName>), E>>>(
    damage: &DamageSet,
    relay: impl Fn(Vec<DamageReport>) -> F,
) -> Infallible {
    let mut sender = Sender::new(MEMBER_BATCH_MAX, MEMBER_REPEAT_INTERVAL);
    let mut recipient = None;
    loop {
        sleep(MEMBER_POLL_INTERVAL).await;
        sender.collect(damage);
        for batch in sender.batches(damage, None) {
            let (member, referenced) = match relay(batch.clone()).await {
                Ok(reply) => reply,
                Err(error) => {
                    tracing::warn!(%error, chunks = batch.len(), "cannot report damaged chunks; will retry");
                    sender.failed(&batch);
                    sleep(MEMBER_RETRY_DELAY).await;
                    break;
                }
            };
            sender.delivered(&batch);
            if recipient.is_some() && recipient != Some(member) {
                sender.may_have_lost_findings = true;
            }
            recipient = Some(member);
            for report in batch {
                if !referenced.contains(&report.chunk) {
                    damage.remove(report.chunk);
                }
            }
        }
    }
}
