//! `cairn node remove`: a node that is gone for good is forgotten, once nothing of it is needed.
//!
//! ```text
//! away? -> its drives given up -> what they held rebuilt elsewhere -> its seat in the log given back -> forgotten
//! ```
//! Each step is an operation in the log, and the command may be said again at any of them. The log has the last word: it refuses to forget
//! a node while it counts a chunk on one of its drives (invariant 6). Its drives stay known as removed, so that a node that turns up again is told
//! so, and does not become a member with old data.

use cairn_cluster::Standing;
use cairn_core::{DriveId, NodeId};
use cairn_repair::census::drive_states;
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState, VoterRow};
use cairn_state_machine::{Operation, Outcome, RowError, RowSource};
use serde::{Deserialize, Serialize};

use crate::admin::Admin;
use crate::admin::node_lookup::{FindError, find};

/// Where it is asked for: `POST`, with `node`, and `gone=yes` where its drives are to be given up now.
pub const REMOVE_PATH: &str = "/.cairn/v1/nodes/remove";

/// How far it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// Which node.
    pub node: String,
    /// Its address, or else its id.
    pub name: String,
    /// Whether it is forgotten.
    pub removed: bool,
    /// Chunks that the log still counts on its drives: they are being rebuilt elsewhere.
    pub chunks_left: u64,
}

/// Why a node is not removed. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RemovalError {
    /// It is not clear which node is meant.
    #[error(transparent)]
    Find(#[from] FindError),
    /// It is a node that should stay, or not yet one that is gone.
    #[error("{0}")]
    Refused(String),
    /// The log cannot be asked, or would not do it.
    #[error("{0}")]
    Unavailable(String),
}

fn unavailable(error: impl std::fmt::Display) -> RemovalError {
    RemovalError::Unavailable(error.to_string())
}

/// Goes as far as can be gone now.
pub async fn remove(admin: &Admin, asked: &str, gone: bool) -> Result<Removal, RemovalError> {
    let refused = |why: String| Err(RemovalError::Refused(why));
    let status = admin.own_status().await.map_err(unavailable)?;
    let found = find(&status.nodes, asked)?;
    let (id, name) = (found.id.clone(), found.name().to_owned());
    let Some(outlook) = &admin.outlook else { return refused("it is the only node".to_owned()) };
    let node: NodeId = id.parse().map_err(|_| unavailable("a node without an id"))?;
    if node == outlook.me.node || outlook.members.borrow().standing(node) == Standing::Alive {
        return refused(format!("node {name} is alive: stop it first, if it is to leave for good"));
    }
    let view = admin.client.read().await.map_err(unavailable)?;
    let own = |row: &DriveRow| row.node == node && row.state != DriveState::Removed;
    let drives: Vec<(DriveId, DriveRow)> =
        drive_states(&view).map_err(unavailable)?.into_iter().filter(|(_, row)| own(row)).collect();
    let kept: Vec<&(DriveId, DriveRow)> = drives.iter().filter(|(_, row)| row.state != DriveState::Lost).collect();
    if !kept.is_empty() {
        if !gone {
            return refused(format!(
                "the drives of node {name} are not given up yet: that happens when it has been away for the grace time, or now, with --gone"
            ));
        }
        let lost = |(drive, row): &&(DriveId, DriveRow)| Operation::SetDriveState {
            drive: *drive,
            from: row.state,
            to: DriveState::Lost,
        };
        settle(admin, kept.iter().map(lost).collect()).await?;
    }
    let mut chunks_left = 0;
    for (drive, _) in &drives {
        chunks_left += DriveLedgerRow::get(&view, drive).map_err(unavailable)?.map_or(0, |ledger| ledger.chunks);
    }
    if chunks_left > 0 {
        return Ok(Removal { node: id, name, removed: false, chunks_left });
    }
    for member in members(&view, node).map_err(unavailable)? {
        admin.client.dismiss(member).await.map_err(unavailable)?;
    }
    drop(view);
    settle(admin, vec![Operation::RemoveNode(node)]).await?;
    Ok(Removal { node: id, name, removed: true, chunks_left: 0 })
}

/// The ids under which a node takes part in the log.
fn members(rows: &impl RowSource, node: NodeId) -> Result<Vec<u64>, RowError> {
    let mut members = Vec::new();
    VoterRow::scan(rows, &[Table::Voter as u8], |member, row| {
        if row.node == Some(node) {
            members.push(member);
        }
        std::ops::ControlFlow::Continue(())
    })?;
    // The first voter was never admitted: only its node's row names it.
    let seat = cairn_state_machine::rows::topology::NodeRow::get(rows, &node)?.and_then(|row| row.voter);
    members.extend(seat.filter(|seat| !members.contains(seat)));
    Ok(members)
}

async fn settle(admin: &Admin, operations: Vec<Operation>) -> Result<(), RemovalError> {
    let outcomes = admin.client.propose(operations).await.map_err(unavailable)?;
    match outcomes.into_iter().find_map(|outcome| match outcome {
        Outcome::Refused(refusal) => Some(refusal),
        _ => None,
    }) {
        Some(refusal) => Err(unavailable(refusal)),
        None => Ok(()),
    }
}
