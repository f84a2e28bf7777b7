//! Writes encoded stripes to drives.
//!
//! All k+m chunks are written concurrently, and the write completes when all are durable. Data is thus synced before
//! the metadata refers to it (invariant 4), and a write keeps its full parity while drives are down (invariant 9). A
//! drive that fails or [times out](WriteState::put_timeout) is replaced by the next one on the ring. The replacement
//! stays within the stripe's limit for a node or zone. It uses a new write id, because the first attempt may have left a chunk behind (invariant 5).
//!
//! The caller receives every name under which a chunk may exist, and condemns those that it does not commit (invariant
//! 7). If the future is dropped, the reconciliation scan finds the orphans.

mod stragglers;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::chunk::ChunkName;
use cairn_core::spans::{self, ChunkAccess, Step};
use cairn_core::{
    ChunkError, ChunkRecord, ChunkStore, DriveId, Drives, FailureDomain, Ring, Scheme, StripeId, WriteId,
};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout, timeout_at};

use crate::pool::CodingPool;
use crate::stripe_builder::EncodedStripe;
use crate::stripe_placement::{ChunkLocation, PositionFault, StripePlacement, format_faults};

pub use stragglers::Stragglers;

/// A put is abandoned once it has taken this many times as long as the slowest completed put of the same stripe, and no sooner
/// than [`PUT_TIMEOUT_MIN`]. Abandoning a drive can force a narrower stripe, so the limit is generous: it should catch a failing
/// drive, not a busy one.
const PUT_TIMEOUT_FACTOR: u32 = 8;
const PUT_TIMEOUT_MIN: Duration = Duration::from_secs(3);

/// The timeout of a put whose drive cannot be replaced by another. Most S3 clients give up after the same time.
const PUT_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The drives that a write may use.
#[derive(Clone, Copy)]
pub struct Targets<'a> {
    pub ring: &'a Ring,
    /// The failure domain that the stripe must survive. The usable drives must hold its geometry for that domain.
    pub domain: FailureDomain,
    /// Whether a drive is active in the log and not known to be suspect or full.
    pub usable: &'a (dyn Fn(DriveId) -> bool + Sync),
}

impl fmt::Debug for Targets<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} usable drives", self.ring.count(self.usable))
    }
}

/// A chunk that may exist on a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt {
    pub drive: DriveId,
    pub chunk: ChunkName,
}

/// A stripe whose chunks are all durable.
#[derive(Debug, Clone)]
pub struct WrittenStripe {
    /// The placement to record in the metadata.
    pub places: StripePlacement,
    /// Chunks that failed attempts may have left. The caller must condemn them.
    pub orphans: Vec<Attempt>,
    /// Faults that redirected chunks to other drives. They do not affect the stripe's redundancy.
    pub faults: Vec<PositionFault>,
}

#[derive(Debug, thiserror::Error)]
pub enum WriteStripeError {
    /// Too few drives accepted a chunk. Rebuild the stripe with a geometry that [fits](cairn_core::ClusterShape::fit) the
    /// remaining drives, or reject the write if none does. In both cases, condemn the attempts.
    #[error("{stripe} requires {wanted} drives, but only {usable} are usable: {}", format_faults(faults))]
    TooFewDrives {
        stripe: StripeId,
        wanted: usize,
        /// Drives that are usable and did not fail during this write.
        usable: usize,
        /// All chunks that may exist, including successful puts.
        attempts: Vec<Attempt>,
        faults: Vec<PositionFault>,
    },
}

impl WriteStripeError {
    pub fn is_full(&self) -> bool {
        let Self::TooFewDrives { faults, .. } = self;
        faults.iter().any(|fault| matches!(fault.error, ChunkError::Full(_)))
    }
}

/// Writes stripes to drives. Cheap to clone.
#[derive(Debug, Clone)]
pub struct StripeWriter {
    drives: Arc<Drives>,
    pool: CodingPool,
    stragglers: Arc<Stragglers>,
}

