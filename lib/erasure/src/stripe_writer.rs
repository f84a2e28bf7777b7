//! Sealed stripes onto drives.
//!
//! All k+m chunks are put at once, each acknowledged by its drive when it is durable, and the write is done when all of
//! them are: what the metadata is going to name is synced before it is named (invariant 4), and a write made while
//! drives are down keeps all its parity (invariant 9). A drive that does not take its chunk is replaced by the ring's
//! next, under a new write id for that position, because the first attempt may have left something behind (invariant 5).
//! So is one that [keeps the others waiting](Placement::patience): see `stragglers`.
//!
//! Every name under which something may have been left is handed back, so that the caller can condemn what it does not
//! commit (invariant 7). A write whose future is dropped hands nothing back; the census finds what it left.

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

/// A drive is left behind when it has taken so many times as long as the others, and [`PATIENCE_MIN`]. That may cost a stripe its
/// width, so it is for drives that are ill, not for one that begins a segment or has a queue.
const PATIENCE_TIMES: u32 = 8;
const PATIENCE_MIN: Duration = Duration::from_secs(3);

/// How long drives are waited for that a write cannot do without. As long as most clients wait.
const PATIENCE_MAX: Duration = Duration::from_secs(60);

/// Where a write may go.
#[derive(Clone, Copy)]
pub struct Targets<'a> {
    /// The drives and their weights.
    pub ring: &'a Ring,
    /// Which of them may be written to now: active in the log, and neither suspect nor full as far as is known.
    pub usable: &'a (dyn Fn(DriveId) -> bool + Sync),
}

impl fmt::Debug for Targets<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} usable drives", self.ring.count(self.usable))
    }
}

/// A chunk that may lie on a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt {
    /// Where.
    pub drive: DriveId,
    /// Under which name.
    pub chunk: ChunkName,
}

/// A stripe whose chunks are all durable.
#[derive(Debug, Clone)]
pub struct WrittenStripe {
    /// The stripe and where its chunks are: what the metadata is to name.
    pub places: StripePlaces,
    /// What else may have been left on drives on the way. To be condemned.
    pub orphans: Vec<Attempt>,
    /// What made the write go elsewhere than the ring first said. The write is as good as any; the drives want a look.
    pub faults: Vec<PositionFault>,
}

/// Why a stripe could not be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteStripeError {
    /// Fewer drives took a chunk than the stripe has positions. Build the stripe again with the geometry that
    /// [fits](cairn_core::Geometry::fit) the drives that are left, or refuse the write where none does. Either way
    /// condemn the attempts.
    #[error("{stripe} wants {wanted} drives and {usable} can be used: {}", in_words(faults))]
    TooFewDrives {
        /// Which stripe.
        stripe: StripeId,
        /// How many positions it has.
        wanted: usize,
        /// How many drives are left: usable, and not failed during this write.
        usable: usize,
        /// What may have been left on drives, successful puts included.
        attempts: Vec<Attempt>,
        /// Which drives failed, and why.
        faults: Vec<PositionFault>,
    },
}

impl WriteStripeError {
    /// Whether drives refused chunks because they are full.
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
    /// Whether a stripe that finds too few drives is built again for fewer.
    may_narrow: bool,
}

/// A put under way. It may outlive its write.
type Putting = BoxFuture<'static, (Put, Result<(), ChunkError>)>;

/// One position on its way to one drive.
#[derive(Clone, Copy)]
struct Put {
    position: u8,
    place: ChunkPlace,
}

/// One write of some positions of a stripe: what was decided, and what has come of it.
struct Placement<'a> {
    writer: &'a StripeWriter,
    sealed: &'a SealedStripe,
    targets: Targets<'a>,
    fresh: &'a mut (dyn FnMut() -> WriteId + Send),
    /// Where each position lies or is on its way to.
    places: Vec<Option<ChunkPlace>>,
    /// Drives that failed this write. Not asked again.
    failed: BTreeSet<DriveId>,
    waiting: Vec<Put>,
    /// Each with when it began.
    under_way: Vec<(Put, Instant)>,
    /// How long the slowest drive took that has stored its chunk.
    slowest: Option<Duration>,
    attempts: BTreeSet<Attempt>,
    faults: Vec<PositionFault>,
    short: bool,
}

