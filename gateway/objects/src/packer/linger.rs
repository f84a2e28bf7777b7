//! Who is likely to come soon. Pure.
//!
//! Clients that wait for their answers come back with the next object, one after the other. If the first of them left at once, and
//! the next few, each would cost the disks as much as all together, and the rest would wait behind them. So a flush that follows a
//! crowd waits for as many, for about as long as one flush more would take. Where they do not come, because they are far away or
//! have other things to do, it is tried ever more seldom. See `docs/adr/0054-a-crowd-takes-each-step-together.md`.

use std::time::Duration;

use tokio::time::Instant;

/// Fewer are not waited for.
const CROWD_MIN: usize = 4;

/// So many objects, or bytes, are worth their syncs. Who comes behind them gathers while they are written.
const OBJECTS_ENOUGH: usize = 128;
const BYTES_ENOUGH: usize = 512 * 1024;

/// How long a crowd is waited for, however slow the disks are. Timers add up to a millisecond or two.
const PATIENCE_MAX: Duration = Duration::from_millis(16);

/// Each wait in vain doubles the flushes up to the next one, so many times at most.
const DOUBTS_MAX: u32 = 6;

/// What a packer knows of its clients.
#[derive(Debug, Default)]
pub struct AdaptiveLinger {
    /// How many wait for an answer.
    waiting: usize,
    crowd: Option<ExpectedBatch>,
    /// How often more it has waited in vain than not.
    doubts: u32,
    /// Behind so many crowds nobody is expected.
    passes: u32,
}

/// Those who waited for an answer a moment ago.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpectedBatch {
    size: usize,
    /// Until when they are waited for.
    pub until: Instant,
}

impl ExpectedBatch {
    /// Whether so many objects and bytes are all of it, or enough.
    pub fn is_complete(self, objects: usize, bytes: usize) -> bool {
        objects >= self.size.min(OBJECTS_ENOUGH) || bytes >= BYTES_ENOUGH
    }
}

impl AdaptiveLinger {
    /// One more waits.
    pub fn writer_arrived(&mut self) {
        self.waiting += 1;
    }

    /// One has his answer, or has given it up.
    pub fn writer_left(&mut self) {
        self.waiting -= 1;
    }

    /// A flush is about to be answered. Those of other flushes count too, so that a crowd that fell apart comes together again.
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

    /// Whether the next flush may have somebody to wait for.
    pub fn expects_more(&self, now: Instant) -> bool {
        self.crowd.is_some_and(|crowd| now < crowd.until)
    }

    /// Whom it waits for. No other flush does.
    pub fn take(&mut self, now: Instant) -> Option<ExpectedBatch> {
        self.crowd.take().filter(|crowd| now < crowd.until)
    }

    /// It has waited.
    pub fn record_wait(&mut self, came_back: bool) {
        if came_back {
            // Who was answered meanwhile is among them.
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

    /// Who is expected behind a flush that took so long, for which so many waited.
    fn behind(expected: &mut AdaptiveLinger, clients: usize, took: Duration, now: Instant) -> Option<ExpectedBatch> {
        (0..clients).for_each(|_| expected.writer_arrived());
        expected.record_flush(now - took, now);
        (0..clients).for_each(|_| expected.writer_left());
        assert!(!expected.expects_more(now + took));
        expected.take(now)
    }

    #[test]
    fn a_crowd_is_waited_for_as_long_as_its_flush_took_within_a_bound_and_a_few_are_not() {
        let (mut expected, now) = (AdaptiveLinger::default(), Instant::now());
        assert_eq!(behind(&mut expected, CROWD_MIN - 1, MS, now), None);
        assert_eq!(behind(&mut expected, 10, MS, now), Some(ExpectedBatch { size: 10, until: now + MS }));
        assert_eq!(expected.take(now), None, "by one flush");
        assert_eq!(behind(&mut expected, 10, 500 * MS, now).unwrap().until, now + PATIENCE_MAX);
    }

    #[test]
    fn what_is_worth_its_syncs_waits_for_nobody_more() {
        let of = |size| ExpectedBatch { size, until: Instant::now() };
        assert!(!of(10).is_complete(9, 9) && of(10).is_complete(10, 10));
        assert!(of(1000).is_complete(OBJECTS_ENOUGH, 1000) && of(1000).is_complete(1, BYTES_ENOUGH));
    }

    #[test]
    fn those_who_do_not_come_back_are_seldom_waited_for_until_they_do() {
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
