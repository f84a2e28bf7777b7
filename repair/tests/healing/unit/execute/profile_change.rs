//! A walk over a bucket finds each outdated extent exactly once, in bounded batches.

use std::time::Duration;

use cairn_core::{
    BucketId, DriveId, ExtentId, LogIndex, MonotonicTime, ObjectKey, SessionId, StripeId, StripeShape, VersionId,
    WallTime, WriteId,
};
use cairn_repair::execute::move_extents::{Batch, Target};
use cairn_repair::execute::profile_change::in_flight::PendingChange;
use cairn_repair::execute::profile_change::{Cursor, next_batch};
use cairn_state_machine::MapRows;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::object::{
    Attributes, Content, ContentHeaders, Etag, ExtentRange, ObjectRow, VersionKind,
};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::rows::upload::{UploadId, UploadRow};

const BUCKET: BucketId = BucketId(1 << 16);

fn put<R: Row>(rows: &mut MapRows, key: &R::Key, row: &R) {
    rows.0.insert(R::key(key), row.encode());
}

fn write(counter: u64) -> WriteId {
    WriteId { session: SessionId(1), counter }
}

fn stripe(rows: &mut MapRows, counter: u64, geometry: &str) -> StripeId {
    let shape = StripeShape { geometry: geometry.parse().unwrap(), chunk_bytes: 1 << 20, block_bytes: 4096 };
    let positions = 0..shape.geometry.positions() as u64;
    let positions = positions.map(|drive| PlacedChunk { drive: DriveId(drive), write: write(counter) }).collect();
    put(rows, &StripeId(write(counter)), &StripeRow { shape, positions, profile: None });
    StripeId(write(counter))
}

fn object(rows: &mut MapRows, key: &str, counter: u64, stripe: Option<StripeId>, references: u32, length: u32) {
    let extent = ExtentId { write: write(counter), ordinal: 0 };
    let place = match stripe {
        Some(stripe) => ExtentPlace::Stripe { stripe, offset: 64 },
        None => {
            let bytes = vec![7; length as usize];
            ExtentPlace::Inline { hash: *blake3::hash(&bytes).as_bytes(), bytes: bytes.into() }
        }
    };
    put(
        rows,
        &extent,
        &ExtentRow { place, length, references, profile: ProfileId::STANDARD, frames: None, copy: None },
    );
    let attributes = Attributes::new(u64::from(length), Etag { md5: [0; 16], parts: None });
    let content = Content::Ranges(vec![ExtentRange { extent, offset: 0, length }]);
    let version = VersionId { index: LogIndex(counter), ordinal: 0 };
    let kind = VersionKind::Object { attributes, content };
    let row = ObjectRow {
        version,
        null: true,
        modified: WallTime(0).into(),
        kind,
        older_null: None,
        writer: None,
        since: None,
        origin: None,
        foreign_id: None,
    };
    put(rows, &(BUCKET, ObjectKey::new(key).unwrap()), &row);
}

fn batches(rows: &MapRows, profile: u16, geometry: &str) -> Vec<Vec<String>> {
    let target = Target { bucket: BUCKET, profile: ProfileId(profile), geometry: geometry.parse().unwrap() };
    let (mut found, mut cursor) = (Vec::new(), Some(Cursor::default()));
    while let Some(from) = cursor {
        let (batch, next) = next_batch(rows, target, &from, Batch::default()).unwrap();
        let keys: Vec<String> = batch.due.iter().map(|due| due.entry.key.as_str().to_owned()).collect();
        if !keys.is_empty() {
            found.push(keys);
        }
        cursor = next;
        assert!(found.len() < 100, "the walk must make progress");
    }
    found
}

#[test]
fn extents_with_another_profile_or_geometry_are_outdated() {
    let mut rows = MapRows::default();
    for (id, class) in [(0, "STANDARD"), (1, "COLD")] {
        put(&mut rows, &ProfileId(id), &ProfileRow::new(class, "4+2".parse().unwrap()));
    }
    let (wide, narrow) = (stripe(&mut rows, 1, "4+2"), stripe(&mut rows, 2, "2+2"));
    object(&mut rows, "a", 10, Some(wide), 1, 1000);
    object(&mut rows, "b", 11, Some(narrow), 1, 1000);
    object(&mut rows, "c", 12, None, 1, 1000);
    object(&mut rows, "d", 13, Some(wide), 2, 1000);
    let named = |keys: &[&str]| vec![keys.iter().map(|&key| key.to_owned()).collect::<Vec<_>>()];
    assert_eq!(batches(&rows, 0, "4+2"), named(&["b"]));
    assert_eq!(batches(&rows, 0, "2+2"), named(&["a", "d"]));
    assert_eq!(batches(&rows, 1, "2+2"), named(&["a", "b", "c", "d"]), "every extent has another profile");
    assert_eq!(batches(&rows, 1, "3+1"), named(&["a", "b", "c"]), "a shared extent never loses redundancy");
}

#[test]
fn batches_are_bounded_and_large_extents_are_alone() {
    let mut rows = MapRows::default();
    let wide = stripe(&mut rows, 1, "4+2");
    for number in 0..20 {
        let length = if number == 5 { 3 << 20 } else { 1 << 20 };
        object(&mut rows, &format!("{number:02}"), 10 + number, Some(wide), 1, length);
    }
    let found: Vec<usize> = batches(&rows, 1, "2+2").iter().map(Vec::len).collect();
    assert_eq!(found, [5, 1, 8, 6]);
}

fn upload(rows: &mut MapRows, index: u64, profile: u16) -> UploadId {
    let id = UploadId(VersionId { index: LogIndex(index), ordinal: 0 });
    let row = UploadRow {
        initiated: WallTime(0).into(),
        initiator: "somebody".into(),
        profile: ProfileId(profile),
        headers: ContentHeaders::default(),
        metadata: Vec::new(),
        tags: None,
        checksum: None,
        lock: None,
        acl: None,
        encryption: None,
        writer: None,
    };
    put(rows, &(BUCKET, ObjectKey::new("long").unwrap(), id), &row);
    id
}

#[test]
fn older_writes_in_flight_delay_completion() {
    let mut rows = MapRows::default();
    let before = upload(&mut rows, 5, 0);
    upload(&mut rows, 6, 1);
    upload(&mut rows, 11, 0);
    let at = |second| MonotonicTime(Duration::from_secs(second));
    let change = PendingChange::new(LogIndex(10), at(100));
    let in_flight = |rows: &MapRows, second| {
        change.in_flight(rows, BUCKET, ProfileId(1), at(second), Duration::from_secs(60)).unwrap()
    };
    assert_eq!(in_flight(&rows, 160).uploads(), 1, "one upload has the new profile, and one started after the change");
    assert!(!in_flight(&rows, 160).is_empty());
    assert_eq!(in_flight(&rows, 200), in_flight(&rows, 160), "no write has ended, so no new walk is needed");
    rows.0.remove(&UploadRow::key(&(BUCKET, ObjectKey::new("long").unwrap(), before)));
    assert!(!in_flight(&rows, 159).is_empty(), "a single write may still be in flight");
    assert!(in_flight(&rows, 160).is_empty());
}
