//! Extents: the current location and reference count of each immutable piece of object data.

use cairn_core::{ExtentId, StripeId};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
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
}

/// An extent. It is freed only as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ExtentRow {
    #[n(0)]
    pub place: ExtentPlace,
    #[n(1)]
    pub length: u32,
    /// The number of ranges in versions, parts and manifest pages that reference it. The row is deleted at zero.
    #[n(2)]
    pub references: u32,
    /// The profile requested by the writer. Rewrites preserve it.
    #[n(3)]
    pub profile: ProfileId,
}

impl Row for ExtentRow {
    const TABLE: Table = Table::Extent;
    type Key = ExtentId;

    fn weight(&self) -> usize {
        match &self.place {
            ExtentPlace::Inline { bytes, .. } => 128 + bytes.len(),
            ExtentPlace::Stripe { .. } => 96,
        }
    }

    cbor_row!();
}
