//! Renews a session, publishes its watermarks, and ends it when the client is closed.

use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::LogIndex;
use cairn_state_machine::rows::garbage::GarbageRow;
use cairn_state_machine::{Operation, Outcome, Rejection, Row, RowSource};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Inner;
use crate::client::session::Session;
use crate::client::session::watermarks::Watermarks;
use crate::client::view::RowsAt;
use crate::error::ProposeError;
use crate::leader::clock::{CLOCK_TOLERANCE_MS, SLACK_MS};
use crate::node::Inner as Node;

/// The time between two entries of an idle standalone server, and so the most that its confirmed time falls behind.
const IDLE_ENTRY_INTERVAL: Duration = Duration::from_secs(3600);

/// The last published watermarks and when they were published.
#[derive(Debug, Clone, Copy)]
pub struct LastRenewal {
    pub published: Watermarks,
    pub at: Instant,
}

/// Renews the session until the client is closed. Holds only a weak reference, so dropping the last client ends the
/// session.
pub(super) async fn renew(client: Weak<Inner>, node: Arc<Node>, shutdown: CancellationToken) {
    let Some(mut session) = client.upgrade().map(|client| client.current()) else { return };
    let mut last = initial(&session);
    let stopping = node.tasks.stopping();
    loop {
        tokio::select! {
            biased;
            // The node is stopping and accepts no more proposals, so the session cannot be ended here. It expires, or the next
            // startup ends it.
            () = stopping.cancelled() => return,
            () = shutdown.cancelled() => break,
            () = node.config.idle.sleep(node.config.sessions.renew_interval_min) => {}
        }
        let Some(client) = client.upgrade() else { break };
        let current = client.current();
        if current.id() != session.id() {
            session = current;
            last = initial(&session);
        }
        let publishable = session.publishable(|| node.rows.applied());
        let garbage = || has_garbage_between(&node, last.published.read_watermark, publishable.read_watermark);
        if has_clock_stepped(&node) {
            node.config.idle.record_activity();
        }
        let mut interval_max = node.config.sessions.renew_interval_max;
        if node.config.idle.is_idle() && node.config.idle.since_last_entry() < IDLE_ENTRY_INTERVAL {
            node.idle_sessions.lock().insert(session.id());
            interval_max = Duration::MAX;
        }
        if !is_due(last, publishable, interval_max, garbage) {
            continue;
        }
        match publish(&node, &session).await {
            Ok(published) => last = LastRenewal { published, at: Instant::now() },
            Err(RenewError::Ended) => {
                if let Err(error) = client.replace(&session).await {
                    tracing::warn!(%error, "cannot replace the expired metadata session");
                }
            }
            Err(RenewError::Propose(error)) => {
                node.config.idle.record_activity();
                tracing::warn!(%error, session = %session.id(), "cannot renew the metadata session; retrying");
            }
        }
    }
    // The session may have been replaced since the last iteration.
    let session = client.upgrade().map_or(session, |client| client.current());
    end(&node, &session).await;
}

/// Whether the wall clock disagrees with the log's time. If so, the server must not idle: only a new entry corrects the time.
fn has_clock_stepped(node: &Node) -> bool {
    let wall = node.clock.wall().0;
    wall.saturating_add(SLACK_MS) < node.applied.times().date.0
        || wall.abs_diff(node.estimated_time().0) > CLOCK_TOLERANCE_MS
}

/// The watermarks implied by a session's registration.
fn initial(session: &Session) -> LastRenewal {
    let published = session.publishable(|| LogIndex(0));
    LastRenewal { published: Watermarks { write_watermark: 0, ..published }, at: Instant::now() }
}

/// Whether to renew: the interval has passed, or a watermark has advanced in a way that unblocks garbage collection. A
/// read watermark that passes no garbage does not count, so an idle node writes as little as possible.
pub fn is_due(
    last: LastRenewal,
    publishable: Watermarks,
    interval_max: Duration,
    has_garbage_between: impl FnOnce() -> bool,
) -> bool {
    last.at.elapsed() >= interval_max
        || publishable.write_watermark > last.published.write_watermark
        || (publishable.read_watermark > last.published.read_watermark && has_garbage_between())
}

/// Whether any garbage row was created in the index range `(after, up_to]`.
fn has_garbage_between(node: &Node, after: LogIndex, up_to: LogIndex) -> bool {
    let bound = |index: u64| {
        let mut key = vec![GarbageRow::TABLE as u8];
        key.extend_from_slice(&index.to_be_bytes());
        key
    };
    let mut found = false;
    let scanned = RowsAt(node.rows.view()).scan(
        &bound(after.0.saturating_add(1)),
        Some(&bound(up_to.0.saturating_add(1))),
        &mut |_, _| {
            found = true;
            ControlFlow::Break(())
        },
    );
    if let Err(error) = scanned {
        tracing::error!(%error, "cannot read garbage rows");
        return true;
    }
    found
}

enum RenewError {
    Ended,
    Propose(ProposeError),
}

/// Publishes the current watermarks. The session obeys them even before it proposes them, because the proposal may commit
/// although no response arrives.
async fn publish(node: &Node, session: &Arc<Session>) -> Result<Watermarks, RenewError> {
    let published = session.commit_to_publishable(|| node.rows.applied());
    let renewal = Operation::RenewSession {
        id: session.id(),
        write_watermark: published.write_watermark,
        read_watermark: published.read_watermark,
    };
    // A lower bound on the index of the renewal. The index in the response is no such bound: after a retry, it can be later than
    // the entry at which the renewal took effect.
    let earliest = LogIndex(node.rows.applied().0 + 1);
    let response = node.proposer.in_session(session, &[renewal]).await.map_err(RenewError::Propose)?;
    match response.outcomes.as_slice() {
        [Outcome::Done] => {
            session.writes().renewed(earliest);
            Ok(published)
        }
        [Outcome::Rejected(Rejection::SessionEnded)] => Err(RenewError::Ended),
        other => panic!("unexpected outcome of RenewSession: {other:?}"),
    }
}

/// Ends the session. If that fails, the session expires.
async fn end(node: &Node, session: &Arc<Session>) {
    let (tickets, views) = session.outstanding();
    if tickets > 0 || views > 0 {
        tracing::warn!(session = %session.id(), tickets, views, "closing a metadata session that still has open tickets or views");
    }
    let end = Operation::EndSession { id: session.id(), last_renewal: None };
    match node.proposer.in_session(session, &[end]).await {
        Ok(_) => {}
        Err(error) => {
            tracing::info!(%error, session = %session.id(), "cannot end the metadata session; it will expire")
        }
    }
}
