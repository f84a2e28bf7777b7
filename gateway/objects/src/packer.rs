//! Packs small objects into shared stripes, with group commit.
//!
//! ```text
//! put --+                                  +--> result
//! put --+--> bounded queue --> one flush --+--> result      the next batch forms while flushes are in flight
//! put --+                                  +--> result
//!
//! put, with no flush in flight and no batch expected --> flushed directly, in the caller's task
//! ```
//!
//! A flush computes the ETags of its batch with multi-buffer MD5 and drops the objects that fail verification. It
//! encodes the rest as one stripe, waits until that is durable, and commits all objects in one proposal. A batch that
//! is too small for a stripe is stored inline in the metadata until a rewrite packs it, so a single small PUT costs
//! only the log's syncs and leaves no tiny stripe.
//!
//! A single client is never delayed. While another flush is in flight, the packer yields to runnable tasks for as long
//! as that grows the batch. After a large batch it [lingers](linger) briefly for the same clients' next writes.

mod linger;

use core::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use cairn_core::ExtentId;
use cairn_core::units::{KIB, MIB, STRIPE_EXTENTS_MAX};
use cairn_metadata::authorship;
use cairn_placement::{Packing, PendingExtent, Stripes};
use cairn_state_machine::operation::{NewContent, NewExtent, NewPlace};
use cairn_state_machine::rows::here::HereLedgerRow;
use cairn_state_machine::rows::object::ChecksumKind;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Outcome, Refusal, Row};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use self::linger::AdaptiveLinger;
use crate::budget::Reservation;
use crate::checksum::Digests;
use crate::destination::{Destination, EntryBuilder, NewEntry};
use crate::error::ObjectError;
use crate::run_to_completion::RunToCompletion;
use crate::upload::FinishedUpload;
use crate::write::Stored;

/// Objects of at most this many bytes are packed. Larger ones fill a stripe well enough by themselves.
pub const PACKED_BYTES_MAX: u64 = MIB;

/// Concurrent flushes: one that syncs its chunks, and one that commits.
const FLUSHES_MAX: usize = 2;

/// The queue holds two stripes' worth of objects. Their memory is already reserved, so this only bounds its length;
/// further callers wait to enter it.
const QUEUE_MAX: usize = 2 * STRIPE_EXTENTS_MAX;

/// A batch of at most this many bytes is stored inline.
const HERE_FLUSH_BYTES_MAX: usize = 64 * KIB as usize;

/// Above this total of inline bytes, every batch is written to a stripe, so that sustained writes cannot bloat the
/// metadata.
const HERE_BYTES_MAX: u64 = 64 * MIB;

/// How often the packer yields to grow a batch. Each yield lets every runnable task run once.
const TURNS_MAX: usize = 8;

/// The maximum data in a batch, which limits the encoding delay to about ten milliseconds.
const FLUSH_BYTES_MAX: usize = 8 * MIB as usize;

/// The maximum size of a batch's operations, well below the limit for a proposal.
const FLUSH_WEIGHT_MAX: usize = 768 * 1024;

/// The fixed size of an operation in the log, excluding the key and client-supplied metadata.
const OPERATION_WEIGHT: usize = 320;

/// A small object or part that is waiting to be packed.
pub struct SmallObject {
    pub to: Destination,
    pub purpose: EntryBuilder,
    /// Between 1 and [`PACKED_BYTES_MAX`] bytes.
    pub data: Bytes,
    pub checksum: (ChecksumKind, Vec<u8>),
    /// The digests that the client declared.
    pub promised: FinishedUpload,
    /// The reservation for the data and its parity.
    pub memory: Arc<Reservation>,
}

impl core::fmt::Debug for SmallObject {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("SmallObject").field("to", &self.to).finish_non_exhaustive()
    }
}

/// An object whose digests have been verified.
#[derive(Debug)]
struct SoundObject {
    to: Destination,
    purpose: NewEntry,
    data: Bytes,
    memory: Arc<Reservation>,
}

#[derive(Debug)]
struct Arrival {
    object: SmallObject,
    author: Option<Arc<str>>,
    reply: oneshot::Sender<Result<Stored, ObjectError>>,
}

impl Arrival {
    fn weight(&self) -> usize {
        OPERATION_WEIGHT + self.object.to.weight + self.object.to.guard.weight() + 2 * self.object.to.key.as_str().len()
    }
}

