//! Reads byte ranges from stripes.
//!
//! A healthy read fetches only the data chunks that hold the range, concurrently, and verifies every block here,
//! regardless of where it was stored (invariant 2). Missing, corrupt or unreachable chunks are reconstructed and
//! reported for repair (`degraded`). Slow drives trigger hedged reads (`hedge`, `hedge_policy`). Sequential degraded
//! reads go by columns, to avoid reading the survivors twice (`read_ahead`).

mod degraded;
mod hedge;
mod hedge_policy;
mod read_ahead;
mod read_state;
mod unavailable;

use std::fmt::Debug;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use cairn_core::chunk::{ChunkHeader, ChunkRecord};
use cairn_core::spans::{self, ChunkAccess, Step};
use cairn_core::stripe::ChunkRange;
use cairn_core::{
    Buffers, ChunkError, ChunkName, ChunkSlice, DriveId, Drives, FaultReporter, Geometry, StripeId, WallTime, WriteId,
};

use crate::pool::CodingPool;
use crate::stripe_placement::{PositionFault, StripePlacement, format_faults};
use crate::toc::{InvalidToc, TocEntry, read_toc};
use hedge::Outcome;
use hedge_policy::HedgePolicy;
use read_state::{ReadState, ReportedFaults};
use unavailable::UnavailableDrives;

/// How much of a stripe's end is read first, before the length of its table of contents is known. Most tables fit.
const TOC_GUESS_BYTES: u64 = 4 * 1024;

/// Up to this size, data is verified and decoded inline while it is in the CPU cache. That takes 0.1 to 0.2 ms, less
/// than moving it to another core.
const INLINE_VERIFY_BYTES_MAX: usize = 512 * 1024;

/// Consecutive bytes of one chunk, in the buffers in which they were read or received.
type Parts = Vec<Bytes>;

#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadStripeError {
    /// Too few chunks were readable. If one was [not found](Self::may_have_moved), reload the stripe's row and
    /// retry. Otherwise the data is unavailable until a drive returns.
    #[error("cannot read {stripe}: too many of its {geometry} chunks failed: {}", format_faults(faults))]
    TooFewChunks { stripe: StripeId, geometry: Geometry, faults: Vec<PositionFault> },
}

impl ReadStripeError {
    /// Whether a chunk was not found, which may mean that the row has changed since it was read.
    pub fn may_have_moved(&self) -> bool {
        let Self::TooFewChunks { faults, .. } = self;
        faults.iter().any(|fault| matches!(fault.error, ChunkError::NotFound(..)))
    }

    /// Whether the data is lost even if all unavailable drives return, because too many chunks are missing, corrupt,
    /// or on drives that have been declared lost.
    pub fn is_data_loss(&self, is_lost: impl Fn(DriveId) -> bool) -> bool {
        let Self::TooFewChunks { geometry, faults, .. } = self;
        let gone = |fault: &&PositionFault| {
            matches!(fault.error, ChunkError::NotFound(..) | ChunkError::Damaged { .. }) || is_lost(fault.drive)
        };
        !geometry.is_decodable(faults.iter().filter(gone).map(|fault| fault.position))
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
    CopyOrDecode,
    /// Decode from the other chunks. Used for a lost chunk.
    Decode,
}

/// Reads stripes from drives. Cheap to clone.
#[derive(Debug, Clone)]
pub struct StripeReader {
    drives: Arc<Drives>,
    pool: CodingPool,
    faults: Arc<dyn FaultReporter>,
    hedge_policy: Arc<HedgePolicy>,
    unavailable: Arc<UnavailableDrives>,
    uncached: bool,
}

impl StripeReader {
    pub fn new(drives: Arc<Drives>, pool: CodingPool, faults: Arc<dyn FaultReporter>) -> Self {
        Self { drives, pool, faults, hedge_policy: Arc::default(), unavailable: Arc::default(), uncached: false }
    }

    /// Returns a reader for repair. It bypasses the caches, and verifies every block by BLAKE3 even if it was verified before.
    pub fn uncached(self) -> Self {
        Self { uncached: true, ..self }
    }

    /// Reads a range, which must be within the stripe. The result is held in memory, and decoding needs up to k times
    /// as much, so streaming callers should read in bounded steps.
    pub async fn read(&self, stripe: &StripePlacement, range: Range<u64>) -> Result<Vec<Bytes>, ReadStripeError> {
        let concat = |runs: Vec<Parts>| runs.into_iter().flatten().collect();
        stripe.check();
        let mut runs = stripe.shape.chunk_ranges(range).map(|run| self.nearest_copy(stripe, run));
        let Some(first) = runs.next() else {
            return Ok(Vec::new());
        };
        let Some(second) = runs.next() else {
            let wanted = 1 << first.position;
            if self.hedge_policy.avoided(stripe, wanted) & wanted != 0 {
                return Box::pin(self.read_hedged(stripe, vec![first], None, None)).await.map(concat);
            }
            let mut fetching = pin!(self.fetch_parts(stripe, first.position, first.range.clone()));
            // A page cache hit completes immediately and needs no timer.
            return match futures::poll!(fetching.as_mut()) {
                Poll::Ready(Ok(parts)) => Ok(parts),
                // Boxed, so that the future of a healthy read stays small.
                Poll::Ready(Err(error)) => {
                    let failed = vec![(first, Outcome::Failed(error))];
                    Box::pin(self.read_degraded(stripe, failed, ReportedFaults::default())).await.map(concat)
                }
                Poll::Pending => {
                    Box::pin(self.read_hedged(stripe, vec![first], Some(Box::pin(fetching)), None)).await.map(concat)
                }
            };
        };
        let runs: Vec<ChunkRange> = [first, second].into_iter().chain(runs).collect();
        Box::pin(self.read_hedged(stripe, runs, None, None)).await.map(concat)
    }

