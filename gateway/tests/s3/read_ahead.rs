//! The read-ahead of long reads, on throttled drives and in simulated time. Run with `--nocapture` for the figures.

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::chunks::{ChunkService, HealthReads, RemoteDrive};
use cairn_cluster::client::pool::Pool;
use cairn_cluster::handshake::ConnectionKey;
use cairn_cluster::server::{Listener, ListenerOptions};
use cairn_cluster::service::{ServiceId, Services};
use cairn_core::entropy::SeededEntropy;
use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_core::units::{KIB, MIB};
use cairn_core::{BucketName, ChunkStore, ClusterId, Drives, NodeId, ObjectKey};
use cairn_erasure::{CodingPool, StripeReader};
use cairn_gateway::GatewayConfig;
use cairn_metadata::query;
use cairn_objects::budget::MemoryBudget;
use cairn_objects::{ObjectBody, ObjectReader, ReadSource};
use cairn_test_support::memory_drives::{DriveFault, seeded_bytes};
use cairn_test_support::simulated_network::{Faults, SimulatedNetwork};
use futures::StreamExt;
use tokio::time::{Instant, sleep};

use crate::support::Server;

const BUDGET_BYTES: u64 = 256 * MIB;

/// The memory that every long read reserves: three read steps of 512 KiB.
const BASE_BYTES: u64 = 3 * 512 * KIB;

/// One object in 4+2 on six drives.
struct Fixture {
    server: Server,
    data: Bytes,
    budget: MemoryBudget,
}

impl Fixture {
    /// Uploads the object, throttles the drives and pauses time.
    async fn new(length: u64, mib_per_second: u64) -> Self {
        let server = Server::with_config(6, GatewayConfig::default()).await.with_bucket().await;
        let data = seeded_bytes(1, length as usize);
        server.http.put("/bucket/k", data.clone()).await.ok();
        server.drives.each.iter().for_each(|drive| drive.limit_reads(mib_per_second * MIB));
        tokio::time::pause();
        Self { server, data, budget: MemoryBudget::new(BUDGET_BYTES, Duration::from_secs(60)) }
    }

    fn reader(&self, drives: &Arc<Drives>) -> ObjectReader {
        let (client, pool) = (self.server.metadata.clone(), CodingPool::inline());
        let stripes = StripeReader::new(Arc::clone(drives), pool.clone(), self.server.faults.clone());
        ObjectReader { client, stripes, pool, budget: self.budget.clone(), packs: Default::default() }
    }

    fn local_reader(&self) -> ObjectReader {
        self.reader(&self.server.drives.drives)
    }

    /// A reader that has each drive on another node, with this delay in each direction.
    async fn remote_reader(&self, delay: Duration) -> (ObjectReader, Vec<Listener>) {
        let (network, entropy) = (SimulatedNetwork::new(1), SeededEntropy::new(1));
        network.set_faults(Faults { delay: delay..=delay, ..Faults::default() });
        let (key, machine) = (|| ConnectionKey::derive(&[7; 32], ClusterId(5)), |n| IpAddr::from([10, 0, 0, n]));
        let pool = Pool::new(NodeId(1), key(), network.endpoint(machine(1)), entropy.clone());
        let (mut remote, mut listeners) = (Vec::<Arc<dyn ChunkStore>>::new(), Vec::new());
        for (drive, number) in self.server.drives.each.iter().zip(2..) {
            let (node, theirs) = (NodeId(number.into()), Drives::new([drive.clone() as Arc<dyn ChunkStore>]));
            let service = ChunkService::new(theirs, &*entropy, HealthReads::Inline);
            let options = ListenerOptions {
                node,
                keys: key().into(),
                address: SocketAddr::new(machine(number), 7000),
                services: Services::default().with(ServiceId::CHUNKS, service),
                memory_bytes: ListenerOptions::MEMORY_BYTES,
                links: Default::default(),
            };
            let listener =
                Listener::start(options, &*network.endpoint(machine(number)), entropy.clone()).await.unwrap();
            pool.set_address(node, listener.address());
            remote.push(RemoteDrive::new(pool.clone(), node, drive.drive()));
            listeners.push(listener);
        }
        (self.reader(&Drives::new(remote)), listeners)
    }

    async fn open(&self, reader: &ObjectReader, range: Range<u64>) -> Download {
        let view = self.server.metadata.read_stale();
        let (bucket, _) = query::bucket_by_name(&view, &BucketName::new("bucket").unwrap()).unwrap().unwrap();
        let row = query::newest(&view, bucket, &ObjectKey::new("k").unwrap()).unwrap().unwrap();
        let source = ReadSource { view, content: row.object().unwrap().1.clone(), cipher: None };
        let expected = self.data.slice(range.start as usize..range.end as usize);
        Download { body: reader.read(source, range).await.unwrap(), expected }
    }

    /// Reads the whole object, and returns the MiB per second.
    async fn speed(&self, reader: &ObjectReader) -> f64 {
        let (started, length) = (Instant::now(), self.data.len() as u64);
        self.open(reader, 0..length).await.finish().await;
        (length / MIB) as f64 / started.elapsed().as_secs_f64()
    }

    /// The bytes that the drives have returned since the last call.
    fn bytes_read(&self) -> u64 {
        self.server.drives.each.iter().map(|drive| drive.take_reads().1).sum()
    }
}

