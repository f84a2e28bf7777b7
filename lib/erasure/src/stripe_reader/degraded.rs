//! Degraded reads: decodes a range of a failed chunk from the same columns of k others.
//!
//! ```text
//!              a     b
//! chunk 0   |--#######------|     lost; [a, b) is requested
//! chunk 1   |--=======------|  \
//! chunk 2   |--=======------|   } the same columns of any k others
//! parity 0  |--=======------|  /
//! ```
//!
//! A local reconstruction code reads only the lost chunk's local group, unless another chunk of that group has failed or is slow.
//!
//! A failed chunk is not read again, with one exception. Scattered corruption can leave fewer than k chunks intact over a long
//! range, although every *row* (the blocks at one offset in all chunks) has k intact blocks. The range is then decoded row by
//! row.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cairn_core::stripe::{CHUNK_ALIGNMENT, ChunkRange};
use cairn_core::{Buffers, ChunkError, Geometry};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::hedge::Outcome;
use super::hedge_policy::HEDGE_DELAY_MAX;
use super::read_state::{Held, ReadState, ReportedFaults};
use super::{INLINE_VERIFY_BYTES_MAX, Parts, ReadStripeError, StripeReader};
use crate::codec::{Survivor, reconstruct};
use crate::stripe_placement::{PositionFault, StripePlacement};

/// Lost chunks that are decoded together over the same columns.
struct Group {
    columns: Range<u32>,
    positions: Vec<u8>,
}

/// A chunk that has not failed, and may be read to decode others.
struct Candidate {
    position: u8,
    speed: Speed,
    is_started: bool,
}

/// How soon a candidate is expected to deliver its data, from the most to the least preferred.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Speed {
    Arrived,
    Normal,
    /// The chunk's drive has been slow in other reads.
    Avoided,
    /// The current read of the chunk has taken longer than the hedge delay.
    Late,
}

/// The chunks to decode from, using slower candidates only if the faster ones do not suffice.
fn choose_sources(geometry: Geometry, wanted: &[u8], candidates: &[Candidate]) -> Option<Vec<u8>> {
    let mut available = Vec::with_capacity(candidates.len());
    [Speed::Arrived, Speed::Normal, Speed::Avoided, Speed::Late].into_iter().find_map(|speed| {
        available.extend(candidates.iter().filter(|it| it.speed == speed).map(|it| it.position));
        geometry.sources(wanted, &available)
    })
}

impl StripeReader {
    /// Completes a read in which some chunks failed or are slow.
    pub(super) async fn read_degraded(
        &self,
        stripe: &StripePlacement,
        outcomes: Vec<(ChunkRange, Outcome)>,
        reported: ReportedFaults,
    ) -> Result<Vec<Parts>, ReadStripeError> {
        let mut state = ReadState::with_reported(reported);
        let (mut runs, mut lost) = (Vec::with_capacity(outcomes.len()), Vec::new());
        for (run, outcome) in outcomes {
            match outcome {
                Outcome::Ready(parts) => state.hold(run.position, run.range.clone(), Buffers::shared().join(parts)),
                Outcome::Failed(error) => {
                    self.record_fault(stripe, &mut state, run.position, error);
                    lost.push(run.clone());
                }
                Outcome::Pending => {
                    state.skip_slow(run.position);
                    lost.push(run.clone());
                }
            }
            runs.push(run);
        }
        let mut waiting = VecDeque::from(groups(lost.clone()));
        while let Some(group) = waiting.pop_front() {
            let decoded = self.decode_columns(stripe, &mut state, group.columns.clone(), &group.positions).await;
            // A group is decoded over the union of its ranges, so the failure may be in a block that was not requested. Retry
            // each range alone.
            if decoded.is_err() && group.positions.len() > 1 {
                let members = lost.iter().filter(|run| group.positions.contains(&run.position));
                waiting.extend(members.flat_map(|run| groups(vec![run.clone()])));
                continue;
            }
            let decoded_columns = decoded?;
            for (position, bytes) in group.positions.into_iter().zip(decoded_columns) {
                state.hold(position, group.columns.clone(), bytes);
            }
        }
        let held = |run: ChunkRange| vec![state.held(run.position).expect("read or decoded above").slice(run.range)];
        Ok(runs.into_iter().map(held).collect())
    }

    /// Decodes columns of the wanted chunks, falling back to row-by-row decoding.
    pub(super) async fn decode_columns(
        &self,
        stripe: &StripePlacement,
        state: &mut ReadState,
        columns: Range<u32>,
        wanted: &[u8],
    ) -> Result<Vec<Bytes>, ReadStripeError> {
        match self.decode(stripe, state, columns.clone(), wanted).await {
            Err(error) => {
                let scattered = (0..stripe.positions.len() as u8).any(|position| state.is_corrupt(position));
                if !scattered {
                    return Err(error);
                }
                self.decode_by_row(stripe, state, columns, wanted).await
            }
            decoded => decoded,
        }
    }

