//! The footer of a sealed segment. It lists all records, so recovery need not scan the segment. A fixed-size trailer at
//! the end of the file gives the footer's length.

use super::fields::Fields;
use super::{
    BLOCK_BYTES, CHECKSUM_BYTES, Decoded, Entry, Newer, SegmentKey, VERSION_SHARED, checksum, round_up_to_block,
};
use crate::options::OwnerKind;

const MAGIC: [u8; 8] = *b"CAIRNEND";
const CONTEXT: &str = "cairn 2026 journal footer v1";
const CHECKSUM_OFFSET: usize = 80;

const FOOTER_TRAILER_BYTES: usize = CHECKSUM_OFFSET + CHECKSUM_BYTES;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub key: SegmentKey,
    pub owner: OwnerKind,
    /// The start of the footer, which is the end of the records.
    pub offset: u64,
    /// The sequence number after the segment's last record.
    pub next_sequence: u64,
    pub count: u32,
    pub entries_bytes: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Footer {
    pub trailer: Trailer,
    pub entries: Vec<Entry>,
}

impl Footer {
    /// The size of a footer with entries of this total size.
    pub fn stored_bytes(entries_bytes: usize) -> u64 {
        round_up_to_block((entries_bytes + FOOTER_TRAILER_BYTES) as u64)
    }

    /// Encodes entries, padding and trailer as whole blocks.
    pub fn encode(key: SegmentKey, owner: OwnerKind, offset: u64, next_sequence: u64, entries: &[Entry]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for entry in entries {
            entry.encode(&mut bytes);
        }
        let entries_bytes = bytes.len();
        let mut fixed = Vec::with_capacity(FOOTER_TRAILER_BYTES);
        fixed.extend_from_slice(&MAGIC);
        fixed.push(Entry::version(entries));
        fixed.extend_from_slice(&[0; 3]);
        fixed.extend_from_slice(&key.ordinal.to_be_bytes());
        fixed.extend_from_slice(&key.nonce);
        fixed.extend_from_slice(&owner.0);
        fixed.extend_from_slice(&offset.to_be_bytes());
        fixed.extend_from_slice(&next_sequence.to_be_bytes());
        fixed.extend_from_slice(&(entries.len() as u32).to_be_bytes());
        fixed.extend_from_slice(&(entries_bytes as u32).to_be_bytes());
        fixed.resize(CHECKSUM_OFFSET, 0);
        let sum = checksum(CONTEXT, &[&fixed, &bytes]);
        fixed.extend_from_slice(&sum);
        bytes.resize(Self::stored_bytes(entries_bytes) as usize - fixed.len(), 0);
        bytes.extend_from_slice(&fixed);
        bytes
    }

    /// The start of the footer, if the file's last block appears to end in a trailer. The offset is within the file but
    /// not yet verified.
    pub fn peek(last_block: &[u8], file_bytes: u64) -> Option<u64> {
        assert_eq!(last_block.len(), BLOCK_BYTES as usize);
        let trailer = &last_block[last_block.len() - FOOTER_TRAILER_BYTES..];
        if trailer[..8] != MAGIC {
            return None;
        }
        let entries_bytes = Fields(&trailer[60..]).u32()?;
        let start = file_bytes.checked_sub(Self::stored_bytes(entries_bytes as usize))?;
        (start >= BLOCK_BYTES).then_some(start)
    }

    /// Decodes a footer that spans from `offset` to the end of the file.
    pub fn decode(bytes: &[u8], ordinal: u32, offset: u64) -> Decoded<Self> {
        let Some(trailer_at) = bytes.len().checked_sub(FOOTER_TRAILER_BYTES) else { return Decoded::Invalid };
        let (front, trailer) = bytes.split_at(trailer_at);
        if trailer[..8] != MAGIC {
            return Decoded::Invalid;
        }
        let entries_bytes = Fields(&trailer[60..]).u32().unwrap_or(u32::MAX) as usize;
        let Some(entries) = front.get(..entries_bytes) else { return Decoded::Invalid };
        if trailer[CHECKSUM_OFFSET..] != checksum(CONTEXT, &[&trailer[..CHECKSUM_OFFSET], entries]) {
            return Decoded::Invalid;
        }
        if trailer[8] > VERSION_SHARED {
            return Decoded::Newer(Newer { found: trailer[8], known: VERSION_SHARED });
        }
        match Self::fields(&trailer[8..CHECKSUM_OFFSET], entries) {
            Some(footer) if footer.trailer.key.ordinal == ordinal && footer.trailer.offset == offset => {
                Decoded::Valid(footer)
            }
            _ => Decoded::Invalid,
        }
    }

    fn fields(fixed: &[u8], entries: &[u8]) -> Option<Self> {
        let mut fields = Fields(fixed);
        let version = fields.u8()?;
        fields.zeros(3)?;
        let key = SegmentKey { ordinal: fields.u32()?, nonce: fields.array()? };
        let owner = OwnerKind(fields.array()?);
        let (offset, next_sequence) = (fields.u64()?, fields.u64()?);
        let (count, entries_bytes) = (fields.u32()?, fields.u32()?);
        fields.zeros(16)?;
        let entries = Entry::decode_list(entries, count as usize, BLOCK_BYTES..offset, version)?;
        let trailer = Trailer { key, owner, offset, next_sequence, count, entries_bytes };
        (version > 0).then_some(Self { trailer, entries })
    }
}
