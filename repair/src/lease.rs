//! Elects the repair leader: the session that holds the repair lease. A lease ends only with its session, never by a
//! timestamp, so a crashed daemon is succeeded once its session expires.

use cairn_core::{LogIndex, NodeId, SessionId};
use cairn_metadata::Client;
use cairn_state_machine::rows::session::{Lease, LeaseRow, SessionRow};
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};

use crate::error::RepairError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leader {
    pub session: SessionId,
    pub node: NodeId,
    /// The log index at which it took the lease.
    pub since: LogIndex,
}

/// The role of this process's daemon.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Leadership {
    /// The lease has not been checked yet, or the check failed.
    #[default]
    Unknown,
    /// It holds the lease, and its status is authoritative.
    Leading,
    /// Another daemon holds the lease. The local status has no redundancy data.
    Following(Leader),
}

/// The current lease holder, if any.
pub fn leader(rows: &impl RowSource) -> Result<Option<Leader>, RowError> {
    let Some(lease) = LeaseRow::get(rows, &Lease::Repair)? else { return Ok(None) };
    let session = SessionRow::get(rows, &lease.holder)?;
    Ok(session.map(|row| Leader { session: lease.holder, node: row.node, since: lease.since }))
}

/// Whether this client's session holds the lease, according to possibly stale rows. That is enough to start work,
/// because the state machine validates every change.
pub(crate) fn is_held(client: &Client) -> Result<bool, RowError> {
    Ok(leader(&client.read_stale())?.is_some_and(|leader| leader.session == client.session()))
}

/// Takes the lease if it is free.
pub(crate) async fn acquire(client: &Client) -> Result<Leadership, RepairError> {
    let session = client.session();
    let view = client.read().await?;
    let known = leader(&view)?;
    drop(view);
    match known {
        Some(leader) if leader.session == session => Ok(Leadership::Leading),
        Some(leader) => Ok(Leadership::Following(leader)),
        None => {
            let outcomes = client.propose(vec![Operation::TakeLease { lease: Lease::Repair, session }]).await?;
            // If another daemon won the race, the next check finds it in the rows.
            let taken = matches!(outcomes.first(), Some(Outcome::Done));
            Ok(if taken { Leadership::Leading } else { Leadership::Unknown })
        }
    }
}
