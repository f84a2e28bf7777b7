//! The RPCs with which the repair leader has a node rebuild or copy chunks onto its own drives (`docs/design/repair.md#from-a-failure-to-full-redundancy`), or rewrite a stripe (`docs/design/repair.md#rewriting-intact-data`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::message::AUTHENTICATED_BYTES_MAX;
use cairn_cluster::service::{Declined, Reply, Request, ServiceError};
use cairn_cluster::{Call, CallError, Class, Liveness, Members, Payload, Pool, RemoteDrive, Service, ServiceId};
use cairn_core::{DriveId, Drives, NodeId, StripeId, StripeShape, watch};
use cairn_erasure::{ChunkLocation, StripePlacement};
use cairn_repair::execute::dispatch::BATCH_TIMEOUT;
use cairn_repair::execute::worker::rewrite::{RewriteReport, RewriteTask};
use cairn_repair::execute::worker::{BATCH_TASKS_MAX, BatchReport, MoveTask, MoveWorker, TaskError};
use cairn_repair::throttle::peers::WorkerError;
use cairn_state_machine::rows::stripe::PlacedChunk;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::peers::rpc::{MOVE_CHUNKS, REWRITE};

/// The stripe, its shape, each source with its node, the position, the target, and the copy timeout in milliseconds.
type WireTask = (StripeId, StripeShape, Vec<(PlacedChunk, NodeId)>, u8, PlacedChunk, Option<u64>);

/// A code and a message for each task, and the faulty sources.
type WireReport = (Vec<(u8, String)>, Vec<(StripeId, u8)>);

