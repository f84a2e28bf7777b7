//! The bytes of a version, from the places that its rows name.
//!
//! Short reads are answered whole. Long ones are a task that reads ahead of the client by one step and no more, in steps
//! whose memory is reserved before the first one. Places are looked up page by page. Where a drive is away, what is read for
//! the sake of a lost chunk is kept until its own turn comes, if there is memory to spare.
//!
//! A read always holds a view that references its content, so none of its chunks is collected (invariant 7). A view also holds back
//! the collection of all later garbage, so a long read regularly moves to a fresh one. If its content has been deleted, it keeps the
//! old view, and is ended if drives are short of room.
//!
//! What is encrypted is decrypted last, behind every check: drives, repair and hedged reads know nothing of it.
//!
//! Whatever fails behind the first byte breaks the connection: never a wrong byte, never a short success (invariant 2).

use core::ops::Range;
use core::pin::Pin;
use core::task::{Context, Poll};
use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cairn_core::units::KIB;
use cairn_core::{Buffers, DataKey, ExtentId, StripeId};
use cairn_erasure::{Ahead, ChunkPlace, CodingPool, ReadStripeError, StripePlaces, StripeReader};
use cairn_metadata::authorship::carried;
use cairn_metadata::query::{self, LocatedPlace, LocatedRange};
use cairn_metadata::{Client, View};
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::manifest::{ManifestRow, ManifestState};
use cairn_state_machine::rows::object::Content;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Row, RowError, RowSource};
use futures::Stream;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};

use crate::budget::{MemoryBudget, Reservation};
use crate::error::ObjectError;

/// Reads of at most this many bytes are answered whole: no task, no queue.
const WHOLE_BYTES_MAX: u64 = 64 * KIB;

/// The longest step of a long read: read, checked and sent, it stays in the caches nearest to a core. With 4 MiB each of the three
/// fetched it from memory again, and took half as much time more.
const STEP_BYTES_MAX: u64 = 512 * KIB;

/// The shortest step that a full budget still gives: as much as one block of a large stripe, four times.
const STEP_BYTES_MIN: u64 = 256 * KIB;

/// What a long read holds: a step that is being read, one that waits, one that is being sent.
const STEPS_HELD: u64 = 3;

/// Into how many parts what is free is divided, so that no read takes all of it.
const BUDGET_SHARES: u64 = 16;

/// How many places are looked up at a time.
const PLACES_MAX: usize = 16;

/// How long a client may take over one object.
const READ_TIME_MAX: Duration = Duration::from_secs(60 * 60);

/// How often a long read moves to a fresh view.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// How many renewals a read of deleted content may miss while drives are short of room. The next one ends it.
const MISSED_RENEWALS_MAX: u32 = 2;

/// The bytes of a version, and the rows that say where they are: what those name is kept for as long as they are held.
#[derive(Debug, Clone)]
pub struct ReadSource {
    /// The rows.
    pub view: View,
    /// Where they begin to say it.
    pub content: Content,
    /// What the bytes are encrypted with; none where they lie as they were sent.
    pub cipher: Option<DataKey>,
}

/// Reads objects. Cheap to share.
#[derive(Debug, Clone)]
pub struct ObjectReader {
    /// Where rows are looked up again.
    pub client: Client,
    /// Reads stripes.
    pub stripes: StripeReader,
    /// Where they are decrypted.
    pub pool: CodingPool,
    /// The memory of long reads.
    pub budget: MemoryBudget,
}