/// A put in progress. It may outlive its write.
type PutFuture = BoxFuture<'static, (Put, Result<(), ChunkError>)>;

/// The drive and write id to which one chunk of the stripe is written.
#[derive(Clone, Copy)]
struct Put {
    position: u8,
    place: ChunkLocation,
}

struct WriteState<'a> {
    writer: &'a StripeWriter,
    encoded: &'a EncodedStripe,
    targets: Targets<'a>,
    next_write_id: &'a mut (dyn FnMut() -> WriteId + Send),
    /// The current target of each position.
    places: Vec<Option<ChunkLocation>>,
    /// Drives that failed during this write and are not tried again.
    failed: BTreeSet<DriveId>,
    waiting: Vec<Put>,
    /// Puts in progress, with their start times.
    in_flight: Vec<(Put, Instant)>,
    slowest: Option<Duration>,
    attempts: BTreeSet<Attempt>,
    faults: Vec<PositionFault>,
    too_few_drives: bool,
}

impl StripeWriter {
    /// The pool is used to rehash chunks for new attempts.
    pub fn new(drives: Arc<Drives>, pool: CodingPool) -> Self {
        Self { drives, pool, stragglers: Arc::default() }
    }

    pub fn stragglers(&self) -> &Stragglers {
        &self.stragglers
    }

    /// Writes all chunks, starting with the drives that the ring chooses. First attempts use the stripe's id;
    /// `next_write_id` must return a unique id for each further attempt.
    pub async fn write(
        &self,
        encoded: &EncodedStripe,
        targets: Targets<'_>,
        next_write_id: &mut (dyn FnMut() -> WriteId + Send),
    ) -> Result<WrittenStripe, WriteStripeError> {
        let wanted = encoded.shape.geometry.positions();
        let chosen = targets.ring.place(encoded.id, encoded.shape.geometry, targets.usable).map_err(|few| {
            let (attempts, faults) = (Vec::new(), Vec::new());
            WriteStripeError::TooFewDrives { stripe: encoded.id, wanted, usable: few.usable, attempts, faults }
        })?;
        let mut state = WriteState::new(self, encoded, targets, next_write_id);
        for (position, drive) in targets.ring.arrange(encoded.shape.geometry, chosen).into_iter().enumerate() {
            state.assign(Put { position: position as u8, place: ChunkLocation { drive, write: encoded.id.0 } });
        }
        self.drive_to_completion(state).await
    }

    pub async fn write_one(&self, drive: DriveId, chunk: ChunkRecord) -> Result<(), ChunkError> {
        let (store, &ChunkName { position, write, .. }) = (self.drives.get(drive)?, chunk.header.name());
        let put = Put { position, place: ChunkLocation { drive, write } };
        let mut future: PutFuture = Box::pin(async move { (put, put_in_span(&*store, chunk).await) });
        if let Ok((_, result)) = timeout(PUT_TIMEOUT_MAX, &mut future).await {
            return result;
        }
        let error = self.record_timeout(drive, PUT_TIMEOUT_MAX);
        self.drain_in_background(FuturesUnordered::from_iter([future]));
        Err(error)
    }

    async fn drive_to_completion(&self, mut state: WriteState<'_>) -> Result<WrittenStripe, WriteStripeError> {
        let mut puts = FuturesUnordered::new();
        // When the latest put started, and how long after that the timeout is checked next.
        let (mut started, mut check_after) = (Instant::now(), PUT_TIMEOUT_MIN);
        loop {
            while let Some(put) = state.waiting.pop() {
                match self.drives.get(put.place.drive) {
                    Ok(store) => {
                        state.attempts.insert(state.attempt(put));
                        state.in_flight.push((put, Instant::now()));
                        puts.push(self.put(store, state.encoded, put));
                        (started, check_after) = (Instant::now(), PUT_TIMEOUT_MIN);
                    }
                    // The drive was not contacted, so there is no orphan.
                    Err(error) => state.on_failed(put, error),
                }
            }
            // Even if the write has already failed for lack of drives, wait for the other puts, so that the caller's retry can
            // avoid every drive that fails.
            match timeout_at(started + check_after, puts.next()).await {
                Ok(None) => return state.finish(),
                Ok(Some((put, result))) => state.on_result(put, result),
                Err(_) if check_after < state.put_timeout() => check_after += PUT_TIMEOUT_MIN,
                Err(_) => self.abandon_puts(&mut state, std::mem::take(&mut puts), check_after),
            }
        }
    }