/// A handle to the packer task, which exits when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Packer {
    queue: mpsc::Sender<Arrival>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    under_way: Arc<Semaphore>,
    expected: Mutex<AdaptiveLinger>,
    stripes: Arc<Stripes>,
}

impl Shared {
    fn expected(&self) -> MutexGuard<'_, AdaptiveLinger> {
        self.expected.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether another flush is in flight. The caller must hold a flush permit.
    fn is_crowded(&self) -> bool {
        self.under_way.available_permits() < FLUSHES_MAX - 1
    }
}

/// Counts a writer as waiting until it is dropped.
struct Waiting<'a>(&'a Shared);

impl<'a> Waiting<'a> {
    fn begin(shared: &'a Shared) -> Self {
        shared.expected().writer_arrived();
        Self(shared)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.expected().writer_left();
    }
}

impl Packer {
    /// Spawns the packer task.
    pub fn start(stripes: Arc<Stripes>) -> Self {
        let (queue, arrivals) = mpsc::channel(QUEUE_MAX);
        let under_way = Arc::new(Semaphore::new(FLUSHES_MAX));
        let shared = Arc::new(Shared { under_way, expected: Mutex::default(), stripes });
        tokio::spawn(pack(arrivals, Arc::clone(&shared)));
        Self { queue, shared }
    }

    /// Stores a small object, batched with concurrent ones, and returns the outcome of its own operation. Dropping the
    /// future does not cancel the write.
    pub async fn put(&self, object: SmallObject) -> Result<Stored, ObjectError> {
        assert!((1..=PACKED_BYTES_MAX).contains(&(object.data.len() as u64)), "only small objects are packed");
        let author = authorship::author();
        let _waiting = Waiting::begin(&self.shared);
        if let Some(slot) = self.slot_alone() {
            let stripes = Arc::clone(&self.shared.stripes);
            let flushing = RunToCompletion::new(async move {
                let flushed = flush(&stripes, vec![(object, author)]).await;
                drop(slot);
                flushed
            });
            return flushing.await.into_iter().next().expect("each object has a result");
        }
        let (reply, answer) = oneshot::channel();
        if self.queue.send(Arrival { object, author, reply }).await.is_err() {
            return Err(ObjectError::Unavailable("the packer has stopped".into()));
        }
        answer.await.map_err(|_| ObjectError::Unknown("the flush task failed".into()))?
    }

    /// Returns a permit for a direct flush if no flush is in flight and no batch is expected.
    fn slot_alone(&self) -> Option<OwnedSemaphorePermit> {
        if self.shared.expected().expects_more(Instant::now()) {
            return None;
        }
        Arc::clone(&self.shared.under_way).try_acquire_owned().ok().filter(|_| !self.shared.is_crowded())
    }
}

async fn pack(mut arrivals: mpsc::Receiver<Arrival>, shared: Arc<Shared>) {
    let mut left_over = None;
    loop {
        let first = match left_over.take() {
            Some(arrival) => arrival,
            None => match arrivals.recv().await {
                Some(arrival) => arrival,
                None => return,
            },
        };
        let slot = Arc::clone(&shared.under_way).acquire_owned().await.expect("the semaphore is never closed");
        let mut flush = Gathered::default();
        flush.add(first);
        left_over = flush.gather(&mut arrivals, &shared).await.break_value();
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            flush.carry_out(&shared).await;
            drop(slot);
        });
    }
}

/// The objects of one flush.
#[derive(Debug, Default)]
struct Gathered {
    arrivals: Vec<Arrival>,
    bytes: usize,
    weight: usize,
}

impl Gathered {
    fn has_room_for(&self, arrival: &Arrival) -> bool {
        // A stripe has one profile, so a batch does too.
        self.arrivals.first().is_none_or(|first| first.object.to.profile == arrival.object.to.profile)
            && self.arrivals.len() < STRIPE_EXTENTS_MAX
            && self.bytes + arrival.object.data.len() <= FLUSH_BYTES_MAX
            && self.weight + arrival.weight() <= FLUSH_WEIGHT_MAX
    }

    fn add(&mut self, arrival: Arrival) {
        self.bytes += arrival.object.data.len();
        self.weight += arrival.weight();
        self.arrivals.push(arrival);
    }

