//! Measures the mean rate of rebuilds, for the durability estimate. Time in which a rebuild waits for a drive or for an
//! operator does not count; throttling does.

use std::time::Duration;

use cairn_core::MonotonicTime;

use crate::status::jobs::{RepairJob, RepairJobKind};

/// No rate is reported until rebuilds have run this long in total, because a short one mostly measures caches and start-up.
const MEASURED_MIN: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct RebuildMeter {
    /// The time of the last observation and the bytes rebuilt until then, if a rebuild was running at that time.
    running: Option<(MonotonicTime, u64)>,
    bytes: u64,
    time: Duration,
}

impl RebuildMeter {
    /// Returns the rate in bytes per second, once enough has been measured.
    pub fn observe(&mut self, jobs: &[RepairJob], now: MonotonicTime) -> Option<u64> {
        let job = jobs.iter().find(|job| job.kind == RepairJobKind::Rebuild);
        if let Some(((then, bytes_then), job)) = self.running.zip(job) {
            self.bytes += job.bytes_done.saturating_sub(bytes_then);
            self.time += now.since(then);
        }
        // A rebuild without a target drive has work left but no rate, and does not count as running.
        let is_running =
            |job: &&RepairJob| job.chunks_left > 0 && job.blocked_by.is_none() && job.bytes_per_second.is_some();
        self.running = job.filter(is_running).map(|job| (now, job.bytes_done));
        (self.time >= MEASURED_MIN).then(|| self.bytes / self.time.as_secs()).filter(|rate| *rate > 0)
    }
}
