//! Tests of `http::shutdown`.

use std::time::Duration;

use cairn_core::WallTime;
use cairn_core::clock::ManualClock;
use cairn_gateway::http::shutdown::{PROBE_INTERVAL_MAX, Shutdown};
use tokio::time::Instant;

const DRAIN_DELAY: Duration = Duration::from_secs(10);

async fn waited(shutdown: &Shutdown) -> Duration {
    let started = Instant::now();
    shutdown.drained().await;
    assert!(shutdown.is_draining());
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn drain_delay_applies_only_after_recent_probe() {
    let clock = ManualClock::at(WallTime(0));
    let shutdown = Shutdown::new(DRAIN_DELAY, clock.clone());
    assert!(!shutdown.is_draining());
    assert_eq!(waited(&shutdown).await, Duration::ZERO, "never probed");
    shutdown.record_probe();
    clock.advance(PROBE_INTERVAL_MAX / 2);
    assert!(waited(&shutdown).await >= DRAIN_DELAY);
    clock.advance(PROBE_INTERVAL_MAX / 2);
    assert_eq!(waited(&shutdown).await, Duration::ZERO, "the last probe is too old");
    shutdown.record_probe();
    shutdown.skip_delay();
    assert_eq!(waited(&shutdown).await, Duration::ZERO, "the delay was skipped");
}
