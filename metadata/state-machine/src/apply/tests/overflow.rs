//! Operations near the limits of ledgers, counters and times.

use super::limits::{ANN, create, signed};
use super::*;
use crate::rows::bucket::Usage;

fn copy_with_full_ledger(machine_version: u8) {
    let (mut harness, bucket) = Harness::bootstrapped();
    create(&mut harness, ANN);
    harness.put(bucket, "a");
    let version = VersionId { index: harness.index, ordinal: 1 };
    let full = Usage { bytes: u64::MAX - 1, objects: 1 };
    harness.rows.0.insert(Usage::key(&ANN), full.encode());
    let shared = NewContent::Shared { bucket, key: key("a"), version, range: None, at: None };
    let copy = signed(&harness, ANN, put_with(bucket, "b", LENGTH.into(), shared, Conditions::default()));
    let proposals = vec![Proposal { request: Some(harness.request(GATEWAY)), operations: vec![copy], authors: None }];
    let batch = Batch { machine_version, time: harness.time(), proposals, confirmed_time: None };
    let applied = apply(&harness.rows, LogIndex(harness.index.0 + 1), &batch).unwrap();
    assert!(rejection(&applied.outcomes[0][0]).is_some());
}

#[test]
fn copy_that_overflows_a_ledger_is_rejected() {
    copy_with_full_ledger(11);
}

#[test]
fn copy_that_overflows_a_ledger_is_rejected_at_version_10() {
    copy_with_full_ledger(10);
}
