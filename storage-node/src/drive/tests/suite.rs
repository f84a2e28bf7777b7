//! Runs the conformance suite on each drive configuration.

use cairn_journal::files::real::RealFs;
use tempfile::TempDir;

use super::*;
use cairn_test_support::chunk_conformance;

fn run_on_disk(options: DriveOptions, workers: usize) {
    let base = TempDir::new().unwrap();
    let counter = std::cell::Cell::new(0);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).build().unwrap();
    runtime.block_on(chunk_conformance::all(|| async {
        counter.set(counter.get() + 1);
        let dir = format(RealFs::shared(), &base.path().join(counter.get().to_string()));
        let store: Arc<dyn ChunkStore> = open(dir, &options, counter.get()).unwrap();
        store
    }));
}

/// The conformance suite lets a store ignore the candidates.
#[tokio::test]
async fn adjacent_candidates_are_deleted_together() {
    let drive = Simulated::new(1, FaultPlan::default()).open(1);
    let names: Vec<_> = (0..4).map(|number| chunk_conformance::name(number, 0)).collect();
    for name in &names {
        drive.put(chunk_conformance::record(*name, 9000)).await.unwrap();
    }
    drive.inner.journal.start_segment().await.unwrap();
    assert_eq!(drive.delete_with_neighbors(names[0], vec![names[1], names[3]]).await.unwrap(), [names[1]]);
    assert_eq!(drive.chunks(), 2);
}

#[test]
fn conforms_on_disk_with_memory_index() {
    // Production options, except for the reserve, which the test machine may not have space for.
    run_on_disk(DriveOptions { reserve_bytes: Some(0), ..DriveOptions::default() }, 2);
}

#[test]
fn conforms_on_disk_with_sled_index() {
    let index = IndexKind::Sled { cache_bytes: 1 << 20 };
    run_on_disk(DriveOptions { segment_bytes: Some(8 << 20), ..options(WriterMode::Thread, index) }, 2);
}

#[test]
fn conforms_on_single_task() {
    for cache_miss in [0.0, 0.5, 1.0] {
        let counter = std::cell::Cell::new(0);
        one_thread().block_on(chunk_conformance::all(|| async {
            counter.set(counter.get() + 1);
            let plan = FaultPlan { cache_miss, ..FaultPlan::default() };
            let files = FaultyFs::new(counter.get(), plan);
            let options = DriveOptions { segment_bytes: Some(8 << 20), ..simulated() };
            let store: Arc<dyn ChunkStore> = open(format(files.shared(), Path::new("/drive")), &options, 1).unwrap();
            store
        }));
    }
}

/// Chunks are larger than the write queue, the header cache is disabled, and only one read runs at a time.
#[test]
fn conforms_with_minimal_resources() {
    let tight = DriveOptions { queue_bytes: 8192, head_cache_bytes: 0, reads_max: 1, ..DriveOptions::default() };
    run_on_disk(DriveOptions { reserve_bytes: Some(0), ..tight }, 2);
}
