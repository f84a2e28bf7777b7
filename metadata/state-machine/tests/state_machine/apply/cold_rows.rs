//! With uncached rows, each attempt to apply an entry requests many rows at once, and the result is the same as with cached rows.

use core::ops::ControlFlow;
use std::cell::RefCell;
use std::collections::BTreeSet;

use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::history::{PastRow, SnapshotRow};

use super::history::{put_empty, snapshot, with_history};
use super::*;

/// After this many attempts, the test supplies all rows at once, so that a large entry does not take too long.
const ATTEMPTS_MAX: usize = 20;

/// A row source that fails to read a row until an earlier attempt has requested it. For a scan, the whole range is fetched at
/// once.
struct ColdRows<'a> {
    rows: &'a MapRows,
    fetched: BTreeSet<Vec<u8>>,
    missed: RefCell<BTreeSet<Vec<u8>>>,
}

impl ColdRows<'_> {
    fn check(&self, key: &[u8]) -> Result<(), RowError> {
        if self.fetched.contains(key) {
            return Ok(());
        }
        self.missed.borrow_mut().insert(key.to_vec());
        Err(RowError::Busy("not fetched".into()))
    }
}

impl RowSource for ColdRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        self.check(key).and_then(|()| self.rows.get(key))
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        // Identify a range only by its end, so that a later scan that continues from a further start counts as fetched too.
        self.check(&[b"scan to ", to.unwrap_or_default()].concat()).and_then(|()| self.rows.scan(from, to, visit))
    }
}

/// Applies an entry with no row fetched at first. Also returns the number of attempts that failed.
pub(super) fn apply_cold(rows: &MapRows, index: LogIndex, batch: &Batch) -> (Applied, usize) {
    let mut cold = ColdRows { rows, fetched: BTreeSet::new(), missed: RefCell::default() };
    for failed in 0..ATTEMPTS_MAX {
        match apply(&cold as &dyn RowSource, index, batch) {
            Ok(applied) => return (applied, failed),
            Err(ApplyError::Rows { source: RowError::Busy(_), .. }) => cold.fetched.extend(cold.missed.take()),
            Err(error) => panic!("{error:?}"),
        }
    }
    (apply(rows, index, batch).unwrap(), ATTEMPTS_MAX)
}

fn batch(proposals: Vec<Proposal>) -> Batch {
    Batch { machine_version: STATE_MACHINE_VERSION, time: WallTime(1 << 41), proposals, confirmed_time: None }
}

/// Checks that the operations succeed, in far fewer attempts than they read rows.
fn assert_few_attempts(harness: &mut Harness, operations: Vec<Operation>) {
    let request = Some(harness.request(GATEWAY));
    let batch = batch(vec![Proposal { request, operations, authors: None }]);
    let (applied, failed) = apply_cold(&harness.rows, LogIndex(harness.index.0 + 1), &batch);
    assert!(applied.outcomes[0].iter().all(|outcome| rejection(outcome).is_none()), "{:?}", applied.outcomes);
    assert!(applied.effects.len() > 100);
    assert!((1..ATTEMPTS_MAX).contains(&failed), "{failed} attempts");
}

#[test]
fn rows_of_many_operations_are_requested_together() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let names: Vec<_> = (0..50).map(|number| number.to_string()).collect();
    for name in &names {
        harness.put(bucket, name);
    }
    assert_few_attempts(&mut harness, names.iter().map(|name| delete(bucket, name)).collect());
}

#[test]
fn rows_of_one_large_operation_are_requested_together() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let upload = harness.upload(bucket, "a");
    for number in 1..=50 {
        harness.part(bucket, "a", upload, number);
    }
    assert_eq!(harness.one(GATEWAY, Operation::AbortUpload { bucket, key: key("a"), upload }), Outcome::Done);
    assert_few_attempts(&mut harness, vec![Operation::RetireUpload { upload }]);
}

#[test]
fn rows_of_expired_history_are_requested_together() {
    let (mut harness, bucket) = super::history::with_history(0, 0);
    for number in 0..100 {
        harness.put(bucket, &(number % 50).to_string());
    }
    let expire = cairn_state_machine::operation::HistoryChange::Expire { low_on_space: false };
    assert_few_attempts(&mut harness, vec![Operation::History(bucket, expire)]);
}

