//! Invariant 33: versions keep the ids of a migration's source. The harness checks the index of foreign ids after each entry.

use cairn_state_machine::operation::{GROUP_MEMBERS_MAX, HistoryChange, Import, ImportPlace, MigrationChange};
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::rows::foreign_id::{ForeignId, ForeignIdRow};
use cairn_state_machine::rows::migration::MigrationRow;

use super::history::{fork, put_empty, rewind, tag, with_history};
use super::migration::{change, start};
use super::model::all;
use super::*;

fn migrating((mut harness, bucket): (Harness, BucketId)) -> (Harness, BucketId) {
    harness.succeed(vec![Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled }]);
    assert_eq!(start(&mut harness, bucket), Outcome::Done);
    (harness, bucket)
}

fn import(harness: &mut Harness, (bucket, name): (BucketId, &str), rank: u16, id: &str) -> Outcome {
    let foreign_id = Some(ForeignId::new(id).unwrap());
    let import = Import { foreign_id, ..migration::import(harness, bucket, ImportPlace::Rank(rank)) };
    harness.one(GATEWAY, import.of(put_empty(bucket, name)))
}

fn remove_newest(harness: &mut Harness, bucket: BucketId) {
    let version = harness.newest(bucket, "a").unwrap().version;
    harness.succeed(vec![delete_version(bucket, "a", VersionChoice::Exactly(version))]);
}

fn cancel(harness: &mut Harness, bucket: BucketId) {
    change(harness, bucket, MigrationChange::Cancel);
    assert_eq!(change(harness, bucket, MigrationChange::Clean), Outcome::Done);
}

#[test]
fn invalid_ids_are_neither_built_nor_decoded() {
    for text in ["", "null", "a b", "a\n", "é", &"a".repeat(1025)] {
        assert!(ForeignId::new(text).is_err(), "{text}");
        assert!(minicbor::decode::<ForeignId>(&minicbor::to_vec(text).unwrap()).is_err(), "{text}");
    }
}

#[test]
fn id_that_the_key_has_or_could_get_is_rejected() {
    let (mut harness, bucket) = migrating(Harness::bootstrapped());
    for (name, rank, id) in [("a", 0, "new"), ("a", 1, "old"), ("b", 0, "new")] {
        assert_eq!(rejection(&import(&mut harness, (bucket, name), rank, id)), None);
    }
    let prefix = harness.get::<BucketRow>(&bucket).unwrap().id_prefix.unwrap();
    let future = prefix.id_at(VersionId { index: LogIndex(1000), ordinal: 0 });
    for id in ["new", "old", future.as_str()] {
        assert!(is_malformed(&import(&mut harness, (bucket, "a"), 2, id)), "{id}");
    }
    assert_eq!(
        rejection(&import(&mut harness, (bucket, "a"), 1, "old")),
        Some(&Rejection::Conflict),
        "importers may race"
    );
    remove_newest(&mut harness, bucket);
    assert_eq!(harness.newest(bucket, "a").unwrap().id(), "old");
}

#[test]
fn new_versions_get_uuids_that_need_no_index() {
    let (mut harness, bucket) = migrating(Harness::bootstrapped());
    for operation in [put_empty(bucket, "a"), tag(bucket, "a", VersionChoice::Newest, "x"), delete(bucket, "a")] {
        let id = harness.one(GATEWAY, operation).version_id().unwrap();
        assert_eq!(id, harness.newest(bucket, "a").unwrap().id());
        assert_eq!(Vec::from_iter(id.split('-').map(str::len)), [8, 4, 4, 4, 12]);
    }
    assert_eq!(all::<ForeignIdRow>(&harness.rows), []);
}

#[test]
fn id_of_a_removed_version_stays_indexed_until_history_expires() {
    let (mut harness, bucket) = migrating(with_history(5, 5));
    import(&mut harness, (bucket, "a"), 0, "kept");
    remove_newest(&mut harness, bucket);
    assert_eq!(all::<ForeignIdRow>(&harness.rows).len(), 1);
    harness.index.0 += 10;
    harness.expire(bucket, false);
    assert_eq!(all::<ForeignIdRow>(&harness.rows), []);
}

#[test]
fn fork_keeps_ids_and_rewind_issues_new_ones() {
    let (mut harness, bucket) = migrating(with_history(1000, 1000));
    import(&mut harness, (bucket, "a"), 0, "kept");
    cancel(&mut harness, bucket);
    let (index, version) = (harness.index, harness.newest(bucket, "a").unwrap().version);
    remove_newest(&mut harness, bucket);
    let started = harness.one(GATEWAY, Operation::History(bucket, fork("fork", Some(index), true)));
    let Outcome::JobStarted { bucket: copy, id: step } = started else { panic!("{started:?}") };
    harness.accept(copy, HistoryChange::CopyVersion { step, key: key("a"), version });
    assert_eq!(harness.newest(copy, "a").unwrap().id(), "kept");
    harness.accept(bucket, rewind(index, true));
    harness.revert(bucket, &["a"]);
    let restored = harness.newest(bucket, "a").unwrap();
    assert_eq!(restored.foreign_id.unwrap().position(), Some(restored.version));
}

#[test]
fn longest_ids_fit_the_budgets_of_outcomes_and_of_expiry() {
    let (mut harness, bucket) = migrating(with_history(5, 5));
    let name = &"k".repeat(1024);
    import(&mut harness, (bucket, name), 0, &"a".repeat(1024));
    let Outcome::Put { version, .. } = import(&mut harness, (bucket, name), 1, &"b".repeat(1024)) else { panic!() };
    let retag = |number: usize| tag(bucket, name, VersionChoice::Exactly(version), &number.to_string());
    harness.succeed(vec![retag(1); 1100]);
    // Keep the change feed longer than the history, so that one step of expiry has to trim the change rows of both atomic groups.
    harness.accept(bucket, HistoryChange::SetFeed(Some(500)));
    for _ in 0..2 {
        harness.succeed(atomic::group(bucket, None, (0..GROUP_MEMBERS_MAX).map(retag).collect()));
    }
    for seconds in [10, 1000] {
        harness.index.0 += seconds;
        harness.expire(bucket, false);
    }
    assert_eq!(all::<ChangeRow>(&harness.rows), []);
}

#[test]
fn migration_that_started_before_version_11_keeps_no_ids() {
    let (mut harness, _) = migrating(Harness::bootstrapped());
    let bucket = harness.bucket("earlier");
    let start = MigrationChange::Start(crate::formats::migration::migration().settings);
    harness.succeed(vec![Operation::Migration(bucket, start)]);
    let migration = MigrationRow { keeps_ids: None, ..harness.get(&bucket).unwrap() };
    let row = BucketRow { id_prefix: None, ..harness.get(&bucket).unwrap() };
    harness.rows.0.extend([(MigrationRow::key(&bucket), migration.encode()), (BucketRow::key(&bucket), row.encode())]);
    assert!(is_malformed(&import(&mut harness, (bucket, "a"), 0, "kept")));
}
