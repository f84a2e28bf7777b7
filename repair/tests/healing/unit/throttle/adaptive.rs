//! Tests of `throttle::adaptive`.

use std::time::Duration;

use cairn_core::latency::Quantiles;
use cairn_repair::throttle::adaptive::{AdaptiveThrottle, RATE_MIN, SLOW_START_RATE, Sample};

fn latencies(micros: u64) -> Quantiles {
    let latency = Duration::from_micros(micros);
    Quantiles { count: 100, p50: latency, p95: latency, p99: latency }
}

fn sample(latency: u64, moved: u64) -> Sample {
    Sample { reads: latencies(latency), moved, ..Sample::default() }
}

/// Simulates clients whose latency is `baseline` microseconds plus one per `bytes_per_micro` moved. Returns the
/// rates.
fn settle(controller: &mut AdaptiveThrottle, baseline: u64, bytes_per_micro: u64, disk: u64, seconds: u32) -> Vec<u64> {
    let mut rates = Vec::new();
    for _ in 0..seconds {
        let moved = controller.bytes_per_second().unwrap_or(disk).min(disk);
        controller.update(sample(baseline + moved / bytes_per_micro, moved));
        rates.push(moved);
    }
    rates
}

#[test]
fn rate_converges_to_acceptable_latency() {
    let mut controller = AdaptiveThrottle::default();
    controller.update(sample(4000, 0));
    // 400 MiB/s gives a latency of 50 ms, and 20 MiB/s about 6.5 ms.
    let rates = settle(&mut controller, 4000, 8 << 10, 400 << 20, 120);
    let settled: Vec<u64> = rates[60..].iter().copied().filter(|&rate| rate > 0).collect();
    let latency = |rate: u64| 4000 + rate / (8 << 10);
    assert!(settled.iter().all(|&rate| latency(rate) <= 2 * 4000), "{settled:?}");
    assert!(settled.iter().all(|&rate| rate >= RATE_MIN), "{settled:?}");
    assert!(rates[60..].iter().filter(|&&rate| rate == 0).count() <= 3, "one pause in thirty seconds: {rates:?}");
}

#[test]
fn slow_start_grows_until_latency_rises() {
    let mut controller = AdaptiveThrottle::default();
    controller.update(sample(4000, 0));
    // 54 MiB/s raises the latency by an eighth.
    let rates = settle(&mut controller, 4000, 100 << 10, 400 << 20, 10);
    assert_eq!(
        rates[..4],
        [SLOW_START_RATE, SLOW_START_RATE / 2 * 3, SLOW_START_RATE / 4 * 9, SLOW_START_RATE / 8 * 27]
    );
    assert_eq!(rates[4..], [SLOW_START_RATE / 8 * 27; 6], "the rate then holds");
}

#[test]
fn arriving_clients_trigger_slow_start() {
    let mut controller = AdaptiveThrottle::default();
    controller.update(sample(4000, 0));
    controller.update(Sample::default());
    assert!(controller.no_clients() && controller.bytes_per_second().is_none());
    controller.update(Sample { moved: 400 << 20, ..Sample::default() });
    controller.update(sample(90_000, 40 << 20));
    assert_eq!(
        controller.bytes_per_second(),
        Some(SLOW_START_RATE),
        "regardless of their latency before they were detected"
    );
}

#[test]
fn higher_latency_reduces_the_rate_more() {
    let left = |latency| {
        let mut controller = AdaptiveThrottle::default();
        controller.update(sample(4000, 0));
        controller.update(sample(latency, 12_000_000));
        controller.bytes_per_second().unwrap()
    };
    assert_eq!([left(7000), left(10_400), left(400_000)], [7_885_714, 5_307_692, 3_000_000]);
}

#[test]
fn rate_is_unlimited_without_clients() {
    let mut controller = AdaptiveThrottle::default();
    controller.update(sample(4000, 0));
    settle(&mut controller, 4000, 1 << 10, 400 << 20, 20);
    assert!(controller.bytes_per_second().is_some());
    let idle = Sample { moved: 100 << 20, ..Sample::default() };
    (0..30).for_each(|_| controller.update(idle));
    assert_eq!(controller.bytes_per_second(), None);
}

#[test]
fn repair_pauses_to_measure_unknown_baseline() {
    let mut controller = AdaptiveThrottle::default();
    controller.update(sample(9000, 50 << 20));
    assert_eq!(controller.bytes_per_second(), Some(0), "the baseline is not known yet");
    controller.update(sample(3000, 0));
    controller.update(sample(9000, 50 << 20));
    assert_eq!(controller.latency_percent(), Some(300));
    assert!(controller.bytes_per_second().is_some_and(|rate| rate > 0 && rate < 50 << 20));
}

#[test]
fn baseline_ignores_first_lagging_remote_sample() {
    let mut controller = AdaptiveThrottle::default();
    let remote = |latency, moved| Sample { includes_remote: true, ..sample(latency, moved) };
    controller.update(remote(9000, 50 << 20));
    controller.update(remote(9000, 0));
    assert_eq!(controller.bytes_per_second(), Some(0), "this latency is from while data was moving");
    controller.update(remote(3000, 0));
    controller.update(remote(9000, 50 << 20));
    assert_eq!(controller.latency_percent(), Some(300));
}

#[test]
fn rate_never_falls_below_floor() {
    let mut controller = AdaptiveThrottle::default();
    controller.update(sample(4000, 0));
    for _ in 0..25 {
        controller.update(sample(1_000_000, 10 << 20));
    }
    assert_eq!(controller.bytes_per_second(), Some(RATE_MIN));
    for _ in 0..25 {
        let moved = controller.bytes_per_second().unwrap().max(1);
        controller.update(sample(1_000_000, moved));
    }
    assert!(controller.bytes_per_second().is_some_and(|rate| rate == RATE_MIN || rate == 0));
}
