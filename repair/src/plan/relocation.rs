//! Positions that are sound and are to be elsewhere: those on drives that are drained, and those that the ring would put elsewhere.

use cairn_core::{DriveId, StripeId};
use cairn_state_machine::rows::stripe::StripeRow;

use crate::jobs::JobKind;

/// The most stripes in one plan. They wait behind everything that is exposed, so a plan of them is soon out of date.
pub const PLAN_RELOCATIONS_MAX: usize = 4 * 1024;

/// A stripe of which positions are to go to other drives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relocation {
    /// Which stripe.
    pub stripe: StripeId,
    /// The stripe as the plan saw it: what the compare-and-set compares with.
    pub row: StripeRow,
    /// The positions, in the order in which they move.
    pub positions: Vec<Leaving>,
    /// On whose account.
    pub job: JobKind,
}

impl Relocation {
    /// What it takes in memory. Should a chunk's own drive fail, it is made out of others.
    pub fn memory_bytes(&self) -> u64 {
        super::one_decoded(&self.row)
    }
}

/// One position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leaving {
    /// Which.
    pub position: u8,
    /// Where it is to go; none for wherever the ring would have it next.
    pub to: Option<DriveId>,
}
