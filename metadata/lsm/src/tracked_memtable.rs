//! A memtable together with its size, the digest of its expected contents and a Bloom filter.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::lock::Mutex;

use crate::bloom::{ConcurrentBloomFilter, KeyHash};
use crate::digest::EntryDigest;
use crate::memtable::{Memtable, Row};

/// The filter is sized for one key per this many bytes of memtable. Typical rows are larger, so it has room for all keys until
/// the flush.
const BYTES_PER_FILTER_KEY: u64 = 64;

const ROW_OVERHEAD_BYTES: u64 = 16;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemtableStats {
    /// Covers all row versions.
    pub digest: EntryDigest,
    pub content_bytes: u64,
}

/// Memtables that are no longer read. Dropping one frees every row, which takes tens of
/// milliseconds, so the last reader queues it here for the maintenance thread.
#[derive(Debug, Default)]
pub struct DropQueue {
    queued: Mutex<Vec<Arc<Memtable>>>,
}

impl DropQueue {
    pub fn drain(&self) {
        let queued = std::mem::take(&mut *self.queued.lock());
        // Free the memtables only after the lock is released, because that takes long.
        drop(queued);
    }
}

/// The memtable for the period between two flushes.
#[derive(Debug)]
pub struct TrackedMemtable {
    inner: Arc<Memtable>,
    filter: ConcurrentBloomFilter,
    stats: Mutex<MemtableStats>,
    drop_queue: Arc<DropQueue>,
}

impl Drop for TrackedMemtable {
    fn drop(&mut self) {
        let mut queued = self.drop_queue.queued.lock();
        queued.push(self.inner.clone());
    }
}

impl TrackedMemtable {
    pub fn new(expected_bytes: u64, drop_queue: Arc<DropQueue>) -> Self {
        let filter = ConcurrentBloomFilter::for_keys((expected_bytes / BYTES_PER_FILTER_KEY) as usize);
        Self { inner: Arc::default(), filter, stats: Mutex::default(), drop_queue }
    }

    /// Adds the changes of one log index. There is one writer, and the changes are invisible until the index is
    /// published.
    pub fn apply(&self, index: LogIndex, effects: &[Row]) {
        let mut stats = self.stats();
        for (key, value) in effects {
            self.filter.add(KeyHash::of(key));
            stats.digest.add(key, index, value.as_ref());
            stats.content_bytes += (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64 + ROW_OVERHEAD_BYTES;
        }
        self.inner.write(index, effects);
        *self.stats.lock() = stats;
    }

    pub fn stats(&self) -> MemtableStats {
        *self.stats.lock()
    }

    /// The newest version of a row at or before an index.
    pub fn get(&self, key: &[u8], hash: KeyHash, at: LogIndex) -> Option<Option<Bytes>> {
        if self.filter.may_contain(hash) { self.inner.get(key, at) } else { None }
    }

    pub fn inner(&self) -> &Memtable {
        self.inner.as_ref()
    }
}
