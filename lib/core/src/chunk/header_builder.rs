//! Incremental computation of a chunk header, so that data can be hashed while it is in the CPU cache.

use bytes::Bytes;

use super::{BLOCK_HASH_BYTES, BlockKey, CHUNK_BYTES_MAX, ChunkHeader, ChunkName, binding};
use crate::clock::WallTime;
use crate::stripe::StripeShape;

/// Hashes a chunk's bytes block by block.
#[derive(Debug)]
pub struct HeaderBuilder {
    name: ChunkName,
    shape: StripeShape,
    key: BlockKey,
    hashes: Vec<u8>,
    /// The start of an incomplete block. Copying it is cheaper than hashing the block in two steps.
    partial_block: Vec<u8>,
    hashed_bytes: usize,
}

impl HeaderBuilder {
    pub fn new(name: ChunkName, shape: StripeShape) -> Self {
        let StripeShape { geometry, chunk_bytes, block_bytes } = shape;
        assert!(chunk_bytes <= CHUNK_BYTES_MAX, "chunk of {chunk_bytes} bytes exceeds the maximum");
        assert!(block_bytes.is_power_of_two() && block_bytes >= 512, "invalid block size {block_bytes}");
        assert!((name.position as usize) < geometry.positions(), "position outside the geometry");
        let key = BlockKey::new(&binding(&name, geometry, block_bytes, chunk_bytes));
        let hashes = Vec::with_capacity(chunk_bytes.div_ceil(block_bytes) as usize * BLOCK_HASH_BYTES);
        Self { name, shape, key, hashes, partial_block: Vec::new(), hashed_bytes: 0 }
    }

    /// Hashes the next bytes, which need not end at a block boundary.
    pub fn update(&mut self, mut bytes: &[u8]) {
        let (chunk_bytes, block_bytes) = (self.shape.chunk_bytes as usize, self.shape.block_bytes as usize);
        self.hashed_bytes += bytes.len();
        assert!(self.hashed_bytes <= chunk_bytes, "data exceeds the chunk length");
        while !bytes.is_empty() {
            let number = self.hashes.len() / BLOCK_HASH_BYTES;
            let missing = block_bytes.min(chunk_bytes - number * block_bytes) - self.partial_block.len();
            let Some((mut block, later)) = bytes.split_at_checked(missing) else {
                return self.partial_block.extend_from_slice(bytes);
            };
            if !self.partial_block.is_empty() {
                self.partial_block.extend_from_slice(block);
                block = &self.partial_block;
            }
            self.hashes.extend_from_slice(&self.key.hash(number as u32, block));
            self.partial_block.clear();
            bytes = later;
        }
    }

    pub fn finish(self, written: WallTime) -> ChunkHeader {
        let Self { name, shape: StripeShape { geometry, chunk_bytes: length, block_bytes }, hashes, .. } = self;
        assert_eq!(self.hashed_bytes, length as usize, "data must fill the chunk");
        ChunkHeader { name, geometry, block_bytes, length, written_at: written, hashes: Bytes::from(hashes) }
    }
}
