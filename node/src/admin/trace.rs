//! `GET trace`: collects the new request records of all nodes.
//!
//! The cursor holds a position in each node's trace buffer, so any node can serve the next poll. Only that node waits for new
//! records; the nodes that it asks filter their buffers and reply at once.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_admin_api::api::trace::{StatusFilter, TraceNode, TracePage, TraceRecord, TraceRequest};
use cairn_cluster::Liveness;
use cairn_core::share::FairSemaphore;
use cairn_core::{Clock, NodeId};
use cairn_gateway::RequestRecord;
use cairn_gateway::RunningRequests;
use cairn_metadata::Client;
use cairn_state_machine::rows::topology::NodeRow;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::AdminDeps;
use super::clients::SAMPLES_MAX;
use crate::api_error::{Result, invalid};
use crate::drives::names::registered_nodes;
use crate::peers::forward::{self, RpcError};
use crate::peers::rpc::TRACE;
use crate::peers::view::ClusterView;
use crate::request_log::to_api;
use crate::request_log::trace_buffer::{Position, TraceBuffer};

/// How long a poll waits for a record. A caller whose permission is revoked receives records for at most this much longer.
const WAIT: Duration = Duration::from_secs(2);

/// The pause between two reads of all nodes.
const READ_INTERVAL: Duration = Duration::from_millis(100);

const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The limit on the size of a page's records. Even if JSON escapes every byte, the page fits the RPC's and the client's limits.
const PAGE_BYTES_MAX: usize = 2 << 20;

const FILTER_BYTES_MAX: usize = 1024;

#[derive(Debug)]
pub struct Tracer {
    pub buffer: Arc<TraceBuffer>,
    /// Ends the polls that are waiting, so that they do not delay a shutdown.
    pub stopping: CancellationToken,
    client: Client,
    pub(super) cluster: Option<ClusterView>,
    pub(super) clock: Arc<dyn Clock>,
    /// Set once the gateway exists.
    pub running: OnceLock<Arc<RunningRequests>>,
    pub(super) operator_samples: FairSemaphore,
    pub(super) other_samples: FairSemaphore,
}

/// A read of one node's buffer.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodeRequest {
    position: Option<Position>,
    filters: TraceRequest,
    bytes_max: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodePage {
    next: Position,
    /// Each with the time at which its request ended, in microseconds.
    records: Vec<(u64, TraceRecord)>,
    dropped: u64,
    interrupted: bool,
}

fn status_filter(filters: &TraceRequest) -> Result<Option<StatusFilter>> {
    filters.status.as_deref().map(str::parse::<StatusFilter>).transpose().map_err(invalid)
}

fn is_match(record: &RequestRecord, filters: &TraceRequest) -> bool {
    let caller = record.caller.as_ref();
    let names = [caller.map(|it| &it.arn), caller.and_then(|it| it.user.as_ref()), record.access_key.as_ref()];
    filters.bucket.as_ref().is_none_or(|bucket| record.bucket.as_ref() == Some(bucket))
        && filters.user.as_ref().is_none_or(|user| names.iter().flatten().any(|name| name.eq_ignore_ascii_case(user)))
        && (!filters.errors || record.status >= 400 || record.aborted || record.reason.is_some())
        && record.duration >= Duration::from_micros(filters.min_duration_micros)
}

fn parse_cursor(text: &str) -> Option<BTreeMap<NodeId, Position>> {
    let entry = |text: &str| {
        let mut numbers = text.splitn(3, '.').map(|number| u64::from_str_radix(number, 16).ok());
        Some((NodeId(numbers.next()??), Position { epoch: numbers.next()??, sequence: numbers.next()?? }))
    };
    text.split_terminator('-').map(entry).collect()
}

fn format_cursor(positions: &BTreeMap<NodeId, Position>) -> String {
    positions
        .iter()
        .map(|(node, at)| format!("{:x}.{:x}.{:x}", node.0, at.epoch, at.sequence))
        .collect::<Vec<_>>()
        .join("-")
}

impl Tracer {
    pub(super) fn new(deps: &AdminDeps) -> Self {
        let buffer = Arc::new(TraceBuffer::new(deps.status.clock.clone(), deps.entropy.clone()));
        let (client, cluster) = (deps.status.client.clone(), deps.status.cluster_view.clone());
        Self {
            buffer,
            stopping: CancellationToken::new(),
            client,
            cluster,
            clock: deps.status.clock.clone(),
            running: OnceLock::new(),
            operator_samples: FairSemaphore::new(SAMPLES_MAX),
            other_samples: FairSemaphore::new(SAMPLES_MAX).with_reserve(),
        }
    }

