//! Levels: lists of runs with disjoint key ranges, and a cursor over one.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;

use crate::error::LsmError;
use crate::memtable::Row;
use crate::run::cursor::RunCursor;
use crate::run::reader::{CacheMode, Run};

/// A run as a part of a level.
#[derive(Debug, Clone)]
pub(crate) struct LevelRun {
    pub run: Arc<Run>,
    /// Both bounds are keys that the run contains.
    pub first: Bytes,
    pub last: Bytes,
    /// Whether the file also has rows before `first`. A merge has consumed those, and they must not be read.
    pub trimmed: bool,
}

#[derive(Debug)]
pub(crate) struct Level {
    /// The log index after which the level's changes begin, so a newer level has a greater id.
    pub id: LogIndex,
    /// In key order.
    pub runs: Vec<LevelRun>,
    pub bytes: u64,
    pub entries: u64,
    pub tombstones: u64,
}

impl Level {
    pub fn new(id: LogIndex, runs: Vec<LevelRun>) -> Arc<Self> {
        assert!(runs.windows(2).all(|pair| pair[0].last < pair[1].first), "the runs of a level are disjoint");
        let names = || runs.iter().map(|part| part.run.name());
        let bytes = names().map(|name| name.file_bytes).sum();
        let entries = names().map(|name| name.entries).sum();
        let tombstones = names().map(|name| name.tombstones).sum();
        Arc::new(Self { id, runs, bytes, entries, tombstones })
    }

    /// The position of the first run that ends at or after `key`.
    pub fn position(&self, key: &[u8]) -> usize {
        self.runs.partition_point(|part| part.last.as_ref() < key)
    }

    /// The run whose range includes `key`.
    pub fn run_for(&self, key: &[u8]) -> Option<&Run> {
        let part = self.runs.get(self.position(key))?;
        (part.first.as_ref() <= key).then_some(&part.run)
    }

    /// The runs whose ranges overlap `[first, last]`.
    pub fn overlapping(&self, first: &[u8], last: &[u8]) -> &[LevelRun] {
        let rest = &self.runs[self.position(first)..];
        &rest[..rest.partition_point(|part| part.first.as_ref() <= last)]
    }
}

/// The smallest key that is greater than `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// A forward cursor over a level. It reads a run's file only to return one of its rows or to seek into its middle; each run's
/// first key is known without I/O.
#[derive(Debug)]
pub(crate) struct LevelCursor {
    level: Arc<Level>,
    mode: CacheMode,
    position: usize,
    /// The cursor within the current run. `None` until a row of that run is read, and at the end of the level.
    inside: Option<RunCursor>,
}

impl LevelCursor {
    /// Positions a cursor at the first key that is at least `from`.
    pub fn seek_in(level: Arc<Level>, from: &[u8], mode: CacheMode) -> Result<Self, LsmError> {
        let mut cursor = Self { level, mode, position: 0, inside: None };
        cursor.seek(from)?;
        Ok(cursor)
    }

    pub fn key(&self) -> Option<&[u8]> {
        match &self.inside {
            Some(cursor) => cursor.key(),
            None => self.level.runs.get(self.position).map(|part| part.first.as_ref()),
        }
    }

    /// The current run, if all rows of its file are still ahead of the cursor, so that a merge can move the run without rewriting
    /// it.
    pub fn whole_run(&self) -> Option<&LevelRun> {
        self.level.runs.get(self.position).filter(|part| self.inside.is_none() && !part.trimmed)
    }

    /// Returns the current row and advances.
    pub fn next_row(&mut self) -> Result<Option<Row>, LsmError> {
        let Some(part) = self.level.runs.get(self.position) else { return Ok(None) };
        let cursor = match &mut self.inside {
            Some(cursor) => cursor,
            None => self.inside.insert(RunCursor::seek_in(part.run.clone(), &part.first, self.mode)?),
        };
        let row = cursor.row();
        cursor.advance()?;
        self.leave_exhausted_run();
        Ok(row)
    }

    /// Advances to the first key that is at least `key`. Never moves backward.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), LsmError> {
        if self.key().is_none_or(|current| current >= key) {
            return Ok(());
        }
        if self.level.runs[self.position].last.as_ref() < key {
            (self.position, self.inside) = (self.level.position(key), None);
        }
        match (&mut self.inside, self.level.runs.get(self.position)) {
            (Some(cursor), _) => cursor.seek(key)?,
            (None, Some(part)) if part.first.as_ref() < key => {
                self.inside = Some(RunCursor::seek_in(part.run.clone(), key, self.mode)?);
            }
            (None, _) => {}
        }
        self.leave_exhausted_run();
        Ok(())
    }

    fn leave_exhausted_run(&mut self) {
        if self.inside.take_if(|cursor| cursor.key().is_none()).is_some() {
            self.position += 1;
        }
    }

    /// The runs from the cursor on. The first is trimmed if the cursor is inside it.
    pub fn remaining_runs(&self) -> Vec<LevelRun> {
        let mut runs = self.level.runs[self.position..].to_vec();
        if let Some(key) = self.inside.as_ref().and_then(RunCursor::key) {
            (runs[0].first, runs[0].trimmed) = (Bytes::copy_from_slice(key), true);
        }
        runs
    }
}
