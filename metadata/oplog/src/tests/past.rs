//! A start neither reads nor needs the entries that a checkpoint covers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_journal::FileSystem;
use cairn_test_support::faulty_fs::FileOperation;
use tokio::time::sleep;

use super::fixture::{Fixture, bytes_of, entries, vote};
use crate::{OpLog, OpLogError};

/// The entries after the checkpoint.
const TAIL: u64 = 3;

fn text(index: u64) -> String {
    format!("entry {index}.")
}

async fn append_range(log: &OpLog, indexes: std::ops::Range<u64>) {
    for index in indexes {
        log.append(vec![entries(index, &[&text(index)])]).unwrap().await.unwrap();
    }
}

/// A closed log of two epochs, with a checkpoint that covers `covered` entries. Every drive has every group.
async fn checkpointed(drives: u64, covered: u64) -> Fixture {
    let mut fixture = Fixture::new(21, drives);
    let (log, _) = fixture.open().await.unwrap();
    log.append(vec![vote("early")]).unwrap().await.unwrap();
    append_range(&log, 0..5).await;
    log.close().await.unwrap();
    fixture.options.initialized = true;
    let (log, _) = fixture.open().await.unwrap();
    append_range(&log, 5..covered).await;
    log.checkpoint(covered - 1, Bytes::from_static(b"the checkpoint")).await.unwrap();
    append_range(&log, covered..covered + TAIL).await;
    log.close().await.unwrap();
    fixture
}

async fn assert_reads(log: &OpLog, indexes: std::ops::Range<u64>) {
    let expected: Vec<String> = indexes.clone().map(text).collect();
    assert_eq!(log.read(indexes, usize::MAX).await.unwrap(), expected);
}

#[tokio::test(start_paused = true)]
async fn start_reads_no_group_of_the_past() {
    let covered = 1000;
    let fixture = checkpointed(1, covered).await;
    let reads = Arc::new(AtomicUsize::new(0));
    let counter = reads.clone();
    fixture.disk(1).before_each(move |operation, _| {
        counter.fetch_add(usize::from(operation == FileOperation::Read), Ordering::Relaxed);
    });
    let (log, recovered) = fixture.open().await.unwrap();
    // The footer of each segment is read, and the segments of this test have only about 15 groups.
    assert!(reads.load(Ordering::Relaxed) < covered as usize / 2, "{reads:?} reads");
    assert_eq!((recovered.first_index, recovered.last_index), (Some(0), Some(covered + TAIL - 1)));
    assert_eq!(recovered.vote.as_deref(), Some(&b"early"[..]));
    assert_reads(&log, 700..702).await;
    assert_reads(&log, 0..covered + TAIL).await;
}

#[tokio::test(start_paused = true)]
async fn any_bad_block_before_the_checkpoint_costs_only_a_part_of_the_past() {
    let covered = 24;
    let mut purges = 0;
    for (drives, is_io_error) in [(1, false), (1, true), (2, false)] {
        for damaged_block in 0.. {
            let fixture = checkpointed(drives, covered).await;
            let segments = bytes_of(fixture.disk(1));
            let blocks =
                segments.iter().flat_map(|(name, bytes)| bytes.chunks(4096).zip(0..).map(move |it| (name, it)));
            let used: Vec<_> = blocks.filter(|(_, (block, _))| block.iter().any(|byte| *byte != 0)).collect();
            let has_checkpoint = |block: &[u8]| block.windows(14).any(|window| window == b"the checkpoint");
            // The block before the checkpoint's record is the header of its group in the journal.
            if has_checkpoint(used[damaged_block + 1].1.0) {
                break;
            }
            let (name, (_, number)) = used[damaged_block];
            let (path, offset) = (Path::new("/drive/log").join(name), number * 4096);
            let case = format!("{drives} drives, I/O error: {is_io_error}, block {number} of {name}");
            fixture.crash();
            for (_, disk) in &fixture.disks {
                if is_io_error {
                    disk.set_unreadable(&path, offset..offset + 4096).unwrap();
                } else {
                    let file = disk.open(&path).unwrap();
                    file.write_all_vectored_at(&[vec![0x55; 4096].into()], offset).unwrap();
                    file.sync_data().unwrap();
                }
            }

            let (log, recovered) = fixture.open().await.unwrap_or_else(|error| panic!("{case}: {error}"));
            assert_eq!(recovered.vote.as_deref(), Some(&b"early"[..]), "{case}");
            assert_eq!(recovered.checkpoint.as_deref(), Some(&b"the checkpoint"[..]), "{case}");
            assert_reads(&log, covered..covered + TAIL).await;
            for index in 0..covered {
                match log.read(index..index + 1, usize::MAX).await {
                    Ok(read) => assert_eq!(read, [text(index)], "{case}"),
                    Err(error) => assert!(matches!(error, OpLogError::Unreadable { .. }), "{case}: {error}"),
                }
            }
            // The caller purges what cannot be read, and the log is then whole again.
            sleep(Duration::from_secs(20)).await;
            let mut first = 0;
            if let Some(index) = log.unreadable_up_to() {
                assert!(index < covered, "{case}");
                log.purge(index, Bytes::new()).await.unwrap();
                (first, purges) = (index + 1, purges + 1);
            }
            sleep(Duration::from_secs(120)).await;
            assert_eq!(log.stats().under_replicated, 0, "{case}");
            log.close().await.unwrap();
            assert_reads(&fixture.open().await.unwrap().0, first..covered + TAIL).await;
        }
    }
    assert!(purges > covered);
}

#[tokio::test(start_paused = true)]
async fn damage_after_the_checkpoint_is_still_refused() {
    let fixture = checkpointed(1, 24).await;
    for (name, bytes) in bytes_of(fixture.disk(1)) {
        if let Some(offset) = bytes.windows(9).position(|window| window == b"entry 24.") {
            let file = fixture.disk(1).open(&Path::new("/drive/log").join(name)).unwrap();
            file.write_all_vectored_at(&[vec![0x55; 4096].into()], offset as u64 / 4096 * 4096).unwrap();
            file.sync_data().unwrap();
        }
    }
    assert!(matches!(fixture.open().await, Err(OpLogError::Rejected { .. })));
}