    /// The last resort: handles each row of blocks separately, using every chunk that may have it intact.
    async fn decode_by_row(
        &self,
        stripe: &StripePlacement,
        state: &mut ReadState,
        columns: Range<u32>,
        wanted: &[u8],
    ) -> Result<Vec<Bytes>, ReadStripeError> {
        let block = stripe.shape.block_bytes;
        let mut decoded_columns = vec![BytesMut::with_capacity(columns.len()); wanted.len()];
        let mut at = columns.start;
        while at < columns.end {
            let row = at..columns.end.min((at / block + 1) * block);
            at = row.end;
            for (decoded_columns, bytes) in decoded_columns.iter_mut().zip(self.row(stripe, state, row, wanted).await?)
            {
                decoded_columns.extend_from_slice(&bytes);
            }
        }
        Ok(decoded_columns.into_iter().map(BytesMut::freeze).collect())
    }

    /// Returns one row of blocks of the wanted chunks. A chunk that was corrupt in another row may be intact in this one, so it
    /// is read first, and decoded only if that fails.
    async fn row(
        &self,
        stripe: &StripePlacement,
        state: &mut ReadState,
        row: Range<u32>,
        wanted: &[u8],
    ) -> Result<Vec<Bytes>, ReadStripeError> {
        let mut known = state.without_corruption();
        let mut lost = Vec::with_capacity(wanted.len());
        for &position in wanted {
            if known.is_excluded(position) {
                lost.push(position);
                continue;
            }
            match self.fetch(stripe, position, row.clone()).await {
                Ok(bytes) => known.hold(position, row.clone(), bytes),
                Err(error) => {
                    self.record_fault(stripe, &mut known, position, error);
                    lost.push(position);
                }
            }
        }
        let decoded = match lost.is_empty() {
            true => Ok(Vec::new()),
            false => self.decode(stripe, &mut known, row.clone(), &lost).await,
        };
        state.merge(&known);
        for (position, bytes) in lost.into_iter().zip(decoded?) {
            known.hold(position, row.clone(), bytes);
        }
        let held = |position: &u8| known.held(*position).expect("read or decoded above").slice(row.clone());
        Ok(wanted.iter().map(held).collect())
    }

    /// Decodes columns of the wanted chunks from others that have not failed.
    async fn decode(
        &self,
        stripe: &StripePlacement,
        state: &mut ReadState,
        columns: Range<u32>,
        wanted: &[u8],
    ) -> Result<Vec<Bytes>, ReadStripeError> {
        let geometry = stripe.shape.geometry;
        let avoided = self.hedge_policy.avoided(stripe, 0);
        let is_avoided = |position: u8| avoided >> position & 1 == 1 && state.held(position).is_none();
        let mut candidates: Vec<Candidate> = (0..geometry.positions() as u8)
            .filter(|position| !wanted.contains(position) && !state.is_excluded(*position))
            .map(|position| {
                let speed = if is_avoided(position) { Speed::Avoided } else { Speed::Normal };
                Candidate { position, speed, is_started: false }
            })
            .collect();
        // Prefer chunks that are already in memory, then those in this zone, then data over parity (an arbitrary choice).
        candidates.sort_by_cached_key(|it| {
            (state.held(it.position).is_none(), self.is_in_other_zone(stripe, it.position), it.position)
        });
        let mut survivors: Vec<Survivor> = Vec::with_capacity(geometry.k());
        let mut reads = FuturesUnordered::new();
        loop {
            let sources = choose_sources(geometry, wanted, &candidates).ok_or_else(|| too_few(stripe, state))?;
            if sources.iter().all(|&position| survivors.iter().any(|survivor| survivor.position == position)) {
                survivors.retain(|survivor| sources.contains(&survivor.position));
                break;
            }
            for it in candidates.iter_mut().filter(|it| !it.is_started && sources.contains(&it.position)) {
                it.is_started = true;
                reads.push(self.survivor(stripe, it.position, columns.clone(), state.held(it.position).cloned()));
            }
            let awaited =
                candidates.iter().position(|it| it.is_started && matches!(it.speed, Speed::Normal | Speed::Avoided));
            let awaited = awaited.filter(|_| candidates.iter().any(|it| !it.is_started));
            // A rebuild from a local group waits the longest delay before it hedges. Decoding without the slow chunk needs k
            // chunks instead of one group, and those reads would only slow down busy drives further.
            let is_local_rebuild = state.is_rebuild && sources.len() < geometry.k();
            let delay = if is_local_rebuild { HEDGE_DELAY_MAX } else { self.hedge_policy.hedge_delay(columns.len()) };
            match next_or_hedge(&mut reads, awaited.map(|_| delay)).await {
                Some(Ok(survivor)) => {
                    let arrived = candidates.iter_mut().find(|it| it.position == survivor.position);
                    arrived.expect("only candidates are read").speed = Speed::Arrived;
                    survivors.push(survivor);
                }
                Some(Err((position, error))) => {
                    candidates.retain(|it| it.position != position);
                    self.record_fault(stripe, state, position, error);
                }
                None => candidates[awaited.expect("the delay applies only to an awaited read")].speed = Speed::Late,
            }
        }
        // Cancel the reads that are still pending, so that they do not wait in a drive's queue while this task decodes.
        drop(reads);
        let (wanted, bytes, count) = (wanted.to_vec(), columns.len(), survivors.len());
        let decoding = move || reconstruct(geometry, &survivors, &wanted, bytes);
        match bytes * count {
            ..=INLINE_VERIFY_BYTES_MAX => Ok(decoding()),
            total_bytes => Ok(self.pool.run(total_bytes, decoding).await),
        }
    }

