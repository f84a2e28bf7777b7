//! Tests with full disks, failed syncs, failed reads and corruption.

use cairn_core::chunk::CHUNK_HEADER_VERSION;
use cairn_journal::{Append, Journal};
use cairn_test_support::faulty_fs::FileOperation;

use super::*;
use crate::verify::record_name;
use cairn_test_support::chunk_conformance::{assert_holds, name, record};

#[test]
fn full_drive_accepts_writes_after_space_is_freed() {
    one_thread().block_on(async {
        let disk = Simulated::new(1, FaultPlan { capacity_bytes: 2 << 20, ..FaultPlan::default() });
        let drive = disk.open(1);
        let mut stored = 0;
        loop {
            match drive.put(record(name(stored, 0), 20_000)).await {
                Ok(()) => stored += 1,
                Err(ChunkError::Full(DRIVE)) => break,
                Err(other) => panic!("{other}"),
            }
        }
        assert!(stored > 50, "two megabytes hold more than {stored} chunks");
        assert_eq!(drive.health().writable, Ok(()), "a full drive has not failed");
        assert_eq!(drive.health().errors, 0);
        assert!(matches!(drive.put(record(name(1000, 0), 20_000)).await, Err(ChunkError::Full(_))));
        assert_consistent(&drive).await;
        for counter in 0..stored / 2 {
            assert!(drive.delete(name(counter, 0)).await.unwrap());
        }
        for counter in 0..stored / 4 {
            drive.put(record(name(2000 + counter, 0), 20_000)).await.unwrap();
        }
        for counter in stored / 2..stored {
            assert_holds(&*drive, &record(name(counter, 0), 20_000)).await;
        }
        assert_consistent(&drive).await;
    });
}

#[test]
fn failed_sync_makes_drive_read_only_until_recovery() {
    let arrived = (0..20).filter(|&seed| arrives_despite_a_failed_sync(seed)).count();
    assert!((1..20).contains(&arrived), "expected both outcomes: {arrived} chunks reached the device");
}

/// Returns whether the chunk whose sync failed reached the device. Recovery must report this regardless of the page
/// cache.
fn arrives_despite_a_failed_sync(seed: u64) -> bool {
    let disk = Simulated::new(seed, FaultPlan::default());
    one_thread().block_on(async {
        let drive = disk.open(1);
        drive.put(record(name(1, 0), 5000)).await.unwrap();
        disk.files.fail_next(FileOperation::Sync, ".segment");
        let failed = drive.put(record(name(2, 0), 5000)).await;
        assert!(matches!(failed, Err(ChunkError::Unavailable(..))), "the outcome is unknown: {failed:?}");
        for _ in 0..2 {
            let result = drive.put(record(name(3, 0), 5000)).await;
            assert!(matches!(result, Err(ChunkError::ReadOnly(..))), "{result:?}");
        }
        assert!(matches!(drive.delete(name(1, 0)).await, Err(ChunkError::ReadOnly(..))));
        let health = drive.health();
        assert!(health.writable.unwrap_err().message.contains("sync"));
        assert!(health.errors >= 1);
        assert_holds(&*drive, &record(name(1, 0), 5000)).await;
    });
    let held = |disk: &Simulated, opened: u64| {
        one_thread().block_on(async {
            let drive = disk.open(opened);
            assert_holds(&*drive, &record(name(1, 0), 5000)).await;
            match drive.get(name(2, 0), 0..1).await {
                Ok(_) => assert_holds(&*drive, &record(name(2, 0), 5000)).await,
                Err(error) => {
                    assert!(matches!(error, ChunkError::NotFound(..)), "{error:?}");
                    return false;
                }
            }
            true
        })
    };
    let arrived = held(&disk, 2);
    disk.files.crash();
    assert_eq!(held(&disk, 3), arrived, "a crash does not change the recovered state, seed {seed}");
    one_thread().block_on(async {
        let drive = disk.open(4);
        drive.put(record(name(2, 0), 5000)).await.unwrap();
        assert_holds(&*drive, &record(name(2, 0), 5000)).await;
        assert_consistent(&drive).await;
    });
    arrived
}

