//! Batches small objects into shared stripes, with group commit.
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
//! is too small for a stripe is stored inline in the metadata until a rewrite moves it into one, so a single small PUT costs
//! only the log's syncs and leaves no tiny stripe.
//!
//! A stripe has one profile, so each profile has its own queue and flushes. At most two flushes of a profile run at once, but a
//! machine with more than two cores allows additional ones for large batches.
//!
//! The write of a single client is flushed at once. While another flush is in flight, the batcher yields to other tasks for as
//! long as they add writes to the batch. After a large batch it [lingers](linger) briefly for the same clients' next writes.

mod linger;

use core::ops::ControlFlow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::ExtentId;
use cairn_core::lock::{Mutex, RwLock};
use cairn_core::request::RequestScope;
use cairn_core::request::Requester;
use cairn_core::spans::{self, Step, Traces};
use cairn_core::task::essential;
use cairn_core::units::{KIB, MIB, STRIPE_EXTENTS_MAX};
use cairn_erasure::Origin;
use cairn_metadata::principal;
use cairn_placement::{BlockSize, PendingExtent, StripePlacer};
use cairn_state_machine::operation::{NewContent, NewExtent, NewPlace};
use cairn_state_machine::rows::acl::Acl;
use cairn_state_machine::rows::inline::InlineLedgerRow;
use cairn_state_machine::rows::object::ChecksumKind;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Operation, Outcome, Row};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use self::linger::AdaptiveLinger;
use crate::budget::Reservation;
use crate::checksum::Digests;
use crate::compression::ExtentData;
use crate::destination::{Destination, EntryBuilder, NewEntry};
use crate::error::ObjectError;
use crate::run_to_completion::RunToCompletion;
use crate::upload::FinishedUpload;
use crate::write::Stored;

/// Objects of at most this many bytes are batched. Larger ones fill a stripe well enough by themselves.
pub const BATCHED_BYTES_MAX: u64 = MIB;

/// The most concurrent flushes of one profile. With two, one can sync its chunks while the other commits.
const FLUSHES_MAX: usize = 2;

/// A batch of this size takes longer to hash and encode than to sync, so it may be flushed on another core even if
/// [`FLUSHES_MAX`] flushes are running. For smaller batches, more flushes would only add syncs.
const PARALLEL_FLUSH_BYTES_MIN: usize = 2 * MIB as usize;

/// The queue holds two stripes' worth of objects; further callers wait to enter it. This is not a memory limit, because the
/// memory of each object is already reserved.
const QUEUE_MAX: usize = 2 * STRIPE_EXTENTS_MAX;

/// A batch of at most this many bytes is stored inline.
const INLINE_FLUSH_BYTES_MAX: usize = 64 * KIB as usize;

/// Above this total of inline bytes, every batch is written to a stripe, so that sustained writes cannot bloat the
/// metadata.
const INLINE_BYTES_MAX: u64 = 64 * MIB;

/// How often the batcher yields to grow a batch. Each yield lets every runnable task run once.
const YIELDS_MAX: usize = 8;

/// The maximum data in a batch, which limits the encoding delay to about ten milliseconds.
const FLUSH_BYTES_MAX: usize = 8 * MIB as usize;

/// The maximum size of a batch's operations, well below the limit for a proposal.
const FLUSH_WEIGHT_MAX: usize = 768 * 1024;

/// The fixed size of an operation in the log, excluding the key and client-supplied metadata.
const OPERATION_WEIGHT: usize = 320;

/// A small object or part that is waiting to be batched.
pub struct SmallObject {
    pub to: Destination,
    pub entry: EntryBuilder,
    /// Between 1 and [`BATCHED_BYTES_MAX`] bytes.
    pub data: Bytes,
    /// `data` as it will be stored: compressed if the bucket uses compression.
    pub stored: ExtentData,
    pub checksum: (ChecksumKind, Vec<u8>),
    pub expected: FinishedUpload,
    pub memory: Arc<Reservation>,
}

cairn_core::opaque_debug!(SmallObject, to);

#[derive(Debug)]
pub struct VerifiedObject {
    pub to: Destination,
    pub entry: NewEntry,
    pub data: ExtentData,
    /// `None` if the caller holds the reservation.
    pub memory: Option<Arc<Reservation>>,
}