    pub(super) fn gateways(&self) -> Result<Vec<(NodeId, NodeRow)>> {
        let mut nodes = registered_nodes(&self.client.read_stale())?;
        if let Some(cluster) = &self.cluster {
            nodes.retain(|(node, _)| !cluster.members.borrow().is_storage_only(*node));
        }
        Ok(nodes)
    }

    pub(super) fn read_local(&self, request: &NodeRequest) -> Result<NodePage> {
        let status = status_filter(&request.filters)?;
        let unread = self.buffer.read(request.position);
        let mut page = NodePage {
            next: unread.from,
            records: Vec::new(),
            dropped: unread.dropped,
            interrupted: unread.interrupted,
        };
        let mut bytes = 0;
        for record in &unread.records {
            page.next.sequence += 1;
            if is_match(record, &request.filters) && status.as_ref().is_none_or(|status| status.matches(record.status))
            {
                page.records
                    .push((record.time.as_millis() * 1000 + record.duration.as_micros() as u64, to_api(record)));
                bytes += record.weight();
            }
            if bytes >= request.bytes_max {
                break;
            }
        }
        Ok(page)
    }

    async fn read(&self, node: NodeId, request: NodeRequest) -> Result<NodePage, RpcError> {
        let Some(cluster) = self.cluster.as_ref().filter(|cluster| cluster.local.node != node) else {
            return Ok(self.read_local(&request)?);
        };
        // Waiting for a node that is down would slow the trace of all others.
        if cluster.members.borrow().liveness(node) != Liveness::Alive {
            return Err(RpcError::Unreachable);
        }
        forward::call(&cluster.pool, node, TRACE, &request, NODE_TIMEOUT).await
    }

    /// Reads every node once, and advances `positions`.
    async fn read_all(&self, filters: &TraceRequest, positions: &mut BTreeMap<NodeId, Position>) -> Result<TracePage> {
        let nodes = self.gateways()?;
        positions.retain(|id, _| nodes.iter().any(|(node, _)| node == id));
        let bytes_max = PAGE_BYTES_MAX / nodes.len().max(1);
        let reads = nodes.iter().map(|(id, _)| {
            self.read(*id, NodeRequest { position: positions.get(id).copied(), filters: filters.clone(), bytes_max })
        });
        let results = join_all(reads.collect::<Vec<_>>()).await;
        let (mut page, mut records) = (TracePage::default(), Vec::new());
        for ((id, row), result) in nodes.into_iter().zip(results) {
            let mut node =
                TraceNode { id: id.to_string(), address: row.address, name: row.name, ..TraceNode::default() };
            match result {
                Ok(read) => {
                    positions.insert(id, read.next);
                    records.extend(read.records);
                    (node.dropped, node.interrupted) = (read.dropped, read.interrupted);
                }
                Err(error) => node.error = Some(error.to_string()),
            }
            page.nodes.push(node);
        }
        records.sort_by_key(|(ended, _)| *ended);
        page.records = records.into_iter().map(|(_, record)| record).collect();
        page.cursor = format_cursor(positions);
        Ok(page)
    }
}

pub(super) async fn get(tracer: Arc<Tracer>, mut request: TraceRequest) -> Result<TracePage> {
    status_filter(&request)?;
    if [&request.bucket, &request.user].into_iter().flatten().any(|filter| filter.len() > FILTER_BYTES_MAX) {
        return Err(invalid(format_args!("a filter is longer than {FILTER_BYTES_MAX} bytes")));
    }
    let cursor = request.cursor.take();
    let mut positions = parse_cursor(cursor.as_deref().unwrap_or_default()).ok_or_else(|| invalid("invalid cursor"))?;
    let deadline = Instant::now() + if cursor.is_some() { WAIT } else { Duration::ZERO };
    loop {
        let page = tracer.read_all(&request, &mut positions).await?;
        let has_news = !page.records.is_empty() || page.nodes.iter().any(|node| node.dropped > 0 || node.interrupted);
        if has_news || Instant::now() >= deadline {
            return Ok(page);
        }
        tokio::time::sleep(READ_INTERVAL).await;
        if tracer.stopping.is_cancelled() {
            return Ok(page);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_and_garbage_is_rejected() {
        let positions = BTreeMap::from([1, u64::MAX].map(|n| (NodeId(n), Position { epoch: n, sequence: 7 })));
        assert_eq!(parse_cursor(&format_cursor(&positions)), Some(positions));
        assert_eq!(parse_cursor(""), Some(BTreeMap::new()));
        for text in ["x", "1.2", "1.2.3.4", "1.2.3--"] {
            assert_eq!(parse_cursor(text), None, "{text}");
        }
    }
}