#[test]
fn bad_blocks_never_make_a_drive_read_only() {
    one_thread().block_on(async {
        let disk = Simulated::new(3, FaultPlan { cache_miss: 1.0, ..FaultPlan::default() });
        let drive = disk.open(1);
        for counter in 0..3 * simulated().faults_max {
            drive.put(record(name(counter, 0), 5000)).await.unwrap();
            // The first error is retried.
            (0..2).for_each(|_| disk.files.fail_next(FileOperation::Read, ".segment"));
            let result = drive.get(name(counter, 0), 0..5000).await;
            assert!(matches!(result, Err(ChunkError::Damaged { .. })), "{result:?}");
            let health = drive.health();
            assert_eq!((health.writable, health.errors), (Ok(()), counter + 1));
        }
    });
}

#[test]
fn device_that_fails_every_read_becomes_read_only() {
    one_thread().block_on(async {
        let plan = FaultPlan { cache_miss: 1.0, ..FaultPlan::default() };
        let disk = Simulated::new(3, plan.clone());
        let drive = disk.open(1);
        let faults_max = simulated().faults_max;
        for counter in 0..faults_max {
            drive.put(record(name(counter, 0), 5000)).await.unwrap();
        }
        disk.files.set_plan(FaultPlan { read_error: 1.0, ..plan.clone() });
        let fails = async |counter: u64| {
            let result = drive.get(name(counter, 0), 0..5000).await;
            assert!(matches!(result, Err(ChunkError::Unavailable(..))), "{result:?}");
        };
        for failed in 1..=3 * faults_max {
            fails(0).await;
            let health = drive.health();
            assert_eq!(
                (health.writable, health.errors),
                (Ok(()), failed),
                "repeated errors on one chunk count as one fault"
            );
        }
        for counter in 1..faults_max {
            assert_eq!(drive.health().writable, Ok(()));
            fails(counter).await;
        }
        disk.files.set_plan(plan);
        assert!(drive.health().writable.is_err());
        assert!(matches!(drive.put(record(name(99, 0), 1)).await, Err(ChunkError::ReadOnly(..))));
        assert_holds(&*drive, &record(name(1, 0), 5000)).await;
    });
}

#[test]
fn corruption_is_detected_and_spares_adjacent_chunks() {
    let disk = Simulated::new(4, FaultPlan::default());
    let neighbours = [record(name(1, 0), 9000), record(name(3, 0), 9000)];
    let (body, head) = (record(name(2, 0), 9000), record(name(2, 1), 9000));
    one_thread().block_on(async {
        let drive = disk.open(1);
        for record in [&neighbours[0], &body, &head, &neighbours[1]] {
            drive.put(record.clone()).await.unwrap();
        }
        // Corrupt the second block of one chunk and the hashes of another.
        let (path, at) = disk.find(&body.body.concat()[4096..4200]);
        disk.files.flip_bit(&path, at + 10, 3).unwrap();
        let (path, at) = disk.find(head.header.hashes());
        disk.files.flip_bit(&path, at, 0).unwrap();

        let slice = drive.get(name(2, 0), 0..4096).await.unwrap();
        assert_eq!(slice.verify(&name(2, 0)).unwrap(), bytes_of(&name(2, 0), 4096), "other blocks are intact");
        let slice = drive.get(name(2, 0), 4096..4097).await.unwrap();
        assert_eq!(slice.verify(&name(2, 0)).unwrap_err().block, 1, "the reader detects the corruption");
        for (corrupt, reason) in [(name(2, 0), "block 1"), (name(2, 1), "head")] {
            match drive.read_back(corrupt).await {
                Err(ChunkError::Damaged { chunk, drive: DRIVE, reason: found }) => {
                    assert_eq!(chunk, corrupt);
                    assert!(found.contains(reason), "{found}");
                }
                other => panic!("{other:?}"),
            }
        }
    });
    one_thread().block_on(async {
        let drive = disk.open(2);
        for record in &neighbours {
            assert_holds(&*drive, record).await;
        }
        assert!(matches!(drive.get(name(2, 1), 0..1).await, Err(ChunkError::NotFound(..))));
        assert_eq!(drive.report().damaged, [name(2, 1)], "the chunk is identified despite its corrupt header");
        // Deleting a damaged or missing chunk succeeds.
        assert!(drive.delete(name(2, 0)).await.unwrap());
        assert!(!drive.delete(name(2, 1)).await.unwrap());
    });
}

