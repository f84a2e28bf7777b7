//! Merges sorted sources in key order. For equal keys, the newest source wins.

use crate::error::RowsError;
use crate::overlay::Row;
use crate::overlay::cursor::OverlayCursor;
use crate::run::cursor::RunCursor;

#[derive(Debug)]
pub enum Source {
    Overlay(OverlayCursor),
    Run(RunCursor),
}

impl Source {
    fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Overlay(cursor) => cursor.key(),
            Self::Run(cursor) => cursor.key(),
        }
    }

    fn row(&self) -> Option<Row> {
        match self {
            Self::Overlay(cursor) => cursor.row(),
            Self::Run(cursor) => cursor.row(),
        }
    }

    fn advance(&mut self) -> Result<(), RowsError> {
        match self {
            Self::Overlay(cursor) => cursor.advance().map_err(RowsError::Overlay),
            Self::Run(cursor) => cursor.advance(),
        }
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), RowsError> {
        match self {
            Self::Overlay(cursor) => cursor.seek(key).map_err(RowsError::Overlay),
            Self::Run(cursor) => cursor.seek(key),
        }
    }
}

/// A merging iterator over memtables and runs.
///
/// Consecutive rows usually come from one source. The iterator tracks the leader (the smallest key; the newest source
/// on a tie) and the runner-up, and examines no other source while the leader stays ahead.
#[derive(Debug)]
pub struct Merged {
    sources: Vec<Source>,
    leader: Option<usize>,
    rival: Option<usize>,
}

impl Merged {
    /// `sources` are ordered newest first.
    pub fn new(sources: Vec<Source>) -> Self {
        let mut merged = Self { sources, leader: None, rival: None };
        merged.settle();
        merged
    }

    /// Whether source `a` sorts before source `b`. Exhausted sources sort last.
    fn precedes(&self, a: usize, b: usize) -> bool {
        match (self.sources[a].key(), self.sources[b].key()) {
            (Some(x), Some(y)) => (x, a) < (y, b),
            (first, _) => first.is_some(),
        }
    }

    fn settle(&mut self) {
        (self.leader, self.rival) = (None, None);
        for source in 0..self.sources.len() {
            if self.leader.is_none_or(|leader| self.precedes(source, leader)) {
                (self.leader, self.rival) = (Some(source), self.leader);
            } else if self.rival.is_none_or(|rival| self.precedes(source, rival)) {
                self.rival = Some(source);
            }
        }
    }

    pub fn key(&self) -> Option<&[u8]> {
        self.leader.and_then(|leader| self.sources[leader].key())
    }

    /// Returns the next row, including tombstones.
    pub fn next_row(&mut self) -> Result<Option<Row>, RowsError> {
        let Some(leader) = self.leader else { return Ok(None) };
        let Some(row) = self.sources[leader].row() else { return Ok(None) };
        self.sources[leader].advance()?;
        let rival_key = self.rival.and_then(|rival| self.sources[rival].key());
        if rival_key == Some(row.0.as_ref()) {
            // Skip the shadowed versions in older sources.
            for source in &mut self.sources {
                if source.key() == Some(row.0.as_ref()) {
                    source.advance()?;
                }
            }
            self.settle();
        } else if self.rival.is_some_and(|rival| self.precedes(rival, leader)) {
            self.settle();
        }
        Ok(Some(row))
    }

    /// Advances to the first key that is at least `key`. Never moves backward.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), RowsError> {
        for source in &mut self.sources {
            source.seek(key)?;
        }
        self.settle();
        Ok(())
    }
}
