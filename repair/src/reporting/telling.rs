//! Forwards locally confirmed damage to the repair leader, which is the only daemon that rebuilds.
//!
//! The leader keeps damage only in memory, so reports are repeated periodically and sent to a new leader immediately.
//! An entry stays here until the log replaces its chunk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Clock, Elapsed, SessionId};
use cairn_metadata::Client;
use tokio_util::sync::CancellationToken;

use crate::damage::{Damage, Found, Position};
use crate::error::RepairError;
use crate::lease;
use crate::pace::elsewhere::Elsewhere;

/// Interval after which unrepaired damage is reported again.
const TELL_AGAIN_AFTER: Duration = Duration::from_secs(600);

/// Maximum entries per report.
const AT_ONCE: usize = 4096;

/// The forwarding task.
#[derive(Debug)]
pub(super) struct Teller {
    client: Client,
    damage: Arc<Damage>,
    others: Arc<dyn Elsewhere>,
    clock: Arc<dyn Clock>,
    /// The leader's session, and when reporting to it last started over.
    to: Option<(SessionId, Elapsed)>,
    told: BTreeSet<Position>,
}

impl Teller {
    pub(super) fn new(client: Client, damage: Arc<Damage>, others: Arc<dyn Elsewhere>, clock: Arc<dyn Clock>) -> Self {
        Self { client, damage, others, clock, to: None, told: BTreeSet::new() }
    }

    pub(super) async fn run(mut self, rest: Duration, stop: CancellationToken) {
        while stop.run_until_cancelled(tokio::time::sleep(rest)).await.is_some() {
            if self.damage.some(None, 1).is_empty() {
                continue;
            }
            match stop.run_until_cancelled(self.tell()).await {
                Some(Ok(())) => {}
                Some(Err(error)) => tracing::debug!(%error, "cannot determine the repair leader to report damage to"),
                None => return,
            }
        }
    }

    /// Sends the leader the entries that it has not received yet.
    async fn tell(&mut self) -> Result<(), RepairError> {
        let view = self.client.read().await?;
        let (leader, damaged) = (lease::leader(&view)?, self.damage.by(&view, view.index())?);
        drop(view);
        let Some(leader) = leader else { return Ok(()) };
        let now = self.clock.elapsed();
        let knows =
            |(session, since): (SessionId, Elapsed)| session == leader.session && now.since(since) < TELL_AGAIN_AFTER;
        if !self.to.is_some_and(knows) {
            (self.to, self.told) = (Some((leader.session, now)), BTreeSet::new());
        }
        let news = damaged.into_iter().filter(|(position, _)| !self.told.contains(position));
        let news: Vec<(Position, Found)> = news.collect();
        for some in news.chunks(AT_ONCE) {
            if !self.others.tell(leader.node, some).await {
                break;
            }
            self.told.extend(some.iter().map(|(position, _)| *position));
        }
        Ok(())
    }
}
