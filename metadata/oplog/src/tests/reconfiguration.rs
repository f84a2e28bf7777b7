//! Tests of online reconfiguration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_core::DriveId;
use cairn_test_support::faulty_fs::FileOperation;

use super::fixture::{Fixture, entries, read_all};
use crate::{OpLog, Reconfiguration, ReconfigureError};

fn change(fixture: &Fixture, leaving: &[u64]) -> Reconfiguration {
    let leaving = leaving.iter().map(|&id| DriveId(id)).collect();
    Reconfiguration { available: fixture.log_drives(), leaving, copies_wanted: fixture.options.copies_wanted }
}

fn drive_set(log: &OpLog) -> Vec<u64> {
    log.stats().epoch.quorum.drive_set.iter().map(|drive| drive.0).collect()
}

async fn fill(log: &OpLog, numbers: std::ops::Range<u64>) {
    for number in numbers {
        log.append(vec![entries(number, &["entry"])]).unwrap().await.unwrap();
    }
}

/// Replaces each pair of six drives online, then recovers with two more drives unavailable.
#[tokio::test]
async fn any_two_drives_can_be_replaced_online() {
    for first in 1..=6_u64 {
        for second in first + 1..=6 {
            let mut fixture = Fixture::new(first * 10 + second, 6);
            let (log, _) = fixture.open().await.unwrap();
            fill(&log, 0..30).await;
            // One of the drives fails before it is replaced.
            fixture.disk(first).fail_next(FileOperation::Sync, "");
            fill(&log, 30..40).await;
            fixture.add();
            fixture.add();
            let epoch =
                log.reconfigure(change(&fixture, &[first, second])).await.unwrap().expect("the drive set changes");
            assert_eq!((epoch.quorum.drive_set.len(), epoch.quorum.copies), (6, 3));
            assert!(
                drive_set(&log).iter().all(|id| ![first, second].contains(id)) && drive_set(&log).ends_with(&[7, 8])
            );
            let stats = log.stats();
            assert!(stats.failed.is_empty() && stats.under_replicated == 0 && stats.healthy.len() == 6, "{stats:?}");
            fill(&log, 40..50).await;
            assert!(
                log.reconfigure(change(&fixture, &[first, second])).await.unwrap().is_none(),
                "reconfiguration is idempotent"
            );
            drop(log);
            tokio::task::yield_now().await;
            fixture.crash();
            // Recovery needs neither the replaced drives nor two others, and no operator override.
            fixture.options.initialized = true;
            let others: Vec<u64> = (1..=8).filter(|id| ![first, second].contains(id)).collect();
            let unavailable = [first, second, others[(first as usize) % 6], others[(second as usize) % 6]];
            let (_, mut recovered) = fixture.open_with(|drive| !unavailable.contains(&drive.0)).await.unwrap();
            assert_eq!(read_all(&mut recovered).await.len(), 50, "without {unavailable:?}");
        }
    }
}

#[tokio::test]
async fn adding_drives_raises_copies() {
    let mut fixture = Fixture::new(2, 1);
    fixture.options.copies_wanted = 1;
    let (log, _) = fixture.open().await.unwrap();
    fill(&log, 0..20).await;
    fixture.add();
    fixture.add();
    fixture.options.copies_wanted = 2;
    let epoch = log.reconfigure(change(&fixture, &[])).await.unwrap().unwrap();
    assert_eq!((epoch.quorum.copies, epoch.quorum.drive_set.len()), (2, 3));
    fill(&log, 20..30).await;
    log.close().await.unwrap();
    fixture.options.initialized = true;
    // All earlier groups now have two copies, so any one drive may be unavailable.
    for unavailable in 1..=3 {
        let (log, mut recovered) = fixture.open_with(|drive| drive.0 != unavailable).await.unwrap();
        assert_eq!(read_all(&mut recovered).await.len(), 30, "without {unavailable}");
        log.close().await.unwrap();
    }
}