    /// Adds an object, or returns it if the batch is full.
    fn offer(&mut self, arrival: Arrival) -> ControlFlow<Arrival> {
        if !self.has_room_for(&arrival) {
            return ControlFlow::Break(arrival);
        }
        self.add(arrival);
        ControlFlow::Continue(())
    }

    /// Fills the batch by lingering, draining the queue and yielding. Returns the first object that does not fit.
    async fn gather(&mut self, arrivals: &mut mpsc::Receiver<Arrival>, shared: &Shared) -> ControlFlow<Arrival> {
        self.gather_expected(arrivals, shared).await?;
        let turns = if shared.is_crowded() { TURNS_MAX } else { 0 };
        for _ in 0..turns {
            let before = self.arrivals.len();
            tokio::task::yield_now().await;
            self.gather_waiting(arrivals)?;
            if self.arrivals.len() == before && before > 1 {
                break;
            }
        }
        ControlFlow::Continue(())
    }

    fn gather_waiting(&mut self, arrivals: &mut mpsc::Receiver<Arrival>) -> ControlFlow<Arrival> {
        std::iter::from_fn(|| arrivals.try_recv().ok()).try_for_each(|arrival| self.offer(arrival))
    }

    async fn gather_expected(
        &mut self,
        arrivals: &mut mpsc::Receiver<Arrival>,
        shared: &Shared,
    ) -> ControlFlow<Arrival> {
        let crowd = shared.expected().take(Instant::now());
        self.gather_waiting(arrivals)?;
        let Some(crowd) = crowd.filter(|crowd| !crowd.is_complete(self.arrivals.len(), self.bytes)) else {
            return ControlFlow::Continue(());
        };
        while !crowd.is_complete(self.arrivals.len(), self.bytes)
            && let Ok(Some(arrival)) = timeout_at(crowd.until, arrivals.recv()).await
        {
            self.offer(arrival)?;
        }
        shared.expected().record_wait(crowd.is_complete(self.arrivals.len(), self.bytes));
        self.gather_waiting(arrivals)
    }

    async fn carry_out(self, shared: &Shared) {
        let began = Instant::now();
        let mut replies = Vec::with_capacity(self.arrivals.len());
        let mut objects = Vec::with_capacity(self.arrivals.len());
        for Arrival { object, author, reply } in self.arrivals {
            replies.push(reply);
            objects.push((object, author));
        }
        let answers = flush(&shared.stripes, objects).await;
        shared.expected().record_flush(began, Instant::now());
        for (reply, answer) in replies.into_iter().zip(answers) {
            // The caller may have been cancelled. The object is stored regardless.
            let _ = reply.send(answer);
        }
    }
}

/// Copies a flush's error for each of its objects. The details are logged once, by [`flush`].
fn repeated(fault: &ObjectError) -> ObjectError {
    match fault {
        ObjectError::Busy => ObjectError::Busy,
        ObjectError::Full => ObjectError::Full,
        ObjectError::TooFewDrives(_) => ObjectError::TooFewDrives(None),
        ObjectError::Unknown(reason) => ObjectError::Unknown(reason.clone()),
        other => ObjectError::Unavailable(other.to_string()),
    }
}

/// Stores a batch, attributing each object to its access key, and returns one result per object.
async fn flush(stripes: &Stripes, objects: Vec<(SmallObject, Option<Arc<str>>)>) -> Vec<Result<Stored, ObjectError>> {
    let bodies: Vec<Bytes> = objects.iter().map(|(object, _)| object.data.clone()).collect();
    // Multi-buffer hashing takes as long as the longest body, or as one lane's share of the total.
    let longest = bodies.iter().map(Bytes::len).max().unwrap_or(0);
    let bytes = longest.max(bodies.iter().map(Bytes::len).sum::<usize>() / cairn_md5::lanes());
    let md5s = stripes.pool.run(bytes, move || cairn_md5::digest_all(&bodies)).await;
    let mut verdicts = Vec::with_capacity(objects.len());
    let (mut sound, mut authors) = (Vec::with_capacity(objects.len()), Vec::with_capacity(objects.len()));
    for ((object, author), md5) in objects.into_iter().zip(md5s) {
        let SmallObject { to, purpose, data, checksum, promised, memory } = object;
        let verdict = promised.verify(&Digests { md5, checksum }).map(|(etag, checksum)| {
            let purpose = purpose(data.len() as u64, etag, checksum.clone());
            sound.push(SoundObject { to, purpose, data, memory });
            authors.push(author);
            (etag, checksum)
        });
        verdicts.push(verdict);
    }
    let count = sound.len();
    let stored = match count {
        0 => Ok(Vec::new()),
        _ => authorship::of_each(authors, store(stripes, sound)).await,
    };
    let mut outcomes = stored
        .inspect_err(|fault| {
            if !matches!(fault, ObjectError::Full) {
                tracing::warn!(%fault, count, "a flush of small objects failed");
            }
        })
        .map(Vec::into_iter);
    let answers = verdicts.into_iter().map(|verdict| {
        let (etag, checksum) = verdict?;
        let outcome = match &mut outcomes {
            Ok(outcomes) => outcomes.next().expect("each object has an outcome"),
            Err(fault) => return Err(repeated(fault)),
        };
        Ok(Stored { outcome, etag, checksum })
    });
    answers.collect()
}