#[test]
fn persistent_read_error_is_damage_but_transient_one_is_not() {
    let disk = Simulated::new(11, FaultPlan::default());
    one_thread().block_on(async {
        let drive = disk.open(1);
        let (bad, neighbour) = (record(name(1, 0), 9000), record(name(2, 0), 9000));
        drive.put(bad.clone()).await.unwrap();
        drive.put(neighbour.clone()).await.unwrap();
        disk.files.fail_next(FileOperation::Read, ".segment");
        assert_eq!(drive.read_back(name(1, 0)).await.unwrap(), bad.header, "a transient error is retried");
        let (path, at) = disk.find(&bad.body.concat()[4096..4200]);
        disk.files.set_unreadable(&path, at..at + 512).unwrap();
        assert!(matches!(drive.get(name(1, 0), 0..9000).await, Err(ChunkError::Damaged { .. })));
        let verdict = drive.read_back(name(1, 0)).await;
        assert!(
            matches!(&verdict, Err(ChunkError::Damaged { reason, .. }) if reason.contains("cannot be read")),
            "{verdict:?}"
        );
        drive.read_back(name(2, 0)).await.unwrap();
        assert_holds(&*drive, &neighbour).await;
    });
}

/// In production, the scrubber finds such damage, because it calls `read_back` for every listed chunk.
#[test]
fn damage_in_unopened_segments_is_found_by_read_back_and_by_the_next_start() {
    let disk = Simulated::new(12, FaultPlan::default());
    let chunk = |counter: u64| record(name(counter, 0), if counter.is_multiple_of(2) { 100_000 } else { 100 });
    one_thread().block_on(async {
        let drive = disk.open(1);
        for counter in 0..10 {
            drive.put(chunk(counter)).await.unwrap();
        }
        drive.close().await.unwrap();
    });
    // Corrupt the header of chunk 1, and truncate the segment that holds chunks 2 and 3.
    let (path, at) = disk.find(chunk(1).header.hashes());
    disk.files.flip_bit(&path, at, 0).unwrap();
    disk.files.open(&disk.segments()[1]).unwrap().truncate(4096).unwrap();
    one_thread().block_on(async {
        let drive = disk.open(2);
        assert_eq!((drive.report().recovery.segments_indexed, listed(&*drive).await.len()), (4, 10));
        for counter in 0..10 {
            let verdict = drive.read_back(name(counter, 0)).await;
            assert_eq!(matches!(verdict, Err(ChunkError::Damaged { .. })), (1..4).contains(&counter), "{verdict:?}");
        }
        drive.close().await.unwrap();
    });
    one_thread().block_on(async {
        let drive = disk.open(3);
        assert_eq!((&drive.report().damaged[..], listed(&*drive).await.len()), (&[name(1, 0)][..], 7));
        assert_consistent(&drive).await;
    });
}

#[test]
fn chunk_with_corrupt_head_can_be_deleted() {
    one_thread().block_on(async {
        let disk = Simulated::new(5, FaultPlan::default());
        let drive = disk.open(1);
        let corrupt = record(name(1, 0), 9000);
        drive.put(corrupt.clone()).await.unwrap();
        let (path, at) = disk.find(corrupt.header.hashes());
        disk.files.flip_bit(&path, at, 0).unwrap();
        assert!(drive.delete(name(1, 0)).await.unwrap());
        assert!(matches!(drive.get(name(1, 0), 0..1).await, Err(ChunkError::NotFound(..))));
        assert_eq!((drive.health().chunks, drive.health().live_bytes), (0, 0));
        assert_eq!(drive.health().writable, Ok(()));
    });
}

#[test]
fn failed_punch_keeps_chunk() {
    one_thread().block_on(async {
        let disk = Simulated::new(6, FaultPlan::default());
        let drive = disk.open(1);
        drive.put(record(name(1, 0), 9000)).await.unwrap();
        disk.files.fail_next(FileOperation::Read, ".segment");
        let result = drive.delete(name(1, 0)).await;
        assert!(matches!(result, Err(ChunkError::Unavailable(..))), "{result:?}");
        assert_eq!(drive.health().writable, Ok(()), "one fault does not make the drive read-only");
        assert_holds(&*drive, &record(name(1, 0), 9000)).await;
        assert!(drive.delete(name(1, 0)).await.unwrap());
        assert_consistent(&drive).await;
    });
}

