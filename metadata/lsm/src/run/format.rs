//! Encoding and validation of a run's header, footer and trailer. The offsets are in `docs/formats/runs.md`.

use core::fmt;
use core::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use cairn_core::LogIndex;
use minicbor::{Decode, Encode};

use super::block::BLOCK_BYTES_MAX;
use crate::bloom::{BloomFilter, FILTER_BYTES_MAX};
use crate::bounds::KEY_BYTES_MAX;
use crate::run_set::RunId;

pub const RUN_FORMAT_VERSION: u16 = 1;
pub const HEADER_BYTES: usize = 64;
pub const TRAILER_BYTES: usize = 64;
/// A footer is about 2.5 % of its run, so this allows runs of 40 GiB.
pub const FOOTER_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Block hashes are BLAKE3 truncated to this length.
pub const BLOCK_HASH_BYTES: usize = 16;

const HEADER_MAGIC: [u8; 8] = *b"CAIRNRUN";
const TRAILER_MAGIC: [u8; 8] = *b"CAIRNEND";
const HEADER_CHECKED_BYTES: usize = HEADER_BYTES - BLOCK_HASH_BYTES;
const FOOTER_FIXED_BYTES: usize = 32;
const CHECKSUM_BYTES: usize = 8;
const CHECKSUM_AT: usize = 4;
const HASH_AT: usize = CHECKSUM_AT + CHECKSUM_BYTES;
const SEPARATOR_AT: usize = HASH_AT + BLOCK_HASH_BYTES;
const BLOCK_FIXED_BYTES: usize = SEPARATOR_AT + 2;

/// BLAKE3 of the header and footer. The footer contains the hash of every block.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct RunHash(pub [u8; 32]);

impl fmt::Debug for RunHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", blake3::Hash::from_bytes(self.0).to_hex())
    }
}

impl<C> Encode<C> for RunHash {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.bytes(&self.0)?.ok()
    }
}

impl<'b, C> Decode<'b, C> for RunHash {
    fn decode(d: &mut minicbor::Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
        let bytes = d.bytes()?.try_into();
        bytes.map(Self).map_err(|_| minicbor::decode::Error::message("a run's hash has 32 bytes"))
    }
}

/// Why a file is not a usable copy of a run.
#[derive(Debug, thiserror::Error)]
pub enum RunFileError {
    #[error("file not found")]
    Missing,
    /// An I/O error. Use another copy.
    #[error("read failed: {0}")]
    Io(#[source] std::io::Error),
    #[error("not a run file: {0}")]
    NotARun(&'static str),
    /// Written by a newer release. The file is not damaged.
    #[error(
        "run has format version {found}, but this release supports up to {RUN_FORMAT_VERSION}; run a newer release"
    )]
    Newer { found: u16 },
    /// Corrupt or truncated. The copy must be replaced.
    #[error("run file is damaged: {0}")]
    Damaged(&'static str),
    #[error("the file contains a different run")]
    WrongRun,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    pub id: RunId,
    /// The run covers the log indexes in `(after, index]`.
    pub after: LogIndex,
    pub index: LogIndex,
}

fn truncated_hash(bytes: &[u8]) -> [u8; BLOCK_HASH_BYTES] {
    let hash = blake3::hash(bytes);
    *hash.as_bytes().first_chunk().expect("a blake3 hash has 32 bytes")
}

pub fn block_hash(block: &[u8]) -> [u8; BLOCK_HASH_BYTES] {
    truncated_hash(block)
}

/// CRC-64/NVME, which detects hardware corruption in a tenth of the time of BLAKE3. Hashing would dominate an uncached
/// lookup.
pub fn block_checksum(block: &[u8]) -> u64 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Nvme, block)
}

pub fn run_hash(header: &[u8; HEADER_BYTES], footer: &[u8]) -> RunHash {
    RunHash(*blake3::Hasher::new().update(header).update(footer).finalize().as_bytes())
}

