//! Tests that small records in shared blocks are recovered, read and deleted independently.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::{BLOCK_BYTES, DamageKind};
use cairn_test_support::faulty_fs::FileOperation;

/// The envelope, name and header of a test record.
const FRONT_BYTES: u64 = 80 + 8 + 32;

/// Appends a group of 1,000-byte records, three per block.
fn append_small(journal: &mut Journal, numbers: std::ops::Range<u64>) -> Vec<RecordLocation> {
    journal.append_group(numbers.map(|number| append(number, 1000)).collect()).unwrap()
}

fn check_small(journal: &Journal, locations: &[RecordLocation], gone: &[u64]) {
    for (number, &location) in (0..).zip(locations) {
        if gone.contains(&number) {
            assert!(matches!(journal.reader().read_header(location, &name(number)), Err(JournalError::Gone(_))));
        } else {
            check_record(journal, location, number, 1000);
        }
    }
}

fn allocated_bytes(files: &FaultyFs) -> u64 {
    segment_file(files, 1).allocated_bytes().unwrap()
}

#[test]
fn small_records_share_blocks_within_their_group() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let lengths = [0, 0, 1000, 1928, 1929, 10, 5000, 2500, 10, 10];
    let locations = journal.append_group((0..).zip(lengths).map(|(n, length)| append(n, length)).collect()).unwrap();
    let first = locations[0].offset;
    assert_eq!(locations[3].length, 2048, "the longest that is small");
    let offsets: Vec<u64> = locations.iter().map(|location| location.offset - first).collect();
    assert_eq!(offsets, [0, 128, 256, 1408, 4096, 8192, 12_288, 20_480, 24_576, 24_768]);
    (0..).zip(lengths).for_each(|(n, length)| check_record(&journal, locations[n as usize], n, length));
    check_usage(&journal, &files);
    let next = journal.append_group(vec![append(99, 10)]).unwrap()[0];
    assert_eq!(next.offset - first, 24_576 + 2 * BLOCK_BYTES, "a group begins with a block, and its header takes one");
    let live: u64 = locations.iter().chain([&next]).map(RecordLocation::stored_bytes).sum();
    assert_eq!(journal.usage().live_bytes, live);
    assert_eq!(locations[0].stored_bytes(), FRONT_BYTES.next_multiple_of(64));
}

#[test]
fn block_is_freed_with_its_last_record() {
    // Delete from the active segment, which the next start resumes or seals, or from a sealed one.
    for (sealed, closed) in [(false, true), (false, false), (true, false)] {
        let files = disk(1);
        let (mut journal, ..) = open(&files);
        let locations = append_small(&mut journal, 0..9);
        assert_eq!(locations[3].offset - locations[0].offset, BLOCK_BYTES, "three to a block");
        let behind = journal.append_group(vec![append(9, 5000)]).unwrap()[0];
        if sealed {
            drop(journal);
            (journal, ..) = open(&files);
        }
        let before = allocated_bytes(&files);
        for (gone, freed_blocks) in [(4, 0), (3, 0), (5, 1), (0, 1), (8, 1), (7, 1), (2, 1), (1, 2)] {
            assert!(journal.punch(locations[gone], &name(gone as u64)).unwrap());
            assert!(!journal.punch(locations[gone], &name(gone as u64)).unwrap(), "already deleted");
            assert_eq!(before - allocated_bytes(&files), freed_blocks * BLOCK_BYTES, "after {gone}");
            assert_eq!(journal.usage().punched_bytes, freed_blocks * BLOCK_BYTES);
            check_usage(&journal, &files);
        }
        const GONE: [u64; 8] = [0, 1, 2, 3, 4, 5, 7, 8];
        check_small(&journal, &locations, &GONE);
        let usage = journal.usage();
        if closed {
            journal.close().unwrap()
        } else {
            journal.sync().unwrap()
        }
        for _ in 0..2 {
            files.crash();
            let (journal, recovery, recorder) = open(&files);
            assert_eq!((recovery.records, recovery.records_deleted), (2, 8));
            assert_eq!(recorder.damage, []);
            check_small(&journal, &locations, &GONE);
            let now = journal.usage();
            assert_eq!((now.live_bytes, now.punched_bytes), (usage.live_bytes, usage.punched_bytes));
        }
        let (mut journal, ..) = open(&files);
        assert!(journal.punch(behind, &name(9)).unwrap());
        assert!(journal.punch(locations[6], &name(6)).unwrap());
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
    let locations = journal.append_group((0..6).map(record).collect()).unwrap();
    for (number, location) in (0..).zip(&locations) {
        assert!(journal.punch(*location, &name(number)).unwrap());
    }
    assert_eq!(journal.usage().punched_bytes, 2 * BLOCK_BYTES);
}

#[test]
fn lost_group_header_loses_no_small_record() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let locations = append_small(&mut journal, 0..9);
    // Delete one record from each block: the first of its three, the middle one, and the last.
    for gone in [0, 4, 8] {
        journal.punch(locations[gone], &name(gone as u64)).unwrap();
    }
    drop(journal);
    overwrite(&files, &segment_path(1), locations[0].offset - BLOCK_BYTES, &[0xaa; 4096]);
    for start in 0..2 {
        let (journal, recovery, recorder) = open(&files);
        assert_eq!(recovery.records, 6);
        assert_eq!(recovery.torn, u64::from(start == 0), "the header: {:?}", recorder.damage);
        check_small(&journal, &locations, &[0, 4, 8]);
    }
}

