//! Tests of recovery on simulated disks.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use cairn_core::DriveId;
use cairn_journal::files::FileSystem;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use tokio::time::sleep;

use super::fixture::{Fixture, bytes_of, entries, read_all, vote};
use crate::group::StoredName;
use crate::{LogRecord, OpLog, OpLogError, RecoveryDirectives, RecoveryRejection};

async fn filled(seed: u64) -> Fixture {
    let mut fixture = Fixture::new(seed, 6);
    let (log, _) = fixture.open().await.unwrap();
    for number in 0..40_u64 {
        log.append(vec![entries(number, &[&format!("entry {number}")])]).unwrap().await.unwrap();
    }
    log.append(vec![vote("newest")]).unwrap().await.unwrap();
    log.close().await.unwrap();
    fixture.options.initialized = true;
    fixture
}

#[tokio::test]
async fn records_are_recovered_in_order() {
    let fixture = filled(1).await;
    let (log, mut recovered) = fixture.open().await.unwrap();
    assert_eq!((recovered.first_index, recovered.last_index), (Some(0), Some(39)));
    assert_eq!(recovered.vote.as_deref(), Some(b"newest".as_slice()));
    assert_eq!(recovered.report.copied, 0);
    let records = read_all(&mut recovered).await;
    let expected: Vec<LogRecord> = (0..40_u64).map(|n| entries(n, &[&format!("entry {n}")])).collect();
    assert_eq!(records[..40], expected);
    assert_eq!(records[40..], [vote("newest")]);
    assert_eq!(log.read(38..40, usize::MAX).await.unwrap()[1].as_ref(), b"entry 39");
    log.append(vec![entries(40, &["more"])]).unwrap().await.unwrap();
    log.close().await.unwrap();
}

#[tokio::test]
async fn any_two_of_six_drives_may_be_lost() {
    for first in 1..=6_u64 {
        for second in first + 1..=6 {
            let mut fixture = filled(first * 10 + second).await;
            fixture.disks.retain(|(id, _)| ![first, second].contains(&id.0));
            fixture.add();
            fixture.add();
            fixture.options.directives.replaced = [DriveId(first), DriveId(second)].into();
            let (log, mut recovered) = fixture.open().await.unwrap();
            assert_eq!(read_all(&mut recovered).await.len(), 41);
            assert_eq!(log.stats().epoch.quorum.drive_set.len(), 6);
            log.append(vec![entries(40, &["more"])]).unwrap().await.unwrap();
            log.close().await.unwrap();
            // Every group has three copies again, so two more drives may be lost.
            fixture.disks.drain(..2);
            let (_, mut recovered) = fixture.open().await.unwrap();
            assert_eq!(read_all(&mut recovered).await.len(), 42, "without {first} and {second}, then two more");
        }
    }
}

#[tokio::test]
async fn three_missing_drives_are_rejected_without_changes() {
    let fixture = filled(3).await;
    let before: Vec<_> = fixture.disks.iter().map(|(_, disk)| bytes_of(disk)).collect();
    let error = fixture.open_with(|drive| drive.0 > 3).await.unwrap_err();
    let OpLogError::Rejected { rejection: RecoveryRejection::TooManyMissing { missing, missing_max, .. }, .. } = &error
    else {
        panic!("{error}")
    };
    assert_eq!((missing.as_slice(), *missing_max), ([DriveId(1), DriveId(2), DriveId(3)].as_slice(), 2));
    assert!(error.to_string().contains("0000000000000002"), "{error}");
    let after: Vec<_> = fixture.disks.iter().map(|(_, disk)| bytes_of(disk)).collect();
    assert!(before == after);
    let (_, mut recovered) = fixture.open().await.unwrap();
    assert_eq!(read_all(&mut recovered).await.len(), 41);
}

#[tokio::test]
async fn operator_can_accept_data_loss() {
    let mut fixture = filled(4).await;
    fixture.disks.drain(..3);
    fixture.options.directives = RecoveryDirectives {
        declared_lost: [DriveId(1), DriveId(2), DriveId(3)].into(),
        accept_loss: true,
        ..RecoveryDirectives::default()
    };
    let (log, _) = fixture.open().await.unwrap();
    assert!(log.stats().epoch.forced);
    let next = log.stats().next_index.unwrap_or(0);
    log.append(vec![entries(next, &["after the loss"])]).unwrap().await.unwrap();
}

