//! Errors of a repair pass. The next pass starts from the rows again, so no error loses work.

use cairn_core::{ChunkError, DriveId, StripeId};
use cairn_metadata::{ProposeError, ReadError};
use cairn_placement::PlaceError;
use cairn_state_machine::{Rejection, RowError};

use crate::throttle::Halted;

#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The metadata could not be read. Try again in the next pass.
    #[error("cannot read the metadata")]
    Read(#[from] ReadError),
    /// A row is corrupt, or its drives do not respond. An operator must investigate; nothing is repaired based on that row.
    #[error("cannot read a metadata row")]
    Rows(#[from] RowError),
    /// A proposal failed or has an unknown outcome. The next pass sees whether it took effect.
    #[error("cannot commit a metadata change")]
    Propose(#[from] ProposeError),
    /// The state machine rejected a change because the rows changed after it was planned.
    #[error("rejected: {0}")]
    Rejected(Rejection),
    /// A drive request failed. Its positions are retried in the next pass.
    #[error("a drive failed")]
    Drive(#[from] ChunkError),
    /// Fewer than k chunks are readable. The data is unavailable until a drive returns.
    #[error("{stripe} cannot be decoded: {reason}")]
    Undecodable { stripe: StripeId, reason: String },
    /// A stripe's table of contents omits some of its live extents. The stripe is left in place, because its data may
    /// still be needed, and an operator must investigate.
    #[error("{stripe} has {counted} live extents, but its table of contents lists only {listed} of them")]
    IncompleteToc {
        stripe: StripeId,
        /// Number of live extents according to the rows.
        counted: usize,
        /// How many of the live extents the table of contents lists.
        listed: usize,
    },
    /// Repair is paused or the daemon is stopping. The work is planned again.
    #[error("repair is paused or stopping")]
    Halted,
    /// No drive is eligible for the position. It waits until one is.
    #[error("no eligible drive for a position of {0}")]
    NoDrive(StripeId),
    /// A new stripe could not be placed or committed. Its extents stay where they are.
    #[error("cannot write a stripe")]
    Place(#[from] PlaceError),
    /// The target drive or its node failed. The position is written to another drive.
    #[error("cannot write a chunk to drive {drive}: {reason}")]
    Write { drive: DriveId, reason: String },
    /// A drive failed read-back verification. The position is written to another drive.
    #[error("drive {0} does not read back what was written")]
    ReadBack(DriveId),
}

impl From<Halted> for RepairError {
    fn from(_: Halted) -> Self {
        Self::Halted
    }
}
