//! Chunk names, headers and block checksums. A chunk is one of the k+m pieces of a stripe.
//!
//! Each checksum binds a block to its chunk name, geometry and block number (invariant 5). Verification therefore
//! detects misdirected, stale and swapped data as well as bit flips. The layout is in `docs/formats/chunk.md`.

mod header_builder;
mod verified_cache;

use core::fmt;
use core::ops::Range;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use twox_hash::XxHash3_64;

use crate::buffers::Buffers;
use crate::clock::WallTime;
use crate::geometry::Geometry;
use crate::ids::{SessionId, StripeId, WriteId};
use crate::stripe::StripeShape;
use verified_cache::CachedBlock;

pub use header_builder::HeaderBuilder;
pub use verified_cache::has_hash;

/// Identifies a chunk by stripe, position and write attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkName {
    pub stripe: StripeId,
    /// Positions 0 to k-1 hold data; k to k+m-1 hold parity.
    pub position: u8,
    /// The write attempt. The first write of a stripe uses the stripe's id. Each time the chunk is written again, as in a
    /// rebuild, it gets a new id.
    pub write: WriteId,
}

impl ChunkName {
    pub const BYTES: usize = 2 * WriteId::BYTES + 1;

    /// Encodes stripe, position and write id so that byte order equals value order.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..16].copy_from_slice(&self.stripe.0.to_bytes());
        bytes[16] = self.position;
        bytes[17..].copy_from_slice(&self.write.to_bytes());
        bytes
    }

    /// The inverse of [`Self::to_bytes`]; `None` for any other length.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; Self::BYTES] = bytes.try_into().ok()?;
        let stripe: [u8; 16] = bytes[..16].try_into().ok()?;
        let write: [u8; 16] = bytes[17..].try_into().ok()?;
        Some(Self {
            stripe: StripeId(WriteId::from_bytes(stripe)),
            position: bytes[16],
            write: WriteId::from_bytes(write),
        })
    }

    pub fn session(&self) -> SessionId {
        self.write.session
    }
}

impl fmt::Display for ChunkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.stripe, self.position, self.write)
    }
}

impl fmt::Debug for ChunkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "chunk {self}")
    }
}

/// Block checksums are BLAKE3 truncated to 128 bits.
pub const BLOCK_HASH_BYTES: usize = 16;

/// The largest chunk. It holds the largest extent and the stripe's table of contents, as is needed when k is 1.
pub const CHUNK_BYTES_MAX: u32 = 24 * 1024 * 1024;

/// The newest header version. A chunk is written with the oldest version that can describe it.
pub const CHUNK_HEADER_VERSION: u8 = 2;

const FIXED_BYTES: usize = 64;

const LOCAL_GROUPS_AT: usize = 20 + ChunkName::BYTES;

/// The erasure code that produced the parity. Parity of different codes cannot be combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Code {
    /// Leopard-style Reed-Solomon over GF(2^16), as the crate reed-solomon-simd 3 computes it.
    ReedSolomonSimd3 = 1,
    /// The local reconstruction code of `docs/formats/stripe.md`.
    LocalReconstruction = 2,
}

impl Code {
    fn of(geometry: Geometry) -> Self {
        if geometry.local_groups() == 0 { Self::ReedSolomonSimd3 } else { Self::LocalReconstruction }
    }

