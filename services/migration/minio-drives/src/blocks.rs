//! The byte streams between the stages of a read.

use std::ops::Range;

use bytes::{Buf as _, Bytes};

use crate::error::{Result, unreadable};

/// The preferred size of the blocks that one stage of a read passes to the next.
pub(crate) const BLOCK_BYTES: usize = 1 << 20;

/// A stream of bytes, in blocks. It must not be polled again after it has returned an error.
pub(crate) type Blocks = Box<dyn Iterator<Item = Result<Bytes>> + Send>;

/// Reads exact numbers of bytes from a stream of blocks of any size. Reading past the end is an error.
pub(crate) struct Input {
    blocks: Blocks,
    current: Bytes,
}

impl Input {
    pub fn new(blocks: Blocks) -> Self {
        Self { blocks, current: Bytes::new() }
    }

    fn take_at_most(&mut self, length: usize) -> Result<Bytes> {
        while self.current.is_empty() {
            self.current =
                self.blocks.next().ok_or_else(|| unreadable("its data is shorter than its recorded size"))??;
        }
        Ok(self.current.split_to(length.min(self.current.len())))
    }

    pub fn append_to(&mut self, buffer: &mut Vec<u8>, length: usize) -> Result<()> {
        let end = buffer.len() + length;
        while buffer.len() < end {
            buffer.extend_from_slice(&self.take_at_most(end - buffer.len())?);
        }
        Ok(())
    }

    /// Returns the next `length` bytes. They are copied only if they span several blocks.
    pub fn take(&mut self, length: usize) -> Result<Bytes> {
        if length <= self.current.len() {
            return Ok(self.current.split_to(length));
        }
        let mut buffer = Vec::with_capacity(length);
        self.append_to(&mut buffer, length).map(|()| buffer.into())
    }

    /// Exactly the bytes of `range`, in blocks of at most [`BLOCK_BYTES`].
    pub fn slice(mut self, range: Range<u64>) -> Blocks {
        let mut position = 0;
        let mut next = move || {
            while position < range.end {
                let mut block = self.take_at_most((range.end - position).min(BLOCK_BYTES as u64) as usize)?;
                let unwanted = range.start.saturating_sub(position);
                position += block.len() as u64;
                if position > range.start {
                    block.advance(unwanted as usize);
                    return Ok(Some(block));
                }
            }
            Ok(None)
        };
        Box::new(std::iter::from_fn(move || next().transpose()))
    }
}