    /// Abandons the puts in flight. Any chunk that they store later is an orphan.
    fn abandon_puts(&self, state: &mut WriteState<'_>, puts: FuturesUnordered<PutFuture>, waited: Duration) {
        for (put, _) in std::mem::take(&mut state.in_flight) {
            state.on_failed(put, self.record_timeout(put.place.drive, waited));
        }
        self.drain_in_background(puts);
    }

    /// Marks the drive as a straggler and returns the timeout error.
    fn record_timeout(&self, drive: DriveId, waited: Duration) -> ChunkError {
        self.stragglers.record_abandoned(drive);
        ChunkError::Unavailable(drive, format!("chunk write timed out after {} s", waited.as_secs()).into())
    }

    fn drain_in_background(&self, mut puts: FuturesUnordered<PutFuture>) {
        let stragglers = Arc::clone(&self.stragglers);
        tokio::spawn(async move {
            while let Some((put, result)) = puts.next().await {
                stragglers.record_finished(put.place.drive, result.is_ok());
            }
        });
    }

    fn put(&self, store: Arc<dyn ChunkStore>, encoded: &EncodedStripe, put: Put) -> PutFuture {
        let Put { position, place } = put;
        if place.write == encoded.id.0 {
            let chunk = encoded.chunk_for_attempt(position, place.write);
            return Box::pin(async move { (put, put_in_span(&*store, chunk).await) });
        }
        let (pool, encoded) = (self.pool.clone(), encoded.clone());
        Box::pin(async move {
            let bytes = encoded.shape.chunk_bytes as usize;
            let chunk = pool.run(bytes, move || encoded.chunk_for_attempt(position, place.write)).await;
            (put, put_in_span(&*store, chunk).await)
        })
    }
}

async fn put_in_span(store: &dyn ChunkStore, chunk: ChunkRecord) -> Result<(), ChunkError> {
    let (name, bytes) = (*chunk.header.name(), chunk.header.length() as usize);
    let span = spans::start(Step::ChunkWrite(ChunkAccess { drive: store.drive(), chunk: name, bytes }));
    span.finish(store.put(chunk).await)
}

