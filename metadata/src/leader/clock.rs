//! Assigns the timestamps that a leader writes into the log. Pure: the caller supplies the wall and monotonic clock
//! readings.
//!
//! ```text
//! leader's wall clock ---> date ------------------------------------------> Last-Modified, audit log
//!        | capped at: last trusted time + monotonic time since + slack
//!        +---------------> confirmed time: never ahead of a quorum -------> object lock expiry, log retention
//! ```
//! A new leader trusts the time in the log, and after that the time confirmed by a majority of the voters' clocks. A
//! clock that jumps ahead therefore cannot expire an object lock, even briefly; a deletion that this allowed could not
//! be undone. With several voters the date is capped too. Neither timestamp ever decreases, so a clock that is years
//! ahead would otherwise freeze the log's time for years.
//!
//! A sole voter has no other clock to check, and cannot tell downtime from a clock jump. It takes the date from its own
//! clock, because users see it, but locks expire later by the length of the downtime until an operator confirms the
//! clock.

use std::time::Duration;

use cairn_core::{MonotonicTime, WallTime};

/// How far the wall clock may run ahead of the monotonic clock. Allows for clock corrections and the age of the
/// quorum's readings.
const SLACK: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Timestamps {
    /// The time shown to users.
    pub(crate) date: WallTime,
    /// A lower bound on the true time. Never later than `date`.
    pub(crate) confirmed: WallTime,
}

impl Timestamps {
    fn max_each(self, other: Self) -> Self {
        let date = self.date.max(other.date);
        Self { date, confirmed: self.confirmed.max(other.confirmed).min(date) }
    }
}

/// A leader's estimate of the current time.
#[derive(Debug, Default)]
pub(crate) struct LeaderClock {
    last: Timestamps,
    /// A trusted wall-clock time and the monotonic reading at which it was valid.
    trusted: Option<(WallTime, MonotonicTime)>,
}

impl LeaderClock {
    /// Returns the timestamps for the next batch: `wall`, capped by the trusted time, and never earlier than any
    /// already assigned or applied. The clock that writes the very first batch is trusted. `sole_voter` means that
    /// there is no other clock to check.
    pub(crate) fn assign(
        &mut self,
        (wall, elapsed): (WallTime, MonotonicTime),
        applied: Timestamps,
        sole_voter: bool,
    ) -> Timestamps {
        if applied != Timestamps::default() {
            // The logged time already includes the slack. Adding it again for each entry would let the time run away.
            self.confirm(earlier(applied.confirmed, SLACK), elapsed);
        }
        let trusted = self.trusted.get_or_insert((wall, elapsed));
        let confirmed = wall.min(later(later(trusted.0, elapsed.since(trusted.1)), SLACK));
        let date = if sole_voter { wall } else { confirmed };
        self.last = self.last.max_each(applied).max_each(Timestamps { date: date.max(confirmed), confirmed });
        self.last
    }

    /// Records a trusted lower bound on the current time.
    pub(crate) fn confirm(&mut self, time: WallTime, elapsed: MonotonicTime) {
        if self.trusted_now(elapsed).is_none_or(|now| now < time) {
            self.trusted = Some((time, elapsed));
        }
    }

    fn trusted_now(&self, elapsed: MonotonicTime) -> Option<WallTime> {
        self.trusted.map(|(time, at)| later(time, elapsed.since(at)))
    }
}

fn earlier(time: WallTime, by: Duration) -> WallTime {
    WallTime(time.0.saturating_sub(u64::try_from(by.as_millis()).unwrap_or(u64::MAX)))
}

fn later(time: WallTime, by: Duration) -> WallTime {
    WallTime(time.0.saturating_add(u64::try_from(by.as_millis()).unwrap_or(u64::MAX)))
}

