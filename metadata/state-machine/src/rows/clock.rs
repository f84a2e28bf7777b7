//! The dates that rows store, and the corrections that apply to them after a clock was wrong (ADR 0098).
//!
//! A correction rewrites no row. It changes how the stored dates of earlier entries are interpreted, and preserves their order.

use cairn_core::{LogIndex, WallTime};
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::replication::Stamp;
use crate::source::{RowError, RowSource};

/// The limit on stored corrections. Beyond it, the two oldest are merged.
pub const CORRECTIONS_MAX: usize = 64;

/// The most shifts in one [`TimeChange`].
pub const SHIFTS_MAX: usize = 4;

/// How far ahead of its own clock a site accepts the stamp of a replicated write. A stamp in the future wins over every other
/// replicated write until that time.
pub const STAMP_AHEAD_MS_MAX: u64 = 3_600_000;

/// The date of a log entry, as stored in a row to mark the start of a period. The date may be wrong, so this type offers no
/// ordering or arithmetic: use [`ClockRow`] to get a corrected time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct StoredDate(#[n(0)] WallTime);

impl StoredDate {
    /// The date that clients see and send back in conditions. It never changes, and must not decide when a period ends.
    pub const fn displayed(self) -> WallTime {
        self.0
    }
}

impl From<WallTime> for StoredDate {
    fn from(date: WallTime) -> Self {
        Self(date)
    }
}

/// Which dates were wrong, and by how much.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Shift {
    /// The earliest date that it applies to.
    #[n(0)]
    pub since: WallTime,
    /// The dates were early by at most this many milliseconds. `None` if their error is unknown.
    #[n(1)]
    pub step: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Correction {
    /// The correction applies to the entries before this index.
    #[n(0)]
    pub index: LogIndex,
    /// The date of the entry at `index`. The correction moves no date beyond this.
    #[n(1)]
    pub date: WallTime,
    /// The date of the preceding entry. It exceeds `date` if the date was set back.
    #[n(2)]
    pub previous: WallTime,
    #[n(3)]
    pub shift: Shift,
}

impl Correction {
    fn is_set_back(&self) -> bool {
        self.previous > self.date
    }

    /// Whether the correction applies to `date`. A date later than any in the log was imported from another system, and is not
    /// corrected.
    fn covers(&self, date: WallTime) -> bool {
        (self.shift.since..=self.date.max(self.previous)).contains(&date)
    }

    /// Combines two corrections. The result never yields an earlier date than applying `self` and then `next` would.
    fn merge(self, next: Self) -> Self {
        let since = self.shift.since.min(next.shift.since);
        let step = self.shift.step.zip(next.shift.step).map(|(first, second)| first.saturating_add(second));
        Self { previous: self.previous.max(next.previous), shift: Shift { since, step }, ..next }
    }
}

/// The newest dates may be too early, by an amount that is not known yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Provisional {
    /// The earliest such date.
    #[n(0)]
    pub since: WallTime,
    /// Set if the log's date stopped advancing: the time that the clocks showed then. Dates from that time on may be too late as
    /// well as too early.
    #[n(1)]
    pub held_at: Option<WallTime>,
    /// Whether the dates have advanced with the monotonic clock. If so, the error of the current date is an upper bound for the
    /// errors of all earlier provisional dates.
    #[n(2)]
    pub is_steady: bool,
    /// Set if no majority of the clocks agrees on the time.
    #[n(3)]
    pub is_disputed: bool,
}

/// The errors that a leader has found in the log's dates. It is the first operation of the entry with the new date.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TimeChange {
    /// The date of the preceding entry.
    #[n(0)]
    pub previous: WallTime,
    #[n(1)]
    pub shifts: Vec<Shift>,
    #[n(2)]
    pub provisional: Option<Provisional>,
    #[n(3)]
    pub had_majority: bool,
}

/// The single row of corrections. It is absent until it differs from the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ClockRow {
    /// Oldest first.
    #[n(0)]
    pub corrections: Vec<Correction>,
    #[n(1)]
    pub provisional: Option<Provisional>,
    /// Whether the log's time has ever been compared with a majority of several clocks.
    #[n(2)]
    pub had_majority: bool,
}

impl ClockRow {
    pub fn read(rows: &(impl RowSource + ?Sized)) -> Result<Self, RowError> {
        Ok(Self::get(rows, &())?.unwrap_or_default())
    }