impl<'a> WriteState<'a> {
    fn new(
        writer: &'a StripeWriter,
        encoded: &'a EncodedStripe,
        targets: Targets<'a>,
        next_write_id: &'a mut (dyn FnMut() -> WriteId + Send),
    ) -> Self {
        let places = vec![None; encoded.shape.geometry.positions()];
        let (failed, attempts) = (BTreeSet::new(), BTreeSet::new());
        let (waiting, in_flight, faults) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            writer,
            encoded,
            targets,
            next_write_id,
            places,
            failed,
            waiting,
            in_flight,
            slowest: None,
            attempts,
            faults,
            too_few_drives: false,
        }
    }

    fn attempt(&self, put: Put) -> Attempt {
        let chunk = ChunkName { stripe: self.encoded.id, position: put.position, write: put.place.write };
        Attempt { drive: put.place.drive, chunk }
    }

    fn assign(&mut self, put: Put) {
        self.places[put.position as usize] = Some(put.place);
        self.waiting.push(put);
    }

    fn reassign(&mut self, position: u8) {
        self.places[position as usize] = None;
        if self.too_few_drives {
            return;
        }
        let taken: Vec<_> = (0..).zip(&self.places).filter_map(|(at, place)| Some((at, (*place)?.drive))).collect();
        let Targets { ring, domain, usable } = self.targets;
        let pending = self.writer.stragglers.pending();
        let scheme = Scheme { geometry: self.encoded.shape.geometry, domain };
        let is_free = |drive| usable(drive) && !self.failed.contains(&drive) && !pending.contains(&drive);
        let next = ring.next(self.encoded.id, scheme.geometry, position, &taken, &is_free);
        // If even the best drive exceeds the limit, the caller must write a narrower stripe.
        match next.filter(|&drive| ring.admits(scheme, position, drive, &taken)) {
            Some(drive) => {
                let write = (self.next_write_id)();
                self.assign(Put { position, place: ChunkLocation { drive, write } });
            }
            None => self.too_few_drives = true,
        }
    }

    /// The timeout for the puts in flight. It is [`PUT_TIMEOUT_MAX`] while more than m puts are unfinished, or if no geometry
    /// would fit the drives that remain without the slow ones.
    fn put_timeout(&self) -> Duration {
        let (geometry, pending) = (self.encoded.shape.geometry, self.writer.stragglers.pending());
        let Some(slowest) = self.slowest.filter(|_| self.in_flight.len() <= geometry.parity()) else {
            return PUT_TIMEOUT_MAX;
        };
        let is_late =
            |drive| pending.contains(&drive) || self.in_flight.iter().any(|(put, _)| put.place.drive == drive);
        let is_remaining = |drive| (self.targets.usable)(drive) && !self.failed.contains(&drive) && !is_late(drive);
        match self.targets.ring.shape(&is_remaining).fit_or_lower(Scheme { geometry, domain: self.targets.domain }) {
            Some(_) => (PUT_TIMEOUT_FACTOR * slowest).clamp(PUT_TIMEOUT_MIN, PUT_TIMEOUT_MAX),
            None => PUT_TIMEOUT_MAX,
        }
    }

    fn on_result(&mut self, put: Put, result: Result<(), ChunkError>) {
        let at = self.in_flight.iter().position(|(other, _)| other.position == put.position);
        let (_, started) = self.in_flight.remove(at.expect("a completed put was in flight"));
        match result {
            Ok(()) => self.slowest = self.slowest.max(Some(started.elapsed())),
            Err(error) => self.on_failed(put, error),
        }
    }

    fn on_failed(&mut self, put: Put, error: ChunkError) {
        let Put { position, place } = put;
        // Do not log a full drive on every write. The drive's own node logs that, with the path.
        if !matches!(error, ChunkError::Full(_)) {
            tracing::warn!(stripe = %self.encoded.id, position, drive = %place.drive, %error, "chunk write to drive failed");
        }
        self.faults.push(PositionFault { position, drive: place.drive, error });
        self.failed.insert(place.drive);
        self.reassign(position);
    }

    fn finish(self) -> Result<WrittenStripe, WriteStripeError> {
        let Self { encoded, targets, places, failed, mut attempts, faults, too_few_drives, .. } = self;
        if too_few_drives {
            return Err(WriteStripeError::TooFewDrives {
                stripe: encoded.id,
                wanted: encoded.shape.geometry.positions(),
                usable: targets.ring.count(&|drive| (targets.usable)(drive) && !failed.contains(&drive)),
                attempts: attempts.into_iter().collect(),
                faults,
            });
        }
        let positions: Vec<ChunkLocation> =
            places.into_iter().map(|place| place.expect("every position has a location")).collect();
        let drives: BTreeSet<DriveId> = positions.iter().map(|place| place.drive).collect();
        assert_eq!(drives.len(), positions.len(), "a stripe's chunks are on distinct drives");
        let places = StripePlacement { id: encoded.id, shape: encoded.shape, positions };
        for (place, position) in places.positions.iter().zip(0..) {
            let kept = attempts.remove(&Attempt { drive: place.drive, chunk: places.chunk(position) });
            assert!(kept, "every placed chunk was attempted");
        }
        Ok(WrittenStripe { places, orphans: attempts.into_iter().collect(), faults })
    }
}

#[cfg(test)]
mod tests;
