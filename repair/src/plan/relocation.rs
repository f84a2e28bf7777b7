//! Planned moves of intact chunks, for draining and rebalancing.

use cairn_core::{DriveId, StripeId};
use cairn_state_machine::rows::stripe::StripeRow;

use crate::status::jobs::JobKind;

/// Maximum relocations per plan. They run after all rebuilds, so a long list would become stale.
pub const PLAN_RELOCATIONS_MAX: usize = 4 * 1024;

/// A stripe with positions to move to other drives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relocation {
    pub stripe: StripeId,
    /// Its row at planning time, which is the expected value for the compare-and-set.
    pub row: StripeRow,
    pub positions: Vec<PositionMove>,
    /// The job that the work is counted toward.
    pub job: JobKind,
}

impl Relocation {
    /// The memory needed if a chunk's own drive fails and it must be decoded.
    pub fn memory_bytes(&self) -> u64 {
        super::decode_memory_bytes(&self.row)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PositionMove {
    pub position: u8,
    /// The target drive, or `None` to let the ring choose.
    pub to: Option<DriveId>,
}
