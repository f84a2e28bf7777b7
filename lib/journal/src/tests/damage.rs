//! Tests of recovery from corruption and I/O errors.

use super::*;
use crate::{BLOCK_BYTES, DamageKind, FileSystem as _};
use cairn_test_support::faulty_fs::FileOperation;

/// Appends three records and drops the journal without closing it.
fn append_three(files: &FaultyFs) -> Vec<RecordLocation> {
    let (mut journal, ..) = open(files);
    (0..3).map(|number| journal.append_group(vec![append(number, 6000)]).unwrap()[0]).collect()
}

fn names(recorder: &Recorder) -> Vec<RecordName> {
    recorder.found.keys().copied().collect()
}

#[test]
fn failed_sync_poisons_and_recovery_keeps_only_durable_data() {
    let mut kept = 0;
    for seed in 0..40 {
        let files = disk(seed);
        let (mut journal, ..) = open(&files);
        let first = journal.append_group(vec![append(0, 6000)]).unwrap()[0];
        files.fail_next(FileOperation::Sync, ".segment");
        let error = journal.append_group(vec![append(1, 6000)]).unwrap_err();
        assert!(matches!(error, JournalError::Io { operation: "sync", .. }), "{error}");
        assert!(journal.poisoned().is_some());
        let error = journal.append_group(vec![append(2, 10)]).unwrap_err();
        assert!(matches!(error, JournalError::Poisoned(_)), "{error}");
        assert!(matches!(journal.punch(first, &name(0)), Err(JournalError::Poisoned(_))));
        check_record(&journal, first, 0, 6000);
        assert!(matches!(journal.close(), Err(JournalError::Poisoned(_))));

        // After a process restart, the page cache still has the record, whether or not the device does.
        let (journal, recovery, recorder) = open(&files);
        assert!(!recovery.clean && !recovery.used_page_cache);
        check_record(&journal, first, 0, 6000);
        if let Some(info) = recorder.found.get(&name(1)) {
            kept += 1;
            check_record(&journal, info.location, 1, 6000);
        }
        // A record that recovery has returned must also survive a later crash.
        drop(journal);
        files.crash();
        let (.., after) = open(&files);
        assert_eq!(names(&after), names(&recorder), "seed {seed}");
    }
    assert!((1..40).contains(&kept), "some devices had it, some had not: {kept}");
}

#[test]
fn report_notes_missing_direct_io() {
    let plan = FaultPlan { device_reads: false, ..FaultPlan::default() };
    let files = FaultyFs::new(1, plan);
    append_three(&files);
    let (_, recovery, recorder) = open(&files);
    assert!(recovery.used_page_cache);
    assert_eq!(recorder.found.len(), 3);
}

#[test]
fn bit_flip_loses_at_most_one_record() {
    let files = disk(7);
    let locations = append_three(&files);
    let snapshot = files.snapshot();
    let end = locations[2].end();
    for at in (0..end).step_by(61) {
        let files = FaultyFs::from_snapshot(at, FaultPlan::default(), snapshot.clone());
        files.flip_bit(&segment_path(1), at, (at % 8) as u8).unwrap();
        let (mut journal, recovery, recorder) = open(&files);
        let hit = locations.iter().position(|location| (location.offset..location.end()).contains(&at));
        let lost: Vec<u64> = (0..3).filter(|&n| !recorder.found.contains_key(&name(n))).collect();
        assert!(lost.iter().all(|&n| Some(n as usize) == hit), "bit at {at} cost {lost:?}, not {hit:?}");
        for (number, location) in locations.iter().enumerate().filter(|&(number, _)| number < 2 && Some(number) != hit)
        {
            check_record(&journal, *location, number as u64, 6000);
        }
        if let [lost] = lost[..] {
            let named = recorder.damage.iter().find(|damage| damage.name == Some(name(lost)));
            let damage = named.expect("the header of the group still names it");
            assert_eq!(damage.offset, locations[lost as usize].offset);
            let kind = if lost == 2 { DamageKind::Torn } else { DamageKind::Damaged };
            assert_eq!(damage.kind, kind, "only the last group may have been in flight");
            assert_eq!(recovery.damaged + recovery.torn, 1);
        }
        journal.append_group(vec![append(9, 6000)]).unwrap();
        let kept = journal.usage().live_records;
        drop(journal);
        let (_, again, second) = open(&files);
        assert_eq!(again.records, kept, "nothing more is lost by opening twice");
        let reported = |recorder: &Recorder| -> Vec<Damage> {
            let permanent = recorder.damage.iter().filter(|d| d.kind == DamageKind::Damaged && d.name.is_some());
            permanent.copied().collect()
        };
        assert_eq!(reported(&second), reported(&recorder), "damage is reported at every start");
    }
}

