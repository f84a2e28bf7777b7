//! Graceful shutdown of a gateway.
//!
//! ```text
//! shutdown begins -> /health/ready fails, and each response closes its connection
//!                 -> if readiness is being polled: keep serving for the drain delay
//!                 -> stop accepting; running requests finish (see `server`)
//! ```
//! A load balancer keeps sending requests until several probes have failed. A gateway that is not being probed skips
//! the delay.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{Clock, MonotonicTime};
use tokio_util::sync::CancellationToken;

/// If the last readiness probe is older than this, assume that there is no load balancer.
pub const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct Shutdown {
    drain_delay: Duration,
    clock: Arc<dyn Clock>,
    last_probe: Mutex<Option<MonotonicTime>>,
    initiated: CancellationToken,
    delay_skipped: CancellationToken,
}

impl Shutdown {
    /// `drain_delay` is the time that load balancers get to notice a shutdown.
    pub fn new(drain_delay: Duration, clock: Arc<dyn Clock>) -> Self {
        let (initiated, delay_skipped) = (CancellationToken::new(), CancellationToken::new());
        Self { drain_delay, clock, last_probe: Mutex::default(), initiated, delay_skipped }
    }

    pub fn record_probe(&self) {
        *self.last_probe.lock() = Some(self.clock.elapsed());
    }

    /// Makes readiness probes fail from now on.
    pub fn begin(&self) {
        self.initiated.cancel();
    }

    /// Cancelled when the shutdown begins.
    pub fn token(&self) -> CancellationToken {
        self.initiated.child_token()
    }

    pub fn is_draining(&self) -> bool {
        self.initiated.is_cancelled()
    }

    /// Ends the drain delay early.
    pub fn skip_delay(&self) {
        self.delay_skipped.cancel();
    }

    /// Begins the shutdown, and waits for the drain delay if readiness was probed recently.
    pub async fn drained(&self) {
        self.begin();
        let last_probe = *self.last_probe.lock();
        if last_probe.is_some_and(|last_probe| self.clock.elapsed().since(last_probe) < PROBE_INTERVAL_MAX) {
            let waited = tokio::time::timeout(self.drain_delay, self.delay_skipped.cancelled()).await;
            waited.unwrap_or_default();
        }
    }
}
