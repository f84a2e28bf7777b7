//! The read path: locates the extents of a version, reads them, and decrypts and decompresses them.
//!
//! Short reads are buffered. A long read runs in a task that reads ahead of the client (`window`), and delivers the data in
//! **steps** of at most 512 KiB. The minimum memory for a long read is reserved before it begins.
//!
//! A read always holds a view that references its content, so none of its chunks is garbage-collected (invariant 7). But a view
//! also delays the collection of all later garbage, so a long read regularly moves to a fresh view, and can then last any time.
//! If the content has been deleted, the read must keep its old view, and is aborted after a bounded time.
//!
//! Decryption and decompression come last, after all integrity checks. Drives, repair and hedged reads see only stored bytes.
//!
//! A failure after the first byte aborts the connection. A read never returns wrong bytes or a truncated success
//! (invariant 2).

mod backup;
mod extents;
mod window;

use core::future::poll_fn;
use core::ops::Range;
use core::pin::Pin;
use core::task::{Context, Poll};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cairn_core::units::KIB;
use cairn_core::{Buffers, DataKey, DriveId, ExtentId};
use cairn_erasure::{CodingPool, ReadStripeError, StripeReader};
use cairn_metadata::query::{self, LocatedPlace, LocatedRange};
use cairn_metadata::{Client, View};
use cairn_placement::placement_of;
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::manifest::{ManifestRow, ManifestState};
use cairn_state_machine::rows::object::Content;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_state_machine::{Row, RowError, RowSource};
use futures::Stream;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};

pub use self::backup::{PackReadError, PackReader, Packs};
use self::window::Window;
use crate::budget::{MemoryBudget, Reservation};
use crate::compression::{self, InvalidFrame};
use crate::error::ObjectError;
use crate::transfer::{self, spawn_for_request};

/// Reads up to this size are buffered, without a task or a queue.
const BUFFERED_BYTES_MAX: u64 = 64 * KIB;

/// The most bytes that a long read delivers in one step. This much stays in the CPU cache while it is read, verified and sent.
/// With steps of 4 MiB, each stage reloaded the data from memory and took 50% longer.
const STEP_BYTES_MAX: u64 = 512 * KIB;

/// The step size under memory pressure: four blocks of a large stripe.
const STEP_BYTES_MIN: u64 = 256 * KIB;

/// A long read always holds memory for three steps of data: one being read, one queued and one being sent.
const STEPS_HELD: u64 = 3;

/// A step takes at most this fraction (1/n) of the free budget, so that no read takes all of it.
const BUDGET_SHARES: u64 = 16;

const LOCATIONS_MAX: usize = 16;

/// A client that reads nothing for one to two of these intervals loses its read-ahead.
const STALL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a long read moves to a fresh view.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// How long a read may continue after its object was deleted, counted from the last view that still referenced the data.
const DELETED_READ_MAX: Duration = Duration::from_secs(10 * 60);

/// Replaces `DELETED_READ_MAX` while the drives are low on free space.
const DELETED_READ_URGENT_MAX: Duration = Duration::from_secs(15);

/// The data of a version. Its chunks are not garbage-collected while the view is held.
#[derive(Debug, Clone)]
pub struct ReadSource {
    pub view: View,
    pub content: Content,
    /// The data key, or `None` if the data is not encrypted.
    pub cipher: Option<DataKey>,
}

impl ReadSource {
    /// Whether all of the content is still in the view. A referenced manifest keeps its pages, parts and extents; the
    /// bytes of an extent never change, and its id is never reused.
    pub fn is_referenced(&self) -> Result<bool, RowError> {
        let view = &self.view;
        match &self.content {
            Content::Manifest(id) => {
                Ok(ManifestRow::get(view, id)?.is_some_and(|head| matches!(head.state, ManifestState::Referenced(_))))
            }
            Content::Ranges(ranges) => {
                ranges.iter().try_fold(true, |all, range| Ok(all && ExtentRow::get(view, &range.extent)?.is_some()))
            }
        }
    }
}

