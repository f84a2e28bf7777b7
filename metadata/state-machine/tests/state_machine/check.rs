//! Each checker detects a deliberate corruption of otherwise consistent rows.

use std::collections::BTreeSet;

use cairn_core::{
    BucketId, BucketName, ChunkName, DriveId, ExtentId, Geometry, LogIndex, NodeId, ObjectKey, SessionId, StripeId,
    StripeShape, VersionId, WallTime, WriteId,
};
use cairn_invariants::{CHECKERS, check};
use cairn_state_machine::MapRows;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketNameRow, BucketRow, Versioning};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::extent::{CompressionLedgerRow, ExtentPlace, ExtentRow};
use cairn_state_machine::rows::garbage::{GarbageKey, GarbageRow};
use cairn_state_machine::rows::history::{HistoryRow, PastId, PastRow, SnapshotNameRow, SnapshotRow};
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityNameRow, EntityRow};
use cairn_state_machine::rows::inline::InlineLedgerRow;
use cairn_state_machine::rows::limit::HistoryUsageRow;
use cairn_state_machine::rows::lock::{BucketLock, VersionLock};
use cairn_state_machine::rows::manifest::{ManifestId, ManifestPageRow, ManifestRow, ManifestState};
use cairn_state_machine::rows::object::{
    Attributes, Content, Etag, ExtentRange, ObjectRow, OlderVersionRow, VersionKind,
};
use cairn_state_machine::rows::owner::OwnerRow;
use cairn_state_machine::rows::pack::CopyQueueRow;
use cairn_state_machine::rows::profile::{ProfileId, ProfileLedgerRow};
use cairn_state_machine::rows::quarantine::EndedSessionRow;
use cairn_state_machine::rows::session::{Lease, LeaseRow, SlotRow};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeLiveRow, StripeRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState, NodeDriveRow};
use cairn_state_machine::rows::upload::{BucketUploadsRow, PartRow, UploadId};

use crate::formats::consumers::{consumer, target};
use crate::formats::history::{change, job};
use crate::formats::version_13::record;

pub(crate) const BUCKET: BucketId = BucketId(1 << 16);

pub(crate) fn write(counter: u64) -> WriteId {
    WriteId { session: SessionId(5), counter }
}

pub(crate) fn put<R: Row>(rows: &mut MapRows, key: &R::Key, row: R) {
    rows.apply([(R::key(key), Some(row.encode()))]);
}

pub(crate) fn key(key: &str) -> (BucketId, ObjectKey) {
    (BUCKET, ObjectKey::new(key).unwrap())
}

fn version(index: u64) -> VersionId {
    VersionId { index: LogIndex(index), ordinal: 0 }
}

pub(crate) fn object(index: u64, size: u64, content: Content) -> ObjectRow {
    let attributes = Attributes::new(size, Etag { md5: [0; 16], parts: None });
    let kind = VersionKind::Object { attributes, content };
    ObjectRow {
        version: version(index),
        null: true,
        modified: WallTime(0).into(),
        kind,
        older_null: None,
        writer: None,
        since: None,
        origin: None,
        foreign_id: None,
    }
}

/// A member of a group that does not exist.
pub(crate) fn orphan() -> EntityRow {
    let entity = Entity { groups: vec![EntityId(5000)], ..Entity::new(EntityId::DEFAULT_ACCOUNT, "app", Detail::User) };
    EntityRow { entity, created: WallTime(0), changed: LogIndex(0), sessions_revoked: None, counts: None, bytes: 0 }
}

