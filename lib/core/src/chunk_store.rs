//! The interface to a drive's chunks, local or remote.
//!
//! It is defined here so that erasure coding, the gateway and repair do not depend on an implementation.

use core::fmt::Debug;
use core::ops::Range;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::chunk::{ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, CorruptBlock};
use crate::fault::{Fault, FaultKind};
use crate::ids::{DriveId, StripeId};
use crate::latency::Latencies;
use crate::lock::ShardedRwLock;

/// A failed drive operation. Each variant says how the caller should react.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ChunkError {
    /// Look up the placement again. If it is unchanged, the chunk is lost: use a degraded read and rebuild it.
    #[error("{0} is not on drive {1}")]
    NotFound(ChunkName, DriveId),
    /// The chunk is corrupt. Use a degraded read and rebuild it.
    #[error("{chunk} on drive {drive} is damaged: {reason}")]
    Damaged { chunk: ChunkName, drive: DriveId, reason: String },
    /// Place the chunk on another drive.
    #[error("drive {0} is full")]
    Full(DriveId),
    /// The drive failed a write or was set read-only by an operator. Place the chunk on another drive.
    #[error("drive {0} is read-only: {1}")]
    ReadOnly(DriveId, Arc<str>),
    /// The drive is missing, failed or unreachable. Use a degraded read; a write may have taken effect.
    #[error("drive {0} is unavailable: {1}")]
    Unavailable(DriveId, Arc<str>),
    /// The drive's queue is full. Wait, or place the chunk on another drive.
    #[error("drive {0} is busy")]
    Busy(DriveId),
}

impl ChunkError {
    pub fn damaged(drive: DriveId, bad: CorruptBlock) -> Self {
        Self::Damaged { chunk: bad.chunk, drive, reason: format!("block {}", bad.block) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkStat {
    pub name: ChunkName,
    /// Space used on the drive, including header and padding.
    pub stored_bytes: u64,
}

/// A digest of a range of chunk names, which lets the reconciliation scan list only the ranges that differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RangeDigest {
    pub chunks: u64,
    /// Hash of the names, in order.
    pub hash: [u8; 16],
}

/// Names are hashed in batches of this size, which is several times faster than one by one.
const HASH_BATCH_BYTES: usize = 64 * 1024;

/// Computes a [`RangeDigest`] from a drive's listing or from the placements in the metadata.
#[derive(Debug)]
pub struct RangeDigester {
    chunks: u64,
    hasher: blake3::Hasher,
    names: Vec<u8>,
}

impl Default for RangeDigester {
    fn default() -> Self {
        let hasher = blake3::Hasher::new_derive_key("cairn 2026 chunk inventory digest v1");
        Self { chunks: 0, hasher, names: Vec::new() }
    }
}

impl RangeDigester {
    /// Adds a chunk. Names must be added in ascending order.
    pub fn add(&mut self, name: &ChunkName) {
        self.chunks += 1;
        self.names.extend_from_slice(&name.to_bytes());
        if self.names.len() >= HASH_BATCH_BYTES {
            self.hasher.update(&self.names);
            self.names.clear();
        }
    }

    pub fn finish(mut self) -> RangeDigest {
        self.hasher.update(&self.names);
        let mut hash = [0; 16];
        hash.copy_from_slice(&self.hasher.finalize().as_bytes()[..16]);
        RangeDigest { chunks: self.chunks, hash }
    }
}

/// The number of names listed at a time, so that other operations can run in between.
const DIGEST_PAGE: usize = 1024;

async fn digest_of_listing<S: ChunkStore + ?Sized>(
    store: &S,
    mut after: Option<ChunkName>,
    until: Option<ChunkName>,
) -> Result<RangeDigest, ChunkError> {
    let mut digester = RangeDigester::default();
    loop {
        let page = store.list(after, DIGEST_PAGE).await?;
        let inside = |stat: &&ChunkStat| until.is_none_or(|until| stat.name <= until);
        let wanted = page.iter().take_while(inside).inspect(|stat| digester.add(&stat.name)).count();
        if wanted < page.len() || page.len() < DIGEST_PAGE {
            return Ok(digester.finish());
        }
        after = page.last().map(|last| last.name);
    }
}

/// The status that a drive reports about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriveHealth {
    /// `Err` holds the reason why the drive rejects writes.
    pub writable: Result<(), Fault>,
    pub chunks: u64,
    pub live_bytes: u64,
    /// Space allocated for chunks, live or deleted.
    pub allocated_bytes: u64,
    /// Space available for chunks, excluding the metadata reserve and headroom.
    pub available_bytes: u64,
    pub total_bytes: u64,
    /// Failed reads and writes since startup.
    pub errors: u64,
}

/// The name of an empty marker file. It is created in a drive's directory if that directory turns out to be a copy that was put
/// in place of the original while the drive was in use.
pub const REPLACED_MARKER: &str = "replaced-while-in-use";

/// The maximum number of candidates passed to [`ChunkStore::delete_with_neighbors`].
pub const DELETE_CANDIDATES_MAX: usize = 128;

/// Receives reports of chunks that could not be read.
pub trait FaultReporter: Send + Sync + Debug {
    /// Called at most once per position and read. Must not block.
    fn report(&self, stripe: StripeId, position: u8, drive: DriveId, error: &ChunkError);
}

/// The chunks on one drive.
///
/// All implementations pass the same conformance suite. Responses are bounded by
/// [`CHUNK_BYTES_MAX`](crate::chunk::CHUNK_BYTES_MAX) or by the listing limit.
pub trait ChunkStore: Send + Sync + Debug {
    fn drive(&self) -> DriveId;

