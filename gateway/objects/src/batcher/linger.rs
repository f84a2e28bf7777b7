//! Adaptive linger: how long a flush waits for more writes, based on the size of the previous batch.
//!
//! A closed-loop client sends its next object shortly after each response. If the first few of these objects were flushed at
//! once, they would cost as many syncs as a full batch, and delay the rest. After a large batch, the next flush therefore waits
//! until the same number of writers is back, for at most the duration of the previous flush. If they do not return in time, the
//! batcher lingers exponentially less often.

use std::time::Duration;

use tokio::time::Instant;

/// The batcher lingers only after a flush at whose end at least this many writers were waiting.
const BATCH_SIZE_MIN: usize = 4;

/// The batcher stops lingering once a batch has this many objects or `TARGET_BYTES`, which is enough to amortize its syncs.
const TARGET_OBJECTS: usize = 128;
const TARGET_BYTES: usize = 512 * 1024;

/// The longest linger, however slow the drives are. Timer granularity adds a millisecond or two.
const LINGER_MAX: Duration = Duration::from_millis(16);

/// Each unsuccessful linger doubles the number of flushes until the next attempt, up to this exponent.
const BACKOFF_MAX: u32 = 6;

#[derive(Debug, Default)]
pub struct AdaptiveLinger {
    waiting: usize,
    batch: Option<ExpectedBatch>,
    /// The backoff exponent: raised by an unsuccessful linger and lowered by a successful one.
    backoff: u32,
    /// How many more large batches pass without lingering.
    skips: u32,
}

/// The writers that the previous flush released and that are expected to write again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpectedBatch {
    size: usize,
    pub until: Instant,
}

impl ExpectedBatch {
    /// Whether a batch of this size should stop lingering.
    pub fn is_complete(self, objects: usize, bytes: usize) -> bool {
        objects >= self.size.min(TARGET_OBJECTS) || bytes >= TARGET_BYTES
    }
}

impl AdaptiveLinger {
    pub fn writer_arrived(&mut self) {
        self.waiting += 1;
    }

    pub fn writer_left(&mut self) {
        self.waiting -= 1;
    }

    /// Records a flush that has ended, before its results are sent. The next batch is expected to have all writers that are now
    /// waiting, including those of other flushes, so that clients that were split over two batches merge into one again.
    pub fn record_flush(&mut self, started: Instant, now: Instant) {
        if self.waiting < BATCH_SIZE_MIN {
            return;
        }
        match self.skips.checked_sub(1) {
            Some(skips) => self.skips = skips,
            None => {
                self.batch = Some(ExpectedBatch { size: self.waiting, until: now + (now - started).min(LINGER_MAX) })
            }
        }
    }

    /// Whether the next flush would linger.
    pub fn expects_more(&self, now: Instant) -> bool {
        self.batch.is_some_and(|batch| now < batch.until)
    }

    /// Takes the expected batch, so that only one flush lingers for it.
    pub fn take(&mut self, now: Instant) -> Option<ExpectedBatch> {
        self.batch.take().filter(|batch| now < batch.until)
    }

    pub fn record_wait(&mut self, filled: bool) {
        if filled {
            // Expect no further batch: the writers that were released during the linger are already in this one.
            self.batch = None;
            self.backoff = self.backoff.saturating_sub(1);
        } else {
            self.skips = (1 << self.backoff) - 1;
            self.backoff = (self.backoff + 1).min(BACKOFF_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Simulates a flush with this many writers and this duration, and returns the expected batch.
    fn after_flush(
        linger: &mut AdaptiveLinger,
        clients: usize,
        elapsed: Duration,
        now: Instant,
    ) -> Option<ExpectedBatch> {
        (0..clients).for_each(|_| linger.writer_arrived());
        linger.record_flush(now - elapsed, now);
        (0..clients).for_each(|_| linger.writer_left());
        assert!(!linger.expects_more(now + elapsed));
        linger.take(now)
    }

    #[test]
    fn linger_follows_large_batch_for_bounded_flush_duration() {
        let (mut linger, now) = (AdaptiveLinger::default(), Instant::now());
        assert_eq!(after_flush(&mut linger, BATCH_SIZE_MIN - 1, MS, now), None);
        assert_eq!(after_flush(&mut linger, 10, MS, now), Some(ExpectedBatch { size: 10, until: now + MS }));
        assert_eq!(linger.take(now), None, "only one flush lingers");
        assert_eq!(after_flush(&mut linger, 10, 500 * MS, now).unwrap().until, now + LINGER_MAX);
    }

    #[test]
    fn sufficient_batch_stops_lingering() {
        let of = |size| ExpectedBatch { size, until: Instant::now() };
        assert!(!of(10).is_complete(9, 9) && of(10).is_complete(10, 10));
        assert!(of(1000).is_complete(TARGET_OBJECTS, 1000) && of(1000).is_complete(1, TARGET_BYTES));
    }

    #[test]
    fn linger_backs_off_until_writers_return() {
        let (mut linger, now) = (AdaptiveLinger::default(), Instant::now());
        let mut waits = |flushes: usize, filled| {
            let waited = |_| after_flush(&mut linger, 10, MS, now).map(|_| linger.record_wait(filled));
            (0..flushes).filter_map(waited).count()
        };
        assert_eq!(waits(63, false), 6);
        assert_eq!(waits(640, false), 10);
        assert_eq!(waits(100, true), 100);
    }
}
