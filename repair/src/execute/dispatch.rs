//! Sends tasks in batches to the workers of their target nodes. Each node has its own queue and a few calls in flight, so a slow
//! node delays only its own tasks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::NodeId;
use cairn_core::lock::Mutex;
use cairn_core::task::restarting;
use futures::future::join_all;
use tokio::sync::oneshot;

use super::worker::{BATCH_TASKS_MAX, BatchReport, MoveTask, MoveWorker, STEP_TIMEOUT, TaskError};
use crate::daemon::RepairDeps;
use crate::scan::faults::FaultQueue;
use crate::status::StatusTracker;
use crate::throttle::peers::{RepairPeers, WorkerError};
use crate::throttle::{RateLimiter, Urgency};

/// The maximum number of concurrent calls to one node. Each call occupies one of the connections to that node.
const CALLS_MAX: usize = 4;

/// The tasks that one node runs at a time, if its memory allows.
pub(super) const NODE_TASKS_MAX: usize = CALLS_MAX * BATCH_TASKS_MAX;

/// Long enough for the steps of a task, plus its wait for memory on the worker.
pub const BATCH_TIMEOUT: Duration = STEP_TIMEOUT.saturating_mul(3);

type Reply = oneshot::Sender<Result<(), TaskError>>;

#[derive(Debug, Default)]
struct NodeQueue {
    waiting: VecDeque<(MoveTask, Reply, Urgency)>,
    calls: usize,
}

#[derive(Debug)]
pub(super) struct Dispatcher {
    local: Arc<MoveWorker>,
    peers: Option<Arc<dyn RepairPeers>>,
    faults: Arc<FaultQueue>,
    status: StatusTracker,
    limiter: Arc<RateLimiter>,
    queues: Mutex<BTreeMap<NodeId, NodeQueue>>,
}

/// The size of the next batch for one of a node's `calls` concurrent calls. A node normally runs `usual` tasks at a time, and
/// throttling divides that by `share_divisor`. Zero means that there are too many calls, and this one should end.
pub fn batch_tasks(usual: usize, share_divisor: u32, calls: usize) -> usize {
    match usual.div_ceil(share_divisor as usize) {
        _ if share_divisor == 1 => BATCH_TASKS_MAX,
        share if calls > share => 0,
        share => share.div_ceil(CALLS_MAX),
    }
}

impl Dispatcher {
    pub fn new(deps: &RepairDeps) -> Arc<Self> {
        let RepairDeps { worker: local, peers, faults, status, limiter, .. } = deps.clone();
        Arc::new(Self { local, peers, faults, status, limiter, queues: Mutex::default() })
    }

    /// The nodes with a long queue of waiting tasks. New moves avoid them if possible.
    pub fn overloaded(&self) -> Vec<NodeId> {
        let queues = self.queues.lock();
        queues.iter().filter(|(_, queue)| queue.waiting.len() >= 3 * NODE_TASKS_MAX).map(|(node, _)| *node).collect()
    }

    /// Queues a task. The caller must limit the number of queued tasks.
    pub fn submit(
        self: &Arc<Self>,
        node: NodeId,
        task: MoveTask,
        urgency: Urgency,
    ) -> impl Future<Output = Result<(), TaskError>> + use<> {
        let (reply, result) = oneshot::channel();
        let mut queues = self.queues.lock();
        let queue = queues.entry(node).or_default();
        queue.waiting.push_back((task, reply, urgency));
        if queue.calls < CALLS_MAX {
            queue.calls += 1;
            // A panic fails only the current batch. Restart the sender afterwards, or `queue.calls` would count a dead sender
            // forever.
            let dispatcher = self.clone();
            let start = move || dispatcher.clone().send_batches(node);
            tokio::spawn(restarting("chunk moves", std::future::pending::<()>(), start));
        }
        async { result.await.unwrap_or_else(|_| Err(TaskError::Write("the worker gave no result".to_owned()))) }
    }

    async fn send_batches(self: Arc<Self>, node: NodeId) {
        while let Some((tasks, mut replies)) = self.next_batch(node) {
            let results = tokio::select! {
                biased;
                // Abandon the batch if no caller waits for it: the daemon has stopped or lost the lease.
                _ = join_all(replies.iter_mut().map(Reply::closed)) => continue,
                results = tokio::time::timeout(BATCH_TIMEOUT, self.call(node, &tasks)) => results,
            };
            let results =
                results.unwrap_or_else(|_| Err(format!("node {node} did not respond within {BATCH_TIMEOUT:?}")));
            let results = results.unwrap_or_else(|reason| {
                // Fail the queued tasks too. Otherwise each of their batches would wait for the same failure.
                replies
                    .extend(self.queues.lock().entry(node).or_default().waiting.drain(..).map(|(_, reply, _)| reply));
                vec![Err(TaskError::Write(reason)); replies.len()]
            });
            for (reply, result) in replies.into_iter().zip(results) {
                // The receiver is gone if the move was abandoned.
                drop(reply.send(result));
            }
        }
    }

    fn next_batch(&self, node: NodeId) -> Option<(Vec<MoveTask>, Vec<Reply>)> {
        let mut queues = self.queues.lock();
        let queue = queues.entry(node).or_default();
        let count = queue.waiting.front().map_or(0, |(task, _, urgency)| {
            // Assume that the target node has as much memory as the local node.
            let usual = self.local.memory.tasks_of(task.memory_bytes()).min(NODE_TASKS_MAX);
            batch_tasks(usual, self.limiter.share_divisor(*urgency), queue.calls).min(queue.waiting.len())
        });
        queue.calls -= usize::from(count == 0);
        (count > 0).then(|| queue.waiting.drain(..count).map(|(task, reply, _)| (task, reply)).unzip())
    }

    async fn call(&self, node: NodeId, tasks: &[MoveTask]) -> Result<Vec<Result<(), TaskError>>, String> {
        let remote = match &self.peers {
            Some(peers) => peers.move_chunks(node, tasks).await,
            None => Err(WorkerError::RunLocally),
        };
        let mut results = match remote {
            Ok(report) => self.accept(report),
            Err(WorkerError::RunLocally) => return Ok(self.accept(self.local.run(tasks).await)),
            Err(WorkerError::Failed(reason)) => return Err(reason),
        };
        self.status.update(|progress| progress.chunks_by_peers += results.iter().flatten().count() as u64);
        // Retry undecodable tasks locally: the remote worker may be cut off from sources that this node can reach.
        let both = tasks.iter().zip(&mut results);
        let (again, slots): (Vec<MoveTask>, Vec<_>) = both
            .filter(|(_, result)| matches!(result, Err(TaskError::Undecodable(_))))
            .map(|(task, result)| (task.clone(), result))
            .unzip();
        if !again.is_empty() {
            tracing::warn!(%node, chunks = again.len(), "a node cannot read the sources of a repair; the leader tries");
        }
        for (slot, result) in slots.into_iter().zip(self.accept(self.local.run(&again).await)) {
            *slot = result;
        }
        Ok(results)
    }

    fn accept(&self, report: BatchReport) -> Vec<Result<(), TaskError>> {
        for position in report.faults {
            self.faults.add(position);
        }
        report.results
    }
}
