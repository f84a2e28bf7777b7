//! A walk gives the same result for any step size, and when resumed from a token after each step.

use core::ops::ControlFlow;

use cairn_core::{BucketId, DriveId, ExtentId, LogIndex, ObjectKey, SessionId, StripeId, VersionId, WallTime, WriteId};
use cairn_metadata::query::StoredAs;
use cairn_repair::status::health::walk::{InvalidToken, VersionWalk};
use cairn_repair::status::health::{Health, Unavailable};
use cairn_state_machine::MapRows;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::manifest::{ManifestId, ManifestPageRow, ManifestRow, ManifestState};
use cairn_state_machine::rows::object::{
    Attributes, Content, Etag, ExtentRange, ObjectRow, OlderVersionRow, VersionKind,
};
use cairn_state_machine::rows::profile::ProfileId;

use crate::unit::status::health::stripe;

fn put<R: Row>(rows: &mut MapRows, key: &R::Key, row: &R) {
    rows.0.insert(R::key(key), row.encode());
}

fn write(counter: u64) -> WriteId {
    WriteId { session: SessionId(1), counter }
}

/// An extent of 100 bytes, in a stripe or inline.
fn extent(rows: &mut MapRows, counter: u64, stripe: Option<StripeId>) -> ExtentRange {
    let id = ExtentId { write: write(counter), ordinal: 0 };
    let bytes = vec![7; 100];
    let place = match stripe {
        Some(stripe) => ExtentPlace::Stripe { stripe, offset: 0 },
        None => ExtentPlace::Inline { hash: *blake3::hash(&bytes).as_bytes(), bytes: bytes.into() },
    };
    put(
        rows,
        &id,
        &ExtentRow { place, length: 100, references: 1, profile: ProfileId::STANDARD, frames: None, copy: None },
    );
    ExtentRange { extent: id, offset: 0, length: 100 }
}

