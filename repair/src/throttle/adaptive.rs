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
pub const SLOW_START_RATE: u64 = 16 << 20;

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
