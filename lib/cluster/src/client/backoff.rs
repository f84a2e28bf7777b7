//! Exponential backoff with jitter for reconnecting to an unreachable peer.

use std::time::Duration;

use cairn_core::backoff::Backoff;
use tokio::time::Instant;

const DELAY_MIN: Duration = Duration::from_millis(50);

/// The longest delay. It bounds how long this node takes to reconnect to a peer that has come back.
const DELAY_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct ReconnectBackoff {
    delays: Backoff,
    until: Option<Instant>,
}

impl Default for ReconnectBackoff {
    fn default() -> Self {
        Self { delays: Backoff::new(DELAY_MIN, DELAY_MAX), until: None }
    }
}

impl ReconnectBackoff {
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
        self.until = Some(now + self.delays.next_with_jitter(random));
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
        let mut backoff = ReconnectBackoff::default();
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
