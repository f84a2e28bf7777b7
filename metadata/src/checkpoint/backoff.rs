//! Backoff after failed compactions, by size. A failure postpones compactions of more than half its size and no others, so
//! the compactor falls back to smaller plans at once and keeps the number of runs down while a large one cannot succeed.

use std::time::Duration;

use cairn_core::backoff::Backoff;
use tokio::time::Instant;

const DELAY_MIN: Duration = Duration::from_secs(10);
const DELAY_MAX: Duration = Duration::from_secs(300);

/// The delay is at least this many times as long as the failed attempt took. A compaction that fails after an hour must
/// leave most of the time to those that succeed.
const DELAY_FACTOR: u32 = 4;

/// The limits that failed compactions have set.
#[derive(Debug)]
pub struct CompactionBackoff {
    /// Pairs of input size and expiry. Each size is at most half of the one before, so there are at most 64.
    limits: Vec<(u64, Instant)>,
    delays: Backoff,
}

impl Default for CompactionBackoff {
    fn default() -> Self {
        Self { limits: Vec::new(), delays: Backoff::new(DELAY_MIN, DELAY_MAX) }
    }
}

impl CompactionBackoff {
    /// Records that a compaction of `input_bytes` ran from `started` until `now` and failed. Returns the delay.
    pub fn failed(&mut self, input_bytes: u64, started: Instant, now: Instant) -> Duration {
        let delay = self.delays.next_delay().max((now - started) * DELAY_FACTOR);
        self.limits.push((input_bytes / 2, now + delay));
        delay
    }

    /// The most bytes that a compaction may read now; `None` if there is no limit.
    pub fn limit(&mut self, now: Instant) -> Option<u64> {
        self.limits.retain(|&(_, expiry)| expiry > now);
        self.limits.iter().map(|&(bytes, _)| bytes).min()
    }

    pub fn next_expiry(&self) -> Option<Instant> {
        self.limits.iter().map(|&(_, expiry)| expiry).min()
    }
}
