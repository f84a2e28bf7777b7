//! Adaptive linger: how long a flush waits for more writes, based on the size of the previous batch.
//!
//! Closed-loop clients send their next object shortly after each response. Flushing the first few at once would cost as
//! many syncs as a full batch and delay the rest. So the flush after a large batch waits for as many writers, for about
//! the duration of one flush. If they do not return in time, lingering backs off exponentially. See ADR 0054.

use std::time::Duration;

use tokio::time::Instant;

/// The packer does not linger after a smaller batch.
const CROWD_MIN: usize = 4;

/// A batch with this many objects, or bytes, amortizes its syncs and stops lingering.
const OBJECTS_ENOUGH: usize = 128;
const BYTES_ENOUGH: usize = 512 * 1024;

/// The longest linger, however slow the drives are. Timer granularity adds a millisecond or two.
const PATIENCE_MAX: Duration = Duration::from_millis(16);

/// Each unsuccessful linger doubles the number of flushes until the next attempt, up to this exponent.
const DOUBTS_MAX: u32 = 6;

/// The linger state of one packer.
#[derive(Debug, Default)]
pub struct AdaptiveLinger {
    /// Writers that are waiting for a result.
    waiting: usize,
    crowd: Option<ExpectedBatch>,
    /// The backoff exponent: raised by an unsuccessful linger and lowered by a successful one.
    doubts: u32,
    /// How many more large batches pass without lingering.
    passes: u32,
}

/// The writers that the previous flush released and that are expected to write again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpectedBatch {
    size: usize,
    /// The end of the linger.
    pub until: Instant,
}

impl ExpectedBatch {
    /// Whether a batch of this size should stop lingering.
    pub fn is_complete(self, objects: usize, bytes: usize) -> bool {
        objects >= self.size.min(OBJECTS_ENOUGH) || bytes >= BYTES_ENOUGH
    }
}

impl AdaptiveLinger {
    pub fn writer_arrived(&mut self) {
        self.waiting += 1;
    }

    pub fn writer_left(&mut self) {
        self.waiting -= 1;
    }

    /// Records a flush before its results are sent. Writers of other flushes count too, so that a split batch merges
    /// again.
    pub fn record_flush(&mut self, began: Instant, now: Instant) {
        if self.waiting < CROWD_MIN {
            return;
        }
        match self.passes.checked_sub(1) {
            Some(passes) => self.passes = passes,
            None => {
                self.crowd = Some(ExpectedBatch { size: self.waiting, until: now + (now - began).min(PATIENCE_MAX) })
            }
        }
    }

    /// Whether the next flush would linger.
    pub fn expects_more(&self, now: Instant) -> bool {
        self.crowd.is_some_and(|crowd| now < crowd.until)
    }

    /// Takes the expected batch, so that only one flush lingers for it.
    pub fn take(&mut self, now: Instant) -> Option<ExpectedBatch> {
        self.crowd.take().filter(|crowd| now < crowd.until)
    }

    /// Records whether a linger filled its batch.
    pub fn record_wait(&mut self, came_back: bool) {
        if came_back {
            // Writers that were released during the linger are already in this batch.
            self.crowd = None;
            self.doubts = self.doubts.saturating_sub(1);
        } else {
            self.passes = (1 << self.doubts) - 1;
            self.doubts = (self.doubts + 1).min(DOUBTS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Simulates a flush with this many writers and this duration, and returns the expected batch.
    fn behind(expected: &mut AdaptiveLinger, clients: usize, took: Duration, now: Instant) -> Option<ExpectedBatch> {
        (0..clients).for_each(|_| expected.writer_arrived());
        expected.record_flush(now - took, now);
        (0..clients).for_each(|_| expected.writer_left());
        assert!(!expected.expects_more(now + took));
        expected.take(now)
    }

    #[test]
    fn linger_follows_large_batch_for_bounded_flush_duration() {
        let (mut expected, now) = (AdaptiveLinger::default(), Instant::now());
        assert_eq!(behind(&mut expected, CROWD_MIN - 1, MS, now), None);
        assert_eq!(behind(&mut expected, 10, MS, now), Some(ExpectedBatch { size: 10, until: now + MS }));
        assert_eq!(expected.take(now), None, "only one flush lingers");
        assert_eq!(behind(&mut expected, 10, 500 * MS, now).unwrap().until, now + PATIENCE_MAX);
    }

    #[test]
    fn sufficient_batch_stops_lingering() {
        let of = |size| ExpectedBatch { size, until: Instant::now() };
        assert!(!of(10).is_complete(9, 9) && of(10).is_complete(10, 10));
        assert!(of(1000).is_complete(OBJECTS_ENOUGH, 1000) && of(1000).is_complete(1, BYTES_ENOUGH));
    }

    #[test]
    fn linger_backs_off_until_writers_return() {
        let (mut expected, now) = (AdaptiveLinger::default(), Instant::now());
        let mut waits = |flushes: usize, come_back| {
            let waited = |_| behind(&mut expected, 10, MS, now).map(|_| expected.record_wait(come_back));
            (0..flushes).filter_map(waited).count()
        };
        assert_eq!(waits(63, false), 6);
        assert_eq!(waits(640, false), 10);
        assert_eq!(waits(100, true), 100);
    }
}
