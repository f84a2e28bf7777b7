//! Checks whether a node can be stopped without an outage.
//!
//! Nodes that are down or still catching up count as stopped too, so a rolling restart can proceed whenever the check passes.
//!
//! ```text
//! remaining voters                 >= a majority             otherwise the quorum is lost
//! drives that each node writes to  >= what the profiles need otherwise that node refuses writes
//! remaining chunks of each stripe  can be decoded            otherwise data is unreadable
//! links between remaining nodes    all work                  otherwise these counts are too high
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use cairn_admin_api::api::node::{CanStop, CanStopRequest, Node, find_node};
use cairn_admin_api::api::problem::{Problem, ProblemKind};
use cairn_admin_api::api::repair::RepairJobKind;
use cairn_admin_api::api::status::{ClusterStatus, Fullness};
use cairn_admin_api::format::{counted, counted_phrase, jobs};
use cairn_cluster::Liveness;
use cairn_core::{DriveId, Geometry, NodeId};
use cairn_metadata::{View, query};
use cairn_repair::scan::drive_states;
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::profile::{ProfileId, ProfileLedgerRow};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveState;
use cairn_state_machine::{RowError, RowSource};
use futures::future::join_all;

use super::StatusService;
use crate::api_error::Result;
use crate::drives::names::Names;
use crate::drives::report::VOTER_SILENCE_MAX;
use crate::peers::view::ClusterView;
use crate::peers::{links, node_info};

/// The number of stripes that one blocking task examines, in a few milliseconds.
const STEP_STRIPES: usize = 4096;

/// The nodes that are ready, with the drives that each writes to, if it reports them.
type ReadyNodes = BTreeMap<NodeId, Option<BTreeSet<DriveId>>>;

pub async fn check(service: Arc<StatusService>, request: CanStopRequest) -> Result<CanStop> {
    let status = service.cluster().await?;
    let node = find_node(&status.nodes, &request.node)?;
    let verdict = |reasons: Vec<String>| CanStop {
        next: if reasons.is_empty() { Vec::new() } else { next_steps(&status) },
        node: node.id.clone(),
        name: node.name().to_owned(),
        safe: reasons.is_empty(),
        reasons,
    };
    let Some(cluster) = &service.cluster_view else {
        return Ok(verdict(vec!["it is the only node: nothing is served while it is stopped".to_owned()]));
    };
    let id = super::nodes::id_of(node)?;
    let present = ready_nodes(&service, cluster, &status.nodes, id).await;
    let ready: BTreeSet<NodeId> = present.keys().copied().collect();
    let silent = silent_voters(&service, cluster, &status.nodes).await;
    let mut reasons = voters(&status.nodes, &ready, silent.as_ref(), node);
    let voter_ids: BTreeSet<NodeId> =
        status.nodes.iter().filter(|node| node.is_voter).filter_map(|node| node.id.parse().ok()).collect();
    let broken = links::broken(&cluster.pool, &ready, &voter_ids).await;
    let view = service.client.read().await?;
    let names = Names::read(&view)?;
    reasons.extend(broken_links(&broken).map(|reason| names.replace_ids(&reason)));
    let states = drive_states(&view)?;
    let stays = |owner: &NodeId| *owner != id && ready.contains(owner);
    let failed = status.verdict().failed_drives;
    let unavailable: BTreeSet<DriveId> = states
        .iter()
        .filter(|(id, row)| row.state == DriveState::Lost || failed.contains(&id.to_string()) || !stays(&row.node))
        .map(|(id, _)| *id)
        .collect();
    let left = states.iter().filter(|(id, row)| row.state == DriveState::Active && !unavailable.contains(id));
    let mut left: BTreeSet<DriveId> = left.map(|(id, _)| *id).collect();
    // Full drives cannot take the writes while the node is stopped, so leave them out. If writes are already refused, count them
    // regardless, or the check would forbid the restart that adds space.
    if !status.capacity.data_refused {
        for full in status.capacity.drives.iter().filter(|drive| drive.state == Fullness::Full) {
            left.retain(|drive| drive.to_string() != full.id);
        }
    }
    if let Some(geometry) = strongest_in_use(&view)? {
        reasons.extend(writers(geometry, &left, &present).iter().map(|reason| names.replace_ids(reason)));
    }
    let unreadable = count_unreadable(view, unavailable).await?;
    if unreadable > 0 {
        reasons.push(format!("{} could not be read without its drives", counted(unreadable, "stripe")));
    }
    if status.data.chunks_missing > 0 {
        let chunks = counted_phrase(status.data.chunks_missing, "chunk is", "chunks are");
        reasons.push(format!("{chunks} missing and not rebuilt yet"));
    }
    Ok(verdict(reasons))
}

