//! Tests of normal operation: append, read, punch, rollover, close and reopen.

use super::*;
use crate::files::capabilities::FsCapabilities;
use crate::files::real::RealFs;
use crate::{BLOCK_BYTES, GROUP_BYTES_MAX};

#[test]
fn appended_records_are_readable() {
    let files = disk(1);
    let (mut journal, recovery, _) = open(&files);
    assert!(recovery.clean);
    let lengths = [0, 1, 3900, 4096, 5000, 100_000];
    let appends = lengths.iter().enumerate().map(|(n, &length)| append(n as u64, length)).collect();
    let locations = journal.append_group(appends).unwrap();
    for (number, (&location, length)) in locations.iter().zip(lengths).enumerate() {
        check_record(&journal, location, number as u64, length);
        assert_eq!(RecordLocation::from_slice(&location.to_bytes()), Some(location));
    }
    let error = journal.reader().read_header(locations[0], &name(1)).unwrap_err();
    assert!(matches!(error, JournalError::WrongName { ref found, .. } if **found == name(0)), "{error}");
    let elsewhere = RecordLocation { offset: locations[5].offset + BLOCK_BYTES, ..locations[5] };
    assert!(matches!(journal.reader().read_header(elsewhere, &name(5)), Err(JournalError::Damaged { .. })));
    check_usage(&journal, &files);
}

#[test]
fn single_record_group_has_two_blocks_of_overhead() {
    let (mut journal, ..) = open(&disk(1));
    let first = journal.append_group(vec![append(1, 4096)]).unwrap()[0];
    let second = journal.append_group(vec![append(2, 4096)]).unwrap()[0];
    assert_eq!(second.offset - first.offset, 3 * BLOCK_BYTES);
}

#[test]
fn closed_journal_resumes_its_segment() {
    let files = disk(1);
    let mut numbers = 0..;
    let mut locations = Vec::new();
    for round in 0..5 {
        let (mut journal, recovery, recorder) = open(&files);
        assert!(recovery.clean);
        assert_eq!((recovery.torn, recovery.damaged, recovery.truncated_bytes), (0, 0, 0));
        assert_eq!(recorder.found.len(), locations.len());
        assert_eq!(recorder.verified, 0, "nothing was in flight");
        assert!(recovery.segments <= 1, "no segment is wasted in round {round}");
        if round != 2 {
            let number = numbers.next().unwrap();
            locations.push((number, journal.append_group(vec![append(number, 2000)]).unwrap()[0]));
        }
        locations.iter().for_each(|&(number, location)| check_record(&journal, location, number, 2000));
        journal.close().unwrap();
    }
}

#[test]
fn segments_roll_over_and_are_removed_when_empty() {
    let files = disk(1);
    let options = || options(1, 128 * 1024);
    let (mut journal, ..) = try_open(&files, options()).unwrap();
    let mut locations = Vec::new();
    for number in 0..40 {
        locations.extend(journal.append_group(vec![append(number, 10_000)]).unwrap());
    }
    let segments = journal.reader().segments();
    assert!(segments.len() > 4, "{segments:?}");
    check_usage(&journal, &files);
    let allocated: u64 = segments.iter().map(|&ordinal| segment_file(&files, ordinal).allocated_bytes().unwrap()).sum();
    assert_eq!(journal.usage().allocated_bytes(), allocated, "usage matches the filesystem");
    // Read backward and then forward through more segments than may be open at once.
    for number in (0..40).rev().chain(0..40) {
        check_read(&journal, &locations, number);
    }

    // Punch every second record. Further below, the first segments are removed entirely.
    for number in (0..40).step_by(2) {
        assert!(journal.punch(locations[number], &name(number as u64)).unwrap());
        assert!(!journal.punch(locations[number], &name(number as u64)).unwrap(), "already deleted");
        assert!(matches!(journal.reader().read_header(locations[number], &name(0)), Err(JournalError::Gone(_))));
    }
    let error = journal.punch(locations[1], &name(3)).unwrap_err();
    assert!(matches!(error, JournalError::WrongName { .. }), "a punch verifies the name");
    check_usage(&journal, &files);
    let allocated: u64 = segments.iter().map(|&ordinal| segment_file(&files, ordinal).allocated_bytes().unwrap()).sum();
    assert_eq!(journal.usage().allocated_bytes(), allocated);
    let before = journal.usage();
    drop(journal);

    let (mut journal, recovery, recorder) = try_open(&files, options()).unwrap();
    assert!(!recovery.clean);
    assert_eq!((recovery.records, recovery.records_deleted), (20, 20));
    assert_eq!(recovery.segments_scanned, 1, "sealed segments are not scanned");
    assert_eq!(journal.usage().live_bytes, before.live_bytes);
    assert_eq!(journal.usage().punched_bytes, before.punched_bytes);
    assert_eq!(recorder.damage, []);
    for number in (1..40).step_by(2) {
        assert!(journal.punch(locations[number], &name(number as u64)).unwrap());
    }
    assert_eq!(journal.reader().segments(), [0; 0], "a sealed segment is removed with its last record");
    assert!(crate::FileSystem::list(&files, &dir()).unwrap().is_empty());
    journal.append_group(vec![append(99, 10)]).unwrap();
}