#[test]
fn lost_group_header_loses_no_record() {
    let files = disk(1);
    let locations = append_three(&files);
    for location in &locations {
        overwrite(&files, &segment_path(1), location.offset - BLOCK_BYTES, &[0xaa; 4096]);
    }
    let (journal, recovery, recorder) = open(&files);
    assert_eq!(recorder.found.len(), 3);
    assert_eq!(recovery.torn, 3, "the headers");
    (0..3).for_each(|n| check_record(&journal, locations[n], n as u64, 6000));
}

#[test]
fn lost_segment_header_and_footer_lose_no_record() {
    let files = disk(1);
    let (mut journal, ..) = try_open(&files, options(1, 64 * 1024)).unwrap();
    let locations: Vec<RecordLocation> =
        (0..6).flat_map(|n| journal.append_group(vec![append(n, 15_000)]).unwrap()).collect();
    assert_eq!(locations[5].segment, 3);
    journal.punch(locations[1], &name(1)).unwrap();
    drop(journal);
    overwrite(&files, &segment_path(1), 0, &[0; 4096]);
    let length = segment_file(&files, 1).len().unwrap();
    files.flip_bit(&segment_path(1), length - 40, 0).unwrap();
    let (journal, recovery, recorder) = try_open(&files, options(1, 64 * 1024)).unwrap();
    assert_eq!(recovery.segments_scanned, 2, "the damaged one, and the one that was in use");
    assert_eq!(recorder.found.len(), 5);
    assert!(recorder.damage.iter().all(|damage| damage.name.is_none()), "the footer alone: {:?}", recorder.damage);
    check_record(&journal, locations[0], 0, 15_000);
    drop(journal);
    let (_, recovery, _) = try_open(&files, options(1, 64 * 1024)).unwrap();
    assert_eq!(recovery.segments_scanned, 0, "both were sealed");
    assert_eq!(recovery.records, 5);
}

#[test]
fn unreadable_record_is_recovered_at_later_start() {
    let files = disk(1);
    let locations = append_three(&files);
    files.set_unreadable(&segment_path(1), locations[2].offset..locations[2].end()).unwrap();
    let (mut journal, recovery, recorder) = open(&files);
    assert_eq!((recovery.unreadable, recovery.segments_unsealed, recovery.truncated_bytes), (1, 1, 0));
    assert_eq!(recorder.damage[0].name, Some(name(2)));
    assert_eq!(names(&recorder), [name(0), name(1)]);
    journal.append_group(vec![append(3, 100)]).unwrap();
    drop(journal);
    files.set_unreadable(&segment_path(1), 0..0).unwrap();
    let (journal, recovery, recorder) = open(&files);
    assert_eq!(recorder.found.len(), 4);
    assert_eq!((recovery.unreadable, recovery.segments_unsealed), (0, 0));
    check_record(&journal, locations[2], 2, 6000);
}

/// If neither the segment header nor the only group header is usable, the segment must not be treated as empty.
#[test]
fn unidentifiable_segment_is_reported_and_preserved() {
    let failures: [(&str, &[FileOperation]); 2] =
        [("the header", &[FileOperation::Read, FileOperation::Read]), ("the footer's place", &[FileOperation::Read])];
    for (what, reads) in failures {
        let files = disk(1);
        let (mut journal, ..) = open(&files);
        let locations = journal.append_group((0..3).map(|n| append(n, 6000)).collect()).unwrap();
        drop(journal);
        // Corrupt the group header, and also the segment header unless its read fails.
        files.flip_bit(&segment_path(1), BLOCK_BYTES + 100, 3).unwrap();
        if reads.len() == 1 {
            files.flip_bit(&segment_path(1), 20, 3).unwrap();
        }
        reads.iter().for_each(|operation| files.fail_next(*operation, ".segment"));
        let (mut journal, recovery, recorder) = open(&files);
        assert_eq!((recovery.unreadable, recovery.segments_unsealed, recovery.segments_unknown), (1, 1, 0), "{what}");
        assert!(!recovery.clean);
        assert_eq!((recorder.damage[0].segment, recorder.damage[0].offset, recorder.found.len()), (1, 0, 0));
        let behind = journal.append_group(vec![append(3, 100)]).unwrap()[0];
        assert_eq!(behind.segment, 2, "nothing is written to it");
        drop(journal);
        if reads.len() == 2 {
            let (journal, recovery, recorder) = open(&files);
            assert_eq!((recovery.unreadable, recorder.found.len()), (0, 4));
            (0..3).for_each(|n| check_record(&journal, locations[n], n as u64, 6000));
        }
    }
}

