//! The structures of the index file: a header block that is overwritten in place, followed by appended frames.
//!
//! ```text
//! | header | summary of 1 | summary of 2 | deletes in 1 | summary of 3 | not committed |
//!      '---------------------------- end -------------------------------^
//! ```

use bytes::Bytes;

use super::fields::Fields;
use super::{BLOCK_BYTES, CHECKSUM_BYTES, Entry, EntryKind, SegmentKey, VERSION, VERSION_SHARED, checksum};
use crate::options::Options;

const MAGIC: [u8; 8] = *b"CAIRNIDX";
const HEADER_CONTEXT: &str = "cairn 2026 journal index header v1";
const FRAME_CONTEXT: &str = "cairn 2026 journal index frame v1";
const CHAIN_CONTEXT: &str = "cairn 2026 journal index chain v1";
const HEADER_CHECKSUM_OFFSET: usize = BLOCK_BYTES as usize - CHECKSUM_BYTES;

/// The length, ordinal and kind of a frame.
const FRAME_PREFIX_BYTES: usize = 9;

/// More than the summary of a segment with the most records and the longest names.
const FRAME_BYTES_MAX: usize = 8 * 1024 * 1024;

const SUMMARY: u8 = 1;
const DELETES: u8 = 2;

/// A running hash of all frames in their order. It detects a frame that has a valid checksum but is in the wrong place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Chain([u8; CHECKSUM_BYTES]);

impl Chain {
    pub fn then(self, frame: &Frame) -> Self {
        Self(checksum(CHAIN_CONTEXT, &[&self.0, &frame.0[frame.0.len() - CHECKSUM_BYTES..]]))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IndexHeader {
    /// The end of the committed frames.
    pub end: u64,
    pub chain: Chain,
    /// The segments that may have changed since their frames were written to the index file.
    pub changed: Vec<u32>,
}

impl IndexHeader {
    pub const CHANGED_MAX: usize = 1000;

    pub fn encode(&self) -> Bytes {
        assert!(self.changed.len() <= Self::CHANGED_MAX, "the changed segments fit in the header");
        let mut bytes = Vec::with_capacity(BLOCK_BYTES as usize);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&[VERSION, 0, 0, 0]);
        bytes.extend_from_slice(&(self.changed.len() as u32).to_be_bytes());
        bytes.extend_from_slice(&self.end.to_be_bytes());
        bytes.extend_from_slice(&self.chain.0);
        bytes.extend(self.changed.iter().flat_map(|ordinal| ordinal.to_be_bytes()));
        bytes.resize(HEADER_CHECKSUM_OFFSET, 0);
        bytes.extend_from_slice(&checksum(HEADER_CONTEXT, &[&bytes]));
        Bytes::from(bytes)
    }

    /// Returns `None` if the header is corrupt, and also if it has another version, because the index file can simply be rebuilt.
    pub fn decode(block: &[u8; BLOCK_BYTES as usize]) -> Option<Self> {
        let (covered, sum) = block.split_at(HEADER_CHECKSUM_OFFSET);
        let mut fields = Fields(covered);
        if sum != checksum(HEADER_CONTEXT, &[covered]) || fields.array()? != MAGIC || fields.u8()? != VERSION {
            return None;
        }
        fields.zeros(3)?;
        let (count, end, chain) = (fields.u32()?, fields.u64()?, Chain(fields.array()?));
        let changed = (0..count).map(|_| fields.u32()).collect::<Option<_>>()?;
        (end >= BLOCK_BYTES).then_some(Self { end, chain, changed })
    }
}

/// What the index file records about a sealed, undamaged segment, besides the list of its live records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Summary {
    pub key: SegmentKey,
    /// The length of the segment file.
    pub length: u64,
    pub next_sequence: u64,
    pub punched_bytes: u64,
    /// The number of entries in the footer, including those of deleted records.
    pub records: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FrameContent {
    /// Replaces all earlier frames of the segment. [`Frame::entries`] decodes the live records.
    Summary { summary: Summary, live_records: u32 },
    /// The offsets of records that were durably deleted, and the segment's new total of punched bytes.
    Deletes { offsets: Vec<u32>, punched_bytes: u64 },
}

/// An encoded frame with a valid checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Frame(Bytes);

impl Frame {
    /// Stores only the live records among `entries`.
    pub fn summary(summary: &Summary, entries: &[Entry]) -> Self {
        let live = || entries.iter().filter(|entry| entry.kind == EntryKind::Record);
        Self::encode(summary.key.ordinal, SUMMARY, |bytes| {
            bytes.extend_from_slice(&summary.key.nonce);
            bytes.extend_from_slice(&summary.length.to_be_bytes());
            bytes.extend_from_slice(&summary.next_sequence.to_be_bytes());
            bytes.extend_from_slice(&summary.punched_bytes.to_be_bytes());
            bytes.extend_from_slice(&summary.records.to_be_bytes());
            bytes.extend_from_slice(&(live().count() as u32).to_be_bytes());
            live().for_each(|entry| entry.encode(bytes));
        })
    }

