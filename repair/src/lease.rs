//! Elects the repair leader: the session that holds the repair lease. A lease ends only with its session, never by a
//! timestamp, so a crashed daemon is succeeded once its session expires.
//!
//! During an upgrade, a daemon of the new release takes the lease from one of the earlier release. Nodes of release 0.4.0 write
//! stripes that do not survive a node while another node restarts, and do not spread them. The rolling restart could then never
//! go on to the second node.

use cairn_core::{LogIndex, NodeId, SessionId};
use cairn_metadata::Client;
use cairn_state_machine::rows::session::{Lease, LeaseRow, SessionRow};
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};

use crate::error::RepairError;
use crate::throttle::peers::RepairPeers;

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

/// Takes the lease if it is free, or held by a node of an earlier release.
pub(crate) async fn acquire(client: &Client, peers: Option<&dyn RepairPeers>) -> Result<Leadership, RepairError> {
    let session = client.session();
    let known = leader(&client.read().await?)?;
    let mut operations = Vec::new();
    if let Some(leader) = known {
        if leader.session == session {
            return Ok(Leadership::Leading);
        }
        if !runs_earlier_release(client, peers, leader.node).await {
            return Ok(Leadership::Following(leader));
        }
        // End its session, as if that had expired. Its daemon then opens a new one.
        if let Some(row) = SessionRow::get(&client.read().await?, &leader.session)? {
            tracing::info!(node = %leader.node, "taking the repair lease from a node of an earlier release");
            operations.push(Operation::EndSession { id: leader.session, last_renewal: Some(row.renewed) });
        }
    }
    operations.push(Operation::TakeLease { lease: Lease::Repair, session });
    // If another daemon won the race, the next check finds it in the rows.
    let is_taken = matches!(client.propose(operations).await?.last(), Some(Outcome::Done));
    Ok(if is_taken { Leadership::Leading } else { Leadership::Unknown })
}

async fn runs_earlier_release(client: &Client, peers: Option<&dyn RepairPeers>, node: NodeId) -> bool {
    match peers {
        Some(peers) if client.machine_version() < client.version_max() => {
            peers.version_max(node).await.is_some_and(|version| version < client.version_max())
        }
        _ => false,
    }
}
