//! Caches the rows that every request reads and that rarely change: access keys, buckets and bucket configuration.
//!
//! These rows are old, so a lookup has to search all newer runs first; a GET reads three of them and a PUT six. A
//! change to any of them invalidates the whole cache.
//!
//! ```text
//! an entry changes a cached table -> `changed` = its index -> the rows are updated -> new views ignore older cache entries
//! ```
//! A view older than the last change bypasses the cache. The state machine always does: a commit is never validated
//! against cached data (invariant 8).

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::lock::ShardedRwLock;
use cairn_state_machine::Table;

use crate::apply::state::Effect;

const CACHED_TABLES: [Table; 5] =
    [Table::Cluster, Table::AccessKey, Table::BucketName, Table::Bucket, Table::BucketConfig];

/// The tables that determine placement. Callers read them in full and cache the result until one of them changes.
const LAYOUT_TABLES: [Table; 3] = [Table::Profile, Table::Node, Table::Drive];

/// Limits on the number of cached rows and the size of each value: about 4 MiB in total, since the keys are short.
const ROWS_MAX: usize = 4096;
pub const VALUE_BYTES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub struct RowCache {
    /// The index of the last change to a cached table.
    changed: AtomicU64,
    /// The index of the last change to a layout table.
    layout_changed: AtomicU64,
    cached: ShardedRwLock<CachedRows>,
}

#[derive(Debug, Default)]
struct CachedRows {
    /// The value of `changed` when these rows were read.
    since: u64,
    /// `None` records that the row does not exist.
    rows: HashMap<Box<[u8]>, Option<Bytes>>,
}

fn is_in_tables(tables: &[Table], key: &[u8]) -> bool {
    tables.iter().any(|table| key.first() == Some(&(*table as u8)))
}

impl RowCache {
    /// Invalidates whatever an entry changes. Must be called before any view can include the entry.
    pub fn invalidate_changed(&self, index: LogIndex, effects: &[Effect]) {
        let changes = |tables: &[Table]| effects.iter().any(|(key, _)| is_in_tables(tables, key));
        if changes(&CACHED_TABLES) {
            self.changed.fetch_max(index.0, Ordering::Release);
        }
        if changes(&LAYOUT_TABLES) {
            self.layout_changed.fetch_max(index.0, Ordering::Release);
        }
    }

    /// Invalidates everything as of `index`. Must be called before any view is at that index.
    pub fn invalidate_all(&self, index: LogIndex) {
        self.changed.fetch_max(index.0, Ordering::Release);
        self.layout_changed.fetch_max(index.0, Ordering::Release);
    }

    /// The index of the last layout change, or `None` if that is newer than a view at `at`.
    pub fn layout_since(&self, at: LogIndex) -> Option<LogIndex> {
        let changed = self.layout_changed.load(Ordering::Acquire);
        (at.0 >= changed).then_some(LogIndex(changed))
    }

    /// Returns a row as of index `at`, calling `find` on a miss.
    pub fn get<E>(
        &self,
        at: LogIndex,
        key: &[u8],
        find: impl FnOnce() -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Bytes>, E> {
        // The caller's view was opened before this load, so `changed` includes every change that the view sees. If `changed` is
        // after `at`, the cache is newer than the view and must be bypassed.
        let changed = self.changed.load(Ordering::Acquire);
        if !is_in_tables(&CACHED_TABLES, key) || at.0 < changed {
            return find();
        }
        if let Some(row) = self.lookup(changed, key) {
            return Ok(row);
        }
        let row = find()?;
        self.insert(changed, key, row.as_deref());
        Ok(row)
    }

    fn lookup(&self, changed: u64, key: &[u8]) -> Option<Option<Bytes>> {
        let cached = self.cached.read();
        if cached.since == changed { cached.rows.get(key).cloned() } else { None }
    }

    pub fn insert(&self, changed: u64, key: &[u8], row: Option<&[u8]>) {
        if row.is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
            return;
        }
        let mut cached = self.cached.write();
        if cached.since > changed {
            return;
        }
        if cached.since < changed || cached.rows.len() >= ROWS_MAX {
            cached.rows.clear();
            cached.since = changed;
        }
        // Copy the value: it may be a slice that would keep a whole block in memory.
        cached.rows.insert(Box::from(key), row.map(Bytes::copy_from_slice));
    }
}
