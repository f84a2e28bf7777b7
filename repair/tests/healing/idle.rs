//! What an idle node stores and reads after a mass delete.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_core::{DriveId, ExtentId, Geometry, ObjectKey, StripeId, StripeShape};
use cairn_lsm::LsmSizes;
use cairn_metadata::query::{self, ListRequest};
use cairn_repair::execute::compact::Candidates;
use cairn_repair::gc::queues::GarbageQueues;
use cairn_repair::scan::drive_timers::DriveStateTimers;
use cairn_repair::scan::{self, ScanInput};
use cairn_repair::{RepairConfig, RepairDaemon, StatusTracker};
use cairn_state_machine::operation::{NewContent, NewExtent, NewPlace, VersionChoice};
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::rows::stripe::PlacedChunk;
use cairn_state_machine::{Conditions, Operation, Outcome, RowSource as _};
use cairn_test_support::faulty_fs::{FaultPlan, FileOperation};

use crate::cluster::{TestCluster, run_with};
use crate::moving::pack;

const STRIPES_PER_PROPOSAL: u64 = 100;
const OBJECT_BYTES: u32 = 1 << 20;
const READS_PER_PASS_MAX: u64 = 20;

/// The key of an object. Consecutive numbers give keys in random order, as in most real buckets.
fn key(number: u64) -> ObjectKey {
    ObjectKey::new(format!("gone/{:016x}", number.wrapping_mul(0x9E37_79B9_7F4A_7C15))).unwrap()
}

async fn propose(cluster: &TestCluster, operations: Vec<Operation>) {
    let outcomes = cluster.client.propose(operations).await.unwrap();
    assert!(outcomes.iter().all(|outcome| !matches!(outcome, Outcome::Rejected(_))), "{outcomes:?}");
}

/// Commits objects of one stripe each. Their chunks are not written, which garbage collection does not notice.
async fn put(cluster: &TestCluster, first: u64) {
    let shape = StripeShape::for_data(OBJECT_BYTES.into(), Geometry::standard_for(6), LARGE_BLOCK_BYTES).unwrap();
    let (ticket, mut operations) = (cluster.client.begin_write(), [Vec::new(), Vec::new(), Vec::new()]);
    for number in first..first + STRIPES_PER_PROPOSAL {
        let write = ticket.next_id();
        let (id, positions) = (StripeId(write), (1..=6).map(|n| PlacedChunk { drive: DriveId(n), write }).collect());
        let place = NewPlace::Stripe { stripe: id, offset: 0 };
        let extent = NewExtent { id: ExtentId { write, ordinal: 0 }, length: OBJECT_BYTES, place, frames: None };
        operations[0].push(Operation::CreateStripe { id, shape, positions });
        operations[1].push(Operation::PutObject {
            bucket: cluster.bucket,
            key: key(number),
            attributes: Attributes::new(OBJECT_BYTES.into(), Etag { md5: [0; 16], parts: None }),
            content: NewContent::Extents(vec![extent]),
            conditions: Conditions::default(),
            session: write.session,
        });
        operations[2].push(Operation::FinalizeStripe { id });
    }
    propose(cluster, operations.into_iter().flatten().collect()).await;
}

async fn delete(cluster: &TestCluster, first: u64) {
    let delete = |number| Operation::DeleteObject {
        bucket: cluster.bucket,
        key: key(number),
        version: VersionChoice::Newest,
        conditions: Conditions::default(),
        bypass: None,
    };
    propose(cluster, (first..first + STRIPES_PER_PROPOSAL).map(delete).collect()).await;
}

async fn reads_during<T>(cluster: &TestCluster, work: impl Future<Output = T>) -> u64 {
    let reads = Arc::new(AtomicU64::new(0));
    let counter = reads.clone();
    // Make every read miss the page cache, because the hook does not see cached reads.
    cluster.files.set_plan(FaultPlan { cache_miss: 1.0, ..FaultPlan::default() });
    cluster.files.before_each(move |operation, _| {
        counter.fetch_add(u64::from(operation == FileOperation::Read), Ordering::Relaxed);
    });
    work.await;
    cluster.files.stop_faults();
    reads.load(Ordering::Relaxed)
}

