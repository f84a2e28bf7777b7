//! Tests of `rows::clock`.

use cairn_core::{LogIndex, VersionId, WallTime};
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::clock::{CORRECTIONS_MAX, ClockRow, Correction, Shift, TimeChange};
use cairn_state_machine::rows::replication::Stamp;
use proptest::prelude::*;

#[test]
fn set_back_withdraws_only_the_false_step() {
    let mut row = ClockRow::default();
    // Record three corrections: a real pause of 100 ms, a false forward jump of 9,000 ms, and 5 ms later a jump back to the true
    // date.
    for (index, previous, date, since, step) in
        [(2, 500, 600, 0, Some(100)), (3, 1000, 10_000, 0, Some(9000)), (4, 10_000, 1005, 1005, None)]
    {
        let shifts = vec![Shift { since: WallTime(since), step }];
        let change = TimeChange { previous: WallTime(previous), shifts, provisional: None, had_majority: true };
        row.record(LogIndex(index), WallTime(date), &change);
    }
    assert_eq!(row.corrected(WallTime(200).into(), LogIndex(1)), WallTime(305));
}

proptest! {
    /// Each entry moves the date and records a correction, so that in a long log the row has to merge old corrections.
    #[test]
    fn corrections_keep_the_order_and_merging_makes_no_date_earlier(
        entries in prop::collection::vec((-20i64..200, 0u64..400, prop::option::weighted(0.9, 0u64..300)), 1..100),
        time in 10_000u64..20_000,
    ) {
        let (mut row, mut unmerged, mut dates) = (ClockRow::default(), ClockRow::default(), vec![WallTime(10_000)]);
        for (advance, back, step) in entries {
            let (index, previous) = (LogIndex(dates.len() as u64), dates[dates.len() - 1]);
            let date = WallTime(previous.0.saturating_add_signed(advance));
            let shift = Shift { since: WallTime(date.0 - back), step: step.filter(|_| advance >= 0) };
            row.record(index, date, &TimeChange { previous, shifts: vec![shift], provisional: None, had_majority: false });
            if date < previous {
                unmerged.withdraw_steps(date);
            }
            unmerged.corrections.push(Correction { index, date, previous, shift });
            dates.push(date);
        }
        let entries = || (0..).map(LogIndex).zip(dates.iter().copied());
        prop_assert!(row.corrections.len() <= CORRECTIONS_MAX && Row::encode(&row).len() <= row.weight());
        prop_assert!(entries().is_sorted_by_key(|(index, date)| row.corrected(date.into(), index)));
        let stamp = |(index, time)| unmerged.stamp(Stamp::new(time, VersionId { index, ordinal: 0 }));
        prop_assert!(entries().is_sorted_by_key(stamp));
        for (index, date) in entries() {
            let corrected = row.corrected(date.into(), index);
            prop_assert!(corrected >= unmerged.corrected(date.into(), index));
            prop_assert!(date > row.stored_cutoff(WallTime(time)) || corrected.0 <= time);
        }
    }
}
