//! A memtable together with its size, the digest of its expected contents and a Bloom filter.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use cairn_core::LogIndex;

use crate::filter::{KeyHash, SharedFilter};
use crate::overlay::{Overlay, OverlayError, Row};
use crate::tally::Tally;

/// More than a memtable holds at the flush threshold. The filter takes 1.25 MiB.
const FILTER_KEYS: usize = 1024 * 1024;

/// The approximate per-row overhead.
const ROW_OVERHEAD_BYTES: u64 = 16;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Content {
    /// Covers all row versions.
    pub tally: Tally,
    pub content_bytes: u64,
}

/// Memtables that are no longer read. Dropping one can close a database and remove files, which takes tens of
/// milliseconds, so the last reader queues it here for the maintenance thread.
#[derive(Debug, Default)]
pub struct Graveyard {
    buried: Mutex<Vec<Arc<dyn Overlay>>>,
}

impl Graveyard {
    pub fn empty(&self) {
        let buried = std::mem::take(&mut *self.buried.lock().unwrap_or_else(PoisonError::into_inner));
        // Drop them after the lock is released.
        drop(buried);
    }
}

/// The memtable for the period between two flushes.
#[derive(Debug)]
pub struct Generation {
    overlay: Arc<dyn Overlay>,
    filter: SharedFilter,
    content: Mutex<Content>,
    graveyard: Arc<Graveyard>,
}

impl Drop for Generation {
    fn drop(&mut self) {
        let mut buried = self.graveyard.buried.lock().unwrap_or_else(PoisonError::into_inner);
        buried.push(self.overlay.clone());
    }
}

impl Generation {
    pub fn new(overlay: Arc<dyn Overlay>, graveyard: Arc<Graveyard>) -> Self {
        Self { overlay, filter: SharedFilter::for_keys(FILTER_KEYS), content: Mutex::default(), graveyard }
    }

    /// Adds the changes of one log index. There is one writer, and the changes are invisible until the index is
    /// published.
    pub fn apply(&self, index: LogIndex, effects: &[Row]) -> Result<(), OverlayError> {
        let mut content = self.content();
        for (key, value) in effects {
            self.filter.add(KeyHash::of(key));
            content.tally.add(key, index, value.as_ref());
            content.content_bytes += (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64 + ROW_OVERHEAD_BYTES;
        }
        self.overlay.write(index, effects)?;
        *self.content.lock().unwrap_or_else(PoisonError::into_inner) = content;
        Ok(())
    }

    pub fn content(&self) -> Content {
        *self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The newest version of a row at or before an index.
    pub fn get(&self, key: &[u8], hash: KeyHash, at: LogIndex) -> Result<Option<Option<Bytes>>, OverlayError> {
        if self.filter.may_contain(hash) { self.overlay.get(key, at) } else { Ok(None) }
    }

    pub fn overlay(&self) -> &dyn Overlay {
        self.overlay.as_ref()
    }
}
