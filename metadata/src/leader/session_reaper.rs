//! Ends the sessions of processes that are gone.
//!
//! - At startup a node immediately ends the sessions of its previous process. It need not wait for them to expire: it
//!   holds the drive locks, so that process has exited, and everything it sent was either rejected or is earlier in the
//!   log. As a further guard, the operation names the session's last renewal.
//! - The leader ends any other session that has not been renewed within the session timeout; see `ExpiryTracker`.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::watch::Sender;
use cairn_core::{LogIndex, SessionId};
use cairn_state_machine::rows::session::SessionRow;
use cairn_state_machine::{Operation, Row};

use crate::client::view::RowsAt;
use crate::leader::session_expiry::ExpiryTracker;
use crate::node::Inner as Node;

const CHECKS_PER_TIMEOUT: u32 = 6;

const END_BATCH_MAX: usize = 256;

/// Delay before retrying to end the previous process's sessions.
const SWEEP_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn reap_expired_sessions(node: Arc<Node>) {
    let mut leadership = node.raft.leadership();
    loop {
        let Ok(known) = leadership.wait_for(|known| known.leader == Some(node.config.voter)).await else { return };
        // Timers restart in each new term.
        let mut expiry = ExpiryTracker::default();
        let interval = node.config.sessions.timeout / CHECKS_PER_TIMEOUT;
        while node.raft.is_leader() && node.raft.leadership().borrow().term == known.term {
            if has_quorum(&node, interval).await {
                end_expired(&node, &mut expiry).await;
            }
            tokio::select! {
                biased;
                () = node.config.idle.sleep(interval) => {}
                changed = leadership.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Ends the sessions of this node's previous process, then sets `swept`.
pub(crate) async fn sweep_until_done(node: Arc<Node>, swept: Sender<bool>) {
    let work = async {
        while !sweep(&node).await {
            tokio::time::sleep(SWEEP_RETRY_INTERVAL).await;
        }
        swept.replace(true);
    };
    tokio::select! {
        biased;
        _ = node.failure.wait() => {}
        () = work => {}
    }
}

/// Makes one attempt to end the sessions of this node's previous process. Returns whether it succeeded.
async fn sweep(node: &Node) -> bool {
    // Apply everything committed so far, or the most recently registered session could be missed.
    let Some(index) = node.leader.read_index_with_retry().await else { return false };
    let mut applied = node.applied.watch();
    if applied.wait_for(|applied| *applied >= index).await.is_err() {
        return false;
    }
    let own = node.own_sessions();
    let is_from_previous_process = |row: &SessionRow, id: &SessionId| row.node == node.config.node && !own.contains(id);
    match SessionRow::all(&RowsAt(node.rows.view())) {
        Ok(sessions) => {
            let old: Vec<_> = sessions
                .iter()
                .filter(|(id, row)| is_from_previous_process(row, id))
                .map(|(id, row)| (*id, row.renewed))
                .collect();
            end(node, &old).await
        }
        Err(error) => {
            tracing::error!(%error, "cannot read session rows");
            false
        }
    }
}

/// Whether this leader has a quorum and has applied all acknowledged entries. Without a quorum, renewals cannot commit
/// either, and a proposal to end a session would sit in the log and take effect when the quorum returns.
async fn has_quorum(node: &Node, timeout: Duration) -> bool {
    let confirmed = async {
        let index = node.raft.read_index().await.ok()?;
        node.applied.watch().wait_for(|applied| *applied >= index).await.ok().map(drop)
    };
    tokio::time::timeout(timeout, confirmed).await.is_ok_and(|confirmed| confirmed.is_some())
}

async fn end_expired(node: &Node, expiry: &mut ExpiryTracker) {
    let sessions = match SessionRow::all(&RowsAt(node.rows.view())) {
        Ok(sessions) => sessions,
        Err(error) => {
            tracing::error!(%error, "cannot read session rows");
            return;
        }
    };
    let idle = std::mem::take(&mut *node.idle_sessions.lock());
    let renewals: Vec<_> =
        sessions.iter().filter(|(id, _)| !idle.contains(id)).map(|(id, row)| (*id, row.renewed)).collect();
    let expired = expiry.observe(node.clock.elapsed(), node.config.sessions.timeout, &renewals);
    for (id, renewed) in &expired {
        tracing::warn!(session = %id, %renewed, "ending a metadata session that was not renewed in time");
    }
    end(node, &expired).await;
}

/// Ends each session unless it has been renewed since. Returns whether all proposals succeeded.
async fn end(node: &Node, sessions: &[(SessionId, LogIndex)]) -> bool {
    for batch in sessions.chunks(END_BATCH_MAX) {
        let ends: Vec<_> =
            batch.iter().map(|&(id, renewed)| Operation::EndSession { id, last_renewal: Some(renewed) }).collect();
        if let Err(error) = node.proposer.without_session(&ends).await {
            tracing::warn!(%error, "cannot end expired metadata sessions; retrying");
            return false;
        }
    }
    true
}
