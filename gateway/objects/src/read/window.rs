//! The read-ahead window of a long read: which ranges are requested from the drives before the client needs them.
//!
//! ```text
//!            delivered                                        planned
//! object  ------|==== chunk 3 ====|==== chunk 0 ====|== chunk 1 ==|------
//!                ###rrrr..........  ##rrrr..........  rrrr........     # ready, r running, . queued
//! ```
//!
//! Each chunk holds a contiguous range of the object, so a window that covers several chunks reads from as many drives in
//! parallel. The window starts at one step, grows when the client has waited for a drive, and shrinks when the drives have waited
//! for the client. The caller reserves memory for the first step. The rest is read only if memory is free at once (invariant 14).
//!
//! Data in the local page cache is read step by step. Other data is requested up to the end of its chunk (ADR 0124).

use core::ops::Range;
use core::task::{Context, Poll};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::frames::FRAME_BYTES;
use cairn_core::stripe::{ChunkRange, LARGE_BLOCK_BYTES};
use cairn_core::units::MIB;
use cairn_core::{Buffers, DriveId};
use cairn_erasure::StripePlacement;
use cairn_metadata::query::{LocatedPlace, LocatedRange};
use cairn_placement::placement_of;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::{ObjectReader, ReadSource, ReservedBytes, locate};
use crate::budget::{MemoryBudget, Reservation};
use crate::error::ObjectError;

/// The largest window: four stripes of maximum size. Each stripe uses only some of the drives, so a window of one would leave
/// others idle.
const WINDOW_BYTES_MAX: u64 = 64 * MIB;

/// A window grows to at most this fraction (1/n) of the free budget.
const WINDOW_SHARES: u64 = 4;

/// If the client waited less than this for a drive, as when the data is in the page cache of a nearby node, the window grows only
/// to `SHORT_WAIT_STEPS` steps. That hides such a wait, and still fits in the CPU cache.
const LONG_WAIT_MIN: Duration = Duration::from_millis(1);
const SHORT_WAIT_STEPS: u64 = 4;

/// The steps by which the window grows after a long wait: about one chunk, so that one more drive is used. A client that
/// disconnects therefore wastes at most a fixed multiple of the bytes that it received.
const GROWTH_STEPS: u64 = 8;

/// A client counts as slow if it takes this long to accept one step (`step_bytes`) of data.
const SLOW_STEP_MIN: Duration = Duration::from_millis(80);

/// The longest request to a drive: a chunk of a full 4+2 stripe, which its table of contents makes slightly longer than 4 MiB.
const LONG_REQUEST_BYTES_MAX: u64 = 4 * MIB + LARGE_BLOCK_BYTES as u64;

/// The first request to a drive is at most this many times `step_bytes` long, so that the response begins soon.
const FIRST_REQUEST_STEPS_MAX: u64 = 3;

/// The most concurrent reads of one download on one drive: enough to hide the network round trip, without delaying the drive's
/// other clients for long.
const READS_PER_DRIVE_MAX: usize = 4;
const LONG_READS_PER_DRIVE_MAX: usize = 2;

const RUNNING_MAX: usize = 48;

/// Bounds the queue if the extents are very small.
const QUEUED_MAX: usize = 128;

/// Parts shorter than this are copied, because a slice would keep its whole block or inline extent in memory.
const SHARED_PART_BYTES_MIN: usize = 4096;

/// The timeout of one step. It ends a read whose drives all hang, which would otherwise hold its view forever.
const STEP_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Where a piece of the object is stored, and the view that it was looked up in. Holding that view protects the chunks even after
/// the read has moved to a fresh view.
struct Location {
    source: Arc<ReadSource>,
    range: LocatedRange,
    /// The stripe, and the offset in it of this piece of the object. `None` for an inline or remote extent.
    stripe: Option<(StripePlacement, u64)>,
}

/// One request to a stripe.
struct Step {
    location: Arc<Location>,
    /// The requested bytes of the object.
    ranges: Vec<Range<u64>>,
    /// Where `ranges` are in the chunks, and the drives that hold those chunks. Empty for an inline extent.
    runs: Vec<ChunkRange>,
    drives: Vec<DriveId>,
    memory: Option<Arc<Reservation>>,
    /// Whether this request is longer than the window's `step_bytes`.
    is_long: bool,
}

/// Plaintext by object offset.
type Parts = Vec<(u64, Bytes)>;