#[derive(Debug, Clone)]
pub struct ObjectReader {
    pub client: Client,
    pub stripes: StripeReader,
    pub pool: CodingPool,
    pub budget: MemoryBudget,
    pub packs: Arc<Packs>,
}

/// Bytes together with their reservation, which is released once they have been sent.
struct ReservedBytes<R> {
    bytes: Bytes,
    _memory: R,
}

impl<R> AsRef<[u8]> for ReservedBytes<R> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A read failed after its first byte. The connection must be aborted.
#[derive(Debug, thiserror::Error)]
pub enum ReadAborted {
    /// The data is unreadable. The cause has been logged.
    #[error("the rest of the object cannot be read")]
    Unreadable,
    /// The version was deleted or overwritten, and the client did not finish in the time that remained.
    #[error("the object was deleted and not read in time")]
    TooSlow,
    #[error("another account needed the memory of this request")]
    Evicted,
}

impl ObjectReader {
    /// Reads a range that lies within the version. The first step is read before this returns, so that an unreadable
    /// object yields an error response instead of an aborted connection.
    pub async fn read(&self, source: ReadSource, range: Range<u64>) -> Result<ObjectBody, ObjectError> {
        self.start_reading(source, range).await.map_err(|error| match error {
            ObjectError::Unreadable(error) if error.is_data_loss(|drive| self.is_lost(drive)) => {
                ObjectError::Lost(error)
            }
            other => other,
        })
    }

    /// Whether a drive is lost or removed. If its row cannot be read, the result is false, so that the read's error stays
    /// retryable.
    fn is_lost(&self, drive: DriveId) -> bool {
        matches!(DriveRow::get(&self.client.read_stale(), &drive), Ok(Some(row)) if matches!(row.state, DriveState::Lost | DriveState::Removed))
    }

    async fn start_reading(&self, source: ReadSource, range: Range<u64>) -> Result<ObjectBody, ObjectError> {
        let length = range.end - range.start;
        if length == 0 {
            return Ok(ObjectBody::Whole(Bytes::new()));
        }
        let locations = locate(&source.view, &source.content, range.clone())?;
        // Decryption briefly needs a second copy.
        let extra_copies = u64::from(source.cipher.is_some());
        // Compressed data needs extra memory for the frames that are being decoded. Even a very short range may span two frames.
        let is_compressed = locations.iter().any(|location| location.frames.is_some());
        let frame_bytes = if is_compressed { (1 + extra_copies) * STEP_BYTES_MAX } else { 0 };
        if length <= BUFFERED_BYTES_MAX {
            let _memory = self.budget.reserve(length * (1 + extra_copies) + frame_bytes).await?;
            let bytes = self.read_buffered(&source, range, locations).await?;
            return Ok(ObjectBody::Whole(Bytes::from_owner(ReservedBytes { bytes, _memory })));
        }
        let step = self.budget.suggested_size(BUDGET_SHARES, STEP_BYTES_MIN, STEP_BYTES_MAX).min(length);
        let steps = STEPS_HELD.min(length.div_ceil(step)) + extra_copies;
        let memory = self.budget.reserve(step * steps + frame_bytes).await?;
        let (mut window, mut first) = (Window::new(self.clone(), source, range, step, locations), Vec::new());
        while first.is_empty() {
            first = poll_fn(|cx| window.poll(cx, true)).await?;
        }
        let (sender, steps) = mpsc::channel(1);
        // The stream holds the reservation until the client has consumed it or disconnected.
        let stream = ObjectStream { left: length, ready: first.into(), steps: Some(steps), _memory: Some(memory) };
        if !window.is_finished() {
            spawn_for_request(stream_to(sender, window, self.client.clone()));
        }
        Ok(ObjectBody::Streaming(stream))
    }

