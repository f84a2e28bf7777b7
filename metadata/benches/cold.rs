//! Rows that are not in memory, on a simulated disk whose reads take a fixed time and never hit the page cache: the latency
//! of cached lookups beside uncached ones, and the time to apply one entry that deletes 1,000 objects. Each is measured as
//! the server runs it, and with all reads made one at a time on the runtime's own threads.
//!
//! ```text
//! cargo measure -p cairn-metadata --bench cold
//! ```

#[expect(dead_code, reason = "this benchmark does not use real files")]
mod node;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_core::{BucketId, DriveId, ExtentId, Geometry, ObjectKey, StripeId, StripeShape};
use cairn_journal::files::timeout::TimeoutFs;
use cairn_metadata::{BlockingMode, Client, MetadataNode, query};
use cairn_state_machine::operation::{Conditions, NewExtent, NewPlace, VersionChoice};
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::stripe::PlacedChunk;
use cairn_state_machine::{Operation, Outcome};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, FileOperation};
use tokio::runtime::Runtime;

const OBJECTS: u64 = 20_000;
const OBJECT_BYTES: u32 = 100_000;
const DELETED: u64 = 1000;
const READ_TIME: Duration = Duration::from_millis(3);
const BLOCK_CACHE_BYTES: usize = 512 << 10;

/// A memtable limit larger than all rows together, so that no flush starts.
const NO_FLUSH_BYTES: u64 = 64 << 20;

const WORKERS: usize = 2;
const COLD_READERS: u64 = 16;
const HOT_INTERVAL: Duration = Duration::from_micros(500);

/// Lookups with and without cold readers alternate, so that both see the same noise.
const ROUNDS: usize = 8;
const HOT_LOOKUPS_PER_ROUND: u64 = 250;

fn main() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build().expect("threads");
    let files = FaultyFs::new(1, FaultPlan::default());
    let bucket = runtime.block_on(load(&files));
    println!("{OBJECTS} objects, {READ_TIME:?} per read, {WORKERS} workers, {COLD_READERS} cold readers");
    let mut entry_times = Vec::new();
    for (mode, name, first_deleted) in [
        (BlockingMode::Threads, "as in the server", 1),
        (BlockingMode::Inline, "reads on the runtime, one at a time", 3),
    ] {
        println!("{name}");
        let (node, client) = runtime.block_on(start(&files, mode, NO_FLUSH_BYTES));
        // Warm up the indexes and filters, because a running server has them cached.
        (0..OBJECTS).step_by(4).for_each(|number| look_up(&client, bucket, number));
        files.set_plan(FaultPlan { cache_miss: 1.0, ..FaultPlan::default() });
        files.before_each(|operation, path| {
            if operation == FileOperation::Read && path.parent().is_some_and(|dir| dir.ends_with("runs")) {
                std::thread::sleep(READ_TIME);
            }
        });
        measure_lookups(&runtime, &client, bucket);
        entry_times.push(runtime.block_on(measure_entry(&node, &client, bucket, first_deleted)));
        files.stop_faults();
        runtime.block_on(stop(node, client));
    }
    println!(
        "concurrent prefetching applies the entry {:.1} times as fast",
        entry_times[1].div_duration_f64(entry_times[0])
    );
}

async fn start(files: &FaultyFs, mode: BlockingMode, memtable_bytes: u64) -> (MetadataNode, Client) {
    let timeout = Duration::from_secs(60);
    let (node, _) = node::start_on(files.shared(), Path::new("/cold"), 1, |config, rows| {
        (config.blocking, config.request_timeout, config.flush.memtable_bytes) = (mode, timeout, memtable_bytes);
        rows.sizes.block_cache_bytes = BLOCK_CACHE_BYTES;
        rows.files = TimeoutFs::shared(rows.files.clone(), timeout);
    })
    .await;
    let client = node.client(SessionKind::Gateway).await.expect("a session");
    (node, client)
}

async fn stop(node: MetadataNode, client: Client) {
    client.close().await;
    node.close().await.expect("close the node");
}

fn name(number: u64) -> String {
    // Scattered, so that neighbors in one table are far apart in the others.
    format!("objects/{:016x}", number.wrapping_mul(0x9E37_79B9_7F4A_7C15))
}

