//! The clocks of one machine: a wall clock that can jump, and a monotonic clock that drifts.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use cairn_core::{Clock, MonotonicTime, WallTime};
use tokio::time::Instant;

/// The true wall-clock time at the start of a simulation.
const START_MS: i64 = 1_700_000_000_000;

/// Both clocks follow tokio's paused clock.
#[derive(Debug)]
pub struct MachineClock {
    start: Instant,
    wall_offset_ms: AtomicI64,
    /// The drift of the monotonic clock, in parts per million.
    drift: i64,
}

impl MachineClock {
    pub fn new(wall_offset_ms: i64, drift: i64) -> Arc<Self> {
        Arc::new(Self { start: Instant::now(), wall_offset_ms: AtomicI64::new(wall_offset_ms), drift })
    }

    pub fn jump(&self, by_ms: i64) {
        self.wall_offset_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    pub fn set_offset(&self, ms: i64) {
        self.wall_offset_ms.store(ms, Ordering::Relaxed);
    }

    pub fn without_offset_ms(&self) -> i64 {
        START_MS + self.nanos() / 1_000_000
    }

    fn nanos(&self) -> i64 {
        let nanos = i64::try_from(self.start.elapsed().as_nanos()).unwrap();
        nanos + nanos / 1_000_000 * self.drift
    }
}

impl Clock for MachineClock {
    fn wall(&self) -> WallTime {
        let ms = self.without_offset_ms() + self.wall_offset_ms.load(Ordering::Relaxed);
        WallTime(u64::try_from(ms).unwrap())
    }

    fn elapsed(&self) -> MonotonicTime {
        MonotonicTime(Duration::from_nanos(u64::try_from(self.nanos()).unwrap()))
    }
}