/// Bytes with the memory that was reserved for them; it goes back when the last of them was sent.
struct HeldBytes {
    bytes: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for HeldBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A read that has failed behind its first byte. It breaks the connection.
#[derive(Debug, thiserror::Error)]
pub enum ReadAborted {
    /// The bytes could not be read; what happened is in the log.
    #[error("the rest of the object cannot be read")]
    Unreadable,
    /// The client took too long: an hour, or some seconds if the object was deleted and its space is needed.
    #[error("the object was not read in time")]
    TooSlow,
}

impl ObjectReader {
    /// The bytes of a range of a version, which lies inside it. The first of them are read before this returns, so that
    /// what cannot be read at all is an error and not a broken connection.
    pub async fn read(&self, of: ReadSource, range: Range<u64>) -> Result<ObjectBody, ObjectError> {
        let length = range.end - range.start;
        if length == 0 {
            return Ok(ObjectBody::Whole(Bytes::new()));
        }
        // What is decrypted is there twice for a moment.
        let twice = u64::from(of.cipher.is_some());
        if length <= WHOLE_BYTES_MAX {
            let _memory = self.budget.reserve(length * (1 + twice)).await?;
            let bytes = self.whole(&of, range).await?;
            return Ok(ObjectBody::Whole(Bytes::from_owner(HeldBytes { bytes, _memory })));
        }
        let step = self.budget.share(BUDGET_SHARES, STEP_BYTES_MIN, STEP_BYTES_MAX).min(length);
        let memory = self.budget.reserve(step * (STEPS_HELD.min(length.div_ceil(step)) + twice)).await?;
        let (at, end, places) = (range.start, range.end, VecDeque::new());
        let mut reading = Reading { reader: self.clone(), of, at, end, step, places, ahead: None };
        let first = reading.next().await?;
        let (sender, steps) = mpsc::channel(1);
        // The stream holds the memory until the client has taken the last byte, or has gone.
        let stream = ObjectStream { left: length, ready: first.into(), steps: Some(steps), _memory: Some(memory) };
        if reading.at < reading.end {
            // What it holds besides counts for whoever reads.
            tokio::spawn(carried(reading.run(sender)));
        }
        Ok(ObjectBody::Streaming(stream))
    }

    /// A short range in one piece.
    async fn whole(&self, of: &ReadSource, range: Range<u64>) -> Result<Bytes, ObjectError> {
        let length = (range.end - range.start) as usize;
        let mut at = range.start;
        let mut gathered = BytesMut::new();
        while at < range.end {
            for place in locate(&of.view, &of.content, at..range.end)? {
                let end = at + u64::from(place.length);
                let parts = self.part(of, &place, at..end).await?;
                if let [whole] = &parts[..]
                    && whole.len() == length
                {
                    return Ok(whole.clone());
                }
                parts.iter().for_each(|part| gathered.extend_from_slice(part));
                at = end;
            }
        }
        if gathered.len() != length {
            return Err(contradiction("places name another number of bytes").into());
        }
        Ok(gathered.freeze())
    }

    /// A range of the object that lies in one place.
    async fn part(&self, of: &ReadSource, place: &LocatedRange, range: Range<u64>) -> Result<Vec<Bytes>, ObjectError> {
        match self.part_of(of.cipher.as_ref(), place, &range).await {
            Err(error) if error.may_have_moved() => Box::pin(self.part_moved(of, range, error)).await,
            read => Ok(read?),
        }
    }

    async fn part_of(
        &self,
        cipher: Option<&DataKey>,
        place: &LocatedRange,
        range: &Range<u64>,
    ) -> Result<Vec<Bytes>, ReadStripeError> {
        assert!(range.start >= place.object_offset, "a range of the object inside the place");
        let within = range.start - place.object_offset;
        let length = range.end - range.start;
        assert!(within + length <= u64::from(place.length), "a range of the object inside the place");
        let parts = match &place.place {
            LocatedPlace::Here(bytes) => vec![bytes.slice(within as usize..(within + length) as usize)],
            LocatedPlace::Stripe { id, row, offset } => {
                self.stripes.read(&stripe_places(*id, row), offset + within..offset + within + length).await?
            }
        };
        Ok(self.plain(cipher, place, within, parts).await)
    }

    /// Bytes of a place, which begin at `within` there, as they were before they were encrypted, if they were.
    async fn plain(
        &self,
        cipher: Option<&DataKey>,
        place: &LocatedRange,
        within: u64,
        parts: Vec<Bytes>,
    ) -> Vec<Bytes> {
        match cipher {
            None => parts,
            Some(cipher) => {
                let begin = u64::from(place.extent_offset) + within;
                vec![self.decrypted(cipher.clone(), place.extent, begin, parts).await]
            }
        }
    }

    /// Bytes of an extent, the first of which is the one at `begin`, as they were before they were encrypted.
    async fn decrypted(&self, cipher: DataKey, extent: ExtentId, begin: u64, parts: Vec<Bytes>) -> Bytes {
        let length: usize = parts.iter().map(Bytes::len).sum();
        let decrypt = move || {
            let mut plain = Buffers::shared().take(length);
            let mut at = 0;
            for part in parts {
                cipher.apply(extent, begin + at as u64, &part, &mut plain.room()[at..at + part.len()]);
                at += part.len();
            }
            plain.into_bytes()
        };
        self.pool.run(length, decrypt).await
    }

