//! Merges sorted sources in key order. For equal keys, the newest source wins.

use crate::error::LsmError;
use crate::memtable::Row;
use crate::memtable::cursor::MemtableCursor;
use crate::run::cursor::RunCursor;

#[derive(Debug)]
pub enum Source {
    Memtable(MemtableCursor),
    Run(RunCursor),
}

impl Source {
    fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Memtable(cursor) => cursor.key(),
            Self::Run(cursor) => cursor.key(),
        }
    }

    fn row(&self) -> Option<Row> {
        match self {
            Self::Memtable(cursor) => cursor.row(),
            Self::Run(cursor) => cursor.row(),
        }
    }

    fn advance(&mut self) -> Result<(), LsmError> {
        match self {
            Self::Memtable(cursor) => cursor.advance().map_err(LsmError::Memtable),
            Self::Run(cursor) => cursor.advance(),
        }
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), LsmError> {
        match self {
            Self::Memtable(cursor) => cursor.seek(key).map_err(LsmError::Memtable),
            Self::Run(cursor) => cursor.seek(key),
        }
    }
}

/// A merging iterator over memtables and runs.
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

    /// Returns the next row, including tombstones.
    pub fn next_row(&mut self) -> Result<Option<Row>, LsmError> {
        let Some(leader) = self.leader else { return Ok(None) };
        let Some(row) = self.sources[leader].row() else { return Ok(None) };
        self.sources[leader].advance()?;
        let runner_up_key = self.runner_up.and_then(|runner_up| self.sources[runner_up].key());
        if runner_up_key == Some(row.0.as_ref()) {
            // Skip the shadowed versions in older sources.
            for source in &mut self.sources {
                if source.key() == Some(row.0.as_ref()) {
                    source.advance()?;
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
        for source in &mut self.sources {
            source.seek(key)?;
        }
        self.find_leader();
        Ok(())
    }
}
