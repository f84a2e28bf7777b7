//! Support for sequential readers, which keep several reads of a stripe in flight.
//!
//! A lost chunk is decoded from the same columns of others, most of which hold data that a sequential reader also
//! needs. Reading chunk by chunk would fetch and verify them twice. Instead, each read takes one column of all
//! remaining chunks, and the caller buffers what it does not need yet:
//!
//! ```text
//! chunk 0   |==#--------|     needed next
//! chunk 1   |--#--------|  \
//! chunk 2   |--x--------|   } buffered until needed; x is lost and decoded
//! chunk 3   |--#--------|  /
//! parity 0  |--#--------|     read for decoding, not buffered
//! ```

use std::ops::Range;

use bytes::Bytes;
use cairn_core::stripe::ChunkRange;
use futures::future::BoxFuture;

use super::{INLINE_VERIFY_BYTES_MAX, ReadStripeError, StripeReader};
use crate::stripe_placement::StripePlacement;

impl StripeReader {
    /// Splits a range into columns, starting with the column of its first byte. Each column is a list of stripe ranges, one per
    /// chunk. `None` if columns would not help: the range is in one chunk, or all its drives appear healthy.
    pub fn degraded_columns(
        &self,
        stripe: &StripePlacement,
        range: Range<u64>,
    ) -> Option<impl Iterator<Item = Vec<Range<u64>>> + use<>> {
        let bypassed = self.bypassed(stripe);
        if bypassed == 0 {
            return None;
        }
        let shape = stripe.shape;
        let runs: Vec<ChunkRange> = shape.chunk_ranges(range).collect();
        if runs.len() < 2 || !runs.iter().any(|run| bypassed >> run.position & 1 == 1) {
            return None;
        }
        // Choose the width of a column so that its k parts together can be verified and decoded in the CPU cache.
        let blocks = (INLINE_VERIFY_BYTES_MAX / shape.geometry.k()) as u32 / shape.block_bytes;
        let width = blocks.max(1) * shape.block_bytes;
        let first = runs[0].range.start / width;
        let column = move |number: u32| {
            let clip = |ChunkRange { position, range }: &ChunkRange| {
                let chunk = u64::from(*position) * u64::from(shape.chunk_bytes);
                let (start, end) = (range.start.max(number * width), range.end.min((number + 1) * width));
                (start < end).then(|| chunk + u64::from(start)..chunk + u64::from(end))
            };
            Some(runs.iter().filter_map(clip).collect::<Vec<_>>()).filter(|ranges| !ranges.is_empty())
        };
        Some((first..shape.chunk_bytes.div_ceil(width)).chain(0..first).filter_map(column))
    }

    /// Whether a sequential reader should use long reads for this chunk. They help if each request must wait for a device or a
    /// node. Short reads are better for cached data, which then stays in the CPU cache, and for decoding, which needs k times the
    /// memory.
    pub fn prefers_long_reads(&self, stripe: &StripePlacement, next: ChunkRange) -> bool {
        let next = self.nearest_copy(stripe, next);
        let store = self.drives.get(stripe.positions[usize::from(next.position)].drive);
        store.is_ok_and(|store| !store.is_cached(stripe.chunk(next.position), next.range))
            && self.bypassed(stripe) >> next.position & 1 == 0
    }

    /// The positions that will probably be decoded: their drives are unavailable or repeatedly slow.
    fn bypassed(&self, stripe: &StripePlacement) -> u32 {
        self.unavailable.positions(stripe) | self.hedge_policy.avoided(stripe, 0)
    }

    /// Reads ranges of different chunks, and returns the buffers of each range. `turn` completes when the caller's earlier reads
    /// from the same drives have finished. Until then, no drive counts as slow.
    pub async fn read_queued<'a>(
        &'a self,
        stripe: &'a StripePlacement,
        runs: Vec<ChunkRange>,
        turn: Option<BoxFuture<'a, ()>>,
    ) -> Result<Vec<Vec<Bytes>>, ReadStripeError> {
        stripe.check();
        let runs = runs.into_iter().map(|run| self.nearest_copy(stripe, run)).collect();
        self.read_hedged(stripe, runs, None, turn).await
    }
}