/// At most `step_bytes` of plaintext, ready to be sent to the client.
struct Ready {
    bytes: Bytes,
    memory: Option<Arc<Reservation>>,
    /// Whether `bytes` is a slice of a buffer that is longer than `step_bytes`.
    is_slice: bool,
}

impl Ready {
    /// Returns the bytes to send. A slice pins its whole buffer while the client stalls, so it is sent with the buffer's
    /// reservation if memory is plentiful, and is copied otherwise.
    fn into_bytes(self, budget: &MemoryBudget) -> Bytes {
        match self.memory.filter(|_| self.is_slice) {
            None => self.bytes,
            Some(_memory) if budget.is_mostly_free() => Bytes::from_owner(ReservedBytes { bytes: self.bytes, _memory }),
            Some(_) => {
                let mut copy = Buffers::shared().take(self.bytes.len());
                copy.push(&self.bytes);
                copy.into_bytes()
            }
        }
    }
}

pub(super) struct Window {
    reader: ObjectReader,
    source: Arc<ReadSource>,
    delivered: u64,
    planned: u64,
    end: u64,
    step_bytes: u64,
    window_bytes: u64,
    /// The locations from `planned` on.
    locations: VecDeque<Arc<Location>>,
    queued: VecDeque<Step>,
    running: FuturesUnordered<BoxFuture<'static, (Step, Result<Parts, ObjectError>)>>,
    /// The running steps of each drive. A token is cancelled when its step ends.
    by_drive: BTreeMap<DriveId, Vec<CancellationToken>>,
    ready: BTreeMap<u64, Ready>,
    /// Since when the client has been waiting for a drive.
    waiting_since: Option<Instant>,
    /// Whether all reads in the window have completed since the last delivery, so that the drives are waiting for the client.
    is_full: bool,
    /// Whether the read-ahead was discarded for a stalled client, and the client has not had a long wait for a drive since.
    was_discarded: bool,
    is_started: bool,
    /// Whether any chunk so far was outside the local page cache, for example on another node.
    prefers_long_requests: bool,
    delivered_at: Option<Instant>,
    /// The client counts as slow until it has taken everything before this offset.
    slow_until: u64,
}

impl Window {
    /// `locations` covers the first pieces of `range`. The rest is looked up when it is needed.
    pub fn new(
        reader: ObjectReader,
        source: ReadSource,
        range: Range<u64>,
        step_bytes: u64,
        locations: Vec<LocatedRange>,
    ) -> Self {
        let source = Arc::new(source);
        Self {
            reader,
            locations: locations.into_iter().map(|range| Location::new(&source, range)).collect(),
            source,
            delivered: range.start,
            planned: range.start,
            end: range.end,
            step_bytes,
            window_bytes: step_bytes,
            queued: VecDeque::new(),
            running: FuturesUnordered::new(),
            by_drive: BTreeMap::new(),
            ready: BTreeMap::new(),
            waiting_since: None,
            is_full: false,
            was_discarded: false,
            is_started: false,
            prefers_long_requests: false,
            delivered_at: None,
            slow_until: 0,
        }
    }

    pub fn is_finished(&self) -> bool {
        self.delivered == self.end
    }

    /// Advances the drive reads. If `wanted`, returns up to `step_bytes` of the next data once it is ready. Returns an empty list
    /// whenever a drive read has completed, so that the caller can check on its client before it polls again.
    pub fn poll(&mut self, cx: &mut Context<'_>, wanted: bool) -> Poll<Result<Vec<Bytes>, ObjectError>> {
        if wanted && self.ready.contains_key(&self.delivered) {
            return Poll::Ready(Ok(self.deliver()));
        }
        while self.plan()? {}
        self.start_queued();
        match self.running.poll_next_unpin(cx) {
            Poll::Ready(Some((step, parts))) => {
                self.by_drive.retain(|_, steps| {
                    steps.retain(|ended| !ended.is_cancelled());
                    !steps.is_empty()
                });
                for (at, buffer) in parts? {
                    let is_slice = buffer.len() as u64 > self.step_bytes;
                    for (part, at) in
                        buffer.chunks(self.step_bytes as usize).zip((at..).step_by(self.step_bytes as usize))
                    {
                        let memory = step.memory.clone();
                        self.ready.insert(at, Ready { bytes: buffer.slice_ref(part), memory, is_slice });
                    }
                }
                return Poll::Ready(Ok(Vec::new()));
            }
            Poll::Ready(None) => self.is_full = true,
            Poll::Pending if wanted => _ = self.waiting_since.get_or_insert_with(Instant::now),
            Poll::Pending => {}
        }
        Poll::Pending
    }