fn append_by_hand(disk: &Simulated, name: &ChunkName, head: Bytes, body: Bytes) {
    struct Ignore;
    impl cairn_journal::RecoveryHandler for Ignore {
        fn verify(&mut self, _: &cairn_journal::RecordHeader, _: &cairn_journal::BodyReader<'_>) -> bool {
            true
        }
        fn found(&mut self, _: &cairn_journal::RecordInfo) {}
        fn damaged(&mut self, _: &cairn_journal::Damage) {}
    }
    let options = Options {
        segment_bytes: 128 * 1024,
        ..Options::new(CHUNK_JOURNAL_OWNER, ManualClock::at(WallTime(5)), SeededEntropy::new(99))
    };
    let chunks = disk.path.join("chunks");
    let (mut journal, _) = Journal::open(disk.files.shared(), &chunks, options, &mut Ignore).unwrap();
    journal.append_group(vec![Append::new(record_name(name), head, vec![body])]).unwrap();
}

#[test]
fn duplicate_records_are_removed_on_open() {
    let disk = Simulated::new(7, FaultPlan::default());
    let chunk = record(name(1, 0), 9000);
    for _ in 0..3 {
        append_by_hand(&disk, &name(1, 0), chunk.header.encode(), Bytes::from(chunk.body.concat()));
    }
    one_thread().block_on(async {
        let drive = disk.open(1);
        assert_eq!(drive.report().duplicates, 2);
        assert_holds(&*drive, &chunk).await;
        assert_consistent(&drive).await;
        assert!(drive.delete(name(1, 0)).await.unwrap());
        drive.close().await.unwrap();
    });
    one_thread().block_on(async {
        let drive = disk.open(2);
        assert_eq!(drive.report().duplicates, 0);
        assert!(listed(&*drive).await.is_empty(), "no duplicate reappears");
    });
}

#[test]
fn different_chunk_with_existing_name_is_rejected() {
    one_thread().block_on(async {
        let disk = Simulated::new(8, FaultPlan::default());
        let drive = disk.open(1);
        drive.put(record(name(1, 0), 9000)).await.unwrap();
        let other = drive.put(record(name(1, 0), 9001)).await;
        assert!(matches!(other, Err(ChunkError::Damaged { .. })), "{other:?}");
        assert_holds(&*drive, &record(name(1, 0), 9000)).await;
    });
}

#[test]
fn chunks_of_newer_format_are_preserved_but_not_served() {
    let disk = Simulated::new(9, FaultPlan::default());
    let chunk = record(name(1, 0), 9000);
    let mut head = chunk.header.encode().to_vec();
    head[0] = CHUNK_HEADER_VERSION + 1;
    append_by_hand(&disk, &name(1, 0), Bytes::from(head.clone()), Bytes::from(chunk.body.concat()));
    for seed in 0..2 {
        one_thread().block_on(async {
            match open(disk.dir(), &simulated(), seed) {
                Err(OpenError::Newer { drive: DRIVE, found }) => assert_eq!(found, CHUNK_HEADER_VERSION + 1),
                Ok(drive) => {
                    // The segment has been sealed, so the chunk is indexed from the footer and fails only when it is
                    // read.
                    let result = drive.get(name(1, 0), 0..1).await;
                    assert!(matches!(result, Err(ChunkError::Unavailable(..))), "{result:?}");
                }
                Err(other) => panic!("{other}"),
            }
        });
    }
    disk.find(&head);
}

#[test]
fn record_with_mismatched_head_is_not_served() {
    let disk = Simulated::new(10, FaultPlan::default());
    let chunk = record(name(1, 0), 9000);
    // A record with a valid checksum, whose chunk header names a different chunk than the record does.
    append_by_hand(&disk, &name(2, 0), chunk.header.encode(), Bytes::from(chunk.body.concat()));
    one_thread().block_on(async {
        let drive = disk.open(1);
        let result = drive.get(name(2, 0), 0..1).await;
        assert!(matches!(result, Err(ChunkError::NotFound(..))), "{result:?}");
    });
}
