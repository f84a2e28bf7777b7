//! Writes encoded stripes to drives.
//!
//! All k+m chunks are written concurrently, and the write completes when all are durable. Data is thus synced before
//! the metadata refers to it (invariant 4), and a write keeps its full parity while drives are down (invariant 9). A
//! drive that fails or [times out](WriteState::put_timeout) is replaced by the next one on the ring. The replacement
//! uses a new write id, because the first attempt may have left a chunk behind (invariant 5).
//!
//! The caller receives every name under which a chunk may exist, and condemns those that it does not commit (invariant
//! 7). If the future is dropped, the reconciliation scan finds the orphans.

mod stragglers;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::chunk::ChunkName;
use cairn_core::{ChunkError, ChunkRecord, ChunkStore, DriveId, Drives, Ring, StripeId, WriteId};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout, timeout_at};

use crate::pool::CodingPool;
use crate::stripe_builder::SealedStripe;
use crate::stripe_places::{ChunkPlace, PositionFault, StripePlaces, in_words};

pub use stragglers::Stragglers;

/// A put is abandoned after this multiple of the slowest completed put, and no sooner than [`PUT_TIMEOUT_MIN`]. That
/// can force a narrower stripe, so the limit should catch failing drives, not one that is opening a segment or has a
/// queue.
const PATIENCE_TIMES: u32 = 8;
const PATIENCE_MIN: Duration = Duration::from_secs(3);

/// The timeout for a drive that cannot be replaced. It matches the timeout of most clients.
const PATIENCE_MAX: Duration = Duration::from_secs(60);

/// The drives that a write may use.
#[derive(Clone, Copy)]
pub struct Targets<'a> {
    pub ring: &'a Ring,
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
    pub places: StripePlaces,
    /// Chunks that failed attempts may have left. The caller must condemn them.
    pub orphans: Vec<Attempt>,
    /// Faults that redirected chunks to other drives. They do not affect the stripe's redundancy.
    pub faults: Vec<PositionFault>,
}

#[derive(Debug, thiserror::Error)]
pub enum WriteStripeError {
    /// Too few drives accepted a chunk. Rebuild the stripe with a geometry that [fits](cairn_core::Geometry::fit) the
    /// remaining drives, or reject the write if none does. In both cases, condemn the attempts.
    #[error("{stripe} requires {wanted} drives, but only {usable} are usable: {}", in_words(faults))]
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
    /// Whether the caller can retry with a narrower geometry.
    may_narrow: bool,
}

/// A put in progress. It may outlive its write.
type Putting = BoxFuture<'static, (Put, Result<(), ChunkError>)>;

/// The target of one position.
#[derive(Clone, Copy)]
struct Put {
    position: u8,
    place: ChunkPlace,
}

/// The state of one stripe write.
struct Placement<'a> {
    writer: &'a StripeWriter,
    sealed: &'a SealedStripe,
    targets: Targets<'a>,
    fresh: &'a mut (dyn FnMut() -> WriteId + Send),
    /// The current target of each position.
    places: Vec<Option<ChunkPlace>>,
    /// Drives that failed during this write and are not tried again.
    failed: BTreeSet<DriveId>,
    waiting: Vec<Put>,
    /// Puts in progress, with their start times.
    under_way: Vec<(Put, Instant)>,
    /// The duration of the slowest successful put.
    slowest: Option<Duration>,
    attempts: BTreeSet<Attempt>,
    faults: Vec<PositionFault>,
    short: bool,
}

impl StripeWriter {
    /// The pool is used to rehash chunks for new attempts.
    pub fn new(drives: Arc<Drives>, pool: CodingPool) -> Self {
        Self { drives, pool, stragglers: Arc::default(), may_narrow: true }
    }

    /// Returns a writer for callers that cannot use a narrower stripe. It abandons a slow drive early only if a spare
    /// exists.
    pub fn insisting(&self) -> Self {
        Self { may_narrow: false, ..self.clone() }
    }

    pub fn stragglers(&self) -> &Stragglers {
        &self.stragglers
    }

