//! Marks empty drives as removed.
//!
//! - A draining drive is removed once all its positions have moved. It may still hold garbage: readers with older views
//!   use that while the drive is attached, and fall back to degraded reads afterwards. It is kept while the remaining
//!   drives are fewer than the stripe width, in case the operator wants it back.
//! - A lost drive is removed once all its positions are rebuilt, but only if it was replaced: by a restore, or by a drive that
//!   was added to its node in the log entry that declared it lost. Any other lost drive may return, and removal is irreversible.
//!   A replaced drive must not simply stay lost, because the link to its successor ends when the successor changes its state.
//!
//! Removal does not wait until the drive's garbage is collected, because a backup may hold that garbage for a day.

use cairn_metadata::Client;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{Operation, Outcome, Row};

use crate::error::RepairError;
use crate::scan::{drive_states, standard_geometry};

/// Removes every draining or replaced drive that holds no position. Returns how many were removed. The state machine checks the
/// ledger again (invariant 6).
pub async fn remove(client: &Client) -> Result<u64, RepairError> {
    let view = client.read().await?;
    let mut operations = Vec::new();
    let states = drive_states(&view)?;
    let active = states.values().filter(|row| row.state == DriveState::Active).count();
    let enough = active >= standard_geometry(&view)?.positions();
    let is_replaced = |lost: &DriveRow| {
        states.values().any(|row| row.state == DriveState::Active && row.node == lost.node && row.since == lost.since)
    };
    for (&drive, row) in &states {
        let ledger = DriveLedgerRow::get(&view, &drive)?.unwrap_or_default();
        let done = match row.state {
            DriveState::Draining => enough && ledger.chunks == 0,
            DriveState::Lost => ledger.chunks == 0 && (row.is_former() || is_replaced(row)),
            DriveState::Active | DriveState::Removed => false,
        };
        if done {
            operations.push(Operation::SetDriveState { drive, from: row.state, to: DriveState::Removed });
        }
    }
    drop(view);
    if operations.is_empty() {
        return Ok(0);
    }
    let outcomes = client.propose(operations).await?;
    Ok(outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Done)).count() as u64)
}