impl Header {
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&HEADER_MAGIC);
        bytes[8..10].copy_from_slice(&RUN_FORMAT_VERSION.to_be_bytes());
        bytes[16..24].copy_from_slice(&self.id.0.to_be_bytes());
        bytes[24..32].copy_from_slice(&self.after.0.to_be_bytes());
        bytes[32..40].copy_from_slice(&self.index.0.to_be_bytes());
        let hash = truncated_hash(&bytes[..HEADER_CHECKED_BYTES]);
        bytes[HEADER_CHECKED_BYTES..].copy_from_slice(&hash);
        bytes
    }

    /// The version is checked before the checksum, whose position may differ in a later version.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, RunFileError> {
        if bytes[..8] != HEADER_MAGIC {
            return Err(RunFileError::NotARun("bad magic"));
        }
        check_version(u16::from_be_bytes([bytes[8], bytes[9]]))?;
        if truncated_hash(&bytes[..HEADER_CHECKED_BYTES]) != bytes[HEADER_CHECKED_BYTES..] {
            return Err(RunFileError::Damaged("header checksum mismatch"));
        }
        let mut fields = &bytes[16..40];
        let header =
            Self { id: RunId(fields.get_u64()), after: LogIndex(fields.get_u64()), index: LogIndex(fields.get_u64()) };
        if header.after >= header.index || bytes[10..16] != [0; 6] || bytes[40..48] != [0; 8] {
            return Err(RunFileError::Damaged("invalid header fields"));
        }
        Ok(header)
    }
}

fn check_version(found: u16) -> Result<(), RunFileError> {
    match found {
        RUN_FORMAT_VERSION => Ok(()),
        0 => Err(RunFileError::Damaged("format version is zero")),
        found => Err(RunFileError::Newer { found }),
    }
}

/// The end of a run file: the location of the footer and the run's hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trailer {
    pub footer_at: u64,
    pub footer_bytes: u64,
    pub hash: RunHash,
}

impl Trailer {
    pub fn encode(&self) -> [u8; TRAILER_BYTES] {
        let mut bytes = [0; TRAILER_BYTES];
        bytes[..8].copy_from_slice(&TRAILER_MAGIC);
        bytes[8..10].copy_from_slice(&RUN_FORMAT_VERSION.to_be_bytes());
        bytes[16..24].copy_from_slice(&self.footer_at.to_be_bytes());
        bytes[24..32].copy_from_slice(&self.footer_bytes.to_be_bytes());
        bytes[32..].copy_from_slice(&self.hash.0);
        bytes
    }

    /// Decodes a trailer and validates it against the file's length.
    pub fn decode(bytes: &[u8; TRAILER_BYTES], file_bytes: u64) -> Result<Self, RunFileError> {
        if bytes[..8] != TRAILER_MAGIC {
            return Err(RunFileError::Damaged("bad trailer magic"));
        }
        check_version(u16::from_be_bytes([bytes[8], bytes[9]]))?;
        let mut fields = &bytes[16..32];
        let (footer_at, footer_bytes) = (fields.get_u64(), fields.get_u64());
        let hash = RunHash(*bytes[32..].first_chunk().expect("a trailer's second half has 32 bytes"));
        let end = footer_at.checked_add(footer_bytes).and_then(|end| end.checked_add(TRAILER_BYTES as u64));
        if end != Some(file_bytes) || footer_at < HEADER_BYTES as u64 || bytes[10..16] != [0; 6] {
            return Err(RunFileError::Damaged("trailer does not match the file length"));
        }
        if !(FOOTER_FIXED_BYTES as u64..=FOOTER_BYTES_MAX).contains(&footer_bytes) {
            return Err(RunFileError::Damaged("invalid footer length"));
        }
        Ok(Self { footer_at, footer_bytes, hash })
    }
}

#[derive(Debug, Default)]
pub struct FooterBuilder {
    table: Vec<u8>,
    blocks: u32,
}

impl FooterBuilder {
    /// Adds a block. `separator` must be greater than all earlier keys and at most the block's first key.
    pub fn add_block(&mut self, block: &[u8], separator: &[u8]) {
        self.table.put_u32(u32::try_from(block.len()).expect("a block has a bounded length"));
        self.table.put_u64(block_checksum(block));
        self.table.put_slice(&block_hash(block));
        self.table.put_u16(u16::try_from(separator.len()).expect("a key has a bounded length"));
        self.table.put_slice(separator);
        self.blocks += 1;
    }

    /// The length of the footer so far, without its filter.
    pub fn index_bytes(&self) -> usize {
        FOOTER_FIXED_BYTES + self.table.len()
    }

    pub fn finish(self, entries: u64, tombstones: u64, filter: &[u8]) -> Vec<u8> {
        let mut footer = Vec::with_capacity(FOOTER_FIXED_BYTES + self.table.len() + filter.len());
        footer.put_u64(entries);
        footer.put_u64(tombstones);
        footer.put_u32(self.blocks);
        footer.put_u32(u32::try_from(filter.len()).expect("a filter has a bounded length"));
        footer.put_u64(0);
        footer.put_slice(&self.table);
        footer.put_slice(filter);
        footer
    }
}