/// Puts each object in a stripe of its own, and flushes all rows into one level.
async fn load(files: &FaultyFs) -> BucketId {
    let (node, client) = start(files, BlockingMode::Threads, NO_FLUSH_BYTES).await;
    let bucket = node::bucket(&client, "bench").await;
    let shape = StripeShape::for_data(OBJECT_BYTES.into(), Geometry::standard_for(6), 64 << 10).expect("a shape");
    for first in (0..OBJECTS).step_by(100) {
        let (ticket, mut operations) = (client.begin_write(), Vec::new());
        for number in first..first + 100 {
            let write = ticket.next_id();
            let (id, place) = (StripeId(write), NewPlace::Stripe { stripe: StripeId(write), offset: 0 });
            let positions = (0..6).map(|drive| PlacedChunk { drive: DriveId(drive), write }).collect();
            let extent = NewExtent { id: ExtentId { write, ordinal: 0 }, length: OBJECT_BYTES, place, frames: None };
            let put = node::put(bucket, &name(number), extent, client.session());
            operations.extend([
                Operation::CreateStripe { id, shape, positions },
                put,
                Operation::FinalizeStripe { id },
            ]);
        }
        let outcomes = client.propose(operations).await.expect("a response");
        assert!(!outcomes.iter().any(|outcome| matches!(outcome, Outcome::Rejected(_))), "{outcomes:?}");
    }
    let loaded = client.applied_index();
    stop(node, client).await;
    let (node, client) = start(files, BlockingMode::Threads, 1 << 20).await;
    while node.status().run_index < loaded {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    stop(node, client).await;
    bucket
}

/// The metadata reads of a GET.
fn look_up(client: &Client, bucket: BucketId, number: u64) {
    let (view, key) = (client.read_stale(), ObjectKey::new(name(number)).expect("a key"));
    let row = query::newest(&view, bucket, &key).expect("readable rows").expect("the object");
    let (_, content) = row.object().expect("not a delete marker");
    query::locate(&view, content, 0..OBJECT_BYTES.into(), 8).expect("readable rows");
}

fn measure_lookups(runtime: &Runtime, client: &Client, bucket: BucketId) {
    let (mut alone, mut beside, mut elapsed) = (Vec::new(), Vec::new(), Duration::ZERO);
    let cold_lookups = Arc::new(AtomicU64::new(0));
    for _ in 0..ROUNDS {
        alone.extend(hot_lookups(runtime, client, bucket, || {}));
        let (stop, started) = (Arc::new(AtomicBool::new(false)), Instant::now());
        let read_cold = |_| {
            let (client, stop, count) = (client.clone(), stop.clone(), cold_lookups.clone());
            runtime.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    // Look up only even numbers, because `measure_entry` deletes the odd ones.
                    look_up(&client, bucket, count.fetch_add(1, Ordering::Relaxed) * 2 * 7919 % OBJECTS);
                    tokio::task::yield_now().await;
                }
            })
        };
        let readers: Vec<_> = (0..COLD_READERS).map(read_cold).collect();
        beside.extend(hot_lookups(runtime, client, bucket, || stop.store(true, Ordering::Relaxed)));
        readers.into_iter().for_each(|reader| runtime.block_on(reader).expect("a reader"));
        elapsed += started.elapsed();
    }
    let (alone, beside) = (report("hot lookups alone", alone), report("beside cold ones", beside));
    let rate = cold_lookups.load(Ordering::Relaxed) as f64 / elapsed.as_secs_f64();
    println!("  p99 ratio {:.1}; {rate:.0} cold lookups/s", beside.div_duration_f64(alone));
}

/// Starts lookups of one object at a fixed rate, and returns their latencies, which include the wait for a worker.
fn hot_lookups(runtime: &Runtime, client: &Client, bucket: BucketId, all_started: impl FnOnce()) -> Vec<Duration> {
    look_up(client, bucket, 0);
    let start = |_| {
        std::thread::sleep(HOT_INTERVAL);
        let (client, started) = (client.clone(), Instant::now());
        runtime.spawn(async move {
            look_up(&client, bucket, 0);
            started.elapsed()
        })
    };
    let lookups: Vec<_> = (0..HOT_LOOKUPS_PER_ROUND).map(start).collect();
    all_started();
    lookups.into_iter().map(|lookup| runtime.block_on(lookup).expect("a lookup")).collect()
}

/// Prints percentiles and returns the 99th.
fn report(what: &str, mut times: Vec<Duration>) -> Duration {
    times.sort();
    let [p50, p90, p99] = [50, 90, 99].map(|percent| times[times.len() * percent / 100]);
    println!("  {what:<18} p50 {p50:>9.1?}  p90 {p90:>9.1?}  p99 {p99:>9.1?}");
    p99
}

async fn measure_entry(node: &MetadataNode, client: &Client, bucket: BucketId, first: u64) -> Duration {
    let delete = |number| Operation::DeleteObject {
        bucket,
        key: ObjectKey::new(name(number)).expect("a key"),
        version: VersionChoice::Newest,
        conditions: Conditions::default(),
        bypass: None,
    };
    let deletes = (first..OBJECTS).step_by((OBJECTS / DELETED) as usize).map(delete).collect();
    let (reads_before, started) = (node.status().device_reads.started, Instant::now());
    let outcomes = client.propose(deletes).await.expect("a response");
    let (elapsed, reads) = (started.elapsed(), node.status().device_reads.started - reads_before);
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Deleted { version: Some(_), .. })));
    println!("  an entry of {DELETED} deletes: {elapsed:.2?}, {reads} reads");
    elapsed
}
