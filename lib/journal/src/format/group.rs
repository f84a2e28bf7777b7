//! The group header: lists the records of one write, and the position up to which the journal was durable before it.
//!
//! Its checksum covers the records' names, offsets and lengths but not their data, so each record is validated
//! independently.

use super::fields::Fields;
use super::{
    BLOCK_BYTES, CHECKSUM_BYTES, Decoded, Entry, Newer, SegmentKey, VERSION_SHARED, checksum, round_up_to_block,
};

const MAGIC: [u8; 8] = *b"CAIRNGRP";
const CONTEXT: &str = "cairn 2026 journal group header v1";
const CLEAN: u8 = 1;
const CHECKSUM_OFFSET: usize = 80;

/// The size of a group header without entries.
const GROUP_FIXED_BYTES: usize = CHECKSUM_OFFSET + CHECKSUM_BYTES;

/// The position up to which the journal was synced when a group was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct DurableEnd {
    pub segment: u32,
    pub offset: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Group {
    pub offset: u64,
    pub first_sequence: u64,
    pub durable: DurableEnd,
    /// Marks a clean shutdown. Such a group has no records.
    pub clean: bool,
    pub entries: Vec<Entry>,
}

impl Group {
    /// The size of a group header with entries of this total size.
    pub fn header_bytes(entries_bytes: usize) -> u64 {
        round_up_to_block((GROUP_FIXED_BYTES + entries_bytes) as u64)
    }

    /// Encodes the header as whole blocks.
    pub fn encode(&self, key: &SegmentKey) -> Vec<u8> {
        assert!(!self.clean || self.entries.is_empty(), "a clean shutdown marker has no records");
        let entries_bytes: usize =
            self.entries.iter().map(|entry| Entry::encoded_bytes(entry.name_bytes().len())).sum();
        let header_bytes = Self::header_bytes(entries_bytes) as usize;
        let mut bytes = Vec::with_capacity(header_bytes);
        bytes.extend_from_slice(&MAGIC);
        bytes.push(Entry::version(&self.entries));
        bytes.push(if self.clean { CLEAN } else { 0 });
        bytes.extend_from_slice(&[0; 2]);
        bytes.extend_from_slice(&key.ordinal.to_be_bytes());
        bytes.extend_from_slice(&key.nonce);
        bytes.extend_from_slice(&self.offset.to_be_bytes());
        bytes.extend_from_slice(&self.first_sequence.to_be_bytes());
        bytes.extend_from_slice(&self.durable.offset.to_be_bytes());
        bytes.extend_from_slice(&self.durable.segment.to_be_bytes());
        bytes.extend_from_slice(&(self.entries.len() as u32).to_be_bytes());
        bytes.extend_from_slice(&(entries_bytes as u32).to_be_bytes());
        bytes.resize(CHECKSUM_OFFSET + CHECKSUM_BYTES, 0);
        for entry in &self.entries {
            entry.encode(&mut bytes);
        }
        assert_eq!(bytes.len(), GROUP_FIXED_BYTES + entries_bytes);
        let sum = checksum(CONTEXT, &[&bytes[..CHECKSUM_OFFSET], &bytes[GROUP_FIXED_BYTES..]]);
        bytes[CHECKSUM_OFFSET..GROUP_FIXED_BYTES].copy_from_slice(&sum);
        bytes.resize(header_bytes, 0);
        bytes
    }

    /// The header's length, if the block appears to start a group header. The value is at most `left_bytes` but not yet
    /// verified.
    pub fn peek(block: &[u8], left_bytes: u64) -> Option<u64> {
        assert_eq!(block.len(), BLOCK_BYTES as usize);
        if block[..8] != MAGIC {
            return None;
        }
        let entries_bytes = Fields(&block[64..]).u32()?;
        let header_bytes = Self::header_bytes(entries_bytes as usize);
        (header_bytes <= left_bytes).then_some(header_bytes)
    }

    /// Decodes the header at `offset`. The nonce is returned instead of checked, so that it can be recovered when the
    /// segment header is damaged.
    pub fn decode(bytes: &[u8], ordinal: u32, offset: u64, segment_bytes: u64) -> Decoded<(SegmentKey, Self)> {
        if bytes.len() < GROUP_FIXED_BYTES || bytes[..8] != MAGIC {
            return Decoded::Invalid;
        }
        let entries_bytes = Fields(&bytes[64..]).u32().unwrap_or(u32::MAX) as usize;
        let Some(entries) = bytes[GROUP_FIXED_BYTES..].get(..entries_bytes) else { return Decoded::Invalid };
        if bytes[CHECKSUM_OFFSET..GROUP_FIXED_BYTES] != checksum(CONTEXT, &[&bytes[..CHECKSUM_OFFSET], entries]) {
            return Decoded::Invalid;
        }
        if bytes[8] > VERSION_SHARED {
            return Decoded::Newer(Newer { found: bytes[8], known: VERSION_SHARED });
        }
        match Self::fields(&bytes[8..CHECKSUM_OFFSET], entries, segment_bytes) {
            Some((key, group)) if key.ordinal == ordinal && group.offset == offset => Decoded::Valid((key, group)),
            _ => Decoded::Invalid,
        }
    }

    fn fields(fixed: &[u8], entries: &[u8], segment_bytes: u64) -> Option<(SegmentKey, Self)> {
        let mut fields = Fields(fixed);
        let (version, flags) = (fields.u8()?, fields.u8()?);
        fields.zeros(2)?;
        let ordinal = fields.u32()?;
        let nonce = fields.array()?;
        let (offset, first_sequence) = (fields.u64()?, fields.u64()?);
        let durable = DurableEnd { offset: fields.u64()?, segment: fields.u32()? };
        let count = fields.u32()? as usize;
        let _entries_bytes = fields.u32()?;
        fields.zeros(12)?;
        let clean = flags == CLEAN;
        let durable_past_group = durable > DurableEnd { segment: ordinal, offset };
        if version == 0 || flags > CLEAN || (clean && count > 0) || offset > segment_bytes || durable_past_group {
            return None;
        }
        if !durable.offset.is_multiple_of(BLOCK_BYTES) {
            return None;
        }
        let records_start = offset + Self::header_bytes(entries.len());
        let entries = Entry::decode_list(entries, count, records_start..segment_bytes, version)?;
        Some((SegmentKey { ordinal, nonce }, Self { offset, first_sequence, durable, clean, entries }))
    }

    /// The offset of the next group.
    pub fn end(&self) -> u64 {
        let entries_bytes = self.entries.iter().map(|entry| Entry::encoded_bytes(entry.name_bytes().len())).sum();
        self.entries.last().map_or(self.offset + Self::header_bytes(entries_bytes), Entry::end)
    }
}