/// A validated footer: the block index and Bloom filter, which stay in memory.
#[derive(Debug)]
pub struct Footer {
    /// The number of entries, including tombstones.
    pub entries: u64,
    pub tombstones: u64,
    pub filter: BloomFilter,
    bytes: Bytes,
    /// The offset in `bytes` of each block's index entry. It is separate from `offsets` for cache locality during
    /// searches.
    entries_at: Vec<u32>,
    /// The file offset of each block.
    offsets: Vec<u64>,
}

impl Footer {
    /// `blocks_end` is the file offset of the footer.
    pub fn decode(bytes: Bytes, blocks_end: u64) -> Result<Self, RunFileError> {
        let damaged = RunFileError::Damaged;
        if bytes.len() < FOOTER_FIXED_BYTES || bytes.len() as u64 > FOOTER_BYTES_MAX {
            return Err(damaged("invalid footer length"));
        }
        let mut head = &bytes[..FOOTER_FIXED_BYTES];
        let (entries, tombstones) = (head.get_u64(), head.get_u64());
        let (count, filter_bytes) = (head.get_u32() as usize, head.get_u32() as usize);
        let table_bytes = bytes.len() - FOOTER_FIXED_BYTES;
        if filter_bytes > FILTER_BYTES_MAX || filter_bytes > table_bytes {
            return Err(damaged("invalid Bloom filter length"));
        }
        let table_end = bytes.len() - filter_bytes;
        if count > table_bytes / BLOCK_FIXED_BYTES || tombstones > entries || head.get_u64() != 0 {
            return Err(damaged("invalid footer fields"));
        }
        let filter = BloomFilter::from_bytes(bytes.slice(table_end..)).ok_or(damaged("invalid Bloom filter length"))?;
        let (mut entries_at, mut offsets) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let (mut at, mut offset) = (FOOTER_FIXED_BYTES, HEADER_BYTES as u64);
        for _ in 0..count {
            if at + BLOCK_FIXED_BYTES > table_end {
                return Err(damaged("truncated block index"));
            }
            let length = (&bytes[at..]).get_u32();
            let separator = usize::from((&bytes[at + SEPARATOR_AT..]).get_u16());
            if length as usize > BLOCK_BYTES_MAX || separator > KEY_BYTES_MAX {
                return Err(damaged("invalid block or key length"));
            }
            entries_at.push(u32::try_from(at).map_err(|_| damaged("invalid footer length"))?);
            offsets.push(offset);
            offset += u64::from(length);
            at += BLOCK_FIXED_BYTES + separator;
        }
        if at != table_end || offset != blocks_end {
            return Err(damaged("block index does not match the file"));
        }
        Ok(Self { entries, tombstones, filter, bytes, entries_at, offsets })
    }

    pub fn blocks(&self) -> usize {
        self.offsets.len()
    }

    pub fn bytes(&self) -> Bytes {
        self.bytes.clone()
    }

    /// The footer's length without the Bloom filter.
    pub fn index_bytes(&self) -> usize {
        self.bytes.len() - self.filter.bytes()
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes.len() + self.blocks() * (size_of::<u32>() + size_of::<u64>())
    }

    pub fn block_range(&self, number: usize) -> Range<u64> {
        let offset = self.offsets[number];
        offset..offset + u64::from(self.entry(number).get_u32())
    }

    fn entry(&self, number: usize) -> &[u8] {
        &self.bytes[self.entries_at[number] as usize..]
    }

    /// Verified on every read of the block.
    pub fn checksum(&self, number: usize) -> u64 {
        (&self.entry(number)[CHECKSUM_AT..]).get_u64()
    }

    /// Verified when a whole copy is checked.
    pub fn hash(&self, number: usize) -> &[u8] {
        &self.entry(number)[HASH_AT..SEPARATOR_AT]
    }

    fn separator(&self, number: usize) -> &[u8] {
        let entry = &self.entry(number)[SEPARATOR_AT..];
        &entry[2..2 + usize::from(u16::from_be_bytes([entry[0], entry[1]]))]
    }

    /// The only block that can contain `key`, or `None` if the run is empty.
    pub fn block_for(&self, key: &[u8]) -> Option<usize> {
        let (mut low, mut high) = (0, self.blocks());
        while low < high {
            let middle = low.midpoint(high);
            if self.separator(middle) <= key { low = middle + 1 } else { high = middle }
        }
        (self.blocks() > 0).then(|| low.saturating_sub(1))
    }
}

/// The shortest key that is greater than `before` and not greater than `first`.
pub fn separator<'a>(before: &[u8], first: &'a [u8]) -> &'a [u8] {
    assert!(before < first, "keys are increasing");
    let same = before.iter().zip(first).take_while(|(a, b)| a == b).count();
    &first[..same + 1]
}

#[cfg(test)]
mod tests;