    /// A new code needs a new header version: an older release recognizes a newer version, but would report an unknown code as
    /// damage.
    fn header_version(self) -> u8 {
        match self {
            Self::ReedSolomonSimd3 => 1,
            Self::LocalReconstruction => 2,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHeader {
    /// Truncated or inconsistent. The chunk must be rebuilt.
    #[error("malformed chunk header: {0}")]
    Malformed(&'static str),
    /// Written by a newer release. The chunk is not damaged.
    #[error(
        "chunk header has version {found}, but this release supports up to {CHUNK_HEADER_VERSION}; run a newer release"
    )]
    Newer { found: u8 },
}

/// The metadata and block checksums stored in front of a chunk's data.
#[derive(Clone, PartialEq, Eq)]
pub struct ChunkHeader {
    name: ChunkName,
    geometry: Geometry,
    block_bytes: u32,
    length: u32,
    written_at: WallTime,
    hashes: Bytes,
}

impl ChunkHeader {
    /// Computes the header for `body`, whose parts need not be block-aligned.
    pub fn compute(
        name: ChunkName,
        geometry: Geometry,
        block_bytes: u32,
        written_at: WallTime,
        body: &[Bytes],
    ) -> Self {
        let length: usize = body.iter().map(Bytes::len).sum();
        let chunk_bytes = u32::try_from(length).expect("chunk length fits in u32");
        let mut builder = HeaderBuilder::new(name, StripeShape { geometry, chunk_bytes, block_bytes });
        body.iter().for_each(|part| builder.update(part));
        builder.finish(written_at)
    }

    pub fn name(&self) -> &ChunkName {
        &self.name
    }

    pub fn geometry(&self) -> Geometry {
        self.geometry
    }

    pub fn code(&self) -> Code {
        Code::of(self.geometry)
    }

    pub fn block_bytes(&self) -> u32 {
        self.block_bytes
    }

    pub fn length(&self) -> u32 {
        self.length
    }

    /// The writer's wall clock time. Informational only.
    pub fn written_at(&self) -> WallTime {
        self.written_at
    }

    pub fn hashes(&self) -> &[u8] {
        &self.hashes
    }

    /// Expands a byte range to block boundaries. An empty range stays empty.
    pub fn aligned(&self, range: Range<u32>) -> Range<u32> {
        if range.is_empty() {
            return range.start..range.start;
        }
        let start = range.start - range.start % self.block_bytes;
        let end = range.end.div_ceil(self.block_bytes).saturating_mul(self.block_bytes).min(self.length);
        start..end
    }

    /// Verifies the block-aligned `bytes` at `offset`. The error names the first corrupt block.
    pub fn verify(&self, offset: u32, bytes: &[u8]) -> Result<(), CorruptBlock> {
        let key = BlockKey::new(&binding(&self.name, self.geometry, self.block_bytes, self.length));
        self.verify_blocks(offset, bytes, |number, block, checksum| key.hash(number, block) == *checksum)
    }

    /// Like [`Self::verify`], using the verified-block cache. For client reads from local drives, which often repeat.
    fn verify_cached(&self, offset: u32, bytes: &[u8]) -> Result<(), CorruptBlock> {
        let binding_bytes = binding(&self.name, self.geometry, self.block_bytes, self.length);
        let (place, mut key) = (XxHash3_64::oneshot(&binding_bytes), None);
        self.verify_blocks(offset, bytes, |number, block, checksum| {
            let prove = || key.get_or_insert_with(|| BlockKey::new(&binding_bytes)).hash(number, block) == *checksum;
            CachedBlock::new(place, number, checksum).check(block, prove)
        })
    }

    fn verify_blocks(
        &self,
        offset: u32,
        bytes: &[u8],
        mut is_intact: impl FnMut(u32, &[u8], &[u8]) -> bool,
    ) -> Result<(), CorruptBlock> {
        let end = offset as usize + bytes.len();
        assert!(offset.is_multiple_of(self.block_bytes), "verification starts at a block boundary");
        assert!(
            end == self.length as usize || end.is_multiple_of(self.block_bytes as usize),
            "verification ends at a block boundary"
        );
        assert!(end <= self.length as usize, "verification stays inside the chunk");
        let first = offset / self.block_bytes;
        for (at, block) in bytes.chunks(self.block_bytes as usize).enumerate() {
            let number = first + at as u32;
            let place = number as usize * BLOCK_HASH_BYTES;
            if !is_intact(number, block, &self.hashes[place..place + BLOCK_HASH_BYTES]) {
                return Err(CorruptBlock { chunk: self.name, block: number });
            }
        }
        Ok(())
    }

    /// See `docs/formats/chunk.md` for the layout.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(FIXED_BYTES + self.hashes.len());
        bytes.push(self.code().header_version());
        bytes.push(self.code() as u8);
        bytes.push(self.geometry.k() as u8);
        bytes.push(self.geometry.parity() as u8);
        bytes.extend_from_slice(&self.block_bytes.to_be_bytes());
        bytes.extend_from_slice(&self.length.to_be_bytes());
        bytes.extend_from_slice(&self.written_at.0.to_be_bytes());
        bytes.extend_from_slice(&self.name.to_bytes());
        bytes.push(self.geometry.local_groups() as u8);
        bytes.resize(FIXED_BYTES, 0);
        bytes.extend_from_slice(&self.hashes);
        Bytes::from(bytes)
    }

    /// Decodes a header and validates its fields. The header has no checksum of its own, because the journal's covers it.
    pub fn decode(bytes: &Bytes) -> Result<Self, InvalidHeader> {
        let version = *bytes.first().ok_or(InvalidHeader::Malformed("empty"))?;
        if version > CHUNK_HEADER_VERSION {
            return Err(InvalidHeader::Newer { found: version });
        }
        if version == 0 || bytes.len() < FIXED_BYTES {
            return Err(InvalidHeader::Malformed("too short"));
        }
        let u32_at = |at: usize| u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        let geometry = Geometry::from_parts(bytes[2], bytes[3], bytes[LOCAL_GROUPS_AT])
            .map_err(|_| InvalidHeader::Malformed("invalid geometry"))?;
        let code = Code::of(geometry);
        if (version, bytes[1]) != (code.header_version(), code as u8) {
            return Err(InvalidHeader::Malformed("unknown code"));
        }
        let (block_bytes, length) = (u32_at(4), u32_at(8));
        if !block_bytes.is_power_of_two() || block_bytes < 512 || length > CHUNK_BYTES_MAX {
            return Err(InvalidHeader::Malformed("block size or length out of bounds"));
        }
        let written_at = WallTime(u64::from(u32_at(12)) << 32 | u64::from(u32_at(16)));
        let name = ChunkName::from_slice(&bytes[20..20 + ChunkName::BYTES])
            .ok_or(InvalidHeader::Malformed("invalid chunk name"))?;
        if name.position as usize >= geometry.positions() {
            return Err(InvalidHeader::Malformed("position outside the geometry"));
        }
        if bytes[LOCAL_GROUPS_AT + 1..FIXED_BYTES].iter().any(|&b| b != 0) {
            return Err(InvalidHeader::Malformed("reserved bytes are set"));
        }
        let hashes = bytes.slice(FIXED_BYTES..);
        if hashes.len() != length.div_ceil(block_bytes) as usize * BLOCK_HASH_BYTES {
            return Err(InvalidHeader::Malformed("wrong number of checksums"));
        }
        Ok(Self { name, geometry, block_bytes, length, written_at, hashes })
    }
}

impl fmt::Debug for ChunkHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes in a stripe of {}", self.name, self.length, self.geometry)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("block {block} of {chunk} does not match its checksum")]
pub struct CorruptBlock {
    pub chunk: ChunkName,
    pub block: u32,
}

/// A chunk to be written to a drive. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ChunkRecord {
    pub header: Arc<ChunkHeader>,
    /// The data, in one or more parts.
    pub body: Vec<Bytes>,
}

