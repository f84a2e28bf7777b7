//! Migrations: however imports and clients' writes interleave, the result is as if the copy had been complete first.

use cairn_state_machine::operation::{HistoryChange, Import, ImportPlace, MigrationChange, TargetChange};
use cairn_state_machine::past::{AsOf, PastRows};
use cairn_state_machine::rows::bucket::{Quota, Versioning};
use cairn_state_machine::rows::foreign_id::ForeignId;
use cairn_state_machine::rows::lock::{BucketLock, DefaultRetention, Period, RetentionMode};
use cairn_state_machine::rows::migration::{
    MigrationKeyRow, MigrationRow, MigrationState, RemovedImportRow, ranked_version,
};
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow};
use cairn_state_machine::rows::target::{TargetKind, TargetRow};
use proptest::prelude::*;

use super::history::{put_empty, with_history};
use super::model::all;
use super::*;

pub(super) fn start(harness: &mut Harness, bucket: BucketId) -> Outcome {
    let target = TargetRow::new(TargetKind::S3, "https://old".into(), vec![1]);
    harness.one(GATEWAY, Operation::Target("old".into(), TargetChange::Add(target)));
    change(harness, bucket, MigrationChange::Start(crate::formats::migration::migration().settings))
}

pub(super) fn change(harness: &mut Harness, bucket: BucketId, change: MigrationChange) -> Outcome {
    harness.one(GATEWAY, Operation::Migration(bucket, change))
}

pub(super) fn import(harness: &Harness, bucket: BucketId, place: ImportPlace) -> Import {
    Import {
        migration: harness.get::<MigrationRow>(&bucket).unwrap().id,
        place,
        null: false,
        modified: WallTime(5),
        foreign_id: None,
    }
}

