//! Benchmarks placement, the reconciliation scan and the cursor of the repair stream on a thousand drives and ten million synthetic stripes.
//!
//! A separate thread generates the rows a few pages ahead, and each drive responds with the hash of exactly those rows,
//! so only placement, scanning and planning are timed. `cargo measure -p cairn-repair --bench scale` prints the time
//! and peak memory of each phase; `-- --stripes 1000000` sets the number of stripes.

#![allow(clippy::unwrap_used, reason = "a benchmark may panic")]

use std::cell::Cell;
use std::hint::black_box;
use std::ops::{ControlFlow, Range};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use cairn_core::chunk_store::{ChunkStat, DriveHealth, RangeDigest, RangeDigester};
use cairn_core::{
    ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId, Drives, Geometry, LogIndex,
    NodeId, Ring, RingDrive, SessionId, StripeId, StripeShape, WallTime, WriteId,
};
use cairn_repair::RepairConfig;
use cairn_repair::scan::drive_timers::DriveStateTimers;
use cairn_repair::scan::{self, ScanInput, ScanResult};
use cairn_repair::status::jobs::RepairJobKind;
use cairn_repair::stream::queue::{Situation, WorkQueue};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState, NodeRow};
use cairn_state_machine::{MapRows, Row, RowError, RowSource, Table};
use futures::FutureExt as _;
use futures::future::BoxFuture;

const DRIVES: u64 = 1000;
const NODES: u64 = 100;
const ZONES: u64 = 10;
const GEOMETRY: Geometry = Geometry::standard_for(DRIVES as usize);

const PAGE: u64 = 1024;

/// The drives that are lost, drained and added in the second scan.
const LOST: u64 = 7;
const DRAINED: u64 = 8;
const NEW: u64 = DRIVES;

fn zone(node: u64) -> String {
    format!("zone-{}", node % ZONES)
}

fn ring(drives: impl Iterator<Item = u64>) -> Ring {
    Ring::new(drives.map(|number| {
        let node = number % NODES;
        RingDrive { drive: DriveId(number), node: NodeId(node), zone: zone(node), weight: 100 }
    }))
}

fn placed(ring: &Ring, counter: u64) -> Vec<DriveId> {
    let stripe = StripeId(WriteId { session: SessionId(1), counter });
    ring.place(stripe, GEOMETRY, &|_| true).unwrap()
}

/// An encoded stripe row and its chunk locations.
struct GeneratedStripe {
    id: StripeId,
    key: Bytes,
    value: Bytes,
    positions: Vec<PlacedChunk>,
}

impl GeneratedStripe {
    fn new(ring: &Ring, counter: u64) -> Self {
        let write = WriteId { session: SessionId(1), counter };
        let positions = placed(ring, counter).into_iter().map(|drive| PlacedChunk { drive, write }).collect();
        let shape = StripeShape { geometry: GEOMETRY, chunk_bytes: 1 << 20, block_bytes: 4096 };
        let row = StripeRow { shape, positions, profile: None };
        let id = StripeId(write);
        Self { id, key: StripeRow::key(&id), value: row.encode(), positions: row.positions }
    }
}

/// Generates stripes on another thread, a few pages ahead of the reader.
fn generate(stripes: u64) -> Receiver<Vec<GeneratedStripe>> {
    let (sender, receiver) = sync_channel(4);
    std::thread::spawn(move || {
        let ring = ring(0..DRIVES);
        for first in (0..stripes).step_by(PAGE as usize) {
            let page = first..stripes.min(first + PAGE);
            if sender.send(page.map(|counter| GeneratedStripe::new(&ring, counter)).collect()).is_err() {
                return;
            }
        }
    });
    receiver
}

/// For each drive, the digest of its chunks in the stripes read since its last digest request.
type Digests = Arc<Mutex<Vec<RangeDigester>>>;

/// A row source whose stripes can be read once, in order.
struct Synthetic {
    others: MapRows,
    pages: Mutex<Receiver<Vec<GeneratedStripe>>>,
    digests: Digests,
}

impl RowSource for &Synthetic {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        self.others.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        if from.first() != Some(&(Table::Stripe as u8)) {
            return self.others.scan(from, to, visit);
        }
        // The channel is closed after the last page.
        let page = self.pages.lock().unwrap().recv().unwrap_or_default();
        let mut digests = self.digests.lock().unwrap();
        for (number, stripe) in (1..).zip(&page) {
            for (position, placed) in (0u8..).zip(&stripe.positions) {
                let name = ChunkName { stripe: stripe.id, position, write: placed.write };
                digests[placed.drive.0 as usize].add(&name);
            }
            let enough = visit(&stripe.key, &stripe.value).is_break();
            assert_eq!(enough, number == PAGE, "PAGE must match the scan's page size");
        }
        Ok(())
    }
}

