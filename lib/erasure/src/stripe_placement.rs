//! The locations of a stripe's chunks, as recorded in its row.

use cairn_core::chunk::ChunkName;
use cairn_core::stripe::StripeShape;
use cairn_core::{ChunkError, DriveId, StripeId, WriteId};

/// The drive and write attempt that hold one position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkLocation {
    pub drive: DriveId,
    pub write: WriteId,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StripePlacement {
    pub id: StripeId,
    pub shape: StripeShape,
    /// One entry per position, data first.
    pub positions: Vec<ChunkLocation>,
}

impl StripePlacement {
    pub fn chunk(&self, position: u8) -> ChunkName {
        ChunkName { stripe: self.id, position, write: self.positions[position as usize].write }
    }

    pub(crate) fn check(&self) {
        assert_eq!(
            self.positions.len(),
            self.shape.geometry.positions(),
            "{} has a location for each position",
            self.id
        );
    }
}

#[derive(Debug, Clone, thiserror::Error)]
#[error("position {position}: {error}")]
pub struct PositionFault {
    pub position: u8,
    pub drive: DriveId,
    #[source]
    pub error: ChunkError,
}

pub(crate) fn format_faults(faults: &[PositionFault]) -> String {
    let messages: Vec<String> = faults.iter().map(PositionFault::to_string).collect();
    messages.join("; ")
}
