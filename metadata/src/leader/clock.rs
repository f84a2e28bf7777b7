//! Assigns the timestamps that a leader writes into the log, and decides which earlier ones need a correction (ADR 0098). Pure: the
//! caller supplies the clock readings.
//!
//! ```text
//! the clocks             date (starts periods)           confirmed time (ends periods)
//! a majority agrees      the majority's                  the majority's
//! no majority agrees     carried forward; provisional    capped
//! there is only one      that clock's                    capped
//! behind the last date   held; provisional               as above, so it falls
//! ```
//! The cap is the last trusted time plus the monotonic time since. A single clock that jumps ahead therefore ends no period. The
//! confirmed time jumps only with a majority or at an operator's request, and the same entry then corrects the dates that were early.

pub(crate) mod confirm;
pub mod reading;

use cairn_core::WallTime;
use cairn_state_machine::rows::clock::{ClockRow, Provisional, Shift, TimeChange};

use self::confirm::{Confirmation, Gap};
use self::reading::{Agreement, Now, Reading, RunningTime};

/// A clock step below this size is treated as an ordinary adjustment.
pub(crate) const SLACK_MS: u64 = 5_000;

/// Two clocks disagree if they differ by more than this. A log time that is off by more than this is reported.
pub const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// After a pause, a clock lags until it is synchronized. So when an operator confirms a pause, the correction also covers the
/// dates assigned up to this long before the clock stepped.
const SYNCHRONIZATION_MS: u64 = 3_600_000;

/// For this long after the first entry, the first majority of clocks sets the date back if the bootstrap node's clock was ahead.
const FORMATION_MS: u64 = 3_600_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Timestamps {
    /// The time shown to users.
    pub date: WallTime,
    /// A lower bound on the true time. Never later than `date`.
    pub confirmed: WallTime,
}

/// The rows needed to correct the log's dates. Until they exist, no correction can be recorded.
#[derive(Debug)]
pub(crate) struct ClockRows {
    pub(crate) clock: ClockRow,
    pub(crate) bootstrapped: WallTime,
}

#[derive(Debug)]
pub(crate) struct LeaderClock {
    /// The cap of the confirmed time, without the slack. `None` before the log's first entry, whose clock is trusted.
    trusted: Option<RunningTime>,
    /// The previous value of `applied.confirmed`. If the next value is lower, `trusted` is limited to that value.
    base: WallTime,
    /// The last date.
    carried: RunningTime,
    /// What the time would be without the clock steps that may not be logged yet. It is kept across terms, so that a new leader
    /// can tell a step from downtime.
    unstepped: RunningTime,
    /// While the log's date is kept from advancing: the first clock reading since the clocks last stepped.
    held_at: Option<(WallTime, RunningTime)>,
    /// The log's date before the first unconfirmed step of a sole voter's clock that this process has seen.
    sole_step: Option<WallTime>,
}

impl LeaderClock {
    pub(crate) fn new(now: Now) -> Self {
        let own = RunningTime::new(now.wall, now);
        Self { trusted: None, base: WallTime(0), carried: own, unstepped: own, held_at: None, sole_step: None }
    }

    /// `applied` has the log's last date, and the confirmed time from which the cap starts.
    pub(crate) fn begin_term(&mut self, now: Now, applied: Timestamps) {
        // Subtract the slack, which the logged time already includes. Otherwise it would accumulate with each term.
        let trusted = RunningTime::new(earlier(applied.confirmed, SLACK_MS), now);
        self.trusted = (applied != Timestamps::default()).then_some(trusted);
        self.base = applied.confirmed;
        self.carried = RunningTime::new(applied.date, now);
        self.held_at = None;
    }