/// Unverified data returned by a store. Use [`Self::verify`] to obtain the bytes.
#[derive(Debug, Clone)]
pub struct ChunkSlice {
    header: Arc<ChunkHeader>,
    range: Range<u32>,
    offset: u32,
    blocks: Vec<Bytes>,
    uses_cache: bool,
}

impl ChunkSlice {
    /// `blocks` must cover `range` as computed by [`ChunkHeader::aligned`].
    pub fn new(header: Arc<ChunkHeader>, range: Range<u32>, blocks: Bytes) -> Self {
        Self::from_parts(header, range, vec![blocks])
    }

    /// Like [`Self::new`], but leaves the blocks in the buffers in which they arrived. A block may span several buffers.
    pub fn from_parts(header: Arc<ChunkHeader>, range: Range<u32>, blocks: Vec<Bytes>) -> Self {
        let aligned = header.aligned(range.clone());
        assert_eq!(blocks.iter().map(Bytes::len).sum::<usize>(), aligned.len(), "a store returns whole blocks");
        Self { header, range, offset: aligned.start, blocks, uses_cache: true }
    }

    /// Makes [`Self::verify`] compute BLAKE3 for every block. The fingerprints of the verified-block cache detect accidental
    /// corruption, but are not cryptographic. They are too weak for blocks that crossed the network, or that will be stored again
    /// under new checksums.
    #[must_use]
    pub fn without_cache(self) -> Self {
        Self { uses_cache: false, ..self }
    }

    /// For tests: makes the verified-block cache accept these blocks, as a fingerprint collision would.
    #[doc(hidden)]
    pub fn forge_fingerprints(&self) {
        let ChunkHeader { name, geometry, block_bytes, length, .. } = &*self.header;
        let place = XxHash3_64::oneshot(&binding(name, *geometry, *block_bytes, *length));
        let accept = |number, block: &[u8], checksum: &[u8]| {
            (0..2).all(|_| CachedBlock::new(place, number, checksum).check(block, || true))
        };
        self.header.verify_blocks(self.offset, &self.blocks.concat(), accept).expect("every block is accepted");
    }

    pub fn header(&self) -> &Arc<ChunkHeader> {
        &self.header
    }