#[derive(Debug)]
struct QueuedWrite {
    object: SmallObject,
    author: Option<Requester>,
    traces: Traces,
    reply: oneshot::Sender<Result<Stored, ObjectError>>,
}

impl QueuedWrite {
    fn weight(&self) -> usize {
        operation_weight(&self.object.to)
    }
}

/// Estimates the size of a write's operation. It must count everything that a client can enlarge, because an oversized batch
/// fails the writes of all its clients.
fn operation_weight(to: &Destination) -> usize {
    let acl = to.acl.as_ref().map_or(0, Acl::weight);
    OPERATION_WEIGHT + to.weight + to.guard.weight() + acl + 2 * to.key.as_str().len()
}

/// A handle to the batcher's tasks, which exit when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Batcher {
    /// One lane for each profile, started by the profile's first write. The number of profile ids bounds the map.
    lanes: Arc<RwLock<BTreeMap<ProfileId, Lane>>>,
    parallel_permits: Arc<Semaphore>,
    stripes: Arc<StripePlacer>,
}

/// The queue of one profile.
#[derive(Debug, Clone)]
struct Lane {
    queue: mpsc::Sender<QueuedWrite>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    flush_permits: Arc<Semaphore>,
    /// Additional flush permits for large batches, beyond [`FLUSHES_MAX`]. All profiles share them.
    parallel_permits: Arc<Semaphore>,
    linger: Mutex<AdaptiveLinger>,
    stripes: Arc<StripePlacer>,
}

impl Shared {
    /// Whether another flush is in flight. The caller must hold a flush permit.
    fn has_other_flush(&self) -> bool {
        self.flush_permits.available_permits() < FLUSHES_MAX - 1
    }
}

/// Counts a writer as waiting until it is dropped.
struct WaitingWriter<'a>(&'a Shared);

impl<'a> WaitingWriter<'a> {
    fn begin(shared: &'a Shared) -> Self {
        shared.linger.lock().writer_arrived();
        Self(shared)
    }
}

impl Drop for WaitingWriter<'_> {
    fn drop(&mut self) {
        self.0.linger.lock().writer_left();
    }
}

impl Batcher {
    pub fn new(stripes: Arc<StripePlacer>) -> Self {
        // Allow two flushes for each spare core, because a flush leaves its core idle while it syncs and commits.
        let parallel_permits = Arc::new(Semaphore::new(2 * stripes.pool.width().saturating_sub(FLUSHES_MAX)));
        Self { lanes: Arc::default(), parallel_permits, stripes }
    }

    /// Stores a small object, batched with concurrent ones, and returns the outcome of its own operation. Dropping the
    /// future does not cancel the write.
    pub async fn put(&self, object: SmallObject) -> Result<Stored, ObjectError> {
        assert!((1..=BATCHED_BYTES_MAX).contains(&(object.data.len() as u64)), "only small objects are batched");
        self.lane(object.to.profile).put(object).await
    }

    fn lane(&self, profile: ProfileId) -> Lane {
        let started = self.lanes.read().get(&profile).cloned();
        started.unwrap_or_else(|| self.lanes.write().entry(profile).or_insert_with(|| self.start_lane()).clone())
    }

    fn start_lane(&self) -> Lane {
        let (queue, receiver) = mpsc::channel(QUEUE_MAX);
        let shared = Arc::new(Shared {
            flush_permits: Arc::new(Semaphore::new(FLUSHES_MAX)),
            parallel_permits: Arc::clone(&self.parallel_permits),
            linger: Mutex::default(),
            stripes: Arc::clone(&self.stripes),
        });
        tokio::spawn(essential("batcher", run_batches(receiver, Arc::clone(&shared))));
        Lane { queue, shared }
    }
}

impl Lane {
    async fn put(&self, object: SmallObject) -> Result<Stored, ObjectError> {
        let author = principal::current();
        let _waiting = WaitingWriter::begin(&self.shared);
        if let Some(permit) = self.try_direct_flush_permit() {
            let stripes = Arc::clone(&self.shared.stripes);
            let flushing = RunToCompletion::new(async move {
                let flushed = flush(&stripes, vec![(object, author)]).await;
                drop(permit);
                flushed
            });
            return flushing.await.into_iter().next().expect("each object has a result");
        }
        let (reply, result) = oneshot::channel();
        if self.queue.send(QueuedWrite { object, author, traces: Traces::current(), reply }).await.is_err() {
            return Err(ObjectError::Unavailable("the batcher has stopped".into()));
        }
        result.await.map_err(|_| ObjectError::Unknown("the flush task failed".into()))?
    }

