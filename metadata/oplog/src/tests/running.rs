//! Tests of a running log: ordering, drive failures, purging and reading.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use cairn_core::DriveId;
use cairn_test_support::faulty_fs::FileOperation;

use super::fixture::{Fixture, entries, read_all, vote};
use crate::{LogRecord, OpLogError};

#[tokio::test]
async fn appends_are_batched_and_complete_in_order() {
    let fixture = Fixture::new(1, 6);
    let (log, _) = fixture.open().await.unwrap();
    let completed = Arc::new(Mutex::new(Vec::new()));
    for number in 0..200_u64 {
        let completed = completed.clone();
        let record = entries(number, &[&format!("{number}")]);
        log.append_with(vec![record], move |result| {
            result.unwrap();
            completed.lock().unwrap().push(number);
        })
        .unwrap();
        assert_eq!(log.read(number..number + 1, 100).await.unwrap(), [format!("{number}")], "readable at once");
    }
    log.append(vec![vote("last")]).unwrap().await.unwrap();
    assert_eq!(*completed.lock().unwrap(), (0..200).collect::<Vec<_>>());
    let stats = log.stats();
    assert!(stats.groups <= 4, "200 appends should share few groups, but formed {}", stats.groups);
    assert!(stats.is_writable());
}

#[tokio::test]
async fn failed_drives_are_excluded_until_quorum_is_lost() {
    let fixture = Fixture::new(2, 6);
    let (log, _) = fixture.open().await.unwrap();
    let mut acknowledged = 0;
    for failing in [1_u64, 2, 3] {
        fixture.disk(failing).fail_next(FileOperation::Sync, "");
        log.append(vec![entries(acknowledged, &["x"])]).unwrap().await.unwrap();
        acknowledged += 1;
        assert!(log.stats().failed.contains(&DriveId(failing)));
    }
    assert_eq!(log.stats().healthy, [DriveId(4), DriveId(5), DriveId(6)]);
    fixture.disk(5).fail_next(FileOperation::Sync, "");
    let first = log.append(vec![entries(acknowledged, &["never acknowledged"])]).unwrap();
    let second = log.append(vec![vote("neither")]).unwrap();
    for result in [first.await, second.await] {
        let error = result.unwrap_err();
        assert!(matches!(&error, OpLogError::Stopped { failed, .. } if failed.len() == 4), "{error}");
    }
    assert!(matches!(log.append(vec![vote("after")]), Err(OpLogError::Stopped { .. })));
    assert!(log.close().await.is_err());
    drop(log);
    fixture.crash();
    let (_, mut recovered) = fixture.open().await.unwrap();
    let records = read_all(&mut recovered).await;
    assert_eq!(records[..3], [entries(0, &["x"]), entries(1, &["x"]), entries(2, &["x"])]);
}

#[tokio::test]
async fn full_drive_is_excluded() {
    let mut fixture = Fixture::new(3, 4);
    fixture.options.segment_bytes = 64 << 10;
    let (log, _) = fixture.open().await.unwrap();
    let plan = cairn_test_support::faulty_fs::FaultPlan { capacity_bytes: 1, ..Default::default() };
    fixture.disk(2).set_plan(plan);
    for number in 0..60_u64 {
        let entry = "y".repeat(2000);
        log.append(vec![entries(number, &[&entry])]).unwrap().await.unwrap();
    }
    assert_eq!(log.stats().failed, [DriveId(2)]);
    assert!(log.stats().is_writable());
}

#[tokio::test]
async fn purge_reclaims_space_and_keeps_control_records() {
    let mut fixture = Fixture::new(4, 6);
    fixture.options.segment_bytes = 64 << 10;
    fixture.options.cache_bytes = 0;
    let (log, _) = fixture.open().await.unwrap();
    log.append(vec![vote("kept"), LogRecord::Checkpoint { payload: Bytes::from_static(b"runs") }])
        .unwrap()
        .await
        .unwrap();
    let bytes = |log: &crate::OpLog| log.stats().usage.iter().map(|(_, usage)| usage.length_bytes).max().unwrap();
    let mut highest = 0;
    for number in 0..400_u64 {
        log.append(vec![entries(number, &[&format!("{number}")])]).unwrap().await.unwrap();
        if number % 20 == 19 {
            log.purge(number - 10, Bytes::from(format!("purged {}", number - 10))).await.unwrap();
            highest = highest.max(bytes(&log));
        }
    }
    assert!(highest <= 6 * (64 << 10), "{highest} bytes on one drive");
    assert!(matches!(log.read(380..390, 1000).await, Err(OpLogError::NotFound { index: 380 })));
    assert_eq!(log.read(390..400, 1000).await.unwrap()[0], "390", "read from a drive, since the cache is disabled");
    drop(log);
    tokio::task::yield_now().await;
    fixture.crash();
    fixture.options.initialized = true;
    // Any two drives may be unavailable, because the epoch record kept all its copies when the old segments were removed.
    for unavailable in 1..=5_u64 {
        let is_available = |drive: DriveId| ![unavailable, unavailable + 1].contains(&drive.0);
        let (log, recovered) = fixture.open_with(is_available).await.unwrap();
        assert_eq!((recovered.first_index, recovered.last_index), (Some(390), Some(399)));
        assert_eq!(recovered.vote.as_deref(), Some(b"kept".as_slice()));
        assert_eq!(recovered.checkpoint.as_deref(), Some(b"runs".as_slice()));
        assert_eq!(recovered.purged, Some((389, Bytes::from_static(b"purged 389"))));
        log.close().await.unwrap();
    }
}