fn versions(harness: &Harness, bucket: BucketId) -> Vec<ObjectRow> {
    let older = all::<OlderVersionRow>(&harness.rows).into_iter().map(|(_, row)| row.0);
    harness.get::<ObjectRow>(&(bucket, key("a"))).into_iter().chain(older).collect()
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Imports the next version, or repeats an earlier import.
    Import(usize),
    Put,
    Delete,
    DeleteNull,
    /// Removes one of the versions that exist.
    Remove(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let clients = [Step::Put, Step::Delete, Step::DeleteNull, Step::Remove(0), Step::Remove(1)];
    prop_oneof![(0..6_usize).prop_map(Step::Import), proptest::sample::select(clients.to_vec())]
}

/// Runs `steps` and compares the key's versions with a model: a list, newest first, of each version's modification time, whether
/// it is the null version, and whether it is a delete marker.
fn run(versioning: Versioning, markers: &[bool], null: usize, steps: &[Step]) {
    let (mut harness, bucket) = with_history(1000, 1000);
    harness.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning });
    assert_eq!(start(&mut harness, bucket), Outcome::Done);
    let source: Vec<_> = match versioning {
        Versioning::Off => vec![(WallTime(100), true, false)],
        _ => markers
            .iter()
            .enumerate()
            .map(|(rank, marker)| (WallTime(100 - rank as u64), rank == null, *marker))
            .collect(),
    };
    let (mut model, mut next, mut past, mut removed) = (source.clone(), 0, Vec::new(), Vec::new());
    for step in steps.iter().copied().chain(source.iter().map(|_| Step::Import(usize::MAX))) {
        let (now, is_null) = (WallTime(harness.time().0 + 1000), versioning != Versioning::Enabled);
        let operation = match step {
            Step::Import(rank) => {
                let rank = rank.min(next).min(source.len() - 1);
                next = next.max(rank + 1);
                let ((modified, null, marker), place) = (source[rank], ImportPlace::Rank(rank.try_into().unwrap()));
                let operation = if marker { delete(bucket, "a") } else { put_empty(bucket, "a") };
                let foreign_id = ForeignId::new(&format!("v{rank}")).ok();
                Import { modified, null, foreign_id, ..import(&harness, bucket, place) }.of(operation)
            }
            Step::Put | Step::Delete => {
                let marker = matches!(step, Step::Delete);
                model.retain(|version| !(is_null && version.1));
                model.splice(..0, (!marker || versioning != Versioning::Off).then_some((now, is_null, marker)));
                if marker { delete(bucket, "a") } else { put_empty(bucket, "a") }
            }
            Step::DeleteNull => {
                model.retain(|version| !version.1);
                delete_version(bucket, "a", VersionChoice::Null)
            }
            Step::Remove(at) => {
                let Some(row) = versions(&harness, bucket).into_iter().nth(at) else { continue };
                model.retain(|version| version.0 != row.modified.displayed());
                delete_version(bucket, "a", VersionChoice::Exactly(row.version))
            }
        };
        let before = versions(&harness, bucket);
        let outcome = harness.one(GATEWAY, operation);
        assert!(rejection(&outcome).is_none_or(|it| *it == Rejection::Conflict && matches!(step, Step::Import(_))));
        let was_removed = |time: &WallTime| *time <= source[0].0 && model.iter().all(|version| version.0 != *time);
        removed.extend(before.iter().map(|row| row.modified.displayed()).filter(was_removed));
        removed.sort_unstable();
        let recorded = all::<RemovedImportRow>(&harness.rows).into_iter().map(|(_, row)| row.version.modified);
        assert_eq!(Vec::from_iter(recorded), removed);
        past.push((harness.index, harness.get::<ObjectRow>(&(bucket, key("a")))));
    }
    let stored =
        versions(&harness, bucket).into_iter().map(|row| (row.modified.displayed(), row.null, row.object().is_none()));
    assert_eq!(stored.collect::<Vec<_>>(), model);
    for (index, newest) in past {
        let rows = PastRows(&harness.rows, AsOf { bucket, index, administrator: false });
        assert_eq!(ObjectRow::get(&rows, &(bucket, key("a"))).unwrap(), newest, "at {index}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if std::env::var_os("CAIRN_LONG").is_some() { 5000 } else { 100 }))]

    #[test]
    fn imports_commute_with_client_writes(
        versioning in proptest::sample::select(vec![Versioning::Off, Versioning::Enabled, Versioning::Suspended]),
        markers in proptest::collection::vec(any::<bool>(), 1..5),
        null in 0..6_usize,
        steps in proptest::collection::vec(step(), 0..10),
    ) {
        run(versioning, &markers, null, &steps);
    }
}

#[test]
fn later_source_version_is_imported_only_over_an_unchanged_key() {
    let (mut harness, bucket) = Harness::bootstrapped();
    assert_eq!(start(&mut harness, bucket), Outcome::Done);
    let first = import(&harness, bucket, ImportPlace::Rank(0));
    let after = Import {
        place: ImportPlace::After(ranked_version(first.migration, 0)),
        modified: WallTime(6),
        ..first.clone()
    };
    for name in ["a", "b"] {
        assert_eq!(rejection(&harness.one(GATEWAY, first.of(put_empty(bucket, name)))), None);
    }
    harness.one(GATEWAY, super::history::tag(bucket, "b", VersionChoice::Newest, "mine"));
    let outcomes = harness.propose(GATEWAY, ["a", "a", "b"].map(|name| after.of(put_empty(bucket, name))).into());
    let conflict = Some(&Rejection::Conflict);
    assert_eq!(outcomes.iter().map(rejection).collect::<Vec<_>>(), [None, conflict, conflict]);
    assert_eq!(versions(&harness, bucket)[0].modified.displayed(), WallTime(6));
}

#[test]
fn enabling_versioning_does_not_bring_back_a_replaced_object() {
    let (mut harness, bucket) = Harness::bootstrapped();
    assert_eq!(start(&mut harness, bucket), Outcome::Done);
    harness.propose(GATEWAY, vec![delete(bucket, "a"), put_empty(bucket, "b")]);
    harness.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled });
    let first = import(&harness, bucket, ImportPlace::Rank(0));
    let outcomes = harness.propose(GATEWAY, ["a", "b", "c"].map(|name| first.of(put_empty(bucket, name))).into());
    let conflict = Some(&Rejection::Conflict);
    assert_eq!(outcomes.iter().map(rejection).collect::<Vec<_>>(), [conflict, conflict, None]);
}

