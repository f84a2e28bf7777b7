//! A forward cursor over a run.

use std::sync::Arc;

use super::block::Block;
use super::reader::Run;
use crate::error::LsmError;
use crate::memtable::Row;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CacheMode {
    Cached,
    /// For a single pass over the whole run.
    Uncached,
}

#[derive(Debug)]
pub struct RunCursor {
    run: Arc<Run>,
    cache_mode: CacheMode,
    /// The current block and its number, or `None` at the end.
    at: Option<(Block, usize)>,
    row: usize,
}

impl RunCursor {
    /// Positions a cursor at the first key that is at least `from`.
    pub fn seek_in(run: Arc<Run>, from: &[u8], cache_mode: CacheMode) -> Result<Self, LsmError> {
        let mut cursor = Self { run, cache_mode, at: None, row: 0 };
        if let Some(number) = cursor.run.footer().block_for(from) {
            cursor.load_block(number)?;
            cursor.seek_in_block(from)?;
        }
        Ok(cursor)
    }

    fn load_block(&mut self, number: usize) -> Result<(), LsmError> {
        self.row = 0;
        self.at = None;
        if number < self.run.footer().blocks() {
            let block = match self.cache_mode {
                CacheMode::Cached => self.run.block(number)?,
                CacheMode::Uncached => self.run.block_uncached(number)?,
            };
            self.at = Some((block, number));
        }
        Ok(())
    }

    /// Seeks within the current block, or to the start of the next if the key is past its end.
    fn seek_in_block(&mut self, key: &[u8]) -> Result<(), LsmError> {
        let Some((block, number)) = &self.at else { return Ok(()) };
        self.row = block.lower_bound(key);
        if self.row == block.rows() {
            let next = number + 1;
            self.load_block(next)?;
        }
        Ok(())
    }

    pub fn key(&self) -> Option<&[u8]> {
        self.at.as_ref().map(|(block, _)| block.key(self.row))
    }

    pub fn row(&self) -> Option<Row> {
        self.at.as_ref().map(|(block, _)| block.row(self.row))
    }

    pub fn advance(&mut self) -> Result<(), LsmError> {
        if let Some((block, number)) = &self.at {
            self.row += 1;
            if self.row == block.rows() {
                let next = number + 1;
                self.load_block(next)?;
            }
        }
        Ok(())
    }

    /// Advances to the first key that is at least `key`, without reading the blocks in between. Never moves backward.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), LsmError> {
        let Some((block, number)) = &self.at else { return Ok(()) };
        if block.key(self.row) >= key {
            return Ok(());
        }
        if key <= block.key(block.rows() - 1) {
            return self.seek_in_block(key);
        }
        let target = self.run.footer().block_for(key).expect("a run with a row has a block");
        assert!(target >= *number, "a greater key is in the same or a later block");
        if target > *number {
            self.load_block(target)?;
        }
        self.seek_in_block(key)
    }
}
