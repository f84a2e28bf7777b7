//! Encoding and validation of a run's header, block indexes and trailer. The offsets are in `docs/formats/runs.md`.

use core::fmt;

use bytes::{Buf, BufMut, Bytes};
use cairn_core::LogIndex;
use minicbor::{Decode, Encode};

use super::block::BLOCK_BYTES_MAX;
use crate::bounds::KEY_BYTES_MAX;
use crate::run_set::RunId;

pub const RUN_FORMAT_VERSION: u16 = 2;
pub const HEADER_BYTES: usize = 64;
pub const TRAILER_BYTES: usize = 64;
/// Enough for a run of 1 GiB with the longest keys.
pub const FOOTER_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// The number of data blocks that one index block describes. With typical keys it then has about 4 KiB.
pub const INDEX_BLOCK_ENTRIES: usize = 64;
/// Block hashes are BLAKE3 truncated to this length.
pub const BLOCK_HASH_BYTES: usize = 16;

const HEADER_MAGIC: [u8; 8] = *b"CAIRNRUN";
const TRAILER_MAGIC: [u8; 8] = *b"CAIRNEND";
const HEADER_CHECKED_BYTES: usize = HEADER_BYTES - BLOCK_HASH_BYTES;
const INDEX_FIXED_BYTES: usize = 8;
/// The offset of the separator in an index entry, after the block's length, checksum and hash.
const SEPARATOR_AT: usize = 4 + 8 + BLOCK_HASH_BYTES;
const BLOCK_FIXED_BYTES: usize = SEPARATOR_AT + 2;

/// BLAKE3 of the header and footer. The footer covers every block, directly or through an index block.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct RunHash(#[cbor(n(0), with = "minicbor::bytes")] pub [u8; 32]);

impl fmt::Debug for RunHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", blake3::Hash::from_bytes(self.0).to_hex())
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
    /// The run's rows were written by log indexes in `(after, index]`.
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

/// CRC-64/NVME, which detects hardware corruption in a tenth of the time of BLAKE3. Lookups verify this instead of the block's
/// hash, which would take most of the time of an uncached lookup.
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
        0..RUN_FORMAT_VERSION => Err(RunFileError::Damaged("obsolete format version")),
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
        if !(INDEX_FIXED_BYTES as u64..=FOOTER_BYTES_MAX).contains(&footer_bytes) {
            return Err(RunFileError::Damaged("invalid footer length"));
        }
        Ok(Self { footer_at, footer_bytes, hash })
    }
}

/// Where a block is, and how to verify it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockHandle {
    pub offset: u64,
    pub bytes: u32,
    /// Verified on every read of the block.
    pub checksum: u64,
    /// Verified when a whole copy is checked.
    pub hash: [u8; BLOCK_HASH_BYTES],
}

impl BlockHandle {
    pub fn end(&self) -> u64 {
        self.offset + u64::from(self.bytes)
    }
}

/// Encodes a [`BlockIndex`].
#[derive(Debug)]
pub struct IndexBuilder(Vec<u8>);

impl IndexBuilder {
    /// `offset` is that of the first block.
    pub fn new(offset: u64) -> Self {
        Self(offset.to_be_bytes().to_vec())
    }

    /// Adds a block. `separator` must be greater than all earlier keys and at most the block's first key.
    pub fn add_block(&mut self, block: &[u8], separator: &[u8]) {
        self.0.put_u32(u32::try_from(block.len()).expect("a block has a bounded length"));
        self.0.put_u64(block_checksum(block));
        self.0.put_slice(&block_hash(block));
        self.0.put_u16(u16::try_from(separator.len()).expect("a key has a bounded length"));
        self.0.put_slice(separator);
    }

    pub fn finish(self) -> Bytes {
        self.0.into()
    }
}

/// A validated list of consecutive blocks. An index block lists data blocks, and the footer lists index and filter blocks.
#[derive(Debug)]
pub struct BlockIndex {
    bytes: Bytes,
    /// The offset in `bytes` of each block's entry. It is separate from `offsets` for cache locality during searches.
    entries_at: Vec<u32>,
    /// The file offset of each block.
    offsets: Vec<u64>,
}

impl BlockIndex {
    pub fn decode(bytes: Bytes) -> Result<Self, RunFileError> {
        let damaged = RunFileError::Damaged;
        if bytes.len() < INDEX_FIXED_BYTES || bytes.len() as u64 > FOOTER_BYTES_MAX {
            return Err(damaged("invalid index length"));
        }
        let (mut entries_at, mut offsets) = (Vec::new(), Vec::new());
        let (mut at, mut offset) = (INDEX_FIXED_BYTES, (&bytes[..]).get_u64());
        while at + BLOCK_FIXED_BYTES <= bytes.len() {
            let length = (&bytes[at..]).get_u32();
            let separator = usize::from((&bytes[at + SEPARATOR_AT..]).get_u16());
            if length as usize > BLOCK_BYTES_MAX || separator > KEY_BYTES_MAX {
                return Err(damaged("invalid block or key length"));
            }
            entries_at.push(at as u32);
            offsets.push(offset);
            offset = offset.checked_add(length.into()).ok_or(damaged("invalid block offset"))?;
            at += BLOCK_FIXED_BYTES + separator;
        }
        if at != bytes.len() {
            return Err(damaged("truncated block index"));
        }
        Ok(Self { bytes, entries_at, offsets })
    }

    pub fn blocks(&self) -> usize {
        self.offsets.len()
    }

    pub fn bytes(&self) -> Bytes {
        self.bytes.clone()
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes.len() + self.offsets.capacity() * (size_of::<u32>() + size_of::<u64>())
    }

    fn entry(&self, position: usize) -> &[u8] {
        &self.bytes[self.entries_at[position] as usize..]
    }

    pub fn handle(&self, position: usize) -> BlockHandle {
        let mut entry = self.entry(position);
        let (bytes, checksum) = (entry.get_u32(), entry.get_u64());
        let hash = *entry.first_chunk().expect("decoding has checked the entry's length");
        BlockHandle { offset: self.offsets[position], bytes, checksum, hash }
    }

    pub fn handles(&self) -> impl Iterator<Item = BlockHandle> {
        (0..self.blocks()).map(|position| self.handle(position))
    }

    fn separator(&self, position: usize) -> &[u8] {
        let entry = &self.entry(position)[SEPARATOR_AT..];
        &entry[2..2 + usize::from(u16::from_be_bytes([entry[0], entry[1]]))]
    }

    /// Searches the first `count` blocks, and returns the position of the one whose key range includes `key`.
    pub fn find(&self, key: &[u8], count: usize) -> usize {
        let (mut low, mut high) = (0, count);
        while low < high {
            let middle = low.midpoint(high);
            if self.separator(middle) <= key { low = middle + 1 } else { high = middle }
        }
        low.saturating_sub(1)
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
