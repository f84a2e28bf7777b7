//! The scrubber, which periodically reads every chunk from the device to detect latent corruption.
//!
//! ```text
//! durable position -> one segment   -> read and verify each block -> report damage to repair
//!        ^                                        |
//!        +--- every few minutes, and at the end --+      rate-limited to finish within half of the period
//! ```
//!
//! A pass visits chunks in their order on the disk. Segments that are added meanwhile are left to the next pass, and deleted
//! chunks are skipped. After a restart the pass resumes from the last saved position, repeating at most a few minutes of
//! work. If the pass had found damage before the restart, another follows immediately, because damage reports are kept
//! only in memory.
//!
//! This file contains the schedule and the rate limiter, `position` the saved state, and `task` the loop.

mod position;
mod task;

use std::fmt::Debug;
use std::time::Duration;

use cairn_core::units::MIB;
use cairn_core::{ChunkError, ChunkName, DriveId, WallTime};
use cairn_journal::RecordLocation;

pub(crate) use self::position::Position;
pub use self::task::Scrub;

/// Receives damage reports. The repair service verifies each report before acting on it.
pub trait DamageSink: Send + Sync + Debug + 'static {
    /// Reports a chunk that is corrupt or unreadable ([`ChunkError::Damaged`]), or whose state could not be determined
    /// (any other error). Must not block.
    fn damaged(&self, chunk: ChunkName, drive: DriveId, error: &ChunkError);
}

#[derive(Debug, Clone)]
pub struct ScrubConfig {
    /// The time between the starts of consecutive passes.
    pub period: Duration,
    /// The minimum rate, so that a small drive finishes quickly.
    pub bytes_per_second_min: u64,
    /// The maximum rate, which protects foreground I/O even if the pass then exceeds its period.
    pub bytes_per_second_max: u64,
    /// How often the position is saved during a pass.
    pub save_interval: Duration,
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self {
            period: Duration::from_secs(14 * 24 * 3600),
            bytes_per_second_min: MIB,
            bytes_per_second_max: 64 * MIB,
            save_interval: Duration::from_secs(300),
        }
    }
}

impl ScrubConfig {
    /// The rate that completes a pass in half of the period, clamped to the configured range.
    pub fn bytes_per_second(&self, live_bytes: u64) -> u64 {
        let half = (self.period.as_secs() / 2).max(1);
        let minimum = self.bytes_per_second_min.max(1);
        (live_bytes / half).clamp(minimum, self.bytes_per_second_max.max(minimum))
    }

    /// The time until the next pass. An unfinished pass resumes immediately. The delay never exceeds one period, even
    /// if the wall clock was set back.
    pub(crate) fn time_until_next_pass(&self, position: &Position, now: WallTime) -> Duration {
        let (Some(started), None) = (position.started, position.after) else { return Duration::ZERO };
        if !position.finished {
            return Duration::ZERO;
        }
        let period_ms = u64::try_from(self.period.as_millis()).unwrap_or(u64::MAX);
        let passed_ms = now.0.saturating_sub(started.0);
        Duration::from_millis(period_ms.saturating_sub(passed_ms))
    }
}

/// Limits the read rate. Time spent reading counts toward the delay.
#[derive(Debug)]
pub(crate) struct ScrubPacer {
    /// The earliest time of the next read that keeps the scrub within the configured rate.
    due: Duration,
}

impl ScrubPacer {
    pub(crate) fn new(now: Duration) -> Self {
        Self { due: now }
    }

    /// Accounts for `bytes` and returns how long to wait.
    pub(crate) fn delay_after(&mut self, bytes: u64, bytes_per_second: u64, now: Duration) -> Duration {
        assert!(bytes_per_second > 0, "the rate must be positive");
        // If the scrub has fallen behind, let it catch up by at most `BURST_MAX`, so that it does not exceed the rate for long.
        self.due = self.due.max(now.saturating_sub(BURST_MAX)) + time_at_rate(bytes, bytes_per_second);
        self.due.saturating_sub(now)
    }
}

/// After a stall, the scrub may read without pauses until it has caught up by at most this much time.
const BURST_MAX: Duration = Duration::from_secs(1);

fn time_at_rate(bytes: u64, bytes_per_second: u64) -> Duration {
    let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(bytes_per_second);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScrubProgress {
    /// The current or last pass, counted from 1. It is 0 before the first pass.
    pub pass: u64,
    pub started: Option<WallTime>,
    pub finished: bool,
    /// The last chunk checked. `None` at the start and at the end of a pass.
    pub after: Option<RecordLocation>,
    pub chunks: u64,
    pub bytes: u64,
    /// The number of chunks in this pass that were corrupt or unreadable.
    pub damaged: u64,
}

#[cfg(test)]
mod tests;