/// One bucket, one object of one extent in one stripe on three drives.
pub(crate) fn consistent_rows() -> MapRows {
    let mut rows = MapRows::default();
    let name = BucketName::new("bucket").unwrap();
    put(&mut rows, &name, BucketNameRow { id: BUCKET });
    let row = BucketRow {
        round: None,
        is_owner_only: None,
        name,
        created: WallTime(0),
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
    put(&mut rows, &BUCKET, row);
    put(&mut rows, &"me".to_owned(), OwnerRow { buckets: 1, bucket_limit: None });
    put(&mut rows, &BUCKET, BucketLedgerRow { objects: 1, versions: 1, bytes: 10 });
    let extent = ExtentId { write: write(1), ordinal: 0 };
    let range = ExtentRange { extent, offset: 0, length: 10 };
    put(&mut rows, &key("a"), object(7, 10, Content::Ranges(vec![range])));
    let stripe = StripeId(write(1));
    let place = ExtentPlace::Stripe { stripe, offset: 0 };
    put(
        &mut rows,
        &extent,
        ExtentRow { place, length: 10, references: 1, profile: ProfileId::STANDARD, frames: None, copy: None },
    );
    let shape = StripeShape { geometry: Geometry::new(2, 1).unwrap(), chunk_bytes: 64, block_bytes: 4096 };
    let positions = (0..3).map(|drive| PlacedChunk { drive: DriveId(drive), write: write(1) }).collect();
    put(&mut rows, &stripe, StripeRow { shape, positions, profile: None });
    put(&mut rows, &stripe, StripeLiveRow { extents: 1, bytes: 10, copied: None });
    for drive in 0..3 {
        let row = DriveRow {
            node: NodeId(1),
            weight: 1,
            state: DriveState::Active,
            since: LogIndex(1),
            changed: WallTime(0),
            label: String::new(),
            class: None,
        };
        put(&mut rows, &DriveId(drive), row);
        put(&mut rows, &(NodeId(1), DriveId(drive)), NodeDriveRow {});
        put(&mut rows, &DriveId(drive), DriveLedgerRow { chunks: 1, bytes: 64, ..Default::default() });
    }
    rows
}

/// A bucket's history, with a feed and without rows.
pub(crate) fn history() -> HistoryRow {
    HistoryRow { feed: Some(60), ..HistoryRow::new(version(2), WallTime(0)) }
}

/// Adds a past row of "a" that shares the content of the live row, without updating any counter.
pub(crate) fn add_past(rows: &mut MapRows, since: u64, until: u64) {
    let row = ObjectRow { version: version(since), ..ObjectRow::get(rows, &key("a")).unwrap().unwrap() };
    let id = PastId { older: None, since: version(since) };
    put(rows, &(BUCKET, key("a").1, id), PastRow { until: version(until), removed: true, row, payers: None });
    put(rows, &BUCKET, history());
}

fn failed_checkers(rows: &MapRows) -> BTreeSet<&'static str> {
    check(rows).unwrap().into_iter().map(|violation| violation.checker).collect()
}

