//! Renews a session, publishes its watermarks, and ends it when the client is closed.

use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::LogIndex;
use cairn_state_machine::rows::garbage::GarbageRow;
use cairn_state_machine::{Operation, Outcome, Refusal, Row, RowSource};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Inner;
use crate::error::ProposeError;
use crate::node::Inner as Node;
use crate::session::Session;
use crate::session::marks::Published;
use crate::view::RowsAt;

/// The last published watermarks and when they were published.
#[derive(Debug, Clone, Copy)]
struct Last {
    said: Published,
    at: Instant,
}

/// Renews the session until the client is closed. Holds only a weak reference, so dropping the last client ends the
/// session.
pub(super) async fn renew(client: Weak<Inner>, node: Arc<Node>, ending: CancellationToken) {
    let Some(mut session) = client.upgrade().map(|client| client.current()) else { return };
    let mut last = first(&session);
    let stopping = node.tasks.stopping();
    loop {
        tokio::select! {
            biased;
            // The node accepts no more proposals. The session expires, or the next startup ends it.
            () = stopping.cancelled() => return,
            () = ending.cancelled() => break,
            () = tokio::time::sleep(node.config.sessions.renew_at_most) => {}
        }
        let Some(client) = client.upgrade() else { break };
        let current = client.current();
        if current.id() != session.id() {
            session = current;
            last = first(&session);
        }
        let may_say = session.publishable(|| node.rows.applied());
        let garbage = || garbage_between(&node, last.said.reads_from, may_say.reads_from);
        if !is_due(last, may_say, node.config.sessions.renew_at_least, garbage) {
            continue;
        }
        match say(&node, &session).await {
            Ok(said) => last = Last { said, at: Instant::now() },
            Err(Failed::Ended) => {
                if let Err(error) = client.replace(&session).await {
                    tracing::warn!(%error, "cannot replace the expired metadata session");
                }
            }
            Err(Failed::Propose(error)) => {
                tracing::warn!(%error, session = %session.id(), "cannot renew the metadata session; retrying");
            }
        }
    }
    // The session may have been replaced since the last iteration.
    let session = client.upgrade().map_or(session, |client| client.current());
    end(&node, &session).await;
}

/// The watermarks implied by a session's registration.
fn first(session: &Session) -> Last {
    let said = session.publishable(|| LogIndex(0));
    Last { said: Published { commits_from: 0, ..said }, at: Instant::now() }
}

/// Whether to renew: the interval has passed, or a watermark has advanced in a way that unblocks garbage collection. A
/// read watermark that passes no garbage does not count, so an idle node writes as little as possible.
fn is_due(last: Last, may_say: Published, at_least: Duration, garbage_between: impl FnOnce() -> bool) -> bool {
    last.at.elapsed() >= at_least
        || may_say.commits_from > last.said.commits_from
        || (may_say.reads_from > last.said.reads_from && garbage_between())
}

/// Whether any garbage row was created in the index range `(after, up_to]`.
fn garbage_between(node: &Node, after: LogIndex, up_to: LogIndex) -> bool {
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

enum Failed {
    Ended,
    Propose(ProposeError),
}

/// Publishes the current watermarks. They bind the session from before the proposal, which may commit even if no
/// response arrives.
async fn say(node: &Node, session: &Arc<Session>) -> Result<Published, Failed> {
    let said = {
        let mut marks = session.marks();
        let said = marks.publishable(node.rows.applied());
        marks.promise(said);
        said
    };
    let renewal =
        Operation::RenewSession { id: session.id(), commits_from: said.commits_from, reads_from: said.reads_from };
    // Not the index of the response: that of a repeated request is later than the one at which it took effect.
    let earliest = LogIndex(node.rows.applied().0 + 1);
    let answer = node.proposer.in_session(session, &[renewal]).await.map_err(Failed::Propose)?;
    match answer.outcomes.as_slice() {
        [Outcome::Done] => {
            session.marks().renewed(earliest);
            Ok(said)
        }
        [Outcome::Refused(Refusal::SessionEnded)] => Err(Failed::Ended),
        other => panic!("unexpected outcome of RenewSession: {other:?}"),
    }
}

/// Ends the session. If that fails, the session expires.
async fn end(node: &Node, session: &Arc<Session>) {
    let (tickets, views) = session.marks().outstanding();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn renewal_is_due_only_on_timeout_or_useful_progress() {
        let said = Published { commits_from: 4, reads_from: LogIndex(10) };
        let last = Last { said, at: Instant::now() };
        let at_least = Duration::from_secs(10);
        assert!(!is_due(last, said, at_least, || panic!("garbage must not be scanned")));
        let wrote = Published { commits_from: 5, ..said };
        assert!(is_due(last, wrote, at_least, || false));
        let read = Published { reads_from: LogIndex(11), ..said };
        assert!(!is_due(last, read, at_least, || false));
        assert!(is_due(last, read, at_least, || true));
        tokio::time::advance(at_least).await;
        assert!(is_due(last, said, at_least, || false));
    }
}
