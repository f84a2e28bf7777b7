//! Benchmarks of the inter-node protocol over loopback: chunk puts, chunk gets and small calls. Both ends run in this
//! process and the store does no I/O, so the cost measured is that of hyper, MACs and chunk verification.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_cluster::chunks::{ChunkService, RemoteDrive};
use cairn_cluster::client::pool::Pool;
use cairn_cluster::handshake::ConnectionKey;
use cairn_cluster::network::tcp::TcpNetwork;
use cairn_cluster::server::{Listener, ListenerOptions};
use cairn_cluster::service::{ServiceId, Services};
use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::entropy::SystemEntropy;
use cairn_core::{
    ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, ClusterId, DriveId, Drives, Geometry,
    NodeId, SessionId, StripeId, WallTime, WriteId,
};
use cairn_dev_deps::criterion::{Criterion, Throughput, criterion_group, criterion_main};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use tokio::runtime::Runtime;

/// The same allocator as the server, since messages allocate and free large buffers.
#[global_allocator]
static ALLOCATOR: cairn_dev_deps::Allocator = cairn_dev_deps::Allocator;

const DRIVE: DriveId = DriveId(1);
const OWNER: NodeId = NodeId(2);

/// Enough concurrent callers to keep the connection busy.
const CONCURRENCY: usize = 8;

/// A store that accepts every chunk and retains only the first.
#[derive(Debug, Default)]
struct MemoryStore {
    last: Mutex<Option<(Arc<ChunkHeader>, Bytes)>>,
}

impl MemoryStore {
    fn last(&self) -> (Arc<ChunkHeader>, Bytes) {
        self.last.lock().expect("no task panicked").clone().expect("a chunk was stored")
    }
}

impl ChunkStore for MemoryStore {
    fn drive(&self) -> DriveId {
        DRIVE
    }

    fn put(&self, chunk: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        let mut last = self.last.lock().expect("no task panicked");
        if last.is_none() {
            *last = Some((chunk.header, Bytes::from(chunk.body.concat())));
        }
        async { Ok(()) }.boxed()
    }

    fn get(&self, _: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        let (head, bytes) = self.last();
        let aligned = head.aligned(range.clone());
        let blocks = bytes.slice(aligned.start as usize..aligned.end as usize);
        async { Ok(ChunkSlice::new(head, range, blocks)) }.boxed()
    }

    fn header(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        async { Ok(self.last().0) }.boxed()
    }

    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.header(name)
    }

    fn delete(&self, _: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        async { Ok(true) }.boxed()
    }

    fn list(&self, _: Option<ChunkName>, _: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        async { Ok(Vec::new()) }.boxed()
    }

    fn health(&self) -> DriveHealth {
        DriveHealth {
            writable: Ok(()),
            chunks: 0,
            live_bytes: 0,
            allocated_bytes: 0,
            available_bytes: 0,
            total_bytes: 0,
            errors: 0,
        }
    }
}

async fn remote(store: Arc<dyn ChunkStore>) -> (Listener, Arc<RemoteDrive>) {
    let key = ConnectionKey::derive(&[7; 32], ClusterId(1));
    let services = Services::default().with(
        ServiceId::CHUNKS,
        ChunkService::new(Drives::new([store]), &SystemEntropy, cairn_cluster::HealthReads::Threads),
    );
    let address = "127.0.0.1:0".parse().expect("an address");
    let options = ListenerOptions {
        node: OWNER,
        keys: key.clone().into(),
        address,
        services,
        memory_bytes: ListenerOptions::MEMORY_BYTES,
        links: Default::default(),
    };
    let listener = Listener::start(options, &TcpNetwork, SystemEntropy::shared()).await.expect("loopback");
    let pool = Pool::new(NodeId(1), key, TcpNetwork::shared(), SystemEntropy::shared());
    pool.set_address(OWNER, listener.address());
    (listener, RemoteDrive::new(pool, OWNER, DRIVE))
}

fn record(length: usize) -> ChunkRecord {
    let write = WriteId { session: SessionId(1), counter: 1 };
    let name = ChunkName { stripe: StripeId(write), position: 0, write };
    let body = vec![Bytes::from(vec![0x5A; length])];
    let geometry = Geometry::new(4, 2).expect("4+2 is a geometry");
    ChunkRecord { header: Arc::new(ChunkHeader::compute(name, geometry, 65_536, WallTime(1), &body)), body }
}

/// CPU time used by this process. `/proc` reports it in ticks of 10 ms.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("/proc/self/stat is readable");
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok()).expect("a number of ticks");
    Duration::from_millis((ticks(11) + ticks(12)) * 10)
}