#[test]
fn late_duplicate_is_rejected_when_its_slot_was_cold() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let proposal = |number, lowest_pending| Proposal {
        request: Some(RequestId { session: GATEWAY, number, lowest_pending }),
        operations: vec![delete(bucket, "a")],
        authors: None,
    };
    // The request numbers 1030 and 6 map to the same one of the session's 1,024 deduplication slots.
    let outcomes = harness.entry(vec![proposal(1030, 10), proposal(6, 5)]);
    assert_eq!(rejection(&outcomes[1][0]), Some(&Rejection::OutsideWindow));
}

/// Counts the deleted rows that scans would step over in an LSM tree.
struct Tombstones<'a> {
    rows: &'a MapRows,
    deleted: &'a BTreeSet<Bytes>,
    skipped: std::cell::Cell<usize>,
}

impl RowSource for Tombstones<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        self.rows.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        let mut end = to.map(<[u8]>::to_vec);
        self.rows.scan(from, to, &mut |key, value| {
            let flow = visit(key, value);
            if flow.is_break() {
                end = Some(key.to_vec());
            }
            flow
        })?;
        let is_skipped = |key: &&Bytes| **key >= *from && end.as_ref().is_none_or(|end| **key < **end);
        self.skipped.set(self.skipped.get() + self.deleted.iter().filter(is_skipped).count());
        Ok(())
    }
}

#[test]
fn deleting_versions_newest_first_skips_few_tombstones() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let versioning = cairn_state_machine::rows::bucket::Versioning::Enabled;
    harness.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning });
    let versions = harness.propose(GATEWAY, vec![put_empty(bucket, "a"); 50]);
    let mut deleted = BTreeSet::new();
    for outcome in versions.into_iter().rev() {
        let Outcome::Put { version, .. } = outcome else { panic!("{outcome:?}") };
        let operations = vec![delete_version(bucket, "a", VersionChoice::Exactly(version))];
        let request = Some(harness.clone().request(GATEWAY));
        let batch = batch(vec![Proposal { request, operations: operations.clone(), authors: None }]);
        let rows = Tombstones { rows: &harness.rows, deleted: &deleted, skipped: 0.into() };
        let applied = apply(&rows as &dyn RowSource, LogIndex(harness.index.0 + 1), &batch).unwrap();
        assert!(rows.skipped.get() <= 1, "skipped {} of {} tombstones", rows.skipped.get(), deleted.len());
        deleted.extend(applied.effects.into_iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key));
        harness.succeed(operations);
    }
    assert!(deleted.len() >= 50);
}

#[test]
fn expiry_scans_past_the_newest_snapshot_only_once() {
    let (mut harness, bucket) = with_history(0, 0);
    let puts: Vec<_> = (0..100).map(|number| put_empty(bucket, &number.to_string())).collect();
    harness.succeed(puts.clone());
    harness.succeed(puts);
    harness.accept(bucket, snapshot("kept", None));
    let mut deleted = BTreeSet::new();
    for _ in 0..10 {
        let outcome = harness.one(GATEWAY, Operation::History(bucket, snapshot("deleted", None)));
        let Outcome::SnapshotCreated(index) = outcome else { panic!("{outcome:?}") };
        harness.accept(bucket, HistoryChange::DeleteSnapshot { name: "deleted".into(), administrator: false });
        deleted.insert(SnapshotRow::key(&(bucket, index, "deleted".into())));
    }

    // For each of the 100 overwritten versions, the operation looks for a snapshot that keeps it.
    let operations = vec![Operation::History(bucket, HistoryChange::Expire { low_on_space: false })];
    let batch = batch(vec![Proposal { request: Some(harness.request(GATEWAY)), operations, authors: None }]);
    let rows = Tombstones { rows: &harness.rows, deleted: &deleted, skipped: 0.into() };
    let applied = apply(&rows as &dyn RowSource, LogIndex(harness.index.0 + 1), &batch).unwrap();
    let released = applied.effects.iter().filter(|(key, value)| key[0] == PastRow::TABLE as u8 && value.is_none());
    assert_eq!((released.count(), rows.skipped.get()), (100, 10));
}