    /// Returns the timestamps of the next entry, and the time correction, if any, that must be its first operation.
    pub(crate) fn assign(
        &mut self,
        now: Now,
        reading: &Reading,
        applied: Timestamps,
        rows: Option<&ClockRows>,
        confirmation: Confirmation,
    ) -> (Timestamps, Option<TimeChange>) {
        let previous = applied.date;
        if applied.confirmed < std::mem::replace(&mut self.base, applied.confirmed) {
            self.trusted = self.trusted.map(|trusted| RunningTime::new(trusted.at(now).min(applied.confirmed), now));
        }
        let (low, _) = reading.bounds(now);
        let is_majority = reading.agreement == Agreement::Majority;
        let is_disputed = reading.is_disputed();
        let confirmation = if is_disputed { Confirmation::default() } else { confirmation };
        let carried = self.carried.at(now);
        let estimate = estimate_time(reading, now, carried);
        let is_behind = excess(previous, estimate) > SLACK_MS;
        let first_majority = rows.filter(|rows| is_majority && !rows.clock.had_majority);
        let overrules_founder = first_majority.is_some_and(|rows| excess(previous, rows.bootstrapped) < FORMATION_MS);
        let sets_back = is_behind && rows.is_some() && (confirmation.set_back || overrules_founder);
        let date = if sets_back { estimate } else { estimate.max(previous) };

        // Limit the cap to the date. If the cap advanced while the date is held, periods that begin meanwhile would end early.
        let capped = self.trusted.map_or(low, |trusted| trusted.at(now)).min(date);
        let trusted = if is_majority || confirmation.gap.is_some() { capped.max(low) } else { capped };
        let times = Timestamps { date, confirmed: low.min(date).min(WallTime(trusted.0.saturating_add(SLACK_MS))) };
        self.trusted = Some(RunningTime::new(trusted, now));
        self.carried = RunningTime::new(date, now);

        // A leader that has just started cannot tell a clock step from downtime. Count a jump as a step only as far as a member
        // or the log has seen it.
        let error = excess(date, carried);
        let was_provisional = rows.is_some_and(|rows| rows.clock.provisional.is_some());
        let seen = if was_provisional { error } else { reading.stepped_ms.max(excess(date, self.unstepped.at(now))) };
        let step = error.min(seen);
        let has_stepped = step > CLOCK_TOLERANCE_MS && reading.agreement != Agreement::Alone;
        if step > CLOCK_TOLERANCE_MS && !has_stepped {
            self.sole_step.get_or_insert(previous);
        }
        let sole_step = self.sole_step.take_if(|_| sets_back || confirmation.gap.is_some());
        if !has_stepped {
            self.unstepped = self.carried;
        }
        let Some(ClockRows { clock, .. }) = rows else { return (times, None) };

        let before = clock.provisional;
        let is_held = date > estimate && (is_behind || before.is_some());
        // Keep the reading from the start of the hold unless the clocks have stepped. They may have been right all along, in
        // which case the held dates were too late.
        let held_at = self.held_at.filter(|(_, running)| running.at(now).0.abs_diff(estimate.0) <= SLACK_MS);
        self.held_at = is_held.then(|| held_at.unwrap_or((estimate, RunningTime::new(estimate, now))));
        let provisional = (is_held || is_disputed).then(|| Provisional {
            since: before.map_or(previous, |before| before.since),
            held_at: before.and_then(|before| before.held_at).or(is_behind.then_some(estimate)),
            is_steady: !is_behind && before.is_none_or(|before| before.is_steady && error <= SLACK_MS),
            is_disputed,
        });

        let mut shifts = Vec::new();
        let since = before.map_or(previous, |before| before.since).min(date);
        if sets_back || (before.is_some() && provisional.is_none()) {
            if sets_back || !is_majority || before.is_some_and(|before| !before.is_steady) {
                shifts.push(Shift { since: held_at.map_or(since, |(time, _)| time.min(since)), step: None });
            } else if error > SLACK_MS {
                shifts.push(Shift { since, step: Some(error) });
            }
        }
        let lag = excess(trusted, capped);
        match (confirmation.gap, sole_step) {
            (Some(Gap::WasBehind { since }), _) if lag > SLACK_MS => shifts.push(Shift { since, step: Some(lag) }),
            (Some(Gap::WasOff), Some(date)) if lag > SLACK_MS => {
                shifts.push(Shift { since: earlier(date, SYNCHRONIZATION_MS), step: Some(lag) });
            }
            // The first majority is ahead of the bootstrap node's time. Either that node was switched off or its clock was
            // behind. The two cases look the same and the second needs a correction, so all dates are corrected.
            _ if first_majority.is_some() && lag > CLOCK_TOLERANCE_MS => {
                shifts.push(Shift { since: WallTime(0), step: Some(excess(date, capped)) });
            }
            // The clocks have stepped ahead. Nothing shows whether the cluster was paused, or they have been behind since it
            // was formed, so all dates are corrected.
            _ if has_stepped => shifts.push(Shift { since: WallTime(0), step: Some(step) }),
            _ => {}
        }
        let is_changed = !shifts.is_empty() || provisional != before || first_majority.is_some();
        let had_majority = clock.had_majority || is_majority;
        (times, is_changed.then_some(TimeChange { previous, shifts, provisional, had_majority }))
    }
}

/// The best estimate of the present. `carried` is the last date, advanced by the monotonic clock.
fn estimate_time(reading: &Reading, now: Now, carried: WallTime) -> WallTime {
    let (low, high) = reading.bounds(now);
    match reading.agreement {
        Agreement::Alone | Agreement::Majority => high,
        Agreement::Disputed => carried.clamp(low, high),
        Agreement::Unanswered => carried,
    }
}

fn earlier(time: WallTime, by_ms: u64) -> WallTime {
    WallTime(time.0.saturating_sub(by_ms))
}

/// The milliseconds by which `time` is later than `other`, or 0.
fn excess(time: WallTime, other: WallTime) -> u64 {
    time.0.saturating_sub(other.0)
}
