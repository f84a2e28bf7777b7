//! How soon drives answer readers, and which of them is not worth waiting for.
//!
//! ```text
//! each drive's recent p95 -> the middle of all drives', twice -> patience: whoever takes longer is late
//!
//! trusted --late several times in a row--> shunned: read around for a while, then asked by one reader
//!    ^                                        |  ^
//!    +-------------- answers in time ---------+  +--- late again: for twice as long
//! ```
//!
//! The middle, and not a drive's own pace, says what is late: a drive that is always slow would never be late by its own
//! measure, and where all are slow, because all share a device that is busy, none is.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use cairn_core::DriveId;
use cairn_core::latency::Histogram;
use tokio::time::Instant;

use crate::stripe_places::StripePlaces;

/// Nobody is late before this: a disk that moves its head takes as long, and reading around costs k reads.
const PATIENCE_MIN: Duration = Duration::from_millis(10);

/// Whoever takes longer than this is late, whatever is usual.
const PATIENCE_MAX: Duration = Duration::from_secs(2);

/// What is waited while nothing is known yet.
const PATIENCE_FIRST: Duration = Duration::from_millis(200);

/// Longer reads are a kind of their own: they take longer on the best of drives.
const SHORT_BYTES_MAX: usize = 256 * 1024;

/// Patience is worked out anew after so many answers: it takes some microseconds for each drive.
const ANSWERS_BETWEEN: u64 = 64;

/// So many answers allow for one read more around a late drive, so that a moment in which everything is slow is not made
/// worse by reading everything k times.
const ANSWERS_FOR_ONE: u64 = 16;

/// How many such reads are allowed at once after a quiet time.
const ALLOWED_MAX: u64 = 32;

/// From so many late answers in a row on a drive is shunned.
const LATE_MAX: u32 = 5;

/// For how long at first, and at most.
const SHUNNED_FIRST: Duration = Duration::from_secs(1);
const SHUNNED_MAX: Duration = Duration::from_secs(60);

/// What is known of all drives. One for each reader and its clones.
#[derive(Debug)]
pub(super) struct Paces {
    drives: RwLock<BTreeMap<DriveId, Arc<Pace>>>,
    /// In microseconds, for short and for long reads.
    patience: [AtomicU64; 2],
    answers: AtomicU64,
    allowed: AtomicU64,
    /// How many drives are shunned: while it is none, nobody looks at each drive.
    shunned: AtomicUsize,
}

#[derive(Debug, Default)]
struct Pace {
    took: [Histogram; 2],
    standing: Mutex<Standing>,
}

#[derive(Debug, Default)]
struct Standing {
    late_in_a_row: u32,
    shunned: Option<Shunned>,
}

#[derive(Debug, Clone, Copy)]
struct Shunned {
    until: Instant,
    term: Duration,
}

impl Default for Paces {
    fn default() -> Self {
        let first = PATIENCE_FIRST.as_micros() as u64;
        Self {
            drives: RwLock::default(),
            patience: [AtomicU64::new(first), AtomicU64::new(first)],
            answers: AtomicU64::new(0),
            allowed: AtomicU64::new(ALLOWED_MAX),
            shunned: AtomicUsize::new(0),
        }
    }
}

fn kind(bytes: usize) -> usize {
    usize::from(bytes > SHORT_BYTES_MAX)
}

impl Pace {
    fn standing(&self) -> MutexGuard<'_, Standing> {
        self.standing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether it is to be read around now. When its time has passed, one of those who want something of it asks it.
    fn is_shunned(&self, now: Instant, wanted: bool) -> bool {
        match &mut self.standing().shunned {
            None => false,
            Some(shunned) if now < shunned.until => true,
            Some(shunned) => {
                if wanted {
                    shunned.until = now + shunned.term;
                }
                false
            }
        }
    }
}

impl Paces {
    /// How long a read of so many bytes may take before it is late.
    pub fn patience(&self, bytes: usize) -> Duration {
        Duration::from_micros(self.patience[kind(bytes)].load(Ordering::Relaxed))
    }

    /// The positions of a stripe whose drives are shunned, a bit for each. None where they are more than the stripe can do
    /// without. Of those that are `wanted`, one that is due to be asked again is not among them, for this caller alone.
    pub fn shunned(&self, stripe: &StripePlaces, wanted: u32) -> u32 {
        if self.shunned.load(Ordering::Relaxed) == 0 {
            return 0;
        }
        let now = Instant::now();
        let drives = stripe.positions.iter().map(|place| self.of(place.drive));
        let shunned = drives.enumerate().filter(|(at, pace)| pace.is_shunned(now, wanted >> at & 1 == 1));
        let shunned = shunned.fold(0u32, |all, (at, _)| all | 1 << at);
        if shunned.count_ones() as usize > stripe.shape.geometry.m() { 0 } else { shunned }
    }

    /// A drive has answered a read that had to wait.
    pub fn answered(&self, drive: DriveId, bytes: usize, took: Duration) {
        let pace = self.of(drive);
        pace.took[kind(bytes)].record(took);
        if took <= self.patience(bytes) {
            let was = std::mem::take(&mut *pace.standing());
            if was.shunned.is_some() {
                self.shunned.fetch_sub(1, Ordering::Relaxed);
                tracing::info!(%drive, "a drive answers in time again");
            }
        }
        let answers = self.answers.fetch_add(1, Ordering::Relaxed) + 1;
        if answers.is_multiple_of(ANSWERS_FOR_ONE) {
            let more = |allowed: u64| (allowed < ALLOWED_MAX).then_some(allowed + 1);
            // Where it is full already there is nothing to add.
            let _full = self.allowed.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
        }
        if answers.is_multiple_of(ANSWERS_BETWEEN) {
            self.learn();
        }
    }