/// A drive that holds exactly the expected chunks.
#[derive(Debug)]
struct ConsistentDrive(DriveId, Digests);

impl ConsistentDrive {
    fn unsupported<T: Send + 'static>(&self) -> BoxFuture<'_, Result<T, ChunkError>> {
        async { Err(ChunkError::Unavailable(self.0, Arc::from("only digests are supported"))) }.boxed()
    }
}

impl ChunkStore for ConsistentDrive {
    fn drive(&self) -> DriveId {
        self.0
    }
    fn put(&self, _: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        self.unsupported()
    }
    fn get(&self, _: ChunkName, _: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        self.unsupported()
    }
    fn header(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.unsupported()
    }
    fn read_back(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.unsupported()
    }
    fn delete(&self, _: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        self.unsupported()
    }
    fn list(&self, _: Option<ChunkName>, _: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        self.unsupported()
    }
    fn digest(&self, _: Option<ChunkName>, _: Option<ChunkName>) -> BoxFuture<'_, Result<RangeDigest, ChunkError>> {
        let digests = std::mem::take(&mut self.1.lock().unwrap()[self.0.0 as usize]);
        std::future::ready(Ok(digests.finish())).boxed()
    }
    fn health(&self) -> DriveHealth {
        DriveHealth {
            writable: Ok(()),
            chunks: 0,
            live_bytes: 0,
            allocated_bytes: 0,
            available_bytes: 1 << 40,
            total_bytes: 1 << 41,
            errors: 0,
        }
    }
}

fn topology(drives: &[(u64, DriveState)]) -> MapRows {
    let mut rows = MapRows::default();
    let profile = ProfileRow::new("STANDARD", GEOMETRY);
    rows.0.insert(ProfileRow::key(&ProfileId::STANDARD), profile.encode());
    for node in 0..NODES {
        let row = NodeRow {
            zone: zone(node),
            joined: WallTime(0),
            voter: None,
            no_vote_since: None,
            address: None,
            name: None,
        };
        rows.0.insert(NodeRow::key(&NodeId(node)), row.encode());
    }
    for &(number, state) in drives {
        let (node, since, changed, label) = (NodeId(number % NODES), LogIndex(1), WallTime(0), String::new());
        let row = DriveRow { node, weight: 100, state, since, changed, label, class: None };
        rows.0.insert(DriveRow::key(&DriveId(number)), row.encode());
    }
    rows
}

/// Runs a scan. If `changed`, one drive is lost, one drained and one added, and rebalancing is on.
async fn run_scan(stripes: u64, changed: bool) -> ScanResult {
    let state = |number| match number {
        LOST if changed => DriveState::Lost,
        DRAINED if changed => DriveState::Draining,
        _ => DriveState::Active,
    };
    let known: Vec<(u64, DriveState)> =
        (0..DRIVES + u64::from(changed)).map(|number| (number, state(number))).collect();
    let digests: Digests = Arc::new(Mutex::new((0..=NEW).map(|_| RangeDigester::default()).collect()));
    let stores = known.iter().map(|(number, _)| ConsistentDrive(DriveId(*number), digests.clone()));
    let drives = Drives::new(stores.map(|store| Arc::new(store) as Arc<dyn ChunkStore>));
    let rows = Synthetic { others: topology(&known), pages: Mutex::new(generate(stripes)), digests: digests.clone() };
    let (damaged, timers, config) = (Default::default(), DriveStateTimers::default(), RepairConfig::default());
    let (now, rebalances) = (WallTime(1), changed);
    let scope = ScanInput { drives: &drives, damaged: &damaged, now, timers: &timers, rebalances, config: &config };
    scan::run(|| std::future::ready(Ok(&rows)), scope).await.unwrap()
}

/// Stripe rows that can be read in any order. They cycle through `placements`; rebuilt stripes use the last, intact one.
struct Repeating {
    placements: Vec<Bytes>,
    is_rebuilt: Vec<bool>,
    rows_read: Cell<u64>,
}

impl Repeating {
    fn row(&self, counter: u64) -> &Bytes {
        self.rows_read.set(self.rows_read.get() + 1);
        let (counter, last) = (counter as usize, self.placements.len() - 1);
        &self.placements[if self.is_rebuilt[counter] { last } else { counter % last }]
    }
}

impl RowSource for Repeating {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        Ok(Some(self.row(StripeRow::parse_key(key)?.0.counter).clone()))
    }

    fn scan(
        &self,
        from: &[u8],
        _: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        for counter in StripeRow::parse_key(from).map_or(0, |first| first.0.counter)..self.is_rebuilt.len() as u64 {
            if visit(&StripeRow::key(&StripeId(WriteId { session: SessionId(1), counter })), self.row(counter))
                .is_break()
            {
                break;
            }
        }
        Ok(())
    }
}

