//! Runs the `ChunkStore` conformance suite on a local drive, over loopback, and over a faulty network.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::chunks::{ChunkService, HealthReads, RemoteDrive, refresh_health};
use cairn_cluster::client::pool::Pool;
use cairn_cluster::network::Network;
use cairn_cluster::network::tcp::TcpNetwork;
use cairn_cluster::server::{Listener, ListenerOptions};
use cairn_cluster::service::{Service, ServiceId, Services};
use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::clock::ManualClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{
    ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, ClusterId, DriveId, Drives, Entropy,
    NodeId, WallTime,
};
use cairn_journal::WriterMode;
use cairn_storage_node::{Drive, DriveClass, DriveDir, DriveIdentity, DriveOptions, Formation};
use cairn_test_support::chunk_conformance::{self, assert_holds, name, record};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use cairn_test_support::simulated_network::{Faults, SimulatedNetwork};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};

use crate::support::{SECRET, key, loopback, machine};

const DRIVE: DriveId = DriveId(0xD);
const OWNER: NodeId = NodeId(2);

fn options() -> DriveOptions {
    DriveOptions {
        writer_mode: WriterMode::Task,
        segment_bytes: Some(8 << 20),
        reserve_bytes: Some(0),
        ..DriveOptions::default()
    }
}

fn format(files: &FaultyFs) -> Arc<DriveDir> {
    let identity = DriveIdentity {
        cluster: ClusterId(1),
        node: OWNER,
        drive: DRIVE,
        state: Formation::Formed,
        created: WallTime(3),
        slot: None,
        class: DriveClass::Data,
    };
    Arc::new(DriveDir::format(files.shared(), Path::new("/drive"), identity).unwrap())
}

fn open(dir: Arc<DriveDir>, seed: u64) -> Arc<Drive> {
    Drive::open(dir, &options(), ManualClock::at(WallTime(5)), SeededEntropy::new(seed)).unwrap()
}

fn local(seed: u64) -> Arc<Drive> {
    open(format(&FaultyFs::new(seed, FaultPlan::default())), seed)
}

async fn connected(
    service: Arc<dyn Service>,
    theirs: &dyn Network,
    ours: Arc<dyn Network>,
    entropy: Arc<dyn Entropy>,
) -> (Arc<RemoteDrive>, Listener) {
    let services = Services::default().with(ServiceId::CHUNKS, service);
    let listening = ListenerOptions {
        node: OWNER,
        keys: key(&SECRET).into(),
        address: loopback(),
        services,
        memory_bytes: ListenerOptions::MEMORY_BYTES,
        links: Default::default(),
    };
    let listener = Listener::start(listening, theirs, entropy.clone()).await.unwrap();
    let pool = Pool::new(NodeId(1), key(&SECRET), ours, entropy);
    pool.set_address(OWNER, listener.address());
    (RemoteDrive::new(pool, OWNER, DRIVE), listener)
}

/// Polls a drive, and fails if it is not writable.
async fn refresh(remote: &Arc<RemoteDrive>) -> Result<DriveHealth, ChunkError> {
    refresh_health(std::slice::from_ref(remote)).await;
    remote.writable().map_err(|fault| ChunkError::Unavailable(remote.drive(), fault.message))?;
    Ok(remote.health())
}

/// A drive as seen from another node, together with the listener that serves it.
#[derive(Debug)]
struct RemoteFixture {
    remote: Arc<RemoteDrive>,
    /// Whether to retry failed calls, as higher layers do.
    retries: bool,
    /// The drives of the serving node.
    theirs: Arc<Drives>,
    _listener: Listener,
}

impl RemoteFixture {
    async fn new(
        drive: Arc<dyn ChunkStore>,
        theirs: &dyn Network,
        ours: Arc<dyn Network>,
        retries: bool,
        seed: u64,
    ) -> Self {
        let entropy = SeededEntropy::new(seed);
        let drives = Drives::new([drive]);
        let (remote, listener) =
            connected(ChunkService::new(drives.clone(), &*entropy, HealthReads::Inline), theirs, ours, entropy).await;
        let fixture = Self { remote, retries, theirs: drives, _listener: listener };
        fixture.retry(|| refresh(&fixture.remote).boxed()).await.unwrap();
        fixture
    }