    /// `first` has the locations of the first pieces of `range`, which the caller has already looked up.
    async fn read_buffered(
        &self,
        source: &ReadSource,
        range: Range<u64>,
        first: Vec<LocatedRange>,
    ) -> Result<Bytes, ObjectError> {
        let mut first = Some(first);
        let length = (range.end - range.start) as usize;
        let mut at = range.start;
        let mut buffer = BytesMut::new();
        while at < range.end {
            for location in first.take().map_or_else(|| locate(&source.view, &source.content, at..range.end), Ok)? {
                let end = at + u64::from(location.length);
                let parts = self.read_part(source, &location, at..end).await?;
                if let [only] = &parts[..]
                    && only.len() == length
                {
                    return Ok(only.clone());
                }
                parts.iter().for_each(|read_part| buffer.extend_from_slice(read_part));
                at = end;
            }
        }
        if buffer.len() != length {
            return Err(inconsistency("the extents do not add up to the requested length").into());
        }
        Ok(buffer.freeze())
    }

    /// Reads a range within one location, and retries if its chunks have moved.
    async fn read_part(
        &self,
        source: &ReadSource,
        location: &LocatedRange,
        range: Range<u64>,
    ) -> Result<Vec<Bytes>, ObjectError> {
        match self.read_stored(&source.view, location, &range).await {
            Err(ObjectError::Unreadable(error)) => Box::pin(self.read_elsewhere(source, location, range, error)).await,
            stored => self.decode(source, location, &range, stored?).await,
        }
    }

    /// Reads a range whose stripe could not be read: from the data's new location if it has moved, or from the backup.
    async fn read_elsewhere(
        &self,
        source: &ReadSource,
        location: &LocatedRange,
        range: Range<u64>,
        error: ReadStripeError,
    ) -> Result<Vec<Bytes>, ObjectError> {
        let moved = if error.may_have_moved() {
            self.reread_moved(source, range.clone(), error).await
        } else {
            Err(error.into())
        };
        let Err(local @ ObjectError::Unreadable(_)) = moved else { return moved };
        let stored = self.read_copy(&source.view, location, &range, Some(local)).await?;
        self.decode(source, location, &range, stored).await
    }

    /// Reads the stored bytes for `range` of the object. `location` must contain that range, and come from `view`.
    async fn read_stored(
        &self,
        view: &View,
        location: &LocatedRange,
        range: &Range<u64>,
    ) -> Result<Vec<Bytes>, ObjectError> {
        let Range { start, end } = location.in_place(range);
        match &location.place {
            LocatedPlace::Inline(bytes) => Ok(vec![bytes.slice(start as usize..end as usize)]),
            LocatedPlace::Stripe { id, row, offset } => {
                Ok(self.stripes.read(&placement_of(*id, row), offset + start..offset + end).await?)
            }
            LocatedPlace::Remote => Box::pin(self.read_copy(view, location, range, None)).await,
        }
    }

