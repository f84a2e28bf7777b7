//! Going through a range in order while a drive is away, without reading anything twice.
//!
//! A lost chunk is made of the same columns of k others. Most of those are data that whoever reads on wants as well, sooner or
//! later: chunk by chunk they would be read and checked once for themselves and once more for what is lost. So the same column of
//! all chunks that are still wanted is taken at once, and what is not asked for yet is kept:
//!
//! ```text
//! chunk 0   |==#--------|     asked for
//! chunk 1   |--#--------|  \
//! chunk 2   |--x--------|   } kept until it is asked for; x is lost, and made of the others
//! chunk 3   |--#--------|  /
//! parity 0  |--#--------|     read for what is lost, and not kept
//! ```
//!
//! What is kept grows up to all but the first chunk of the range, so it takes memory that whoever asks has to have.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cairn_core::stripe::{ChunkRun, StripeShape};

use super::{CHECKED_HERE_BYTES_MAX, ReadStripeError, StripeReader};
use crate::stripe_places::StripePlaces;

/// What a reader who goes through a range in order has of it and was not asked for yet. One for each range, empty at first.
#[derive(Debug, Default)]
pub struct Ahead {
    /// By position and first byte; none of them overlap.
    pieces: BTreeMap<(u8, u32), Bytes>,
}

impl Ahead {
    /// Takes what is here of these runs, from their beginning to the first gap.
    fn take(&mut self, runs: impl Iterator<Item = ChunkRun>) -> Vec<Bytes> {
        let mut taken = Vec::new();
        for ChunkRun { position, range } in runs {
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

    /// What is read next for a range whose first byte is not here: the same column of all its chunks, so wide at most, and as far
    /// as nothing of it is here.
    fn column(&self, shape: StripeShape, range: Range<u64>, width: u64) -> Vec<ChunkRun> {
        let wide = (shape.step_end(range.start, width) - range.start) as u32;
        let mut runs: Vec<ChunkRun> = shape.runs(range).collect();
        let (position, start) = (runs[0].position, runs[0].range.start);
        let mut end = runs[0].range.end.min(start + wide);
        if let Some((&(_, here), _)) = self.pieces.range((position, start)..(position + 1, 0)).next() {
            end = end.min(here);
        }
        for run in &mut runs {
            run.range = run.range.start.max(start)..run.range.end.min(end);
        }
        runs.retain(|run| !run.range.is_empty());
        runs
    }
}

impl StripeReader {
    /// How many bytes an [`Ahead`] for this range comes to hold. None where it would be of no use: all drives of the range
    /// answer, as far as is known, or one chunk has all of it.
    pub fn ahead_bytes(&self, stripe: &StripePlaces, range: Range<u64>) -> Option<u64> {
        // Those that are read around most likely: their drives are away, or late again and again.
        let passed_over = self.away.of(stripe) | self.paces.shunned(stripe, 0);
        if passed_over == 0 {
            return None;
        }
        let mut runs = stripe.shape.runs(range);
        let mut wanted = 1u32 << runs.next()?.position;
        let mut bytes = 0;
        for run in runs {
            wanted |= 1 << run.position;
            bytes += run.range.len() as u64;
        }
        (bytes > 0 && passed_over & wanted != 0).then_some(bytes)
    }

    /// The next bytes of a range that is gone through in order, from its beginning: at least one, and at most `most`. The next
    /// call asks for what is left of the range then.
    pub async fn read_on(
        &self,
        stripe: &StripePlaces,
        range: Range<u64>,
        most: u64,
        ahead: Option<&mut Ahead>,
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
        let here = ahead.take(shape.runs(step));
        if !here.is_empty() {
            return Ok(here);
        }
        // As much of k chunks as is checked and decoded while it is in the caches nearest to the core.
        let width = most.min((CHECKED_HERE_BYTES_MAX / shape.geometry.k()) as u64);
        let runs = ahead.column(shape, range, width);
        let read = Box::pin(self.gather(stripe, runs.clone(), None)).await?;
        let mut pieces = runs.into_iter().zip(read);
        let (_, asked) = pieces.next().expect("the column begins where the range does");
        ahead.pieces.extend(pieces.map(|(run, bytes)| ((run.position, run.range.start), bytes)));
        Ok(vec![asked])
    }
}
