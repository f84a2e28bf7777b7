//! Record locations, which owners store in their indexes as opaque values.

use std::fmt;

use crate::format::{round_up_to_block, stored_bytes};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordLocation {
    /// The segment's ordinal.
    pub segment: u32,
    /// The offset of the envelope.
    pub offset: u64,
    /// The total length of envelope, name, header and body, without padding.
    pub length: u64,
}

impl RecordLocation {
    pub const BYTES: usize = 20;

    /// Big-endian, so that byte order equals value order.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..4].copy_from_slice(&self.segment.to_be_bytes());
        bytes[4..12].copy_from_slice(&self.offset.to_be_bytes());
        bytes[12..].copy_from_slice(&self.length.to_be_bytes());
        bytes
    }

    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; Self::BYTES] = bytes.try_into().ok()?;
        Some(Self {
            segment: u32::from_be_bytes(bytes[..4].try_into().ok()?),
            offset: u64::from_be_bytes(bytes[4..12].try_into().ok()?),
            length: u64::from_be_bytes(bytes[12..].try_into().ok()?),
        })
    }

    /// The space that the record occupies: whole blocks, or its share of a block if it is small.
    pub fn stored_bytes(&self) -> u64 {
        stored_bytes(self.length)
    }

    /// The end of the record's last block.
    pub fn end(&self) -> u64 {
        round_up_to_block(self.offset + self.length)
    }
}

impl fmt::Display for RecordLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "segment {} offset {} length {}", self.segment, self.offset, self.length)
    }
}

impl fmt::Debug for RecordLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
