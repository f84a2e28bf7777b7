//! Tests of polling the health of remote drives.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use cairn_cluster::network::tcp::TcpNetwork;
use cairn_cluster::service::{Reply, Request, ServiceError};
use cairn_cluster::{
    ChunkService, HealthReads, Listener, ListenerOptions, Pool, RemoteDrive, Service, ServiceId, Services,
    refresh_health,
};
use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::entropy::SeededEntropy;
use cairn_core::{ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId, Drives, NodeId};
use futures::future::BoxFuture;

use crate::support::{SECRET, key, loopback};

/// A drive whose health query can hang, as a system call can. Health polls use none of its other operations.
#[derive(Debug, Default)]
struct HangingDrive {
    id: u64,
    gate: RwLock<()>,
    reads: AtomicU64,
}

impl ChunkStore for HangingDrive {
    fn drive(&self) -> DriveId {
        DriveId(self.id)
    }

    fn put(&self, _: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        unreachable!()
    }

    fn get(&self, _: ChunkName, _: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        unreachable!()
    }

    fn header(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        unreachable!()
    }

    fn read_back(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        unreachable!()
    }

    fn delete(&self, _: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        unreachable!()
    }

    fn list(&self, _: Option<ChunkName>, _: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        unreachable!()
    }

    fn health(&self) -> DriveHealth {
        self.reads.fetch_add(1, Ordering::SeqCst);
        drop(self.gate.read());
        let (writable, chunks) = (Ok(()), self.id);
        DriveHealth {
            writable,
            chunks,
            live_bytes: 0,
            allocated_bytes: 0,
            available_bytes: 0,
            total_bytes: 0,
            errors: 0,
        }
    }
}

#[derive(Debug)]
struct Counting(Arc<ChunkService>, Arc<AtomicU64>);

impl Service for Counting {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        self.1.fetch_add(1, Ordering::SeqCst);
        self.0.handle(request)
    }
}

/// Two nodes with twelve drives each.
#[derive(Default)]
struct Fixture {
    local: Vec<Arc<HangingDrive>>,
    remote: Vec<Arc<RemoteDrive>>,
    calls: Arc<AtomicU64>,
    listeners: Vec<Listener>,
}

impl Fixture {
    async fn new() -> Self {
        let (mut fixture, entropy) = (Self::default(), SeededEntropy::new(1));
        let pool = Pool::new(NodeId(9), key(&SECRET), TcpNetwork::shared(), entropy.clone());
        for node in [NodeId(1), NodeId(2)] {
            let drives = Drives::new([]);
            for id in node.0 * 100..node.0 * 100 + 12 {
                let drive = Arc::new(HangingDrive { id, ..HangingDrive::default() });
                drives.insert(drive.clone());
                fixture.local.push(drive);
                fixture.remote.push(RemoteDrive::new(pool.clone(), node, DriveId(id)));
            }
            let service = Counting(ChunkService::new(drives, &*entropy, HealthReads::Threads), fixture.calls.clone());
            let services = Services::default().with(ServiceId::CHUNKS, Arc::new(service));
            let options = ListenerOptions {
                node,
                keys: key(&SECRET).into(),
                address: loopback(),
                services,
                memory_bytes: ListenerOptions::MEMORY_BYTES,
                links: Default::default(),
            };
            let listener = Listener::start(options, &TcpNetwork, entropy.clone()).await.unwrap();
            pool.set_address(node, listener.address());
            fixture.listeners.push(listener);
        }
        fixture
    }

    /// Polls until exactly the `expected` drives are not writable, and returns the number of polls. One poll is not enough,
    /// because on a busy machine a healthy drive can respond late.
    async fn poll_until_unwritable(&self, expected: &[u64]) -> u64 {
        for polls in 1..=20 {
            refresh_health(&self.remote).await;
            let unwritable = self.remote.iter().filter(|drive| drive.writable().is_err());
            if unwritable.map(|drive| drive.drive().0).eq(expected.iter().copied()) {
                return polls;
            }
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        panic!("the unwritable drives are not {expected:?}");
    }
}

#[tokio::test]
async fn health_takes_one_call_per_node() {
    let fixture = Fixture::new().await;
    let polls = fixture.poll_until_unwritable(&[]).await;
    assert_eq!(fixture.calls.load(Ordering::SeqCst), 2 * polls);
    assert!(fixture.remote.iter().all(|drive| drive.health().chunks == drive.drive().0));
}

#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "the lock is what hangs the drive")]
async fn hung_drive_does_not_hide_the_others_and_occupies_one_thread() {
    let fixture = Fixture::new().await;
    #[expect(clippy::readonly_write_lock, reason = "holding it blocks the readers")]
    let hung = fixture.local[3].gate.write().unwrap();
    for _ in 0..3 {
        fixture.poll_until_unwritable(&[103]).await;
    }
    assert_eq!(fixture.local[3].reads.load(Ordering::SeqCst), 1);
    drop(hung);
    fixture.poll_until_unwritable(&[]).await;
}