fn version(index: u64, content: Option<(u64, Content)>) -> ObjectRow {
    let kind = content.map_or(VersionKind::DeleteMarker, |(size, content)| VersionKind::Object {
        attributes: Attributes::new(size, Etag { md5: [0; 16], parts: None }),
        content,
    });
    let version = VersionId { index: LogIndex(index), ordinal: 0 };
    ObjectRow {
        version,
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

/// Two buckets; stripe n has its chunks on drives n to n+3. The long object has 700 extents in stripe 1, and one in stripe 3.
fn fixture() -> MapRows {
    let mut rows = MapRows::default();
    for number in 1..=3 {
        let (id, row) = stripe(number, [number, number + 1, number + 2, number + 3]);
        put(&mut rows, &id, &row);
    }
    let at = |number| Some(StripeId(write(number)));
    let key = |name: &str| ObjectKey::new(name).unwrap();
    let (a, b) = (BucketId(0x1_0000), BucketId(0x2_0000));
    for (number, place) in [(10, at(1)), (11, at(2)), (12, at(3)), (13, None)] {
        let range = extent(&mut rows, number, place);
        let row = version(number, Some((100, Content::Ranges(vec![range]))));
        put(&mut rows, &(a, key(&format!("short-{number}"))), &row);
    }
    let both = Content::Ranges(vec![extent(&mut rows, 20, at(1)), extent(&mut rows, 21, at(3))]);
    let row = version(20, Some((200, both)));
    put(&mut rows, &(b, key("both"), row.version), &OlderVersionRow(row));
    put(&mut rows, &(b, key("both")), &version(22, None));
    put(&mut rows, &(b, key("empty")), &version(23, Some((0, Content::Ranges(Vec::new())))));
    let manifest = ManifestId(write(99));
    let extents: Vec<ExtentRange> =
        (0..701).map(|number| extent(&mut rows, 1000 + number, if number == 650 { at(3) } else { at(1) })).collect();
    for (page, ranges) in (0u32..).zip(extents.chunks(128)) {
        put(
            &mut rows,
            &(manifest, page),
            &ManifestPageRow { offset: u64::from(page) * 12_800, ranges: ranges.to_vec() },
        );
    }
    let head =
        ManifestRow { state: ManifestState::Referenced(1), pages: 6, bytes: 70_100, parts: None, has_offloaded: None };
    put(&mut rows, &manifest, &head);
    put(&mut rows, &(b, key("long")), &version(30, Some((70_100, Content::Manifest(manifest)))));
    rows
}

type Found = Vec<(u64, String, bool, Health)>;

/// Runs a whole walk. After each step, it encodes the walk as a continuation token and resumes from that token.
fn walk_all(
    rows: &MapRows,
    unavailable: &Unavailable,
    bucket: Option<BucketId>,
    lookups: usize,
    one_by_one: bool,
) -> Found {
    let (mut found, mut walk, mut steps) = (Found::new(), VersionWalk::new(bucket), 0);
    loop {
        let finished = walk.step(rows, unavailable, lookups, &mut |visited| {
            let newest = visited.stored_as == StoredAs::Newest;
            found.push((visited.bucket.0 >> 16, visited.key.as_str().to_owned(), newest, visited.health));
            if one_by_one { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        if finished.unwrap() {
            return found;
        }
        steps += 1;
        assert!(steps < 10_000, "each step must make progress");
        walk = walk.to_string().parse().unwrap();
    }
}

#[test]
fn every_version_is_visited_once_for_any_step_size() {
    let rows = fixture();
    let mut unavailable = Unavailable::default();
    unavailable.add_lost_drive(DriveId(4), WallTime(1));
    unavailable.add_lost_drive(DriveId(5), WallTime(1));
    unavailable.add_unresponsive_drive(DriveId(6), WallTime(1));
    use Health::{Degraded, Intact, Unreachable};
    let expected: Found = [
        (1, "short-10", true, Degraded(1)),
        (1, "short-11", true, Degraded(0)),
        (1, "short-12", true, Unreachable),
        (1, "short-13", true, Intact),
        (2, "both", true, Intact),
        (2, "empty", true, Intact),
        (2, "long", true, Unreachable),
        (2, "both", false, Unreachable),
    ]
    .map(|(bucket, key, newest, health)| (bucket, key.to_owned(), newest, health))
    .to_vec();
    for lookups in [1, 2, 3, 7, 300, 100_000] {
        assert_eq!(walk_all(&rows, &unavailable, None, lookups, false), expected, "{lookups} at a time");
        assert_eq!(walk_all(&rows, &unavailable, None, lookups, true), expected, "{lookups} at a time, one by one");
        for bucket in [1, 2] {
            let own: Found = expected.iter().filter(|(of, ..)| *of == bucket).cloned().collect();
            assert_eq!(walk_all(&rows, &unavailable, Some(BucketId(bucket << 16)), lookups, false), own);
        }
    }
    // Once the third drive is lost too, the unreachable objects are lost.
    unavailable = Unavailable::default();
    [4, 5, 6].into_iter().for_each(|drive| unavailable.add_lost_drive(DriveId(drive), WallTime(1)));
    let lost =
        walk_all(&rows, &unavailable, None, 50, false).into_iter().filter(|(.., health)| *health == Health::Lost);
    assert_eq!(lost.map(|(_, key, ..)| key).collect::<Vec<_>>(), ["short-12", "long", "both"]);
}

#[test]
fn progress_in_deleted_object_does_not_carry_over() {
    let mut rows = fixture();
    let mut unavailable = Unavailable::default();
    [4, 5, 6].into_iter().for_each(|drive| unavailable.add_lost_drive(DriveId(drive), WallTime(1)));
    let mut walk = VersionWalk::new(None);
    while walk.partial.is_none() {
        assert!(!walk.step(&rows, &unavailable, 1, &mut |_| ControlFlow::Continue(())).unwrap());
    }
    let bucket = BucketId(0x2_0000);
    let (gone, next) = (ObjectKey::new("long").unwrap(), ObjectKey::new("longer").unwrap());
    let row = rows.0.remove(&ObjectRow::key(&(bucket, gone))).unwrap();
    rows.0.insert(ObjectRow::key(&(bucket, next)), row);
    let mut found = Vec::new();
    while !walk
        .step(&rows, &unavailable, 1, &mut |visited| {
            found.push((visited.key.as_str().to_owned(), visited.health));
            ControlFlow::Continue(())
        })
        .unwrap()
    {}
    assert_eq!(found, [("longer".to_owned(), Health::Lost), ("both".to_owned(), Health::Lost)]);
}

#[test]
fn invalid_tokens_are_rejected() {
    for text in
        ["", ".", "...", ".20.0", ".10.0.w", ".2.0.w", "zz.20.0.w", ".20.0.x", ".20.0.w.", "1.20.0.w", ".2é.0.w"]
    {
        assert_eq!(text.parse::<VersionWalk>().map(|_| ()), Err(InvalidToken), "{text}");
    }
    assert!(".20.0.w".parse::<VersionWalk>().is_ok());
}
