//! Tests that small records in shared blocks are recovered, read and deleted independently.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::files::faulty::Operation;
use crate::{BLOCK_BYTES, DamageKind};

/// The envelope, name and header of a test record.
const FRONT_BYTES: u64 = 80 + 8 + 32;

/// Appends a group of 1,000-byte records, three per block.
fn crowd(journal: &mut Journal, numbers: std::ops::Range<u64>) -> Vec<Place> {
    journal.append_group(numbers.map(|number| append(number, 1000)).collect()).unwrap()
}

fn check_crowd(journal: &Journal, places: &[Place], gone: &[u64]) {
    for (number, &place) in (0..).zip(places) {
        if gone.contains(&number) {
            assert!(matches!(journal.reader().read_head(place, &name(number)), Err(JournalError::Gone(_))));
        } else {
            check_record(journal, place, number, 1000);
        }
    }
}

/// The space allocated to the first segment.
fn given(files: &FaultyFiles) -> u64 {
    segment_file(files, 1).allocated_bytes().unwrap()
}

#[test]
fn small_records_share_blocks_within_their_group() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let lengths = [0, 0, 1000, 1928, 1929, 10, 5000, 2500, 10, 10];
    let places = journal.append_group((0..).zip(lengths).map(|(n, length)| append(n, length)).collect()).unwrap();
    let first = places[0].offset;
    assert_eq!(places[3].length, 2048, "the longest that is small");
    let offsets: Vec<u64> = places.iter().map(|place| place.offset - first).collect();
    assert_eq!(offsets, [0, 128, 256, 1408, 4096, 8192, 12_288, 20_480, 24_576, 24_768]);
    (0..).zip(lengths).for_each(|(n, length)| check_record(&journal, places[n as usize], n, length));
    check_usage(&journal, &files);
    let next = journal.append_group(vec![append(99, 10)]).unwrap()[0];
    assert_eq!(next.offset - first, 24_576 + 2 * BLOCK_BYTES, "a group begins with a block, and its header takes one");
    let live: u64 = places.iter().chain([&next]).map(Place::stored_bytes).sum();
    assert_eq!(journal.usage().live_bytes, live);
    assert_eq!(places[0].stored_bytes(), FRONT_BYTES.next_multiple_of(64));
}

#[test]
fn block_is_freed_with_its_last_record() {
    // Delete from the active segment, which the next start resumes or seals, or from a sealed one.
    for (sealed, closed) in [(false, true), (false, false), (true, false)] {
        let files = disk(1);
        let (mut journal, ..) = open(&files);
        let places = crowd(&mut journal, 0..9);
        assert_eq!(places[3].offset - places[0].offset, BLOCK_BYTES, "three to a block");
        let behind = journal.append_group(vec![append(9, 5000)]).unwrap()[0];
        if sealed {
            drop(journal);
            (journal, ..) = open(&files);
        }
        let before = given(&files);
        for (gone, given_back) in [(4, 0), (3, 0), (5, 1), (0, 1), (8, 1), (7, 1), (2, 1), (1, 2)] {
            assert!(journal.punch(places[gone], &name(gone as u64)).unwrap());
            assert!(!journal.punch(places[gone], &name(gone as u64)).unwrap(), "already deleted");
            assert_eq!(before - given(&files), given_back * BLOCK_BYTES, "after {gone}");
            assert_eq!(journal.usage().punched_bytes, given_back * BLOCK_BYTES);
            check_usage(&journal, &files);
        }
        const GONE: [u64; 8] = [0, 1, 2, 3, 4, 5, 7, 8];
        check_crowd(&journal, &places, &GONE);
        let usage = journal.usage();
        if closed {
            journal.close().unwrap()
        } else {
            journal.sync().unwrap()
        }
        for _ in 0..2 {
            files.crash();
            let (journal, recovery, witness) = open(&files);
            assert_eq!((recovery.records, recovery.records_gone), (2, 8));
            assert_eq!(witness.damage, []);
            check_crowd(&journal, &places, &GONE);
            let now = journal.usage();
            assert_eq!((now.live_bytes, now.punched_bytes), (usage.live_bytes, usage.punched_bytes));
        }
        let (mut journal, ..) = open(&files);
        assert!(journal.punch(behind, &name(9)).unwrap());
        assert!(journal.punch(places[6], &name(6)).unwrap());
        assert_eq!(journal.reader().segments().is_empty(), !closed, "a sealed segment is removed with its last record");
    }
}

/// Client data must not be able to prevent a block from being freed.
#[test]
fn forged_envelopes_do_not_pin_blocks() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let body = Bytes::from(b"CAIRNREC".repeat(120));
    let record = |number| Append::new(name(number), Bytes::from_static(&[7; 32]), vec![body.clone()]);
    let places = journal.append_group((0..6).map(record).collect()).unwrap();
    for (number, place) in (0..).zip(&places) {
        assert!(journal.punch(*place, &name(number)).unwrap());
    }
    assert_eq!(journal.usage().punched_bytes, 2 * BLOCK_BYTES);
}