#[test]
fn failing_device_is_not_treated_as_empty() {
    let files = disk(1);
    append_three(&files);
    files.set_unreadable(&segment_path(1), 0..1 << 20).unwrap();
    let error = try_open(&files, options(1, 1 << 20)).unwrap_err();
    assert!(matches!(error, JournalError::Io { operation: "read", .. }), "{error}");
    files.set_unreadable(&segment_path(1), 0..0).unwrap();
    assert_eq!(open(&files).2.found.len(), 3);
}

#[test]
fn reading_damaged_record_fails() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let location = journal.append_group(vec![append(1, 6000)]).unwrap()[0];
    files.flip_bit(&segment_path(1), location.offset + 90, 1).unwrap();
    let error = journal.reader().read_record(location, &name(1)).unwrap_err();
    assert!(matches!(error, JournalError::Damaged { .. }), "{error}");
    files.fail_next(FileOperation::Read, ".segment");
    assert!(matches!(journal.reader().read(location, 0..1), Err(JournalError::Io { .. })));
    // The record can still be punched, but only with the name and length in the segment's index.
    assert!(matches!(journal.punch(location, &name(2)), Err(JournalError::Damaged { .. })));
    let shorter = RecordLocation { length: location.length - 1, ..location };
    assert!(matches!(journal.punch(shorter, &name(1)), Err(JournalError::Damaged { .. })));
    assert!(journal.punch(location, &name(1)).unwrap());
    assert!(matches!(journal.reader().read_header(location, &name(1)), Err(JournalError::Gone(_))));
    check_usage(&journal, &files);
}

#[test]
fn failed_segment_creation_poisons_and_is_cleaned_up() {
    for (operation, path) in [
        (FileOperation::Write, ".segment"),
        (FileOperation::Sync, ".segment"),
        (FileOperation::Name, ".segment"),
        (FileOperation::SyncDir, "journal"),
    ] {
        let files = disk(3);
        let (mut journal, ..) = open(&files);
        files.fail_next(operation, path);
        assert!(matches!(journal.append_group(vec![append(1, 10)]), Err(JournalError::Io { .. })));
        assert!(journal.poisoned().is_some());
        drop(journal);
        files.crash();
        let (mut journal, _, recorder) = open(&files);
        assert_eq!(recorder.found.len(), 0);
        journal.append_group(vec![append(1, 10)]).unwrap();
        assert!(files.list(&dir()).unwrap().len() <= 1, "after a failed {operation:?}");
    }
}

#[test]
fn recovery_succeeds_without_space_for_footer() {
    let files = disk(1);
    let locations = append_three(&files);
    // Truncate after the last record, as on a filesystem without preallocation, and fill the disk.
    segment_file(&files, 1).truncate(locations[2].end()).unwrap();
    let used = segment_file(&files, 1).allocated_bytes().unwrap();
    files.set_plan(FaultPlan { capacity_bytes: used, ..FaultPlan::default() });
    let (mut journal, recovery, recorder) = open(&files);
    assert_eq!((recovery.segments_unsealed, recorder.found.len()), (1, 3));
    assert!(matches!(journal.append_group(vec![append(5, 1)]), Err(JournalError::Full { .. })));
    assert!(journal.punch(locations[0], &name(0)).unwrap(), "deletes still work");
}

#[test]
fn punching_torn_record_keeps_its_neighbor() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let locations = journal.append_group(vec![append(0, 6000), append(1, 6000)]).unwrap();
    drop(journal);
    files.flip_bit(&segment_path(1), locations[0].offset + 5000, 1).unwrap();
    let (mut journal, recovery, _) = open(&files);
    assert_eq!((recovery.torn, recovery.records), (1, 1), "the body does not match its header");
    assert!(journal.punch(locations[0], &name(0)).unwrap());
    check_record(&journal, locations[1], 1, 6000);
    assert!(journal.punch(locations[1], &name(1)).unwrap());
    assert_eq!(journal.reader().segments(), [0; 0]);
}

