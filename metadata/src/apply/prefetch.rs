//! Reads the rows of an entry concurrently, so that the serial applier does not wait for one seek after another.
//!
//! ```text
//! evaluate from memory --complete--> done
//!      ^         \--some rows are not in memory; the state machine requests all that it can name
//!      |                        |
//!      +---- read those concurrently
//! ```
//! Each round follows the references one step further, as from an object to its extents and their stripes. An entry whose
//! rows are cached needs no round. All rows come from one view, so prefetching cannot change a result.

use core::ops::ControlFlow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_lsm::{ReadClass, View};
use cairn_state_machine::{RowError, RowSource};
use futures::future::join_all;

use crate::client::view::RowsAt;
use crate::config::BlockingMode;

/// The queue depth of a SATA device.
const CONCURRENT_READS: usize = 32;

/// The most rows prefetched for one entry: enough to delete 4,096 objects with their stripes. Further rows are read one at a
/// time.
const READS_MAX: usize = 32_768;

/// Larger prefetched values stay only in the block cache and the page cache, so [`EntryRows`] holds at most 32 MiB.
const KEPT_VALUE_BYTES_MAX: usize = 1024;

/// A read that could not be served from memory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Miss {
    Row(Bytes),
    /// A scan that stopped after `visited` rows.
    Scan {
        from: Bytes,
        to: Option<Bytes>,
        visited: usize,
    },
}

impl Miss {
    /// Repeats the read and waits for the device. Errors are ignored: if the entry needs the row, its evaluation meets them
    /// again.
    fn fetch(&self, view: &View) -> Option<(Bytes, Option<Bytes>)> {
        match self {
            Self::Row(key) => match view.get(key).ok()? {
                Some(value) if value.len() > KEPT_VALUE_BYTES_MAX => None,
                // Copy the value, because otherwise it would keep its whole block in memory.
                value => Some((key.clone(), value.as_deref().map(Bytes::copy_from_slice))),
            },
            Self::Scan { from, to, visited } => {
                // The scan's final length is unknown, so load twice as many rows into the block cache as it has visited so far.
                let mut cursor = view.cursor(from, to.as_deref()).ok()?;
                for _ in 0..=2 * visited {
                    cursor.next_row().ok()??;
                }
                None
            }
        }
    }
}

/// The rows against which an entry is evaluated. Reads fail with [`RowError::Busy`] instead of waiting for a device, until
/// [`Self::allow_waiting`].
#[derive(Debug)]
pub(crate) struct EntryRows {
    rows: RowsAt,
    /// The prefetched rows. They are kept here because their cached blocks may be evicted before the entry is evaluated again.
    fetched: BTreeMap<Bytes, Option<Bytes>>,
    missed: RefCell<BTreeSet<Miss>>,
    attempted: BTreeSet<Miss>,
    tombstones: Arc<AtomicU64>,
}

impl EntryRows {
    pub(crate) fn new(view: View) -> Self {
        let tombstones = Arc::new(AtomicU64::new(0));
        let rows = RowsAt(view.with_class(ReadClass::CachedOnly).counting_tombstones(tombstones.clone()));
        Self { rows, fetched: BTreeMap::new(), missed: RefCell::default(), attempted: BTreeSet::new(), tombstones }
    }

    /// How many tombstones in memtables the scans have stepped over since the last call.
    pub(crate) fn take_tombstone_count(&self) -> u64 {
        self.tombstones.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn allow_waiting(&mut self) {
        self.rows = RowsAt(self.waiting_view());
    }

    fn waiting_view(&self) -> View {
        self.rows.0.clone().with_class(ReadClass::Essential)
    }

    /// Reads from disk the rows that missed the caches since the last call. Returns false if there was no new miss.
    pub(crate) async fn fetch_missed(&mut self, blocking: BlockingMode) -> bool {
        let misses: Arc<[Miss]> = self.missed.take().into_iter().collect();
        let count = CONCURRENT_READS.min(misses.len());
        let mut readers = Vec::with_capacity(count);
        for reader in 0..count {
            // Each reader gets a range of keys, so that several do not wait for the same block.
            let range = misses.len() * reader / count..misses.len() * (reader + 1) / count;
            let (view, misses) = (self.waiting_view(), misses.clone());
            let fetch = move || misses[range].iter().filter_map(|miss| miss.fetch(&view)).collect::<Vec<_>>();
            readers.push(blocking.run(fetch));
        }
        let fetched = join_all(readers).await;
        self.fetched.extend(fetched.into_iter().flatten());
        self.attempted.extend(misses.iter().cloned());
        !misses.is_empty()
    }

    fn record(&self, error: &RowError, miss: Miss) {
        let mut missed = self.missed.borrow_mut();
        let has_room = self.attempted.len() + missed.len() < READS_MAX;
        if matches!(error, RowError::Busy(_)) && has_room && !self.attempted.contains(&miss) {
            missed.insert(miss);
        }
    }
}

impl RowSource for EntryRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        if let Some(row) = self.fetched.get(key) {
            return Ok(row.clone());
        }
        self.rows.get(key).inspect_err(|error| self.record(error, Miss::Row(Bytes::copy_from_slice(key))))
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        let mut visited = 0;
        let scanned = self.rows.scan(from, to, &mut |key, value| {
            visited += 1;
            visit(key, value)
        });
        scanned.inspect_err(|error| {
            let (from, to) = (Bytes::copy_from_slice(from), to.map(Bytes::copy_from_slice));
            self.record(error, Miss::Scan { from, to, visited });
        })
    }
}
