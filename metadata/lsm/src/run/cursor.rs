//! A forward cursor over a run.

use std::sync::Arc;

use super::block::Block;
use super::reader::Run;
use crate::error::RowsError;
use crate::overlay::Row;

/// Whether a cursor uses the block cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reading {
    Cached,
    /// For a single pass over the whole run.
    Once,
}

#[derive(Debug)]
pub struct RunCursor {
    run: Arc<Run>,
    reading: Reading,
    /// The current block and its number, or `None` at the end.
    at: Option<(Block, usize)>,
    row: usize,
}

impl RunCursor {
    /// Positions a cursor at the first key that is at least `from`.
    pub fn seek_in(run: Arc<Run>, from: &[u8], reading: Reading) -> Result<Self, RowsError> {
        let mut cursor = Self { run, reading, at: None, row: 0 };
        if let Some(number) = cursor.run.footer().block_for(from) {
            cursor.enter(number)?;
            cursor.settle(from)?;
        }
        Ok(cursor)
    }

    fn enter(&mut self, number: usize) -> Result<(), RowsError> {
        self.row = 0;
        self.at = None;
        if number < self.run.footer().blocks() {
            let block = match self.reading {
                Reading::Cached => self.run.block(number)?,
                Reading::Once => self.run.block_uncached(number)?,
            };
            self.at = Some((block, number));
        }
        Ok(())
    }

    /// Seeks within the current block, or to the start of the next if the key is past its end.
    fn settle(&mut self, key: &[u8]) -> Result<(), RowsError> {
        let Some((block, number)) = &self.at else { return Ok(()) };
        self.row = block.lower_bound(key);
        if self.row == block.rows() {
            let next = number + 1;
            self.enter(next)?;
        }
        Ok(())
    }

    pub fn key(&self) -> Option<&[u8]> {
        self.at.as_ref().map(|(block, _)| block.key(self.row))
    }

    pub fn row(&self) -> Option<Row> {
        self.at.as_ref().map(|(block, _)| block.row(self.row))
    }

    pub fn advance(&mut self) -> Result<(), RowsError> {
        if let Some((block, number)) = &self.at {
            self.row += 1;
            if self.row == block.rows() {
                let next = number + 1;
                self.enter(next)?;
            }
        }
        Ok(())
    }

    /// Advances to the first key that is at least `key`, without reading the blocks in between. Never moves backward.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), RowsError> {
        let Some((block, number)) = &self.at else { return Ok(()) };
        if block.key(self.row) >= key {
            return Ok(());
        }
        if key <= block.key(block.rows() - 1) {
            return self.settle(key);
        }
        let target = self.run.footer().block_for(key).expect("a run with a row has a block");
        assert!(target >= *number, "a greater key is in the same or a later block");
        if target > *number {
            self.enter(target)?;
        }
        self.settle(key)
    }
}