    /// Returns a permit to flush in the caller's task, bypassing the queue, if no flush is in flight and no batch is expected.
    fn try_direct_flush_permit(&self) -> Option<OwnedSemaphorePermit> {
        if self.shared.linger.lock().expects_more(Instant::now()) {
            return None;
        }
        Arc::clone(&self.shared.flush_permits).try_acquire_owned().ok().filter(|_| !self.shared.has_other_flush())
    }
}

async fn run_batches(mut receiver: mpsc::Receiver<QueuedWrite>, shared: Arc<Shared>) {
    let mut left_over = None;
    loop {
        let first = match left_over.take() {
            Some(write) => write,
            None => match receiver.recv().await {
                Some(write) => write,
                None => return,
            },
        };
        let mut batch = Batch::default();
        batch.add(first);
        let permit = loop {
            let is_large = batch.bytes >= PARALLEL_FLUSH_BYTES_MIN;
            tokio::select! {
                biased;
                permit = Arc::clone(&shared.flush_permits).acquire_owned() => break permit,
                permit = Arc::clone(&shared.parallel_permits).acquire_owned(), if is_large => break permit,
                Some(write) = receiver.recv(), if !is_large && left_over.is_none() => {
                    left_over = batch.offer(write).break_value();
                }
            }
        };
        let permit = permit.expect("the semaphores are never closed");
        if left_over.is_none() {
            left_over = batch.fill(&mut receiver, &shared).await.break_value();
        }
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            batch.flush(&shared).await;
            drop(permit);
        });
    }
}

#[derive(Debug, Default)]
struct Batch {
    writes: Vec<QueuedWrite>,
    bytes: usize,
    weight: usize,
}

impl Batch {
    fn fits(&self, write: &QueuedWrite) -> bool {
        self.writes.len() < STRIPE_EXTENTS_MAX
            && self.bytes + write.object.data.len() <= FLUSH_BYTES_MAX
            && self.weight + write.weight() <= FLUSH_WEIGHT_MAX
    }

    fn add(&mut self, write: QueuedWrite) {
        self.bytes += write.object.data.len();
        self.weight += write.weight();
        self.writes.push(write);
    }

    /// Adds an object, or returns it if the batch is full.
    fn offer(&mut self, write: QueuedWrite) -> ControlFlow<QueuedWrite> {
        if !self.fits(&write) {
            return ControlFlow::Break(write);
        }
        self.add(write);
        ControlFlow::Continue(())
    }

    /// Fills the batch by lingering, draining the queue and yielding. Returns the first object that does not fit.
    async fn fill(&mut self, receiver: &mut mpsc::Receiver<QueuedWrite>, shared: &Shared) -> ControlFlow<QueuedWrite> {
        self.linger(receiver, shared).await?;
        let yields = if shared.has_other_flush() { YIELDS_MAX } else { 0 };
        for _ in 0..yields {
            let before = self.writes.len();
            tokio::task::yield_now().await;
            self.drain_queue(receiver)?;
            if self.writes.len() == before && before > 1 {
                break;
            }
        }
        ControlFlow::Continue(())
    }

    fn drain_queue(&mut self, receiver: &mut mpsc::Receiver<QueuedWrite>) -> ControlFlow<QueuedWrite> {
        std::iter::from_fn(|| receiver.try_recv().ok()).try_for_each(|write| self.offer(write))
    }

    async fn linger(
        &mut self,
        receiver: &mut mpsc::Receiver<QueuedWrite>,
        shared: &Shared,
    ) -> ControlFlow<QueuedWrite> {
        let expected = shared.linger.lock().take(Instant::now());
        self.drain_queue(receiver)?;
        let Some(expected) = expected.filter(|expected| !expected.is_complete(self.writes.len(), self.bytes)) else {
            return ControlFlow::Continue(());
        };
        while !expected.is_complete(self.writes.len(), self.bytes)
            && let Ok(Some(write)) = timeout_at(expected.until, receiver.recv()).await
        {
            self.offer(write)?;
        }
        shared.linger.lock().record_wait(expected.is_complete(self.writes.len(), self.bytes));
        self.drain_queue(receiver)
    }