/// What makes it safe to stop a node, and about when.
fn next_steps(status: &ClusterStatus) -> Vec<String> {
    let is_obstacle = |problem: &Problem| {
        let limitations =
            [ProblemKind::ProfileSurvivesNoNode, ProblemKind::WritesNeedEveryNode, ProblemKind::NoRedundancy];
        let is_failure = problem.is_about_redundancy() && problem.severity.needs_attention();
        is_failure || limitations.into_iter().any(|kind| problem.is(kind))
    };
    let mut steps: Vec<String> = status.problems().into_iter().filter(is_obstacle).map(|it| it.next).collect();
    steps.dedup();
    if status.metadata.voters_target < 3 {
        steps.push("Add nodes until three are voters (docs/how-to/cluster.md).".to_owned());
    }
    if let Some(job) = jobs::active(&status.repair.jobs).find(|job| job.kind == RepairJobKind::Rebuild) {
        steps.push(format!("Wait for repair ({}).", jobs::summary(job)));
    }
    if status.capacity.drives.iter().any(|drive| drive.state == Fullness::Full) {
        steps.push("Full drives do not count for writes: free some space on them, or add drives.".to_owned());
    }
    if steps.is_empty() {
        steps.push("No failure is known. After the start of a node, this normally ends within a minute.".to_owned());
    }
    steps
}

/// The other nodes that report being ready. A node that has just started is not ready until it has caught up. A node
/// whose log hangs does not count.
async fn ready_nodes(service: &StatusService, cluster: &ClusterView, nodes: &[Node], stopping: NodeId) -> ReadyNodes {
    let members = cluster.members.borrow().clone();
    let others = nodes.iter().filter_map(|node| node.id.parse::<NodeId>().ok()).filter(|node| *node != stopping);
    let probes = others.map(async |node| {
        if node == cluster.local.node {
            let is_stalled = service.client.log_wait() >= VOTER_SILENCE_MAX;
            return (!is_stalled).then(|| (node, Some(service.drives.writable())));
        }
        if members.liveness(node) != Liveness::Alive {
            return None;
        }
        let info = node_info::request(&cluster.pool, node).await.ok()?;
        let is_stalled = info.storage.and_then(|report| report.log).is_some_and(|log| log.is_stalled);
        (info.ready && !is_stalled).then_some((node, info.writable_drives))
    });
    join_all(probes).await.into_iter().flatten().collect()
}

/// The voters that acknowledge no entries, or `None` if the Raft leader has not reported them.
async fn silent_voters(service: &StatusService, cluster: &ClusterView, nodes: &[Node]) -> Option<BTreeSet<NodeId>> {
    let leader: NodeId = nodes.iter().find(|node| node.is_leader)?.id.parse().ok()?;
    let report = if leader == cluster.local.node {
        service.local_drives.report(Some(&service.node))
    } else {
        node_info::request(&cluster.pool, leader).await.ok()?.storage?
    };
    Some(report.log.filter(|log| log.is_leader)?.silent_voters)
}

/// Names only the first broken link, because `cairn status` lists the broken links.
fn broken_links(broken: &BTreeSet<(NodeId, NodeId)>) -> Option<String> {
    let (one, other) = broken.first()?;
    Some(format!("there is no connection between the remaining nodes {one} and {other}"))
}

