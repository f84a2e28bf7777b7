//! Condemns orphans, which is the only way for an unreferenced chunk to become garbage.

use cairn_metadata::Client;
use cairn_state_machine::{Operation, Outcome};

use crate::error::RepairError;
use crate::plan::Orphan;

const BATCH_MAX: usize = 256;

/// Proposes each orphan and returns how many were condemned. A rejection is not an error: the chunk belongs to a write
/// in flight.
pub async fn condemn(client: &Client, orphans: &[Orphan]) -> Result<u64, RepairError> {
    let mut condemned = 0;
    for step in orphans.chunks(BATCH_MAX) {
        let operations =
            step.iter().map(|orphan| Operation::Condemn { chunk: orphan.chunk, drive: orphan.drive }).collect();
        let outcomes = client.propose(operations).await?;
        condemned += outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Done)).count() as u64;
    }
    Ok(condemned)
}