    async fn flush(self, shared: &Shared) {
        let started = Instant::now();
        let mut replies = Vec::with_capacity(self.writes.len());
        let mut objects = Vec::with_capacity(self.writes.len());
        let mut all_traces = Traces::default();
        for QueuedWrite { object, author, traces, reply } in self.writes {
            all_traces.merge(traces);
            replies.push(reply);
            objects.push((object, author));
        }
        let scope = RequestScope { traces: all_traces, ..RequestScope::default() };
        let results = scope.run(flush(&shared.stripes, objects)).await;
        shared.linger.lock().record_flush(started, Instant::now());
        for (reply, result) in replies.into_iter().zip(results) {
            // The caller may have been cancelled. The object is stored regardless.
            let _ = reply.send(result);
        }
    }
}

/// Copies a flush's error for each of its objects. The details are logged once, by [`flush`].
fn clone_error(error: &ObjectError) -> ObjectError {
    match error {
        ObjectError::Busy => ObjectError::Busy,
        ObjectError::Full => ObjectError::Full,
        ObjectError::FullOfGarbage => ObjectError::FullOfGarbage,
        ObjectError::TooFewDrives(_) => ObjectError::TooFewDrives(None),
        ObjectError::Unknown(reason) => ObjectError::Unknown(reason.clone()),
        other => ObjectError::Unavailable(other.to_string()),
    }
}

/// Stores a batch, attributing each object to its access key, and returns one result per object.
async fn flush(
    stripes: &StripePlacer,
    objects: Vec<(SmallObject, Option<Requester>)>,
) -> Vec<Result<Stored, ObjectError>> {
    let span = spans::start(Step::Flush { objects: objects.len() });
    let bodies: Vec<Bytes> = objects.iter().map(|(object, _)| object.data.clone()).collect();
    // Estimate the hashing time, as a number of bytes. Multi-buffer MD5 hashes several bodies in parallel, so it takes as long as
    // the longest body, or as the total divided by the number of MD5 lanes.
    let longest = bodies.iter().map(Bytes::len).max().unwrap_or(0);
    let bytes = longest.max(bodies.iter().map(Bytes::len).sum::<usize>() / cairn_md5::lanes());
    let md5s = stripes.pool.run(bytes, move || cairn_md5::digest_all(&bodies)).await;
    let mut verifications = Vec::with_capacity(objects.len());
    let (mut verified, mut authors) = (Vec::with_capacity(objects.len()), Vec::with_capacity(objects.len()));
    for ((object, author), md5) in objects.into_iter().zip(md5s) {
        let SmallObject { to, entry, data, stored, checksum, expected, memory } = object;
        let verification = expected.verify(&Digests { md5, checksum }).map(|(etag, checksum)| {
            let (etag, checksum) = to.stored_digests(etag, checksum);
            let entry = entry(data.len() as u64, etag, checksum.clone());
            verified.push(VerifiedObject { to, entry, data: stored, memory: Some(memory) });
            authors.push(author);
            (etag, checksum)
        });
        verifications.push(verification);
    }
    let count = verified.len();
    let stored = match count {
        0 => Ok(Vec::new()),
        _ => principal::batch_scope(authors, store(stripes, Vec::new(), verified)).await,
    };
    let mut outcomes = span
        .finish(stored)
        .inspect_err(|error| {
            if !matches!(error, ObjectError::Full | ObjectError::FullOfGarbage) {
                tracing::warn!(%error, count, "a flush of small objects failed");
            }
        })
        .map(Vec::into_iter);
    let results = verifications.into_iter().map(|verification| {
        let (etag, checksum) = verification?;
        let outcome = match &mut outcomes {
            Ok(outcomes) => outcomes.next().expect("each object has an outcome"),
            Err(error) => return Err(clone_error(error)),
        };
        Ok(Stored { outcome, etag, checksum })
    });
    results.collect()
}