/// The geometry whose writes need the most drives, among STANDARD and the profiles that have data.
fn strongest_in_use(rows: &impl RowSource) -> Result<Option<Geometry>, RowError> {
    let mut in_use = Vec::new();
    for (id, profile) in query::profiles(rows)? {
        if id == ProfileId::STANDARD || ProfileLedgerRow::get(rows, &id)?.is_some_and(|ledger| ledger.bytes > 0) {
            in_use.push(profile.geometry);
        }
    }
    Ok(in_use.into_iter().max_by_key(|geometry| geometry.tolerance()))
}

/// The reasons why a remaining node could not write stripes of `geometry` to the drives that are `left`. It does not matter on
/// which nodes they are, because a write may exceed the limit of its failure domain while a node is down.
fn writers(geometry: Geometry, left: &BTreeSet<DriveId>, present: &ReadyNodes) -> Vec<String> {
    if geometry.narrowed_to(left.len()).is_none() {
        let (left, required) = (counted(left.len(), "drive"), geometry.tolerance() + 1);
        return vec![format!("{left} would be left, and writes with {geometry} need at least {required}")];
    }
    let short = present.iter().filter_map(|(node, writes_to)| {
        let reached = writes_to.as_ref()?.intersection(left).count();
        geometry.narrowed_to(reached).is_none().then(|| {
            format!(
                "node {node} writes to {reached} of the {} drives that would be left, and that is too few",
                left.len()
            )
        })
    });
    short.collect()
}

fn voters(nodes: &[Node], ready: &BTreeSet<NodeId>, silent: Option<&BTreeSet<NodeId>>, stopping: &Node) -> Vec<String> {
    let Some(silent) = silent else {
        return vec!["the Raft leader has not reported which voters work; try again".to_owned()];
    };
    let voters: Vec<&Node> = nodes.iter().filter(|node| node.is_voter).collect();
    let is_ready = |node: &&&Node| node.id.parse().is_ok_and(|id| ready.contains(&id) && !silent.contains(&id));
    let left = voters.iter().filter(|node| node.id != stopping.id).filter(is_ready).count();
    let majority = voters.len() / 2 + 1;
    if left >= majority {
        return Vec::new();
    }
    let down: Vec<&str> =
        nodes.iter().filter(|node| node.id != stopping.id && !is_ready(&node)).map(Node::name).collect();
    let down_note =
        if down.is_empty() { String::new() } else { format!("; down, still starting or hung: {}", down.join(", ")) };
    vec![format!(
        "{left} of {} would be left, and a quorum needs {majority}{down_note}",
        counted(voters.len(), "voter")
    )]
}

/// Counts the stripes that could not be decoded without these drives.
async fn count_unreadable(view: View, unavailable: BTreeSet<DriveId>) -> Result<u64, RowError> {
    let (mut from, mut unreadable) = (vec![Table::Stripe as u8], 0);
    loop {
        let (rows, lost) = (view.clone(), unavailable.clone());
        // Reading rows may block on files.
        let step = tokio::task::spawn_blocking(move || step(&rows, &from, &lost)).await;
        let (more, next) = step.map_err(|error| RowError::Storage(Box::new(error)))??;
        unreadable += more;
        match next {
            Some(next) => from = next,
            None => return Ok(unreadable),
        }
    }
}

fn step(
    rows: &impl RowSource,
    from: &[u8],
    unavailable: &BTreeSet<DriveId>,
) -> Result<(u64, Option<Vec<u8>>), RowError> {
    let (mut seen, mut unreadable, mut next) = (0, 0, None);
    StripeRow::scan_from(rows, from, |id, row| {
        if seen == STEP_STRIPES {
            next = Some(StripeRow::key(&id).to_vec());
            return ControlFlow::Break(());
        }
        seen += 1;
        let lost = (0..).zip(&row.positions).filter(|(_, placed)| unavailable.contains(&placed.drive));
        unreadable += u64::from(!row.shape.geometry.is_decodable(lost.map(|(position, _)| position)));
        ControlFlow::Continue(())
    })?;
    Ok((unreadable, next))
}

#[cfg(test)]
mod tests {
    use cairn_core::{SessionId, StripeId, StripeShape, WriteId};
    use cairn_state_machine::MapRows;
    use cairn_state_machine::rows::stripe::PlacedChunk;

