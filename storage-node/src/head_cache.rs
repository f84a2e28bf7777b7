//! A cache of recently used chunk headers, so that a small read of a hot chunk needs only one block read.
//!
//! It approximates LRU with two hash maps. A hit in the old generation moves the entry to the young one. When the young
//! generation is full, it replaces the old one.

use std::collections::HashMap;
use std::sync::Arc;

use cairn_core::lock::Mutex;
use cairn_core::{ChunkHeader, ChunkName};
use cairn_journal::RecordLocation;

/// Sharding reduces lock contention between readers.
const SHARDS: usize = 16;

/// The size of an entry without its block checksums: name, location, fixed header fields and map overhead.
const ENTRY_BYTES: usize = 256;

#[derive(Debug, Clone)]
pub(crate) struct CachedHead {
    pub(crate) location: RecordLocation,
    pub(crate) head: Arc<ChunkHeader>,
}

impl CachedHead {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.head.hashes().len()
    }
}

#[derive(Debug)]
pub(crate) struct HeadCache {
    shards: Vec<Mutex<Shard>>,
}

#[derive(Debug, Default)]
struct Shard {
    young: HashMap<ChunkName, CachedHead>,
    old: HashMap<ChunkName, CachedHead>,
    young_bytes: usize,
    /// Half of the shard's capacity, since there are two generations.
    young_bytes_max: usize,
}

impl HeadCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let young_bytes_max = bytes_max / SHARDS / 2;
        let shards = (0..SHARDS).map(|_| Mutex::new(Shard { young_bytes_max, ..Shard::default() })).collect();
        Self { shards }
    }

    pub(crate) fn get(&self, name: &ChunkName) -> Option<CachedHead> {
        self.shard(name).get(name)
    }

    pub(crate) fn insert(&self, name: ChunkName, cached: CachedHead) {
        self.shard(&name).insert(name, cached);
    }

    pub(crate) fn remove(&self, name: &ChunkName) {
        let mut shard = self.shard(name);
        if let Some(cached) = shard.young.remove(name) {
            shard.young_bytes -= cached.bytes();
        }
        shard.old.remove(name);
    }

    fn shard(&self, name: &ChunkName) -> cairn_core::lock::MutexGuard<'_, Shard> {
        // The counters in ids are consecutive, so they spread evenly. A randomly seeded hasher would make simulations
        // nondeterministic.
        let at = (name.write.counter ^ name.stripe.0.counter.rotate_left(32)) % SHARDS as u64;
        self.shards[at as usize].lock()
    }
}

impl Shard {
    fn get(&mut self, name: &ChunkName) -> Option<CachedHead> {
        if let Some(cached) = self.young.get(name) {
            return Some(cached.clone());
        }
        let cached = self.old.remove(name)?;
        self.insert(*name, cached.clone());
        Some(cached)
    }

    fn insert(&mut self, name: ChunkName, cached: CachedHead) {
        let bytes = cached.bytes();
        if bytes > self.young_bytes_max {
            return;
        }
        if self.young_bytes + bytes > self.young_bytes_max {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.old.remove(&name);
        if let Some(replaced) = self.young.insert(name, cached) {
            self.young_bytes -= replaced.bytes();
        }
        self.young_bytes += bytes;
        assert!(self.young_bytes <= self.young_bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cairn_core::{Geometry, SessionId, StripeId, WallTime, WriteId};

    use super::*;

    fn entry(counter: u64, body_bytes: usize) -> (ChunkName, CachedHead) {
        let write = WriteId { session: SessionId(1), counter };
        let name = ChunkName { stripe: StripeId(write), position: 0, write };
        let geometry = Geometry::new(1, 0).unwrap();
        let head = ChunkHeader::compute(name, geometry, 4096, WallTime(1), &[Bytes::from(vec![0; body_bytes])]);
        let location = RecordLocation { segment: 1, offset: counter * 4096, length: 4096 };
        (name, CachedHead { location, head: Arc::new(head) })
    }

    #[test]
    fn hot_entry_survives_and_size_is_bounded() {
        let cache = HeadCache::new(64 * 1024);
        let (hot, cached) = entry(0, 100);
        cache.insert(hot, cached);
        for counter in 1..10_000 {
            let (name, cached) = entry(counter, 9_000);
            cache.insert(name, cached);
            assert_eq!(cache.get(&hot).unwrap().location.offset, 0, "the hot entry stays cached");
        }
        let bytes: usize = cache
            .shards
            .iter()
            .map(|shard| shard.lock())
            .map(|shard| shard.young.values().chain(shard.old.values()).map(CachedHead::bytes).sum::<usize>())
            .sum();
        assert!(bytes <= 64 * 1024, "{bytes}");
        assert!(cache.get(&entry(9_999, 0).0).is_some());
        assert!(cache.get(&entry(1, 0).0).is_none());
        cache.remove(&hot);
        assert!(cache.get(&hot).is_none());
    }
}
