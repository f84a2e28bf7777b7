//! Decides when to hedge a read and which slow drives to avoid.
//!
//! ```text
//! each drive's recent p95 -> twice the median over all drives -> hedge delay: a slower read is late
//!
//! normal --late for several delays------> avoided: bypassed for a period, then probed by one read
//!    ^                                       |  ^
//!    +------------ responds in time ---------+  +--- late again: the period doubles
//! ```
//!
//! The delay comes from the median drive, not from each drive's own history. A drive that is always slow is therefore
//! late, while drives that are all slow because they share a busy device are not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use cairn_core::DriveId;
use cairn_core::latency::Histogram;
use cairn_core::lock::{Mutex, MutexGuard, ShardedRwLock};
use tokio::time::Instant;

use crate::stripe_placement::StripePlacement;

/// The time of a disk seek. Hedging sooner is not worth the k additional reads.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(10);

pub(super) const HEDGE_DELAY_MAX: Duration = Duration::from_secs(2);

/// The delay before any latency has been measured.
const HEDGE_DELAY_INITIAL: Duration = Duration::from_millis(200);

/// Read latencies are tracked in size classes with these limits, because larger reads are slower on any drive.
const SIZE_CLASS_LIMITS: [usize; 2] = [256 * 1024, 1024 * 1024];
const SIZE_CLASSES: usize = SIZE_CLASS_LIMITS.len() + 1;

/// The hedge delay is recomputed after this many responses for every [`DRIVES_PER_UPDATE`] drives, rounded up. An update takes a
/// few microseconds per drive, so its cost per read does not grow with the cluster.
const RESPONSES_PER_UPDATE: u64 = 64;
const DRIVES_PER_UPDATE: usize = 16;

/// A hedge costs one token, and this many responses earn one. Without the limit, general slowness would turn every read into k
/// reads.
const RESPONSES_PER_TOKEN: u64 = 16;

const TOKENS_MAX: u64 = 32;

/// A drive is avoided after it has been late for this many hedge delays, without a response in time.
const LATE_MAX: u32 = 5;

/// A drive that has answered no read for this long is not working through a queue.
const SILENCE_MIN: Duration = Duration::from_millis(250);

/// The initial and maximum period for which a drive is avoided.
const AVOID_PERIOD_INITIAL: Duration = Duration::from_secs(1);
const AVOID_PERIOD_MAX: Duration = Duration::from_secs(60);

/// Shared by a reader and its clones.
#[derive(Debug)]
pub(super) struct HedgePolicy {
    drives: ShardedRwLock<BTreeMap<DriveId, Arc<DriveLatency>>>,
    /// In microseconds, by size class.
    hedge_delay: [AtomicU64; SIZE_CLASSES],
    responses: AtomicU64,
    tokens: AtomicU64,
    /// The number of avoided drives. Zero lets readers skip the per-drive checks.
    avoided: AtomicUsize,
}

#[derive(Debug, Default)]
struct DriveLatency {
    latency: [Histogram; SIZE_CLASSES],
    state: Mutex<SlowState>,
}

#[derive(Debug, Default)]
struct SlowState {
    late_in_a_row: u32,
    /// When `late_in_a_row` was last raised.
    last_late: Option<Instant>,
    last_response: Option<Instant>,
    avoided: Option<Avoidance>,
}

#[derive(Debug, Clone, Copy)]
struct Avoidance {
    until: Instant,
    period: Duration,
}

impl Default for HedgePolicy {
    fn default() -> Self {
        let first = HEDGE_DELAY_INITIAL.as_micros() as u64;
        Self {
            drives: ShardedRwLock::default(),
            hedge_delay: std::array::from_fn(|_| AtomicU64::new(first)),
            responses: AtomicU64::new(0),
            tokens: AtomicU64::new(TOKENS_MAX),
            avoided: AtomicUsize::new(0),
        }
    }
}

fn size_class(bytes: usize) -> usize {
    SIZE_CLASS_LIMITS.iter().filter(|limit| bytes > **limit).count()
}

impl DriveLatency {
    fn state(&self) -> MutexGuard<'_, SlowState> {
        self.state.lock()
    }

    /// Whether to bypass the drive now. Once the period has ended, the first read that `wanted` the drive is sent to it as a
    /// probe, and a new period starts for all others.
    fn is_avoided(&self, now: Instant, wanted: bool) -> bool {
        match &mut self.state().avoided {
            None => false,
            Some(avoided) if now < avoided.until => true,
            Some(avoided) => {
                if wanted {
                    avoided.until = now + avoided.period;
                }
                false
            }
        }
    }
}