    /// Writes all chunks, starting with the drives that the ring chooses. First attempts use the stripe's id;
    /// `next_write_id` must return a unique id for each further attempt.
    pub async fn write(
        &self,
        sealed: &SealedStripe,
        targets: Targets<'_>,
        fresh: &mut (dyn FnMut() -> WriteId + Send),
    ) -> Result<WrittenStripe, WriteStripeError> {
        let wanted = sealed.shape.geometry.positions();
        let chosen = targets.ring.place(sealed.id, wanted, targets.usable).map_err(|few| {
            let (attempts, faults) = (Vec::new(), Vec::new());
            WriteStripeError::TooFewDrives { stripe: sealed.id, wanted, usable: few.usable, attempts, faults }
        })?;
        let mut placement = Placement::new(self, sealed, targets, fresh);
        for (position, drive) in chosen.into_iter().enumerate() {
            placement.aim(Put { position: position as u8, place: ChunkPlace { drive, write: sealed.id.0 } });
        }
        self.carry_out(placement).await
    }

    /// Writes one chunk to a given drive, with the maximum timeout.
    pub async fn write_one(&self, drive: DriveId, chunk: ChunkRecord) -> Result<(), ChunkError> {
        let (store, &ChunkName { position, write, .. }) = (self.drives.get(drive)?, chunk.head.name());
        let put = Put { position, place: ChunkPlace { drive, write } };
        let mut putting: Putting = Box::pin(async move { (put, store.put(chunk).await) });
        if let Ok((_, answer)) = timeout(PATIENCE_MAX, &mut putting).await {
            return answer;
        }
        let error = self.late(drive, PATIENCE_MAX);
        self.hear_out(FuturesUnordered::from_iter([putting]));
        Err(error)
    }

    async fn carry_out(&self, mut placement: Placement<'_>) -> Result<WrittenStripe, WriteStripeError> {
        let mut puts = FuturesUnordered::new();
        // When the latest put started, and how long after that the timeout is checked next.
        let (mut began, mut look) = (Instant::now(), PATIENCE_MIN);
        loop {
            while let Some(put) = placement.waiting.pop() {
                match self.drives.get(put.place.drive) {
                    Ok(store) => {
                        placement.attempts.insert(placement.attempt(put));
                        placement.under_way.push((put, Instant::now()));
                        puts.push(self.put(store, placement.sealed, put));
                        (began, look) = (Instant::now(), PATIENCE_MIN);
                    }
                    // The drive was not contacted, so there is no orphan.
                    Err(error) => placement.on_failed(put, error),
                }
            }
            // Even if too few drives remain, wait for the other puts, so that the retry knows all failing drives.
            match timeout_at(began + look, puts.next()).await {
                Ok(None) => return placement.finish(),
                Ok(Some((put, answer))) => placement.on_answer(put, answer),
                Err(_) if look < placement.patience() => look += PATIENCE_MIN,
                Err(_) => self.leave_behind(&mut placement, std::mem::take(&mut puts), look),
            }
        }
    }

    /// Abandons the puts in flight. Any chunk that they store later is an orphan.
    fn leave_behind(&self, placement: &mut Placement<'_>, puts: FuturesUnordered<Putting>, waited: Duration) {
        for (put, _) in std::mem::take(&mut placement.under_way) {
            placement.on_failed(put, self.late(put.place.drive, waited));
        }
        self.hear_out(puts);
    }

    /// Marks the drive as a straggler and returns the timeout error.
    fn late(&self, drive: DriveId, waited: Duration) -> ChunkError {
        self.stragglers.left_behind(drive);
        ChunkError::Unavailable(drive, format!("chunk write timed out after {} s", waited.as_secs()).into())
    }

    fn hear_out(&self, mut puts: FuturesUnordered<Putting>) {
        let stragglers = Arc::clone(&self.stragglers);
        tokio::spawn(async move {
            while let Some((put, answer)) = puts.next().await {
                stragglers.answered(put.place.drive, answer.is_ok());
            }
        });
    }

    fn put(&self, store: Arc<dyn ChunkStore>, sealed: &SealedStripe, put: Put) -> Putting {
        let Put { position, place } = put;
        if place.write == sealed.id.0 {
            let chunk = sealed.renamed(position, place.write);
            return Box::pin(async move { (put, store.put(chunk).await) });
        }
        let (pool, sealed) = (self.pool.clone(), sealed.clone());
        Box::pin(async move {
            let bytes = sealed.shape.chunk_bytes as usize;
            let chunk = pool.run(bytes, move || sealed.renamed(position, place.write)).await;
            (put, store.put(chunk).await)
        })
    }
}

