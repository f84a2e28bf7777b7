//! Snapshot reads.

use core::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::lock::Mutex;

use crate::bloom::KeyHash;
use crate::error::LsmError;
use crate::level::LevelCursor;
use crate::memtable::cursor::MemtableCursor;
use crate::merge_iterator::{MergeIterator, Source};
use crate::purge::{KeyRange, Purges};
use crate::run::blocking::ReadClass;
use crate::run::reader::CacheMode;
use crate::tracked_memtable::TrackedMemtable;
use crate::tree::Tree;

/// A scan that skips at least this many consecutive tombstones (about a block) reports their range for purging.
const REPORTED_TOMBSTONES_MIN: u64 = 64;

/// An immutable memtable and the last index that it contains.
#[derive(Debug, Clone)]
pub(crate) struct FrozenMemtable {
    pub memtable: Arc<TrackedMemtable>,
    pub index: LogIndex,
}

/// All sources of rows, newest first. Replaced as a whole, never modified.
#[derive(Debug, Clone)]
pub(crate) struct Sources {
    pub active: Arc<TrackedMemtable>,
    /// The previous memtable, until it has been flushed.
    pub frozen: Option<FrozenMemtable>,
    pub tree: Arc<Tree>,
    pub purges: Arc<Mutex<Purges>>,
}

impl Sources {
    pub fn memtables(&self) -> impl Iterator<Item = &Arc<TrackedMemtable>> {
        core::iter::once(&self.active).chain(self.frozen.iter().map(|frozen| &frozen.memtable))
    }
}

/// A consistent snapshot at one index, unaffected by later applies, flushes and compactions. It is cheap to create and
/// clone, but pins its memtables and runs, so it should not be held for hours.
#[derive(Debug, Clone)]
pub struct View {
    index: LogIndex,
    sources: Arc<Sources>,
    class: ReadClass,
    tombstone_count: Option<Arc<AtomicU64>>,
}

impl View {
    pub(crate) fn new(index: LogIndex, sources: Arc<Sources>) -> Self {
        Self { index, sources, class: ReadClass::Essential, tombstone_count: None }
    }

    /// Chooses what reads do when a block is not in memory. The default is [`ReadClass::Essential`].
    pub fn with_class(self, class: ReadClass) -> Self {
        Self { class, ..self }
    }

    /// Makes the scans of this view add to `count` the tombstones that they step over in memtables. Only a flush removes those.
    pub fn counting_tombstones(self, count: Arc<AtomicU64>) -> Self {
        Self { tombstone_count: Some(count), ..self }
    }

    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// The result may share a block's memory. Copy it to keep it for long.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, LsmError> {
        let hash = KeyHash::of(key);
        for memtable in self.sources.memtables() {
            if let Some(found) = memtable.get(key, hash, self.index) {
                return Ok(found);
            }
        }
        self.sources.tree.get(key, hash, self.class)
    }

    /// A cursor over `[from, to)`. `None` means no upper bound.
    pub fn cursor(&self, from: &[u8], to: Option<&[u8]>) -> Result<Cursor, LsmError> {
        let to = to.map(Bytes::copy_from_slice);
        let mut sources = Vec::with_capacity(2 + self.sources.tree.levels.len());
        for memtable in self.sources.memtables() {
            let cursor = MemtableCursor::seek_in(memtable.clone(), self.index, from, to.clone());
            sources.push(Source::Memtable(cursor));
        }
        for level in &self.sources.tree.levels {
            sources.push(Source::Level(LevelCursor::seek_in(level.clone(), from, CacheMode::Cached(self.class))?));
        }
        Ok(Cursor {
            iterator: MergeIterator::new(sources),
            to,
            purges: self.sources.purges.clone(),
            tombstone_count: self.tombstone_count.clone(),
        })
    }

    /// Visits the rows in `[from, to)` in key order until the visitor breaks.
    pub fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), LsmError> {
        let mut cursor = self.cursor(from, to)?;
        while let Some((key, value)) = cursor.next_row()? {
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// A forward cursor. It pins its sources, so it can outlive its view.
#[derive(Debug)]
pub struct Cursor {
    iterator: MergeIterator,
    to: Option<Bytes>,
    purges: Arc<Mutex<Purges>>,
    tombstone_count: Option<Arc<AtomicU64>>,
}

impl Cursor {
    pub fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, LsmError> {
        let (mut skipped, mut tombstones): (Option<KeyRange>, u64) = (None, 0);
        let mut found = None;
        while found.is_none() && self.iterator.key().is_some_and(|key| self.to.as_deref().is_none_or(|to| key < to)) {
            // Count only the tombstones in levels, because a purge cannot remove those in a memtable.
            let is_at_level = self.iterator.is_at_level();
            match self.iterator.next_row()? {
                Some((key, Some(value))) => found = Some((key, value)),
                Some((key, None)) if is_at_level => {
                    let first = skipped.map_or_else(|| key.clone(), |range| range.first);
                    skipped = Some(KeyRange { first, last: key });
                    tombstones += 1;
                }
                Some((_, None)) => {
                    if let Some(count) = &self.tombstone_count {
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                }
                None => {}
            }
        }
        if let Some(KeyRange { first, last }) = skipped.filter(|_| tombstones >= REPORTED_TOMBSTONES_MIN) {
            // Copy the keys, because otherwise they would keep their whole blocks in memory.
            let range = KeyRange { first: Bytes::copy_from_slice(&first), last: Bytes::copy_from_slice(&last) };
            self.purges.lock().record_scan(range, tombstones);
        }
        Ok(found)
    }

    /// Advances to the first key that is at least `key`; never moves backward. It costs about one lookup, which lets
    /// listings skip common prefixes.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), LsmError> {
        self.iterator.seek(key)
    }
}