    /// Returns columns of one chunk, reading only the part that is not in memory.
    async fn survivor(
        &self,
        stripe: &StripePlacement,
        position: u8,
        columns: Range<u32>,
        held: Option<Held>,
    ) -> Result<Survivor, (u8, ChunkError)> {
        let overlap = held.as_ref().map_or(0..0, |held| {
            held.range.start.clamp(columns.start, columns.end)..held.range.end.clamp(columns.start, columns.end)
        });
        let mut body = Vec::with_capacity(3);
        let missing = match &held {
            Some(held) if !overlap.is_empty() => {
                body.push(held.slice(overlap.clone()));
                [columns.start..overlap.start, overlap.end..columns.end]
            }
            _ => [columns.start..columns.start, columns.clone()],
        };
        let [before, after] = missing;
        if !before.is_empty() {
            body.insert(0, self.fetch(stripe, position, before).await.map_err(|error| (position, error))?);
        }
        if !after.is_empty() {
            body.push(self.fetch(stripe, position, after).await.map_err(|error| (position, error))?);
        }
        Ok(Survivor { position, body })
    }

    /// Records a fault, and reports it if it is this read's first for the position.
    pub(super) fn record_fault(
        &self,
        stripe: &StripePlacement,
        state: &mut ReadState,
        position: u8,
        error: ChunkError,
    ) {
        let fault = fault(stripe, position, error);
        if state.fail(fault.clone()) {
            self.faults.report(stripe.id, position, fault.drive, &fault.error);
        }
    }

    /// Like [`Self::record_fault`], for a fault that is not part of a [`ReadState`].
    pub(super) fn report(&self, stripe: &StripePlacement, reported: &ReportedFaults, position: u8, error: &ChunkError) {
        if reported.mark_reported(position) {
            self.faults.report(stripe.id, position, stripe.positions[position as usize].drive, error);
        }
    }
}

/// Waits for the next read to finish. Returns `None` after the hedge delay, if there is one.
async fn next_or_hedge<R: Future>(reads: &mut FuturesUnordered<R>, delay: Option<Duration>) -> Option<R::Output> {
    // An immediate result needs no timer.
    let read = match (futures::poll!(reads.next()), delay) {
        (Poll::Ready(read), _) => read,
        (Poll::Pending, Some(delay)) => tokio::time::timeout(delay, reads.next()).await.ok()?,
        (Poll::Pending, None) => reads.next().await,
    };
    Some(read.expect("some are still being read"))
}

fn fault(stripe: &StripePlacement, position: u8, error: ChunkError) -> PositionFault {
    PositionFault { position, drive: stripe.positions[position as usize].drive, error }
}

fn too_few(stripe: &StripePlacement, state: &ReadState) -> ReadStripeError {
    ReadStripeError::TooFewChunks { stripe: stripe.id, geometry: stripe.shape.geometry, faults: state.faults() }
}

/// Groups overlapping lost ranges, so that their survivors are read once. Disjoint ranges, such as the end of one chunk
/// and the start of the next, stay separate to avoid reading everything between them.
fn groups(mut lost: Vec<ChunkRange>) -> Vec<Group> {
    lost.sort_by_key(|run| run.range.start);
    let mut groups: Vec<Group> = Vec::new();
    for ChunkRange { position, range } in lost {
        let start = range.start - range.start % CHUNK_ALIGNMENT;
        let end = range.end.next_multiple_of(CHUNK_ALIGNMENT);
        match groups.last_mut() {
            Some(group) if start < group.columns.end => {
                group.columns.end = group.columns.end.max(end);
                group.positions.push(position);
            }
            _ => groups.push(Group { columns: start..end, positions: vec![position] }),
        }
    }
    groups
}
