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
pub const FLOOR: u64 = 2 << 20;

/// The minimum rate for stripes with no redundancy left.
pub const FLOOR_WITHOUT_MARGIN: u64 = 64 << 20;

/// Samples with fewer requests are ignored.
pub const ANSWERS_MIN: u64 = 10;

/// The initial rate of slow start. Starting at full speed would make the first second the worst for clients.
const GENTLE: u64 = 16 << 20;

/// Reduce the rate when latency reaches this percentage of the baseline.
const SLOWER_FROM: u128 = 130;

/// The percentage that a reduction aims for. One reduction is between a third and three quarters of the bytes moved.
const BEARABLE: u128 = 115;

/// Raise the rate while latency is below this percentage.
const FASTER_UNTIL: u128 = 110;

/// Lower bound on the baseline. Latencies this short are always acceptable.
const SHORT: Duration = Duration::from_micros(1500);

/// Seconds of repair between pauses to measure the baseline.
const BREATH_EVERY: u32 = 30;

/// The measurements of one sampling interval.
#[derive(Debug, Clone, Copy, Default)]
pub struct Second {
    /// Client read latency.
    pub reads: Quantiles,
    /// Client write latency.
    pub writes: Quantiles,
    /// Bytes moved by repair.
    pub moved: u64,
    /// Whether the sample includes remote clients, whose reports lag by a second.
    pub late: bool,
}

/// The state of the adaptive throttle.
#[derive(Debug, Clone)]
pub struct Governor {
    rate: u64,
    /// Whether latency has not yet risen since slow start began.
    gentle: bool,
    /// Whether the last sample had no clients.
    nobody: bool,
    /// Read and write latency while repair was idle.
    usual: [Option<Duration>; 2],
    /// Seconds since repair was last idle.
    busy: u32,
    breathes: bool,
    /// Whether the first second of the current pause has passed.
    still: bool,
    /// The last latency as a percentage of the baseline.
    slowness: Option<u64>,
}

impl Default for Governor {
    fn default() -> Self {
        Self {
            rate: UNBOUNDED,
            gentle: false,
            nobody: true,
            usual: [None; 2],
            busy: 0,
            breathes: false,
            still: false,
            slowness: None,
        }
    }
}

impl Governor {
    /// The limit for the next second, if any.
    pub fn bytes_per_second(&self) -> Option<u64> {
        if self.breathes { Some(0) } else { Some(self.rate).filter(|&rate| rate < UNBOUNDED) }
    }

    /// Client latency during repair as a percentage of the baseline, if known.
    pub fn slowness(&self) -> Option<u64> {
        self.slowness
    }

    /// Whether there were no clients recently. If so, the caller should sample as soon as some arrive.
    pub fn nobody(&self) -> bool {
        self.nobody
    }

    /// Updates the rate from a sample of one second, or less if clients have just arrived.
    pub fn look(&mut self, second: Second) {
        let waits = [second.reads, second.writes].map(|found| (found.count >= ANSWERS_MIN).then_some(found.p95));
        let came = std::mem::replace(&mut self.nobody, waits == [None; 2]) && !self.nobody;
        if second.moved == 0 {
            if self.breathes && second.late && !self.still {
                self.still = true;
                return;
            }
            for (usual, wait) in self.usual.iter_mut().zip(waits) {
                let Some(wait) = wait else { continue };
                // After a pause, replace the baseline instead of averaging: the workload may have changed.
                *usual = Some(if self.breathes { wait } else { usual.map_or(wait, |usual| (usual * 3 + wait) / 4) });
            }
            if self.nobody {
                self.rate = UNBOUNDED;
            } else if !self.breathes {
                self.begin_gently();
            }
            (self.busy, self.breathes, self.still) = (0, false, false);
            return;
        }
        // Work admitted before a pause may finish during it.
        (self.breathes, self.still) = (false, false);
        self.busy += 1;
        let of = |(usual, wait): (&Option<Duration>, Option<Duration>)| {
            let (usual, wait) = (usual.as_ref()?.max(&SHORT), wait?);
            Some(wait.as_micros() * 100 / usual.as_micros())
        };
        let slowness = self.usual.iter().zip(waits).filter_map(of).max();
        self.slowness = slowness.map(|slowness| u64::try_from(slowness).unwrap_or(u64::MAX));
        if came {
            self.begin_gently();
        }
        self.rate = match slowness {
            _ if came => self.rate,
            Some(slowness @ SLOWER_FROM..) => {
                self.gentle = false;
                let moved = second.moved.min(self.rate);
                let bearable = u128::from(moved) * BEARABLE / slowness;
                u64::try_from(bearable).unwrap_or(UNBOUNDED).clamp(moved / 4, moved / 3 * 2).max(FLOOR)
            }
            Some(..FASTER_UNTIL) if self.gentle => self.rate / 2 * 3,
            Some(..FASTER_UNTIL) => self.rate + self.rate / 8,
            Some(_) => self.rate,
            None if self.nobody => self.rate * 2,
            None => self.rate,
        }
        .min(UNBOUNDED);
        // Pause if there are clients and their baseline is unknown or old.
        let unknown = !self.nobody && slowness.is_none();
        self.breathes = unknown || (slowness.is_some() && self.busy >= BREATH_EVERY);
    }

