//! How a gateway that is told to end takes leave of its clients.
//!
//! ```text
//! told to end -> /health/ready says why not, and each answer ends its connection
//!             -> where somebody goes by that: serves on, until he has noticed
//!             -> no more connections; who has one is answered once more, and running requests finish  (server)
//! ```
//! A balancer sends requests until it has asked several times whether it should, and heard that it should not. A gateway that nobody
//! asks ends without that wait.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_core::{Clock, Elapsed};
use tokio_util::sync::CancellationToken;

/// Who asks less often than this whether a gateway is ready sends no requests by the answer.
const ASKED_EVERY_MAX: Duration = Duration::from_secs(30);

/// Whether a gateway is leaving, and who has to notice.
#[derive(Debug)]
pub struct Shutdown {
    patience: Duration,
    clock: Arc<dyn Clock>,
    /// When somebody last asked whether requests can be answered.
    asked: Mutex<Option<Elapsed>>,
    begun: CancellationToken,
    hurried: CancellationToken,
}

impl Shutdown {
    /// A gateway that stays. When it leaves, balancers have `patience` to notice.
    pub fn new(patience: Duration, clock: Arc<dyn Clock>) -> Self {
        let (begun, hurried) = (CancellationToken::new(), CancellationToken::new());
        Self { patience, clock, asked: Mutex::default(), begun, hurried }
    }

    /// Takes note of a question whether requests can be answered.
    pub fn record_probe(&self) {
        *self.asked.lock().unwrap_or_else(PoisonError::into_inner) = Some(self.clock.elapsed());
    }

    /// From now on whoever asks is told.
    pub fn begin(&self) {
        self.begun.cancel();
    }

    /// Whether it has begun.
    pub fn is_draining(&self) -> bool {
        self.begun.is_cancelled()
    }

    /// No more time is left to anybody.
    pub fn skip_delay(&self) {
        self.hurried.cancel();
    }

    /// Begins, and waits until whoever sends requests by what he is told has had the time to notice.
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
    async fn time_is_left_to_who_asks_and_to_nobody_else() {
        let clock = ManualClock::at(WallTime(0));
        let leaving = Shutdown::new(PATIENCE, clock.clone());
        assert!(!leaving.is_draining());
        assert_eq!(waited(&leaving).await, Duration::ZERO, "nobody has asked");
        leaving.record_probe();
        clock.advance(ASKED_EVERY_MAX / 2);
        assert!(waited(&leaving).await >= PATIENCE);
        clock.advance(ASKED_EVERY_MAX / 2);
        assert_eq!(waited(&leaving).await, Duration::ZERO, "nobody asks any more");
        leaving.record_probe();
        leaving.skip_delay();
        assert_eq!(waited(&leaving).await, Duration::ZERO, "it was told to hurry");
    }
}