#[tokio::test]
async fn lost_log_is_not_recreated() {
    let mut fixture = Fixture::new(5, 6);
    fixture.options.initialized = true;
    let error = fixture.open().await.unwrap_err();
    assert!(matches!(error, OpLogError::Rejected { rejection: RecoveryRejection::LogLost { .. }, .. }), "{error}");
    for (_, disk) in &fixture.disks {
        assert!(disk.list(Path::new("/drive/log")).is_err(), "no directory was created");
    }
}

#[tokio::test]
async fn log_works_on_one_or_two_drives() {
    for count in [1, 2] {
        let mut fixture = Fixture::new(6, count);
        fixture.options.copies_wanted = crate::copies_wanted(count as u8 - 1, 0, count as usize);
        let (log, _) = fixture.open().await.unwrap();
        assert_eq!(log.stats().epoch.quorum.copies_len(), count as usize);
        log.append(vec![entries(0, &["a", "b"])]).unwrap().await.unwrap();
        drop(log);
        tokio::task::yield_now().await;
        fixture.crash();
        fixture.options.initialized = true;
        let (log, mut recovered) = fixture.open().await.unwrap();
        assert_eq!(read_all(&mut recovered).await, [entries(0, &["a", "b"])]);
        log.close().await.unwrap();
    }
}

#[tokio::test]
async fn log_without_write_quorum_opens_read_only() {
    let mut fixture = Fixture::new(7, 2);
    fixture.options.copies_wanted = 2;
    let (log, _) = fixture.open().await.unwrap();
    log.append(vec![entries(0, &["a"])]).unwrap().await.unwrap();
    log.close().await.unwrap();
    fixture.options.initialized = true;
    let before = bytes_of(fixture.disk(1));
    let (log, mut recovered) = fixture.open_with(|drive| drive.0 == 1).await.unwrap();
    assert!(recovered.report.read_only);
    assert_eq!(read_all(&mut recovered).await, [entries(0, &["a"])]);
    assert_eq!(log.read(0..1, 10).await.unwrap(), ["a"]);
    assert!(matches!(log.append(vec![vote("no")]), Err(OpLogError::ReadOnly)));
    assert!(bytes_of(fixture.disk(1)) == before);
    // An operator override lets one drive continue. The other is then stale and rejoins later.
    fixture.options.directives.declared_lost = [DriveId(2)].into();
    let (log, _) = fixture.open_with(|drive| drive.0 == 1).await.unwrap();
    log.append(vec![entries(1, &["b"])]).unwrap().await.unwrap();
    log.close().await.unwrap();
    fixture.options.directives.declared_lost.clear();
    let (log, mut recovered) = fixture.open().await.unwrap();
    assert_eq!(read_all(&mut recovered).await, [entries(0, &["a"]), entries(1, &["b"])]);
    assert_eq!(log.stats().epoch.quorum.copies, 2);
}

#[tokio::test]
async fn foreign_log_is_not_modified() {
    let fixture = filled(8).await;
    let mut other = Fixture::new(9, 6);
    other.disks.iter_mut().for_each(|(id, _)| id.0 += 100);
    other.disks.push(fixture.disks[0].clone());
    let before = bytes_of(&fixture.disks[0].1);
    // Open the same drive as a different voter.
    let drives =
        other.disks.iter().map(|(id, disk)| crate::LogDrive { id: *id, dir: "/drive".into(), files: disk.shared() });
    let other_identity = crate::LogIdentity { voter: crate::VoterId(77), ..super::fixture::identity() };
    let writer_mode = cairn_journal::WriterMode::Task;
    let opened =
        crate::OpLog::open(drives.collect(), other_identity, other.options.clone(), other.entropy.clone(), writer_mode)
            .await;
    let (log, recovered) = opened.unwrap();
    assert_eq!(recovered.report.foreign, [DriveId(1)]);
    let drive_set: BTreeSet<u64> = log.stats().epoch.quorum.drive_set.iter().map(|drive| drive.0).collect();
    assert_eq!(drive_set, (101..=106).collect());
    assert!(bytes_of(&fixture.disks[0].1) == before);
}