    pub fn deletes(ordinal: u32, offsets: &[u32], punched_bytes: u64) -> Self {
        Self::encode(ordinal, DELETES, |bytes| {
            bytes.extend_from_slice(&punched_bytes.to_be_bytes());
            bytes.extend(offsets.iter().flat_map(|offset| offset.to_be_bytes()));
        })
    }

    fn encode(ordinal: u32, kind: u8, payload: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut bytes = vec![0; 4];
        bytes.extend_from_slice(&ordinal.to_be_bytes());
        bytes.push(kind);
        payload(&mut bytes);
        let length = (bytes.len() + CHECKSUM_BYTES) as u32;
        bytes[..4].copy_from_slice(&length.to_be_bytes());
        bytes.extend_from_slice(&checksum(FRAME_CONTEXT, &[&bytes]));
        Self(Bytes::from(bytes))
    }

    /// The length of the frame that starts with `front`. The value is bounded but not yet verified.
    pub fn peek(front: &[u8]) -> Option<usize> {
        let length = Fields(front).u32()? as usize;
        (FRAME_PREFIX_BYTES + CHECKSUM_BYTES..=FRAME_BYTES_MAX).contains(&length).then_some(length)
    }

    /// Verifies that `bytes` are exactly one frame.
    pub fn decode(bytes: Bytes) -> Option<Self> {
        if Self::peek(&bytes)? != bytes.len() {
            return None;
        }
        let (covered, sum) = bytes.split_at(bytes.len() - CHECKSUM_BYTES);
        (sum == checksum(FRAME_CONTEXT, &[covered])).then_some(Self(bytes))
    }

    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    pub fn stored_bytes(&self) -> u64 {
        self.0.len() as u64
    }

    pub fn ordinal(&self) -> u32 {
        Fields(&self.0[4..]).u32().expect("a frame is longer than its prefix")
    }

    pub fn content(&self) -> Option<FrameContent> {
        self.split().map(|(content, _)| content)
    }

    /// The live records of a summary.
    pub fn entries(&self) -> Option<Vec<Entry>> {
        let (FrameContent::Summary { summary, live_records }, rest) = self.split()? else { return None };
        Entry::decode_list(rest, live_records as usize, BLOCK_BYTES..summary.length, VERSION_SHARED)
    }

    /// Decodes the frame except for the entries of a summary, which are returned still encoded.
    fn split(&self) -> Option<(FrameContent, &[u8])> {
        let mut fields = Fields(&self.0[FRAME_PREFIX_BYTES - 1..self.0.len() - CHECKSUM_BYTES]);
        let content = match fields.u8()? {
            SUMMARY => {
                let key = SegmentKey { ordinal: self.ordinal(), nonce: fields.array()? };
                let (length, next_sequence, punched_bytes) = (fields.u64()?, fields.u64()?, fields.u64()?);
                let length = Some(length).filter(|&length| length <= 2 * Options::SEGMENT_BYTES_MAX)?;
                let summary = Summary { key, length, next_sequence, punched_bytes, records: fields.u32()? };
                FrameContent::Summary { summary, live_records: fields.u32().filter(|&live| live <= summary.records)? }
            }
            DELETES => {
                let punched_bytes = fields.u64()?;
                let offsets = (0..fields.0.len().div_ceil(4)).map(|_| fields.u32()).collect::<Option<_>>()?;
                FrameContent::Deletes { offsets, punched_bytes }
            }
            _ => return None,
        };
        Some((content, fields.0))
    }
}