    fn begin_gently(&mut self) {
        (self.gentle, self.rate) = (true, self.rate.min(GENTLE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits(micros: u64) -> Quantiles {
        let wait = Duration::from_micros(micros);
        Quantiles { count: 100, p50: wait, p95: wait, p99: wait }
    }

    fn second(wait: u64, moved: u64) -> Second {
        Second { reads: waits(wait), moved, ..Second::default() }
    }

    /// Simulates clients whose latency is `baseline` microseconds plus one per `bytes_per_micro` moved. Returns the
    /// rates.
    fn settle(governor: &mut Governor, usual: u64, bytes_per_micro: u64, disk: u64, seconds: u32) -> Vec<u64> {
        let mut rates = Vec::new();
        for _ in 0..seconds {
            let moved = governor.bytes_per_second().unwrap_or(disk).min(disk);
            governor.look(second(usual + moved / bytes_per_micro, moved));
            rates.push(moved);
        }
        rates
    }

    #[test]
    fn rate_converges_to_acceptable_latency() {
        let mut governor = Governor::default();
        governor.look(second(4000, 0));
        // 400 MiB/s gives a latency of 50 ms, and 20 MiB/s about 6.5 ms.
        let rates = settle(&mut governor, 4000, 8 << 10, 400 << 20, 120);
        let late: Vec<u64> = rates[60..].iter().copied().filter(|&rate| rate > 0).collect();
        let wait = |rate: u64| 4000 + rate / (8 << 10);
        assert!(late.iter().all(|&rate| wait(rate) <= 2 * 4000), "{late:?}");
        assert!(late.iter().all(|&rate| rate >= FLOOR), "{late:?}");
        assert!(rates[60..].iter().filter(|&&rate| rate == 0).count() <= 3, "one pause in thirty seconds: {rates:?}");
    }

    #[test]
    fn slow_start_grows_until_latency_rises() {
        let mut governor = Governor::default();
        governor.look(second(4000, 0));
        // 54 MiB/s raises the latency by an eighth.
        let rates = settle(&mut governor, 4000, 100 << 10, 400 << 20, 10);
        assert_eq!(rates[..4], [GENTLE, GENTLE / 2 * 3, GENTLE / 4 * 9, GENTLE / 8 * 27]);
        assert_eq!(rates[4..], [GENTLE / 8 * 27; 6], "the rate then holds");
    }

    #[test]
    fn arriving_clients_trigger_slow_start() {
        let mut governor = Governor::default();
        governor.look(second(4000, 0));
        governor.look(Second::default());
        assert!(governor.nobody() && governor.bytes_per_second().is_none());
        governor.look(Second { moved: 400 << 20, ..Second::default() });
        governor.look(second(90_000, 40 << 20));
        assert_eq!(governor.bytes_per_second(), Some(GENTLE), "regardless of their latency before they were detected");
    }

    #[test]
    fn higher_latency_reduces_the_rate_more() {
        let left = |wait| {
            let mut governor = Governor::default();
            governor.look(second(4000, 0));
            governor.look(second(wait, 12_000_000));
            governor.bytes_per_second().unwrap()
        };
        assert_eq!([left(7000), left(10_400), left(400_000)], [7_885_714, 5_307_692, 3_000_000]);
    }

    #[test]
    fn rate_is_unlimited_without_clients() {
        let mut governor = Governor::default();
        governor.look(second(4000, 0));
        settle(&mut governor, 4000, 1 << 10, 400 << 20, 20);
        assert!(governor.bytes_per_second().is_some());
        let idle = Second { moved: 100 << 20, ..Second::default() };
        (0..30).for_each(|_| governor.look(idle));
        assert_eq!(governor.bytes_per_second(), None);
    }

    #[test]
    fn repair_pauses_to_measure_unknown_baseline() {
        let mut governor = Governor::default();
        governor.look(second(9000, 50 << 20));
        assert_eq!(governor.bytes_per_second(), Some(0), "the baseline is not known yet");
        governor.look(second(3000, 0));
        governor.look(second(9000, 50 << 20));
        assert_eq!(governor.slowness(), Some(300));
        assert!(governor.bytes_per_second().is_some_and(|rate| rate > 0 && rate < 50 << 20));
    }

    #[test]
    fn baseline_ignores_first_lagging_remote_sample() {
        let mut governor = Governor::default();
        let told = |wait, moved| Second { late: true, ..second(wait, moved) };
        governor.look(told(9000, 50 << 20));
        governor.look(told(9000, 0));
        assert_eq!(governor.bytes_per_second(), Some(0), "this latency is from while data was moving");
        governor.look(told(3000, 0));
        governor.look(told(9000, 50 << 20));
        assert_eq!(governor.slowness(), Some(300));
    }

    #[test]
    fn rate_never_falls_below_floor() {
        let mut governor = Governor::default();
        governor.look(second(4000, 0));
        for _ in 0..25 {
            governor.look(second(1_000_000, 10 << 20));
        }
        assert_eq!(governor.bytes_per_second(), Some(FLOOR));
        for _ in 0..25 {
            let moved = governor.bytes_per_second().unwrap().max(1);
            governor.look(second(1_000_000, moved));
        }
        assert!(governor.bytes_per_second().is_some_and(|rate| rate == FLOOR || rate == 0));
    }
}
