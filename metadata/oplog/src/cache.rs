//! The in-memory entry cache. It holds all entries that are not yet durable, and recent ones up to a size limit.

use std::collections::BTreeMap;

use bytes::Bytes;

/// A per-entry charge, so that the number of small entries is bounded too.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Entries up to this size are copied. An entry can be a slice of a larger buffer, such as the one in which a follower received it,
/// and would keep all of that allocated.
const COPIED_BYTES_MAX: usize = 32 << 10;

#[derive(Debug)]
pub(crate) struct EntryCache {
    entries: BTreeMap<u64, Bytes>,
    bytes: usize,
    bytes_max: usize,
}

impl EntryCache {
    pub const fn new(bytes_max: usize) -> Self {
        Self { entries: BTreeMap::new(), bytes: 0, bytes_max }
    }

    pub fn insert(&mut self, index: u64, entry: Bytes) {
        let entry = if entry.len() <= COPIED_BYTES_MAX { Bytes::copy_from_slice(&entry) } else { entry };
        self.bytes += cost(&entry);
        if let Some(before) = self.entries.insert(index, entry) {
            self.bytes -= cost(&before);
        }
    }

    pub fn get(&self, index: u64) -> Option<&Bytes> {
        self.entries.get(&index)
    }

    pub fn truncate(&mut self, from_index: u64) {
        let removed = self.entries.split_off(&from_index);
        self.bytes -= removed.values().map(cost).sum::<usize>();
    }

    /// Removes entries up to and including `up_to_index`.
    pub fn purge(&mut self, up_to_index: u64) {
        while self.entries.first_key_value().is_some_and(|(&first, _)| first <= up_to_index) {
            self.pop_first();
        }
    }

    /// Evicts the oldest entries until the cache is within its limit. Entries from `in_flight_from` on are not yet
    /// durable and are never evicted; the queue and the in-flight groups have their own limits.
    pub fn evict(&mut self, in_flight_from: u64) {
        while self.bytes > self.bytes_max
            && self.entries.first_key_value().is_some_and(|(&first, _)| first < in_flight_from)
        {
            self.pop_first();
        }
    }

    fn pop_first(&mut self) {
        if let Some((_, entry)) = self.entries.pop_first() {
            self.bytes -= cost(&entry);
        }
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}

fn cost(entry: &Bytes) -> usize {
    entry.len() + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_entry_does_not_keep_its_buffer_allocated() {
        let buffer = Bytes::from(vec![7; 8192]);
        let mut cache = EntryCache::new(1 << 20);
        cache.insert(0, buffer.slice(..100));
        assert!(buffer.is_unique() && cache.get(0).is_some());
    }

    #[test]
    fn eviction_keeps_in_flight_entries() {
        let mut cache = EntryCache::new(3 * (ENTRY_OVERHEAD_BYTES + 10));
        for index in 0..6 {
            cache.insert(index, Bytes::from(vec![index as u8; 10]));
        }
        cache.evict(2);
        assert!(cache.get(1).is_none() && cache.get(2).is_some());
        cache.evict(6);
        assert!(cache.get(2).is_none() && cache.get(3).is_some());
        cache.insert(3, Bytes::from_static(b"other"));
        cache.truncate(4);
        assert_eq!(cache.bytes(), ENTRY_OVERHEAD_BYTES + 5);
        cache.purge(3);
        assert_eq!(cache.bytes(), 0);
    }
}
