//! Tests the queries on in-memory rows against brute-force models.

mod consumers;
mod cost;
mod history;
mod listing;
mod locate;
mod parts;
mod uploads;
mod versions;

use std::collections::BTreeMap;

use cairn_core::{BucketId, BucketName, LogIndex, ObjectKey, VersionId, WallTime};
use cairn_metadata::query::{
    ChangesError, ChangesPage, ChangesRequest, DiffEntry, DiffRequest, InvalidMoment, ListEntry, ListPage, ListRequest,
    ListStart, LocatedPlace, MIGRATION_INITIATOR, Moment, MomentError, ObjectPart, Pending, ReplicationStatus,
    UploadsEntry, UploadsPage, UploadsRequest, UploadsStart, VersionEntry, VersionPage, VersionRequest, VersionStart,
    bucket_by_name, buckets, changes, diff, history_has_work, lag, list, list_client_uploads, list_uploads,
    list_versions, newest, pending, replication_status, resolve_moment, targets, upload, upload_part, upload_parts,
    version,
};
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::bucket::{BucketNameRow, BucketRow, Versioning};
use cairn_state_machine::rows::object::{
    Attributes, Content, ContentHeaders, Etag, ObjectRow, OlderVersionRow, VersionKind,
};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{MapRows, RowError};
use proptest::prelude::*;

pub(super) const BUCKET: BucketId = BucketId(7 << 16);

pub(super) fn put<R: Row>(rows: &mut MapRows, key: &R::Key, row: &R) {
    rows.apply([(R::key(key), Some(row.encode()))]);
}

pub(super) fn at(index: u64) -> VersionId {
    VersionId { index: LogIndex(index), ordinal: 3 }
}

pub(super) fn object(index: u64, marker: bool) -> ObjectRow {
    let attributes = Attributes::new(0, Etag { md5: [0; 16], parts: None });
    let kind = match marker {
        true => VersionKind::DeleteMarker,
        false => VersionKind::Object { attributes, content: Content::Ranges(vec![]) },
    };
    ObjectRow {
        version: at(index),
        null: false,
        modified: WallTime(index).into(),
        kind,
        older_null: None,
        writer: None,
        since: None,
        origin: None,
        foreign_id: None,
    }
}

pub(super) fn key(text: &str) -> ObjectKey {
    ObjectKey::new(text).unwrap()
}

/// Builds a bucket from keys and delete-marker flags. The adjacent buckets get rows that must not be listed.
pub(super) fn bucket_of(keys: &BTreeMap<String, bool>) -> MapRows {
    let mut rows = MapRows::default();
    for (index, (text, marker)) in (1..).zip(keys) {
        put(&mut rows, &(BUCKET, key(text)), &object(index, *marker));
    }
    for neighbour in [BucketId(BUCKET.0 - 1), BucketId(BUCKET.0 + 1)] {
        for text in ["a", "a/", "\u{10FFFF}", "\0"] {
            put(&mut rows, &(neighbour, key(text)), &object(1, false));
            put(&mut rows, &(neighbour, key(text), at(0)), &OlderVersionRow(object(0, false)));
        }
    }
    rows
}

/// Generates text from delimiters and characters at the extremes of the sort order.
pub(super) fn text(pieces: core::ops::Range<usize>) -> impl Strategy<Value = String> {
    let piece = prop::sample::select(vec!["a", "b", "/", "//", "\0", "\u{1}", "\u{FF}", "\u{10FFFF}", "\u{7F}", "ä"]);
    prop::collection::vec(piece, pieces).prop_map(|pieces| pieces.concat())
}

pub(super) fn keys() -> impl Strategy<Value = BTreeMap<String, bool>> {
    prop::collection::btree_map(text(1..6), prop::bool::weighted(0.2), 0..60)
}

#[test]
fn buckets_are_found_and_listed_by_name() {
    let mut rows = MapRows::default();
    let names: Vec<BucketName> = ["aaa", "aaa.b", "bbb"].map(|name| BucketName::new(name).unwrap()).to_vec();
    for (id, name) in (1..).map(BucketId).zip(&names) {
        put(&mut rows, name, &BucketNameRow { id });
        let row = BucketRow {
            round: None,
            is_owner_only: None,
            name: name.clone(),
            created: WallTime(1),
            owner: "me".into(),
            versioning: Versioning::Off,
            lock: None,
            quota: None,
            access_changed: None,
            rate_limit: None,
            has_offloaded: None,
            stamp_floor: None,
            backup: None,
            allows_remote: None,
            filling: None,
            migration: None,
            id_prefix: None,
        };
        put(&mut rows, &id, &row);
    }
    let found = bucket_by_name(&rows, &names[1]).unwrap().unwrap();
    assert_eq!((found.0, found.1.name), (BucketId(2), names[1].clone()));
    assert!(bucket_by_name(&rows, &BucketName::new("aaa.c").unwrap()).unwrap().is_none());
    let listed = |after: Option<&BucketName>, limit| -> Vec<BucketName> {
        buckets(&rows, after, limit).unwrap().into_iter().map(|(name, _, _)| name).collect()
    };
    assert_eq!(listed(None, 10), names);
    assert_eq!(listed(Some(&names[0]), 10), names[1..]);
    assert_eq!(listed(None, 2), names[..2]);
    assert_eq!(listed(Some(&names[2]), 10), []);
    rows.apply([(BucketRow::key(&BucketId(2)), None)]);
    assert!(matches!(bucket_by_name(&rows, &names[1]), Err(RowError::Corrupt { .. })));
}

#[test]
fn current_older_and_null_versions_are_found() {
    let mut rows = MapRows::default();
    let name = (BUCKET, key("a"));
    put(&mut rows, &name, &ObjectRow { older_null: Some(at(4)), ..object(9, true) });
    for index in [4, 6] {
        let row = ObjectRow { null: index == 4, ..object(index, false) };
        put(&mut rows, &(BUCKET, key("a"), at(index)), &OlderVersionRow(row));
    }
    let found = |choice| version(&rows, BUCKET, &name.1, choice).unwrap().map(|row| row.version.index.0);
    assert_eq!(found(VersionChoice::Newest), Some(9));
    assert_eq!(found(VersionChoice::Null), Some(4));
    assert_eq!(found(VersionChoice::Exactly(at(9))), Some(9));
    assert_eq!(found(VersionChoice::Exactly(at(6))), Some(6));
    assert_eq!(found(VersionChoice::Exactly(at(5))), None);
    put(&mut rows, &name, &object(9, false));
    assert_eq!(version(&rows, BUCKET, &name.1, VersionChoice::Null).unwrap(), None);
    assert_eq!(newest(&rows, BUCKET, &key("b")).unwrap(), None);
}
