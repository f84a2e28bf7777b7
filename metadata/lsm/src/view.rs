//! Snapshot reads.

use core::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;

use crate::bloom::KeyHash;
use crate::error::LsmError;
use crate::memtable::cursor::MemtableCursor;
use crate::merge_iterator::{MergeIterator, Source};
use crate::run::cursor::{CacheMode, RunCursor};
use crate::run::reader::Run;
use crate::tracked_memtable::TrackedMemtable;

/// An immutable memtable and the last index that it contains.
#[derive(Debug, Clone)]
pub(crate) struct FrozenMemtable {
    pub memtable: Arc<TrackedMemtable>,
    pub index: LogIndex,
}

/// All sources of rows, newest first. Replaced as a whole, never modified.
#[derive(Debug, Clone)]
pub(crate) struct Levels {
    pub active: Arc<TrackedMemtable>,
    /// Present until it has been flushed.
    pub frozen: Option<FrozenMemtable>,
    /// Newest first.
    pub runs: Vec<Arc<Run>>,
}

impl Levels {
    fn memtables(&self) -> impl Iterator<Item = &Arc<TrackedMemtable>> {
        core::iter::once(&self.active).chain(self.frozen.iter().map(|frozen| &frozen.memtable))
    }
}

/// A consistent snapshot at one index, unaffected by later applies, flushes and compactions. It is cheap to create and
/// clone, but pins its memtables and runs, so it should not be held for hours.
#[derive(Debug, Clone)]
pub struct View {
    index: LogIndex,
    levels: Arc<Levels>,
}

impl View {
    pub(crate) fn new(index: LogIndex, levels: Arc<Levels>) -> Self {
        Self { index, levels }
    }

    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// The result may share a block's memory. Copy it to keep it for long.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, LsmError> {
        let hash = KeyHash::of(key);
        for memtable in self.levels.memtables() {
            if let Some(found) = memtable.get(key, hash, self.index)? {
                return Ok(found);
            }
        }
        for run in &self.levels.runs {
            if let Some(found) = run.get(key, hash)? {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// A cursor over `[from, to)`. `None` means no upper bound.
    pub fn cursor(&self, from: &[u8], to: Option<&[u8]>) -> Result<Cursor, LsmError> {
        let to = to.map(Bytes::copy_from_slice);
        let mut sources = Vec::with_capacity(2 + self.levels.runs.len());
        for memtable in self.levels.memtables() {
            let cursor = MemtableCursor::seek_in(memtable.clone(), self.index, from, to.clone())?;
            sources.push(Source::Memtable(cursor));
        }
        for run in &self.levels.runs {
            sources.push(Source::Run(RunCursor::seek_in(run.clone(), from, CacheMode::Cached)?));
        }
        Ok(Cursor { iterator: MergeIterator::new(sources), to })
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
}

impl Cursor {
    pub fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, LsmError> {
        loop {
            let Some(key) = self.iterator.key() else { return Ok(None) };
            if self.to.as_deref().is_some_and(|to| key >= to) {
                return Ok(None);
            }
            if let Some((key, Some(value))) = self.iterator.next_row()? {
                return Ok(Some((key, value)));
            }
        }
    }

    /// Advances to the first key that is at least `key`; never moves backward. It costs about one lookup, which lets
    /// listings skip common prefixes.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), LsmError> {
        self.iterator.seek(key)
    }
}