/// Prints throughput and CPU seconds per GB, which criterion does not measure.
fn report_cost<F: Future>(what: &str, runtime: &Runtime, bytes_each: usize, run: impl Fn() -> F) {
    let (started, used_before) = (Instant::now(), cpu_time());
    let mut bytes = 0;
    runtime.block_on(async {
        while started.elapsed() < Duration::from_secs(3) {
            run().await;
            bytes += bytes_each;
        }
    });
    let (elapsed, used, gb) = (started.elapsed(), cpu_time() - used_before, bytes as f64 / 1e9);
    println!("{what}: {:.2} GB/s, {:.2} cpu-s/GB", gb / elapsed.as_secs_f64(), used.as_secs_f64() / gb);
}

async fn put_concurrently(drive: &RemoteDrive, record: &ChunkRecord) {
    join_all((0..CONCURRENCY).map(|_| drive.put(record.clone())))
        .await
        .into_iter()
        .for_each(|put| put.expect("stored"));
}

async fn get_concurrently(drive: &RemoteDrive, record: &ChunkRecord) {
    let (name, length) = (*record.header.name(), record.header.length());
    let gets = join_all((0..CONCURRENCY).map(async |_| drive.get(name, 0..length).await.expect("there").verify(&name)));
    gets.await.into_iter().for_each(|read| assert_eq!(read.expect("sound").len(), length as usize));
}

fn chunks(c: &mut Criterion) {
    let runtime = Runtime::new().expect("a runtime");
    for (what, length) in [("64 KiB", 64 << 10), ("1 MiB", 1 << 20), ("4 MiB", 4 << 20)] {
        let (_listener, drive) = runtime.block_on(remote(Arc::new(MemoryStore::default())));
        let record = record(length);
        let mut group = c.benchmark_group("chunks");
        group.sample_size(20).throughput(Throughput::Bytes((length * CONCURRENCY) as u64));
        group.bench_function(format!("put {what} x {CONCURRENCY}"), |b| {
            b.to_async(&runtime).iter(|| put_concurrently(&drive, &record));
        });
        group.bench_function(format!("get {what} x {CONCURRENCY}, verified"), |b| {
            b.to_async(&runtime).iter(|| get_concurrently(&drive, &record));
        });
        group.finish();
        report_cost(&format!("put {what} x {CONCURRENCY}"), &runtime, CONCURRENCY * length, || {
            put_concurrently(&drive, &record)
        });
        report_cost(&format!("get {what} x {CONCURRENCY}"), &runtime, CONCURRENCY * length, || {
            get_concurrently(&drive, &record)
        });
    }
}

/// Baseline: the same bytes over a raw TCP socket.
fn raw_socket(_: &mut Criterion) {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    const LENGTH: usize = 1 << 20;
    let runtime = Runtime::new().expect("a runtime");
    let (mut sender, mut receiver) = runtime.block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("loopback");
        let address = listener.local_addr().expect("it is bound");
        let sender = tokio::net::TcpStream::connect(address).await.expect("loopback");
        (sender, listener.accept().await.expect("loopback").0)
    });
    let bytes = vec![0x5A; LENGTH];
    let (started, used_before, mut moved) = (Instant::now(), cpu_time(), 0usize);
    runtime.block_on(async {
        let reading = tokio::spawn(async move {
            let mut buffer = vec![0; 256 << 10];
            while receiver.read(&mut buffer).await.is_ok_and(|length| length > 0) {}
        });
        while started.elapsed() < Duration::from_secs(3) {
            sender.write_all(&bytes).await.expect("it is read");
            moved += LENGTH;
        }
        drop(sender);
        reading.await.expect("no task panicked");
    });
    let (elapsed, used, gb) = (started.elapsed(), cpu_time() - used_before, moved as f64 / 1e9);
    println!("a bare socket: {:.2} GB/s, {:.2} cpu-s/GB", gb / elapsed.as_secs_f64(), used.as_secs_f64() / gb);
}

fn calls(c: &mut Criterion) {
    let runtime = Runtime::new().expect("a runtime");
    let (_listener, drive) = runtime.block_on(remote(Arc::new(MemoryStore::default())));
    runtime.block_on(drive.put(record(4096))).expect("stored");
    let name = *record(4096).header.name();
    let mut group = c.benchmark_group("calls");
    group.bench_function("one small call", |b| b.to_async(&runtime).iter(|| drive.header(name)));
    group.throughput(Throughput::Elements(CONCURRENCY as u64));
    group.bench_function(format!("{CONCURRENCY} small calls"), |b| {
        b.to_async(&runtime).iter(|| join_all((0..CONCURRENCY).map(|_| drive.header(name))));
    });
    group.finish();
}

criterion_group!(benches, raw_socket, chunks, calls);
criterion_main!(benches);
