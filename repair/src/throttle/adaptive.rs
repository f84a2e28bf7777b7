//! The adaptive throttle: adjusts the repair rate once a second based on client latency. Pure.
//!
//! ```text
//! repair is idle                  -> the client latency becomes the baseline
//! repair runs, latency is high    -> reduce the rate by at least a third, more for higher latency
//! repair runs, latency is normal  -> raise the rate by an eighth
//! there are no clients            -> double the rate
//! ```
//!
//! When repair starts beside clients, or clients arrive during repair, it uses slow start: a low rate that grows by
//! half each second until latency rises. The steps are small because the seconds in which repair overshoots determine
//! the clients' p99 latency.
//!
//! The baseline depends on the workload, so a long repair pauses for one second in thirty to measure it again. With
//! remote clients the pause is two seconds and only the second one counts, because their reports lag by a second.

use std::time::Duration;

use cairn_core::latency::Quantiles;

/// Effectively no limit.
const UNBOUNDED: u64 = 1 << 40;

/// The minimum rate however busy clients are, so that every job finishes.
pub const RATE_MIN: u64 = 2 << 20;

/// The minimum rate for stripes with no redundancy left.
pub const CRITICAL_RATE_MIN: u64 = 64 << 20;

pub const SAMPLE_REQUESTS_MIN: u64 = 10;

/// The initial rate of slow start. Starting at full speed would make the first second the worst for clients.
const SLOW_START_RATE: u64 = 16 << 20;

/// Reduce the rate when latency reaches this percentage of the baseline.
const DECREASE_PERCENT: u128 = 130;

/// The percentage that a reduction aims for. One reduction is between a third and three quarters of the bytes moved.
const TARGET_PERCENT: u128 = 115;

/// Raise the rate while latency is below this percentage.
const INCREASE_PERCENT: u128 = 110;

/// Lower bound on the baseline. Latencies this short are always acceptable.
const BASELINE_MIN: Duration = Duration::from_micros(1500);

/// Seconds of repair between pauses to measure the baseline.
const BASELINE_INTERVAL_SECONDS: u32 = 30;

#[derive(Debug, Clone, Copy, Default)]
pub struct Sample {
    pub reads: Quantiles,
    pub writes: Quantiles,
    /// Bytes moved by repair.
    pub moved: u64,
    /// Whether the sample includes remote clients, whose reports lag by a second.
    pub includes_remote: bool,
}

#[derive(Debug, Clone)]
pub struct AdaptiveThrottle {
    rate: u64,
    /// Whether latency has not yet risen since slow start began.
    slow_start: bool,
    /// Whether the last sample had no clients.
    no_clients: bool,
    /// Read and write latency while repair was idle.
    baseline: [Option<Duration>; 2],
    /// Seconds since repair was last idle.
    busy: u32,
    pausing: bool,
    /// Whether the first second of the current pause has passed.
    pause_settled: bool,
    /// The last latency as a percentage of the baseline.
    latency_percent: Option<u64>,
}

impl Default for AdaptiveThrottle {
    fn default() -> Self {
        Self {
            rate: UNBOUNDED,
            slow_start: false,
            no_clients: true,
            baseline: [None; 2],
            busy: 0,
            pausing: false,
            pause_settled: false,
            latency_percent: None,
        }
    }
}

impl AdaptiveThrottle {
    /// The limit for the next second, if any.
    pub fn bytes_per_second(&self) -> Option<u64> {
        if self.pausing { Some(0) } else { Some(self.rate).filter(|&rate| rate < UNBOUNDED) }
    }

    /// Client latency during repair as a percentage of the baseline, if known.
    pub fn latency_percent(&self) -> Option<u64> {
        self.latency_percent
    }

    /// Whether there were no clients recently. If so, the caller should sample as soon as some arrive.
    pub fn no_clients(&self) -> bool {
        self.no_clients
    }

    /// Updates the rate from a sample of one second, or less if clients have just arrived.
    pub fn update(&mut self, sample: Sample) {
        let latencies =
            [sample.reads, sample.writes].map(|found| (found.count >= SAMPLE_REQUESTS_MIN).then_some(found.p95));
        let clients_arrived = std::mem::replace(&mut self.no_clients, latencies == [None; 2]) && !self.no_clients;
        if sample.moved == 0 {
            if self.pausing && sample.includes_remote && !self.pause_settled {
                self.pause_settled = true;
                return;
            }
            for (baseline, latency) in self.baseline.iter_mut().zip(latencies) {
                let Some(latency) = latency else { continue };
                // After a pause, replace the baseline instead of averaging: the workload may have changed.
                *baseline = Some(if self.pausing {
                    latency
                } else {
                    baseline.map_or(latency, |baseline| (baseline * 3 + latency) / 4)
                });
            }
            if self.no_clients {
                self.rate = UNBOUNDED;
            } else if !self.pausing {
                self.begin_slow_start();
            }
            (self.busy, self.pausing, self.pause_settled) = (0, false, false);
            return;
        }
        // Work admitted before a pause may finish during it.
        (self.pausing, self.pause_settled) = (false, false);
        self.busy += 1;
        let percent_of_baseline = |(baseline, latency): (&Option<Duration>, Option<Duration>)| {
            let (baseline, latency) = (baseline.as_ref()?.max(&BASELINE_MIN), latency?);
            Some(latency.as_micros() * 100 / baseline.as_micros())
        };
        let latency_percent = self.baseline.iter().zip(latencies).filter_map(percent_of_baseline).max();
        self.latency_percent =
            latency_percent.map(|latency_percent| u64::try_from(latency_percent).unwrap_or(u64::MAX));
        if clients_arrived {
            self.begin_slow_start();
        }
        self.rate = match latency_percent {
            _ if clients_arrived => self.rate,
            Some(latency_percent @ DECREASE_PERCENT..) => {
                self.slow_start = false;
                let moved = sample.moved.min(self.rate);
                let target = u128::from(moved) * TARGET_PERCENT / latency_percent;
                u64::try_from(target).unwrap_or(UNBOUNDED).clamp(moved / 4, moved / 3 * 2).max(RATE_MIN)
            }
            Some(..INCREASE_PERCENT) if self.slow_start => self.rate / 2 * 3,
            Some(..INCREASE_PERCENT) => self.rate + self.rate / 8,
            Some(_) => self.rate,
            None if self.no_clients => self.rate * 2,
            None => self.rate,
        }
        .min(UNBOUNDED);
        // Pause if there are clients and their baseline is unknown or old.
        let unknown = !self.no_clients && latency_percent.is_none();
        self.pausing = unknown || (latency_percent.is_some() && self.busy >= BASELINE_INTERVAL_SECONDS);
    }

    fn begin_slow_start(&mut self) {
        (self.slow_start, self.rate) = (true, self.rate.min(SLOW_START_RATE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latencies(micros: u64) -> Quantiles {
        let latency = Duration::from_micros(micros);
        Quantiles { count: 100, p50: latency, p95: latency, p99: latency }
    }

    fn sample(latency: u64, moved: u64) -> Sample {
        Sample { reads: latencies(latency), moved, ..Sample::default() }
    }

    /// Simulates clients whose latency is `baseline` microseconds plus one per `bytes_per_micro` moved. Returns the
    /// rates.
    fn settle(
        controller: &mut AdaptiveThrottle,
        baseline: u64,
        bytes_per_micro: u64,
        disk: u64,
        seconds: u32,
    ) -> Vec<u64> {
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
}