    /// Drops the data that was read ahead, and releases its memory. It is called when the client has stopped reading.
    pub fn discard(&mut self) {
        self.window_bytes = self.step_bytes;
        if self.planned - self.delivered > self.step_bytes || self.ready.values().any(|ready| ready.memory.is_some()) {
            (self.planned, self.was_discarded) = (self.delivered, true);
            self.mark_client_slow();
            self.locations.clear();
            self.queued.clear();
            self.running.clear();
            self.by_drive.clear();
            self.ready.clear();
        }
    }

    /// Moves to a fresh view if that still references the content. Returns whether it did.
    pub fn renew_view(&mut self) -> bool {
        // The view need not be confirmed by the leader. The local rows are at least as recent as the current view, and any view
        // protects the chunks that it references.
        let fresh = ReadSource { view: self.reader.client.read_stale(), ..ReadSource::clone(&self.source) };
        let referenced = fresh.is_referenced().unwrap_or_else(|error| {
            tracing::warn!(%error, "a read cannot move to a fresh view");
            false
        });
        if referenced {
            self.locations.clear();
            self.source = Arc::new(fresh);
        }
        referenced
    }

    fn deliver(&mut self) -> Vec<Bytes> {
        let (start, mut parts) = (self.delivered, Vec::new());
        while let Some(next) = self.ready.first_entry()
            && *next.key() == self.delivered
            && self.delivered + next.get().bytes.len() as u64 <= start + self.step_bytes
        {
            let bytes = next.remove().into_bytes(&self.reader.budget);
            self.delivered += bytes.len() as u64;
            parts.push(bytes);
        }
        assert!(!parts.is_empty(), "no part is longer than a step");
        let now = Instant::now();
        let wanted_at = self.waiting_since.unwrap_or(now);
        if self.delivered_at.replace(now).is_some_and(|previous| wanted_at - previous >= SLOW_STEP_MIN) {
            self.mark_client_slow();
        }
        let (window, step) = (self.window_bytes, self.step_bytes);
        self.window_bytes = match self.waiting_since.take() {
            Some(since) if since.elapsed() >= LONG_WAIT_MIN => {
                self.was_discarded = false;
                self.grown_window()
            }
            Some(_) => window.max(SHORT_WAIT_STEPS * step),
            None if self.is_full && self.is_client_slow() => window.saturating_sub(self.delivered - start).max(step),
            // Shrink by only half of the delivered bytes, so that the drives keep working while the window drains.
            None if self.is_full => window.saturating_sub((self.delivered - start) / 2).max(step),
            None => window,
        };
        self.is_full = false;
        parts
    }

    fn grown_window(&self) -> u64 {
        let affordable = self.reader.budget.suggested_size(WINDOW_SHARES, self.step_bytes, WINDOW_BYTES_MAX);
        // With long requests the client waits less often, so each wait must grow the window by more.
        let steps = if self.prefers_long_requests { 2 * GROWTH_STEPS } else { GROWTH_STEPS };
        (self.window_bytes + steps * self.step_bytes).min(affordable)
    }

    fn mark_client_slow(&mut self) {
        self.slow_until = self.delivered + GROWTH_STEPS * self.step_bytes;
    }

    /// A slow client gets no long requests: it would hold their memory for seconds, or their data would be read and discarded
    /// repeatedly.
    fn is_client_slow(&self) -> bool {
        self.delivered < self.slow_until
    }

    /// Queues the next steps if the window and the budget have room for them. Returns whether it did.
    fn plan(&mut self) -> Result<bool, ObjectError> {
        let ahead = self.planned - self.delivered;
        if self.planned == self.end || ahead >= self.window_bytes || self.queued.len() >= QUEUED_MAX {
            return Ok(false);
        }
        if self.locations.is_empty() {
            let ranges = locate(&self.source.view, &self.source.content, self.planned..self.end)?;
            self.locations = ranges.into_iter().map(|range| Location::new(&self.source, range)).collect();
        }
        let location = Arc::clone(self.locations.front().expect("a range has at least one location"));
        let rest = self.planned..location.range.object_offset + u64::from(location.range.length);
        if !self.plan_columns(&location, rest.clone()) && !self.plan_long_request(&location, rest.clone()) {
            // Let a step span two chunks only if nothing is queued before it. Otherwise the read on the second drive would have
            // to wait behind the earlier reads on the first drive.
            let range = location.next_step(rest.clone(), self.step_bytes, ahead == 0);
            let mut memory = None;
            if range.end - self.delivered > self.step_bytes {
                memory = (range.end - self.delivered <= self.window_bytes)
                    .then(|| self.reserve(&location, &range))
                    .flatten();
                if memory.is_none() {
                    return Ok(false);
                }
            }
            self.planned = range.end;
            self.queued.push_back(location.step(vec![range], memory));
        }
        if self.planned == rest.end {
            self.locations.pop_front();
        }
        self.is_started = true;
        Ok(true)
    }

