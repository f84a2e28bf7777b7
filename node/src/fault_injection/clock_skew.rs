//! A calendar that is wrong on purpose: what a node does beside others can be seen with a real process.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Clock, Elapsed, WallTime};

/// Another clock, ahead by so much.
#[derive(Debug)]
pub struct WrongClock {
    clock: Arc<dyn Clock>,
    ahead: Duration,
}

impl WrongClock {
    /// The clock itself where nothing is to be wrong with it.
    pub fn over(clock: Arc<dyn Clock>, ahead: Duration) -> Arc<dyn Clock> {
        if ahead.is_zero() { clock } else { Arc::new(Self { clock, ahead }) }
    }
}

impl Clock for WrongClock {
    fn wall(&self) -> WallTime {
        WallTime(self.clock.wall().0 + u64::try_from(self.ahead.as_millis()).unwrap_or(0))
    }

    fn elapsed(&self) -> Elapsed {
        self.clock.elapsed()
    }
}
