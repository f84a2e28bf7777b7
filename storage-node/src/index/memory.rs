//! The in-memory chunk index, which uses about 90 bytes per chunk. It is the default and is also used in simulation.
//! See ADR 0006 for measurements.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use cairn_core::ChunkName;
use cairn_journal::RecordLocation;

use super::{ChunkIndex, IndexError};

/// Stores the encoded forms, which have no padding and sort in name order.
type Entries = BTreeMap<[u8; ChunkName::BYTES], [u8; RecordLocation::BYTES]>;

#[derive(Default)]
pub struct MemoryIndex {
    entries: RwLock<Entries>,
}

impl fmt::Debug for MemoryIndex {
    /// Prints only the number of entries.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemoryIndex({} chunks)", self.read().len())
    }
}

impl MemoryIndex {
    fn read(&self) -> RwLockReadGuard<'_, Entries> {
        self.entries.read().unwrap_or_else(PoisonError::into_inner)
    }
}

fn decode_location(bytes: &[u8; RecordLocation::BYTES]) -> RecordLocation {
    RecordLocation::from_slice(bytes).expect("every entry was made by Place::to_bytes")
}

impl ChunkIndex for MemoryIndex {
    fn get(&self, name: &ChunkName) -> Result<Option<RecordLocation>, IndexError> {
        Ok(self.read().get(&name.to_bytes()).map(decode_location))
    }

    fn insert(&self, name: &ChunkName, at: RecordLocation) -> Result<Option<RecordLocation>, IndexError> {
        let mut entries = self.entries.write().unwrap_or_else(PoisonError::into_inner);
        Ok(entries.insert(name.to_bytes(), at.to_bytes()).as_ref().map(decode_location))
    }

    fn remove(&self, name: &ChunkName) -> Result<Option<RecordLocation>, IndexError> {
        let mut entries = self.entries.write().unwrap_or_else(PoisonError::into_inner);
        Ok(entries.remove(&name.to_bytes()).as_ref().map(decode_location))
    }

    fn page(&self, after: Option<&ChunkName>, limit: usize) -> Result<Vec<(ChunkName, RecordLocation)>, IndexError> {
        let start = after.map_or(Bound::Unbounded, |name| Bound::Excluded(name.to_bytes()));
        let entries = self.read();
        let page = entries.range((start, Bound::Unbounded)).take(limit).map(|(name, at)| {
            (ChunkName::from_slice(name).expect("every key was made by ChunkName::to_bytes"), decode_location(at))
        });
        Ok(page.collect())
    }

    fn count(&self) -> Result<u64, IndexError> {
        Ok(self.read().len() as u64)
    }
}