    /// Queues a single request for as much of `rest` as lies in its first chunk, if that chunk is not in the local page cache and
    /// memory allows. Returns whether it did. The request may end beyond the window.
    fn plan_long_request(&mut self, location: &Arc<Location>, rest: Range<u64>) -> bool {
        let Some((stripe, _)) = location.stripe.as_ref().filter(|_| !self.is_client_slow()) else { return false };
        let next = location.next_step(rest.clone(), self.step_bytes, false);
        let mut runs = stripe.shape.chunk_ranges(location.in_stripe(&next));
        if !runs.next().is_some_and(|run| self.reader.stripes.prefers_long_reads(stripe, run)) {
            return false;
        }
        let range = location.next_step(rest, LONG_REQUEST_BYTES_MAX, false);
        let length = range.end - range.start;
        if !self.is_started {
            // The first bytes are not cached, so the client will have to wait for them. Grow the window now instead of after that
            // wait.
            self.window_bytes = self.grown_window();
        }
        self.prefers_long_requests = true;
        if length <= self.step_bytes || (!self.is_started && length > FIRST_REQUEST_STEPS_MAX * self.step_bytes) {
            return false;
        }
        let Some(memory) = self.reserve(location, &range) else { return false };
        self.planned = range.end;
        self.queued.push_back(Step { is_long: true, ..location.step(vec![range], Some(memory)) });
        true
    }

    /// If the stripe is degraded and memory allows, queues all of `rest` as columns. A column has the same range of each chunk,
    /// so the missing chunk is decoded from bytes that are read anyway. Returns whether it queued them.
    fn plan_columns(&mut self, location: &Arc<Location>, rest: Range<u64>) -> bool {
        // Do not use columns if the read-ahead was just discarded. Columns read all of `rest` ahead, so for a client that keeps
        // stalling they would be read and discarded repeatedly.
        let Some((stripe, _)) = location.stripe.as_ref().filter(|_| !self.was_discarded) else { return false };
        // Compressed data can be decoded only in whole frames, and columns would cut through them.
        if location.range.frames.is_some() {
            return false;
        }
        let range = location.in_stripe(&rest);
        let Some(columns) = self.reader.stripes.degraded_columns(stripe, range.clone()) else { return false };
        let Some(memory) = self.reserve(location, &rest) else { return false };
        let to_object = |at: u64| at - range.start + rest.start;
        for column in columns {
            let ranges = column.into_iter().map(|range| to_object(range.start)..to_object(range.end));
            self.queued.push_back(location.step(ranges.collect(), Some(Arc::clone(&memory))));
        }
        self.planned = rest.end;
        true
    }

    fn reserve(&self, location: &Location, range: &Range<u64>) -> Option<Arc<Reservation>> {
        // Decryption and decompression each briefly need another copy.
        let copies = 1 + u64::from(self.source.cipher.is_some()) + u64::from(location.range.frames.is_some());
        self.reader.budget.try_reserve_optional((range.end - range.start) * copies).map(Arc::new)
    }

    /// Starts the queued steps whose drives are below their limit of concurrent reads. The steps of one drive start in order.
    fn start_queued(&mut self) {
        let (mut at, mut blocked) = (0, BTreeSet::new());
        while let Some(step) = self.queued.get(at).filter(|_| self.running.len() < RUNNING_MAX) {
            let running_on = |drive: &DriveId| self.by_drive.get(drive).map_or(&[][..], Vec::as_slice);
            let reads_max = if step.is_long { LONG_READS_PER_DRIVE_MAX } else { READS_PER_DRIVE_MAX };
            if step.drives.iter().any(|drive| blocked.contains(drive) || running_on(drive).len() >= reads_max) {
                blocked.extend(step.drives.iter().copied());
                at += 1;
                continue;
            }
            let earlier = step.drives.iter().flat_map(running_on).cloned().collect();
            let (step, ended) = (self.queued.remove(at).expect("found above"), CancellationToken::new());
            step.drives.iter().for_each(|drive| self.by_drive.entry(*drive).or_default().push(ended.clone()));
            let reader = self.reader.clone();
            self.running.push(Box::pin(async move {
                let timed_out = |_| Err(ObjectError::Unavailable("the drives do not respond".to_owned()));
                let parts = timeout(STEP_TIMEOUT, step.read(&reader, earlier)).await.unwrap_or_else(timed_out);
                ended.cancel();
                (step, parts)
            }));
        }
    }
}