#[tokio::test]
async fn all_entries_can_be_purged() {
    let mut fixture = Fixture::new(5, 3);
    fixture.options.copies_wanted = 2;
    let (log, _) = fixture.open().await.unwrap();
    log.append(vec![entries(0, &["a", "b"])]).unwrap().await.unwrap();
    log.purge(500, Bytes::from_static(b"a snapshot came")).await.unwrap();
    assert_eq!((log.stats().first_index, log.stats().next_index), (None, Some(501)));
    assert!(matches!(log.append(vec![entries(2, &["c"])]), Err(OpLogError::NotConsecutive(_))));
    log.append(vec![entries(501, &["c"])]).unwrap().await.unwrap();
    log.purge(501, Bytes::from_static(b"again")).await.unwrap();
    log.close().await.unwrap();
    let (log, recovered) = fixture.open().await.unwrap();
    assert_eq!((recovered.first_index, recovered.next_index), (None, Some(502)));
    assert_eq!(recovered.purged, Some((501, Bytes::from_static(b"again"))));
    log.append(vec![entries(502, &["d"])]).unwrap().await.unwrap();
}

#[tokio::test]
async fn truncated_entries_are_replaced() {
    let mut fixture = Fixture::new(6, 6);
    fixture.options.cache_bytes = 0;
    let (log, _) = fixture.open().await.unwrap();
    log.append(vec![entries(0, &["0", "1", "2", "3"])]).unwrap().await.unwrap();
    let records = vec![LogRecord::Truncate { from_index: 2 }, entries(2, &["two"])];
    let completion = log.append(records).unwrap();
    assert_eq!(log.read(0..3, 1000).await.unwrap(), ["0", "1", "two"]);
    assert!(matches!(log.read(3..4, 1000).await, Err(OpLogError::NotFound { index: 3 })));
    completion.await.unwrap();
    assert_eq!(log.read(0..3, 1000).await.unwrap(), ["0", "1", "two"]);
    assert_eq!(log.read(0..3, 2).await.unwrap().len(), 2, "the size limit applies");
    assert_eq!(log.read(0..3, 0).await.unwrap().len(), 1, "at least one entry is returned");
    log.close().await.unwrap();
    let (log, recovered) = fixture.open().await.unwrap();
    assert_eq!(recovered.last_index, Some(2));
    assert_eq!(log.read(0..3, 1000).await.unwrap(), ["0", "1", "two"]);
}

#[tokio::test]
async fn full_queue_rejects_appends() {
    let mut fixture = Fixture::new(7, 3);
    fixture.options.queue_bytes = 1000;
    let (log, _) = fixture.open().await.unwrap();
    let mut completions = Vec::new();
    let mut next = 0;
    let rejected = loop {
        match log.append(vec![entries(next, &["x"])]) {
            Ok(completion) => completions.push(completion),
            Err(error) => break error,
        }
        next += 1;
    };
    assert!(matches!(rejected, OpLogError::Busy), "{rejected}");
    log.wait_for_capacity().await;
    log.append(vec![entries(next, &["x"])]).unwrap().await.unwrap();
    for completion in completions {
        completion.await.unwrap();
    }
    let too_long = "z".repeat(100 << 10);
    assert!(matches!(log.append(vec![entries(next + 1, &[&too_long])]), Err(OpLogError::TooLarge(_))));
    log.close().await.unwrap();
    assert!(matches!(log.append(vec![vote("late")]), Err(OpLogError::Closed)));
}

#[tokio::test]
async fn queued_appends_fill_groups_up_to_their_size_limit() {
    let fixture = Fixture::new(8, 3);
    let (log, _) = fixture.open().await.unwrap();
    let (entry, before) = ("x".repeat(fixture.options.limits().body / 10), log.stats().groups);
    let completions: Vec<_> = (0..100).map(|index| log.append(vec![entries(index, &[&entry])]).unwrap()).collect();
    for completion in completions {
        completion.await.unwrap();
    }
    // The first appends find the queue empty, and get a group each.
    let groups = (log.stats().groups - before) as usize;
    assert!((10..=10 + fixture.options.groups_in_flight).contains(&groups), "{groups}");
}

#[tokio::test]
async fn close_writes_the_queued_appends() {
    let fixture = Fixture::new(9, 3);
    let (log, _) = fixture.open().await.unwrap();
    let entry = "x".repeat(fixture.options.limits().body / 2);
    let completions: Vec<_> = (0..20).map(|index| log.append(vec![entries(index, &[&entry])]).unwrap()).collect();
    log.close().await.unwrap();
    for completion in completions {
        completion.await.unwrap();
    }
    assert_eq!(fixture.open().await.unwrap().1.last_index, Some(19));
}