impl HedgePolicy {
    /// How long a read of this size may take before it is hedged.
    pub fn hedge_delay(&self, bytes: usize) -> Duration {
        Duration::from_micros(self.hedge_delay[size_class(bytes)].load(Ordering::Relaxed))
    }

    /// The bitmask of a stripe's positions on drives that are avoided as slow, or 0 if the stripe cannot be decoded without them.
    /// `wanted` is the bitmask that the caller needs. If one of those drives is due for a probe, it is left out, so that this
    /// caller probes it.
    pub fn avoided(&self, stripe: &StripePlacement, wanted: u32) -> u32 {
        if self.avoided.load(Ordering::Relaxed) == 0 {
            return 0;
        }
        let now = Instant::now();
        let drives = stripe.positions.iter().map(|place| self.of(place.drive));
        let avoided = drives.enumerate().filter(|(at, stats)| stats.is_avoided(now, wanted >> at & 1 == 1));
        let avoided = avoided.fold(0u32, |all, (at, _)| all | 1 << at);
        if stripe.shape.geometry.is_decodable((0..32).filter(|at| avoided >> at & 1 == 1)) { avoided } else { 0 }
    }

    pub fn record_response(&self, drive: DriveId, bytes: usize, latency: Duration) {
        let stats = self.of(drive);
        stats.latency[size_class(bytes)].record(latency);
        let mut state = stats.state();
        if latency <= self.hedge_delay(bytes) && std::mem::take(&mut *state).avoided.is_some() {
            self.avoided.fetch_sub(1, Ordering::Relaxed);
            tracing::info!(%drive, "drive is no longer slow; reads use it again");
        }
        state.last_response = Some(Instant::now());
        drop(state);
        let responses = self.responses.fetch_add(1, Ordering::Relaxed) + 1;
        if responses.is_multiple_of(RESPONSES_PER_TOKEN) {
            let more = |tokens: u64| (tokens < TOKENS_MAX).then_some(tokens + 1);
            // An error only means that there are already `TOKENS_MAX` tokens.
            let _full = self.tokens.try_update(Ordering::Relaxed, Ordering::Relaxed, more);
        }
        let rounds = || self.drives.read().len().div_ceil(DRIVES_PER_UPDATE) as u64;
        if responses.is_multiple_of(RESPONSES_PER_UPDATE) && (responses / RESPONSES_PER_UPDATE).is_multiple_of(rounds())
        {
            self.update_delay();
        }
    }

    /// Records the time so far of a read that has become late, because it may be cancelled before it finishes.
    pub fn record_unfinished(&self, drive: DriveId, bytes: usize, latency: Duration) {
        self.of(drive).latency[size_class(bytes)].record(latency);
    }