    /// Returns the unverified blocks, for forwarding to a peer that verifies them.
    pub fn into_blocks(self) -> Bytes {
        Buffers::shared().join(self.blocks)
    }

    /// Checks that the header names the expected chunk, verifies every block, and returns the requested range.
    pub fn verify(self, expected: &ChunkName) -> Result<Bytes, CorruptBlock> {
        Ok(Buffers::shared().join(self.verify_parts(expected)?))
    }

    /// Like [`Self::verify`], but leaves the bytes in their buffers. No part is empty.
    pub fn verify_parts(mut self, expected: &ChunkName) -> Result<Vec<Bytes>, CorruptBlock> {
        if self.header.name() != expected {
            return Err(CorruptBlock { chunk: *expected, block: 0 });
        }
        self.verify_blocks()?;
        let (mut skip, mut left) = ((self.range.start - self.offset) as usize, self.range.len());
        self.blocks.retain_mut(|part| {
            let skipped = skip.min(part.len());
            part.advance(skipped);
            part.truncate(left);
            (skip, left) = (skip - skipped, left - part.len());
            !part.is_empty()
        });
        Ok(self.blocks)
    }

    /// Verifies every block. Only a block that spans several buffers is copied.
    fn verify_blocks(&self) -> Result<(), CorruptBlock> {
        let (mut at, block_bytes) = (self.offset, self.header.block_bytes as usize);
        let mut verify_next = |bytes: &[u8]| {
            let offset = at;
            at += bytes.len() as u32;
            match self.uses_cache {
                _ if bytes.is_empty() => Ok(()),
                true => self.header.verify_cached(offset, bytes),
                false => self.header.verify(offset, bytes),
            }
        };
        let mut spanning = Vec::new();
        for (number, part) in (1..).zip(&self.blocks) {
            let missing = (block_bytes - spanning.len()) % block_bytes;
            let (end_of_spanning, rest) = part.split_at(missing.min(part.len()));
            spanning.extend_from_slice(end_of_spanning);
            // The last block of a chunk may be short.
            let is_last = number == self.blocks.len();
            if spanning.len() == block_bytes || is_last {
                verify_next(&spanning)?;
                spanning.clear();
            }
            let (whole, begun) = rest.split_at(rest.len() - if is_last { 0 } else { rest.len() % block_bytes });
            verify_next(whole)?;
            spanning.extend_from_slice(begun);
        }
        Ok(())
    }
}

const BINDING_BYTES: usize = ChunkName::BYTES + 10;

/// The values that every block checksum of a chunk is bound to, in addition to the block number.
fn binding(name: &ChunkName, geometry: Geometry, block_bytes: u32, length: u32) -> [u8; BINDING_BYTES] {
    let mut binding = [0u8; BINDING_BYTES];
    binding[..ChunkName::BYTES].copy_from_slice(&name.to_bytes());
    binding[ChunkName::BYTES] = geometry.k() as u8;
    // The numbers of parity chunks and of local groups share one byte: the first is below 32, and the second at most 4.
    binding[ChunkName::BYTES + 1] = (geometry.parity() + 32 * geometry.local_groups()) as u8;
    binding[ChunkName::BYTES + 2..ChunkName::BYTES + 6].copy_from_slice(&block_bytes.to_be_bytes());
    binding[ChunkName::BYTES + 6..].copy_from_slice(&length.to_be_bytes());
    binding
}

#[derive(Debug)]
struct BlockKey([u8; 32]);

impl BlockKey {
    fn new(binding: &[u8; BINDING_BYTES]) -> Self {
        Self(blake3::derive_key("cairn 2026 chunk block checksum v1", binding))
    }

    /// The block number is mixed into the key, not prepended to the data, so that the data stays aligned for SIMD.
    fn for_block(&self, number: u32) -> [u8; 32] {
        let mut key = self.0;
        for (byte, number) in key.iter_mut().zip(number.to_be_bytes()) {
            *byte ^= number;
        }
        key
    }

    fn hash(&self, number: u32, block: &[u8]) -> [u8; BLOCK_HASH_BYTES] {
        truncate(blake3::keyed_hash(&self.for_block(number), block))
    }
}

fn truncate(hash: blake3::Hash) -> [u8; BLOCK_HASH_BYTES] {
    let mut truncated = [0; BLOCK_HASH_BYTES];
    truncated.copy_from_slice(&hash.as_bytes()[..BLOCK_HASH_BYTES]);
    truncated
}

#[cfg(test)]
mod tests;