    /// Applies the change in the entry with this index and date.
    pub fn record(&mut self, index: LogIndex, date: WallTime, change: &TimeChange) {
        let previous = change.previous;
        if date < previous {
            self.withdraw_steps(date);
        }
        self.corrections.extend(change.shifts.iter().map(|&shift| Correction { index, date, previous, shift }));
        while self.corrections.len() > CORRECTIONS_MAX {
            let oldest = self.corrections.remove(0);
            self.corrections[0] = oldest.merge(self.corrections[0]);
        }
        self.provisional = change.provisional;
        self.had_majority = change.had_majority;
    }

    /// Called when the log's date is set back to `date`. Reduces the earlier forward corrections that went beyond `date`; they
    /// would otherwise move all old dates up to the present, and so restart every retention or expiry period.
    pub fn withdraw_steps(&mut self, date: WallTime) {
        let mut excess = self.corrections.last().map_or(0, |last| last.date.0.saturating_sub(date.0));
        // If the list is full, skip its oldest correction: earlier corrections that were right may be merged into it.
        let unmerged = self.corrections.iter_mut().rev().take(CORRECTIONS_MAX - 1);
        for step in unmerged.take_while(|it| it.date > date).filter_map(|it| it.shift.step.as_mut()) {
            let withdrawn = excess.min(*step);
            *step = step.saturating_sub(withdrawn);
            excess = excess.saturating_sub(withdrawn);
        }
    }

    /// The earliest and the latest time at which the entry `index` was written, by the corrections so far.
    fn bounds(&self, StoredDate(date): StoredDate, index: LogIndex) -> (WallTime, WallTime) {
        let (mut earliest, mut latest) = (date, date);
        for correction in self.corrections.iter().filter(|correction| index < correction.index) {
            match correction.shift.step {
                _ if !correction.covers(latest) => {}
                Some(step) => latest = WallTime(latest.0.saturating_add(step)).min(correction.date),
                None => (earliest, latest) = (WallTime(0), correction.date),
            }
        }
        (earliest, latest)
    }

    /// The date of the entry `index`, with all corrections so far applied.
    pub fn corrected(&self, date: StoredDate, index: LogIndex) -> WallTime {
        self.bounds(date, index).1
    }

    /// The start of a period that the entry `index` began: an upper bound of the true time. A provisional date has no such bound,
    /// so its periods do not end until the date has been corrected.
    pub fn period_start(&self, date: StoredDate, index: LogIndex) -> WallTime {
        let corrected = self.corrected(date, index);
        if self.provisional.is_some_and(|it| corrected >= it.since) { WallTime::LATEST } else { corrected }
    }

    /// Whether the entry `index` was written at or before `time`. `None` if clock errors make this unknown.
    pub fn was_written_by(&self, date: StoredDate, index: LogIndex, time: WallTime) -> Option<bool> {
        let (earliest, latest) = self.bounds(date, index);
        match self.provisional {
            Some(it) if latest >= it.since => (it.is_steady && time < earliest).then_some(false),
            _ if latest <= time => Some(true),
            Some(it) if it.held_at.is_some_and(|held_at| latest >= held_at) => None,
            _ => (time < earliest).then_some(false),
        }
    }

    /// Converts `time` to a cutoff for uncorrected dates: every entry dated up to the cutoff was written by `time`. Use it for
    /// dates outside the rows, such as those of backups.
    pub fn stored_cutoff(&self, time: WallTime) -> WallTime {
        let before = |since: WallTime| since.0.saturating_sub(1);
        let mut cutoff = self.provisional.map_or(time.0, |it| time.0.min(before(it.since)));
        for Correction { date, shift, .. } in self.corrections.iter().rev() {
            if (shift.since.0..date.0).contains(&cutoff) {
                cutoff = before(shift.since).max(shift.step.map_or(0, |step| cutoff.saturating_sub(step)));
            }
        }
        WallTime(cutoff)
    }

    /// Adjusts a stamp of this site for each time that the date was set back. No replica has accepted a stamp more than
    /// `STAMP_AHEAD_MS_MAX` after the new date. Stamps from before the set-back are capped at that limit, so that replicas accept
    /// them. Later stamps are raised to the previous date, within the limit, so that they still win.
    pub fn stamp(&self, mut stamp: Stamp) -> Stamp {
        for correction in self.corrections.iter().filter(|correction| correction.is_set_back()) {
            let limit = WallTime(correction.date.0.saturating_add(STAMP_AHEAD_MS_MAX));
            let is_earlier = stamp.position.index < correction.index;
            stamp.time =
                if is_earlier { stamp.time.min(limit) } else { stamp.time.max(correction.previous.min(limit)) };
        }
        stamp
    }
}

impl Row for ClockRow {
    const TABLE: Table = Table::Clock;
    type Key = ();

    fn weight(&self) -> usize {
        64 + 48 * self.corrections.len()
    }

    cbor_row!();
}
