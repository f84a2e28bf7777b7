//! Reads byte ranges from stripes.
//!
//! A healthy read fetches only the data chunks that hold the range, concurrently, and verifies every block here,
//! regardless of where it was stored (invariant 2). Missing, corrupt or unreachable chunks are reconstructed and
//! reported for repair (`degraded`). Slow drives trigger hedged reads (`hedge`, `hedge_policy`). Sequential degraded
//! reads cache the survivors' data to avoid reading it twice (`read_ahead`).

mod ahead;
mod away;
mod decode;
mod gather;
mod pace;
mod survey;

use std::fmt::Debug;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use cairn_core::chunk::{ChunkHead, ChunkRecord};
use cairn_core::stripe::ChunkRun;
use cairn_core::{ChunkError, ChunkName, ChunkSlice, DriveId, Drives, StripeId, WallTime, WriteId};

use crate::pool::CodingPool;
use crate::stripe_places::{PositionFault, StripePlaces, in_words};
use crate::toc::{InvalidToc, TocEntry, read_toc_parts};
use away::Away;
use gather::Outcome;
use pace::Paces;
use survey::{Noted, Survey};

pub use ahead::Ahead;

/// The length of the first read of a table of contents, which is enough for most.
const TOC_GUESS_BYTES: u64 = 4 * 1024;

/// Up to this size, data is verified and decoded inline while it is in the CPU cache. That takes 0.1 to 0.2 ms, less
/// than moving it to another core.
const CHECKED_HERE_BYTES_MAX: usize = 512 * 1024;

/// Receives reports of chunks that could not be read.
pub trait Faults: Send + Sync + Debug {
    /// Called at most once per position and read. Must not block.
    fn report(&self, stripe: StripeId, position: u8, drive: DriveId, error: &ChunkError);
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadStripeError {
    /// Fewer than k chunks were readable. If one was [not found](Self::may_have_moved), reload the stripe's row and
    /// retry. Otherwise the data is unavailable until a drive returns.
    #[error("cannot read {stripe}: {needed} of {positions} chunks are required: {}", in_words(faults))]
    TooFewChunks { stripe: StripeId, needed: usize, positions: usize, faults: Vec<PositionFault> },
}

impl ReadStripeError {
    /// Whether a chunk was not found, which may mean that the row has changed since it was read.
    pub fn may_have_moved(&self) -> bool {
        let Self::TooFewChunks { faults, .. } = self;
        faults.iter().any(|fault| matches!(fault.error, ChunkError::NotFound(..)))
    }