    /// If all chunks are copies (k = 1) and `run` is in another zone, picks a copy on a healthy drive in the local zone.
    fn nearest_copy(&self, stripe: &StripePlacement, run: ChunkRange) -> ChunkRange {
        if stripe.shape.geometry.k() > 1 || !self.is_in_other_zone(stripe, run.position) {
            return run;
        }
        let mut copies = (0..stripe.positions.len() as u8).filter(|&position| !self.is_in_other_zone(stripe, position));
        let is_healthy = |position: &u8| {
            self.drives.get(stripe.positions[usize::from(*position)].drive).is_ok_and(|store| store.writable().is_ok())
        };
        ChunkRange { position: copies.find(is_healthy).unwrap_or(run.position), ..run }
    }

    fn is_in_other_zone(&self, stripe: &StripePlacement, position: u8) -> bool {
        self.drives.get(stripe.positions[usize::from(position)].drive).is_ok_and(|store| store.is_in_other_zone())
    }

    pub async fn read_toc(&self, stripe: &StripePlacement) -> Result<Vec<TocEntry>, ReadTocError> {
        let end = stripe.shape.data_bytes();
        let tail = self.read(stripe, end.saturating_sub(TOC_GUESS_BYTES)..end).await?;
        match read_toc(stripe.id, &tail.concat()) {
            Err(InvalidToc::Truncated { bytes }) if bytes as u64 <= end => {
                let tail = self.read(stripe, end - bytes as u64..end).await?;
                Ok(read_toc(stripe.id, &tail.concat())?)
            }
            read => Ok(read?),
        }
    }

    /// Rebuilds a chunk from verified data under a new write id, ready to be stored on another drive. Uses memory for
    /// k+1 chunks.
    pub async fn rebuild_chunk(
        &self,
        stripe: &StripePlacement,
        position: u8,
        source: ChunkSource,
        write: WriteId,
        written: WallTime,
    ) -> Result<ChunkRecord, ReadStripeError> {
        stripe.check();
        let bytes = self.clone().uncached().whole_chunk(stripe, position, source).await?;
        let (name, shape) = (ChunkName { write, ..stripe.chunk(position) }, stripe.shape);
        let build = move || {
            let body = vec![bytes];
            let header = ChunkHeader::compute(name, shape.geometry, shape.block_bytes, written, &body);
            ChunkRecord { header: Arc::new(header), body }
        };
        Ok(self.pool.run(shape.chunk_bytes as usize, build).await)
    }

    async fn whole_chunk(
        &self,
        stripe: &StripePlacement,
        position: u8,
        source: ChunkSource,
    ) -> Result<Bytes, ReadStripeError> {
        let columns = 0..stripe.shape.chunk_bytes;
        let mut state = ReadState::for_rebuild();
        if source == ChunkSource::CopyOrDecode {
            match self.fetch(stripe, position, columns.clone()).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => self.record_fault(stripe, &mut state, position, error),
            }
        }
        let mut decoded = self.decode_columns(stripe, &mut state, columns, &[position]).await?;
        Ok(decoded.pop().expect("one position was requested"))
    }

    async fn fetch(&self, stripe: &StripePlacement, position: u8, range: Range<u32>) -> Result<Bytes, ChunkError> {
        Ok(Buffers::shared().join(self.fetch_parts(stripe, position, range).await?))
    }

    async fn fetch_parts(
        &self,
        stripe: &StripePlacement,
        position: u8,
        range: Range<u32>,
    ) -> Result<Parts, ChunkError> {
        let (chunk, drive) = (stripe.chunk(position), stripe.positions[position as usize].drive);
        let span = spans::start(Step::ChunkRead(ChunkAccess { drive, chunk, bytes: range.len() }));
        span.finish(self.get_verified(stripe, drive, chunk, range).await)
    }

    async fn get_verified(
        &self,
        stripe: &StripePlacement,
        drive: DriveId,
        chunk: ChunkName,
        range: Range<u32>,
    ) -> Result<Parts, ChunkError> {
        let wanted = range.len();
        let response = self.get_slice(drive, chunk, range).await;
        self.unavailable.record(drive, response.as_ref().err());
        let slice = response?;
        let (header, shape) = (slice.header(), stripe.shape);
        let fits = header.geometry() == shape.geometry
            && header.length() == shape.chunk_bytes
            && header.block_bytes() == shape.block_bytes;
        if !fits {
            return Err(ChunkError::Damaged {
                chunk,
                drive,
                reason: format!("header ({header:?}) does not match the stripe's row ({shape:?})"),
            });
        }
        let checked = match wanted {
            ..=INLINE_VERIFY_BYTES_MAX => slice.verify_parts(&chunk),
            _ => self.pool.run(wanted, move || slice.verify_parts(&chunk)).await,
        };
        let parts = checked.map_err(|bad| ChunkError::damaged(drive, bad))?;
        let length: usize = parts.iter().map(Bytes::len).sum();
        if length != wanted {
            return Err(ChunkError::Damaged { chunk, drive, reason: format!("{length} of {wanted} bytes") });
        }
        Ok(parts)
    }

    async fn get_slice(&self, drive: DriveId, chunk: ChunkName, range: Range<u32>) -> Result<ChunkSlice, ChunkError> {
        let store = self.drives.get(drive)?;
        match self.uncached {
            true => store.get_uncached(chunk, range).await.map(ChunkSlice::without_cache),
            false => store.get(chunk, range).await,
        }
    }
}

#[cfg(test)]
mod tests;
