//! A forward cursor over a run.

use std::sync::Arc;

use super::block::Block;
use super::reader::{BlockReader, CacheMode, Run};
use crate::error::LsmError;
use crate::memtable::Row;
use crate::run_set::malformed;

#[derive(Debug)]
pub struct RunCursor {
    run: Arc<Run>,
    reader: BlockReader,
    /// The current block and its number, or `None` at the end.
    at: Option<(Block, usize)>,
    row: usize,
}

impl RunCursor {
    /// Positions a cursor at the first key that is at least `from`.
    pub fn seek_in(run: Arc<Run>, from: &[u8], cache_mode: CacheMode) -> Result<Self, LsmError> {
        let mut cursor = Self { run, reader: BlockReader::new(cache_mode), at: None, row: 0 };
        let number = cursor.reader.find(&cursor.run, from)?;
        cursor.load_block(number)?;
        cursor.seek_in_block(from)?;
        Ok(cursor)
    }

    /// Moves to the start of a block. On error the cursor stays where it was, so that a failed read is never mistaken for the end
    /// of the run.
    fn load_block(&mut self, number: usize) -> Result<(), LsmError> {
        let exists = number < self.run.name().first_index_block();
        let next = if exists { Some((self.reader.data_block(&self.run, number)?, number)) } else { None };
        if let (Some((block, _)), Some((next, _))) = (&self.at, &next)
            && next.key(0) <= block.key(block.rows() - 1)
        {
            return Err(self.out_of_order());
        }
        self.at = next;
        self.row = 0;
        Ok(())
    }

    fn out_of_order(&self) -> LsmError {
        malformed(format_args!("the blocks of {:?} are out of order", self.run.name().id)).into()
    }

    /// Seeks within the current block, or to the start of the next if the key is past its end.
    fn seek_in_block(&mut self, key: &[u8]) -> Result<(), LsmError> {
        let Some((block, number)) = &self.at else { return Ok(()) };
        self.move_to(block.lower_bound(key), block.rows(), *number)
    }

    fn move_to(&mut self, row: usize, block_rows: usize, block: usize) -> Result<(), LsmError> {
        if row == block_rows {
            return self.load_block(block + 1);
        }
        self.row = row;
        Ok(())
    }

    pub fn key(&self) -> Option<&[u8]> {
        self.at.as_ref().map(|(block, _)| block.key(self.row))
    }

    pub fn row(&self) -> Option<Row> {
        self.at.as_ref().map(|(block, _)| block.row(self.row))
    }

    pub fn advance(&mut self) -> Result<(), LsmError> {
        let Some((block, number)) = &self.at else { return Ok(()) };
        self.move_to(self.row + 1, block.rows(), *number)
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
        let target = self.reader.find(&self.run, key)?;
        if target < *number {
            return Err(self.out_of_order());
        }
        if target > *number {
            self.load_block(target)?;
        }
        self.seek_in_block(key)
    }
}