    /// The next bytes of what is left of a place that is read in order: at least one, and at most a step.
    async fn step_of(
        &self,
        cipher: Option<&DataKey>,
        place: &LocatedRange,
        left: Range<u64>,
        step: u64,
        held: &mut Option<HeldAhead>,
    ) -> Result<Vec<Bytes>, ReadStripeError> {
        let LocatedPlace::Stripe { id, row, offset } = &place.place else {
            return self.part_of(cipher, place, &(left.start..left.end.min(left.start + step))).await;
        };
        let stripe = stripe_places(*id, row);
        let within = left.start - place.object_offset;
        let first = offset + within;
        let range = first..first + (left.end - left.start);
        if held.is_none()
            && let Some(bytes) = self.stripes.ahead_bytes(&stripe, range.clone())
        {
            *held = self.budget.spare(bytes).map(|memory| HeldAhead { ahead: Ahead::default(), _memory: memory });
        }
        let parts = self.stripes.read_on(&stripe, range, step, held.as_mut().map(|held| &mut held.ahead)).await?;
        Ok(self.plain(cipher, place, within, parts).await)
    }

    /// The same range from where it is now. The version is still the one that the old view shows: extents never change,
    /// only their places do.
    async fn part_moved(
        &self,
        of: &ReadSource,
        range: Range<u64>,
        error: ReadStripeError,
    ) -> Result<Vec<Bytes>, ObjectError> {
        tracing::debug!(%error, "a place is looked up again");
        let now = self.client.read().await?;
        if now.index() == of.view.index() {
            return Err(error.into());
        }
        let mut parts = Vec::new();
        let mut at = range.start;
        while at < range.end {
            // Who deleted the object meanwhile deleted its places from the newer rows; the old ones were tried.
            let Ok(places) = locate(&now, &of.content, at..range.end) else { return Err(error.into()) };
            for place in places {
                let end = at + u64::from(place.length);
                parts.extend(self.part_of(of.cipher.as_ref(), &place, &(at..end)).await?);
                at = end;
            }
        }
        Ok(parts)
    }
}

fn stripe_places(id: StripeId, row: &StripeRow) -> StripePlaces {
    let positions = row.positions.iter().map(|placed| ChunkPlace { drive: placed.drive, write: placed.write });
    StripePlaces { id, shape: row.shape, positions: positions.collect() }
}

/// The places of a range, in order and without a gap, the first of them beginning where the range does. At least one.
pub(crate) fn locate<S: RowSource + ?Sized>(
    rows: &S,
    content: &Content,
    range: Range<u64>,
) -> Result<Vec<LocatedRange>, RowError> {
    let places = query::locate(rows, content, range.clone(), PLACES_MAX)?;
    let mut at = range.start;
    for place in &places {
        if place.object_offset != at || place.length == 0 {
            return Err(contradiction("places do not follow one another"));
        }
        at += u64::from(place.length);
    }
    if places.is_empty() || at > range.end {
        return Err(contradiction("places do not cover the object"));
    }
    Ok(places)
}

/// Whether all of the content is still there. A referenced manifest keeps its pages, parts and extents; the bytes of an extent never
/// change, and its id is never reused.
fn is_referenced(view: &View, content: &Content) -> Result<bool, RowError> {
    match content {
        Content::Manifest(id) => {
            Ok(ManifestRow::get(view, id)?.is_some_and(|head| matches!(head.state, ManifestState::Referenced(_))))
        }
        Content::Ranges(ranges) => {
            ranges.iter().try_fold(true, |all, range| Ok(all && ExtentRow::get(view, &range.extent)?.is_some()))
        }
    }
}

fn contradiction(what: &str) -> RowError {
    RowError::Damaged { key: String::new(), what: what.to_owned() }
}

/// What was read of a place before its turn, with the memory that was reserved for it.
struct HeldAhead {
    ahead: Ahead,
    _memory: Reservation,
}

/// A long read: where it stands.
struct Reading {
    reader: ObjectReader,
    of: ReadSource,
    at: u64,
    end: u64,
    step: u64,
    places: VecDeque<LocatedRange>,
    /// Of the first of these places.
    ahead: Option<HeldAhead>,
}

impl Reading {
    /// The next step, which ends where a place ends.
    async fn next(&mut self) -> Result<Vec<Bytes>, ObjectError> {
        if self.places.is_empty() {
            self.places = locate(&self.of.view, &self.of.content, self.at..self.end)?.into();
        }
        let place = self.places.front().expect("a range has at least one place");
        let left = self.at..place.object_offset + u64::from(place.length);
        let cipher = self.of.cipher.as_ref();
        let parts = match self.reader.step_of(cipher, place, left.clone(), self.step, &mut self.ahead).await {
            Err(error) if error.may_have_moved() => {
                let step = left.start..left.end.min(left.start + self.step);
                Box::pin(self.reader.part_moved(&self.of, step, error)).await?
            }
            read => read?,
        };
        let read = parts.iter().map(|part| part.len() as u64).sum::<u64>();
        assert!((1..=self.step).contains(&read), "a step has at least one byte and no more than were reserved");
        self.at += read;
        assert!(self.at <= left.end, "a step stays inside its place");
        if self.at == left.end {
            self.places.pop_front();
            self.ahead = None;
        }
        Ok(parts)
    }

