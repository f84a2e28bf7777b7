//! Graceful shutdown of a gateway.
//!
//! ```text
//! shutdown begins -> /health/ready fails, and each response closes its connection
//!                 -> if readiness is being polled: keep serving for the drain delay
//!                 -> stop accepting; running requests finish (see `server`)
//! ```
//! A load balancer keeps sending requests until several probes have failed. A gateway that is not being probed skips
//! the delay.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_core::{Clock, Elapsed};
use tokio_util::sync::CancellationToken;

/// If the last readiness probe is older than this, assume that there is no load balancer.
const ASKED_EVERY_MAX: Duration = Duration::from_secs(30);

/// The shutdown state of a gateway.
#[derive(Debug)]
pub struct Shutdown {
    patience: Duration,
    clock: Arc<dyn Clock>,
    asked: Mutex<Option<Elapsed>>,
    begun: CancellationToken,
    hurried: CancellationToken,
}

impl Shutdown {
    /// `drain_delay` is the time that load balancers get to notice a shutdown.
    pub fn new(patience: Duration, clock: Arc<dyn Clock>) -> Self {
        let (begun, hurried) = (CancellationToken::new(), CancellationToken::new());
        Self { patience, clock, asked: Mutex::default(), begun, hurried }
    }

    /// Records a readiness probe.
    pub fn record_probe(&self) {
        *self.asked.lock().unwrap_or_else(PoisonError::into_inner) = Some(self.clock.elapsed());
    }

    /// Makes readiness probes fail from now on.
    pub fn begin(&self) {
        self.begun.cancel();
    }

    pub fn is_draining(&self) -> bool {
        self.begun.is_cancelled()
    }

    /// Ends the drain delay early.
    pub fn skip_delay(&self) {
        self.hurried.cancel();
    }

    /// Begins the shutdown, and waits for the drain delay if readiness was probed recently.
    pub async fn drained(&self) {
        self.begin();
        let asked = *self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        if asked.is_some_and(|asked| self.clock.elapsed().since(asked) < ASKED_EVERY_MAX) {
            let waited = tokio::time::timeout(self.patience, self.hurried.cancelled()).await;
            waited.unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::WallTime;
    use cairn_core::clock::ManualClock;
    use tokio::time::Instant;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(10);

    async fn waited(leaving: &Shutdown) -> Duration {
        let began = Instant::now();
        leaving.drained().await;
        assert!(leaving.is_draining());
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn drain_delay_applies_only_after_recent_probe() {
        let clock = ManualClock::at(WallTime(0));
        let leaving = Shutdown::new(PATIENCE, clock.clone());
        assert!(!leaving.is_draining());
        assert_eq!(waited(&leaving).await, Duration::ZERO, "never probed");
        leaving.record_probe();
        clock.advance(ASKED_EVERY_MAX / 2);
        assert!(waited(&leaving).await >= PATIENCE);
        clock.advance(ASKED_EVERY_MAX / 2);
        assert_eq!(waited(&leaving).await, Duration::ZERO, "the last probe is too old");
        leaving.record_probe();
        leaving.skip_delay();
        assert_eq!(waited(&leaving).await, Duration::ZERO, "the delay was skipped");
    }
}