fn encode_tasks(tasks: &[MoveTask]) -> Vec<u8> {
    let encode = |task: &MoveTask| -> WireTask {
        let sources = task.sources.positions.iter().map(|&ChunkLocation { drive, write }| PlacedChunk { drive, write });
        let sources = sources.zip(task.nodes.iter().copied()).collect();
        let millis = task.copy_timeout.map(|timeout| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        (task.sources.id, task.sources.shape, sources, task.position, task.to, millis)
    };
    minicbor::to_vec(tasks.iter().map(encode).collect::<Vec<_>>()).expect("encoding to memory cannot fail")
}

fn decode_tasks(bytes: &[u8]) -> Option<Vec<MoveTask>> {
    let decode = |(id, shape, sources, position, to, millis): WireTask| {
        let locate = |(PlacedChunk { drive, write }, node)| (ChunkLocation { drive, write }, node);
        let (positions, nodes) = sources.into_iter().map(locate).unzip();
        let (sources, copy_timeout) = (StripePlacement { id, shape, positions }, millis.map(Duration::from_millis));
        Some(MoveTask { sources, nodes, position, to, copy_timeout }).filter(MoveTask::is_valid)
    };
    let tasks = minicbor::decode::<Vec<WireTask>>(bytes).ok().filter(|tasks| tasks.len() <= BATCH_TASKS_MAX)?;
    tasks.into_iter().map(decode).collect()
}

fn encode_report(report: BatchReport) -> Vec<u8> {
    let encode = |result| match result {
        Ok(()) => (0, String::new()),
        Err(TaskError::Undecodable(reason)) => (1, reason),
        Err(TaskError::ReadBack) => (2, String::new()),
        Err(TaskError::Write(reason)) => (3, reason),
    };
    let report: WireReport = (report.results.into_iter().map(encode).collect(), report.faults);
    minicbor::to_vec(report).expect("encoding to memory cannot fail")
}

fn decode_report(bytes: &[u8]) -> Option<BatchReport> {
    let decode = |(code, reason)| match code {
        0 => Ok(()),
        1 => Err(TaskError::Undecodable(reason)),
        2 => Err(TaskError::ReadBack),
        _ => Err(TaskError::Write(reason)),
    };
    let (results, faults) = minicbor::decode::<WireReport>(bytes).ok()?;
    Some(BatchReport { results: results.into_iter().map(decode).collect(), faults })
}

pub(super) async fn call(
    pool: &Pool,
    members: watch::Receiver<Arc<Members>>,
    node: NodeId,
    tasks: &[MoveTask],
) -> Result<BatchReport, WorkerError> {
    let call = Call::new(ServiceId::CONTROL, MOVE_CHUNKS, encode_tasks(tasks));
    send(pool, members, node, call, |head| decode_report(head).filter(|report| report.results.len() == tasks.len()))
        .await
}

pub(super) async fn rewrite(
    pool: &Pool,
    members: watch::Receiver<Arc<Members>>,
    node: NodeId,
    task: &RewriteTask,
) -> Result<RewriteReport, WorkerError> {
    let body = minicbor::to_vec(task).expect("encoding to memory cannot fail");
    // Run a large task locally: sending its inline data costs nearly as much as sending the chunks.
    if body.len() > AUTHENTICATED_BYTES_MAX {
        return Err(WorkerError::RunLocally);
    }
    let call = Call::new(ServiceId::CONTROL, REWRITE, Bytes::new()).with_body(Payload::Authenticated(body.into()));
    send(pool, members, node, call, |head| minicbor::decode(head).ok()).await
}

/// Calls a node's worker, and gives up as soon as the node is suspected.
async fn send<T>(
    pool: &Pool,
    mut members: watch::Receiver<Arc<Members>>,
    node: NodeId,
    call: Call,
    decode: impl FnOnce(&[u8]) -> Option<T>,
) -> Result<T, WorkerError> {
    if node == pool.node() {
        return Err(WorkerError::RunLocally);
    }
    let down = async { members.wait_for(|members| members.liveness(node) != Liveness::Alive).await.map(drop) };
    let response = tokio::select! {
        biased;
        _ = down => return Err(WorkerError::Failed(format!("node {node} is unreachable"))),
        response = pool.call(node, Class::Bulk, call, BATCH_TIMEOUT) => response,
    };
    match response {
        Ok(response) => decode(&response.head)
            .ok_or_else(|| WorkerError::Failed(format!("node {node} returned a malformed report"))),
        // The worker's node runs an older release or is still starting, so run the task locally.
        Err(CallError::Declined(..)) => Err(WorkerError::RunLocally),
        Err(error) => Err(WorkerError::Failed(error.to_string())),
    }
}

#[derive(Debug)]
pub struct MoveService {
    pub worker: Arc<MoveWorker>,
    /// Set only on a storage-only node. It has no metadata, so it learns where other nodes' drives are from the tasks.
    pub sources: Option<SourceDrives>,
}

#[derive(Debug)]
pub struct SourceDrives {
    /// The drives that the worker can use, local and remote.
    pub drives: Arc<Drives>,
    pub local: Arc<Drives>,
    pub pool: Arc<Pool>,
    pub members: watch::Receiver<Arc<Members>>,
}

impl SourceDrives {
    /// Adds a task's remote drives to the worker's set. Those on nodes that are down are removed, so that reads fail at once.
    fn connect(&self, drives: impl IntoIterator<Item = (DriveId, NodeId)>) {
        let members = self.members.borrow().clone();
        for (drive, node) in drives {
            if self.local.get(drive).is_ok() {
                continue;
            }
            if node != self.pool.node() && members.liveness(node) == Liveness::Alive {
                self.drives.insert(RemoteDrive::new(self.pool.clone(), node, drive));
            } else {
                self.drives.remove(drive);
            }
        }
    }
}

impl MoveService {
    async fn rewrite(&self, body: Payload) -> Result<Reply, ServiceError> {
        let Payload::Authenticated(body) = body else { return Err(Declined::InvalidArguments.into()) };
        let task = minicbor::decode(&body).ok().filter(RewriteTask::is_valid).ok_or(Declined::InvalidArguments)?;
        drop(body);
        if let Some(sources) = &self.sources {
            sources.connect(task.nodes.clone());
        }
        Ok(Reply::head(minicbor::to_vec(self.worker.rewrite(&task).await).expect("encoding to memory cannot fail")))
    }
}

impl Service for MoveService {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        if request.method == REWRITE {
            return self.rewrite(request.body).boxed();
        }
        async move {
            let tasks = decode_tasks(&request.head).ok_or(Declined::InvalidArguments)?;
            if let Some(sources) = &self.sources {
                for task in &tasks {
                    sources.connect(task.sources.positions.iter().map(|it| it.drive).zip(task.nodes.iter().copied()));
                }
            }
            Ok(Reply::head(encode_report(self.worker.run(&tasks).await)))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{SessionId, WriteId};

    use super::*;

    #[test]
    fn batches_round_trip_and_impossible_ones_are_refused() {
        let write = WriteId { session: SessionId(1), counter: 2 };
        let shape = StripeShape::for_data(5000, "2+1".parse().unwrap(), 4096).unwrap();
        let positions = (1..=3).map(|drive| ChunkLocation { drive: DriveId(drive), write }).collect();
        let task = MoveTask {
            sources: StripePlacement { id: StripeId(write), shape, positions },
            nodes: (4..=6).map(NodeId).collect(),
            position: 2,
            to: PlacedChunk { drive: DriveId(7), write },
            copy_timeout: Some(Duration::from_secs(3)),
        };
        let transfer = |tasks: &[MoveTask]| decode_tasks(&encode_tasks(tasks));
        assert_eq!(transfer(std::slice::from_ref(&task)), Some(vec![task.clone()]));
        assert_eq!(transfer(&vec![task.clone(); BATCH_TASKS_MAX + 1]), None);
        let changes: [fn(&mut MoveTask); 4] = [
            |task| task.position = 3,
            |task| task.nodes.truncate(2),
            |task| task.sources.shape.chunk_bytes = 1 << 31,
            |task| task.sources.shape.block_bytes = 0,
        ];
        for change in changes {
            let mut impossible = task.clone();
            change(&mut impossible);
            assert_eq!(transfer(&[impossible]), None);
        }
        let errors = [TaskError::Undecodable("few".into()), TaskError::ReadBack, TaskError::Write("full".into())];
        let results = errors.into_iter().map(Err).chain([Ok(())]).collect();
        let report = BatchReport { results, faults: vec![(StripeId(write), 1)] };
        assert_eq!(decode_report(&encode_report(report.clone())), Some(report));
    }
}