#[test]
fn lost_group_header_loses_no_small_record() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let places = crowd(&mut journal, 0..9);
    // The first, middle and last record of a block.
    for gone in [0, 4, 8] {
        journal.punch(places[gone], &name(gone as u64)).unwrap();
    }
    drop(journal);
    overwrite(&files, &segment_path(1), places[0].offset - BLOCK_BYTES, &[0xaa; 4096]);
    for start in 0..2 {
        let (journal, recovery, witness) = open(&files);
        assert_eq!(recovery.records, 6);
        assert_eq!(recovery.torn, u64::from(start == 0), "the header: {:?}", witness.damage);
        check_crowd(&journal, &places, &[0, 4, 8]);
    }
}

#[test]
fn bit_flip_loses_at_most_one_small_record() {
    let files = disk(7);
    let (mut journal, ..) = open(&files);
    let mut places = crowd(&mut journal, 0..7);
    places.extend(crowd(&mut journal, 7..10));
    drop(journal);
    let snapshot = files.snapshot();
    for at in (0..places[9].end()).step_by(29) {
        let files = FaultyFiles::from_snapshot(at, FaultPlan::default(), snapshot.clone());
        files.flip_bit(&segment_path(1), at, (at % 8) as u8).unwrap();
        let (mut journal, _, witness) = open(&files);
        let hit = places.iter().position(|place| (place.offset..place.offset + place.length).contains(&at));
        let lost: Vec<u64> = (0..10).filter(|&n| !witness.found.contains_key(&name(n))).collect();
        assert!(lost.iter().all(|&n| Some(n as usize) == hit), "bit at {at} cost {lost:?}, not {hit:?}");
        for &lost in &lost {
            let damage = witness.damage.iter().find(|damage| damage.name == Some(name(lost))).unwrap();
            assert_eq!(damage.kind, if lost < 7 { DamageKind::Damaged } else { DamageKind::Torn });
        }
        (0..10).filter(|&n| Some(n) != hit).for_each(|n| check_record(&journal, places[n], n as u64, 1000));
        // Deleting its neighbors must preserve the damaged record.
        for number in (0..10).filter(|&n| hit.is_some_and(|hit| n != hit && places[n].end() == places[hit].end())) {
            assert!(journal.punch(places[number], &name(number as u64)).unwrap());
        }
        if let Some(hit) = hit.filter(|_| !lost.is_empty()) {
            let mut front = [0; 80];
            segment_file(&files, 1).read_exact_at(&mut front, places[hit].offset).unwrap();
            assert_ne!(front, [0; 80], "bit at {at}");
        }
        check_usage(&journal, &files);
    }
}

/// With both the group header and one record corrupt, the other records are found and the damage is reported.
#[test]
fn damaged_record_is_reported_without_group_header() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let places = crowd(&mut journal, 0..3);
    crowd(&mut journal, 3..6);
    drop(journal);
    files.flip_bit(&segment_path(1), places[0].offset - BLOCK_BYTES, 1).unwrap();
    files.flip_bit(&segment_path(1), places[1].offset + 40, 1).unwrap();
    for _ in 0..3 {
        let (journal, recovery, witness) = open(&files);
        assert_eq!((recovery.records, recovery.damaged), (5, 2));
        assert!(witness.damage.iter().any(|damage| damage.offset == places[1].offset));
        check_record(&journal, places[2], 2, 1000);
    }
}

#[test]
fn unreadable_block_counts_as_one_error() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    // Enough records that one error for each would abort recovery.
    let places = journal.append_group((0..100).map(|number| append(number, 0)).collect()).unwrap();
    journal.append_group(vec![append(100, 0)]).unwrap();
    drop(journal);
    for _ in 0..2 {
        files.set_unreadable(&segment_path(1), places[0].offset..places[99].end()).unwrap();
        let (journal, recovery, _) = open(&files);
        assert_eq!((recovery.records, recovery.unreadable), (1, 100));
        drop(journal);
        files.set_unreadable(&segment_path(1), 0..0).unwrap();
        assert_eq!(open(&files).2.found.len(), 101, "the next start recovers them");
    }
}

#[test]
fn records_per_segment_are_bounded() {
    let (mut journal, ..) = try_open(&disk(1), options(1, 64 << 20)).unwrap();
    let places = journal.append_group((0..70_000).map(|number| append(number, 0)).collect()).unwrap();
    assert_eq!(places.iter().filter(|place| place.segment == 1).count(), 65_536);
    check_record(&journal, places[69_999], 69_999, 0);
}

#[test]
fn failed_delete_redo_leaves_segment_unsealed() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let places = crowd(&mut journal, 0..3);
    crowd(&mut journal, 3..4);
    journal.punch(places[1], &name(1)).unwrap();
    drop(journal);
    // Recovery's first write is the hole punching probe.
    let (failing, writes) = (files.clone(), AtomicUsize::new(0));
    files.before_each(move |operation, _| {
        if operation == Operation::Write && writes.fetch_add(1, Ordering::Relaxed) == 1 {
            failing.fail_next(Operation::Write, ".segment");
        }
    });
    for unsealed in [1, 0] {
        let (journal, recovery, _) = open(&files);
        assert_eq!(recovery.segments_unsealed, unsealed);
        check_crowd(&journal, &places, &[1]);
    }
}