    async fn over_tcp(drive: Arc<dyn ChunkStore>) -> Self {
        Self::new(drive, &TcpNetwork, TcpNetwork::shared(), false, 1).await
    }

    async fn over(network: &SimulatedNetwork, drive: Arc<dyn ChunkStore>, retries: bool, seed: u64) -> Self {
        let theirs = network.endpoint(machine(2));
        Self::new(drive, &*theirs, network.endpoint(machine(1)), retries, seed).await
    }

    async fn retry<'a, T>(
        &self,
        operation: impl Fn() -> BoxFuture<'a, Result<T, ChunkError>>,
    ) -> Result<T, ChunkError> {
        loop {
            match operation().await {
                Err(ChunkError::Unavailable(..) | ChunkError::Busy(_)) if self.retries => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                result => return result,
            }
        }
    }
}

impl ChunkStore for RemoteFixture {
    fn drive(&self) -> DriveId {
        self.remote.drive()
    }

    fn put(&self, chunk: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        async move { self.retry(|| self.remote.put(chunk.clone())).await }.boxed()
    }

    fn get(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        async move {
            loop {
                let slice = self.retry(|| self.remote.get(name, range.clone())).await?;
                // The reader detects corruption in transit and retries.
                if !self.retries || slice.clone().verify(&name).is_ok() {
                    return Ok(slice);
                }
            }
        }
        .boxed()
    }

    fn header(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        async move { self.retry(|| self.remote.header(name)).await }.boxed()
    }

    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        async move { self.retry(|| self.remote.read_back(name)).await }.boxed()
    }

    fn delete(&self, name: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        async move {
            // If an earlier attempt deleted the chunk, the retry reports that it did not exist. So check for the chunk first.
            let existed = !self.retries || self.header(name).await.is_ok();
            let deleted = self.retry(|| self.remote.delete(name)).await?;
            Ok(if self.retries { existed } else { deleted })
        }
        .boxed()
    }

    fn delete_with_neighbors(
        &self,
        name: ChunkName,
        candidates: Vec<ChunkName>,
    ) -> BoxFuture<'_, Result<Vec<ChunkName>, ChunkError>> {
        async move { self.retry(|| self.remote.delete_with_neighbors(name, candidates.clone())).await }.boxed()
    }

    fn list(&self, after: Option<ChunkName>, limit: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        async move { self.retry(|| self.remote.list(after, limit)).await }.boxed()
    }

    fn health(&self) -> DriveHealth {
        self.remote.health()
    }
}

#[tokio::test(start_paused = true)]
async fn remote_block_is_not_accepted_by_its_fingerprint() {
    // The drive stores what it is given, here a body that does not match its checksums.
    let (drive, mut chunk) = (local(1), record(name(4711, 0), 3001));
    let name = *chunk.header.name();
    chunk.body = vec![vec![0; 3001].into()];
    drive.put(chunk).await.unwrap();
    let fixture = RemoteFixture::over(&SimulatedNetwork::new(1), drive.clone(), false, 1).await;
    let (here, there) = (drive.get(name, 0..3001).await.unwrap(), fixture.remote.get(name, 0..3001).await.unwrap());
    here.forge_fingerprints();
    assert!(here.verify(&name).is_ok(), "the cache is deceived");
    assert!(there.verify(&name).is_err());
}