impl<'a> Placement<'a> {
    fn new(
        writer: &'a StripeWriter,
        sealed: &'a SealedStripe,
        targets: Targets<'a>,
        fresh: &'a mut (dyn FnMut() -> WriteId + Send),
    ) -> Self {
        let places = vec![None; sealed.shape.geometry.positions()];
        let (failed, attempts) = (BTreeSet::new(), BTreeSet::new());
        let (waiting, under_way, faults) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            writer,
            sealed,
            targets,
            fresh,
            places,
            failed,
            waiting,
            under_way,
            slowest: None,
            attempts,
            faults,
            short: false,
        }
    }

    fn attempt(&self, put: Put) -> Attempt {
        let chunk = ChunkName { stripe: self.sealed.id, position: put.position, write: put.place.write };
        Attempt { drive: put.place.drive, chunk }
    }

    fn aim(&mut self, put: Put) {
        self.places[put.position as usize] = Some(put.place);
        self.waiting.push(put);
    }

    fn aim_elsewhere(&mut self, position: u8) {
        self.places[position as usize] = None;
        if self.short {
            return;
        }
        let taken: Vec<DriveId> = self.places.iter().flatten().map(|place| place.drive).collect();
        let (Targets { ring, usable }, owing) = (self.targets, self.writer.stragglers.owing());
        match ring.next(self.sealed.id, &taken, &|drive| {
            usable(drive) && !self.failed.contains(&drive) && !owing.contains(&drive)
        }) {
            Some(drive) => {
                let write = (self.fresh)();
                self.aim(Put { position, place: ChunkPlace { drive, write } });
            }
            None => self.short = true,
        }
    }

    /// The timeout for the puts in flight. It is the maximum if most drives are slow, or if abandoning the slow ones
    /// would fail the write.
    fn patience(&self) -> Duration {
        let (geometry, owing) = (self.sealed.shape.geometry, self.writer.stragglers.owing());
        let Some(slowest) = self.slowest.filter(|_| self.under_way.len() <= geometry.m()) else { return PATIENCE_MAX };
        let is_late = |drive| owing.contains(&drive) || self.under_way.iter().any(|(put, _)| put.place.drive == drive);
        let is_left = |drive| (self.targets.usable)(drive) && !self.failed.contains(&drive) && !is_late(drive);
        match geometry.fit(self.targets.ring.count(&is_left)) {
            Some(fitting) if fitting == geometry || self.writer.may_narrow => {
                (PATIENCE_TIMES * slowest).clamp(PATIENCE_MIN, PATIENCE_MAX)
            }
            _ => PATIENCE_MAX,
        }
    }

    fn on_answer(&mut self, put: Put, answer: Result<(), ChunkError>) {
        let at = self.under_way.iter().position(|(other, _)| other.position == put.position);
        let (_, began) = self.under_way.remove(at.expect("a completed put was in flight"));
        match answer {
            Ok(()) => self.slowest = self.slowest.max(Some(began.elapsed())),
            Err(error) => self.on_failed(put, error),
        }
    }

    fn on_failed(&mut self, put: Put, error: ChunkError) {
        let Put { position, place } = put;
        // A full drive is logged by its own node, with its path and not once for each write.
        if !matches!(error, ChunkError::Full(_)) {
            tracing::warn!(stripe = %self.sealed.id, position, drive = %place.drive, %error, "chunk write to drive failed");
        }
        self.faults.push(PositionFault { position, drive: place.drive, error });
        self.failed.insert(place.drive);
        self.aim_elsewhere(position);
    }

    fn finish(self) -> Result<WrittenStripe, WriteStripeError> {
        let Self { sealed, targets, places, failed, mut attempts, faults, short, .. } = self;
        if short {
            return Err(WriteStripeError::TooFewDrives {
                stripe: sealed.id,
                wanted: sealed.shape.geometry.positions(),
                usable: targets.ring.count(&|drive| (targets.usable)(drive) && !failed.contains(&drive)),
                attempts: attempts.into_iter().collect(),
                faults,
            });
        }
        let positions: Vec<ChunkPlace> =
            places.into_iter().map(|place| place.expect("every position has a location")).collect();
        let drives: BTreeSet<DriveId> = positions.iter().map(|place| place.drive).collect();
        assert_eq!(drives.len(), positions.len(), "a stripe's chunks are on distinct drives");
        let places = StripePlaces { id: sealed.id, shape: sealed.shape, positions };
        for (place, position) in places.positions.iter().zip(0..) {
            let kept = attempts.remove(&Attempt { drive: place.drive, chunk: places.chunk(position) });
            assert!(kept, "every placed chunk was attempted");
        }
        Ok(WrittenStripe { places, orphans: attempts.into_iter().collect(), faults })
    }
}

#[cfg(test)]
mod tests;
