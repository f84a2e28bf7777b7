//! Merges sorted sources in key order. For equal keys, the newest source wins.

use crate::error::LsmError;
use crate::level::{LevelCursor, LevelRun};
use crate::memtable::Row;
use crate::memtable::cursor::MemtableCursor;

#[derive(Debug)]
pub enum Source {
    Memtable(MemtableCursor),
    Level(LevelCursor),
}

impl Source {
    fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Memtable(cursor) => cursor.key(),
            Self::Level(cursor) => cursor.key(),
        }
    }

    /// Returns the current row and advances.
    fn next_row(&mut self) -> Result<Option<Row>, LsmError> {
        match self {
            Self::Memtable(cursor) => {
                let row = cursor.row();
                if row.is_some() {
                    cursor.advance();
                }
                Ok(row)
            }
            Self::Level(cursor) => cursor.next_row(),
        }
    }

    fn level(&self) -> Option<&LevelCursor> {
        match self {
            Self::Memtable(_) => None,
            Self::Level(cursor) => Some(cursor),
        }
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), LsmError> {
        match self {
            Self::Memtable(cursor) => {
                cursor.seek(key);
                Ok(())
            }
            Self::Level(cursor) => cursor.seek(key),
        }
    }
}

/// A merging iterator over memtables and levels.
///
/// The sources are kept sorted by their next key. Most rows come from the largest level, which after each row stays at or near
/// the front of that order, so the cost of a row hardly depends on the number of sources.
#[derive(Debug)]
pub struct MergeIterator {
    sources: Vec<Source>,
    /// The sources that are not exhausted: the smallest key first, and the newest source on a tie.
    order: Vec<usize>,
}

impl MergeIterator {
    /// `sources` are ordered newest first.
    pub fn new(sources: Vec<Source>) -> Self {
        let mut merged = Self { order: (0..sources.len()).collect(), sources };
        merged.sort();
        merged
    }

    fn sort(&mut self) {
        self.order.retain(|&source| self.sources[source].key().is_some());
        self.order.sort_unstable_by_key(|&source| (self.sources[source].key(), source));
    }

    fn source(&self, rank: usize) -> Option<&Source> {
        self.order.get(rank).map(|&source| &self.sources[source])
    }

    pub fn key(&self) -> Option<&[u8]> {
        self.source(0)?.key()
    }

    /// Whether the next row comes from a level.
    pub fn is_at_level(&self) -> bool {
        self.source(0).and_then(Source::level).is_some()
    }

    /// The run that begins with the next row, if no other source has a key in its range.
    pub fn isolated_run(&self) -> Option<&LevelRun> {
        let part = self.source(0)?.level()?.whole_run()?;
        self.source(1).and_then(Source::key).is_none_or(|other| other > part.last.as_ref()).then_some(part)
    }

    pub fn levels(&self) -> impl Iterator<Item = &LevelCursor> {
        self.sources.iter().filter_map(Source::level)
    }

    /// Returns the next row, including tombstones.
    pub fn next_row(&mut self) -> Result<Option<Row>, LsmError> {
        let Some(row) = self.advance_first()? else { return Ok(None) };
        // Skip the shadowed versions in older sources.
        while self.key() == Some(row.0.as_ref()) {
            self.advance_first()?;
        }
        Ok(Some(row))
    }

    fn advance_first(&mut self) -> Result<Option<Row>, LsmError> {
        let Some(&first) = self.order.first() else { return Ok(None) };
        let row = self.sources[first].next_row()?;
        match self.sources[first].key() {
            None => {
                self.order.remove(0);
            }
            key => {
                let precedes = |&&other: &&usize| (self.sources[other].key(), other) < (key, first);
                let rank = self.order[1..].iter().take_while(precedes).count();
                self.order[..=rank].rotate_left(1);
            }
        }
        Ok(row)
    }

    /// Advances to the first key that is at least `key`. Never moves backward.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), LsmError> {
        if self.key().is_none_or(|current| current >= key) {
            return Ok(());
        }
        for source in &mut self.sources {
            source.seek(key)?;
        }
        self.sort();
        Ok(())
    }
}
