//! Tests of recovery on simulated disks.

use std::collections::BTreeSet;
use std::path::Path;

use cairn_core::DriveId;
use cairn_journal::files::Files;
use cairn_journal::files::faulty::FaultPlan;

use super::fleet::{Fleet, all, bytes_of, entries, vote};
use crate::{LogRecord, OpLogError, Orders, Refusal};

async fn filled(seed: u64) -> Fleet {
    let mut fleet = Fleet::new(seed, 6);
    let (log, _) = fleet.open().await.unwrap();
    for number in 0..40_u64 {
        log.append(vec![entries(number, &[&format!("entry {number}")])]).unwrap().await.unwrap();
    }
    log.append(vec![vote("newest")]).unwrap().await.unwrap();
    log.close().await.unwrap();
    fleet.options.formed = true;
    fleet
}

#[tokio::test]
async fn records_are_recovered_in_order() {
    let fleet = filled(1).await;
    let (log, mut recovered) = fleet.open().await.unwrap();
    assert_eq!((recovered.first_index, recovered.last_index), (Some(0), Some(39)));
    assert_eq!(recovered.vote.as_deref(), Some(b"newest".as_slice()));
    assert_eq!(recovered.report.copied, 0);
    let records = all(&mut recovered).await;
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
            let mut fleet = filled(first * 10 + second).await;
            fleet.disks.retain(|(id, _)| ![first, second].contains(&id.0));
            fleet.add();
            fleet.add();
            fleet.options.orders.replaced = [DriveId(first), DriveId(second)].into();
            let (log, mut recovered) = fleet.open().await.unwrap();
            assert_eq!(all(&mut recovered).await.len(), 41);
            assert_eq!(log.stats().epoch.quorum.roster.len(), 6);
            log.append(vec![entries(40, &["more"])]).unwrap().await.unwrap();
            log.close().await.unwrap();
            // Every group has three copies again, so two more drives may be lost.
            fleet.disks.drain(..2);
            let (_, mut recovered) = fleet.open().await.unwrap();
            assert_eq!(all(&mut recovered).await.len(), 42, "without {first} and {second}, then two more");
        }
    }
}

#[tokio::test]
async fn three_missing_drives_are_rejected_without_changes() {
    let fleet = filled(3).await;
    let before: Vec<_> = fleet.disks.iter().map(|(_, disk)| bytes_of(disk)).collect();
    let error = fleet.open_with(|drive| drive.0 > 3).await.unwrap_err();
    let OpLogError::Refused { refusal: Refusal::TooManyMissing { missing, missing_max, .. }, .. } = &error else {
        panic!("{error}")
    };
    assert_eq!((missing.as_slice(), *missing_max), ([DriveId(1), DriveId(2), DriveId(3)].as_slice(), 2));
    assert!(error.to_string().contains("0000000000000002"), "{error}");
    let after: Vec<_> = fleet.disks.iter().map(|(_, disk)| bytes_of(disk)).collect();
    assert!(before == after);
    let (_, mut recovered) = fleet.open().await.unwrap();
    assert_eq!(all(&mut recovered).await.len(), 41);
}

#[tokio::test]
async fn operator_can_accept_data_loss() {
    let mut fleet = filled(4).await;
    fleet.disks.drain(..3);
    fleet.options.orders =
        Orders { given_up: [DriveId(1), DriveId(2), DriveId(3)].into(), accept_loss: true, ..Orders::default() };
    let (log, _) = fleet.open().await.unwrap();
    assert!(log.stats().epoch.forced);
    let next = log.stats().next_index.unwrap_or(0);
    log.append(vec![entries(next, &["after the loss"])]).unwrap().await.unwrap();
}

#[tokio::test]
async fn lost_log_is_not_recreated() {
    let mut fleet = Fleet::new(5, 6);
    fleet.options.formed = true;
    let error = fleet.open().await.unwrap_err();
    assert!(matches!(error, OpLogError::Refused { refusal: Refusal::LogLost { .. }, .. }), "{error}");
    for (_, disk) in &fleet.disks {
        assert!(disk.list(Path::new("/drive/log")).is_err(), "no directory was created");
    }
}

