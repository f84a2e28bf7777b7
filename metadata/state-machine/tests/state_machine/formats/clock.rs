//! Examples of the corrections of dates.

use cairn_core::{LogIndex, WallTime};
use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::clock::{ClockRow, Provisional, Shift, TimeChange};

use super::Examples;

fn change() -> TimeChange {
    let since = WallTime(1_700_000_000_123);
    let provisional = Some(Provisional { since, held_at: Some(WallTime(5)), is_steady: false, is_disputed: true });
    let shifts = vec![Shift { since, step: None }, Shift { since, step: Some(90_000) }];
    TimeChange { previous: WallTime(1_700_000_001_000), shifts, provisional, had_majority: true }
}

pub(super) fn rows(on: &mut impl Examples) {
    let mut row = ClockRow::default();
    row.record(LogIndex(70), WallTime(1_700_000_091_000), &change());
    on.row("clock", &(), row);
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    vec![("correct_time", Operation::CorrectTime(change()))]
}
