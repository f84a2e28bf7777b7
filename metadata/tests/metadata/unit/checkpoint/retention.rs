//! Tests of `checkpoint::retention`.

use std::time::Duration;

use cairn_core::WallTime;
use cairn_metadata::RetentionPolicy;
use cairn_metadata::checkpoint::retention::{GENESIS, plan};
use cairn_metadata::checkpoint::space::APPEND_OVERHEAD_BYTES;
use cairn_metadata::raft::format::{AppliedState, PURGE_POINTS_MAX, Position, PurgePoint};
use cairn_state_machine::rows::clock::ClockRow;

fn purge_point(index: u64, seconds: u64, log_bytes: u64) -> PurgePoint {
    PurgePoint { last: Position { term: 1, index }, time: WallTime(seconds * 1000), log_bytes }
}

fn applied(index: u64, seconds: u64, log_bytes: u64) -> AppliedState {
    let PurgePoint { last, time, log_bytes } = purge_point(index, seconds, log_bytes);
    AppliedState { last: Some(last), time, log_bytes, ..AppliedState::default() }
}

/// Retains this many entries, if they have 1,000 bytes together.
const fn policy(entries: u64) -> RetentionPolicy {
    RetentionPolicy { age: Duration::from_secs(100), bytes: 1000 + entries * APPEND_OVERHEAD_BYTES }
}

const POLICY: RetentionPolicy = policy(1000);

#[test]
fn first_flush_retains_whole_log() {
    let planned = plan(&[], &applied(40, 1_000_000, 900), POLICY, &ClockRow::default());
    assert_eq!(planned.purge_points, [GENESIS, purge_point(40, 1_000_000, 900)]);
    assert_eq!(planned.purge_up_to(), None);
}

#[test]
fn history_beyond_age_or_size_limit_is_purged() {
    let before = [purge_point(10, 5, 100), purge_point(20, 50, 200), purge_point(30, 90, 900)];
    let kept = plan(&before, &applied(40, 100, 1000), POLICY, &ClockRow::default());
    assert_eq!(kept.purge_points.len(), 4);
    assert_eq!(kept.purge_up_to(), Some(before[0].last), "the log already starts there");
    let old = plan(&before, &applied(40, 160, 1000), POLICY, &ClockRow::default());
    assert_eq!(
        old.purge_points,
        [before[1], before[2], purge_point(40, 160, 1000)],
        "some entries after 20 are within the age limit"
    );
    let many = plan(&before, &applied(40, 100, 1000), policy(20), &ClockRow::default());
    assert_eq!(many.purge_up_to(), Some(before[1].last), "each small entry takes two blocks");
    let large = plan(&before, &applied(40, 100, 1300), policy(20), &ClockRow::default());
    assert_eq!(large.purge_points, [before[2], purge_point(40, 100, 1300)]);
    assert_eq!(large.purge_up_to(), Some(before[2].last));
}

#[test]
fn zero_retention_purges_all_flushed_entries() {
    let none = RetentionPolicy { age: Duration::ZERO, bytes: 0 };
    let planned = plan(&[purge_point(10, 5, 100)], &applied(20, 6, 101), none, &ClockRow::default());
    assert_eq!(planned.purge_points, [purge_point(20, 6, 101)]);
    assert_eq!(planned.purge_up_to(), Some(Position { term: 1, index: 20 }));
}

#[test]
fn entries_since_the_previous_flush_are_kept_even_if_they_exceed_the_size_limit() {
    let before = [GENESIS, purge_point(20, 50, 200)];
    let planned = plan(&before, &applied(40, 100, 1000), policy(1), &ClockRow::default());
    assert_eq!(planned.purge_up_to(), Some(before[1].last));
}

#[test]
fn log_keeps_no_term_that_the_checkpoint_is_about_to_forget() {
    let before: Vec<_> = (1..100).map(|index| purge_point(index, 50, 50)).collect();
    for (terms, purged) in [(48, 1), (64, 52)] {
        let term_starts = Some((101 - terms..=100).map(|index| Position { term: index, index }).collect());
        let state = AppliedState { term_starts, ..applied(100, 50, 50) };
        assert_eq!(plan(&before, &state, POLICY, &ClockRow::default()).purge_up_to().unwrap().index, purged);
    }
}

#[test]
fn purge_points_are_bounded() {
    let before: Vec<_> = (1..=PURGE_POINTS_MAX as u64).map(|n| purge_point(n, 50, 50)).collect();
    let planned = plan(&before, &applied(1000, 50, 50), POLICY, &ClockRow::default());
    assert_eq!(planned.purge_points.len(), PURGE_POINTS_MAX);
    assert_eq!(planned.purge_up_to(), Some(before[1].last));
}

#[test]
fn unreadable_entry_is_purged_with_as_little_as_possible_and_only_once_it_is_in_the_runs() {
    let before = [GENESIS, purge_point(20, 50, 200), purge_point(30, 90, 900)];
    for (unreadable, purged) in [(0, Some(20)), (20, Some(20)), (21, Some(30)), (40, Some(40)), (41, None)] {
        let mut planned = plan(&before, &applied(40, 100, 1000), POLICY, &ClockRow::default());
        planned.extend_purge_to(unreadable);
        assert_eq!(planned.purge_up_to().map(|position| position.index), purged);
    }
}
