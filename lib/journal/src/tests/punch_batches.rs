//! Tests of deleting adjacent records with one hole.

use super::*;
use crate::{BLOCK_BYTES, DeleteCandidates};
use cairn_test_support::faulty_fs::FileOperation;

const LONG: usize = 10_000;
const SEGMENT_BYTES: u64 = 8 << 20;

/// A sealed segment with records of these lengths, each in a group of its own and named by its index.
fn sealed(files: &FaultyFs, lengths: &[usize]) -> (Journal, Vec<RecordLocation>) {
    let (journal, locations) = active(files, lengths);
    drop(journal);
    (open(files).0, locations)
}

fn active(files: &FaultyFs, lengths: &[usize]) -> (Journal, Vec<RecordLocation>) {
    let mut journal = try_open(files, options(2, SEGMENT_BYTES)).unwrap().0;
    let locations = (0..).zip(lengths).map(|(n, &length)| journal.append_group(vec![append(n, length)]).unwrap()[0]);
    let locations = locations.collect();
    (journal, locations)
}

fn all(locations: &[RecordLocation]) -> DeleteCandidates {
    locations.iter().copied().zip((0..).map(name)).collect()
}

fn find_batch(journal: &mut Journal, location: RecordLocation, candidates: &DeleteCandidates) -> Vec<RecordLocation> {
    journal.find_punch_batch(location, candidates).map_or(Vec::new(), |batch| batch.locations().to_vec())
}

#[test]
fn batch_uses_one_hole_and_usage_matches_filesystem() {
    let files = disk(1);
    let (mut journal, locations) = sealed(&files, &[LONG; 8]);
    let mut candidates = all(&locations);
    candidates.retain(|location, _| ![locations[1], locations[6]].contains(location));
    let batch = journal.find_punch_batch(locations[3], &candidates).unwrap();
    assert_eq!(batch.locations(), &locations[2..6]);
    let before = files.changes();
    journal.punch_batch(batch).unwrap();
    assert_eq!(files.changes() - before, 1);
    journal.sync().unwrap();
    let usage = journal.usage();
    assert_eq!(usage.punched_bytes, 4 * locations[0].stored_bytes() + 3 * BLOCK_BYTES, "with the headers between");
    assert_eq!(usage.allocated_bytes(), segment_file(&files, locations[0].segment).allocated_bytes().unwrap());
    files.crash();
    let (journal, ..) = open(&files);
    assert_eq!(journal.usage(), usage);
    [0, 1, 6, 7].into_iter().for_each(|n| check_record(&journal, locations[n], n as u64, LONG));
}

#[test]
fn batch_includes_only_verified_candidates() {
    // The third record takes one block, like a group header. The sixth is a small record.
    let (mut journal, locations) = sealed(&disk(1), &[LONG, LONG, 3000, LONG, LONG, 100, LONG]);
    let mut candidates = all(&locations);
    assert_eq!(find_batch(&mut journal, locations[1], &candidates), locations[..5]);
    assert_eq!(find_batch(&mut journal, locations[5], &candidates), []);
    candidates.insert(locations[2], name(77));
    assert_eq!(find_batch(&mut journal, locations[1], &candidates), locations[..2], "another name");
    assert_eq!(find_batch(&mut journal, locations[2], &candidates), []);
    candidates.remove(&locations[2]);
    candidates.insert(RecordLocation { length: locations[2].length + 1, ..locations[2] }, name(2));
    assert_eq!(find_batch(&mut journal, locations[3], &candidates), locations[3..5], "another length");
    assert!(journal.punch(locations[2], &name(2)).unwrap());
    assert_eq!(find_batch(&mut journal, locations[1], &all(&locations)), locations[..2], "already deleted");
}

#[test]
fn batch_requires_valid_footer_and_hole_support() {
    let (mut journal, locations) = active(&disk(1), &[LONG; 3]);
    assert_eq!(find_batch(&mut journal, locations[1], &all(&locations)), []);
    let (mut journal, locations) =
        sealed(&FaultyFs::new(1, FaultPlan { punches: false, ..FaultPlan::default() }), &[LONG; 3]);
    assert_eq!(find_batch(&mut journal, locations[1], &all(&locations)), []);
    let files = disk(1);
    let (mut journal, locations) = sealed(&files, &[LONG; 3]);
    files.flip_bit(&segment_path(locations[0].segment), locations[2].end(), 0).unwrap();
    assert_eq!(find_batch(&mut journal, locations[1], &all(&locations)), []);
}

#[test]
fn batch_size_is_bounded_and_last_batch_removes_segment() {
    let (mut journal, locations) = sealed(&disk(1), &[1_000_000; 6]);
    for expected in locations.chunks(4) {
        let batch = journal.find_punch_batch(expected[0], &all(&locations)).unwrap();
        assert_eq!(batch.locations(), expected);
        journal.punch_batch(batch).unwrap();
    }
    assert_eq!(journal.usage().segments, 0);
}

#[test]
fn footer_is_read_once_even_on_failure() {
    let files = disk(1);
    let (mut journal, locations) = sealed(&files, &[LONG; 3]);
    assert_eq!(find_batch(&mut journal, locations[1], &all(&locations)), locations);
    files.fail_next(FileOperation::Read, ".segment");
    assert_eq!(find_batch(&mut journal, locations[1], &all(&locations)), locations);

    let files = disk(1);
    let (mut journal, locations) = sealed(&files, &[LONG; 3]);
    files.fail_next(FileOperation::Read, ".segment");
    (0..2).for_each(|_| assert_eq!(find_batch(&mut journal, locations[1], &all(&locations)), []));
    assert!(journal.punch(locations[1], &name(1)).unwrap());
}

#[test]
fn group_with_live_record_keeps_its_header() {
    let files = disk(1);
    let (mut journal, mut locations) = active(&files, &[LONG; 3]);
    locations.extend(journal.append_group((3..6).map(|n| append(n, LONG)).collect()).unwrap());
    drop(journal);
    let (mut journal, ..) = open(&files);
    let batches = [2, 3].map(|n| journal.find_punch_batch(locations[n], &all(&locations[..5])).unwrap());
    assert_eq!([batches[0].locations(), batches[1].locations()], [&locations[..3], &locations[3..5]]);
    batches.into_iter().for_each(|batch| journal.punch_batch(batch).unwrap());
    let usage = journal.usage();
    journal.close().unwrap();
    files.flip_bit(&segment_path(locations[0].segment), locations[5].end(), 0).unwrap();
    let (journal, recovery, _) = open(&files);
    assert_eq!((recovery.segments_scanned, recovery.records), (1, 1));
    assert_eq!(journal.usage(), usage);
    check_record(&journal, locations[5], 5, LONG);
}