#[test]
fn bit_flip_loses_at_most_one_small_record() {
    let files = disk(7);
    let (mut journal, ..) = open(&files);
    let mut locations = append_small(&mut journal, 0..7);
    locations.extend(append_small(&mut journal, 7..10));
    drop(journal);
    let snapshot = files.snapshot();
    for at in (0..locations[9].end()).step_by(29) {
        let files = FaultyFs::from_snapshot(at, FaultPlan::default(), snapshot.clone());
        files.flip_bit(&segment_path(1), at, (at % 8) as u8).unwrap();
        let (mut journal, _, recorder) = open(&files);
        let hit =
            locations.iter().position(|location| (location.offset..location.offset + location.length).contains(&at));
        let lost: Vec<u64> = (0..10).filter(|&n| !recorder.found.contains_key(&name(n))).collect();
        assert!(lost.iter().all(|&n| Some(n as usize) == hit), "bit at {at} cost {lost:?}, not {hit:?}");
        for &lost in &lost {
            let damage = recorder.damage.iter().find(|damage| damage.name == Some(name(lost))).unwrap();
            assert_eq!(damage.kind, if lost < 7 { DamageKind::Damaged } else { DamageKind::Torn });
        }
        (0..10).filter(|&n| Some(n) != hit).for_each(|n| check_record(&journal, locations[n], n as u64, 1000));
        // Deleting its neighbors must preserve the damaged record.
        for number in (0..10).filter(|&n| hit.is_some_and(|hit| n != hit && locations[n].end() == locations[hit].end()))
        {
            assert!(journal.punch(locations[number], &name(number as u64)).unwrap());
        }
        if let Some(hit) = hit.filter(|_| !lost.is_empty()) {
            let mut front = [0; 80];
            segment_file(&files, 1).read_exact_at(&mut front, locations[hit].offset).unwrap();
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
    let locations = append_small(&mut journal, 0..3);
    append_small(&mut journal, 3..6);
    drop(journal);
    files.flip_bit(&segment_path(1), locations[0].offset - BLOCK_BYTES, 1).unwrap();
    files.flip_bit(&segment_path(1), locations[1].offset + 40, 1).unwrap();
    for _ in 0..3 {
        let (journal, recovery, recorder) = open(&files);
        assert_eq!((recovery.records, recovery.damaged), (5, 2));
        assert!(recorder.damage.iter().any(|damage| damage.offset == locations[1].offset));
        check_record(&journal, locations[2], 2, 1000);
    }
}

#[test]
fn unreadable_block_counts_as_one_error() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    // Use so many records that recovery would abort if it counted a read error for each record instead of each block.
    let locations = journal.append_group((0..100).map(|number| append(number, 0)).collect()).unwrap();
    journal.append_group(vec![append(100, 0)]).unwrap();
    drop(journal);
    for _ in 0..2 {
        files.set_unreadable(&segment_path(1), locations[0].offset..locations[99].end()).unwrap();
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
    let locations = journal.append_group((0..70_000).map(|number| append(number, 0)).collect()).unwrap();
    assert_eq!(locations.iter().filter(|location| location.segment == 1).count(), 65_536);
    check_record(&journal, locations[69_999], 69_999, 0);
}

#[test]
fn failed_delete_redo_leaves_segment_unsealed() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let locations = append_small(&mut journal, 0..3);
    append_small(&mut journal, 3..4);
    journal.punch(locations[1], &name(1)).unwrap();
    drop(journal);
    // Fail a segment write of recovery. Let its first write pass, because that only tests whether the filesystem can punch holes.
    let (failing, writes) = (files.clone(), AtomicUsize::new(0));
    files.before_each(move |operation, _| {
        if operation == FileOperation::Write && writes.fetch_add(1, Ordering::Relaxed) == 1 {
            failing.fail_next(FileOperation::Write, ".segment");
        }
    });
    for unsealed in [1, 0] {
        let (journal, recovery, _) = open(&files);
        assert_eq!(recovery.segments_unsealed, unsealed);
        check_small(&journal, &locations, &[1]);
    }
}
