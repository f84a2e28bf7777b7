//! The envelope in front of each record. It binds the name and header to a segment and offset, so that the record can
//! be found and verified even if its group header is lost.

use bytes::Bytes;
use cairn_core::WallTime;

use super::fields::Fields;
use super::{CHECKSUM_BYTES, Decoded, Entry, EntryKind, Newer, STEP_BYTES, SegmentKey, VERSION, checksum};
use crate::name::RecordName;
use crate::record::{BODY_BYTES_MAX, HEADER_BYTES_MAX};

const MAGIC: [u8; 8] = *b"CAIRNREC";
const CONTEXT: &str = "cairn 2026 journal record envelope v1";
const CHECKSUM_OFFSET: usize = 64;

/// The size of an envelope, excluding name and header.
pub(crate) const ENVELOPE_BYTES: usize = CHECKSUM_OFFSET + CHECKSUM_BYTES;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub name: RecordName,
    pub offset: u64,
    pub sequence: u64,
    pub written: WallTime,
    pub header_bytes: u32,
    pub body_bytes: u32,
}

impl Envelope {
    pub fn encode(&self, key: &SegmentKey, header: &[u8]) -> Bytes {
        assert_eq!(header.len(), self.header_bytes as usize);
        let name = self.name.as_bytes();
        let mut bytes = Vec::with_capacity(ENVELOPE_BYTES + name.len() + header.len());
        bytes.extend_from_slice(&MAGIC);
        bytes.push(VERSION);
        bytes.push(name.len() as u8);
        bytes.extend_from_slice(&[0; 2]);
        bytes.extend_from_slice(&key.ordinal.to_be_bytes());
        bytes.extend_from_slice(&key.nonce);
        bytes.extend_from_slice(&self.offset.to_be_bytes());
        bytes.extend_from_slice(&self.sequence.to_be_bytes());
        bytes.extend_from_slice(&self.written.0.to_be_bytes());
        bytes.extend_from_slice(&self.header_bytes.to_be_bytes());
        bytes.extend_from_slice(&self.body_bytes.to_be_bytes());
        assert_eq!(bytes.len(), CHECKSUM_OFFSET);
        let sum = checksum(CONTEXT, &[&bytes, name, header]);
        bytes.extend_from_slice(&sum);
        bytes.extend_from_slice(name);
        bytes.extend_from_slice(header);
        Bytes::from(bytes)
    }

    /// The combined length of the envelope, name and header of the record that starts with `front`. The value is
    /// bounded but not yet verified.
    pub fn peek(front: &[u8]) -> Decoded<usize> {
        if front.len() < ENVELOPE_BYTES {
            return Decoded::Invalid;
        }
        if front[..ENVELOPE_BYTES].iter().all(|&byte| byte == 0) {
            return Decoded::Zero;
        }
        let header_bytes = Fields(&front[56..]).u32().unwrap_or(u32::MAX) as usize;
        if front[..8] != MAGIC || front[9] as usize > RecordName::BYTES_MAX || header_bytes > HEADER_BYTES_MAX {
            return Decoded::Invalid;
        }
        Decoded::Valid(ENVELOPE_BYTES + front[9] as usize + header_bytes)
    }

    /// The offsets in a block at which a small record seems to start, based on whether more than half of the segment's nonce is
    /// there. The loose match keeps a bit flip from hiding a record, whose block would then be freed. Clients do not know the
    /// nonce, so their data cannot match.
    pub fn candidate_offsets<'a>(block: &'a [u8], key: &'a SegmentKey) -> impl Iterator<Item = usize> + 'a {
        let steps = (0..=block.len() - ENVELOPE_BYTES).step_by(STEP_BYTES as usize);
        steps.filter(|at| {
            let equal = block[at + 16..at + 32].iter().zip(&key.nonce).filter(|(found, nonce)| found == nonce);
            equal.count() > key.nonce.len() / 2
        })
    }

    /// Decodes the record at `offset`. `bytes` must have at least the length that [`Self::peek`] returned.
    pub fn decode(bytes: &[u8], key: &SegmentKey, offset: u64) -> Decoded<Self> {
        let length = match Self::peek(bytes) {
            Decoded::Valid(length) if length <= bytes.len() => length,
            Decoded::Zero => return Decoded::Zero,
            _ => return Decoded::Invalid,
        };
        let bound = &bytes[ENVELOPE_BYTES..length];
        if bytes[CHECKSUM_OFFSET..ENVELOPE_BYTES] != checksum(CONTEXT, &[&bytes[..CHECKSUM_OFFSET], bound]) {
            return Decoded::Invalid;
        }
        if bytes[8] > VERSION {
            return Decoded::Newer(Newer { found: bytes[8], known: VERSION });
        }
        match Self::fields(&bytes[8..CHECKSUM_OFFSET], bound) {
            Some((found, envelope)) if found == *key && envelope.offset == offset => Decoded::Valid(envelope),
            _ => Decoded::Invalid,
        }
    }

    fn fields(fixed: &[u8], bound: &[u8]) -> Option<(SegmentKey, Self)> {
        let mut fields = Fields(fixed);
        let (version, name_bytes) = (fields.u8()?, fields.u8()?);
        fields.zeros(2)?;
        let key = SegmentKey { ordinal: fields.u32()?, nonce: fields.array()? };
        let (offset, sequence, written) = (fields.u64()?, fields.u64()?, WallTime(fields.u64()?));
        let (header_bytes, body_bytes) = (fields.u32()?, fields.u32()?);
        let name = RecordName::from_slice(bound.get(..name_bytes as usize)?)?;
        let bounded = version == VERSION && body_bytes as usize <= BODY_BYTES_MAX;
        bounded.then_some((key, Self { name, offset, sequence, written, header_bytes, body_bytes }))
    }

    /// The offset of the body within the record.
    pub fn body_start(&self) -> u64 {
        crate::record::body_start(&self.name, self.header_bytes as usize)
    }

    /// The record's entry in group headers and footers.
    pub fn entry(&self) -> Entry {
        Entry {
            sequence: self.sequence,
            offset: self.offset,
            length: self.body_start() + u64::from(self.body_bytes),
            header_bytes: self.header_bytes,
            name: Some(self.name),
            kind: EntryKind::Record,
        }
    }
}