/// Simulates the repair queue while the `lost` drives are rebuilt. It completes one stripe for each page of rows that it reads,
/// and keeps completing queued stripes while the queue needs no further page.
fn run_stream(stripes: u64, lost: &[u64]) {
    let state = |number| if lost.contains(&number) { DriveState::Lost } else { DriveState::Active };
    let mut drives = topology(&(0..DRIVES).map(|number| (number, state(number))).collect::<Vec<_>>());
    let ledger = DriveLedgerRow { chunks: 1, ..DriveLedgerRow::default() };
    drives.0.extend(lost.iter().map(|&drive| (DriveLedgerRow::key(&DriveId(drive)), ledger.encode())));
    let (all, situation) = (ring(0..DRIVES), Situation::read(&drives, |_| true, [].into(), &[].into()).unwrap());
    let mut placements: Vec<Bytes> = (0..100_000).map(|counter| GeneratedStripe::new(&all, counter).value).collect();
    placements.push(GeneratedStripe::new(&ring((0..DRIVES).filter(|drive| !lost.contains(drive))), 0).value);
    let mut rows = Repeating { placements, is_rebuilt: vec![false; stripes as usize], rows_read: Cell::new(0) };
    let (mut queue, mut pages, mut first_page, mut rebuilt) = (WorkQueue::sweeping(&situation), 0, None, 0);
    while !queue.is_finished() {
        if queue.needs_page() {
            queue.read_page(&rows, &situation).unwrap();
            pages += 1;
        }
        let Some(stripe) = queue.first() else { continue };
        queue.remove_first();
        if situation.moves(stripe, &StripeRow::get(&rows, &stripe).unwrap().unwrap()).is_some() {
            (rows.is_rebuilt[stripe.0.counter as usize], rebuilt) = (true, rebuilt + 1);
            first_page.get_or_insert(pages);
        }
    }
    let (first_page, read) = (first_page.unwrap(), rows.rows_read.get() as f64 / stripes as f64);
    println!("{rebuilt} stripes handed out, the first after page {first_page}; {read:.2} rows read per stripe");
    assert!(first_page <= 2 && read <= (GEOMETRY.tolerance() + 1) as f64);
}

/// Peak resident memory since the last reset, in MiB.
fn memory_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) / 1024
}

/// Runs a phase of `count` items and prints its time and peak memory.
fn phase<T>(name: &str, count: u64, run: impl FnOnce() -> T) -> T {
    // If the kernel cannot reset the peak, it covers all phases so far.
    drop(std::fs::write("/proc/self/clear_refs", "5"));
    let started = Instant::now();
    let done = run();
    let elapsed = started.elapsed().as_secs_f64();
    println!("{name}: {elapsed:.1} s, {:.2} us each, peak {} MiB", elapsed * 1e6 / count as f64, memory_mib());
    done
}

/// The value of `--stripes`, or ten million.
fn stripes() -> u64 {
    let mut args = std::env::args();
    if args.any(|arg| arg == "--stripes") {
        return args.next().and_then(|number| number.parse().ok()).expect("--stripes takes a number");
    }
    10_000_000
}

fn main() {
    let stripes = stripes();
    println!("{stripes} stripes of {GEOMETRY} on {DRIVES} drives");
    let ring = phase("build the ring", DRIVES, || ring(0..DRIVES));
    phase("place stripes", stripes, || {
        for counter in 0..stripes {
            black_box(placed(&ring, counter));
        }
    });
    let node: Vec<u64> = (LOST..DRIVES).step_by(NODES as usize).collect();
    let nodes: Vec<u64> = (0..DRIVES).filter(|drive| drive % NODES < 4).collect();
    for (name, lost) in [("one drive", &[LOST][..]), ("one node", &node), ("four nodes", &nodes)] {
        phase(&format!("stream, {name} lost"), stripes, || run_stream(stripes, lost));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let healthy = phase("scan, all drives healthy", stripes, || runtime.block_on(run_scan(stripes, false)));
    assert_eq!((healthy.redundancy.stripes, healthy.redundancy.stripes_degraded), (stripes, 0));
    assert!(healthy.is_balanced() && healthy.rebuildable == 0);
    let name = "scan, one drive lost, one drained, one new";
    let changed = phase(name, stripes, || runtime.block_on(run_scan(stripes, true)));
    assert_eq!((changed.redundancy.stripes, changed.redundancy.stripes_lost), (stripes, 0));
    let chunks = |job| changed.backlog.of(job).chunks;
    let (rebuild, drain, rebalance) =
        (chunks(RepairJobKind::Rebuild), chunks(RepairJobKind::Drain), chunks(RepairJobKind::Rebalance));
    assert!(rebuild > 0 && drain > 0 && rebalance > 0, "{:?}", changed.backlog);
    println!("{rebuild} chunks are to be rebuilt, {drain} drained and {rebalance} rebalanced");
}
