//! The index and total size of inline extents.
//!
//! A small write commits its data in the metadata, and a rewrite later moves it into full stripes. The index lets the
//! rewrite find these extents without scanning all extents. The total lets writers limit how much data is inline.

use cairn_core::{BucketId, ExtentId, ObjectKey, VersionId};
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};

/// An inline extent and the object that created it, which the rewrite records in the stripe's table of contents.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct InlineExtentRow {
    #[n(0)]
    pub bucket: BucketId,
    #[n(1)]
    pub key: ObjectKey,
    /// `None` if it was written as a part of a multipart upload.
    #[n(2)]
    pub version: Option<VersionId>,
    /// The part number, if it was written as a part.
    #[n(3)]
    pub part: Option<u16>,
    /// `Some(true)` if its bytes are ciphertext. Absent otherwise.
    #[n(4)]
    pub encrypted: Option<bool>,
}

impl Row for InlineExtentRow {
    const TABLE: Table = Table::InlineExtent;
    type Key = ExtentId;

    fn weight(&self) -> usize {
        48 + self.key.as_str().len()
    }

    cbor_row!();
}

/// The totals of all inline extents. The row is absent if there are none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct InlineLedgerRow {
    #[n(0)]
    pub extents: u64,
    #[n(1)]
    pub bytes: u64,
}

impl Row for InlineLedgerRow {
    const TABLE: Table = Table::InlineLedger;
    type Key = ();

    cbor_row!();
}
