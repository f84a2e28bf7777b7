//! A wall clock that runs ahead, for testing clock skew between real processes.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Clock, MonotonicTime, WallTime};

/// Adds a fixed offset to another clock's wall time.
#[derive(Debug)]
pub struct SkewedClock {
    clock: Arc<dyn Clock>,
    ahead: Duration,
}

impl SkewedClock {
    /// Returns `clock` itself if the offset is zero.
    pub fn wrap(clock: Arc<dyn Clock>, ahead: Duration) -> Arc<dyn Clock> {
        if ahead.is_zero() { clock } else { Arc::new(Self { clock, ahead }) }
    }
}

impl Clock for SkewedClock {
    fn wall(&self) -> WallTime {
        WallTime(self.clock.wall().0 + u64::try_from(self.ahead.as_millis()).unwrap_or(0))
    }

    fn elapsed(&self) -> MonotonicTime {
        self.clock.elapsed()
    }
}