async fn store(stripes: &Stripes, objects: Vec<SoundObject>) -> Result<Vec<Outcome>, ObjectError> {
    let bytes: usize = objects.iter().map(|object| object.data.len()).sum();
    if bytes <= HERE_FLUSH_BYTES_MAX && standing_here(stripes)? + bytes as u64 <= HERE_BYTES_MAX {
        store_here(stripes, objects).await
    } else {
        // Boxed to keep the future small on the inline path.
        Box::pin(store_in_stripe(stripes, objects)).await
    }
}

/// The total of inline bytes in the local view. It may be stale, so the limit can be exceeded briefly.
fn standing_here(stripes: &Stripes) -> Result<u64, ObjectError> {
    let ledger = HereLedgerRow::get(&stripes.client.read_stale(), &())?;
    Ok(ledger.map_or(0, |ledger| ledger.bytes))
}

/// Stores the data in the log entry itself, which makes it durable with the commit.
async fn store_here(stripes: &Stripes, objects: Vec<SoundObject>) -> Result<Vec<Outcome>, ObjectError> {
    let ticket = stripes.client.begin_write();
    let session = ticket.id().session;
    let mut operations = Vec::with_capacity(objects.len());
    let mut held = Vec::with_capacity(objects.len());
    for (object, ordinal) in objects.into_iter().zip(0u16..) {
        let SoundObject { mut to, purpose, data, memory } = object;
        let length = u32::try_from(data.len()).expect("an inline batch is small");
        let id = ExtentId { write: ticket.id(), ordinal };
        let written = match to.cipher.take() {
            None => Vec::from(data),
            Some(cipher) => {
                let mut written = vec![0; data.len()];
                cipher.apply(id, 0, &data, &mut written);
                written
            }
        };
        let extent = NewExtent { id, length, place: NewPlace::Here(written.into()) };
        operations.push(purpose.operation(to, NewContent::Extents(vec![extent]), session));
        held.push(memory);
    }
    // The log copies the operations and has its own memory limits.
    let outcomes = stripes.client.propose(operations).await?;
    drop((ticket, held));
    Ok(outcomes)
}

async fn store_in_stripe(stripes: &Stripes, objects: Vec<SoundObject>) -> Result<Vec<Outcome>, ObjectError> {
    let mut pending = Vec::with_capacity(objects.len());
    let mut held = Vec::with_capacity(objects.len());
    let mut asked = Vec::with_capacity(objects.len());
    let profile = objects.first().map_or(ProfileId::STANDARD, |object| object.to.profile);
    for object in objects {
        let SoundObject { mut to, purpose, data, memory } = object;
        let (bucket, key, part, cipher) = (to.bucket, to.key.clone(), to.part, to.cipher.take());
        pending.push(PendingExtent { id: None, bucket, key, part, offset: 0, data, cipher });
        asked.push((to, purpose));
        held.push(memory);
    }
    let placed = stripes.place(profile, Packing::Packed, &pending).await?;
    drop((pending, held));
    let session = placed.write().session;
    let operations = asked
        .into_iter()
        .zip(placed.extents())
        .map(|((to, purpose), extent)| purpose.operation(to, NewContent::Extents(vec![extent]), session));
    let operations = operations.collect();
    let mut placed = [placed];
    let outcomes = stripes.commit(&mut placed, operations).await?;
    debug_assert!(!outcomes.contains(&Outcome::Refused(Refusal::Depends)), "the stripe was created");
    Ok(outcomes)
}
