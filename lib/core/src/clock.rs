//! The clock interface. Wall clock time is for display and protocols; monotonic time is for timeouts.

use core::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// Wall clock time in milliseconds since the Unix epoch. Changes are ordered by the log, never by this.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode, Serialize, Deserialize)]
#[cbor(transparent)]
#[serde(transparent)]
pub struct WallTime(#[n(0)] pub u64);

impl WallTime {
    /// The end of the year 9999, the last moment that HTTP dates and RFC 3339 can express.
    pub const LATEST: Self = Self(253_402_300_799_999);

    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// Converts to `SystemTime`, clamped to [`Self::LATEST`] because date formatters panic beyond it.
    pub fn to_system(self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.min(Self::LATEST).0)
    }
}

impl fmt::Debug for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0)
    }
}

/// A reading of the monotonic clock. Only differences within one process are meaningful.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct MonotonicTime(pub Duration);

impl MonotonicTime {
    /// The time since `earlier`, saturating at zero.
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// A source of time. Sleeping uses tokio's timer, which simulations pause.
pub trait Clock: Send + Sync + fmt::Debug + 'static {
    fn wall(&self) -> WallTime;
    fn elapsed(&self) -> MonotonicTime;
}

#[derive(Debug)]
pub struct SystemClock {
    start: Instant,
}

impl SystemClock {
    pub fn start() -> Arc<Self> {
        Arc::new(Self { start: Instant::now() })
    }
}

impl Clock for SystemClock {
    fn wall(&self) -> WallTime {
        #[expect(clippy::disallowed_methods, reason = "the only permitted access to the system clock")]
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        WallTime(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX))
    }

    fn elapsed(&self) -> MonotonicTime {
        MonotonicTime(self.start.elapsed())
    }
}

/// A clock that follows tokio's timer, which tests and simulations pause.
#[derive(Debug)]
pub struct SimulatedClock {
    start: tokio::time::Instant,
    wall_at_start: WallTime,
}

impl SimulatedClock {
    pub fn at(wall: WallTime) -> Arc<Self> {
        Arc::new(Self { start: tokio::time::Instant::now(), wall_at_start: wall })
    }
}

impl Clock for SimulatedClock {
    fn wall(&self) -> WallTime {
        WallTime(self.wall_at_start.0 + self.start.elapsed().as_millis() as u64)
    }

    fn elapsed(&self) -> MonotonicTime {
        MonotonicTime(self.start.elapsed())
    }
}

/// A clock that tests and simulations advance explicitly.
#[derive(Debug)]
pub struct ManualClock {
    wall_ms: AtomicU64,
    elapsed_ms: AtomicU64,
}

impl ManualClock {
    pub fn at(wall: WallTime) -> Arc<Self> {
        Arc::new(Self { wall_ms: AtomicU64::new(wall.0), elapsed_ms: AtomicU64::new(0) })
    }

    /// Advances both the wall clock and the monotonic clock.
    pub fn advance(&self, by: Duration) {
        let ms = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
        self.wall_ms.fetch_add(ms, Ordering::SeqCst);
        self.elapsed_ms.fetch_add(ms, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn wall(&self) -> WallTime {
        WallTime(self.wall_ms.load(Ordering::SeqCst))
    }

    fn elapsed(&self) -> MonotonicTime {
        MonotonicTime(Duration::from_millis(self.elapsed_ms.load(Ordering::SeqCst)))
    }
}