#[test]
fn bucket_cannot_be_forked_until_its_migration_ends() {
    let (mut harness, bucket) = with_history(1000, 1000);
    assert_eq!(start(&mut harness, bucket), Outcome::Done);
    let name = cairn_core::BucketName::new("fork").unwrap();
    let fork = Operation::History(bucket, HistoryChange::Fork { name, index: None, administrator: true });
    assert_eq!(harness.one(GATEWAY, fork.clone()), Outcome::Rejected(Rejection::Migrating));
    assert_eq!(change(&mut harness, bucket, MigrationChange::Cancel), Outcome::Done);
    assert_eq!(change(&mut harness, bucket, MigrationChange::Clean), Outcome::Done);
    assert!(matches!(harness.one(GATEWAY, fork), Outcome::JobStarted { .. }));
}

#[test]
fn import_obeys_the_quota_and_gets_no_default_retention() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let default = Some(DefaultRetention { mode: RetentionMode::Compliance, period: Period::Days(1) });
    harness.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled });
    assert_eq!(harness.one(GATEWAY, Operation::LockBucket { id: bucket, lock: BucketLock { default } }), Outcome::Done);
    harness.one(GATEWAY, Operation::SetQuota(bucket, Quota { bytes: None, objects: Some(1) }));
    assert_eq!(start(&mut harness, bucket), Outcome::Done);
    let imports = [0, 1].map(|rank| import(&harness, bucket, ImportPlace::Rank(rank)).of(put_empty(bucket, "a")));
    let outcomes = harness.propose(GATEWAY, imports.into());
    assert!(matches!(outcomes[..], [Outcome::Put { .. }, Outcome::Rejected(Rejection::QuotaExceeded { .. })]));
    assert!(!versions(&harness, bucket)[0].has_lock());
}

#[test]
fn removed_import_without_a_rank_cannot_return_under_one() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled });
    assert_eq!(start(&mut harness, bucket), Outcome::Done);
    let copy = |harness: &mut Harness, place| {
        let operation = import(harness, bucket, place).of(put_empty(bucket, "a"));
        harness.one(GATEWAY, operation)
    };
    let Outcome::Put { version, .. } = copy(&mut harness, ImportPlace::Rank(0)) else { panic!() };
    let Outcome::Put { version, .. } = copy(&mut harness, ImportPlace::After(version)) else { panic!() };
    harness.one(GATEWAY, delete_version(bucket, "a", VersionChoice::Exactly(version)));
    assert_eq!(copy(&mut harness, ImportPlace::Rank(1)), Outcome::Rejected(Rejection::Conflict));
}

#[test]
fn largest_records_of_removed_imports_are_cleaned_in_steps() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled });
    assert_eq!(start(&mut harness, bucket), Outcome::Done);
    // Pad with zero bytes to get the longest row keys, because each is escaped to two bytes.
    let name = |number: usize| format!("{number:\0>1024}");
    harness.propose(GATEWAY, (0..450).map(|number| delete(bucket, &name(number))).collect());
    let mut operations = Vec::new();
    for (number, rank) in (0..120).flat_map(|rank| [(398, rank), (440, rank)]) {
        let foreign_id = ForeignId::new(&format!("{rank:01024}")).ok();
        let import = Import { foreign_id, null: false, ..import(&harness, bucket, ImportPlace::Rank(rank)) };
        let version = VersionChoice::Exactly(ranked_version(import.migration, rank));
        operations
            .extend([import.of(put_empty(bucket, &name(number))), delete_version(bucket, &name(number), version)]);
    }
    harness.propose(GATEWAY, operations);
    assert_eq!(all::<RemovedImportRow>(&harness.rows).len(), 240);
    assert_eq!(change(&mut harness, bucket, MigrationChange::Cancel), Outcome::Done);
    for outcome in [Outcome::Unfinished, Outcome::Unfinished, Outcome::Done] {
        assert_eq!(change(&mut harness, bucket, MigrationChange::Clean), outcome);
    }
    assert_eq!(all::<RemovedImportRow>(&harness.rows).len() + all::<MigrationKeyRow>(&harness.rows).len(), 0);
}