#[tokio::test]
async fn corrupt_group_is_read_from_another_drive() {
    let fixture = filled(10).await;
    // Corrupt all entries on one drive.
    let path = Path::new("/drive/log");
    let disk = fixture.disk(1);
    for file in disk.list(path).unwrap() {
        for block in 1..24 {
            // This fails harmlessly beyond the written data.
            let _ = disk.flip_bit(&path.join(&file.name), block * 4096 + 130, 3);
        }
    }
    let (log, mut recovered) = fixture.open().await.unwrap();
    assert_eq!(read_all(&mut recovered).await.len(), 41);
    assert_eq!(log.read(0..40, usize::MAX).await.unwrap().len(), 40);
}

/// A log whose oldest segments are intact, and whose newest one is overwritten on the first `drives` of three drives.
async fn with_overwritten_tail(drives: usize) -> Fixture {
    let mut fixture = Fixture::new(11, 3);
    let (log, _) = fixture.open().await.unwrap();
    for number in 0..40_u64 {
        log.append(vec![entries(number, &["entry"])]).unwrap().await.unwrap();
    }
    log.close().await.unwrap();
    fixture.options.initialized = true;
    for (_, disk) in &fixture.disks[..drives] {
        let segments = bytes_of(disk);
        assert!(segments.len() > 1);
        let (name, bytes) = segments.iter().max().unwrap();
        let file = disk.open(&Path::new("/drive/log").join(name)).unwrap();
        file.write_all_vectored_at(&[vec![0x55; bytes.len()].into()], 0).unwrap();
        file.sync_data().unwrap();
    }
    fixture
}

#[tokio::test]
async fn tail_that_is_overwritten_on_all_drives_is_not_discarded() {
    let error = with_overwritten_tail(3).await.open().await.map(drop).unwrap_err();
    assert!(
        matches!(error, OpLogError::Rejected { rejection: RecoveryRejection::TooManyMissing { .. }, .. }),
        "{error}"
    );
}

#[tokio::test]
async fn overwritten_tail_is_restored_from_another_drive() {
    let fixture = with_overwritten_tail(2).await;
    fixture.open().await.unwrap().0.close().await.unwrap();
    let (_, mut recovered) = fixture.open_with(|drive| drive.0 == 1).await.unwrap();
    assert_eq!(read_all(&mut recovered).await.len(), 40);
}

#[tokio::test]
async fn full_drives_are_not_reported_as_missing() {
    let fixture = filled(1).await;
    // Crash first, because the next start then has to create new segments, which fails on full drives.
    let (log, _) = fixture.open().await.unwrap();
    fixture.crash();
    drop(log);
    let fill =
        |filled| fixture.disks.iter().for_each(|(_, disk)| disk.set_plan(FaultPlan { filled, ..FaultPlan::default() }));
    fill(true);
    let error = fixture.open().await.map(drop).unwrap_err();
    assert!(matches!(error, OpLogError::Full { .. }), "{error}");
    fill(false);
    assert_eq!(read_all(&mut fixture.open().await.unwrap().1).await.len(), 41);
}

const MARKER: &str = "entry to corrupt";

/// A closed log on two drives, whose first entry is [`MARKER`].
async fn mirror_with_marker() -> Fixture {
    let fixture = Fixture::new(12, 2);
    let (log, _) = fixture.open().await.unwrap();
    for (index, entry) in (0..).zip([MARKER, "second", "third", "fourth"]) {
        log.append(vec![entries(index, &[entry])]).unwrap().await.unwrap();
    }
    log.close().await.unwrap();
    fixture
}