#[tokio::test]
async fn log_works_on_one_or_two_drives() {
    for count in [1, 2] {
        let mut fleet = Fleet::new(6, count);
        fleet.options.copies_wanted = crate::copies_wanted(count as u8 - 1, 0, count as usize);
        let (log, _) = fleet.open().await.unwrap();
        assert_eq!(log.stats().epoch.quorum.copies_len(), count as usize);
        log.append(vec![entries(0, &["a", "b"])]).unwrap().await.unwrap();
        drop(log);
        tokio::task::yield_now().await;
        fleet.crash();
        fleet.options.formed = true;
        let (log, mut recovered) = fleet.open().await.unwrap();
        assert_eq!(all(&mut recovered).await, [entries(0, &["a", "b"])]);
        log.close().await.unwrap();
    }
}

#[tokio::test]
async fn log_without_write_quorum_opens_read_only() {
    let mut fleet = Fleet::new(7, 2);
    fleet.options.copies_wanted = 2;
    let (log, _) = fleet.open().await.unwrap();
    log.append(vec![entries(0, &["a"])]).unwrap().await.unwrap();
    log.close().await.unwrap();
    fleet.options.formed = true;
    let before = bytes_of(fleet.disk(1));
    let (log, mut recovered) = fleet.open_with(|drive| drive.0 == 1).await.unwrap();
    assert!(recovered.report.read_only);
    assert_eq!(all(&mut recovered).await, [entries(0, &["a"])]);
    assert_eq!(log.read(0..1, 10).await.unwrap(), ["a"]);
    assert!(matches!(log.append(vec![vote("no")]), Err(OpLogError::ReadOnly)));
    assert!(bytes_of(fleet.disk(1)) == before);
    // An operator override lets one drive continue. The other is then stale and rejoins later.
    fleet.options.orders.given_up = [DriveId(2)].into();
    let (log, _) = fleet.open_with(|drive| drive.0 == 1).await.unwrap();
    log.append(vec![entries(1, &["b"])]).unwrap().await.unwrap();
    log.close().await.unwrap();
    fleet.options.orders.given_up.clear();
    let (log, mut recovered) = fleet.open().await.unwrap();
    assert_eq!(all(&mut recovered).await, [entries(0, &["a"]), entries(1, &["b"])]);
    assert_eq!(log.stats().epoch.quorum.copies, 2);
}

#[tokio::test]
async fn foreign_log_is_not_modified() {
    let fleet = filled(8).await;
    let mut other = Fleet::new(9, 6);
    other.disks.iter_mut().for_each(|(id, _)| id.0 += 100);
    other.disks.push(fleet.disks[0].clone());
    let before = bytes_of(&fleet.disks[0].1);
    // Open the same drive as a different voter.
    let drives =
        other.disks.iter().map(|(id, disk)| crate::LogDrive { id: *id, dir: "/drive".into(), files: disk.shared() });
    let stranger = crate::LogIdentity { voter: crate::VoterId(77), ..super::fleet::identity() };
    let shell = cairn_journal::Shell::Task;
    let opened =
        crate::OpLog::open(drives.collect(), stranger, other.options.clone(), other.entropy.clone(), shell).await;
    let (log, recovered) = opened.unwrap();
    assert_eq!(recovered.report.foreign, [DriveId(1)]);
    let roster: BTreeSet<u64> = log.stats().epoch.quorum.roster.iter().map(|drive| drive.0).collect();
    assert_eq!(roster, (101..=106).collect());
    assert!(bytes_of(&fleet.disks[0].1) == before);
}

#[tokio::test]
async fn corrupt_group_is_read_from_another_drive() {
    let fleet = filled(10).await;
    // Corrupt all entries on one drive.
    let path = Path::new("/drive/log");
    let disk = fleet.disk(1);
    for file in disk.list(path).unwrap() {
        for block in 1..24 {
            // This fails harmlessly beyond the written data.
            let _ = disk.flip_bit(&path.join(&file.name), block * 4096 + 130, 3);
        }
    }
    let (log, mut recovered) = fleet.open().await.unwrap();
    assert_eq!(all(&mut recovered).await.len(), 41);
    assert_eq!(log.read(0..40, usize::MAX).await.unwrap().len(), 40);
}

#[tokio::test]
async fn full_drives_are_not_reported_as_missing() {
    let fleet = filled(1).await;
    // After a crash the log needs new segments.
    let (log, _) = fleet.open().await.unwrap();
    fleet.crash();
    drop(log);
    let fill =
        |filled| fleet.disks.iter().for_each(|(_, disk)| disk.set_plan(FaultPlan { filled, ..FaultPlan::default() }));
    fill(true);
    let error = fleet.open().await.map(drop).unwrap_err();
    assert!(matches!(error, OpLogError::Full { .. }), "{error}");
    fill(false);
    assert_eq!(all(&mut fleet.open().await.unwrap().1).await.len(), 41);
}
