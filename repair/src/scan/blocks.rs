//! Describes damage block by block (ADR 0143). [`Losses`] predicts exactly which reads of `cairn-erasure` will succeed.
//!
//! ```text
//! row        0   1   2   3
//! data     |   | x |   | x |     x is a bad block. Rows 1 and 2 are decodable, and row 3 is not:
//! parity   |   |   | x | x |     only the bytes in the last block of data are lost.
//! ```

use std::ops::Range;

use cairn_core::{ChunkError, ChunkName, ChunkStore, StripeShape};
use minicbor::{Decode, Encode};

/// The search for bad blocks reads this many blocks at once, and reads them one by one only if that fails.
const SURVEY_STEP_BLOCKS: u32 = 64;

/// The blocks of one chunk that cannot be read, or fail verification.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub enum BadBlocks {
    #[n(0)]
    All,
    /// One bit per block, up to the last bad one. Empty if every block was readable during the survey, which happens if a cache
    /// still has the blocks that the device has lost.
    #[n(1)]
    Bitmap(#[n(0)] Vec<u64>),
}

impl FromIterator<u32> for BadBlocks {
    fn from_iter<I: IntoIterator<Item = u32>>(blocks: I) -> Self {
        let mut words = Vec::new();
        for block in blocks {
            let word = (block / u64::BITS) as usize;
            words.resize(words.len().max(word + 1), 0);
            words[word] |= 1 << (block % u64::BITS);
        }
        Self::Bitmap(words)
    }
}

impl BadBlocks {
    fn contains(&self, block: u32) -> bool {
        let Self::Bitmap(words) = self else { return true };
        words.get((block / u64::BITS) as usize).is_some_and(|word| word >> (block % u64::BITS) & 1 == 1)
    }

    /// Whether the chunk has both bad and intact blocks.
    pub(super) fn is_partial(&self) -> bool {
        matches!(self, Self::Bitmap(words) if !words.is_empty())
    }

    /// Reads a damaged chunk to find its bad blocks. Fails if the drive is unavailable.
    pub async fn survey(store: &dyn ChunkStore, chunk: ChunkName) -> Result<Self, ChunkError> {
        let Some(header) = unless_damaged(store.header(chunk).await)? else { return Ok(Self::All) };
        let block_bytes = header.block_bytes();
        let length = header.length();
        let are_intact = |blocks: Range<u32>| async move {
            let range = blocks.start * block_bytes..length.min(blocks.end * block_bytes);
            let slice = unless_damaged(store.get_uncached(chunk, range).await)?;
            Ok::<_, ChunkError>(slice.is_some_and(|slice| slice.without_cache().verify_parts(&chunk).is_ok()))
        };
        let count = length.div_ceil(block_bytes);
        let mut bad = Vec::new();
        for first in (0..count).step_by(SURVEY_STEP_BLOCKS as usize) {
            let step = first..count.min(first + SURVEY_STEP_BLOCKS);
            if are_intact(step.clone()).await? {
                continue;
            }
            for block in step {
                if !are_intact(block..block + 1).await? {
                    bad.push(block);
                }
            }
        }
        Ok(if bad.len() == count as usize { Self::All } else { bad.into_iter().collect() })
    }
}

fn unless_damaged<T>(read: Result<T, ChunkError>) -> Result<Option<T>, ChunkError> {
    match read {
        Err(ChunkError::NotFound(..) | ChunkError::Damaged { .. }) => Ok(None),
        read => read.map(Some),
    }
}

/// The bad blocks of one stripe.
#[derive(Debug)]
pub struct Losses<'a> {
    pub shape: StripeShape,
    /// The position and the bad blocks of each damaged chunk. The other chunks are intact.
    pub chunks: Vec<(u8, &'a BadBlocks)>,
}

impl Losses<'_> {
    /// Whether every chunk can be rebuilt: each row of blocks (those at the same offset in all chunks) is decodable.
    pub fn is_decodable(&self) -> bool {
        let mut rows = 0..self.shape.chunk_bytes.div_ceil(self.shape.block_bytes);
        rows.all(|row| self.shape.geometry.is_decodable(self.bad_positions(row)))
    }

    /// Whether each block of this data range is intact, or can be decoded from the other chunks' blocks at the same offset.
    pub fn is_readable(&self, range: Range<u64>) -> bool {
        let block_bytes = self.shape.block_bytes;
        self.shape.chunk_ranges(range).all(|run| {
            let mut rows = run.range.start / block_bytes..run.range.end.div_ceil(block_bytes);
            rows.all(|row| self.is_block_readable(run.position, row))
        })
    }

    pub(crate) fn is_block_readable(&self, position: u8, row: u32) -> bool {
        let geometry = self.shape.geometry;
        let is_intact = |position: &u8| self.bad_positions(row).all(|bad| bad != *position);
        let intact = || (0..geometry.positions() as u8).filter(is_intact).collect::<Vec<u8>>();
        is_intact(&position) || geometry.sources(&[position], &intact()).is_some()
    }

    fn bad_positions(&self, row: u32) -> impl Iterator<Item = u8> {
        self.chunks.iter().filter(move |(_, blocks)| blocks.contains(row)).map(|(position, _)| *position)
    }
}