#[test]
fn cancelled_migration_admits_no_import_and_removes_its_rows_in_steps() {
    let (mut harness, bucket) = Harness::bootstrapped();
    assert_eq!(start(&mut harness, bucket), Outcome::Done);
    harness.propose(GATEWAY, (0..401).map(|number| delete(bucket, &format!("{number:01024}"))).collect());
    assert_eq!(all::<MigrationKeyRow>(&harness.rows).len(), 401);
    let late = import(&harness, bucket, ImportPlace::Rank(0)).of(put_empty(bucket, "a"));
    assert_eq!(
        change(&mut harness, bucket, MigrationChange::Finish { force: true }),
        Outcome::Rejected(Rejection::Conflict)
    );
    assert_eq!(change(&mut harness, bucket, MigrationChange::Cancel), Outcome::Done);
    assert_eq!(harness.one(GATEWAY, late), Outcome::Rejected(Rejection::NotMigrating));
    assert_eq!(change(&mut harness, bucket, MigrationChange::Clean), Outcome::Unfinished);
    assert_eq!(harness.one(GATEWAY, Operation::DeleteBucket { id: bucket }), Outcome::Rejected(Rejection::Migrating));
    assert_eq!(change(&mut harness, bucket, MigrationChange::Clean), Outcome::Done);
    assert_eq!(harness.get::<MigrationRow>(&bucket).unwrap().state, MigrationState::Cancelled);
    harness.put(bucket, "a");
    assert_eq!(start(&mut harness, bucket), Outcome::Rejected(Rejection::BucketNotEmpty));
    harness.one(GATEWAY, delete(bucket, "a"));
    assert_eq!(harness.one(GATEWAY, Operation::DeleteBucket { id: bucket }), Outcome::Done);
}

#[test]
fn moment_in_a_migration_stays_refused_when_its_row_is_gone() {
    let (mut harness, bucket) = with_history(1000, 1000);
    let uses = |index| {
        [
            HistoryChange::CreateSnapshot {
                name: "then".into(),
                index: Some(index),
                protected: false,
                administrator: true,
                scheduled: false,
            },
            HistoryChange::Fork { name: BucketName::new("fork").unwrap(), index: Some(index), administrator: true },
            HistoryChange::StartRewind { index, prefix: String::new(), administrator: true },
        ]
        .map(|change| Operation::History(bucket, change))
    };
    let mut during = Vec::new();
    // Run more migrations than the history row can record as separate periods.
    for _ in 0..18 {
        assert_eq!(start(&mut harness, bucket), Outcome::Done);
        during.push(harness.index);
        harness.succeed(vec![put_empty(bucket, "a"), delete(bucket, "a")]);
        change(&mut harness, bucket, MigrationChange::Cancel);
        assert_eq!(change(&mut harness, bucket, MigrationChange::Clean), Outcome::Done);
    }
    let after = harness.index;
    harness.succeed(vec![Operation::DeleteBucket { id: bucket }]);
    harness.succeed(vec![Operation::History(bucket, HistoryChange::Undelete(BucketName::new("photos").unwrap()))]);
    for operation in during.into_iter().flat_map(uses) {
        assert_eq!(harness.one(GATEWAY, operation), Outcome::Rejected(Rejection::Migrating));
    }
    harness.succeed(uses(after).into());
}

#[test]
pub(super) fn start_invalidates_the_guards_of_writes() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let before = guards::guard(&harness, bucket);
    assert_eq!(start(&mut harness, bucket), Outcome::Done);
    assert!(!guards::passes(&mut harness, &before));
}