    /// Records that a read has waited for a whole hedge delay, which began at `since`.
    ///
    /// Delays that overlap count once. Reads that queue at a hard disk are all late together, but decoding around a disk that is
    /// only busy for a moment would make the queues of all others longer. The reads of a silent drive count separately, because five
    /// delays in a row last for seconds on a busy server.
    pub fn record_late(&self, drive: DriveId, since: Instant) {
        let stats = self.of(drive);
        let mut state = stats.state();
        let is_counted = state.last_late.is_some_and(|last| since < last);
        let is_silent = since.elapsed() >= SILENCE_MIN && state.last_response.is_none_or(|last| last <= since);
        if is_counted && (!is_silent || state.avoided.is_some()) {
            return;
        }
        state.last_late = Some(Instant::now());
        state.late_in_a_row += 1;
        let period = match state.avoided {
            Some(Avoidance { period, .. }) => (period * 2).min(AVOID_PERIOD_MAX),
            None if state.late_in_a_row < LATE_MAX => return,
            None => {
                self.avoided.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%drive, latency = ?since.elapsed(), "drive is repeatedly slow; its data is temporarily reconstructed from other drives");
                AVOID_PERIOD_INITIAL
            }
        };
        state.avoided = Some(Avoidance { until: Instant::now() + period, period });
    }

    pub fn try_take_token(&self) -> bool {
        let less = |tokens: u64| tokens.checked_sub(1);
        self.tokens.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    fn of(&self, drive: DriveId) -> Arc<DriveLatency> {
        let known = self.drives.read().get(&drive).cloned();
        known.unwrap_or_else(|| {
            let mut drives = self.drives.write();
            drives.entry(drive).or_default().clone()
        })
    }

    fn update_delay(&self) {
        let drives: Vec<Arc<DriveLatency>> = self.drives.read().values().cloned().collect();
        for (size_class, hedge_delay) in self.hedge_delay.iter().enumerate() {
            let known =
                drives.iter().map(|stats| stats.latency[size_class].quantiles()).filter(|known| known.count > 0);
            let mut each: Vec<Duration> = known.map(|known| known.p95).collect();
            each.sort_unstable();
            if let Some(median) = each.get(each.len() / 2) {
                let delay = (*median * 2).clamp(HEDGE_DELAY_MIN, HEDGE_DELAY_MAX);
                hedge_delay.store(delay.as_micros() as u64, Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{Geometry, SessionId, StripeId, StripeShape, WriteId};

    use super::*;
    use crate::stripe_placement::ChunkLocation;

    fn stripe() -> StripePlacement {
        let write = WriteId { session: SessionId(1), counter: 1 };
        let shape = StripeShape { geometry: Geometry::new(4, 2).unwrap(), chunk_bytes: 4096, block_bytes: 4096 };
        let positions = (0..6).map(|drive| ChunkLocation { drive: DriveId(drive), write }).collect();
        StripePlacement { id: StripeId(write), shape, positions }
    }

    fn responses(policy: &HedgePolicy, drives: std::ops::Range<u64>, latency: Duration) {
        for _ in 0..RESPONSES_PER_UPDATE {
            drives.clone().for_each(|drive| policy.record_response(DriveId(drive), 4096, latency));
        }
    }

    #[test]
    fn hedge_delay_follows_median_drive() {
        let policy = HedgePolicy::default();
        assert_eq!(policy.hedge_delay(1), HEDGE_DELAY_INITIAL);
        responses(&policy, 0..6, Duration::from_micros(300));
        assert_eq!(policy.hedge_delay(4096), HEDGE_DELAY_MIN);
        assert_eq!(policy.hedge_delay(4 << 20), HEDGE_DELAY_INITIAL, "long reads have no samples yet");
        responses(&policy, 0..2, Duration::from_millis(500));
        assert_eq!(policy.hedge_delay(4096), HEDGE_DELAY_MIN, "two slow drives do not change the delay");
        responses(&policy, 0..6, Duration::from_millis(500));
        assert!(policy.hedge_delay(4096) >= Duration::from_millis(900), "the delay grows when all drives are slow");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_drive_is_avoided_and_probed_periodically() {
        let (policy, stripe) = (HedgePolicy::default(), stripe());
        for _ in 1..LATE_MAX {
            policy.record_late(DriveId(2), Instant::now());
        }
        assert_eq!(policy.avoided(&stripe, 0), 0);
        policy.record_late(DriveId(2), Instant::now());
        assert_eq!(policy.avoided(&stripe, 0b100), 0b100);
        tokio::time::advance(AVOID_PERIOD_INITIAL).await;
        assert_eq!(policy.avoided(&stripe, 0b100), 0, "one read probes the drive");
        assert_eq!(policy.avoided(&stripe, 0b100), 0b100, "other reads still avoid it");
        policy.record_late(DriveId(2), Instant::now());
        tokio::time::advance(AVOID_PERIOD_INITIAL).await;
        assert_eq!(policy.avoided(&stripe, 0b100), 0b100, "the period doubles");
        policy.record_response(DriveId(2), 4096, Duration::from_millis(1));
        assert_eq!(policy.avoided(&stripe, 0b100), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn reads_that_are_late_together_count_once_unless_the_drive_is_silent() {
        for is_silent in [false, true] {
            let (policy, since) = (HedgePolicy::default(), Instant::now());
            tokio::time::advance(SILENCE_MIN).await;
            if !is_silent {
                policy.record_response(DriveId(2), 4096, SILENCE_MIN);
            }
            (0..100).for_each(|_| policy.record_late(DriveId(2), since));
            assert_eq!(policy.avoided(&stripe(), 0) != 0, is_silent);
            tokio::time::advance(AVOID_PERIOD_INITIAL).await;
            assert_eq!(policy.avoided(&stripe(), 0), 0, "the period has not been doubled");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn at_most_m_drives_are_avoided() {
        let (policy, stripe) = (HedgePolicy::default(), stripe());
        for drive in 0..3 {
            (0..LATE_MAX).for_each(|_| policy.record_late(DriveId(drive), Instant::now()));
            assert_eq!(policy.avoided(&stripe, 0).count_ones(), [1, 2, 0][drive as usize]);
        }
    }

    #[test]
    fn hedges_are_rate_limited() {
        let policy = HedgePolicy::default();
        assert_eq!((0..100).filter(|_| policy.try_take_token()).count() as u64, TOKENS_MAX);
        responses(&policy, 0..1, Duration::from_millis(1));
        assert_eq!(
            (0..100).filter(|_| policy.try_take_token()).count() as u64,
            RESPONSES_PER_UPDATE / RESPONSES_PER_TOKEN
        );
    }
}
