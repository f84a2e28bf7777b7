//! Which buckets count as changed.

use cairn_core::{BucketId, LogIndex, ObjectKey};
use cairn_metadata::apply::bucket_changes::{BUCKETS_MAX, BucketChanges};
use cairn_state_machine::Row;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::object::ObjectRow;

fn change(changes: &mut BucketChanges, index: u64, bucket: u64) {
    changes.record(LogIndex(index), &[(ObjectRow::key(&(BucketId(bucket), ObjectKey::new("key").unwrap())), None)]);
}

#[test]
fn object_changes_its_bucket_and_the_clock_changes_all() {
    let mut changes = BucketChanges::starting_after(LogIndex(5));
    change(&mut changes, 6, 1);
    assert_eq!([1, 2].map(|bucket| changes.last(BucketId(bucket)).0), [6, 5]);
    changes.record(LogIndex(7), &[(ClockRow::key(&()), None)]);
    assert_eq!([1, 2].map(|bucket| changes.last(BucketId(bucket)).0), [7, 7]);
}

#[test]
fn overflow_counts_as_a_change_of_all_buckets() {
    let mut changes = BucketChanges::starting_after(LogIndex(0));
    let last = BUCKETS_MAX as u64 + 1;
    (1..=last).for_each(|number| change(&mut changes, number, number));
    assert_eq!([1, last].map(|bucket| changes.last(BucketId(bucket)).0), [last, last]);
}
