//! Tests of `throttle`.

mod adaptive;
mod memory;

use std::sync::Arc;
use std::time::Duration;

use cairn_core::latency::{ClientLatency, ClientLatencyReport};
use cairn_core::{Clock, MonotonicTime, WallTime};
use cairn_repair::throttle::{Halted, RateLimiter, SAMPLE_INTERVAL, Urgency};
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

#[tokio::test(start_paused = true)]
async fn remote_client_latency_slows_repair() {
    let limiter = RateLimiter::new(Arc::new(PausedClock(Instant::now())));
    limiter.set_latency_source(Arc::default());
    let clients = ClientLatency::default();
    for (second, millis) in [5, 5, 500, 500, 500].into_iter().enumerate() {
        (0..100).for_each(|_| clients.writes.record(Duration::from_millis(millis)));
        limiter.add_remote_latencies(&clients.take());
        if second > 1 {
            limiter.admit(MIB, Urgency::Normal).await.unwrap();
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        limiter.poll();
    }
    let throttle = limiter.status();
    assert!(throttle.client_latency_percent > Some(1000), "{throttle:?}");
    assert!(throttle.bytes_per_second_now.is_some_and(|now| now < 5 * MIB), "{throttle:?}");
    assert_eq!(limiter.local_latencies(), ClientLatencyReport::default(), "remote latencies are not reported as local");
}

#[tokio::test(start_paused = true)]
async fn few_clients_with_mixed_requests_are_detected() {
    let limiter = RateLimiter::new(Arc::new(PausedClock(Instant::now())));
    let clients = Arc::new(ClientLatency::default());
    limiter.set_latency_source(clients.clone());
    for _ in 0..60 {
        for latencies in [&clients.reads, &clients.writes] {
            (0..3).for_each(|_| latencies.record(Duration::from_millis(5)));
        }
        limiter.try_admit(1, Urgency::Normal).unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(limiter.status().bytes_per_second_now.is_some(), "{:?}", limiter.status());
}

async fn time_to_admit(limiter: &RateLimiter, chunks: u64, urgency: Urgency) -> Duration {
    let started = Instant::now();
    for _ in 0..chunks {
        limiter.admit(4 * MIB, urgency).await.unwrap();
    }
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn operator_limit_is_enforced() {
    let limiter = RateLimiter::new(Arc::new(PausedClock(Instant::now())));
    assert_eq!(time_to_admit(&limiter, 1000, Urgency::Normal).await, Duration::ZERO, "no limit is set");
    limiter.apply_settings(RepairSettingsRow { bytes_per_second: Some(40 * MIB), ..RepairSettingsRow::default() });
    for urgency in [Urgency::Normal, Urgency::Critical] {
        let elapsed = time_to_admit(&limiter, 100, urgency).await.as_secs_f64();
        assert!((9.0..=11.5).contains(&elapsed), "400 MiB at 40 MiB/s took {elapsed} s");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_clients_throttle_all_but_critical_repair() {
    let limiter = RateLimiter::new(Arc::new(PausedClock(Instant::now())));
    let clients = Arc::new(ClientLatency::default());
    limiter.set_latency_source(clients.clone());
    let record_reads = |millis| (0..100).for_each(|_| clients.reads.record(Duration::from_millis(millis)));
    record_reads(5);
    tokio::time::sleep(SAMPLE_INTERVAL).await;
    limiter.poll();
    for _ in 0..20 {
        limiter.admit(4 * MIB, Urgency::Critical).await.unwrap();
        record_reads(500);
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        limiter.poll();
    }
    let throttle = limiter.status();
    assert!(throttle.automatic && throttle.client_latency_percent > Some(1000), "{throttle:?}");
    assert!(throttle.bytes_per_second_now.is_some_and(|now| now < 5 * MIB), "{throttle:?}");
    assert!(time_to_admit(&limiter, 16, Urgency::Critical).await < Duration::from_secs(3));
    limiter.apply_settings(RepairSettingsRow { ignore_client_load: true, ..RepairSettingsRow::default() });
    assert_eq!(time_to_admit(&limiter, 100, Urgency::Normal).await, Duration::ZERO, "the adaptive limit is disabled");
    limiter.apply_settings(RepairSettingsRow { paused: true, ..RepairSettingsRow::default() });
    assert_eq!(limiter.admit(1, Urgency::Critical).await, Err(Halted));
}
