//! What expiration decides when versions change between two pages.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId, WallTime};
use cairn_lifecycle::{ExpirationCursor, PAGE, Policy};
use cairn_state_machine::rows::bucket::Versioning;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::lifecycle::{Day, LifecycleFilter, LifecycleRule, NoncurrentExpiration};
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow, VersionKind};
use cairn_state_machine::{MapRows, Operation, Row};

const BUCKET: BucketId = BucketId(1 << 16);

fn policy(rules: &[LifecycleRule]) -> Policy {
    Policy {
        bucket: BUCKET,
        versioning: Versioning::Enabled,
        has_object_lock: false,
        has_catalog: false,
        rules: rules.to_vec(),
        day: Day::default(),
        now: WallTime(1 << 40),
        clock: ClockRow::default(),
    }
}

/// Continues from the stored form of the cursor, as a new leader does.
fn next_page(cursor: &mut ExpirationCursor, rows: &MapRows, policy: &Policy) -> Vec<Operation> {
    *cursor = minicbor::decode(&minicbor::to_vec(&*cursor).unwrap()).unwrap();
    cursor.versions_page(rows, policy).unwrap().operations
}

/// The versions of one key, at these ascending log indexes.
fn versions(indexes: &[u64]) -> MapRows {
    let key = ObjectKey::new("key").unwrap();
    let encode = |index: &u64| {
        let version = VersionId { index: LogIndex(*index), ordinal: 0 };
        let row = ObjectRow {
            version,
            null: false,
            modified: WallTime(1).into(),
            kind: VersionKind::DeleteMarker,
            older_null: None,
            writer: None,
            since: None,
            origin: None,
            foreign_id: None,
        };
        if Some(index) == indexes.last() {
            (ObjectRow::key(&(BUCKET, key.clone())), row.encode())
        } else {
            (OlderVersionRow::key(&(BUCKET, key.clone(), version)), OlderVersionRow(row).encode())
        }
    };
    MapRows(indexes.iter().map(encode).collect())
}

fn rule_that_keeps(newer_versions: u32) -> LifecycleRule {
    LifecycleRule {
        id: String::new(),
        enabled: true,
        filter: LifecycleFilter::default(),
        expiration: None,
        noncurrent: Some(NoncurrentExpiration { days: Some(1), newer_versions: Some(newer_versions) }),
        abort_uploads_days: None,
        transitions: None,
    }
}

#[test]
fn rule_that_keeps_more_than_a_page_uses_the_present_count() {
    let rules = [rule_that_keeps(2 * PAGE as u32)];
    let policy = policy(&rules);
    let newest = 2 * PAGE as u64 + 11;
    for (deleted, expired) in [(0, 10), (4, 6), (100, 0)] {
        let mut cursor = ExpirationCursor::default();
        let mut page = |newest: u64| {
            let rows = versions(&(1..=newest).collect::<Vec<_>>());
            next_page(&mut cursor, &rows, &policy).len()
        };
        assert_eq!([page(newest), page(newest), page(newest - deleted)], [0, 0, expired], "{deleted}");
    }
}

#[test]
fn versions_deleted_between_pages_do_not_count_as_kept() {
    let rules = [rule_that_keeps(2)];
    let policy = policy(&rules);
    let newest = PAGE as u64 + 3;
    for (newer, expired) in
        [(vec![newest - 2, newest - 1, newest], 3), (vec![newest], 1), (vec![], 0), (vec![newest + 1], 0)]
    {
        let mut cursor = ExpirationCursor::default();
        let mut page = |indexes: Vec<u64>| next_page(&mut cursor, &versions(&indexes), &policy);
        assert_eq!(page((1..=newest).collect()).len(), PAGE - 3);
        assert_eq!(page([&[1, 2, 3], &newer[..]].concat()).len(), expired, "{newer:?}");
    }
}

#[test]
fn walk_is_limited_to_common_rule_prefix() {
    let rule = |enabled, prefix: Option<&str>| LifecycleRule {
        id: String::new(),
        enabled,
        filter: LifecycleFilter { prefix: prefix.map(str::to_owned), ..LifecycleFilter::default() },
        expiration: None,
        noncurrent: None,
        abort_uploads_days: None,
        transitions: None,
    };
    for (rules, prefix) in [
        (vec![rule(true, Some("logs/a")), rule(true, Some("logs/b")), rule(false, None)], "logs/"),
        (vec![rule(true, Some("ä1")), rule(true, Some("ä"))], "ä"),
        (vec![rule(true, Some("a")), rule(true, Some("b"))], ""),
        (vec![rule(true, Some("a")), rule(true, None)], ""),
    ] {
        let policy = policy(&rules);
        assert_eq!(policy.prefix(|_| true), Some(prefix));
        assert_eq!(policy.prefix(|rule| !rule.enabled), None);
    }
}