    /// Moves to a fresh view if that still references the content. Returns whether it did.
    fn renew_view(&mut self) -> bool {
        // A local view is enough: it is never older than the current one, and it protects its chunks like any other.
        let fresh = self.reader.client.read_stale();
        let referenced = is_referenced(&fresh, &self.of.content).unwrap_or_else(|error| {
            tracing::warn!(%error, "a read cannot move to a fresh view");
            false
        });
        if referenced && fresh.index() > self.of.view.index() {
            // Chunks may have moved, and the fresh view does not protect their old places.
            self.places.clear();
            self.ahead = None;
            self.of.view = fresh;
        }
        referenced
    }

    /// Sends all steps but the last, which it returns so that the view is released before the client is waited for. Returns `None`
    /// if the read ends early.
    async fn send_steps(
        mut self,
        steps: &mpsc::Sender<Result<Vec<Bytes>, ReadAborted>>,
    ) -> Option<Result<Vec<Bytes>, ReadAborted>> {
        let mut renewals = tokio::time::interval_at(Instant::now() + RENEWAL_INTERVAL, RENEWAL_INTERVAL);
        renewals.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut missed = 0;
        loop {
            let step = self.next().await.map_err(|fault| {
                tracing::warn!(%fault, at = self.at, "a read broke off");
                ReadAborted::Unreadable
            });
            if step.is_err() || self.at == self.end {
                return Some(step);
            }
            let permit = loop {
                tokio::select! {
                    biased;
                    _ = renewals.tick() => {}
                    permit = steps.reserve() => break permit.ok()?,
                }
                missed += u32::from(!self.renew_view() && self.reader.client.is_short_of_room());
                if missed > MISSED_RENEWALS_MAX {
                    tracing::info!("ended the download of a deleted object because drives are short of room");
                    return None;
                }
            };
            permit.send(step);
        }
    }

    /// Reads ahead of the client until the end, or until nobody listens any more.
    async fn run(self, steps: mpsc::Sender<Result<Vec<Bytes>, ReadAborted>>) {
        let reading = async {
            if let Some(last) = self.send_steps(&steps).await {
                // The client may have gone.
                steps.send(last).await.unwrap_or_default();
            }
        };
        tokio::select! {
            biased;
            // Also in the middle of a step: its memory has gone back with the stream, and the view holds back collecting.
            () = steps.closed() => {}
            () = reading => {}
            // The queue is full, or the client would not have been too slow. The end of the queue says the same.
            () = tokio::time::sleep(READ_TIME_MAX) => tracing::debug!("a client was too slow"),
        }
    }
}

/// The bytes that a read returns.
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
    /// Held, not used: given back when the stream is dropped.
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
            match steps.poll_recv(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(Ok(parts))) => self.ready = parts.into(),
                Poll::Ready(broken) => {
                    // An end before the last byte is no end: it must not look like a short object.
                    self.steps = None;
                    let error = broken.and_then(Result::err).unwrap_or(ReadAborted::TooSlow);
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
    async fn an_early_end_is_an_error_and_not_a_short_object() {
        let (sender, steps) = mpsc::channel(1);
        let ready = VecDeque::from([Bytes::from_static(b"abc")]);
        let mut stream = ObjectStream { left: 6, ready, steps: Some(steps), _memory: None };
        assert_eq!(stream.next().await.unwrap().unwrap(), "abc");
        drop(sender);
        assert!(matches!(stream.next().await, Some(Err(ReadAborted::TooSlow))));
        assert!(stream.next().await.is_none());
    }

    #[tokio::test]
    async fn a_whole_object_ends() {
        let (sender, steps) = mpsc::channel(1);
        let mut stream = ObjectStream { left: 3, ready: VecDeque::new(), steps: Some(steps), _memory: None };
        sender.send(Ok(vec![Bytes::from_static(b"ab"), Bytes::from_static(b"c")])).await.unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap(), "ab");
        assert_eq!(stream.next().await.unwrap().unwrap(), "c");
        assert!(stream.next().await.is_none());
    }
}
