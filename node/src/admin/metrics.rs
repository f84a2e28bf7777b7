//! `GET metrics/history`: merges the metrics histories of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::metrics::{HistoryRequest, MetricsHistory, NodeMetrics, Point, Space};
use cairn_cluster::Liveness;
use cairn_core::NodeId;
use futures::future::join_all;

use crate::api_error::{Result, invalid, unavailable};
use crate::drives::names::registered_nodes;
use crate::metrics_history::{History, NodeHistory, RANGE_SECONDS_MAX, Range, Sample};
use crate::peers::forward::{self, RpcError};
use crate::peers::rpc::METRICS_HISTORY;
use crate::status::StatusService;

const DEFAULT_SECONDS: u64 = 900;

const NODE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn get(
    (history, service): (Arc<History>, Arc<StatusService>),
    request: HistoryRequest,
) -> Result<MetricsHistory> {
    let (seconds, now) = (request.seconds.unwrap_or(DEFAULT_SECONDS), history.now());
    if !(1..=RANGE_SECONDS_MAX).contains(&seconds) {
        return Err(invalid(format_args!("`seconds` must be between 1 and {RANGE_SECONDS_MAX}")));
    }
    let range = Range::covering(seconds, request.until_ms.map_or(now, |until_ms| until_ms / 1000), now);
    let registered = registered_nodes(&service.client.read_stale())?;
    let reads: Vec<_> = registered.iter().map(|(id, _)| read(&history, &service, *id, range)).collect();
    let results = join_all(reads).await;
    let (mut nodes, mut histories) = (Vec::new(), Vec::new());
    for ((id, row), result) in registered.into_iter().zip(results) {
        let mut node =
            NodeMetrics { id: id.to_string(), address: row.address, name: row.name, ..NodeMetrics::default() };
        match result {
            Ok(history) => {
                (node.latest, node.used_bytes) = (history.series.latest.traffic(), history.used_bytes);
                node.bottleneck = history.bottleneck;
                histories.push(history);
            }
            Err(error) => node.error = Some(error.to_string()),
        }
        nodes.push(node);
    }
    nodes.sort_by(|a, b| a.name().cmp(b.name()));
    Ok(MetricsHistory { nodes, ..merge(range, &histories) })
}

async fn read(history: &History, service: &StatusService, node: NodeId, range: Range) -> Result<NodeHistory, RpcError> {
    let Some(cluster) = service.cluster_view.as_ref().filter(|cluster| cluster.local.node != node) else {
        return Ok(read_local(history, range).await?);
    };
    if cluster.members.borrow().liveness(node) != Liveness::Alive {
        return Err(RpcError::Unreachable);
    }
    forward::call(&cluster.pool, node, METRICS_HISTORY, &range, NODE_TIMEOUT).await
}

pub(super) async fn read_local(history: &History, range: Range) -> Result<NodeHistory> {
    if !range.is_valid() {
        return Err(invalid("invalid range"));
    }
    let read = tokio::time::timeout(NODE_TIMEOUT, history.read(range)).await;
    read.map_err(|_| unavailable("its metrics history could not be read in time"))
}

fn merge(range: Range, histories: &[NodeHistory]) -> MetricsHistory {
    let (mut total, mut latest) = (Sample::default(), Sample::default());
    histories.iter().for_each(|history| latest.combine(&history.series.latest));
    let point = |time: u64| {
        let mut sample = Sample::default();
        histories.iter().filter_map(|history| history.series.points.get(&time)).for_each(|part| sample.combine(part));
        total.append(&sample);
        Point { time_ms: time * 1000, traffic: sample.traffic(), used_bytes: sample.used_bytes }
    };
    let points = (0..range.points).map(|number| range.start + number * range.step).map(point).collect();
    let (total, latest, space) = (total.traffic(), latest.traffic(), space(histories));
    MetricsHistory { step_seconds: range.step, points, total, latest, space, nodes: Vec::new() }
}

/// Sums the nodes' growth in bytes, not their growth rates. The nodes have been observed for different periods, so with rates,
/// data that moved to a new node would count as growth.
fn space(histories: &[NodeHistory]) -> Space {
    let (mut space, mut filesystems) = (Space::default(), BTreeMap::new());
    for history in histories {
        space.used_bytes = space.used_bytes.saturating_add(history.used_bytes);
        space.drives = space.drives.saturating_add(history.drives);
        filesystems.extend(&history.filesystems);
        if let Some((age, used_bytes)) = history.series.baseline {
            let growth = history.used_bytes.wrapping_sub(used_bytes).cast_signed();
            space.growth_bytes = space.growth_bytes.saturating_add(growth);
            space.observed_seconds = space.observed_seconds.max(age);
        }
    }
    let free_bytes = filesystems.values().fold(0, |sum: u64, free| sum.saturating_add(**free));
    Space { free_bytes, filesystems: filesystems.len() as u64, ..space }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(filesystem: &str, baseline: (u64, u64), used_bytes: u64) -> NodeHistory {
        let latest = Sample { seconds: 5, counts: [1; _], ..Sample::default() };
        let mut node = NodeHistory { used_bytes, drives: 2, ..NodeHistory::default() };
        node.filesystems.insert(filesystem.to_owned(), 1000);
        node.series.points.insert(10, latest.clone());
        (node.series.latest, node.series.baseline) = (latest, Some(baseline));
        node
    }

    #[test]
    fn nodes_are_summed_and_gaps_are_kept() {
        let merged = merge(Range { start: 5, step: 5, points: 3 }, &[node("a", (0, 0), 0), node("b", (0, 0), 0)]);
        let rates: Vec<_> = merged.points.iter().map(|point| point.traffic.rate(point.traffic.reads)).collect();
        assert_eq!(rates, [None, Some(0.4), None]);
        assert_eq!((merged.total.requests(), merged.latest.reads), (10, 2));
    }

    #[test]
    fn shared_filesystem_counts_once_and_moved_data_is_not_growth() {
        let space = space(&[node("a", (700, 500), 300), node("a", (100, 0), 200)]);
        assert_eq!((space.free_bytes, space.filesystems, space.drives), (1000, 1, 4));
        assert_eq!((space.growth_bytes, space.observed_seconds), (0, 700));
    }
}