/// The latest time that a majority of `voters` clocks have reached.
pub(crate) fn quorum_time(mut clocks: Vec<WallTime>, voters: usize) -> Option<WallTime> {
    clocks.sort_unstable();
    clocks.into_iter().rev().nth(voters / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEARS: u64 = 10 * 365 * 24 * 3600;

    fn wall(seconds: u64) -> WallTime {
        WallTime(1_700_000_000_000 + seconds * 1000)
    }

    fn at(seconds: u64) -> MonotonicTime {
        MonotonicTime(Duration::from_secs(seconds))
    }

    fn both(seconds: u64) -> Timestamps {
        Timestamps { date: wall(seconds), confirmed: wall(seconds) }
    }

    #[test]
    fn time_never_decreases() {
        for sole_voter in [false, true] {
            let mut clock = LeaderClock::default();
            assert_eq!(clock.assign((wall(50), at(0)), Timestamps::default(), sole_voter), both(50));
            assert_eq!(clock.assign((wall(40), at(1)), both(50), sole_voter), both(50));
            assert_eq!(clock.assign((wall(55), at(2)), both(70), sole_voter), both(70), "another leader was ahead");
            assert_eq!(clock.assign((wall(72), at(4)), both(70), sole_voter), both(72));
        }
    }

    #[test]
    fn clock_jump_ahead_is_not_trusted() {
        let mut clock = LeaderClock::default();
        assert_eq!(clock.assign((wall(0), at(100)), Timestamps::default(), false), both(0));
        for second in 1..1000 {
            assert_eq!(
                clock.assign((wall(second + YEARS), at(100 + second)), Timestamps::default(), false),
                both(second + 5)
            );
        }
        assert_eq!(
            clock.assign((wall(1001), at(1100)), Timestamps::default(), false),
            both(1004),
            "the time holds until the clock catches up"
        );
        assert_eq!(clock.assign((wall(1010), at(1110)), Timestamps::default(), false), both(1010));
    }

    #[test]
    fn new_leader_continues_from_log_and_quorum_time() {
        let mut clock = LeaderClock::default();
        assert_eq!(clock.assign((wall(YEARS), at(7)), both(0), false), both(0));
        clock.confirm(wall(3600), at(8));
        assert_eq!(
            clock.assign((wall(YEARS), at(9)), both(0), false),
            both(3606),
            "the whole cluster was down for an hour"
        );
        clock.confirm(wall(10), at(9));
        assert_eq!(
            clock.assign((wall(YEARS), at(10)), both(3606), false),
            both(3607),
            "an earlier quorum time does not move it back"
        );
    }

    #[test]
    fn sole_voter_advances_date_but_not_confirmed_time() {
        let mut clock = LeaderClock::default();
        let times = clock.assign((wall(3600), at(0)), both(0), true);
        assert_eq!(times, Timestamps { date: wall(3600), confirmed: wall(0) });
        let times = clock.assign((wall(3700), at(100)), times, true);
        assert_eq!(times, Timestamps { date: wall(3700), confirmed: wall(100) });
        // The operator confirms the clock.
        clock.confirm(wall(3700), at(100));
        assert_eq!(clock.assign((wall(3701), at(101)), times, true), both(3701));
    }

    #[test]
    fn quorum_time_is_earliest_of_a_majority() {
        let clocks = |seconds: &[u64]| seconds.iter().map(|&s| wall(s)).collect::<Vec<_>>();
        assert_eq!(quorum_time(clocks(&[YEARS, 10, 12]), 3), Some(wall(12)));
        assert_eq!(quorum_time(clocks(&[YEARS, 10]), 3), Some(wall(10)), "one voter did not respond");
        assert_eq!(quorum_time(clocks(&[YEARS]), 3), None);
        assert_eq!(quorum_time(clocks(&[YEARS, YEARS, 1, 2, 3]), 5), Some(wall(3)));
        assert_eq!(quorum_time(clocks(&[YEARS, 1]), 2), Some(wall(1)));
        assert_eq!(quorum_time(clocks(&[7]), 1), Some(wall(7)));
    }
}
