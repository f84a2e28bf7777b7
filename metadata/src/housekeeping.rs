//! Ends the sessions of processes that are gone.
//!
//! - At startup a node immediately ends the sessions of its previous process. It need not wait for them to expire: it
//!   holds the drive locks, so that process has exited, and everything it sent was either rejected or is earlier in the
//!   log. As a further guard, the operation names the session's last renewal.
//! - The leader ends any other session that has not been renewed within the session timeout; see `ExpiryTracker`.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::follow::Sender;
use cairn_core::{LogIndex, SessionId};
use cairn_state_machine::row::table_end;
use cairn_state_machine::rows::session::SessionRow;
use cairn_state_machine::{Operation, Row, RowError, RowSource};
use core::ops::ControlFlow;

use crate::expiry::Expiry;
use crate::node::Inner as Node;
use crate::view::RowsAt;

/// Number of expiry checks per session timeout.
const LOOKS_PER_TERM: u32 = 6;

/// Maximum number of sessions ended by one proposal.
const ENDED_AT_ONCE: usize = 256;

/// Delay before retrying to end the previous process's sessions.
const SWEEP_AGAIN: Duration = Duration::from_secs(1);

/// Ends expired sessions whenever this node is the leader.
pub(crate) async fn keep_house(node: Arc<Node>) {
    let stopping = node.tasks.stopping();
    let mut leadership = node.raft.leadership();
    loop {
        let leads = |known: &crate::raft::Leadership| known.leader == Some(node.config.voter);
        let term = tokio::select! {
            biased;
            () = stopping.cancelled() => return,
            known = leadership.wait_for(leads) => match known {
                Ok(known) => known.term,
                Err(_) => return,
            },
        };
        // Timers restart in each new term.
        let mut expiry = Expiry::default();
        let look = node.config.sessions.term / LOOKS_PER_TERM;
        while node.raft.leads() && node.raft.leadership().borrow().term == term {
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                () = async {
                    if is_heard(&node, look).await {
                        end_silent(&node, &mut expiry).await;
                    }
                } => {}
            }
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                () = tokio::time::sleep(look) => {}
                changed = leadership.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Ends the sessions of this node's previous process, then sets `swept`.
pub(crate) async fn sweep_until_done(node: Arc<Node>, swept: Sender<bool>) {
    let stopping = node.tasks.stopping();
    let work = async {
        while !sweep(&node).await {
            tokio::time::sleep(SWEEP_AGAIN).await;
        }
        swept.replace(true);
    };
    tokio::select! {
        biased;
        () = stopping.cancelled() => {}
        _ = node.failure.happened() => {}
        () = work => {}
    }
}

/// Returns whether it succeeded.
async fn sweep(node: &Node) -> bool {
    // Apply everything committed so far, or the most recently registered session could be missed.
    let Some(index) = node.leader.until_read_index().await else { return false };
    let mut applied = node.applied.watch();
    if applied.wait_for(|applied| *applied >= index).await.is_err() {
        return false;
    }
    let own = node.own_sessions();
    let before = |row: &SessionRow, id: &SessionId| row.node == node.config.node && !own.contains(id);
    match sessions(&RowsAt(node.rows.view())) {
        Ok(sessions) => {
            let old: Vec<_> =
                sessions.iter().filter(|(id, row)| before(row, id)).map(|(id, row)| (*id, row.renewed)).collect();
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
async fn is_heard(node: &Node, patience: Duration) -> bool {
    let heard = async {
        let index = node.raft.read_index().await.ok()?;
        node.applied.watch().wait_for(|applied| *applied >= index).await.ok().map(drop)
    };
    tokio::time::timeout(patience, heard).await.is_ok_and(|heard| heard.is_some())
}

async fn end_silent(node: &Node, expiry: &mut Expiry) {
    let sessions = match sessions(&RowsAt(node.rows.view())) {
        Ok(sessions) => sessions,
        Err(error) => {
            tracing::error!(%error, "cannot read session rows");
            return;
        }
    };
    let renewals: Vec<_> = sessions.iter().map(|(id, row)| (*id, row.renewed)).collect();
    let silent = expiry.observe(node.clock.elapsed(), node.config.sessions.term, &renewals);
    for (id, renewed) in &silent {
        tracing::warn!(session = %id, %renewed, "ending a metadata session that was not renewed in time");
    }
    end(node, &silent).await;
}

/// Ends each session unless it has been renewed since. Returns whether all proposals succeeded.
async fn end(node: &Node, sessions: &[(SessionId, LogIndex)]) -> bool {
    for some in sessions.chunks(ENDED_AT_ONCE) {
        let ends: Vec<_> =
            some.iter().map(|&(id, renewed)| Operation::EndSession { id, last_renewal: Some(renewed) }).collect();
        if let Err(error) = node.proposer.without_session(&ends).await {
            tracing::warn!(%error, "cannot end expired metadata sessions; retrying");
            return false;
        }
    }
    true
}

fn sessions(rows: &dyn RowSource) -> Result<Vec<(SessionId, SessionRow)>, RowError> {
    let mut found = Vec::new();
    let mut damaged = None;
    let table = [SessionRow::TABLE as u8];
    rows.scan(&table, Some(&table_end(SessionRow::TABLE)), &mut |key, value| {
        let id = key[1..].try_into().map(SessionId::from_bytes);
        match (id, SessionRow::decode(key, value)) {
            (Ok(id), Ok(row)) => {
                found.push((id, row));
                ControlFlow::Continue(())
            }
            (Err(_), _) => {
                damaged = Some(RowError::Damaged { key: format!("{key:02x?}"), what: "invalid session key".into() });
                ControlFlow::Break(())
            }
            (_, Err(error)) => {
                damaged = Some(error);
                ControlFlow::Break(())
            }
        }
    })?;
    damaged.map_or(Ok(found), Err)
}
