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

/// After a machine is suspended, its clock lags until it is synchronized. So when an operator confirms that the server was off,
/// the correction also covers the dates assigned up to this long before the clock stepped.
const SYNCHRONIZATION_MS: u64 = 3_600_000;

/// If the bootstrap node's clock was ahead, the first majority of agreeing clocks may set the log's date back without an
/// operator, but only for this long after the first entry.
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
    /// The last trusted time, advanced by the monotonic clock. The confirmed time may exceed it by at most `SLACK_MS`. `None`
    /// before the log's first entry, for which the wall clock is trusted.
    trusted: Option<RunningTime>,
    /// The log's confirmed time at the previous entry. If the log's confirmed time falls below it, `trusted` is lowered to match.
    base: WallTime,
    /// The date of the last entry, advanced by the monotonic clock.
    carried: RunningTime,
    /// What the time would be if the wall clock had not stepped, as far as a step may still need a correction in the log. It is
    /// kept across terms, so that a member that becomes leader can tell a clock step from downtime.
    unstepped: RunningTime,
    /// Set while the log's date is held because the clocks are behind it: the first reading of the clocks since they last
    /// stepped, and the same reading advanced by the monotonic clock.
    held_at: Option<(WallTime, RunningTime)>,
    /// The log's date before the first unconfirmed step of a sole voter's clock that this process has seen.
    sole_step: Option<WallTime>,
}

impl LeaderClock {
    pub(crate) fn new(now: Now) -> Self {
        let own = RunningTime::new(now.wall, now);
        Self { trusted: None, base: WallTime(0), carried: own, unstepped: own, held_at: None, sole_step: None }
    }

    /// Resets the clock when this member becomes leader. `applied` has the log's last date and confirmed time.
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

        // The trusted time must not pass the date. If it advanced while the date is held, a period that begins at the held date
        // would end early.
        let capped = self.trusted.map_or(low, |trusted| trusted.at(now)).min(date);
        let trusted = if is_majority || confirmation.gap.is_some() { capped.max(low) } else { capped };
        let times = Timestamps { date, confirmed: low.min(date).min(WallTime(trusted.0.saturating_add(SLACK_MS))) };
        self.trusted = Some(RunningTime::new(trusted, now));
        self.carried = RunningTime::new(date, now);

        // The date can jump because a clock stepped or because the cluster was down. Count the jump as a step only to the extent
        // that a running member has seen its clock step, or that the log's dates were already provisional.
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
        // Remember what the clocks showed when the date was first held, unless they have stepped since. If they turn out to be
        // right, the held dates were too late, and are corrected from that time on.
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
            // The first majority of agreeing clocks is ahead of the time that the bootstrap node logged. Either that node was
            // switched off for a while, or its clock was behind. The cases cannot be told apart, so assume the second and correct
            // all dates.
            _ if first_majority.is_some() && lag > CLOCK_TOLERANCE_MS => {
                shifts.push(Shift { since: WallTime(0), step: Some(excess(date, capped)) });
            }
            // The clocks have stepped ahead. Either the machines were suspended, or the clocks have been behind since the cluster
            // was formed. The cases cannot be told apart, so assume the second and correct all dates.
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
