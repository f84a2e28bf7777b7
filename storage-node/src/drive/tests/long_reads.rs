//! Tests of which reads use the page cache, and of how many reads a chunk takes.

use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_test_support::faulty_fs::FileOperation;

use super::*;
use cairn_test_support::chunk_conformance::{bytes, name, record_with};

const MIB: u32 = 1 << 20;

/// The length of a chunk of a full 4+2 stripe.
const LENGTH: u32 = 4 * MIB + 64;

struct Fixture {
    disk: Simulated,
    drive: Arc<Drive>,
    content: Bytes,
    /// The reads that may wait for the device.
    reads: Arc<AtomicUsize>,
}

impl Fixture {
    /// A drive with one chunk, whose header is not cached.
    async fn new(plan: FaultPlan) -> Self {
        let disk = Simulated::new(1, plan);
        let options = DriveOptions { segment_bytes: Some(8 << 20), head_cache_bytes: 1 << 20, ..simulated() };
        let drive = open(disk.dir(), &options, 1).unwrap();
        drive.put(record_with(name(1, 0), LENGTH as usize, LARGE_BLOCK_BYTES)).await.unwrap();
        drive.inner.heads.remove(&name(1, 0));
        let reads = Arc::new(AtomicUsize::new(0));
        let counter = reads.clone();
        disk.files.before_each(move |operation, _| {
            counter.fetch_add(usize::from(operation == FileOperation::Read), Ordering::SeqCst);
        });
        Self { disk, drive, content: bytes(&name(1, 0), LENGTH as usize), reads }
    }

    /// Reads and checks a range, and returns how many reads of the device that took.
    async fn read(&self, range: Range<u32>) -> usize {
        let read = self.drive.get(name(1, 0), range.clone()).await.unwrap().verify(&name(1, 0)).unwrap();
        assert!(read == self.content[range.start as usize..range.end as usize]);
        self.reads.swap(0, Ordering::SeqCst)
    }

    fn set_cache_miss(&self, cache_miss: f64) {
        self.disk.files.set_plan(FaultPlan { cache_miss, ..self.disk.files.plan() });
    }
}

#[tokio::test]
async fn header_and_data_take_one_read_from_the_start_of_a_chunk_and_two_elsewhere() {
    for (range, reads) in [(0..LENGTH, 1), (0..MIB + 1, 1), (MIB + 1..3 * MIB, 2), (MIB..MIB + 1, 2)] {
        let fixture = Fixture::new(FaultPlan { cache_miss: 1.0, ..FaultPlan::default() }).await;
        assert_eq!(fixture.read(range.clone()).await, reads, "{range:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_long_read_is_cached_behind_its_reader_until_it_is_evicted() {
    let fixture = Fixture::new(FaultPlan::default()).await;
    for (reads, fills) in [(1, 0), (1, 1), (0, 0), (0, 0)] {
        assert_eq!(fixture.drive.is_cached(name(1, 0), 0..MIB / 2), reads == 0);
        assert_eq!(fixture.read(0..MIB / 2).await, reads);
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        assert_eq!(fixture.reads.swap(0, Ordering::SeqCst), fills);
    }
    fixture.set_cache_miss(1.0);
    fixture.read(0..MIB / 2).await;
    assert!(!fixture.drive.is_cached(name(1, 0), 0..MIB / 2));
}

#[tokio::test(start_paused = true)]
async fn hot_data_stays_buffered_where_the_page_cache_cannot_be_read_without_waiting() {
    let fixture = Fixture::new(FaultPlan { cache_miss: 1.0, ..FaultPlan::default() }).await;
    for number in 1..5 {
        fixture.read(0..MIB / 2).await;
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        assert_eq!(fixture.drive.is_cached(name(1, 0), 0..MIB / 2), number >= 2);
    }
}

#[tokio::test]
async fn long_read_needs_no_direct_io() {
    let fixture = Fixture::new(FaultPlan { device_reads: false, ..FaultPlan::default() }).await;
    fixture.read(0..LENGTH).await;
    assert_eq!(fixture.drive.health().errors, 0);
}
