//! Removing drives from the books that nothing is left on.
//!
//! - One that was drained, once every position of it is elsewhere. Its garbage may still lie there: whoever reads by an older
//!   view finds it for as long as the drive is plugged in, and decodes around it afterwards. While the other drives are fewer than
//!   a stripe is wide it stays: somebody may want it back.
//! - One that was lost, once every position was rebuilt elsewhere and no garbage is counted. Only where no node is watched: of a
//!   node that may come back the drive may come back as well, however little it is missed, and from there no road would lead.

use cairn_metadata::Client;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveState};
use cairn_state_machine::{Operation, Outcome, Row};

use crate::census::{drive_states, standard};
use crate::error::RepairError;

/// Proposes it for every drained drive, and with `lost` for every lost one, that the ledger counts nothing on; how many were
/// removed. The state machine judges the ledger again (invariant 6).
pub async fn remove(client: &Client, lost: bool) -> Result<u64, RepairError> {
    let view = client.read().await?;
    let mut operations = Vec::new();
    let states = drive_states(&view)?;
    let active = states.values().filter(|row| row.state == DriveState::Active).count();
    let enough = active >= standard(&view)?.positions();
    for (drive, row) in states {
        let ledger = DriveLedgerRow::get(&view, &drive)?.unwrap_or_default();
        let done = match row.state {
            DriveState::Draining => enough && ledger.chunks == 0,
            DriveState::Lost => lost && ledger == DriveLedgerRow::default(),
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
