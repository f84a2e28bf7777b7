//! A cache of blocks, bounded in bytes and shared by all runs.
//!
//! It is sharded to reduce lock contention, and each shard uses CLOCK eviction. A new block starts without its reference bit, so
//! the blocks that a scan reads once are evicted before those that lookups reuse.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use cairn_core::lock::Mutex;

use crate::run_set::RunId;

const SHARDS_MAX: usize = 16;

/// A small cache has fewer shards, so that each still holds many blocks.
const SHARD_BYTES_MIN: usize = 256 * 1024;

/// The approximate overhead of a slot and its map entry.
const SLOT_BYTES: usize = 128;

type BlockKey = (RunId, usize);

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

    fn write_usize(&mut self, part: usize) {
        self.write_u64(part as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Debug)]
struct Slot<T> {
    key: BlockKey,
    block: T,
    bytes: usize,
    referenced: bool,
}

#[derive(Debug)]
struct Shard<T> {
    index: HashMap<BlockKey, usize, BuildHasherDefault<BlockKeyHasher>>,
    slots: Vec<Option<Slot<T>>>,
    free: Vec<usize>,
    hand: usize,
    bytes: usize,
}

impl<T> Shard<T> {
    fn evict_one(&mut self) {
        loop {
            self.hand = (self.hand + 1) % self.slots.len();
            match &mut self.slots[self.hand] {
                Some(slot) if slot.referenced => slot.referenced = false,
                Some(slot) => {
                    let key = slot.key;
                    return self.remove(key);
                }
                None => {}
            }
        }
    }

    fn remove(&mut self, key: BlockKey) {
        if let Some(slot_index) = self.index.remove(&key) {
            self.bytes -= self.slots[slot_index].take().expect("the map refers only to occupied slots").bytes;
            self.free.push(slot_index);
        }
    }
}

#[derive(Debug)]
pub struct Cache<T> {
    shards: Box<[Mutex<Shard<T>>]>,
    shard_bytes: usize,
}

impl<T: Clone> Cache<T> {
    pub fn new(cache_bytes: usize) -> Self {
        let count = (cache_bytes / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX);
        let shard = || Shard { index: HashMap::default(), slots: Vec::new(), free: Vec::new(), hand: 0, bytes: 0 };
        Self { shards: (0..count).map(|_| Mutex::new(shard())).collect(), shard_bytes: cache_bytes / count }
    }

    fn shard(&self, key: BlockKey) -> &Mutex<Shard<T>> {
        // Consecutive blocks go to different shards, which spreads a scan's load.
        &self.shards[(key.0.0 as usize).wrapping_add(key.1) % self.shards.len()]
    }

    /// Looks up a block and marks it as referenced.
    pub fn get(&self, run: RunId, number: usize) -> Option<T> {
        let mut shard = self.shard((run, number)).lock();
        let slot_index = *shard.index.get(&(run, number))?;
        let slot = shard.slots[slot_index].as_mut().expect("the map refers only to occupied slots");
        slot.referenced = true;
        Some(slot.block.clone())
    }

    /// Caches a block, unless it would take more than a quarter of a shard.
    pub fn insert(&self, run: RunId, number: usize, block: T, block_bytes: usize) {
        let bytes = block_bytes + SLOT_BYTES;
        if bytes > self.shard_bytes / 4 {
            return;
        }
        let key = (run, number);
        let mut shard = self.shard(key).lock();
        if shard.index.contains_key(&key) {
            return;
        }
        while shard.bytes + bytes > self.shard_bytes {
            shard.evict_one();
        }
        let slot = Some(Slot { key, block, bytes, referenced: false });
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

    pub fn remove(&self, run: RunId, number: usize) {
        self.shard((run, number)).lock().remove((run, number));
    }

    pub fn cached_bytes(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_is_bounded_and_retains_hot_blocks() {
        const BYTES: usize = 1024 * 1024;
        let cache = Cache::new(BYTES);
        cache.insert(RunId(1), 0, (), 4000);
        for number in 1..5000 {
            cache.insert(RunId(1), number, (), 4000);
            assert!(cache.get(RunId(1), 0).is_some(), "the hot block was evicted at {number}");
        }
        assert!(cache.cached_bytes() <= BYTES && cache.cached_bytes() > BYTES / 2);
        assert!(cache.get(RunId(1), 1).is_none());
        assert!(cache.get(RunId(2), 4999).is_none());
        (0..5000).for_each(|number| cache.remove(RunId(1), number));
        assert_eq!(cache.cached_bytes(), 0);
    }

    #[test]
    fn oversized_block_is_not_cached() {
        let cache = Cache::new(1024 * 1024);
        cache.insert(RunId(1), 0, (), 100_000);
        assert_eq!(cache.cached_bytes(), 0);
    }
}