#[test]
fn preallocation_is_proportional_to_live_data() {
    let files = FaultyFs::new(1, FaultPlan { capacity_bytes: 1 << 30, ..FaultPlan::default() });
    let options = || Options { initial_segment_bytes: 1 << 20, ..options(1, 8 << 20) };
    let (mut journal, ..) = try_open(&files, options()).unwrap();
    let mut number = 0;
    let mut lengths = std::collections::BTreeSet::new();
    for _ in 0..60 {
        journal.append_group((0..4).map(|_| append(post_increment(&mut number), 250_000)).collect()).unwrap();
        let usage = journal.usage();
        assert!(usage.unused_bytes <= (usage.live_bytes / 16).next_multiple_of(1 << 20), "{usage:?}");
        let last = *journal.reader().segments().last().unwrap();
        lengths.insert(segment_file(&files, last).len().unwrap());
    }
    assert!(lengths.len() > 2, "they grow: {lengths:?}");
    check_usage(&journal, &files);
    // A large record gets a larger segment.
    journal.append_group(vec![append(1 << 40, 7 << 20)]).unwrap();
    drop(journal);
    let (journal, recovery, _) = try_open(&files, options()).unwrap();
    assert_eq!(recovery.records, number + 1);
    check_usage(&journal, &files);
}

fn post_increment(number: &mut u64) -> u64 {
    *number += 1;
    *number - 1
}

fn check_read(journal: &Journal, locations: &[RecordLocation], number: usize) {
    check_record(journal, locations[number], number as u64, 10_000);
}

#[test]
fn whole_segments_can_be_removed() {
    let files = disk(1);
    let (mut journal, ..) = try_open(&files, options(1, 64 * 1024)).unwrap();
    let locations: Vec<RecordLocation> =
        (0..12).flat_map(|number| journal.append_group(vec![append(number, 10_000)]).unwrap()).collect();
    let last = locations[11].segment;
    assert!(last >= 4);
    assert!(!journal.remove_segment(last).unwrap(), "the active segment is not removed");
    assert!(!journal.remove_segment(99).unwrap());
    assert!(journal.remove_segment(1).unwrap());
    assert!(!journal.remove_segment(1).unwrap());
    assert_eq!(journal.remove_segments_below(last).unwrap(), last as usize - 2);
    assert_eq!(journal.reader().segments(), [last]);
    assert!(matches!(journal.reader().read_header(locations[0], &name(0)), Err(JournalError::Gone(_))));
    assert!(!journal.punch(locations[0], &name(0)).unwrap());
    files.crash();
    let (.., recorder) = try_open(&files, options(1, 64 * 1024)).unwrap();
    assert!(recorder.found.values().all(|info| info.location.segment == last), "removal is durable");
}

#[test]
fn one_call_can_span_segments() {
    let files = disk(1);
    let (mut journal, ..) = try_open(&files, options(1, 64 * 1024)).unwrap();
    let locations = journal.append_group((0..30).map(|number| append(number, 9_000)).collect()).unwrap();
    assert!(locations[29].segment > 4);
    assert!(locations.is_sorted(), "in the order of the call");
    (0..30).for_each(|number| check_record(&journal, locations[number], number as u64, 9_000));
    // Thousands of tiny records are split into several groups.
    let (mut journal, ..) = open(&disk(2));
    let locations = journal.append_group((0..3000).map(|number| append(number, 1)).collect()).unwrap();
    assert_eq!(locations.len(), 3000);
    check_record(&journal, locations[2999], 2999, 1);
}

#[test]
fn record_size_limit_is_exact() {
    let files = disk(1);
    let (mut journal, ..) = try_open(&files, options(1, 64 * 1024)).unwrap();
    let overhead = append(1, 0).length() as usize;
    let longest = journal.record_bytes_max() as usize - overhead;
    let error = journal.append_group(vec![append(1, 10), append(2, longest + 1)]).unwrap_err();
    assert!(matches!(error, JournalError::TooLarge { .. }), "{error}");
    assert_eq!(journal.usage().live_records, 0, "nothing was written");
    let location = journal.append_group(vec![append(2, longest)]).unwrap()[0];
    check_record(&journal, location, 2, longest);
    let location = journal.append_group(vec![append(3, longest)]).unwrap()[0];
    check_record(&journal, location, 3, longest);
}

