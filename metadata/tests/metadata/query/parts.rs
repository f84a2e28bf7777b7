//! Compares part listings and locations of multipart objects with brute-force models.

use cairn_metadata::query::{locate, parts};
use cairn_state_machine::rows::manifest::{
    ManifestId, ManifestPageRow, ManifestPart, ManifestPartsRow, ManifestRow, ManifestState, PartsSummary,
};
use cairn_state_machine::rows::object::{Checksum, ChecksumKind, ExtentRange};
use cairn_state_machine::rows::upload::UploadId;

use super::locate::{assert_located, manifest_with_id, rows_of, write};
use super::*;

/// A test part: the gap to the previous part number, its extent lengths, and the extents per page if it has its own
/// manifest.
type Shape = (u16, Vec<u32>, Option<usize>);

fn shapes() -> impl Strategy<Value = Vec<Shape>> {
    let part = (1u16..4, prop::collection::vec(1u32..30, 0..8), prop::option::of(1usize..4));
    prop::collection::vec(part, 1..14)
}

struct Uploaded {
    rows: MapRows,
    content: Content,
    ranges: Vec<ExtentRange>,
    parts: Vec<ObjectPart>,
}

/// Builds a multipart object with `per_page` parts per manifest page.
fn uploaded(shapes: &[Shape], per_page: usize) -> Uploaded {
    let lengths: Vec<u32> = shapes.iter().flat_map(|(_, lengths, _)| lengths.clone()).collect();
    let (mut rows, ranges) = rows_of(&lengths);
    let (mut left, mut number, mut offset) = (&ranges[..], 0, 0);
    let (mut pages, mut parts) = (Vec::new(), Vec::new());
    for (nth, (step, lengths, own)) in (0u64..).zip(shapes) {
        let (own_ranges, rest) = left.split_at(lengths.len());
        left = rest;
        number += step;
        let size = lengths.iter().map(|&length| u64::from(length)).sum();
        let content = match own {
            // A manifest needs at least one extent.
            Some(per_page) if size > 0 => {
                manifest_with_id(ManifestId(write(1000 + nth)), &mut rows, own_ranges, *per_page)
            }
            _ => Content::Ranges(own_ranges.to_vec()),
        };
        let digest = vec![number as u8; 4];
        let checksum = (number % 2 == 0).then_some(Checksum { kind: ChecksumKind::Crc32c, digest, parts: None });
        parts.push(ObjectPart { number, offset, size, checksum: checksum.clone() });
        pages.push(ManifestPart { number, size, checksum, content });
        offset += size;
    }
    let id = ManifestId(write(99));
    let mut begins = 0;
    for (page, parts) in (0..).zip(pages.chunks(per_page)) {
        put(&mut rows, &(id, page), &ManifestPartsRow { offset: begins, parts: parts.to_vec() });
        begins += parts.iter().map(|part| part.size).sum::<u64>();
    }
    let summary = PartsSummary { upload: UploadId(at(1)), count: parts.len() as u16, last: number, since: at(2) };
    let count = pages.chunks(per_page).len() as u32;
    let head = ManifestRow {
        state: ManifestState::Referenced(1),
        pages: count,
        bytes: offset,
        parts: Some(summary),
        has_offloaded: None,
    };
    put(&mut rows, &id, &head);
    Uploaded { rows, content: Content::Manifest(id), ranges, parts }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn every_byte_of_every_part_is_located(
        shapes in shapes(), per_page in 1usize..5, a in 0u64..2000, b in 0u64..2000, limit in 1usize..5,
    ) {
        let object = uploaded(&shapes, per_page);
        let total: u64 = object.parts.iter().map(|part| part.size).sum();
        let (start, end) = (a.min(b).min(total), a.max(b).min(total));
        assert_located(&object.rows, &object.content, &object.ranges, start..end, limit)?;
        // Check each whole part and the bytes at its boundaries.
        for part in object.parts.iter().filter(|part| part.size > 0) {
            let (begin, end) = (part.offset, part.offset + part.size);
            for range in [begin..end, begin..begin + 1, end - 1..(end + 1).min(total)] {
                assert_located(&object.rows, &object.content, &object.ranges, range, limit)?;
            }
        }
        prop_assert_eq!(locate(&object.rows, &object.content, total..total + 9, 9).unwrap(), []);
    }

    #[test]
    fn paged_parts_match_model(
        shapes in shapes(), per_page in 1usize..5, limit in 1usize..5, start in 0u16..50,
    ) {
        let object = uploaded(&shapes, per_page);
        let (mut after, mut all) = (start, Vec::new());
        loop {
            let page = parts(&object.rows, &object.content, after, limit).unwrap().unwrap();
            prop_assert_eq!(page.count as usize, object.parts.len());
            prop_assert!(page.parts.len() <= limit);
            prop_assert!(!page.more || page.parts.len() == limit);
            let more = page.more;
            all.extend(page.parts);
            if !more {
                break;
            }
            after = all.last().unwrap().number;
        }
        let later: Vec<ObjectPart> = object.parts.into_iter().filter(|part| part.number > start).collect();
        prop_assert_eq!(all, later);
    }
}

#[test]
fn single_put_object_has_no_parts() {
    let (mut rows, ranges) = rows_of(&[5, 6]);
    assert_eq!(parts(&rows, &Content::Ranges(ranges.clone()), 0, 9).unwrap(), None);
    let content = manifest_with_id(ManifestId(write(99)), &mut rows, &ranges, 1);
    assert_eq!(parts(&rows, &content, 0, 9).unwrap(), None);
}

#[test]
fn missing_manifest_page_is_corruption() {
    let shapes: Vec<Shape> = (0..6).map(|_| (1, vec![3, 4], Some(1))).collect();
    let mut object = uploaded(&shapes, 2);
    let Content::Manifest(id) = object.content else { unreachable!() };
    let whole = object.rows.clone();
    object.rows.apply([(ManifestPartsRow::key(&(id, 1)), None)]);
    assert!(matches!(parts(&object.rows, &object.content, 0, 99), Err(RowError::Corrupt { .. })));
    assert!(matches!(locate(&object.rows, &object.content, 0..42, 99), Err(RowError::Corrupt { .. })));
    let mut rows = whole.clone();
    rows.apply([(ManifestPageRow::key(&(ManifestId(write(1002)), 0)), None)]);
    assert!(matches!(locate(&rows, &object.content, 14..15, 99), Err(RowError::Corrupt { .. })));
    assert_eq!(locate(&rows, &object.content, 0..14, 99).unwrap().len(), 4, "intact parts are still readable");
    let mut rows = whole;
    rows.apply([(ManifestRow::key(&id), None)]);
    assert!(matches!(parts(&rows, &object.content, 0, 99), Err(RowError::Corrupt { .. })));
}
