//! Space that holes do not free, and holes that are reported falsely.

use std::time::Duration;

use cairn_jobs::{Jobs, Runner, catalog};
use cairn_test_support::faulty_fs::{FileOperation, SilentFault};

use super::*;
use crate::drive::rewrite::SegmentRewriter;
use cairn_test_support::chunk_conformance::{name, record};

const CHUNKS: u64 = 40;
const CHUNK_BYTES: usize = 12_000;

fn without_holes(seed: u64) -> Simulated {
    Simulated::new(seed, FaultPlan { punches: false, ..FaultPlan::default() })
}

/// Keeps every fourth chunk.
async fn fill_and_thin(drive: &Drive) {
    for number in 0..CHUNKS {
        drive.put(record(name(number, 0), CHUNK_BYTES)).await.unwrap();
    }
    for number in (0..CHUNKS).filter(|number| number % 4 != 0) {
        drive.delete(name(number, 0)).await.unwrap();
    }
    drive.sync().await.unwrap();
}

#[derive(Debug, Default)]
struct Reported(Mutex<Vec<ChunkName>>);

impl crate::scrub::DamageSink for Reported {
    fn damaged(&self, chunk: ChunkName, _: DriveId, _: &ChunkError) {
        self.0.lock().push(chunk);
    }
}

/// Returns the chunks that were reported as damaged.
async fn rewrite_for(drive: &Arc<Drive>, seconds: u64) -> Vec<ChunkName> {
    let reported = Arc::new(Reported::default());
    let sink = reported.clone();
    let runner = Runner::local(&Jobs::default());
    runner.spawn(catalog::GARBAGE_COLLECTION, drive, move |drive| SegmentRewriter::new(&drive, sink.clone()));
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    runner.stop().await;
    reported.0.lock().clone()
}

async fn assert_kept(drive: &Drive) {
    assert_consistent(drive).await;
    assert_eq!(drive.chunks(), CHUNKS / 4);
    for number in (0..CHUNKS).step_by(4) {
        drive.read_back(name(number, 0)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn full_drive_gets_its_space_back_after_a_restart() {
    let disk = without_holes(1);
    let drive = disk.open(1);
    fill_and_thin(&drive).await;
    drive.close().await.unwrap();
    let before = drive.health().allocated_bytes;
    drop(drive);
    let reserve_bytes = 512 << 10;
    disk.files.set_plan(FaultPlan { capacity_bytes: before + reserve_bytes, ..disk.files.plan() });
    let drive = open(disk.dir(), &DriveOptions { reserve_bytes: Some(reserve_bytes), ..simulated() }, 2).unwrap();
    rewrite_for(&drive, 600).await;
    assert!(drive.health().allocated_bytes < before / 2, "{:?}", drive.health());
    assert_kept(&drive).await;
}

#[tokio::test(start_paused = true)]
async fn headers_of_deleted_groups_are_freed_where_holes_work() {
    let disk = Simulated::new(1, FaultPlan::default());
    let drive = open(disk.dir(), &DriveOptions { segment_bytes: Some(8 << 20), ..simulated() }, 1).unwrap();
    for number in 0..2000 {
        drive.put(record(name(number, 0), CHUNK_BYTES)).await.unwrap();
        if number % 100 != 0 {
            drive.delete(name(number, 0)).await.unwrap();
        }
    }
    let overhead_bytes = || drive.inner.journal.usage().overhead_bytes;
    let before = overhead_bytes();
    rewrite_for(&drive, 600).await;
    assert!(overhead_bytes() < before / 3, "{} of {before} bytes are left", overhead_bytes());
    assert_consistent(&drive).await;
    for number in (0..2000).step_by(100) {
        drive.read_back(name(number, 0)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn power_failure_at_any_step_of_a_rewrite_keeps_every_chunk() {
    for steps in 0.. {
        let disk = without_holes(steps);
        let drive = disk.open(1);
        fill_and_thin(&drive).await;
        let before = disk.files.changes();
        disk.files.power_off_after(steps);
        rewrite_for(&drive, 60).await;
        let has_finished = disk.files.changes() - before < steps;
        drop(drive);
        disk.files.crash();
        assert_kept(&disk.open(2)).await;
        if has_finished {
            return assert!(steps > 20);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn copy_that_the_device_has_lost_does_not_replace_its_original() {
    let disk = without_holes(1);
    let drive = disk.open(1);
    fill_and_thin(&drive).await;
    drive.inner.journal.start_segment().await.unwrap();
    disk.files.corrupt_next(SilentFault::Lost, ".segment");
    rewrite_for(&drive, 600).await;
    assert_kept(&drive).await;
}

#[tokio::test(start_paused = true)]
async fn read_follows_a_chunk_from_its_cached_location() {
    let drive = without_holes(1).open(1);
    fill_and_thin(&drive).await;
    let chunk = name(36, 0);
    let stale = drive.inner.heads.get(&chunk).unwrap();
    drive.inner.journal.start_segment().await.unwrap();
    rewrite_for(&drive, 600).await;
    assert_ne!(drive.inner.lookup(&chunk).unwrap(), Some(stale.location));
    drive.inner.heads.insert(chunk, stale);
    drive.get(chunk, 0..100).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn rewriting_pauses_if_a_snapshot_keeps_the_space() {
    let disk = without_holes(1);
    let drive = disk.open(1);
    fill_and_thin(&drive).await;
    let segments = disk.segments();
    let files = disk.files.clone();
    let unchanged = Mutex::new(segments.clone());
    // Simulate a filesystem snapshot: the first write to each segment reduces the capacity, as its old blocks are kept.
    disk.files.before_each(move |operation, path| {
        if operation == FileOperation::Write && unchanged.lock().extract_if(.., |segment| segment == path).count() > 0 {
            files.set_plan(FaultPlan { capacity_bytes: files.plan().capacity_bytes - (128 << 10), ..files.plan() });
        }
    });
    rewrite_for(&drive, 120).await;
    assert_eq!(segments.iter().filter(|path| disk.files.open(path).is_err()).count(), 2);
}

#[tokio::test(start_paused = true)]
async fn damaged_chunk_is_reported_once_and_keeps_its_place() {
    let disk = without_holes(1);
    let drive = disk.open(1);
    fill_and_thin(&drive).await;
    let chunk = name(4, 0);
    let location = drive.inner.lookup(&chunk).unwrap();
    let (path, offset) = disk.find(&bytes_of(&chunk, CHUNK_BYTES));
    disk.files.flip_bit(&path, offset, 0).unwrap();
    assert_eq!(rewrite_for(&drive, 600).await, [chunk]);
    assert_eq!(drive.inner.lookup(&chunk).unwrap(), location);
}