#[tokio::test]
async fn local_drive_conforms() {
    let counter = Cell::new(0);
    chunk_conformance::all(|| async {
        counter.set(counter.get() + 1);
        local(counter.get()) as Arc<dyn ChunkStore>
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_drive_conforms_over_loopback() {
    let counter = Cell::new(0);
    chunk_conformance::all(|| async {
        counter.set(counter.get() + 1);
        Arc::new(RemoteFixture::over_tcp(local(counter.get())).await) as Arc<dyn ChunkStore>
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn remote_drive_conforms_over_faulty_network() {
    let seed: u64 = std::env::var("CAIRN_SEED").map_or(11, |seed| seed.parse().unwrap());
    eprintln!("replay with CAIRN_SEED={seed}");
    let counter = Cell::new(seed);
    chunk_conformance::all(|| async {
        counter.set(counter.get() + 1);
        let network = SimulatedNetwork::new(counter.get());
        let delay = Duration::ZERO..=Duration::from_millis(2);
        network.set_faults(Faults { delay, reset_one_in: 4, reset_bytes_max: 2_000_000, flip_one_in: 300 });
        Arc::new(RemoteFixture::over(&network, local(counter.get()), true, counter.get()).await) as Arc<dyn ChunkStore>
    })
    .await;
}

#[tokio::test]
async fn batched_delete_removes_adjacent_garbage() {
    let (drive, entropy) = (local(1), SeededEntropy::new(1));
    // Eight chunks fill the first segment.
    for counter in 0..9 {
        drive.put(record(name(counter, 0), 1_000_000)).await.unwrap();
    }
    let service = ChunkService::new(Drives::new([drive as Arc<dyn ChunkStore>]), &*entropy, HealthReads::Threads);
    let (remote, _listener) = connected(service, &TcpNetwork, TcpNetwork::shared(), entropy).await;
    let candidates = [1, 3, 5].map(|counter| name(counter, 0));
    let others = remote.delete_with_neighbors(name(2, 0), candidates.to_vec()).await.unwrap();
    assert_eq!(others, candidates[..2]);
    let health = remote.health();
    assert_eq!((health.chunks, health.writable), (6, Ok(())));
}

/// Writes over a faulty network to a disk that loses power, and checks that every acknowledged chunk is intact.
async fn lose_power(seed: u64) -> (usize, usize) {
    let entropy = SeededEntropy::new(seed);
    let files = FaultyFs::new(seed, FaultPlan::default());
    let drive = open(format(&files), seed);
    let network = SimulatedNetwork::new(seed);
    let delay = Duration::ZERO..=Duration::from_millis(5);
    network.set_faults(Faults { delay, reset_one_in: 3, reset_bytes_max: 100_000, flip_one_in: 100 });
    let fixture = RemoteFixture::over(&network, drive.clone(), true, seed).await;
    files.power_off_after(entropy.next_u64() % 400);
    let records: Vec<_> =
        (0..120).map(|counter| record(name(counter, 0), (entropy.next_u64() % 40_000) as usize)).collect();
    // Do not retry, since the disk never comes back.
    let results = join_all(records.iter().map(|record| fixture.remote.put(record.clone()))).await;
    let acked: BTreeSet<_> =
        records.iter().zip(&results).filter(|(_, result)| result.is_ok()).map(|(r, _)| *r.header.name()).collect();
    drop((fixture, drive));
    // The connection tasks hold the drive until they see the connection close.
    tokio::time::sleep(Duration::from_secs(1)).await;
    files.crash();
    files.stop_faults();
    let reopened = open(Arc::new(DriveDir::open(files.shared(), Path::new("/drive")).unwrap()), seed + 1);
    for record in records.iter().filter(|record| acked.contains(record.header.name())) {
        assert_holds(&*reopened, record).await;
    }
    // An unacknowledged chunk is either intact or absent.
    for stat in reopened.list(None, usize::MAX).await.unwrap() {
        let record = records.iter().find(|record| *record.header.name() == stat.name).unwrap();
        assert_holds(&*reopened, record).await;
    }
    (acked.len(), records.len() - acked.len())
}

#[tokio::test(start_paused = true)]
async fn acknowledged_remote_puts_survive_power_failure() {
    let (first, seeds) = match std::env::var("CAIRN_SEED") {
        Ok(seed) => (seed.parse().unwrap(), 1),
        Err(_) => (1, 30),
    };
    let (mut acked, mut failed) = (0, 0);
    for seed in first..first + seeds {
        eprintln!("replay with CAIRN_SEED={seed}");
        let (a, f) = lose_power(seed).await;
        acked += a;
        failed += f;
    }
    assert!(seeds == 1 || acked > 100 && failed > 100, "expected both outcomes: {acked} acknowledged, {failed} failed");
}

/// The service must verify chunk data itself, because the message MAC does not cover it.
#[tokio::test(start_paused = true)]
async fn chunk_corrupted_in_transit_is_not_stored() {
    let network = SimulatedNetwork::new(3);
    let drive = local(3);
    let fixture = RemoteFixture::over(&network, drive.clone(), false, 3).await;
    network.set_faults(Faults { flip_one_in: 2, ..Faults::default() });
    let mut rejected = 0;
    for counter in 0..60 {
        let record = record(name(counter, 0), 30_000);
        match fixture.put(record.clone()).await {
            Ok(()) => assert_holds(&*drive, &record).await,
            Err(ChunkError::Unavailable(..)) => rejected += 1,
            Err(other) => panic!("{other}"),
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    assert!(rejected > 5, "{rejected} puts were corrupted");
    for stat in drive.list(None, usize::MAX).await.unwrap() {
        drive.read_back(stat.name).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn health_reflects_unreachable_node_and_missing_drive() {
    let network = SimulatedNetwork::new(4);
    let fixture = RemoteFixture::over(&network, local(4), false, 4).await;
    let chunk = record(name(1, 0), 5000);
    fixture.put(chunk.clone()).await.unwrap();
    assert_eq!(fixture.health().writable, Ok(()));
    network.partition(machine(1), machine(2));
    assert!(matches!(fixture.put(record(name(2, 0), 10)).await, Err(ChunkError::Unavailable(..))));
    let health = fixture.health();
    assert!(health.writable.is_err(), "an unreachable drive must not be writable");
    assert_eq!(health.chunks, 1, "the last statistics are retained");
    network.heal();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(refresh(&fixture.remote).await.unwrap().writable, Ok(()));
    assert_holds(&fixture, &chunk).await;
    // The node is alive but started without the drive.
    let drive = fixture.theirs.remove(DRIVE).unwrap();
    assert!(matches!(refresh(&fixture.remote).await, Err(ChunkError::Unavailable(DRIVE, _))));
    assert!(fixture.get(name(1, 0), 0..1).await.is_err());
    assert!(fixture.health().writable.is_err(), "a missing drive must not be writable");
    fixture.theirs.insert(drive);
    assert_eq!(refresh(&fixture.remote).await.unwrap().writable, Ok(()));
    // A drive that this node never had.
    let other = RemoteDrive::new(
        {
            let pool = Pool::new(NodeId(3), key(&SECRET), network.endpoint(machine(3)), SeededEntropy::new(9));
            pool.set_address(OWNER, fixture._listener.address());
            pool
        },
        OWNER,
        DriveId(0xE),
    );
    assert!(matches!(refresh(&other).await, Err(ChunkError::Unavailable(DriveId(0xE), _))));
}

#[tokio::test]
async fn uncached_reads_do_not_fill_the_cache() {
    let drive = local(1);
    let chunk = record(name(1, 0), 1 << 20);
    drive.put(chunk).await.unwrap();
    let entropy = SeededEntropy::new(1);
    let service = ChunkService::new(Drives::new([drive.clone() as _]), &*entropy, HealthReads::Inline);
    let (remote, _listener) = connected(service, &TcpNetwork, TcpNetwork::shared(), entropy).await;
    for _ in 0..3 {
        remote.get_uncached(name(1, 0), 0..1 << 20).await.unwrap().verify(&name(1, 0)).unwrap();
    }
    assert!(!drive.is_cached(name(1, 0), 0..1 << 20));
}