    use super::*;

    #[test]
    fn counts_stripes_that_would_lose_more_than_m_chunks() {
        let mut rows = MapRows::default();
        let count = STEP_STRIPES as u64 + 10;
        for counter in 0..count {
            let write = WriteId { session: SessionId(1), counter };
            // Every other stripe has two of its chunks on drives 0 and 1.
            let first = counter % 2;
            let positions = (first..first + 3).map(|drive| PlacedChunk { drive: DriveId(drive), write }).collect();
            let shape = StripeShape { geometry: Geometry::new(2, 1).unwrap(), chunk_bytes: 6400, block_bytes: 4096 };
            rows.apply([(
                StripeRow::key(&StripeId(write)),
                Some(StripeRow { shape, positions, profile: None }.encode()),
            )]);
        }
        let mut total = 0;
        let mut from = vec![Table::Stripe as u8];
        loop {
            let (unreadable, next) = step(&rows, &from, &[DriveId(0), DriveId(1)].into()).unwrap();
            total += unreadable;
            let Some(next) = next else { break };
            from = next;
        }
        assert_eq!(total, count / 2);
    }

    fn node(id: u64, is_voter: bool) -> Node {
        Node { id: NodeId(id).to_string(), member: Some(id), is_voter, ..Node::default() }
    }

    #[test]
    fn majority_of_voters_must_remain() {
        let nodes: Vec<Node> = (1..=4).map(|id| node(id, id <= 3)).collect();
        let ready = |ids: &[u64]| ids.iter().map(|id| NodeId(*id)).collect::<BTreeSet<_>>();
        let none = BTreeSet::new();
        assert_eq!(voters(&nodes, &ready(&[2, 3, 4]), Some(&none), &nodes[0]), Vec::<String>::new());
        assert_eq!(voters(&nodes, &ready(&[1, 2, 3]), Some(&none), &nodes[3]), Vec::<String>::new());
        let reasons = voters(&nodes, &ready(&[2, 4]), Some(&none), &nodes[0]);
        assert!(reasons[0].starts_with("1 of 3 voters") && reasons[0].contains(&NodeId(3).to_string()), "{reasons:?}");
    }

    #[test]
    fn voters_count_only_if_the_leader_reports_that_they_work() {
        let nodes: Vec<Node> = (1..=3).map(|id| node(id, true)).collect();
        let ready = [NodeId(2), NodeId(3)].into();
        assert!(voters(&nodes, &ready, Some(&[NodeId(3)].into()), &nodes[0])[0].starts_with("1 of 3 voters"));
        assert!(voters(&nodes, &ready, None, &nodes[0])[0].contains("has not reported"));
    }

    #[test]
    fn remaining_nodes_must_reach_each_other() {
        assert_eq!(broken_links(&BTreeSet::new()), None);
        let reason = broken_links(&[(NodeId(2), NodeId(3))].into()).unwrap();
        assert!(reason.ends_with(&format!("{} and {}", NodeId(2), NodeId(3))), "{reason}");
    }

    #[test]
    fn every_remaining_node_must_reach_enough_drives() {
        let (geometry, drives) =
            (Geometry::new(2, 1).unwrap(), |ids: &[u64]| ids.iter().copied().map(DriveId).collect());
        let present = |second: Option<&[u64]>| {
            ReadyNodes::from([(NodeId(1), Some(drives(&[1, 2, 3]))), (NodeId(2), second.map(drives))])
        };
        let left = drives(&[1, 2]);
        assert_eq!(writers(geometry, &left, &present(Some(&[1, 2, 3]))), Vec::<String>::new());
        assert_eq!(
            writers(geometry, &left, &present(None)),
            Vec::<String>::new(),
            "the node does not report its drives"
        );
        let reasons = writers(geometry, &left, &present(Some(&[2, 3])));
        assert!(reasons.len() == 1 && reasons[0].contains("1 of the 2 drives"), "{reasons:?}");
        let reasons = writers(geometry, &drives(&[1]), &present(None));
        assert!(reasons.len() == 1 && reasons[0].starts_with("1 drive would be left"), "{reasons:?}");
    }
}
