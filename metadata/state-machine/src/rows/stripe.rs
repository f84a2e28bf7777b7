//! Stripes: their shape and the location of their chunks. The live-data counters are in a separate row, so that
//! deleting objects does not conflict with a compare-and-set move of a chunk.

use cairn_core::{ChunkName, DriveId, StripeId, StripeShape, WriteId};
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::backup::{BackupRow, BackupTarget};
use crate::rows::pack::CopyLedgerRow;
use crate::rows::profile::ProfileId;
use crate::source::{RowError, RowSource};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PlacedChunk {
    #[n(0)]
    pub drive: DriveId,
    /// The write that stored this chunk.
    #[n(1)]
    pub write: WriteId,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct StripeRow {
    #[n(0)]
    pub shape: StripeShape,
    /// Data positions first, then parity.
    #[n(1)]
    pub positions: Vec<PlacedChunk>,
    /// `None` means STANDARD.
    #[n(2)]
    pub profile: Option<ProfileId>,
}

impl StripeRow {
    pub fn profile(&self) -> ProfileId {
        self.profile.unwrap_or(ProfileId::STANDARD)
    }

    pub fn chunk(&self, stripe: StripeId, position: u8) -> Option<ChunkName> {
        let placed = self.positions.get(position as usize)?;
        Some(ChunkName { stripe, position, write: placed.write })
    }
}

impl Row for StripeRow {
    const TABLE: Table = Table::Stripe;
    type Key = StripeId;

    fn weight(&self) -> usize {
        32 + 32 * self.positions.len()
    }

    cbor_row!();
}

/// The live extents of a stripe. When none is left, the stripe is dropped and its chunks become garbage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct StripeLiveRow {
    #[n(0)]
    pub extents: u32,
    #[n(1)]
    pub bytes: u64,
    /// How many of the extents also have a copy in a backup pack. Zero is stored as `None`.
    #[n(2)]
    pub copied: Option<u32>,
}

impl StripeLiveRow {
    /// Whether all extents of a stripe can be read from the external backup. The row does not name their packs, so lost data in
    /// any pack makes this `false`.
    pub fn is_in_backup(rows: &(impl RowSource + ?Sized), stripe: StripeId) -> Result<bool, RowError> {
        Ok(Self::get(rows, &stripe)?.is_some_and(|live| live.copied == Some(live.extents))
            && CopyLedgerRow::read(rows)?.totals.lost_bytes == 0
            && BackupRow::of(rows, BackupTarget::External)?.enabled)
    }
}

impl Row for StripeLiveRow {
    const TABLE: Table = Table::StripeLive;
    type Key = StripeId;

    cbor_row!();
}
