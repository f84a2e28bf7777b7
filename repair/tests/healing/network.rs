//! Gives each node of the test cluster its own worker, a disk and a link, whose speeds are limited in simulated time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::{ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId, Drives, NodeId};
use cairn_erasure::CodingPool;
use cairn_repair::execute::worker::rewrite::{RewriteReport, RewriteTask};
use cairn_repair::execute::worker::{BatchReport, MoveTask};
use cairn_repair::scan::damage::DamageReport;
use cairn_repair::status::jobs::Amount;
use cairn_repair::throttle::peers::WorkerError;
use cairn_repair::{MoveWorker, RepairPeers};
use futures::future::BoxFuture;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::cluster::{NODE, TestCluster};

/// The simulated disk time for one chunk, which always counts as 2 MiB: a seek of 10 ms and a transfer at 150 MB/s. `LINK_TIME`
/// assumes 1 Gbit/s.
pub const DISK_TIME: Duration = Duration::from_millis(24);
const LINK_TIME: Duration = Duration::from_millis(17);

const PERMITS: usize = 1 << 20;

#[derive(Debug)]
pub struct Machine {
    disk: Mutex<()>,
    outbound: Mutex<()>,
    inbound: Mutex<()>,
    /// Chunks sent or received.
    pub carried: AtomicU64,
    /// Counts the reads that this node's worker has in flight.
    reads: Semaphore,
    pub reads_max: AtomicU64,
    pub dead: CancellationToken,
    /// If set, this node's worker starts each batch only after the repair leader has given up on it.
    pub is_late: AtomicBool,
    /// If set, this node's worker cannot reach the drives of other nodes.
    pub is_cut_off: AtomicBool,
}

#[derive(Debug)]
pub struct Network(pub BTreeMap<NodeId, (Arc<Machine>, Arc<MoveWorker>)>);

impl Network {
    pub fn new(cluster: &TestCluster, memory_bytes: u64) -> Arc<Self> {
        let machine = |_| Machine {
            disk: Mutex::default(),
            outbound: Mutex::default(),
            inbound: Mutex::default(),
            carried: AtomicU64::default(),
            reads: Semaphore::new(PERMITS),
            reads_max: AtomicU64::default(),
            dead: CancellationToken::new(),
            is_late: AtomicBool::default(),
            is_cut_off: AtomicBool::default(),
        };
        let machines: Vec<Arc<Machine>> = cluster.drives.each.iter().map(machine).map(Arc::new).collect();
        let node = |(number, user): (u64, &Arc<Machine>)| {
            let linked = cluster.drives.each.iter().zip(&machines).map(|(drive, host)| {
                Arc::new(LinkedDrive { drive: drive.clone(), host: host.clone(), user: user.clone() }) as _
            });
            let worker =
                MoveWorker::new(Drives::new(linked), CodingPool::inline(), cluster.clock.clone(), memory_bytes);
            (NodeId(number), (user.clone(), worker))
        };
        Arc::new(Self((1..).zip(&machines).map(node).collect()))
    }

    pub fn machine(&self, node: u64) -> &Machine {
        &self.0[&NodeId(node)].0
    }

    async fn call<T: Send + 'static>(
        &self,
        node: NodeId,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, WorkerError> {
        if node == NODE {
            return Err(WorkerError::RunLocally);
        }
        let machine = self.0[&node].0.clone();
        // Spawn the work, so that it continues if the repair leader gives up on it.
        let running = tokio::spawn(machine.dead.clone().run_until_cancelled_owned(async move {
            if machine.is_late.load(Relaxed) {
                sleep(2 * cairn_repair::execute::dispatch::BATCH_TIMEOUT).await;
            }
            work.await
        }));
        running.await.unwrap().ok_or_else(|| WorkerError::Failed("connection lost".to_owned()))
    }
}

impl RepairPeers for Network {
    fn poll(&self, _: bool) -> BoxFuture<'_, (bool, Amount)> {
        Box::pin(async { Default::default() })
    }

    fn report_damage<'a>(&'a self, _: NodeId, _: &'a [DamageReport]) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }

    fn move_chunks<'a>(
        &'a self,
        node: NodeId,
        tasks: &'a [MoveTask],
    ) -> BoxFuture<'a, Result<BatchReport, WorkerError>> {
        let worker = self.0[&node].1.clone();
        let tasks = tasks.to_vec();
        Box::pin(self.call(node, async move { worker.run(&tasks).await }))
    }

    fn rewrite<'a>(&'a self, node: NodeId, task: &'a RewriteTask) -> BoxFuture<'a, Result<RewriteReport, WorkerError>> {
        let worker = self.0[&node].1.clone();
        let task = task.clone();
        assert!(task.is_valid(), "{task:?}");
        Box::pin(self.call(node, async move { worker.rewrite(&task).await }))
    }

    fn is_reachable(&self, node: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(async move { !self.machine(node.0).dead.is_cancelled() })
    }
}

/// A drive on `host`, as the worker of `user` sees it.
#[derive(Debug)]
struct LinkedDrive {
    drive: Arc<dyn ChunkStore>,
    host: Arc<Machine>,
    user: Arc<Machine>,
}

async fn occupy(resource: &Mutex<()>, time: Duration) {
    let _turn = resource.lock().await;
    sleep(time).await;
}

async fn transfer(from: &Arc<Machine>, to: &Arc<Machine>) {
    if !Arc::ptr_eq(from, to) {
        for (machine, link) in [(from, &from.outbound), (to, &to.inbound)] {
            occupy(link, LINK_TIME).await;
            machine.carried.fetch_add(1, Relaxed);
        }
    }
}

impl ChunkStore for LinkedDrive {
    fn drive(&self) -> DriveId {
        self.drive.drive()
    }

    fn put(&self, chunk: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        Box::pin(async {
            transfer(&self.user, &self.host).await;
            occupy(&self.host.disk, DISK_TIME).await;
            self.drive.put(chunk).await
        })
    }

    fn get(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        Box::pin(async move {
            if self.user.is_cut_off.load(Relaxed) {
                return Err(ChunkError::Unavailable(self.drive(), Arc::from("no route")));
            }
            let _read = self.user.reads.try_acquire().unwrap();
            self.user.reads_max.fetch_max((PERMITS - self.user.reads.available_permits()) as u64, Relaxed);
            let slice = self.drive.get(name, range).await?;
            occupy(&self.host.disk, DISK_TIME).await;
            transfer(&self.host, &self.user).await;
            Ok(slice)
        })
    }

    fn header(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.drive.header(name)
    }

    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        Box::pin(async move {
            occupy(&self.host.disk, DISK_TIME).await;
            self.drive.read_back(name).await
        })
    }

    fn delete(&self, name: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        self.drive.delete(name)
    }

    fn list(&self, after: Option<ChunkName>, limit: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        self.drive.list(after, limit)
    }

    fn health(&self) -> DriveHealth {
        self.drive.health()
    }
}