struct Download {
    body: ObjectBody,
    expected: Bytes,
}

impl Download {
    /// Receives and checks at least this many bytes.
    async fn receive(&mut self, bytes: u64) {
        let left = self.expected.len() - bytes as usize;
        while self.expected.len() > left {
            let part = self.body.next().await.unwrap().unwrap();
            assert!(part == self.expected.split_to(part.len()), "wrong bytes, {} before the end", self.expected.len());
        }
    }

    async fn finish(mut self) {
        self.receive(self.expected.len() as u64).await;
        assert!(self.body.next().await.is_none());
    }
}

#[tokio::test]
async fn one_stream_uses_all_drives_despite_network_latency() {
    let fixture = Fixture::new(192 * MIB, 80).await;
    let local = fixture.speed(&fixture.local_reader()).await;
    let (reader, _listeners) = fixture.remote_reader(Duration::from_millis(2)).await;
    let remote = fixture.speed(&reader).await;
    println!("drives of 80 MiB/s: {local:.0} MiB/s locally, {remote:.0} MiB/s with 2 ms in each direction");
    assert!(local >= 3.0 * 80.0 && remote >= 0.7 * local);
}

/// One read-ahead step takes 62 ms here, so a queue of steps takes longer than the initial hedge delay.
#[tokio::test]
async fn queueing_behind_read_ahead_starts_no_hedge() {
    let fixture = Fixture::new(16 * MIB, 8).await;
    assert!(fixture.speed(&fixture.local_reader()).await > 2.0 * 8.0);
    let idle = fixture.server.drives.each.iter().filter(|drive| drive.take_reads().0 == 0);
    assert_eq!(idle.count(), 2, "no parity is read");
}

#[tokio::test]
async fn read_ahead_goes_around_hung_and_failed_drives() {
    let fixture = Fixture::new(32 * MIB, 80).await;
    fixture.server.set_drive_fault([2], DriveFault::HoldingReads);
    fixture.server.set_drive_fault([5], DriveFault::Unavailable);
    let reader = fixture.local_reader();
    assert!(fixture.speed(&reader).await > 10.0);
    fixture.open(&reader, 3 * MIB + 1..30 * MIB - 1).await.finish().await;
}

#[tokio::test]
async fn slow_and_stalled_clients_lose_their_read_ahead() {
    let fixture = Fixture::new(48 * MIB, 80).await;
    for is_stalled in [true, false] {
        let mut download = fixture.open(&fixture.local_reader(), 0..48 * MIB).await;
        download.receive(MIB).await;
        sleep(Duration::from_millis(200)).await;
        assert!(fixture.budget.reserved() > 8 * MIB, "the window has grown");
        if is_stalled {
            sleep(Duration::from_secs(2)).await;
        } else {
            for _ in 0..72 {
                download.receive(1).await;
                sleep(Duration::from_millis(100)).await;
            }
        }
        // For a stalled client, more memory stays reserved: its unsent data keeps the whole buffer of a drive read alive.
        let kept = if is_stalled { 4 * MIB } else { 512 * KIB };
        assert!(fixture.budget.reserved() <= BASE_BYTES + kept, "stalled: {is_stalled}");
        download.finish().await;
        assert_eq!(fixture.budget.reserved(), 0);
    }
}

#[tokio::test]
async fn many_stalled_clients_keep_at_most_a_quarter_of_the_budget_beyond_their_steps() {
    let fixture = Fixture::new(16 * MIB, 80).await;
    let (reader, mut stalled) = (fixture.local_reader(), Vec::new());
    for _ in 0..40 {
        stalled.push(fixture.open(&reader, 0..16 * MIB).await);
        sleep(Duration::from_secs(3)).await;
    }
    assert!(fixture.budget.reserved() <= 40 * BASE_BYTES + BUDGET_BYTES / 4);
}

#[tokio::test]
async fn remote_read_takes_one_call_for_each_chunk_and_one_for_the_first_step() {
    let fixture = Fixture::new(16 * MIB, 1000).await;
    let (reader, _listeners) = fixture.remote_reader(Duration::from_micros(100)).await;
    fixture.speed(&reader).await;
    assert_eq!(fixture.server.drives.each.iter().map(|drive| drive.take_reads().0).sum::<u64>(), 5);
}

#[tokio::test]
async fn read_ahead_takes_only_free_memory_and_stays_within_its_range() {
    let fixture = Fixture::new(16 * MIB, 80).await;
    let reader = fixture.local_reader();
    for range in [5..70 * KIB, 4 * MIB - 99_999..4 * MIB + 99_999, MIB + 1..11 * MIB] {
        fixture.open(&reader, range.clone()).await.finish().await;
        assert!(fixture.bytes_read() < range.end - range.start + 2 * u64::from(LARGE_BLOCK_BYTES), "{range:?}");
    }
    let _others = fixture.budget.reserve(BUDGET_BYTES / 2).await.unwrap();
    let mut download = fixture.open(&reader, 0..16 * MIB).await;
    download.receive(4 * MIB).await;
    assert_eq!(fixture.budget.reserved(), BUDGET_BYTES / 2 + BASE_BYTES);
    download.finish().await;
}