#[test]
fn consistent_rows_pass() {
    assert_eq!(check(&consistent_rows()).unwrap(), []);
    assert_eq!(check(&MapRows::default()).unwrap(), []);
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of violations")]
fn every_checker_can_fail() {
    let extent = ExtentId { write: write(1), ordinal: 0 };
    let stripe = StripeId(write(1));
    type Break = Box<dyn Fn(&mut MapRows)>;
    let breaks: Vec<(&str, Break)> = vec![
        (
            "buckets_have_one_name",
            Box::new(|rows| put(rows, &BucketName::new("other").unwrap(), BucketNameRow { id: BucketId(9) })),
        ),
        (
            "newest_is_newest",
            Box::new(|rows| {
                let older = OlderVersionRow(object(8, 0, Content::Ranges(vec![])));
                put(rows, &(BUCKET, ObjectKey::new("a").unwrap(), version(8)), older);
            }),
        ),
        (
            "one_null_version_per_key",
            Box::new(|rows| {
                let older = OlderVersionRow(object(6, 0, Content::Ranges(vec![])));
                put(rows, &(BUCKET, ObjectKey::new("a").unwrap(), version(6)), older);
            }),
        ),
        (
            "ranges_are_within_extents",
            Box::new(move |rows| {
                rows.apply([(ExtentRow::key(&extent), None)]);
            }),
        ),
        (
            "extents_are_within_stripes",
            Box::new(move |rows| {
                rows.apply([(StripeRow::key(&stripe), None)]);
            }),
        ),
        (
            "stripes_are_placed",
            Box::new(|rows| {
                rows.apply([(DriveRow::key(&DriveId(1)), None)]);
            }),
        ),
        (
            "removed_drives_hold_nothing",
            Box::new(|rows| {
                let row = DriveRow::get(rows, &DriveId(1)).unwrap().unwrap();
                put(rows, &DriveId(1), DriveRow { state: DriveState::Removed, ..row });
            }),
        ),
        ("ended_sessions_are_bounded", Box::new(|rows| put(rows, &SessionId(5), EndedSessionRow::default()))),
        (
            "owner_ledgers_balance",
            Box::new(|rows| put(rows, &"me".to_owned(), OwnerRow { buckets: 2, bucket_limit: None })),
        ),
        (
            "profile_ledgers_balance",
            Box::new(|rows| put(rows, &ProfileId(1), ProfileLedgerRow { stripes: 1, bytes: 64 })),
        ),
        ("drives_are_indexed_by_node", Box::new(|rows| put(rows, &(NodeId(2), DriveId(1)), NodeDriveRow {}))),
        (
            "session_state_is_consistent",
            Box::new(|rows| {
                put(rows, &Lease::Repair, LeaseRow { holder: SessionId(5), since: LogIndex(1) });
            }),
        ),
        (
            "session_state_is_consistent",
            Box::new(|rows| {
                put(rows, &(SessionId(5), 3), SlotRow { number: 3, outcomes: vec![].into() });
            }),
        ),
        (
            "garbage_is_unreferenced",
            Box::new(move |rows| {
                let garbage =
                    GarbageKey { index: LogIndex(9), chunk: ChunkName { stripe, position: 1, write: write(1) } };
                put(rows, &garbage, GarbageRow { drive: DriveId(1), bytes: 64 });
            }),
        ),
        (
            "references_balance",
            Box::new(move |rows| {
                let row = ExtentRow::get(rows, &extent).unwrap().unwrap();
                put(rows, &extent, ExtentRow { references: 2, ..row });
            }),
        ),
        (
            "stripe_live_counts_balance",
            Box::new(move |rows| put(rows, &stripe, StripeLiveRow { extents: 1, bytes: 11, copied: None })),
        ),
        (
            "bucket_ledgers_balance",
            Box::new(|rows| put(rows, &BUCKET, BucketLedgerRow { objects: 1, versions: 1, bytes: 11 })),
        ),
        (
            "usage_ledgers_balance",
            Box::new(|rows| {
                let writer = Some(cairn_state_machine::rows::identity::EntityId(1 << 63));
                let row = ObjectRow::get(rows, &key("a")).unwrap().unwrap();
                put(rows, &key("a"), ObjectRow { writer, ..row });
            }),
        ),
        ("inline_ledger_balances", Box::new(|rows| put(rows, &(), InlineLedgerRow { extents: 1, bytes: 5 }))),
        ("compression_ledger_balances", Box::new(|rows| put(rows, &(), CompressionLedgerRow::default()))),
        ("drive_ledgers_balance", Box::new(|rows| put(rows, &DriveId(2), DriveLedgerRow::default()))),
        (
            "manifests_are_complete",
            Box::new(|rows| {
                put(rows, &(ManifestId(write(4)), 0), ManifestPageRow { offset: 0, ranges: vec![] });
            }),
        ),
        (
            "manifests_are_complete",
            Box::new(|rows| {
                let state = ManifestState::Pending(SessionId(5));
                put(
                    rows,
                    &ManifestId(write(4)),
                    ManifestRow { state, pages: 1, bytes: 5, parts: None, has_offloaded: None },
                );
            }),
        ),
        (
            "locks_require_versioning",
            Box::new(|rows| {
                let row = BucketRow::get(rows, &BUCKET).unwrap().unwrap();
                put(rows, &BUCKET, BucketRow { lock: Some(BucketLock::default()), ..row });
            }),
        ),
        (
            "locks_require_versioning",
            Box::new(|rows| {
                let mut row = ObjectRow::get(rows, &key("a")).unwrap().unwrap();
                let VersionKind::Object { attributes, .. } = &mut row.kind else { unreachable!() };
                attributes.lock = Some(VersionLock::default());
                put(rows, &key("a"), row);
            }),
        ),
        (
            "configurations_have_a_bucket",
            Box::new(|rows| {
                let config = BucketConfig::Tags(vec![]);
                put(rows, &(BucketId(99), ConfigKind::Tags), BucketConfigRow { config });
            }),
        ),
        (
            "parts_have_an_upload",
            Box::new(|rows| {
                let content = Content::Ranges(vec![]);
                let (version, modified) = (version(9), WallTime(1));
                let part = PartRow { version, modified, size: 0, md5: [0; 16], checksum: None, content };
                put(rows, &(UploadId(version), 1), part);
            }),
        ),
        (
            "upload_ledgers_balance",
            Box::new(|rows| put(rows, &BUCKET, BucketUploadsRow { uploads: 1, bytes: 0, parts: 0 })),
        ),
        (
            "identity_indexes_match",
            Box::new(|rows| put(rows, &orphan().entity.name_key(), EntityNameRow { id: EntityId(5) })),
        ),
        ("trail_ledgers_match", Box::new(|rows| put(rows, &version(3), record()))),
        ("identity_references_exist", Box::new(|rows| put(rows, &EntityId(1 << 63), orphan()))),
        (
            "rows_are_bounded",
            Box::new(|rows| {
                put(rows, &(SessionId(5), 3), SlotRow { number: 3, outcomes: vec![0; 2 << 20].into() });
            }),
        ),
        ("references_balance", Box::new(|rows| add_past(rows, 3, 7))),
        (
            "history_usage_balances",
            Box::new(|rows| {
                put(rows, &cairn_state_machine::rows::identity::EntityId(100_000_000_001), HistoryUsageRow { bytes: 1 })
            }),
        ),
        ("history_ledgers_balance", Box::new(|rows| add_past(rows, 3, 7))),
        ("history_ledgers_balance", Box::new(|rows| put(rows, &(BUCKET, version(3)), change()))),
        ("history_ledgers_balance", Box::new(|rows| put(rows, &BUCKET, HistoryRow { snapshots: 1, ..history() }))),
        ("history_has_a_bucket", Box::new(|rows| put(rows, &BucketId(9), history()))),
        ("history_has_a_bucket", Box::new(|rows| put(rows, &BUCKET, HistoryRow { deleted: true, ..history() }))),
        (
            "snapshots_have_one_name",
            Box::new(|rows| put(rows, &(BUCKET, "s".into()), SnapshotNameRow { index: LogIndex(3) })),
        ),
        ("jobs_hold_their_pins", Box::new(|rows| put(rows, &BUCKET, job()))),
        (
            "jobs_hold_their_pins",
            Box::new(|rows| {
                let pin = SnapshotRow { created: WallTime(0).into(), protected: false, payers: None, lifetime: None };
                put(rows, &(BUCKET, LogIndex(3), "job--1".into()), pin);
            }),
        ),
        ("past_rows_do_not_overlap", Box::new(|rows| add_past(rows, 3, 8))),
        ("past_rows_do_not_overlap", Box::new(|rows| [3, 5].into_iter().for_each(|since| add_past(rows, since, 7)))),
        ("past_rows_will_expire", Box::new(|rows| add_past(rows, 3, 7))),
        ("migrations_mark_their_buckets", Box::new(|rows| put(rows, &BUCKET, crate::formats::migration::migration()))),
        ("consumer_ledgers_balance", Box::new(|rows| put(rows, &"site".to_owned(), target()))),
        ("consumers_match_configurations", Box::new(|rows| put(rows, &(BUCKET, "site".into()), consumer()))),
        ("consumers_hold_their_changes", Box::new(|rows| put(rows, &(BUCKET, "site".into()), consumer()))),
        (
            "packs_balance",
            Box::new(move |rows| put(rows, &stripe, StripeLiveRow { extents: 1, bytes: 10, copied: Some(1) })),
        ),
        (
            "copy_queue_balances",
            Box::new(move |rows| put(rows, &(LogIndex(7), extent), CopyQueueRow { is_kept: false })),
        ),
        ("version_ids_are_unique", Box::new(|rows| put(rows, &key("b"), crate::formats::foreign_ids::marker()))),
        ("foreign_ids_are_indexed", Box::new(|rows| put(rows, &key("b"), crate::formats::foreign_ids::marker()))),
        (
            "rounds_keep_their_index",
            Box::new(|rows| {
                let row = BucketRow::require(&*rows, &BUCKET).unwrap();
                put(rows, &BUCKET, BucketRow { round: Some(LogIndex(3)), ..row });
            }),
        ),
        ("changes_are_ordered", Box::new(|rows| put(rows, &BUCKET, HistoryRow { trimmed: version(3), ..history() }))),
    ];
    let mut covered = BTreeSet::new();
    for (checker, break_it) in breaks {
        let mut rows = consistent_rows();
        break_it(&mut rows);
        assert!(failed_checkers(&rows).contains(checker), "{checker} missed the violation: {:?}", check(&rows));
        covered.insert(checker);
    }
    let all: BTreeSet<_> = CHECKERS.iter().map(|checker| checker.name).collect();
    assert_eq!(covered, all);
}
