//! Extents: the current location and reference count of each immutable piece of object data.

use cairn_core::frames::Frames;
use cairn_core::{ExtentId, StripeId};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::arithmetic::{Arithmetic, OutOfRange};
use crate::row::{Row, Table, cbor_row};
use crate::rows::pack::{ExtentCopy, PackPosition};
use crate::rows::profile::ProfileId;

/// Inline extents must be small, because they pass through the log and a row is always read whole.
pub const INLINE_BYTES_MAX: u32 = 64 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ExtentPlace {
    /// In this row, and therefore as durable as the commit.
    #[n(0)]
    Inline {
        #[n(0)]
        bytes: ByteVec,
        /// The BLAKE3 hash of `bytes`. Readers verify it, because no block checksum covers inline data.
        #[cbor(n(1), with = "minicbor::bytes")]
        hash: [u8; 32],
    },
    #[n(1)]
    Stripe {
        #[n(0)]
        stripe: StripeId,
        /// The offset in the stripe's data.
        #[n(1)]
        offset: u64,
    },
    /// The data is not on the drives, but only in a pack of the external backup.
    #[n(2)]
    Remote,
}

/// An extent. It is freed only as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ExtentRow {
    #[n(0)]
    pub place: ExtentPlace,
    /// The stored length.
    #[n(1)]
    pub length: u32,
    /// The number of ranges in versions, parts and manifest pages that reference it. The row is deleted at zero.
    #[n(2)]
    pub references: u32,
    /// The profile requested by the writer. Rewrites preserve it.
    #[n(3)]
    pub profile: ProfileId,
    /// `None` if the extent is not compressed.
    #[n(4)]
    pub frames: Option<Frames>,
    /// The state of the extent's copy in the external backup.
    #[n(5)]
    pub copy: Option<ExtentCopy>,
}

impl ExtentRow {
    /// Where the extent's copy is in the external backup, if it has been uploaded.
    pub fn packed(&self) -> Option<PackPosition> {
        if let Some(ExtentCopy::Packed(position)) = self.copy { Some(position) } else { None }
    }

    pub(crate) fn remote_bytes(&self) -> u64 {
        if self.place == ExtentPlace::Remote { self.length.into() } else { 0 }
    }

    /// The uncompressed length, to which the extent ranges of objects refer.
    pub fn logical_length(&self) -> u32 {
        self.frames.as_ref().map_or(self.length, |frames| frames.logical_length)
    }
}

impl Row for ExtentRow {
    const TABLE: Table = Table::Extent;
    type Key = ExtentId;

    fn weight(&self) -> usize {
        let plain = match &self.place {
            ExtentPlace::Inline { bytes, .. } => 128 + bytes.len(),
            ExtentPlace::Stripe { .. } | ExtentPlace::Remote => 96,
        };
        plain + self.frames.as_ref().map_or(0, Frames::weight)
    }

    cbor_row!();
}

/// The totals of all compressed extents. Buckets can share extents, so there is one row for the cluster. It is absent if there are none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct CompressionLedgerRow {
    #[n(0)]
    pub logical_bytes: u64,
    #[n(1)]
    pub stored_bytes: u64,
}

impl CompressionLedgerRow {
    /// What one extent adds to the ledger.
    pub(crate) fn of(extent: &ExtentRow) -> Option<Self> {
        let frames = extent.frames.as_ref()?;
        Some(Self { logical_bytes: frames.logical_length.into(), stored_bytes: extent.length.into() })
    }
}

impl Arithmetic for CompressionLedgerRow {
    fn plus(self, other: Self) -> Result<Self, OutOfRange> {
        let logical_bytes = self.logical_bytes.plus(other.logical_bytes)?;
        Ok(Self { logical_bytes, stored_bytes: self.stored_bytes.plus(other.stored_bytes)? })
    }

    fn minus(self, other: Self) -> Result<Self, OutOfRange> {
        let logical_bytes = self.logical_bytes.minus(other.logical_bytes)?;
        Ok(Self { logical_bytes, stored_bytes: self.stored_bytes.minus(other.stored_bytes)? })
    }

    fn accumulate(&mut self, other: Self) {
        self.logical_bytes.accumulate(other.logical_bytes);
        self.stored_bytes.accumulate(other.stored_bytes);
    }
}

impl Row for CompressionLedgerRow {
    const TABLE: Table = Table::CompressionLedger;
    type Key = ();

    cbor_row!();
}
