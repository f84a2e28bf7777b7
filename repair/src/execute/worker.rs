//! The worker that rebuilds or copies chunks onto the drives of its own node, and [rewrites](rewrite) extents into new stripes. It has
//! no rows and no session: the repair leader names the sources, the targets and the write id, and commits the result.

pub mod rewrite;

use std::sync::Arc;
use std::time::Duration;

use cairn_core::chunk::{CHUNK_BYTES_MAX, ChunkRecord};
use cairn_core::stripe::CHUNK_ALIGNMENT;
use cairn_core::{ChunkName, Clock, Drives, NodeId, StripeShape};
use cairn_erasure::{ChunkSource, CodingPool, StripePlacement, StripeReader};
use cairn_state_machine::rows::stripe::PlacedChunk;
use futures::TryFutureExt as _;
use futures::future::join_all;
use tokio::time::timeout;

use crate::execute::failpoints::Failpoint;
use crate::scan::damage::Position;
use crate::scan::faults::FaultQueue;
use crate::throttle::memory::MoveBudget;

pub const BATCH_TASKS_MAX: usize = 8;

/// Timeout for decoding a chunk, and again for writing it and reading it back.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(45);

/// One chunk to produce.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveTask {
    pub sources: StripePlacement,
    /// The node of each source, for a worker that has no drive rows.
    pub nodes: Vec<NodeId>,
    pub position: u8,
    pub to: PlacedChunk,
    /// How long to try copying the position's own chunk before decoding it. `None` if that chunk is missing.
    pub copy_timeout: Option<Duration>,
}

impl MoveTask {
    pub(super) fn memory_bytes(&self) -> u64 {
        self.sources.shape.data_bytes() + u64::from(self.sources.shape.chunk_bytes)
    }

    /// Whether a task from another process describes a possible stripe.
    pub fn is_valid(&self) -> bool {
        let positions = self.sources.positions.len();
        is_possible(self.sources.shape, positions)
            && self.nodes.len() == positions
            && usize::from(self.position) < positions
    }
}

fn is_possible(shape: StripeShape, positions: usize) -> bool {
    shape.geometry.positions() == positions
        && (1..=CHUNK_BYTES_MAX).contains(&shape.chunk_bytes)
        && shape.chunk_bytes.is_multiple_of(CHUNK_ALIGNMENT)
        && shape.block_bytes.is_power_of_two()
        && shape.block_bytes >= 512
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskError {
    /// Too few sources were readable. Nothing was written.
    Undecodable(String),
    /// The write failed or has an unknown outcome.
    Write(String),
    /// The target acknowledged the write, but does not return the chunk.
    ReadBack,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BatchReport {
    /// One result per task. `Ok` means that the chunk is durable and was read back (invariants 4 and 10).
    pub results: Vec<Result<(), TaskError>>,
    /// Sources that were missing or corrupt.
    pub faults: Vec<Position>,
}

#[derive(Debug)]
pub struct MoveWorker {
    drives: Arc<Drives>,
    reader: StripeReader,
    pool: CodingPool,
    faults: Arc<FaultQueue>,
    clock: Arc<dyn Clock>,
    /// The node's budget for all repair work.
    pub(crate) memory: Arc<MoveBudget>,
}

impl MoveWorker {
    pub fn new(drives: Arc<Drives>, pool: CodingPool, clock: Arc<dyn Clock>, memory_bytes: u64) -> Arc<Self> {
        let (faults, memory) = (Arc::new(FaultQueue::default()), Arc::new(MoveBudget::new(memory_bytes)));
        let reader = StripeReader::new(drives.clone(), pool.clone(), faults.clone()).uncached();
        Arc::new(Self { drives, reader, pool, faults, clock, memory })
    }

    /// Runs the tasks concurrently, as far as memory allows. Dropping the future leaves at most orphans.
    pub async fn run(&self, tasks: &[MoveTask]) -> BatchReport {
        let results = join_all(tasks.iter().map(|task| self.run_task(task))).await;
        BatchReport { results, faults: self.faults.take().into_iter().collect() }
    }

    async fn run_task(&self, task: &MoveTask) -> Result<(), TaskError> {
        let _memory = self.memory.acquire(task.memory_bytes()).await;
        let record = self.read(task).await?;
        Failpoint::ChunkMade.hit();
        let timed_out = |_| Err(TaskError::Write(format!("no response within {STEP_TIMEOUT:?}")));
        timeout(STEP_TIMEOUT, self.write(task, record)).await.unwrap_or_else(timed_out)
    }

    async fn read(&self, task: &MoveTask) -> Result<ChunkRecord, TaskError> {
        let now = self.clock.wall();
        let read = |source| self.reader.rebuild_chunk(&task.sources, task.position, source, task.to.write, now);
        // `CopyOrDecode` falls back to decoding if the chunk's drive fails, but needs the timeout in case the drive hangs.
        if let Some(limit) = task.copy_timeout
            && let Ok(Ok(record)) = timeout(limit, read(ChunkSource::CopyOrDecode)).await
        {
            return Ok(record);
        }
        // If decoding fails, try the chunk itself too: a cache may still have a block or header that the device has lost.
        let decoding = read(ChunkSource::Decode).or_else(|_| read(ChunkSource::CopyOrDecode));
        match timeout(STEP_TIMEOUT, decoding).await {
            Ok(decoded) => decoded.map_err(|error| TaskError::Undecodable(error.to_string())),
            Err(_) => Err(TaskError::Undecodable(format!("its drives did not respond within {STEP_TIMEOUT:?}"))),
        }
    }

    async fn write(&self, task: &MoveTask, record: ChunkRecord) -> Result<(), TaskError> {
        let failed = |error: cairn_core::ChunkError| TaskError::Write(error.to_string());
        let (store, header) = (self.drives.get(task.to.drive).map_err(failed)?, record.header.clone());
        store.put(record).await.map_err(failed)?;
        Failpoint::ChunkWritten.hit();
        let name = ChunkName { stripe: task.sources.id, position: task.position, write: task.to.write };
        if !store.read_back(name).await.is_ok_and(|found| *found == *header) {
            return Err(TaskError::ReadBack);
        }
        Failpoint::ChunkReadBack.hit();
        Ok(())
    }
}