    async fn decode(
        &self,
        source: &ReadSource,
        location: &LocatedRange,
        range: &Range<u64>,
        parts: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, ObjectError> {
        decode_stored(&self.pool, source.cipher.as_ref(), location, range, parts).await
    }

    /// Rereads a range from its locations in a fresh view. This returns the same version, because extents can move but
    /// never change.
    async fn reread_moved(
        &self,
        source: &ReadSource,
        range: Range<u64>,
        error: ReadStripeError,
    ) -> Result<Vec<Bytes>, ObjectError> {
        tracing::debug!(%error, "a read failed; looking up its location again");
        let fresh = self.client.read().await?;
        if fresh.index() == source.view.index() {
            return Err(error.into());
        }
        let mut parts = Vec::new();
        let mut at = range.start;
        while at < range.end {
            // `locate` fails if the object has been deleted meanwhile. There is then no other place to try, so return the first
            // error.
            let Ok(locations) = locate(&fresh, &source.content, at..range.end) else { return Err(error.into()) };
            for location in locations {
                let end = at + u64::from(location.length);
                let stored = self.read_stored(&fresh, &location, &(at..end)).await?;
                parts.extend(self.decode(source, &location, &(at..end), stored).await?);
                at = end;
            }
        }
        Ok(parts)
    }
}

/// Decrypts and decompresses the stored bytes in `parts`, and returns the object's bytes in `range`.
pub async fn decode_stored(
    pool: &CodingPool,
    cipher: Option<&DataKey>,
    location: &LocatedRange,
    range: &Range<u64>,
    mut parts: Vec<Bytes>,
) -> Result<Vec<Bytes>, ObjectError> {
    if let Some(cipher) = cipher.cloned() {
        parts = vec![decrypt(pool, cipher, location.extent, location.stored(range).start.into(), parts).await];
    }
    let Some(frames) = location.frames.clone() else { return Ok(parts) };
    let logical = location.in_extent(range);
    let work_bytes = frames.overlapping(logical.clone()).map(|(frame, _)| frame.len()).sum();
    let decompress = move || compression::decode_range(&frames, logical, &Buffers::shared().join(parts));
    let decoded = pool.run(work_bytes, decompress).await;
    let corrupt =
        |error: InvalidFrame| RowError::Corrupt { key: location.extent.to_string(), reason: error.to_string() };
    Ok(vec![decoded.map_err(corrupt)?])
}

/// Decrypts bytes that start at offset `begin` of an extent.
async fn decrypt(pool: &CodingPool, cipher: DataKey, extent: ExtentId, begin: u64, parts: Vec<Bytes>) -> Bytes {
    let length: usize = parts.iter().map(Bytes::len).sum();
    let decrypt = move || {
        let mut plaintext = Buffers::shared().take(length);
        let mut at = 0;
        for read_part in parts {
            cipher.apply(
                extent,
                begin + at as u64,
                &read_part,
                &mut plaintext.as_full_slice()[at..at + read_part.len()],
            );
            at += read_part.len();
        }
        plaintext.into_bytes()
    };
    pool.run(length, decrypt).await
}

/// Returns one or more contiguous locations, beginning at the start of the range.
pub fn locate<S: RowSource + ?Sized>(
    rows: &S,
    content: &Content,
    range: Range<u64>,
) -> Result<Vec<LocatedRange>, RowError> {
    let locations = query::locate(rows, content, range.clone(), LOCATIONS_MAX)?;
    let mut at = range.start;
    for location in &locations {
        if location.object_offset != at || location.length == 0 {
            return Err(inconsistency("the extents of an object are not contiguous"));
        }
        at += u64::from(location.length);
    }
    if locations.is_empty() || at > range.end {
        return Err(inconsistency("the extents do not cover the object"));
    }
    Ok(locations)
}

fn inconsistency(detail: &str) -> RowError {
    RowError::Corrupt { key: String::new(), reason: detail.to_owned() }
}

type StepSender = mpsc::Sender<Result<Vec<Bytes>, ReadAborted>>;

/// Reads ahead of the client until the end of the range, or until the stream is dropped.
async fn stream_to(steps: StepSender, mut window: Window, client: Client) {
    let mut ticks = tokio::time::interval_at(Instant::now() + STALL_INTERVAL, STALL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut renewed, mut permit, mut is_stalled) = (Instant::now(), None, false);
    let error = loop {
        let wanted = permit.is_some();
        tokio::select! {
            biased;
            // The client is gone. Stop even in the middle of a step, because dropping the stream has released this read's memory.
            () = steps.closed() => return,
            reserved = steps.reserve(), if !wanted => (permit, is_stalled) = (reserved.ok(), false),
            _ = ticks.tick() => {
                if std::mem::replace(&mut is_stalled, !wanted) {
                    window.discard();
                }
                if renewed.elapsed() >= RENEWAL_INTERVAL && window.renew_view() {
                    renewed = Instant::now();
                }
                let bound = if client.is_reclaim_urgent() { DELETED_READ_URGENT_MAX } else { DELETED_READ_MAX };
                if renewed.elapsed() >= bound {
                    tracing::info!(?bound, "aborted the download of a deleted object, so that its space can be freed");
                    break ReadAborted::TooSlow;
                }
            }
            read = poll_fn(|cx| window.poll(cx, wanted)) => match read {
                Ok(parts) if parts.is_empty() => {}
                Ok(parts) => {
                    permit.take().expect("bytes are returned only if they are wanted").send(Ok(parts));
                    if window.is_finished() {
                        return;
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "aborted a download because object data is unreadable");
                    break ReadAborted::Unreadable;
                }
            }
        }
    };
    // Release the views and the memory before sending the error, which may wait for the client. The send fails if the client has
    // disconnected.
    drop((window, permit));
    steps.send(Err(error)).await.unwrap_or_default();
}

#[derive(Debug)]
pub enum ObjectBody {
    /// A short range, which is already in memory.
    Whole(Bytes),
    /// A long range, which a task reads ahead of the consumer.
    Streaming(ObjectStream),
}

impl Stream for ObjectBody {
    type Item = Result<Bytes, ReadAborted>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.get_mut() {
            Self::Whole(bytes) => Poll::Ready((!bytes.is_empty()).then(|| Ok(std::mem::take(bytes)))),
            Self::Streaming(stream) => Pin::new(stream).poll_next(cx),
        }
    }
}

