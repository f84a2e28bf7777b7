//! Spent writes, which prevent a chunk that became garbage from being committed again.
//!
//! A stripe can be dropped while its session could still commit its write: its objects were deleted immediately, or all
//! failed their preconditions. A retry of the same stripe would then reference chunks that garbage collection is about
//! to delete. Such a write therefore gets a row here until the session's write watermark passes it, so the table covers
//! only the last few seconds.

use cairn_core::WriteId;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct SpentWriteRow {}

impl Row for SpentWriteRow {
    const TABLE: Table = Table::SpentWrite;
    type Key = WriteId;

    cbor_row!();
}
