//! Tests of online reconfiguration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_core::DriveId;
use cairn_journal::files::faulty::Operation;

use super::fleet::{Fleet, all, entries};
use crate::{ChangeError, OpLog, RosterChange};

fn change(fleet: &Fleet, leaving: &[u64]) -> RosterChange {
    let leaving = leaving.iter().map(|&id| DriveId(id)).collect();
    RosterChange { here: fleet.here(), leaving, copies_wanted: fleet.options.copies_wanted }
}

fn roster(log: &OpLog) -> Vec<u64> {
    log.stats().epoch.quorum.roster.iter().map(|drive| drive.0).collect()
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
            let mut fleet = Fleet::new(first * 10 + second, 6);
            let (log, _) = fleet.open().await.unwrap();
            fill(&log, 0..30).await;
            // One of the drives fails before it is replaced.
            fleet.disk(first).fail_next(Operation::Sync, "");
            fill(&log, 30..40).await;
            fleet.add();
            fleet.add();
            let epoch =
                log.change_roster(change(&fleet, &[first, second])).await.unwrap().expect("the drive set changes");
            assert_eq!((epoch.quorum.roster.len(), epoch.quorum.copies), (6, 3));
            assert!(roster(&log).iter().all(|id| ![first, second].contains(id)) && roster(&log).ends_with(&[7, 8]));
            let stats = log.stats();
            assert!(stats.failed.is_empty() && stats.short == 0 && stats.healthy.len() == 6, "{stats:?}");
            fill(&log, 40..50).await;
            assert!(
                log.change_roster(change(&fleet, &[first, second])).await.unwrap().is_none(),
                "reconfiguration is idempotent"
            );
            drop(log);
            tokio::task::yield_now().await;
            fleet.crash();
            // Recovery needs neither the replaced drives nor two others, and no operator override.
            fleet.options.formed = true;
            let others: Vec<u64> = (1..=8).filter(|id| ![first, second].contains(id)).collect();
            let away = [first, second, others[(first as usize) % 6], others[(second as usize) % 6]];
            let (_, mut recovered) = fleet.open_with(|drive| !away.contains(&drive.0)).await.unwrap();
            assert_eq!(all(&mut recovered).await.len(), 50, "without {away:?}");
        }
    }
}

#[tokio::test]
async fn adding_drives_raises_copies() {
    let mut fleet = Fleet::new(2, 1);
    fleet.options.copies_wanted = 1;
    let (log, _) = fleet.open().await.unwrap();
    fill(&log, 0..20).await;
    fleet.add();
    fleet.add();
    fleet.options.copies_wanted = 2;
    let epoch = log.change_roster(change(&fleet, &[])).await.unwrap().unwrap();
    assert_eq!((epoch.quorum.copies, epoch.quorum.roster.len()), (2, 3));
    fill(&log, 20..30).await;
    log.close().await.unwrap();
    fleet.options.formed = true;
    // All earlier groups now have two copies, so any one drive may be unavailable.
    for away in 1..=3 {
        let (log, mut recovered) = fleet.open_with(|drive| drive.0 != away).await.unwrap();
        assert_eq!(all(&mut recovered).await.len(), 30, "without {away}");
        log.close().await.unwrap();
    }
}

#[tokio::test]
async fn failed_join_leaves_log_unchanged() {
    let mut fleet = Fleet::new(3, 4);
    let (log, _) = fleet.open().await.unwrap();
    fill(&log, 0..10).await;
    let before = log.stats().epoch.id;
    fleet.add();
    fleet.disk(5).fail_next(Operation::Sync, ".segment");
    let error = log.change_roster(change(&fleet, &[])).await.unwrap_err();
    assert!(matches!(error, ChangeError::Drive(_)), "{error}");
    assert_eq!((log.stats().epoch.id, roster(&log)), (before, vec![1, 2, 3, 4]));
    fill(&log, 10..20).await;
    // Other drives join instead. The abandoned attempt becomes a void ancestor.
    fleet.add();
    fleet.add();
    log.change_roster(change(&fleet, &[])).await.unwrap().unwrap();
    assert_eq!(roster(&log), [1, 2, 3, 4, 6, 7], "a failed drive is not retried until restart");
    fill(&log, 20..30).await;
    log.close().await.unwrap();
    fleet.options.formed = true;
    let (_, mut recovered) = fleet.open().await.unwrap();
    assert_eq!(all(&mut recovered).await.len(), 30);
}

#[tokio::test]
async fn reconfiguration_fails_with_foreign_drive_or_without_quorum() {
    let mut fleet = Fleet::new(4, 2);
    fleet.options.copies_wanted = 2;
    let (log, _) = fleet.open().await.unwrap();
    fill(&log, 0..10).await;
    let before = log.stats().epoch.id;
    let mut other = Fleet::new(5, 3);
    other.disks.iter_mut().for_each(|(id, _)| id.0 += 10);
    let stranger = crate::LogIdentity { voter: crate::VoterId(77), ..super::fleet::identity() };
    let opened =
        OpLog::open(other.here(), stranger, other.options.clone(), other.entropy.clone(), cairn_journal::Shell::Task);
    opened.await.unwrap().0.close().await.unwrap();
    let error = log.change_roster(RosterChange { here: other.here(), ..change(&fleet, &[]) }).await.unwrap_err();
    assert!(matches!(error, ChangeError::Foreign { drive: DriveId(11) }), "{error}");
    assert_eq!(log.stats().epoch.id, before);
    fleet.disk(2).fail_next(Operation::Sync, "");
    drop(log.append(vec![entries(10, &["never acknowledged"])]).unwrap().await.unwrap_err());
    let error = log.change_roster(change(&fleet, &[2])).await.unwrap_err();
    assert!(matches!(error, ChangeError::Log(_)), "the write quorum is lost: {error}");
}

/// Appends wait during each pause, complete in order and survive a crash.
#[tokio::test]
async fn appends_continue_during_reconfiguration() {
    let mut fleet = Fleet::new(6, 6);
    fleet.options.segment_bytes = 64 << 10;
    let (log, _) = fleet.open().await.unwrap();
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
        fleet.add();
        let leaving: Vec<u64> = (1..=round + 1).collect();
        let epoch = log.change_roster(change(&fleet, &leaving)).await.unwrap().unwrap();
        assert!(epochs.insert(epoch.id));
        assert_eq!(roster(&log), (round + 2..=round + 7).collect::<Vec<_>>());
    }
    done.store(true, Ordering::Relaxed);
    let next = writer.await.unwrap();
    drop(log);
    tokio::task::yield_now().await;
    fleet.crash();
    // Recovery needs neither the ten removed drives nor two of the new ones.
    fleet.options.formed = true;
    let (log, recovered) = fleet.open_with(|drive| drive.0 > 12).await.unwrap();
    assert_eq!(recovered.next_index, Some(next));
    let first = recovered.first_index.unwrap();
    assert_eq!(log.read(first..next, usize::MAX).await.unwrap().len() as u64, next - first);
}
