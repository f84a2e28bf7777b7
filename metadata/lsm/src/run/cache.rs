//! The block cache, shared by all runs.
//!
//! It is sharded to reduce lock contention, and each shard uses CLOCK eviction. Blocks are inserted as unreferenced, so
//! a scan does not evict the blocks that lookups use.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::{Mutex, PoisonError};

use super::block::Block;
use crate::run_set::RunId;

const SHARDS: usize = 16;

pub const CACHE_BYTES_DEFAULT: usize = 16 * 1024 * 1024;

/// The approximate overhead of a slot and its map entry.
const SLOT_BYTES: usize = 128;

type BlockKey = (RunId, u32);

/// Run ids are random and not chosen by clients, so a simple hash is safe.
#[derive(Debug, Default)]
struct BlockKeyHasher(u64);

impl Hasher for BlockKeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(byte.into());
        }
    }

    fn write_u64(&mut self, part: u64) {
        // Fibonacci hashing, with the high bits folded into the low ones that the map uses.
        self.0 = (self.0 ^ part).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.0 ^= self.0 >> 32;
    }

    fn write_u32(&mut self, part: u32) {
        self.write_u64(part.into());
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Debug)]
struct Slot {
    key: BlockKey,
    block: Block,
    referenced: bool,
}

#[derive(Debug, Default)]
struct Shard {
    index: HashMap<BlockKey, usize, BuildHasherDefault<BlockKeyHasher>>,
    slots: Vec<Option<Slot>>,
    free: Vec<usize>,
    hand: usize,
    bytes: usize,
}

impl Shard {
    fn evict_one(&mut self) {
        loop {
            self.hand = (self.hand + 1) % self.slots.len();
            match &mut self.slots[self.hand] {
                Some(slot) if slot.referenced => slot.referenced = false,
                Some(slot) => {
                    self.bytes -= slot.block.block_bytes() + SLOT_BYTES;
                    self.index.remove(&slot.key);
                    self.slots[self.hand] = None;
                    self.free.push(self.hand);
                    return;
                }
                None => {}
            }
        }
    }
}

#[derive(Debug)]
pub struct BlockCache {
    shards: Box<[Mutex<Shard>]>,
    shard_bytes: usize,
}

impl BlockCache {
    pub fn new(cache_bytes: usize) -> Self {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        Self { shards, shard_bytes: cache_bytes / SHARDS }
    }

    fn shard(&self, key: BlockKey) -> &Mutex<Shard> {
        // Consecutive blocks go to different shards, which spreads a scan's load.
        &self.shards[(key.0.0 as usize).wrapping_add(key.1 as usize) % SHARDS]
    }

    /// Looks up a block and marks it as referenced.
    pub fn get(&self, run: RunId, block: u32) -> Option<Block> {
        let mut shard = self.shard((run, block)).lock().unwrap_or_else(PoisonError::into_inner);
        let slot_index = *shard.index.get(&(run, block))?;
        let slot = shard.slots[slot_index].as_mut().expect("the map refers only to occupied slots");
        slot.referenced = true;
        Some(slot.block.clone())
    }

    /// Caches a block, unless it would take more than a quarter of a shard.
    pub fn insert(&self, run: RunId, number: u32, block: &Block) {
        let bytes = block.block_bytes() + SLOT_BYTES;
        if bytes > self.shard_bytes / 4 {
            return;
        }
        let key = (run, number);
        let mut shard = self.shard(key).lock().unwrap_or_else(PoisonError::into_inner);
        if shard.index.contains_key(&key) {
            return;
        }
        while shard.bytes + bytes > self.shard_bytes {
            shard.evict_one();
        }
        let slot = Some(Slot { key, block: block.clone(), referenced: false });
        let slot_index = if let Some(slot_index) = shard.free.pop() {
            shard.slots[slot_index] = slot;
            slot_index
        } else {
            shard.slots.push(slot);
            shard.slots.len() - 1
        };
        shard.index.insert(key, slot_index);
        shard.bytes += bytes;
        assert!(shard.bytes <= self.shard_bytes, "a shard keeps to its bound");
    }

    pub fn cached_bytes(&self) -> usize {
        let bytes = |shard: &Mutex<Shard>| shard.lock().unwrap_or_else(PoisonError::into_inner).bytes;
        self.shards.iter().map(bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::block::BlockBuilder;

    fn block(value_bytes: usize) -> Block {
        let mut builder = BlockBuilder::default();
        builder.add(b"key", Some(&vec![0; value_bytes]));
        Block::parse(builder.finish()).unwrap()
    }

    #[test]
    fn cache_is_bounded_and_retains_hot_blocks() {
        const BYTES: usize = 1024 * 1024;
        let cache = BlockCache::new(BYTES);
        cache.insert(RunId(1), 0, &block(4000));
        for number in 1..5000 {
            cache.insert(RunId(1), number, &block(4000));
            assert!(cache.get(RunId(1), 0).is_some(), "the hot block was evicted at {number}");
        }
        assert!(cache.cached_bytes() <= BYTES && cache.cached_bytes() > BYTES / 2);
        assert!(cache.get(RunId(1), 1).is_none());
        assert!(cache.get(RunId(2), 4999).is_none());
    }

    #[test]
    fn oversized_block_is_not_cached() {
        let cache = BlockCache::new(1024 * 1024);
        cache.insert(RunId(1), 0, &block(100_000));
        assert_eq!(cache.cached_bytes(), 0);
    }
}
