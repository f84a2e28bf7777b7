//! Paces garbage collection by client latency, with a second instance of the [adaptive throttle](super::adaptive). Pure.
//!
//! Deletions do not share the budget of rebuilds, so neither can starve the other. The operator's limit and a pause do not
//! apply to them, because they move no data and free the space that everything else needs.

use std::time::Duration;

use cairn_core::MonotonicTime;

use super::BURST;
use super::adaptive::{AdaptiveThrottle, Sample};

/// What one request to a drive counts as. The throttle's floor is then 128 requests per second and node.
const REQUEST_BYTES: u64 = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct DeletionThrottle {
    controller: AdaptiveThrottle,
    /// The time of the next request, on the monotonic clock.
    next: Duration,
    requests: u64,
}

impl DeletionThrottle {
    pub(super) fn update(&mut self, sample: Sample) {
        self.controller.update(Sample { moved: std::mem::take(&mut self.requests) * REQUEST_BYTES, ..sample });
    }

    /// Schedules a request and returns how long it must wait, or `None` while the baseline is being measured.
    pub(super) fn schedule(&mut self, now: MonotonicTime) -> Option<Duration> {
        let nanos = match self.controller.bytes_per_second() {
            Some(rate) => (REQUEST_BYTES * 1_000_000_000).checked_div(rate)?,
            None => 0,
        };
        let start = self.next.max(now.0.saturating_sub(BURST));
        (self.next, self.requests) = (start + Duration::from_nanos(nanos), self.requests + 1);
        Some(start.saturating_sub(now.0))
    }
}
