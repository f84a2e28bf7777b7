//! Read-ahead for sequential degraded reads.
//!
//! A lost chunk is decoded from the same columns of k others, most of which hold data that a sequential reader also
//! needs. Reading chunk by chunk would fetch and verify them twice. Instead, each step reads one column of all
//! remaining chunks and buffers what was not yet requested:
//!
//! ```text
//! chunk 0   |==#--------|     requested
//! chunk 1   |--#--------|  \
//! chunk 2   |--x--------|   } buffered until requested; x is lost and decoded
//! chunk 3   |--#--------|  /
//! parity 0  |--#--------|     read for decoding, not buffered
//! ```
//!
//! The buffer can grow to the whole range except its first chunk. The caller must reserve that memory.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cairn_core::stripe::{ChunkRange, StripeShape};

use super::{INLINE_VERIFY_BYTES_MAX, ReadStripeError, StripeReader};
use crate::stripe_placement::StripePlacement;

/// Data that was read but not yet requested. Use a new one for each range.
#[derive(Debug, Default)]
pub struct ReadAhead {
    /// Keyed by position and offset. Pieces do not overlap.
    pieces: BTreeMap<(u8, u32), Bytes>,
}

impl ReadAhead {
    /// Removes and returns the buffered prefix of these ranges.
    fn take(&mut self, runs: impl Iterator<Item = ChunkRange>) -> Vec<Bytes> {
        let mut taken = Vec::new();
        for ChunkRange { position, range } in runs {
            let mut at = range.start;
            while at < range.end {
                let Some(mut piece) = self.pieces.remove(&(position, at)) else { return taken };
                let wanted = (range.end - at) as usize;
                if piece.len() > wanted {
                    self.pieces.insert((position, range.end), piece.split_off(wanted));
                }
                at += piece.len() as u32;
                taken.push(piece);
            }
        }
        taken
    }

    /// The next column to read for a range whose first byte is not buffered: at most `width` bytes of each chunk,
    /// ending where buffered data begins.
    fn column(&self, shape: StripeShape, range: Range<u64>, width: u64) -> Vec<ChunkRange> {
        let wide = (shape.step_end(range.start, width) - range.start) as u32;
        let mut runs: Vec<ChunkRange> = shape.chunk_ranges(range).collect();
        let (position, start) = (runs[0].position, runs[0].range.start);
        let mut end = runs[0].range.end.min(start + wide);
        if let Some((&(_, buffered), _)) = self.pieces.range((position, start)..(position + 1, 0)).next() {
            end = end.min(buffered);
        }
        for run in &mut runs {
            run.range = run.range.start.max(start)..run.range.end.min(end);
        }
        runs.retain(|run| !run.range.is_empty());
        runs
    }
}

impl StripeReader {
    /// The peak size of a [`ReadAhead`] for this range. `None` if read-ahead would not help, because the range is in
    /// one chunk or all its drives appear healthy.
    pub fn read_ahead_bytes(&self, stripe: &StripePlacement, range: Range<u64>) -> Option<u64> {
        // Positions that will probably be decoded: their drives are unavailable or repeatedly slow.
        let bypassed = self.unavailable.positions(stripe) | self.hedge_policy.avoided(stripe, 0);
        if bypassed == 0 {
            return None;
        }
        let mut runs = stripe.shape.chunk_ranges(range);
        let mut wanted = 1u32 << runs.next()?.position;
        let mut bytes = 0;
        for run in runs {
            wanted |= 1 << run.position;
            bytes += run.range.len() as u64;
        }
        (bytes > 0 && bypassed & wanted != 0).then_some(bytes)
    }

    /// Reads the first 1 to `most` bytes of `range`. Call again with the rest of the range.
    pub async fn read_next(
        &self,
        stripe: &StripePlacement,
        range: Range<u64>,
        most: u64,
        ahead: Option<&mut ReadAhead>,
    ) -> Result<Vec<Bytes>, ReadStripeError> {
        stripe.check();
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let shape = stripe.shape;
        let step = range.start..range.end.min(shape.step_end(range.start, most));
        let Some(ahead) = ahead else {
            return self.read(stripe, step).await;
        };
        let buffered = ahead.take(shape.chunk_ranges(step));
        if !buffered.is_empty() {
            return Ok(buffered);
        }
        // Limit the k columns to what can be verified and decoded in the CPU cache.
        let width = most.min((INLINE_VERIFY_BYTES_MAX / shape.geometry.k()) as u64);
        let runs = ahead.column(shape, range, width);
        let read = Box::pin(self.read_hedged(stripe, runs.clone(), None)).await?;
        let mut pieces = runs.into_iter().zip(read);
        let (_, requested) = pieces.next().expect("the column begins where the range does");
        ahead.pieces.extend(pieces.map(|(run, bytes)| ((run.position, run.range.start), bytes)));
        Ok(vec![requested])
    }
}