impl StripeWriter {
    /// A writer to these drives. The pool hashes chunks that have to be renamed.
    pub fn new(drives: Arc<Drives>, pool: CodingPool) -> Self {
        Self { drives, pool, stragglers: Arc::default(), may_narrow: true }
    }

    /// The same for whoever has no use for a narrower stripe: a drive is left behind only where another can take its place.
    pub fn insisting(&self) -> Self {
        Self { may_narrow: false, ..self.clone() }
    }

    /// The drives that its writes have gone on without, for whoever says where the next ones may go.
    pub fn stragglers(&self) -> &Stragglers {
        &self.stragglers
    }

    /// Writes all chunks of a stripe, on the ring's first choice of drives as far as they take them. The stripe's own
    /// write id names the first attempt at each position; `fresh` gives one for each further attempt, never the same
    /// twice.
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

    /// Puts one chunk on one drive, which is waited for like one that a stripe cannot do without.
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
        // When the newest put began, and when it is next asked whether to wait on.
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
                    // Not reached, so nothing can have been left there.
                    Err(error) => placement.on_failed(put, error),
                }
            }
            // Once drives are too few the others are still waited for: the next attempt is to know all that fail.
            match timeout_at(began + look, puts.next()).await {
                Ok(None) => return placement.finish(),
                Ok(Some((put, answer))) => placement.on_answer(put, answer),
                Err(_) if look < placement.patience() => look += PATIENCE_MIN,
                Err(_) => self.leave_behind(&mut placement, std::mem::take(&mut puts), look),
            }
        }
    }

    /// Goes on without the puts that are under way. What they store is an orphan, whenever that is.
    fn leave_behind(&self, placement: &mut Placement<'_>, puts: FuturesUnordered<Putting>, waited: Duration) {
        for (put, _) in std::mem::take(&mut placement.under_way) {
            placement.on_failed(put, self.late(put.place.drive, waited));
        }
        self.hear_out(puts);
    }

    /// The drive owes an answer from now on.
    fn late(&self, drive: DriveId, waited: Duration) -> ChunkError {
        self.stragglers.left_behind(drive);
        ChunkError::Unavailable(drive, format!("it has not stored a chunk within {} s", waited.as_secs()).into())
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

    /// How long the puts under way may take. Where all drives are slow none is late, and a slow drive is better than a refusal.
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
        let (_, began) = self.under_way.remove(at.expect("what is answered was under way"));
        match answer {
            Ok(()) => self.slowest = self.slowest.max(Some(began.elapsed())),
            Err(error) => self.on_failed(put, error),
        }
    }

    fn on_failed(&mut self, put: Put, error: ChunkError) {
        let Put { position, place } = put;
        // A full drive is logged by its own node, with its path and not once for each write.
        if !matches!(error, ChunkError::Full(_)) {
            tracing::warn!(stripe = %self.sealed.id, position, drive = %place.drive, %error, "a chunk goes to another drive");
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
            places.into_iter().map(|place| place.expect("every position was put or drives were too few")).collect();
        let drives: BTreeSet<DriveId> = positions.iter().map(|place| place.drive).collect();
        assert_eq!(drives.len(), positions.len(), "a stripe's chunks are on distinct drives");
        let places = StripePlaces { id: sealed.id, shape: sealed.shape, positions };
        for (place, position) in places.positions.iter().zip(0..) {
            let kept = attempts.remove(&Attempt { drive: place.drive, chunk: places.chunk(position) });
            assert!(kept, "what is named was put");
        }
        Ok(WrittenStripe { places, orphans: attempts.into_iter().collect(), faults })
    }
}

#[cfg(test)]
mod tests;