    /// A drive has not answered in time. What it will take in the end nobody may wait for, so what it took until now counts.
    pub fn late(&self, drive: DriveId, bytes: usize, took: Duration) {
        let pace = self.of(drive);
        pace.took[kind(bytes)].record(took);
        let mut standing = pace.standing();
        standing.late_in_a_row += 1;
        let term = match standing.shunned {
            Some(Shunned { term, .. }) => (term * 2).min(SHUNNED_MAX),
            None if standing.late_in_a_row < LATE_MAX => return,
            None => {
                self.shunned.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%drive, ?took, "a drive is late again and again: it is read around for now");
                SHUNNED_FIRST
            }
        };
        standing.shunned = Some(Shunned { until: Instant::now() + term, term });
    }

    /// Whether one more read around a late drive is allowed now; it is counted as done.
    pub fn allows(&self) -> bool {
        let less = |allowed: u64| allowed.checked_sub(1);
        self.allowed.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    fn of(&self, drive: DriveId) -> Arc<Pace> {
        let known = self.drives.read().unwrap_or_else(PoisonError::into_inner).get(&drive).cloned();
        known.unwrap_or_else(|| {
            let mut drives = self.drives.write().unwrap_or_else(PoisonError::into_inner);
            drives.entry(drive).or_default().clone()
        })
    }

    fn learn(&self) {
        let drives: Vec<Arc<Pace>> =
            self.drives.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect();
        for (kind, patience) in self.patience.iter().enumerate() {
            let known = drives.iter().map(|pace| pace.took[kind].quantiles()).filter(|known| known.count > 0);
            let mut each: Vec<Duration> = known.map(|known| known.p95).collect();
            each.sort_unstable();
            if let Some(middle) = each.get(each.len() / 2) {
                let learnt = (*middle * 2).clamp(PATIENCE_MIN, PATIENCE_MAX);
                patience.store(learnt.as_micros() as u64, Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{Geometry, SessionId, StripeId, StripeShape, WriteId};

    use super::*;
    use crate::stripe_places::ChunkPlace;

    fn stripe() -> StripePlaces {
        let write = WriteId { session: SessionId(1), counter: 1 };
        let shape = StripeShape { geometry: Geometry::new(4, 2).unwrap(), chunk_bytes: 4096, block_bytes: 4096 };
        let positions = (0..6).map(|drive| ChunkPlace { drive: DriveId(drive), write }).collect();
        StripePlaces { id: StripeId(write), shape, positions }
    }

    fn answers(paces: &Paces, drives: std::ops::Range<u64>, took: Duration) {
        for _ in 0..ANSWERS_BETWEEN {
            drives.clone().for_each(|drive| paces.answered(DriveId(drive), 4096, took));
        }
    }

    #[test]
    fn what_is_late_is_what_most_drives_are_not() {
        let paces = Paces::default();
        assert_eq!(paces.patience(1), PATIENCE_FIRST);
        answers(&paces, 0..6, Duration::from_micros(300));
        assert_eq!(paces.patience(4096), PATIENCE_MIN);
        assert_eq!(paces.patience(4 << 20), PATIENCE_FIRST, "of long reads nothing is known yet");
        answers(&paces, 0..2, Duration::from_millis(500));
        assert_eq!(paces.patience(4096), PATIENCE_MIN, "two that are slow change nothing for the others");
        answers(&paces, 0..6, Duration::from_millis(500));
        assert!(paces.patience(4096) >= Duration::from_millis(900), "where all are slow none is late");
    }

    #[tokio::test(start_paused = true)]
    async fn a_drive_that_is_late_again_and_again_is_shunned_and_asked_once_in_a_while() {
        let (paces, stripe) = (Paces::default(), stripe());
        for _ in 1..LATE_MAX {
            paces.late(DriveId(2), 4096, PATIENCE_FIRST);
        }
        assert_eq!(paces.shunned(&stripe, 0), 0);
        paces.late(DriveId(2), 4096, PATIENCE_FIRST);
        assert_eq!(paces.shunned(&stripe, 0b100), 0b100);
        tokio::time::advance(SHUNNED_FIRST).await;
        assert_eq!(paces.shunned(&stripe, 0b100), 0, "one asks it");
        assert_eq!(paces.shunned(&stripe, 0b100), 0b100, "and no other does meanwhile");
        paces.late(DriveId(2), 4096, PATIENCE_FIRST);
        tokio::time::advance(SHUNNED_FIRST).await;
        assert_eq!(paces.shunned(&stripe, 0b100), 0b100, "for twice as long");
        paces.answered(DriveId(2), 4096, Duration::from_millis(1));
        assert_eq!(paces.shunned(&stripe, 0b100), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn no_more_are_shunned_than_a_stripe_can_do_without() {
        let (paces, stripe) = (Paces::default(), stripe());
        for drive in 0..3 {
            (0..LATE_MAX).for_each(|_| paces.late(DriveId(drive), 4096, PATIENCE_FIRST));
            assert_eq!(paces.shunned(&stripe, 0).count_ones(), [1, 2, 0][drive as usize]);
        }
    }

    #[test]
    fn reads_around_the_late_are_a_small_part_of_all() {
        let paces = Paces::default();
        assert_eq!((0..100).filter(|_| paces.allows()).count() as u64, ALLOWED_MAX);
        answers(&paces, 0..1, Duration::from_millis(1));
        assert_eq!((0..100).filter(|_| paces.allows()).count() as u64, ANSWERS_BETWEEN / ANSWERS_FOR_ONE);
    }
}