impl Location {
    fn new(source: &Arc<ReadSource>, range: LocatedRange) -> Arc<Self> {
        let stripe = match &range.place {
            LocatedPlace::Inline(_) | LocatedPlace::Remote => None,
            LocatedPlace::Stripe { id, row, offset } => Some((placement_of(*id, row), *offset)),
        };
        Arc::new(Self { source: Arc::clone(source), range, stripe })
    }

    /// The stripe's bytes that are needed for a range of the object.
    fn in_stripe(&self, range: &Range<u64>) -> Range<u64> {
        let (within, offset) = (self.range.in_place(range), self.stripe.as_ref().map_or(0, |(_, offset)| *offset));
        offset + within.start..offset + within.end
    }

    /// The range of the next step: a prefix of `rest` that has between 1 and `most` bytes.
    fn next_step(&self, rest: Range<u64>, most: u64, spans_chunks: bool) -> Range<u64> {
        if self.range.frames.is_some() {
            // End the step at a frame boundary if possible, or the next step would decode the same frame again.
            let beyond_frame = (u64::from(self.range.in_extent(&rest).start) + most) % u64::from(FRAME_BYTES);
            let is_aligned = rest.end - rest.start > most && beyond_frame < most;
            return rest.start..rest.end.min(rest.start + most - if is_aligned { beyond_frame } else { 0 });
        }
        let at = self.in_stripe(&rest).start;
        let length = self.stripe.as_ref().map_or(most, |(StripePlacement { shape, .. }, _)| {
            let in_chunk = u64::from(shape.chunk_bytes) - at % u64::from(shape.chunk_bytes);
            (shape.step_end(at, most) - at).min(if spans_chunks { most } else { in_chunk })
        });
        rest.start..rest.end.min(rest.start + length)
    }

    fn step(self: &Arc<Self>, ranges: Vec<Range<u64>>, memory: Option<Arc<Reservation>>) -> Step {
        let (mut runs, mut drives) = (Vec::new(), Vec::new());
        if let Some((stripe, _)) = &self.stripe {
            for range in &ranges {
                runs.extend(stripe.shape.chunk_ranges(self.in_stripe(range)));
            }
            drives.extend(runs.iter().map(|run| stripe.positions[usize::from(run.position)].drive));
        }
        Step { location: Arc::clone(self), ranges, runs, drives, memory, is_long: false }
    }
}

impl Step {
    /// `earlier` has a token for each step that is ahead on the same drives. A token is cancelled when its step ends.
    async fn read(&self, reader: &ObjectReader, earlier: Vec<CancellationToken>) -> Result<Parts, ObjectError> {
        let Location { source, range: location, stripe } = &*self.location;
        let turn = (!earlier.is_empty()).then(|| {
            async move {
                for step in earlier {
                    step.cancelled().await;
                }
            }
            .boxed()
        });
        let read = match stripe {
            Some((stripe, _)) => Some(reader.stripes.read_queued(stripe, self.runs.clone(), turn).await),
            None => None,
        };
        let (mut read, mut parts) = (read.map(|read| read.map(Vec::into_iter)), Vec::new());
        for range in &self.ranges {
            let plaintext = match &mut read {
                None => reader.read_part(source, location, range.clone()).await?,
                Some(Ok(runs)) => {
                    // A normal step has one object range, which takes all `runs`. A column has one run for each of its object
                    // ranges.
                    let stored = runs.take(self.runs.len() / self.ranges.len()).flatten().collect();
                    reader.decode(source, location, range, stored).await?
                }
                Some(Err(error)) => {
                    Box::pin(reader.read_elsewhere(source, location, range.clone(), error.clone())).await?
                }
            };
            let mut at = range.start;
            for bytes in plaintext {
                let start = at;
                at += bytes.len() as u64;
                let is_short = bytes.len() < SHARED_PART_BYTES_MIN;
                parts.push((start, if is_short { Bytes::copy_from_slice(&bytes) } else { bytes }));
            }
            assert_eq!(at, range.end, "a read returns exactly the requested bytes");
        }
        Ok(parts)
    }
}
