//! The chunk index, which maps chunk names to locations in the journal.
//!
//! The index is derived data (invariant 8), and is reconciled with the journal each time the drive is opened.
//! [`MemoryIndex`] is rebuilt from scratch, while [`SledIndex`] persists and uses bounded memory.

mod generation;
mod leaf;
mod memory;
mod sled;

use core::fmt::Debug;

use cairn_core::ChunkName;
use cairn_core::fault::FaultKind;
use cairn_journal::RecordLocation;

pub(crate) use self::generation::{next_generation, open_generation};
pub use self::memory::MemoryIndex;
pub use self::sled::SledIndex;

/// A failure of the chunk index, after which it must be discarded and rebuilt from the journal.
#[derive(Debug, thiserror::Error)]
#[error("the chunk index failed: {reason}")]
pub struct IndexError {
    pub kind: FaultKind,
    pub reason: String,
}

/// Maps chunk names to locations. Calls take microseconds and may be made from async tasks.
pub trait ChunkIndex: Send + Sync + Debug {
    fn get(&self, name: &ChunkName) -> Result<Option<RecordLocation>, IndexError>;

    /// Returns the previous location, if any.
    fn insert(&self, name: &ChunkName, location: RecordLocation) -> Result<Option<RecordLocation>, IndexError>;

    fn remove(&self, name: &ChunkName) -> Result<Option<RecordLocation>, IndexError>;

    /// Returns up to `limit` entries after `after`, in name order.
    fn page(&self, after: Option<&ChunkName>, limit: usize) -> Result<Vec<(ChunkName, RecordLocation)>, IndexError>;

    /// Counts the entries themselves, not a stored counter: the check against the journal relies on this to find surplus entries.
    fn count(&self) -> Result<u64, IndexError>;
}

#[cfg(test)]
mod tests;