/// Stores objects of one profile, and commits `operations` and then the objects in one proposal. Returns all outcomes.
pub async fn store(
    stripes: &StripePlacer,
    operations: Vec<Operation>,
    objects: Vec<VerifiedObject>,
) -> Result<Vec<Outcome>, ObjectError> {
    let bytes: usize = objects.iter().map(|object| object.data.bytes.len()).sum();
    if bytes <= INLINE_FLUSH_BYTES_MAX && inline_bytes(stripes)? + bytes as u64 <= INLINE_BYTES_MAX {
        store_inline(stripes, operations, objects).await
    } else {
        // Boxed to keep the future small on the inline path.
        Box::pin(store_in_stripe(stripes, operations, objects)).await
    }
}

/// The total of inline bytes in the local view. It may be stale, so the limit can be exceeded briefly.
fn inline_bytes(stripes: &StripePlacer) -> Result<u64, ObjectError> {
    let ledger = InlineLedgerRow::get(&stripes.client.read_stale(), &())?;
    Ok(ledger.map_or(0, |ledger| ledger.bytes))
}

/// Stores the data in the log entry itself, which makes it durable with the commit.
async fn store_inline(
    stripes: &StripePlacer,
    mut operations: Vec<Operation>,
    objects: Vec<VerifiedObject>,
) -> Result<Vec<Outcome>, ObjectError> {
    let ticket = stripes.client.begin_write();
    let session = ticket.id().session;
    operations.reserve(objects.len());
    let mut held = Vec::with_capacity(objects.len());
    for (object, ordinal) in objects.into_iter().zip(0u16..) {
        let VerifiedObject { mut to, entry, data: ExtentData { bytes: data, frames }, memory } = object;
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
        let extent = NewExtent { id, length, place: NewPlace::Inline(written.into()), frames };
        operations.push(entry.operation(to, NewContent::Extents(vec![extent]), session));
        held.push(memory);
    }
    // The log's own copy of the data needs no reservation here, because the log has its own memory limits.
    let outcomes = stripes.client.propose(operations).await?;
    drop((ticket, held));
    Ok(outcomes)
}

async fn store_in_stripe(
    stripes: &StripePlacer,
    mut operations: Vec<Operation>,
    objects: Vec<VerifiedObject>,
) -> Result<Vec<Outcome>, ObjectError> {
    let mut pending = Vec::with_capacity(objects.len());
    let mut held = Vec::with_capacity(objects.len());
    let mut entries = Vec::with_capacity(objects.len());
    let profile = objects.first().map_or(ProfileId::STANDARD, |object| object.to.profile);
    for object in objects {
        let VerifiedObject { mut to, entry, data: ExtentData { bytes: data, frames }, memory } = object;
        let (bucket, key, part, cipher) = (to.bucket, to.key.clone(), to.part, to.cipher.take());
        let origin = Some(Origin::whole(cipher.is_some()));
        pending.push(PendingExtent { id: None, bucket, key, part, offset: 0, data, cipher, origin, frames });
        entries.push((to, entry));
        held.push(memory);
    }
    let placed = stripes.place(profile, BlockSize::Small, &pending).await?;
    drop((pending, held));
    let session = placed.write().session;
    let puts = entries
        .into_iter()
        .zip(placed.extents())
        .map(|((to, entry), extent)| entry.operation(to, NewContent::Extents(vec![extent]), session));
    operations.extend(puts);
    let mut placed = [placed];
    let outcomes = stripes.commit(&mut placed, operations).await?;
    Ok(outcomes)
}

#[cfg(test)]
mod tests {
    use cairn_core::{BucketId, LogIndex, ObjectKey};
    use cairn_state_machine::operation::Guard;
    use cairn_state_machine::rows::acl::{Grant, Grantee, Permission};

    use super::*;

    #[test]
    fn weight_includes_the_acl() {
        let grant = Grant { grantee: Grantee::User("1".repeat(12)), permission: Permission::Read };
        let to = Destination {
            bucket: BucketId(1),
            key: ObjectKey::new("k").unwrap(),
            profile: ProfileId::STANDARD,
            part: None,
            cipher: None,
            weight: 0,
            guard: Guard {
                decided_at: LogIndex(1),
                access_key: None,
                bucket: None,
                object: None,
                entities: Vec::new(),
            },
            acl: Some(Acl { owner: None, grants: vec![grant; 100] }),
        };
        assert!(operation_weight(&to) > 100 * 12);
    }
}
