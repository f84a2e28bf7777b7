//! The index entries of group headers and footers: one record's name, offset and lengths.

use std::ops::Range;

use super::fields::Fields;
use super::{
    BLOCK_BYTES, ENVELOPE_BYTES, STEP_BYTES, VERSION, VERSION_SHARED, is_small, round_up_to_block, stored_bytes,
};
use crate::location::RecordLocation;
use crate::name::RecordName;
use crate::record::{BODY_BYTES_MAX, HEADER_BYTES_MAX, RecordInfo};

const FIXED_BYTES: usize = 22;

/// An entry's kind byte holds the [`EntryKind`] in this many low bits. The other bits are the record's offset within its block,
/// in units of `STEP_BYTES`.
const KIND_BITS: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum EntryKind {
    /// Live when the entry was written. It may have been punched since.
    Record = 0,
    /// A corrupt record or byte range.
    Damaged = 1,
    /// A deleted record. Deletion may overwrite its envelope with zeros instead of punching a hole, and without this entry
    /// recovery would then consider the record live.
    Gone = 2,
}

/// Describes a record. Only a damaged range can have no name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub sequence: u64,
    pub offset: u64,
    pub length: u64,
    pub header_bytes: u32,
    pub name: Option<RecordName>,
    pub kind: EntryKind,
}

impl Entry {
    pub fn encoded_bytes(name_bytes: usize) -> usize {
        FIXED_BYTES + name_bytes
    }

    pub fn name_bytes(&self) -> &[u8] {
        self.name.as_ref().map_or(&[], RecordName::as_bytes)
    }

    pub fn stored_bytes(&self) -> u64 {
        stored_bytes(self.length)
    }

    pub fn end(&self) -> u64 {
        round_up_to_block(self.offset + self.length)
    }

    fn starts_mid_block(&self) -> bool {
        !self.offset.is_multiple_of(BLOCK_BYTES)
    }

    /// Whether the offset is valid for a record of this length.
    fn is_aligned(&self) -> bool {
        let one_block = self.offset / BLOCK_BYTES == (self.offset + self.length - 1) / BLOCK_BYTES;
        !self.starts_mid_block() || (self.offset.is_multiple_of(STEP_BYTES) && is_small(self.length) && one_block)
    }

    /// The format version required for this list.
    pub fn version(list: &[Self]) -> u8 {
        if list.iter().any(Self::starts_mid_block) { VERSION_SHARED } else { VERSION }
    }

    /// Returns `None` for damaged and deleted entries.
    pub fn info(&self, segment: u32) -> Option<RecordInfo> {
        let name = self.name.filter(|_| self.kind == EntryKind::Record)?;
        let body_start = crate::record::body_start(&name, self.header_bytes as usize);
        let location = RecordLocation { segment, offset: self.offset, length: self.length };
        Some(RecordInfo { name, location, sequence: self.sequence, body_start })
    }

    pub fn encode(&self, bytes: &mut Vec<u8>) {
        assert!(self.is_aligned(), "records are block-aligned, or step-aligned if small");
        let block = u32::try_from(self.offset / BLOCK_BYTES).expect("a segment has at most 2^16 blocks");
        let length = u32::try_from(self.length).expect("a record is shorter than a segment, which is below 4 GiB");
        bytes.extend_from_slice(&self.sequence.to_be_bytes());
        bytes.extend_from_slice(&block.to_be_bytes());
        bytes.extend_from_slice(&length.to_be_bytes());
        bytes.extend_from_slice(&self.header_bytes.to_be_bytes());
        let step = (self.offset % BLOCK_BYTES / STEP_BYTES) as u8;
        bytes.push(step << KIND_BITS | self.kind as u8);
        bytes.push(self.name_bytes().len() as u8);
        bytes.extend_from_slice(self.name_bytes());
    }

    /// Consumes one entry. Returns `None` if it is invalid.
    fn decode(fields: &mut Fields<'_>, version: u8) -> Option<Self> {
        let sequence = fields.u64()?;
        let block = u64::from(fields.u32()?) * BLOCK_BYTES;
        let length = u64::from(fields.u32()?);
        let header_bytes = fields.u32()?;
        let kind = fields.u8()?;
        let name_bytes = fields.u8()? as usize;
        let step = kind >> KIND_BITS;
        if version == VERSION && step > 0 {
            return None;
        }
        let offset = block + u64::from(step) * STEP_BYTES;
        let kind = match kind & ((1 << KIND_BITS) - 1) {
            0 => EntryKind::Record,
            1 => EntryKind::Damaged,
            2 => EntryKind::Gone,
            _ => return None,
        };
        let damaged = kind == EntryKind::Damaged;
        let name =
            if damaged && name_bytes == 0 { None } else { Some(RecordName::from_slice(fields.bytes(name_bytes)?)?) };
        let before_body = ENVELOPE_BYTES as u64 + name_bytes as u64 + u64::from(header_bytes);
        let body_fits = length.checked_sub(before_body).is_some_and(|body| body <= BODY_BYTES_MAX as u64);
        let fits = damaged || (header_bytes as usize <= HEADER_BYTES_MAX && body_fits);
        let entry = Self { sequence, offset, length, header_bytes, name, kind };
        (fits && length > 0 && entry.is_aligned()).then_some(entry)
    }

    /// Decodes exactly `count` ordered, non-overlapping entries within `range`, or returns `None`.
    pub fn decode_list(bytes: &[u8], count: usize, range: Range<u64>, version: u8) -> Option<Vec<Self>> {
        if count > bytes.len() / FIXED_BYTES {
            return None;
        }
        let mut fields = Fields(bytes);
        let mut entries = Vec::with_capacity(count);
        let mut at = range.start;
        for _ in 0..count {
            let entry = Self::decode(&mut fields, version)?;
            if entry.offset < at || entry.end() > range.end {
                return None;
            }
            at = entry.offset + entry.stored_bytes();
            entries.push(entry);
        }
        fields.is_empty().then_some(entries)
    }
}
