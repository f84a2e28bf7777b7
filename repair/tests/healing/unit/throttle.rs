//! Tests of `throttle`.

mod memory;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use cairn_core::{Clock, MonotonicTime, WallTime};
use cairn_repair::throttle::{Halted, RateLimiter, Urgency};
use cairn_state_machine::rows::repair::RepairSettingsRow;
use tokio::time::Instant;

#[derive(Debug)]
struct PausedClock(Instant);

impl Clock for PausedClock {
    fn wall(&self) -> WallTime {
        WallTime(0)
    }

    fn elapsed(&self) -> MonotonicTime {
        MonotonicTime(self.0.elapsed())
    }
}

const MIB: u64 = 1 << 20;

fn divisors(limiter: &RateLimiter) -> [u32; 3] {
    [Urgency::Critical, Urgency::Degraded, Urgency::Normal].map(|urgency| limiter.share_divisor(urgency))
}

#[tokio::test(start_paused = true)]
async fn shares_apply_only_while_there_are_clients() {
    let limiter = RateLimiter::new(Arc::new(PausedClock(Instant::now())));
    limiter.watch_clients(Arc::new(AtomicBool::new(true)));
    assert_eq!(divisors(&limiter), [1, 2, 4]);
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(divisors(&limiter), [1; 3]);
    limiter.record_remote_clients(true);
    assert_eq!(divisors(&limiter), [1, 2, 4]);
    assert!(!limiter.has_local_clients(), "the nodes would keep each other yielding");
    limiter.apply_settings(RepairSettingsRow { ignore_client_load: true, ..RepairSettingsRow::default() });
    assert_eq!(divisors(&limiter), [1; 3]);
}

async fn time_to_admit(limiter: &RateLimiter, chunks: u64) -> Duration {
    let started = Instant::now();
    for _ in 0..chunks {
        limiter.admit(4 * MIB).await.unwrap();
    }
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn operator_can_limit_and_pause_repair() {
    let limiter = RateLimiter::new(Arc::new(PausedClock(Instant::now())));
    assert_eq!(time_to_admit(&limiter, 1000).await, Duration::ZERO, "no limit is set");
    limiter.apply_settings(RepairSettingsRow { bytes_per_second: Some(40 * MIB), ..RepairSettingsRow::default() });
    let elapsed = time_to_admit(&limiter, 100).await.as_secs_f64();
    assert!((9.5..10.5).contains(&elapsed), "{elapsed}");
    limiter.apply_settings(RepairSettingsRow { paused: true, ..RepairSettingsRow::default() });
    assert_eq!(limiter.admit(1).await, Err(Halted));
}