/// A sync fails because a segment cannot be opened, as with too many open files. The next sync must still make the punches in
/// that segment, and in the later ones, durable.
#[test]
fn interrupted_sync_forgets_no_punch() {
    const PUNCHED: [u64; 6] = [0, 2, 4, 6, 8, 10];
    let files = disk(1);
    let (mut journal, ..) = try_open(&files, options(1, 64 * 1024)).unwrap();
    let locations: Vec<RecordLocation> =
        (0..14).flat_map(|n| journal.append_group(vec![append(n, 15_000)]).unwrap()).collect();
    for number in PUNCHED {
        let location = locations[number as usize];
        assert_eq!(u64::from(location.segment), 1 + number / 2);
        assert!(journal.punch(location, &name(number)).unwrap());
    }
    let moved = dir().join("away");
    files.rename(&segment_path(1), &moved).unwrap();
    assert!(matches!(journal.sync(), Err(JournalError::Io { operation: "open", .. })));
    files.rename(&moved, &segment_path(1)).unwrap();
    journal.sync().unwrap();
    // Reopen from a snapshot of the disk, which contains only what has been synced.
    let survivor = FaultyFs::from_snapshot(2, FaultPlan::default(), files.snapshot());
    let (.., recorder) = try_open(&survivor, options(2, 64 * 1024)).unwrap();
    assert_eq!(recorder.found.len(), locations.len() - PUNCHED.len());
    assert!(PUNCHED.iter().all(|&number| !recorder.found.contains_key(&name(number))));
}

#[test]
fn false_holes_lose_no_record() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let mut locations = Vec::new();
    // These records fill one segment, and leave a second one unsealed.
    for number in 0..15 {
        locations.extend(journal.append_group(vec![append(number, 100_000)]).unwrap());
    }
    journal.punch(locations[0], &name(0)).unwrap();
    drop(journal);
    files.set_plan(FaultPlan { false_holes: true, ..FaultPlan::default() });
    let (journal, report, _) = open(&files);
    assert_eq!(report.records, 14);
    (1..15).for_each(|number| check_record(&journal, locations[number], number as u64, 100_000));
}

#[test]
fn only_an_overwritten_newest_segment_is_reported_as_the_end() {
    for ordinal in [1, 2] {
        let files = disk(1);
        let (mut journal, ..) = open(&files);
        journal.append_group(vec![append(0, 6000)]).unwrap();
        journal.start_segment().unwrap();
        journal.append_group(vec![append(1, 6000)]).unwrap();
        drop(journal);
        let length = segment_file(&files, ordinal).len().unwrap();
        overwrite(&files, &segment_path(ordinal), 0, &vec![0xaa; length as usize]);
        let (_, recovery, _) = open(&files);
        assert_eq!((recovery.segments_unknown, recovery.newest_overwritten), (1, ordinal == 2));
    }
}

#[test]
fn segment_that_stays_unsealed_offers_no_space() {
    let files = disk(1);
    let unreadable = append_three(&files)[1].offset;
    files.set_unreadable(&segment_path(1), unreadable..unreadable + 1).unwrap();
    let (journal, recovery, _) = open(&files);
    assert_eq!((recovery.segments_unsealed, journal.usage().unused_bytes), (1, 0));
}

#[test]
fn punching_a_damaged_record_does_not_count_its_space_twice() {
    let files = disk(1);
    let (mut journal, ..) = open(&files);
    let large = journal.append_group(vec![append(0, 100_000)]).unwrap()[0];
    journal.append_group(vec![append(1, 100)]).unwrap();
    drop(journal);
    // Recovery counts the record as damaged, and then the damage disappears, as after a transient fault of a cable.
    files.flip_bit(&segment_path(1), large.offset + 45, 0).unwrap();
    let (mut journal, ..) = open(&files);
    files.flip_bit(&segment_path(1), large.offset + 45, 0).unwrap();
    assert_eq!(journal.usage().damaged_bytes, large.stored_bytes());
    assert!(journal.punch(large, &name(0)).unwrap());
    check_usage(&journal, &files);
}

#[test]
fn listing_on_the_device_omits_deleted_records_and_reports_damage() {
    for is_sealed in [false, true] {
        let files = disk(1);
        let (mut journal, ..) = open(&files);
        let locations = journal.append_group((0..3).map(|number| append(number, 6000)).collect()).unwrap();
        assert!(journal.punch(locations[1], &name(1)).unwrap());
        journal.sync().unwrap();
        if is_sealed {
            journal.start_segment().unwrap();
        }
        let listed = journal.reader().list_on_device(1).unwrap();
        assert_eq!(listed.iter().map(|info| info.location).collect::<Vec<_>>(), [locations[0], locations[2]]);
        // A restart reads the footer if there is one, and otherwise the envelopes.
        let last_byte = segment_file(&files, 1).len().unwrap() - 1;
        files.flip_bit(&segment_path(1), if is_sealed { last_byte } else { locations[2].offset + 45 }, 0).unwrap();
        assert!(matches!(journal.reader().list_on_device(1), Err(JournalError::Damaged { .. })), "{is_sealed}");
    }
}