fn corrupt_marker(disk: &FaultyFs) {
    for (name, bytes) in bytes_of(disk) {
        if let Some(offset) = bytes.windows(MARKER.len()).position(|window| window == MARKER.as_bytes()) {
            disk.flip_bit(&Path::new("/drive/log").join(name), offset as u64, 3).unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn scrub_replaces_a_corrupt_copy_before_the_other_is_damaged_too() {
    let fixture = mirror_with_marker().await;
    for (_, disk) in &fixture.disks {
        corrupt_marker(disk);
        let (log, _) = fixture.open().await.unwrap();
        sleep(Duration::from_secs(10)).await;
        assert_eq!(log.read(0..1, usize::MAX).await.unwrap(), [MARKER]);
        log.close().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn read_has_a_corrupt_copy_replaced_without_waiting_for_the_scrub() {
    let fixture = mirror_with_marker().await;
    let (log, _) = fixture.open().await.unwrap();
    sleep(Duration::from_secs(10)).await;
    for (_, disk) in &fixture.disks {
        corrupt_marker(disk);
        assert_eq!(log.read(0..1, usize::MAX).await.unwrap(), [MARKER]);
        sleep(Duration::from_secs(1)).await;
    }
    assert!(log.stats().copied > 0);
    log.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn group_is_under_replicated_until_a_transient_read_error_ends() {
    let fixture = mirror_with_marker().await;
    let (log, _) = fixture.open().await.unwrap();
    // Corrupt the copy that is read last, and make reads of the other copy fail for a while.
    corrupt_marker(fixture.disk(2));
    fixture.disk(1).set_plan(FaultPlan { read_error: 1.0, ..FaultPlan::default() });
    sleep(Duration::from_secs(10)).await;
    log.wait_for_unreadable_group().await;
    assert!(log.stats().under_replicated > 0);
    assert_eq!(log.unreadable_up_to(), Some(0), "the later entries have an intact copy");
    fixture.disk(1).set_plan(FaultPlan::default());
    sleep(Duration::from_secs(70)).await;
    assert_eq!(log.unreadable_up_to(), None);
    assert_eq!(log.stats().under_replicated, 0);
    assert_eq!(log.read(0..1, usize::MAX).await.unwrap(), [MARKER]);
    log.close().await.unwrap();
}

/// In the oldest and the newest segment, flips a bit in the first match of `pattern` after `skipped` matches.
fn corrupt_structure(disk: &FaultyFs, (pattern, skipped): (&[u8], usize)) {
    let segments = bytes_of(disk);
    for (name, bytes) in BTreeSet::from([segments.iter().min().unwrap(), segments.iter().max().unwrap()]) {
        if let Some(offset) = (0..bytes.len()).filter(|&at| bytes[at..].starts_with(pattern)).nth(skipped) {
            disk.flip_bit(&Path::new("/drive/log").join(name), (offset + pattern.len() - 1) as u64, 3).unwrap();
        }
    }
}

/// Returns a mirror with several segments, and the name of its epoch record. On disk, the name occurs first in a group header and
/// then in the record.
async fn long_mirror(seed: u64) -> (Fixture, OpLog, Vec<u8>) {
    let mut fixture = Fixture::new(seed, 2);
    let (log, _) = fixture.open().await.unwrap();
    for index in 0..40 {
        log.append(vec![entries(index, &["entry"])]).unwrap().await.unwrap();
    }
    fixture.options.initialized = true;
    let epoch = StoredName::Epoch(log.stats().epoch.id).encode().as_bytes().to_vec();
    (fixture, log, epoch)
}

async fn assert_first_drive_suffices(fixture: &Fixture) {
    let (log, _) = fixture.open_with(|drive| drive == DriveId(1)).await.unwrap();
    assert_eq!(log.read(0..40, usize::MAX).await.unwrap().len(), 40);
}

#[tokio::test(start_paused = true)]
async fn scrub_has_a_drive_rewritten_whose_structure_is_damaged() {
    for pattern in [None, Some(b"CAIRNGRP"), Some(b"CAIRNEND")] {
        let (fixture, log, epoch) = long_mirror(13).await;
        corrupt_structure(fixture.disk(1), pattern.map_or((&epoch, 1), |magic| (magic, 0)));
        // Check just after the first scrub pass has begun, because the rewrite takes only a few tenths of a second.
        sleep(Duration::from_millis(5050)).await;
        assert!(log.stats().under_replicated > 0, "{pattern:?}");
        sleep(Duration::from_secs(60)).await;
        assert_eq!(log.stats().under_replicated, 0);
        log.close().await.unwrap();
        assert_first_drive_suffices(&fixture).await;
    }
}

#[tokio::test(start_paused = true)]
async fn rewrite_after_a_start_survives_a_crash_at_any_point() {
    for changes in 0.. {
        let (fixture, log, epoch) = long_mirror(changes).await;
        log.close().await.unwrap();
        corrupt_structure(fixture.disk(1), (&epoch, 1));
        let (log, _) = fixture.open().await.unwrap();
        assert!(log.stats().under_replicated > 0);
        fixture.disk(1).power_off_after(changes);
        sleep(Duration::from_secs(30)).await;
        let stats = log.stats();
        fixture.crash();
        drop(log);
        let (log, _) = fixture.open().await.unwrap();
        sleep(Duration::from_secs(30)).await;
        log.close().await.unwrap();
        assert_first_drive_suffices(&fixture).await;
        if stats.is_writable() && stats.under_replicated == 0 {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_drive_with_any_damaged_block_is_read_completely_or_not_at_all() {
    let mut overlooked = 0;
    for damaged_block in 0.. {
        let mut fixture = Fixture::new(14, 1);
        for indexes in [0..12, 12..16, 16..20] {
            let (log, _) = fixture.open().await.unwrap();
            for index in indexes {
                log.append(vec![entries(index, &["entry"])]).unwrap().await.unwrap();
            }
            log.close().await.unwrap();
            fixture.options.initialized = true;
        }
        let segments = bytes_of(fixture.disk(1));
        let blocks = segments.iter().flat_map(|(name, bytes)| bytes.chunks(4096).zip(0..).map(move |it| (name, it)));
        let mut used = blocks.filter(|(_, (block, _))| block.iter().any(|byte| *byte != 0));
        let Some((name, (block, number))) = used.nth(damaged_block) else { break };
        let file = fixture.disk(1).open(&Path::new("/drive/log").join(name)).unwrap();
        file.write_all_vectored_at(&[vec![0x55; 4096].into()], number * 4096).unwrap();
        file.sync_data().unwrap();

        let held_group = block.starts_with(b"CAIRNREC") && block[80] == b'g';
        // Try twice: a failed first attempt replaces a damaged footer, so the second may succeed.
        let mut opened = fixture.open().await;
        if opened.is_err() {
            opened = fixture.open().await;
        }
        let (log, _) = match opened {
            Err(OpLogError::Rejected { rejection: RecoveryRejection::DamagedStructure { .. }, .. }) => {
                overlooked += 1;
                fixture.options.directives.accept_loss = true;
                assert!(fixture.open().await.is_err(), "such a log is never written");
                fixture.options.read_only = true;
                fixture.open().await.unwrap()
            }
            Err(_) if held_group => continue,
            opened => opened.unwrap_or_else(|error| panic!("block {number} of {name}: {error}")),
        };
        assert_eq!(log.read(0..20, usize::MAX).await.unwrap().len(), 20, "block {number} of {name}");
    }
    assert!(overlooked > 3);
}

#[tokio::test(start_paused = true)]
async fn drive_that_accepts_writes_but_fails_every_read_is_excluded() {
    let (fixture, log, _) = long_mirror(15).await;
    fixture.disk(2).set_plan(FaultPlan { read_error: 1.0, ..FaultPlan::default() });
    sleep(Duration::from_secs(120)).await;
    assert!(!log.stats().is_writable(), "the mirror must not count its unreadable half");
    fixture.crash();
    drop(log);
    assert_first_drive_suffices(&fixture).await;
}

#[tokio::test(start_paused = true)]
async fn purged_group_no_longer_counts_as_under_replicated() {
    let fixture = mirror_with_marker().await;
    let (log, _) = fixture.open().await.unwrap();
    fixture.disks.iter().for_each(|(_, disk)| corrupt_marker(disk));
    sleep(Duration::from_secs(10)).await;
    assert!(log.stats().under_replicated > 0);
    log.purge(0, bytes::Bytes::new()).await.unwrap();
    assert_eq!(log.stats().under_replicated, 0);
}