/// The consumer's end of a long read.
#[derive(Debug)]
pub struct ObjectStream {
    left: u64,
    ready: VecDeque<Bytes>,
    steps: Option<mpsc::Receiver<Result<Vec<Bytes>, ReadAborted>>>,
    _memory: Option<Reservation>,
}

impl Stream for ObjectStream {
    type Item = Result<Bytes, ReadAborted>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(part) = self.ready.pop_front() {
                self.left -= part.len() as u64;
                return Poll::Ready(Some(Ok(part)));
            }
            if self.left == 0 {
                return Poll::Ready(None);
            }
            let Some(steps) = &mut self.steps else { return Poll::Ready(None) };
            // Check whether the request was cancelled to reclaim its memory. That closes the connection of a download, but a
            // server-side copy notices it only here.
            let step = match transfer::current().is_some_and(|transfer| transfer.is_cancelled()) {
                true => Poll::Ready(Some(Err(ReadAborted::Evicted))),
                false => steps.poll_recv(cx),
            };
            match step {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(Ok(parts))) => self.ready = parts.into(),
                Poll::Ready(ended) => {
                    // A premature end must be an error, so that it cannot be mistaken for a shorter object.
                    self.steps = None;
                    let error = ended.and_then(Result::err).unwrap_or(ReadAborted::Unreadable);
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;

    #[tokio::test]
    async fn premature_end_is_an_error() {
        let (sender, steps) = mpsc::channel(1);
        let ready = VecDeque::from([Bytes::from_static(b"abc")]);
        let mut stream = ObjectStream { left: 6, ready, steps: Some(steps), _memory: None };
        assert_eq!(stream.next().await.unwrap().unwrap(), "abc");
        drop(sender);
        assert!(matches!(stream.next().await, Some(Err(ReadAborted::Unreadable))));
        assert!(stream.next().await.is_none());
    }

    #[tokio::test]
    async fn stream_of_a_cancelled_request_fails() {
        let (sender, steps) = mpsc::channel(1);
        let mut stream = ObjectStream { left: 1, ready: VecDeque::new(), steps: Some(steps), _memory: None };
        sender.send(Ok(vec![Bytes::from_static(b"a")])).await.unwrap();
        let transfer = std::sync::Arc::new(transfer::Transfer::default());
        transfer.cancel();
        assert!(matches!(transfer::scope(transfer).run(stream.next()).await, Some(Err(ReadAborted::Evicted))));
    }

    #[tokio::test]
    async fn complete_stream_ends_cleanly() {
        let (sender, steps) = mpsc::channel(1);
        let mut stream = ObjectStream { left: 3, ready: VecDeque::new(), steps: Some(steps), _memory: None };
        sender.send(Ok(vec![Bytes::from_static(b"ab"), Bytes::from_static(b"c")])).await.unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap(), "ab");
        assert_eq!(stream.next().await.unwrap().unwrap(), "c");
        assert!(stream.next().await.is_none());
    }
}
