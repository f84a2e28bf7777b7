//! Repair between a disaster recovery and `cairn recover finish` (`docs/design/backup.md#recovery`).
//!
//! The rows are those of an earlier log index, but the drives hold what was written after it. A chunk of that lost history is
//! **unknown**: no row references it, and the quarantine keeps it.
//!
//! ```text
//! unknown chunk of a known stripe     the position was moved       -> adopted with MovePosition
//! unknown stripe, known extents       the stripe was rewritten     -> adopted with MoveExtent
//! unknown stripe, unknown extents     objects were written         -> can be salvaged as files
//! ```
//!
//! - `adoption`: the task that walks the drives, adopts moved data and counts the rest
//! - `unknown`: reads and classifies the table of contents of an unknown stripe
//! - [`salvage`]: lists and reads the extents that the rows do not know
//! - [`assembler`]: finds the writes of which every extent is present

pub(crate) mod adoption;
pub mod assembler;
pub mod salvage;
mod unknown;

use std::collections::BTreeSet;

use cairn_core::{DriveId, LogIndex};
use cairn_metadata::Client;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::topology::DriveState;
use cairn_state_machine::{RowError, RowSource};

use crate::scan::drive_states;
use crate::scan::quarantine::Quarantine;

pub(crate) use cairn_metadata_jobs::RECOVERING;

/// The findings of the current or last adoption pass.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AdoptionReport {
    /// The log index at which the adoption pass ended. `None` while it runs.
    pub completed_at: Option<LogIndex>,
    pub stripes_examined: u64,
    /// Includes this daemon's earlier adoption passes.
    pub adopted: Adopted,
    /// Adoptions that failed. The next pass tries them again.
    pub failures: u64,
    pub last_failure: Option<String>,
    /// The active or draining drives whose chunks the adoption pass has listed without an error.
    pub listed: BTreeSet<DriveId>,
    pub unknown: UnknownData,
    /// The chunks of `unknown`, grouped by the session that wrote them, because they are purged by session.
    pub quarantine: Quarantine,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Adopted {
    pub chunks: u64,
    pub extents: u64,
    pub bytes: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ChunkCount {
    pub stripes: u64,
    pub chunks: u64,
    /// The space on the drives.
    pub bytes: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnknownData {
    /// Stripes that hold only files of the metadata backup.
    pub backup: ChunkCount,
    /// Copies of data that was written before the recovered index.
    pub copies: ChunkCount,
    /// Stripes with an extent that was written after the recovered index.
    pub new: ChunkCount,
    /// Stripes whose table of contents cannot be read.
    pub unreadable: ChunkCount,
    /// Objects and parts that can be salvaged.
    pub complete_objects: u64,
    pub encrypted_objects: u64,
    pub incomplete_objects: u64,
    /// Whether there were too many objects to count exactly.
    pub is_approximate: bool,
}

/// A stale read is enough, because a recovery begins only while the node is stopped.
pub(crate) fn is_recovering(client: &Client) -> Result<bool, RowError> {
    Ok(RecoveryRow::unfinished(&client.read_stale())?.is_some())
}

/// The drives that are active or draining. The chunks of other drives are neither counted nor deleted.
pub fn drives_in_use(rows: &impl RowSource) -> Result<BTreeSet<DriveId>, RowError> {
    let states = drive_states(rows)?.into_iter();
    let in_use = states.filter(|(_, row)| matches!(row.state, DriveState::Active | DriveState::Draining));
    Ok(in_use.map(|(drive, _)| drive).collect())
}
