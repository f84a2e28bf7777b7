//! Exponential backoff with jitter for reconnecting to an unreachable peer.

use std::time::Duration;

use tokio::time::Instant;

const DELAY_MIN: Duration = Duration::from_millis(50);

/// Bounds how long it takes to notice that a peer is back, even if it does not contact this node.
const DELAY_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Backoff {
    failures: u32,
    until: Option<Instant>,
}

impl Backoff {
    /// The time until the next attempt is allowed, or `None` if it is allowed now.
    pub(super) fn remaining(&self, now: Instant) -> Option<Duration> {
        self.until.and_then(|until| until.checked_duration_since(now)).filter(|remaining| !remaining.is_zero())
    }

    /// Concurrent failures count as one. Half of the delay is random, so that nodes that lost the same peer do not all
    /// reconnect at once.
    pub(super) fn record_failure(&mut self, now: Instant, random: u64) {
        if self.remaining(now).is_some() {
            return;
        }
        let longest = DELAY_MIN.saturating_mul(1 << self.failures.min(10)).min(DELAY_MAX);
        let half = longest / 2;
        let jitter = Duration::from_nanos(random % (half.as_nanos() as u64 + 1));
        self.failures = self.failures.saturating_add(1);
        self.until = Some(now + half + jitter);
    }

    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn delay_grows_to_maximum_and_resets_on_success() {
        let mut now = Instant::now();
        let mut backoff = Backoff::default();
        assert_eq!(backoff.remaining(now), None);
        let mut before = Duration::ZERO;
        for round in 0..20u64 {
            backoff.record_failure(now, round.wrapping_mul(0x9E37_79B9_7F4A_7C15));
            let remaining = backoff.remaining(now).unwrap();
            assert!(remaining <= DELAY_MAX && remaining >= DELAY_MIN / 2, "{remaining:?}");
            assert!(remaining >= before / 4, "the delay grows, apart from jitter");
            backoff.record_failure(now, 0);
            assert_eq!(backoff.remaining(now), Some(remaining), "concurrent failures count once");
            before = remaining;
            now += remaining;
            assert_eq!(backoff.remaining(now), None);
        }
        assert!(before >= DELAY_MAX / 2);
        backoff.record_failure(now, 0);
        backoff.reset();
        assert_eq!(backoff.remaining(now), None);
    }
}