#[tokio::test]
async fn failed_join_leaves_log_unchanged() {
    let mut fixture = Fixture::new(3, 4);
    let (log, _) = fixture.open().await.unwrap();
    fill(&log, 0..10).await;
    let before = log.stats().epoch.id;
    fixture.add();
    fixture.disk(5).fail_next(FileOperation::Sync, ".segment");
    let error = log.reconfigure(change(&fixture, &[])).await.unwrap_err();
    assert!(matches!(error, ReconfigureError::Drive(_)), "{error}");
    assert_eq!((log.stats().epoch.id, drive_set(&log)), (before, vec![1, 2, 3, 4]));
    fill(&log, 10..20).await;
    // Other drives join instead. The new epoch lists the abandoned one as void, so that recovery ignores it.
    fixture.add();
    fixture.add();
    log.reconfigure(change(&fixture, &[])).await.unwrap().unwrap();
    assert_eq!(drive_set(&log), [1, 2, 3, 4, 6, 7], "a failed drive is not retried until restart");
    fill(&log, 20..30).await;
    log.close().await.unwrap();
    fixture.options.initialized = true;
    let (_, mut recovered) = fixture.open().await.unwrap();
    assert_eq!(read_all(&mut recovered).await.len(), 30);
}

#[tokio::test]
async fn reconfiguration_fails_with_foreign_drive_or_without_quorum() {
    let mut fixture = Fixture::new(4, 2);
    fixture.options.copies_wanted = 2;
    let (log, _) = fixture.open().await.unwrap();
    fill(&log, 0..10).await;
    let before = log.stats().epoch.id;
    let mut other = Fixture::new(5, 3);
    other.disks.iter_mut().for_each(|(id, _)| id.0 += 10);
    let other_identity = crate::LogIdentity { voter: crate::VoterId(77), ..super::fixture::identity() };
    let opened = OpLog::open(
        other.log_drives(),
        other_identity,
        other.options.clone(),
        other.entropy.clone(),
        cairn_journal::WriterMode::Task,
    );
    opened.await.unwrap().0.close().await.unwrap();
    let error =
        log.reconfigure(Reconfiguration { available: other.log_drives(), ..change(&fixture, &[]) }).await.unwrap_err();
    assert!(matches!(error, ReconfigureError::Foreign { drive: DriveId(11) }), "{error}");
    assert_eq!(log.stats().epoch.id, before);
    fixture.disk(2).fail_next(FileOperation::Sync, "");
    drop(log.append(vec![entries(10, &["never acknowledged"])]).unwrap().await.unwrap_err());
    let error = log.reconfigure(change(&fixture, &[2])).await.unwrap_err();
    assert!(matches!(error, ReconfigureError::Log(_)), "the write quorum is lost: {error}");
}

/// Each reconfiguration pauses the appends. They must still complete in order, and survive a crash.
#[tokio::test]
async fn appends_continue_during_reconfiguration() {
    let mut fixture = Fixture::new(6, 6);
    fixture.options.segment_bytes = 64 << 10;
    let (log, _) = fixture.open().await.unwrap();
    fill(&log, 0..200).await;
    let done = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn({
        let (log, done) = (log.clone(), done.clone());
        async move {
            let mut number = 200;
            while !done.load(Ordering::Relaxed) {
                log.append(vec![entries(number, &["during"])]).unwrap().await.unwrap();
                number += 1;
                if number % 40 == 0 {
                    log.purge(number - 150, bytes::Bytes::from_static(b"purged")).await.unwrap();
                }
            }
            number
        }
    });
    let mut epochs = std::collections::BTreeSet::new();
    for round in 0..10_u64 {
        fixture.add();
        let leaving: Vec<u64> = (1..=round + 1).collect();
        let epoch = log.reconfigure(change(&fixture, &leaving)).await.unwrap().unwrap();
        assert!(epochs.insert(epoch.id));
        assert_eq!(drive_set(&log), (round + 2..=round + 7).collect::<Vec<_>>());
    }
    done.store(true, Ordering::Relaxed);
    let next = writer.await.unwrap();
    drop(log);
    tokio::task::yield_now().await;
    fixture.crash();
    // Recovery needs neither the ten removed drives nor two of the new ones.
    fixture.options.initialized = true;
    let (log, recovered) = fixture.open_with(|drive| drive.0 > 12).await.unwrap();
    assert_eq!(recovered.next_index, Some(next));
    let first = recovered.first_index.unwrap();
    assert_eq!(log.read(first..next, usize::MAX).await.unwrap().len() as u64, next - first);
}