#[test]
fn full_drive_rejects_appends_until_space_is_freed() {
    let plan = FaultPlan { capacity_bytes: 512 * 1024, ..FaultPlan::default() };
    let files = FaultyFs::new(1, plan);
    let options = || Options { reserve_bytes: 100 * 1024, ..options(1, 128 * 1024) };
    let (mut journal, ..) = try_open(&files, options()).unwrap();
    let mut locations = Vec::new();
    let error = loop {
        match journal.append_group(vec![append(locations.len() as u64, 24_000)]) {
            Ok(location) => locations.extend(location),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, JournalError::Full { .. }), "{error}");
    let left = crate::FileSystem::space(&files, &dir()).unwrap().available_bytes;
    assert!(left >= 100 * 1024, "{left} bytes are kept back");
    assert!(journal.poisoned().is_none());
    // A small record still fits in the active segment.
    journal.append_group(vec![append(1000, 100)]).unwrap();
    let first = locations[0].segment;
    for (number, location) in locations.iter().enumerate().filter(|(_, location)| location.segment == first) {
        journal.punch(*location, &name(number as u64)).unwrap();
    }
    journal.append_group(vec![append(1001, 24_000)]).unwrap();
    journal.close().unwrap();
    let (.., recovery, recorder) = try_open(&files, options()).unwrap();
    assert!(recovery.clean);
    assert!(recorder.found.contains_key(&name(1001)));
}

#[test]
fn space_is_freed_by_segment_without_hole_punching() {
    let plan = FaultPlan { punches: false, ..FaultPlan::default() };
    let files = FaultyFs::new(1, plan);
    let (mut journal, ..) = try_open(&files, options(1, 64 * 1024)).unwrap();
    let locations = journal.append_group((0..6).map(|number| append(number, 15_000)).collect()).unwrap();
    assert!(journal.punch(locations[0], &name(0)).unwrap());
    assert!(matches!(journal.reader().read_header(locations[0], &name(0)), Err(JournalError::Gone(_))));
    assert_eq!(journal.usage().punched_bytes, 0);
    check_usage(&journal, &files);
    drop(journal);
    // Without hole punching, a delete only zeroes the record's envelope. Recovery must recognize that both when it scans the
    // segment (first start) and after the segment is sealed (second start).
    for _ in 0..2 {
        let (journal, recovery, recorder) = try_open(&files, options(1, 64 * 1024)).unwrap();
        assert_eq!((recovery.records, recovery.records_deleted), (5, 1));
        assert!(!recorder.found.contains_key(&name(0)), "the record stays deleted");
        assert_eq!(journal.usage().punched_bytes, 0, "no space was freed");
    }
    let (mut journal, ..) = try_open(&files, options(1, 64 * 1024)).unwrap();
    for (number, location) in (1..).zip(&locations[1..]) {
        assert!(journal.punch(*location, &name(number)).unwrap());
    }
    assert_eq!(journal.reader().segments(), [0; 0]);
}

#[test]
fn close_is_clean_when_segment_is_full() {
    // Fill the segment to various levels, up to the space reserved for the footer.
    for number in 1..12 {
        let files = disk(1);
        let (mut journal, ..) = try_open(&files, options(1, 64 * 1024)).unwrap();
        let appends = (0..number).map(|number| append(number, 100)).collect();
        journal.append_group(appends).unwrap();
        journal.close().unwrap();
        let (_, recovery, recorder) = try_open(&files, options(1, 64 * 1024)).unwrap();
        assert!(recovery.clean, "after {number} records");
        assert_eq!(recorder.found.len(), number as usize);
        assert_eq!(recorder.damage, []);
    }
}