async fn listing_reads(cluster: &TestCluster, expected: usize) -> u64 {
    let request =
        ListRequest { bucket: cluster.bucket, prefix: "gone/", delimiter: None, start_after: None, limit: 1000 };
    let list =
        async { assert_eq!(query::list(&cluster.client.read_stale(), &request).unwrap().entries.len(), expected) };
    reads_during(cluster, list).await
}

/// All sizes are scaled down, so that the LSM tree has the shape that five million stripes would give it, and the simulated disks
/// fit into memory. There is no block cache.
#[test]
fn idle_node_frees_and_stops_reading_the_rows_of_deleted_stripes() {
    let divisor = if std::env::var_os("CAIRN_LONG").is_some() { 10 } else { 250 };
    let stripes = 5_000_000 / u64::from(divisor);
    run_with(LsmSizes { block_cache_bytes: 0, ..LsmSizes::divided_by(divisor) }, 1, async |cluster| {
        cluster.fill().await;
        let cluster = &*cluster;
        let batches = || (0..stripes).step_by(STRIPES_PER_PROPOSAL as usize);
        for first in batches() {
            put(cluster, first).await;
        }
        // Lets the session's write watermark pass the stripes.
        tokio::time::sleep(Duration::from_secs(60)).await;
        let (full_bytes, full_listing) = (cluster.node.status().rows.run_bytes, listing_reads(cluster, 1000).await);
        for first in batches() {
            delete(cluster, first).await;
        }
        let (deps, config) = (cluster.deps().await, RepairConfig::default());
        let status = deps.status.clone();
        let daemon = RepairDaemon::start(deps, config.clone());
        // Wait for two flushes, each after ten minutes: one makes the garbage due, and the other writes the tombstones of its
        // rows.
        tokio::time::sleep(Duration::from_secs(30 * 60)).await;
        assert_eq!(status.progress().chunks_collected, 6 * stripes);
        daemon.stop().await;

        let (view, drives) = (cluster.client.read_stale(), &cluster.drives.drives);
        let (damaged, timers) = (&Default::default(), &DriveStateTimers::default());
        let input =
            ScanInput { drives, damaged, now: cluster.clock.wall(), timers, rebalances: false, config: &config };
        let gc = async {
            let mut queues = GarbageQueues::default();
            queues.refresh(&view, view.index(), cluster.client.session()).unwrap();
            assert!(!queues.needs_scan());
        };
        let pack = async { pack(cluster, &StatusTracker::default()).await };
        let compact = async { Candidates::default().scan_page(&view).unwrap() };
        let reads = [
            ("garbage collection", reads_during(cluster, gc).await),
            (
                "reconciliation",
                reads_during(cluster, async { scan::run(|| cluster.client.read(), input).await.unwrap() }).await,
            ),
            ("packing", reads_during(cluster, pack).await),
            ("stripe compaction", reads_during(cluster, compact).await),
            ("listing", listing_reads(cluster, 0).await),
        ];
        let left_bytes = cluster.node.status().rows.run_bytes;
        println!(
            "{stripes} stripes: {full_bytes} bytes, then {left_bytes}; a full page {full_listing} reads; {reads:?}"
        );
        // Most of what remains is the outcomes of the session's latest requests.
        let mut live_bytes = 0;
        let count = &mut |key: &[u8], value: &Bytes| {
            live_bytes += (key.len() + value.len()) as u64;
            ControlFlow::Continue(())
        };
        view.scan(&[0], None, count).unwrap();
        assert!(left_bytes < live_bytes * 3 / 2 && left_bytes < full_bytes / 10, "{live_bytes} bytes are live");
        assert!(full_listing > READS_PER_PASS_MAX, "reads are counted");
        assert!(reads.iter().all(|(_, reads)| *reads <= READS_PER_PASS_MAX));
        cluster.read_all().await;
    });
}