    /// Stores a chunk. `Ok` means that it is durable (invariant 4). Idempotent.
    fn put(&self, chunk: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>>;

    /// Reads the blocks that cover a range. A range past the end is `Damaged`, because callers know the length. Page
    /// cache hits are served without a thread switch.
    fn get(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>>;

    /// Like [`Self::get`], for data that will not be read again soon and should not displace hot data from the cache.
    fn get_uncached(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        self.get(name, range)
    }

    /// Whether [`Self::get`] expects to serve this range from memory. If not, callers should prefer a few long reads to many
    /// short ones.
    fn is_cached(&self, _name: ChunkName, _range: Range<u32>) -> bool {
        false
    }

    /// Whether the drive is in another zone than this process. Reads prefer other drives if those serve equally well.
    fn is_in_other_zone(&self) -> bool {
        false
    }

    fn header(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>>;

    /// Reads the whole chunk from the device, bypassing caches, and verifies every block. Repair relies on this.
    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>>;

    /// Returns `Ok(false)` if the chunk did not exist.
    fn delete(&self, name: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>>;

    /// Deletes the chunk `name`. Also deletes those of the `candidates` (at most [`DELETE_CANDIDATES_MAX`]) that are stored next
    /// to it, which costs no extra I/O. Returns the deleted candidates. After an error, any of them may have been deleted.
    fn delete_with_neighbors(
        &self,
        name: ChunkName,
        _candidates: Vec<ChunkName>,
    ) -> BoxFuture<'_, Result<Vec<ChunkName>, ChunkError>> {
        Box::pin(async move { self.delete(name).await.map(|_| Vec::new()) })
    }

    /// Lists chunks in name order, starting after `after`. Fewer than `limit` results mean the end of the listing.
    fn list(&self, after: Option<ChunkName>, limit: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>>;

    /// Returns the digest of the names in `(after, until]`. Concurrent puts and deletes may or may not be reflected.
    fn digest(
        &self,
        after: Option<ChunkName>,
        until: Option<ChunkName>,
    ) -> BoxFuture<'_, Result<RangeDigest, ChunkError>> {
        Box::pin(digest_of_listing(self, after, until))
    }

    fn health(&self) -> DriveHealth;

    /// The `writable` field of [`Self::health`]. Uses only local state, so it can be called before every write.
    fn writable(&self) -> Result<(), Fault> {
        self.health().writable
    }

    /// Whether the drive's chunks will be missing at the next start. Chunks in open files are readable until then.
    fn is_detached(&self) -> bool {
        self.writable().is_err_and(|fault| fault.kind == FaultKind::Detached)
    }

    /// Whether the drive refuses writes for a reason other than lack of space.
    fn has_failed(&self) -> bool {
        self.writable().is_err_and(|fault| !fault.is_full())
    }

    /// Recent latencies, or empty if the implementation does not measure them.
    fn latencies(&self) -> Latencies {
        Latencies::default()
    }
}

/// The drives that this process can reach, by id. Components share the whole set because placement changes at runtime.
#[derive(Debug, Default)]
pub struct Drives {
    stores: ShardedRwLock<BTreeMap<DriveId, Arc<dyn ChunkStore>>>,
}

impl Drives {
    pub fn new(stores: impl IntoIterator<Item = Arc<dyn ChunkStore>>) -> Arc<Self> {
        let stores = stores.into_iter().map(|store| (store.drive(), store)).collect();
        Arc::new(Self { stores: ShardedRwLock::new(stores) })
    }

    /// Returns the drive's store, or `Unavailable` if it is not connected.
    pub fn get(&self, drive: DriveId) -> Result<Arc<dyn ChunkStore>, ChunkError> {
        let stores = self.stores.read();
        stores.get(&drive).cloned().ok_or_else(|| ChunkError::Unavailable(drive, Arc::from("not connected")))
    }

    pub fn insert(&self, store: Arc<dyn ChunkStore>) {
        self.stores.write().insert(store.drive(), store);
    }

    pub fn remove(&self, drive: DriveId) -> Option<Arc<dyn ChunkStore>> {
        self.stores.write().remove(&drive)
    }

    /// Removes `store`, unless another store has since been registered for the same drive.
    pub fn remove_if_same(&self, store: &Arc<dyn ChunkStore>) {
        let mut stores = self.stores.write();
        if stores.get(&store.drive()).is_some_and(|known| Arc::ptr_eq(known, store)) {
            stores.remove(&store.drive());
        }
    }

    pub fn ids(&self) -> Vec<DriveId> {
        self.stores.read().keys().copied().collect()
    }

    /// See [`ChunkStore::is_detached`].
    pub fn detached(&self) -> BTreeSet<DriveId> {
        let stores = self.stores.read();
        stores.iter().filter(|(_, store)| store.is_detached()).map(|(drive, _)| *drive).collect()
    }

    /// The drives that currently accept writes from this process.
    pub fn writable(&self) -> BTreeSet<DriveId> {
        let stores = self.stores.read();
        stores.iter().filter(|(_, store)| store.writable().is_ok()).map(|(drive, _)| *drive).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{SessionId, StripeId, WriteId};

    #[test]
    fn digest_hashes_names_in_order() {
        let (mut digester, mut all) = (RangeDigester::default(), Vec::new());
        for counter in 0..5000 {
            let write = WriteId { session: SessionId(7), counter };
            let name = ChunkName { stripe: StripeId(write), position: 3, write };
            digester.add(&name);
            all.extend(name.to_bytes());
        }
        assert!(all.len() > 2 * HASH_BATCH_BYTES, "more than one batch");
        let hash = blake3::derive_key("cairn 2026 chunk inventory digest v1", &all);
        assert_eq!(digester.finish(), RangeDigest { chunks: 5000, hash: hash[..16].try_into().unwrap() });
    }
}
