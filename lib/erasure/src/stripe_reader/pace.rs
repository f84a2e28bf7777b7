//! Decides when to hedge a read and which slow drives to avoid.
//!
//! ```text
//! each drive's recent p95 -> twice the median over all drives -> hedge delay: a slower read is late
//!
//! normal --late several times in a row--> avoided: bypassed for a period, then probed by one read
//!    ^                                       |  ^
//!    +------------ responds in time ---------+  +--- late again: the period doubles
//! ```
//!
//! The delay comes from the median drive, not from each drive's own history. A drive that is always slow is therefore
//! late, while drives that are all slow because they share a busy device are not.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use cairn_core::DriveId;
use cairn_core::latency::Histogram;
use tokio::time::Instant;

use crate::stripe_places::StripePlaces;

/// A disk seek takes this long, and a hedge costs k reads.
const PATIENCE_MIN: Duration = Duration::from_millis(10);

const PATIENCE_MAX: Duration = Duration::from_secs(2);

/// The delay before any latency has been measured.
const PATIENCE_FIRST: Duration = Duration::from_millis(200);

/// Longer reads are tracked separately, because they are slower on any drive.
const SHORT_BYTES_MAX: usize = 256 * 1024;

/// The delay is recomputed after this many responses. That takes a few microseconds per drive.
const ANSWERS_BETWEEN: u64 = 64;

/// This many responses earn one hedge token, so that general slowness is not amplified by reading everything k times.
const ANSWERS_FOR_ONE: u64 = 16;

/// The capacity of the hedge token bucket.
const ALLOWED_MAX: u64 = 32;

/// A drive is avoided after this many consecutive late reads.
const LATE_MAX: u32 = 5;

/// The initial and maximum period for which a drive is avoided.
const SHUNNED_FIRST: Duration = Duration::from_secs(1);
const SHUNNED_MAX: Duration = Duration::from_secs(60);

/// Shared by a reader and its clones.
#[derive(Debug)]
pub(super) struct Paces {
    drives: RwLock<BTreeMap<DriveId, Arc<Pace>>>,
    /// In microseconds, for short and for long reads.
    patience: [AtomicU64; 2],
    answers: AtomicU64,
    allowed: AtomicU64,
    /// The number of avoided drives. Zero lets readers skip the per-drive checks.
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

    /// Whether to bypass the drive now. After the period ends, the first read that needs the drive probes it.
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
    /// How long a read of this size may take before it is hedged.
    pub fn patience(&self, bytes: usize) -> Duration {
        Duration::from_micros(self.patience[kind(bytes)].load(Ordering::Relaxed))
    }

    /// The bitmask of a stripe's positions on avoided drives, or 0 if there are more than m. A `wanted` position that
    /// is due for a probe is omitted for this caller only.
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

    /// Records a response that was not immediate.
    pub fn answered(&self, drive: DriveId, bytes: usize, took: Duration) {
        let pace = self.of(drive);
        pace.took[kind(bytes)].record(took);
        if took <= self.patience(bytes) {
            let was = std::mem::take(&mut *pace.standing());
            if was.shunned.is_some() {
                self.shunned.fetch_sub(1, Ordering::Relaxed);
                tracing::info!(%drive, "drive is no longer slow; reads use it again");
            }
        }
        let answers = self.answers.fetch_add(1, Ordering::Relaxed) + 1;
        if answers.is_multiple_of(ANSWERS_FOR_ONE) {
            let more = |allowed: u64| (allowed < ALLOWED_MAX).then_some(allowed + 1);
            // An error means that the bucket is full.
            let _full = self.allowed.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more);
        }
        if answers.is_multiple_of(ANSWERS_BETWEEN) {
            self.learn();
        }
    }

    /// Records a late read. It may be cancelled before it finishes, so the time so far is used as its latency.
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
                tracing::warn!(%drive, latency = ?took, "drive is repeatedly slow; its data is temporarily reconstructed from other drives");
                SHUNNED_FIRST
            }
        };
        standing.shunned = Some(Shunned { until: Instant::now() + term, term });
    }

    /// Takes a hedge token if one is available.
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
    fn hedge_delay_follows_median_drive() {
        let paces = Paces::default();
        assert_eq!(paces.patience(1), PATIENCE_FIRST);
        answers(&paces, 0..6, Duration::from_micros(300));
        assert_eq!(paces.patience(4096), PATIENCE_MIN);
        assert_eq!(paces.patience(4 << 20), PATIENCE_FIRST, "long reads have no samples yet");
        answers(&paces, 0..2, Duration::from_millis(500));
        assert_eq!(paces.patience(4096), PATIENCE_MIN, "two slow drives do not change the delay");
        answers(&paces, 0..6, Duration::from_millis(500));
        assert!(paces.patience(4096) >= Duration::from_millis(900), "the delay grows when all drives are slow");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_drive_is_avoided_and_probed_periodically() {
        let (paces, stripe) = (Paces::default(), stripe());
        for _ in 1..LATE_MAX {
            paces.late(DriveId(2), 4096, PATIENCE_FIRST);
        }
        assert_eq!(paces.shunned(&stripe, 0), 0);
        paces.late(DriveId(2), 4096, PATIENCE_FIRST);
        assert_eq!(paces.shunned(&stripe, 0b100), 0b100);
        tokio::time::advance(SHUNNED_FIRST).await;
        assert_eq!(paces.shunned(&stripe, 0b100), 0, "one read probes the drive");
        assert_eq!(paces.shunned(&stripe, 0b100), 0b100, "other reads still avoid it");
        paces.late(DriveId(2), 4096, PATIENCE_FIRST);
        tokio::time::advance(SHUNNED_FIRST).await;
        assert_eq!(paces.shunned(&stripe, 0b100), 0b100, "the period doubles");
        paces.answered(DriveId(2), 4096, Duration::from_millis(1));
        assert_eq!(paces.shunned(&stripe, 0b100), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn at_most_m_drives_are_avoided() {
        let (paces, stripe) = (Paces::default(), stripe());
        for drive in 0..3 {
            (0..LATE_MAX).for_each(|_| paces.late(DriveId(drive), 4096, PATIENCE_FIRST));
            assert_eq!(paces.shunned(&stripe, 0).count_ones(), [1, 2, 0][drive as usize]);
        }
    }

    #[test]
    fn hedges_are_rate_limited() {
        let paces = Paces::default();
        assert_eq!((0..100).filter(|_| paces.allows()).count() as u64, ALLOWED_MAX);
        answers(&paces, 0..1, Duration::from_millis(1));
        assert_eq!((0..100).filter(|_| paces.allows()).count() as u64, ANSWERS_BETWEEN / ANSWERS_FOR_ONE);
    }
}