    /// Whether the data is lost even if all unavailable drives return, because too many chunks are missing or corrupt.
    pub fn is_final(&self) -> bool {
        let Self::TooFewChunks { needed, positions, faults, .. } = self;
        let gone =
            |fault: &&PositionFault| matches!(fault.error, ChunkError::NotFound(..) | ChunkError::Damaged { .. });
        positions - faults.iter().filter(gone).count() < *needed
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ReadTocError {
    #[error(transparent)]
    Stripe(#[from] ReadStripeError),
    #[error(transparent)]
    Toc(#[from] InvalidToc),
}

/// Where the data of a rebuilt chunk comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkSource {
    /// Copy the chunk, and decode only if that fails. Used to drain a drive.
    ItselfFirst,
    /// Decode from the other chunks. Used for a lost chunk.
    Others,
}

/// Reads stripes from drives. Cheap to clone.
#[derive(Debug, Clone)]
pub struct StripeReader {
    drives: Arc<Drives>,
    pool: CodingPool,
    faults: Arc<dyn Faults>,
    paces: Arc<Paces>,
    away: Arc<Away>,
    once: bool,
}

impl StripeReader {
    pub fn new(drives: Arc<Drives>, pool: CodingPool, faults: Arc<dyn Faults>) -> Self {
        Self { drives, pool, faults, paces: Arc::default(), away: Arc::default(), once: false }
    }

    /// Returns a reader that does not pollute caches, for scans such as repair.
    pub fn once(self) -> Self {
        Self { once: true, ..self }
    }

    /// Reads a range, which must be within the stripe. The result is held in memory, and decoding needs up to k times
    /// as much, so streaming callers should read in bounded steps.
    pub async fn read(&self, stripe: &StripePlaces, range: Range<u64>) -> Result<Vec<Bytes>, ReadStripeError> {
        stripe.check();
        let mut runs = stripe.shape.runs(range);
        let Some(first) = runs.next() else {
            return Ok(Vec::new());
        };
        let Some(second) = runs.next() else {
            let wanted = 1 << first.position;
            if self.paces.shunned(stripe, wanted) & wanted != 0 {
                return Box::pin(self.gather(stripe, vec![first], None)).await;
            }
            let mut fetching = pin!(self.fetch(stripe, first.position, first.range.clone()));
            // A page cache hit completes immediately and needs no timer.
            return match futures::poll!(fetching.as_mut()) {
                Poll::Ready(Ok(bytes)) => Ok(vec![bytes]),
                // Boxed, so that the future of a healthy read stays small.
                Poll::Ready(Err(error)) => {
                    let failed = vec![(first, Outcome::Failed(error))];
                    Box::pin(self.read_around(stripe, failed, Noted::default())).await
                }
                Poll::Pending => Box::pin(self.gather(stripe, vec![first], Some(Box::pin(fetching)))).await,
            };
        };
        let runs: Vec<ChunkRun> = [first, second].into_iter().chain(runs).collect();
        Box::pin(self.gather(stripe, runs, None)).await
    }

    pub async fn read_toc(&self, stripe: &StripePlaces) -> Result<Vec<TocEntry>, ReadTocError> {
        let end = stripe.shape.data_bytes();
        let tail = self.read(stripe, end.saturating_sub(TOC_GUESS_BYTES)..end).await?;
        match read_toc_parts(stripe.id, &tail) {
            Err(InvalidToc::Longer { bytes }) if bytes as u64 <= end => {
                let tail = self.read(stripe, end - bytes as u64..end).await?;
                Ok(read_toc_parts(stripe.id, &tail)?)
            }
            read => Ok(read?),
        }
    }

    /// Rebuilds a chunk from verified data under a new write id, ready to be stored on another drive. Uses memory for
    /// k+1 chunks.
    pub async fn chunk_anew(
        &self,
        stripe: &StripePlaces,
        position: u8,
        source: ChunkSource,
        write: WriteId,
        written: WallTime,
    ) -> Result<ChunkRecord, ReadStripeError> {
        stripe.check();
        let bytes = self.whole_chunk(stripe, position, source).await?;
        let (name, shape) = (ChunkName { write, ..stripe.chunk(position) }, stripe.shape);
        let seal = move || {
            let body = vec![bytes];
            let head = ChunkHead::seal(name, shape.geometry, shape.block_bytes, written, &body);
            ChunkRecord { head: Arc::new(head), body }
        };
        Ok(self.pool.run(shape.chunk_bytes as usize, seal).await)
    }

    async fn whole_chunk(
        &self,
        stripe: &StripePlaces,
        position: u8,
        source: ChunkSource,
    ) -> Result<Bytes, ReadStripeError> {
        let columns = 0..stripe.shape.chunk_bytes;
        let mut survey = Survey::default();
        if source == ChunkSource::ItselfFirst {
            match self.fetch(stripe, position, columns.clone()).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => self.note(stripe, &mut survey, position, error),
            }
        }
        let mut made = self.decode_columns(stripe, &mut survey, columns, &[position]).await?;
        Ok(made.pop().expect("one position was requested"))
    }

    /// Reads and verifies a range of one chunk.
    async fn fetch(&self, stripe: &StripePlaces, position: u8, range: Range<u32>) -> Result<Bytes, ChunkError> {
        let (chunk, drive) = (stripe.chunk(position), stripe.positions[position as usize].drive);
        let wanted = range.len();
        let answer = self.ask(drive, chunk, range).await;
        self.away.heard(drive, answer.as_ref().err());
        let slice = answer?;
        let (head, shape) = (slice.head(), stripe.shape);
        let fits = head.geometry() == shape.geometry
            && head.length() == shape.chunk_bytes
            && head.block_bytes() == shape.block_bytes;
        if !fits {
            return Err(ChunkError::Damaged {
                chunk,
                drive,
                what: format!("header ({head:?}) does not match the stripe's row ({shape:?})"),
            });
        }
        let checked = match wanted {
            ..=CHECKED_HERE_BYTES_MAX => slice.verified(&chunk),
            _ => self.pool.run(wanted, move || slice.verified(&chunk)).await,
        };
        let bytes = checked.map_err(|bad| ChunkError::damaged(drive, bad))?;
        if bytes.len() != wanted {
            return Err(ChunkError::Damaged { chunk, drive, what: format!("{} of {wanted} bytes", bytes.len()) });
        }
        Ok(bytes)
    }

    async fn ask(&self, drive: DriveId, chunk: ChunkName, range: Range<u32>) -> Result<ChunkSlice, ChunkError> {
        let store = self.drives.get(drive)?;
        let asked = if self.once { store.get_once(chunk, range) } else { store.get(chunk, range) };
        asked.await
    }
}

#[cfg(test)]
mod tests;
