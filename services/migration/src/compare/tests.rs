//! Keys that a client has changed. A version is written as its id and time, such as `a5`; the id `n` is the null version.

use cairn_core::LogIndex;
use cairn_state_machine::rows::foreign_id::ForeignId;
use cairn_state_machine::rows::migration::{MigrationSettings, MigrationState, ranked_version};
use cairn_state_machine::rows::object::VersionKind;

use super::*;

const START: VersionId = VersionId { index: LogIndex(5), ordinal: 0 };
const STARTED: WallTime = WallTime(7000);
const FIRST_CHANGE: VersionId = VersionId { index: LogIndex(9), ordinal: 0 };

fn migration() -> MigrationRow {
    MigrationRow {
        id: START,
        settings: MigrationSettings {
            target: String::new(),
            source_bucket: String::new(),
            all_versions: true,
            read_through: true,
            expected: None,
            files: None,
            unversioned: None,
        },
        state: MigrationState::Copying,
        pass: 1,
        step: START,
        started: STARTED,
        updated: STARTED,
        progress: Default::default(),
        deletes: false,
        finishes: None,
        keeps_ids: Some(true),
    }
}

/// The version `name` as the source lists it. The tests use delete markers, because those differ only in their ids and times.
fn listed(name: &str) -> Listed {
    let (id, seconds) = name.split_at(1);
    Listed {
        key: name.to_owned(),
        version: Some(id.replace('n', "null")),
        is_latest: false,
        is_delete_marker: true,
        size: 0,
        etag: String::new(),
        modified: WallTime(1000 * seconds.parse::<u64>().unwrap()),
        class: None,
    }
}

fn row(version: VersionId, name: &str) -> ObjectRow {
    let listed = listed(name);
    ObjectRow {
        version,
        null: is_null(&listed),
        modified: listed.modified.into(),
        kind: VersionKind::DeleteMarker,
        older_null: None,
        writer: None,
        since: None,
        origin: None,
        foreign_id: ForeignId::new(&listed.version.unwrap()).ok(),
    }
}

/// A local key with these imported versions. A leading minus sign marks a version that a client has since removed.
fn local(imports: &str) -> LocalKey {
    let state = MigrationKeyRow {
        changed: true,
        null_replaced: imports.contains("-n"),
        next_rank: 0,
        changed_at: Some(FIRST_CHANGE),
        changed_time: Some(WallTime(9000)),
    };
    let mut local = LocalKey { state, ..LocalKey::default() };
    for (rank, name) in (0..).zip(imports.split_whitespace()) {
        let row = row(ranked_version(START, rank), name.trim_start_matches('-'));
        if name.starts_with('-') {
            local.removed.push((row.version, RemovedImportRow::of(&row)));
            local.state.next_rank = rank + 1;
        } else {
            local.versions.push(row);
        }
    }
    local
}

/// The versions that would be copied, and whether the key would pass the verification afterwards.
fn outcome(source: &str, local: &LocalKey) -> (String, bool) {
    let source = Vec::from_iter(source.split_whitespace().map(listed));
    let mut difference = compare(&migration(), &source, local);
    let copied = Vec::from_iter(difference.beneath.drain(..).map(|(_, version)| version.key.as_str()));
    (copied.join(" "), difference.finding(&source, local, 0).is_none_or(|it| !it.is_difference()))
}

#[test]
fn only_the_removed_versions_may_be_absent() {
    for (imports, source, copied, passes) in [
        ("-a5 b5 -c5", "a5 b5 c5 d5", "d5", true),
        // The source adds a version that is dated later, in the same second, or earlier.
        ("-a5", "x9 a5", "", false),
        ("-a5", "x5 a5", "", false),
        ("-a5 b4", "x1 a5 b4 c3", "c3", false),
        // The source deletes versions of a partly copied key.
        ("-a5 -b5", "b5 c5", "c5", true),
        ("-a5", "b4", "b4", true),
        ("-a5", "x9 b4", "b4", false),
        // The source overwrites the null version.
        ("-n5", "n6 b4", "b4", false),
        ("a5 -n4", "n1 a5 b3", "b3", false),
    ] {
        assert_eq!(outcome(source, &local(imports)), (copied.to_owned(), passes), "{imports} against {source}");
    }
}

#[test]
fn null_version_that_was_replaced_before_its_copy_must_be_older_than_the_migration() {
    let mut local = local("");
    local.state.null_replaced = true;
    assert_eq!(outcome("n6 b4", &local), ("b4".to_owned(), true));
    assert_eq!(outcome("n7 b4", &local), ("b4".to_owned(), false), "it may be later in the same second");
    assert_eq!(outcome("n8 b4", &local), ("b4".to_owned(), false));
}

#[test]
fn version_that_is_copied_beneath_that_of_a_client_must_be_older() {
    let later = VersionId { ordinal: 1, ..FIRST_CHANGE };
    for (source, since, passes) in
        [("a8", later, true), ("a9", later, false), ("a10", later, false), ("a10", FIRST_CHANGE, true)]
    {
        let mut local = local(&format!("y12 x11 {source}"));
        local.versions[2].since = Some(since);
        local.versions.insert(0, row(later, "d20"));
        assert_eq!(outcome(source, &local).1, passes, "{source} since {since}");
    }
}

#[test]
fn removal_without_a_record_is_reported_and_not_undone() {
    for (imports, source, copied, passes) in [
        ("-a5 b5 -c5", "a5 b5 c5", "", false),
        ("-n5", "n5 b4", "b4", true),
        ("-a5", "x1 a5", "", false),
        ("-n5", "b4 c3", "", false),
        ("a8", "a8 b4", "b4", true),
        // Without a record of the removed null version, it is unknown whether that was `b4`, so `b4` is not copied.
        ("-n5", "n8 b4", "", false),
        ("-n5 b4", "n5 c3", "", false),
    ] {
        let mut local = LocalKey { removed: Vec::new(), ..local(imports) };
        local.state.changed_time = None;
        assert_eq!(outcome(source, &local), (copied.to_owned(), passes), "{imports} against {source}");
    }
}

#[test]
fn version_of_a_client_is_not_taken_for_an_import_that_looks_alike() {
    let local = LocalKey { versions: vec![row(FIRST_CHANGE, "b5")], ..local("") };
    assert_eq!(outcome("a5 b5", &local), ("a5 b5".to_owned(), true));
}

/// Cairn listed milliseconds up to release 0.2.0, and a source may be upgraded during a migration.
#[test]
fn import_with_milliseconds_matches_a_listing_without_them() {
    let mut local = local("a5 b4");
    local.versions.iter_mut().for_each(|row| row.modified = WallTime(row.modified.displayed().0 + 250).into());
    assert_eq!(outcome("a5 b4 c3", &local), ("c3".to_owned(), true));
    assert_eq!(outcome("x4", &local), (String::new(), false));
}

#[test]
fn result_that_rests_on_a_date_is_reported() {
    let finding = |source: &[Listed], local: &LocalKey| compare(&migration(), source, local).finding(source, local, 0);
    let mut local = local("-n6");
    assert_eq!(finding(&[listed("n6")], &local), None);

    // The master key of the removed object is gone.
    let removed = &mut local.removed[0].1.version;
    removed.size = Some(0);
    removed.foreign_id = None;
    assert_eq!(finding(&[Listed { is_delete_marker: false, ..listed("n6") }], &local), Some(Finding::AssumedOlder));

    local.removed.clear();
    assert_eq!(finding(&[listed("n6")], &local), Some(Finding::AssumedOlder));
}