/// After several small groups in a row, the journal writes zeros ahead of them. Later groups overwrite the zeros, and recovery
/// ignores them.
#[test]
fn zero_fill_follows_only_consecutive_small_groups() {
    let files = disk(1);
    let options = || options(1, 4 << 20);
    let (mut journal, ..) = try_open(&files, options()).unwrap();
    let written_to = || {
        let file = segment_file(&files, 1);
        let (mut end, length) = (0, file.len().unwrap());
        while let Some(data) = file.next_data(end).unwrap() {
            end = (data + 4096).min(length);
        }
        end
    };
    let long = journal.append_group(vec![append(0, 600_000)]).unwrap()[0];
    assert_eq!(written_to(), long.end(), "a long group is written once");
    let alone = journal.append_group(vec![append(1, 100)]).unwrap()[0];
    assert_eq!(written_to(), alone.end(), "one small group does not trigger zero-fill");
    let small = journal.append_group(vec![append(2, 100)]).unwrap()[0];
    let ahead = written_to();
    assert_eq!(ahead, small.end() + (4 << 20) / 16);
    let mut number = 3;
    while journal.append_group(vec![append(number, 9000)]).unwrap()[0].end() + 20_480 <= ahead {
        number += 1;
        assert_eq!(written_to(), ahead, "existing zero-fill is overwritten");
    }
    let last = journal.append_group(vec![append(number + 1, 9000)]).unwrap()[0];
    let next = journal.append_group(vec![append(number + 2, 9000)]).unwrap()[0];
    assert!(written_to() > ahead && written_to() >= next.end());
    assert_eq!(last.segment, 1);
    drop(journal);
    files.crash();
    let (mut journal, recovery, recorder) = try_open(&files, options()).unwrap();
    assert_eq!((recovery.damaged, recovery.torn, recovery.truncated_bytes), (0, 0, 0), "zeros are not damage");
    assert_eq!(recorder.found.len() as u64, number + 3);
    // Zero-fill stops at the end of the segment.
    let mut segment = 0;
    for number in 1000.. {
        let location = journal.append_group(vec![append(number, 100_000)]).unwrap()[0];
        check_usage(&journal, &files);
        if segment != 0 && location.segment != segment {
            break;
        }
        segment = location.segment;
    }
}

#[test]
fn group_ends_before_it_exceeds_its_size_limit() {
    let segment_bytes = 2 * GROUP_BYTES_MAX;
    let options = Options { initial_segment_bytes: segment_bytes, ..options(1, segment_bytes) };
    let (mut journal, ..) = try_open(&disk(1), options).unwrap();
    let body = Bytes::from(vec![1; GROUP_BYTES_MAX as usize / 3]);
    let appends = (0..3).map(|number| Append::new(name(number), Bytes::new(), vec![body.clone()]));
    let locations = journal.append_group(appends.collect()).unwrap();
    let gaps: Vec<u64> = locations.windows(2).map(|pair| pair[1].offset - pair[0].end()).collect();
    assert_eq!(gaps, [0, BLOCK_BYTES], "only the third record has a group header before it");
}

#[test]
fn footer_of_many_groups_fits_in_its_segment() {
    let (files, segment_bytes) = (disk(1), 256 * 1024);
    let options = Options { initial_segment_bytes: segment_bytes, ..options(1, segment_bytes) };
    let (mut journal, ..) = try_open(&files, options).unwrap();
    for group in 0..40 {
        journal.append_group((0..20).map(|number| append(20 * group + number, 10)).collect()).unwrap();
    }
    assert!(journal.reader().segments().len() > 1);
    assert!(segment_file(&files, 1).len().unwrap() <= segment_bytes);
}

#[test]
fn closing_an_unchanged_journal_writes_no_second_marker() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    journal.append_group(vec![append(0, 2000)]).unwrap();
    journal.close().unwrap();
    let (journal, ..) = open(&files);
    let before = journal.usage();
    journal.close().unwrap();
    assert_eq!(open(&files).0.usage(), before);
}

#[test]
fn header_of_a_new_segment_counts_as_overhead() {
    let (mut journal, ..) = open(&disk(1));
    journal.start_segment().unwrap();
    assert_eq!(journal.usage().overhead_bytes, BLOCK_BYTES);
}

/// On btrfs, a hole frees space only if the record has a filesystem extent of its own.
#[test]
fn punched_bytes_count_as_freed_only_where_records_have_their_own_extents() {
    for (preallocates, reports_holes, is_freed) in [(true, true, false), (false, true, true), (false, false, false)] {
        let filesystem = FsCapabilities { preallocates, reports_holes, ..FsCapabilities::ALL };
        let (mut journal, ..) = try_open(&disk(1), Options { filesystem, ..options(1, 1 << 20) }).unwrap();
        let locations = journal.append_group(vec![append(0, 20_000), append(1, 20_000)]).unwrap();
        journal.start_segment().unwrap();
        assert!(journal.punch(locations[0], &name(0)).unwrap());
        let sparse = journal.reader().sparse_segments()[0];
        let freed = sparse.length - sparse.live_bytes - sparse.dead_bytes;
        assert_eq!(freed, if is_freed { locations[0].stored_bytes() } else { 0 }, "{filesystem:?}");
    }
}

/// The space between two adjacent records is empty, and a real filesystem refuses to allocate an empty range.
#[test]
fn adjacent_records_are_allocated_on_a_real_filesystem_without_preallocation() {
    let home = tempfile::tempdir().unwrap();
    let filesystem = FsCapabilities { preallocates: false, ..FsCapabilities::ALL };
    let options = Options { filesystem, reserve_bytes: 0, ..options(1, 1 << 20) };
    let (mut journal, _) = Journal::open(RealFs::shared(), home.path(), options, &mut Recorder::default()).unwrap();
    journal.append_group(vec![append(0, 20_000), append(1, 20_000)]).unwrap();
}
