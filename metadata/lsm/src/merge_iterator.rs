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
                    cursor.advance()?;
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
            Self::Memtable(cursor) => cursor.seek(key).map_err(LsmError::Memtable),
            Self::Level(cursor) => cursor.seek(key),
        }
    }
}

/// A merging iterator over memtables and levels.
///
/// Consecutive rows usually come from one source. The iterator tracks the leader (the smallest key; the newest source
/// on a tie) and the runner-up, and examines no other source while the leader stays ahead.
#[derive(Debug)]
pub struct MergeIterator {
    sources: Vec<Source>,
    leader: Option<usize>,
    runner_up: Option<usize>,
}

impl MergeIterator {
    /// `sources` are ordered newest first.
    pub fn new(sources: Vec<Source>) -> Self {
        let mut merged = Self { sources, leader: None, runner_up: None };
        merged.find_leader();
        merged
    }

    /// Whether source `a` sorts before source `b`. Exhausted sources sort last.
    fn precedes(&self, a: usize, b: usize) -> bool {
        match (self.sources[a].key(), self.sources[b].key()) {
            (Some(x), Some(y)) => (x, a) < (y, b),
            (first, _) => first.is_some(),
        }
    }

    fn find_leader(&mut self) {
        (self.leader, self.runner_up) = (None, None);
        for source in 0..self.sources.len() {
            if self.leader.is_none_or(|leader| self.precedes(source, leader)) {
                (self.leader, self.runner_up) = (Some(source), self.leader);
            } else if self.runner_up.is_none_or(|runner_up| self.precedes(source, runner_up)) {
                self.runner_up = Some(source);
            }
        }
    }

    pub fn key(&self) -> Option<&[u8]> {
        self.leader.and_then(|leader| self.sources[leader].key())
    }

    /// Whether the next row comes from a level.
    pub fn is_at_level(&self) -> bool {
        self.leader.is_some_and(|leader| self.sources[leader].level().is_some())
    }

    /// The run that begins with the next row, if no other source has a key in its range.
    pub fn isolated_run(&self) -> Option<&LevelRun> {
        let part = self.sources[self.leader?].level()?.whole_run()?;
        let other = self.runner_up.and_then(|runner_up| self.sources[runner_up].key());
        other.is_none_or(|other| other > part.last.as_ref()).then_some(part)
    }

    pub fn levels(&self) -> impl Iterator<Item = &LevelCursor> {
        self.sources.iter().filter_map(Source::level)
    }

    /// Returns the next row, including tombstones.
    pub fn next_row(&mut self) -> Result<Option<Row>, LsmError> {
        let Some(leader) = self.leader else { return Ok(None) };
        let Some(row) = self.sources[leader].next_row()? else { return Ok(None) };
        let runner_up_key = self.runner_up.and_then(|runner_up| self.sources[runner_up].key());
        if runner_up_key == Some(row.0.as_ref()) {
            // Skip the shadowed versions in older sources.
            for source in &mut self.sources {
                if source.key() == Some(row.0.as_ref()) {
                    source.next_row()?;
                }
            }
            self.find_leader();
        } else if self.runner_up.is_some_and(|runner_up| self.precedes(runner_up, leader)) {
            self.find_leader();
        }
        Ok(Some(row))
    }

    /// Advances to the first key that is at least `key`. Never moves backward.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), LsmError> {
        if self.key().is_none_or(|current| current >= key) {
            return Ok(());
        }
        for source in &mut self.sources {
            source.seek(key)?;
        }
        self.find_leader();
        Ok(())
    }
}
