//! Tests of deleting adjacent records with one hole.

use super::*;
use crate::files::faulty::Operation;
use crate::{BLOCK_BYTES, Doomed};

const LONG: usize = 10_000;
const SEGMENT_BYTES: u64 = 8 << 20;

/// A sealed segment with records of these lengths, each in a group of its own and named by its index.
fn sealed(files: &FaultyFiles, lengths: &[usize]) -> (Journal, Vec<Place>) {
    let (journal, places) = active(files, lengths);
    drop(journal);
    (open(files).0, places)
}

fn active(files: &FaultyFiles, lengths: &[usize]) -> (Journal, Vec<Place>) {
    let mut journal = try_open(files, options(2, SEGMENT_BYTES)).unwrap().0;
    let places = (0..).zip(lengths).map(|(n, &length)| journal.append_group(vec![append(n, length)]).unwrap()[0]);
    let places = places.collect();
    (journal, places)
}

fn all(places: &[Place]) -> Doomed {
    places.iter().copied().zip((0..).map(name)).collect()
}

fn around(journal: &mut Journal, place: Place, doomed: &Doomed) -> Vec<Place> {
    journal.stretch_around(place, doomed).map_or(Vec::new(), |stretch| stretch.places().to_vec())
}

#[test]
fn batch_uses_one_hole_and_usage_matches_filesystem() {
    let files = disk(1);
    let (mut journal, places) = sealed(&files, &[LONG; 8]);
    let mut doomed = all(&places);
    doomed.retain(|place, _| ![places[1], places[6]].contains(place));
    let stretch = journal.stretch_around(places[3], &doomed).unwrap();
    assert_eq!(stretch.places(), &places[2..6]);
    let before = files.changes();
    journal.punch_stretch(stretch).unwrap();
    assert_eq!(files.changes() - before, 1);
    journal.sync().unwrap();
    let usage = journal.usage();
    assert_eq!(usage.punched_bytes, 4 * places[0].stored_bytes() + 3 * BLOCK_BYTES, "with the headers between");
    assert_eq!(usage.allocated_bytes(), segment_file(&files, places[0].segment).allocated_bytes().unwrap());
    files.crash();
    let (journal, ..) = open(&files);
    assert_eq!(journal.usage(), usage);
    [0, 1, 6, 7].into_iter().for_each(|n| check_record(&journal, places[n], n as u64, LONG));
}

#[test]
fn batch_includes_only_verified_candidates() {
    // The third takes one block, as a header does; the sixth is small.
    let (mut journal, places) = sealed(&disk(1), &[LONG, LONG, 3000, LONG, LONG, 100, LONG]);
    let mut doomed = all(&places);
    assert_eq!(around(&mut journal, places[1], &doomed), places[..5]);
    assert_eq!(around(&mut journal, places[5], &doomed), []);
    doomed.insert(places[2], name(77));
    assert_eq!(around(&mut journal, places[1], &doomed), places[..2], "another name");
    assert_eq!(around(&mut journal, places[2], &doomed), []);
    doomed.remove(&places[2]);
    doomed.insert(Place { length: places[2].length + 1, ..places[2] }, name(2));
    assert_eq!(around(&mut journal, places[3], &doomed), places[3..5], "another length");
    assert!(journal.punch(places[2], &name(2)).unwrap());
    assert_eq!(around(&mut journal, places[1], &all(&places)), places[..2], "already deleted");
}

#[test]
fn batch_requires_valid_footer_and_hole_support() {
    let (mut journal, places) = active(&disk(1), &[LONG; 3]);
    assert_eq!(around(&mut journal, places[1], &all(&places)), []);
    let (mut journal, places) =
        sealed(&FaultyFiles::new(1, FaultPlan { punches: false, ..FaultPlan::default() }), &[LONG; 3]);
    assert_eq!(around(&mut journal, places[1], &all(&places)), []);
    let files = disk(1);
    let (mut journal, places) = sealed(&files, &[LONG; 3]);
    files.flip_bit(&segment_path(places[0].segment), places[2].end(), 0).unwrap();
    assert_eq!(around(&mut journal, places[1], &all(&places)), []);
}

#[test]
fn batch_size_is_bounded_and_last_batch_removes_segment() {
    let (mut journal, places) = sealed(&disk(1), &[1_000_000; 6]);
    for expected in places.chunks(4) {
        let stretch = journal.stretch_around(expected[0], &all(&places)).unwrap();
        assert_eq!(stretch.places(), expected);
        journal.punch_stretch(stretch).unwrap();
    }
    assert_eq!(journal.usage().segments, 0);
}

#[test]
fn footer_is_read_once_even_on_failure() {
    let files = disk(1);
    let (mut journal, places) = sealed(&files, &[LONG; 3]);
    assert_eq!(around(&mut journal, places[1], &all(&places)), places);
    files.fail_next(Operation::Read, ".segment");
    assert_eq!(around(&mut journal, places[1], &all(&places)), places);

    let files = disk(1);
    let (mut journal, places) = sealed(&files, &[LONG; 3]);
    files.fail_next(Operation::Read, ".segment");
    (0..2).for_each(|_| assert_eq!(around(&mut journal, places[1], &all(&places)), []));
    assert!(journal.punch(places[1], &name(1)).unwrap());
}

#[test]
fn group_with_live_record_keeps_its_header() {
    let files = disk(1);
    let (mut journal, mut places) = active(&files, &[LONG; 3]);
    places.extend(journal.append_group((3..6).map(|n| append(n, LONG)).collect()).unwrap());
    drop(journal);
    let (mut journal, ..) = open(&files);
    let stretches = [2, 3].map(|n| journal.stretch_around(places[n], &all(&places[..5])).unwrap());
    assert_eq!([stretches[0].places(), stretches[1].places()], [&places[..3], &places[3..5]]);
    stretches.into_iter().for_each(|stretch| journal.punch_stretch(stretch).unwrap());
    let usage = journal.usage();
    journal.close().unwrap();
    files.flip_bit(&segment_path(places[0].segment), places[5].end(), 0).unwrap();
    let (journal, recovery, _) = open(&files);
    assert_eq!((recovery.segments_scanned, recovery.records), (1, 1));
    assert_eq!(journal.usage(), usage);
    check_record(&journal, places[5], 5, LONG);
}
