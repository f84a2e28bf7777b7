//! The report that a node gives from its local state when it has no quorum: which voters are down, how many are required, and what
//! to do. It replaces the responses to `status`, `nodes` and `raft`.

use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::api::node::{DIVERGED_REMEDY, Liveness, Node, halted_remedy};
use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_admin_api::api::quorum::{NoQuorumReport, Quorum};
use cairn_admin_api::api::raft::{RaftRole, RaftStatus};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::{ApiError, ErrorCode};
use cairn_core::fault::FaultKind;
use cairn_core::{Clock, Drives};
use cairn_metadata::MetadataNode;
use cairn_repair::StatusTracker;
use cairn_state_machine::RowError;

use super::probe::{ProbeError, Probes};
use super::report::{self, Sources};
use super::{StatusService, nodes, raft};
use crate::drives::local::LocalDrives;
use crate::peers::links;
use crate::peers::view::ClusterView;

/// How long a read may take before the other voters are probed. With a quorum it takes milliseconds.
const PROBE_AFTER: Duration = Duration::from_millis(250);

/// The earliest time at which a lost quorum is reported. A voter that has just returned may still fail a probe.
const REPORT_AFTER: Duration = Duration::from_secs(1);

/// The no-quorum report, or `None` if this node has a quorum.
pub async fn report_if_lost(service: &StatusService) -> Option<Result<NoQuorumReport, RowError>> {
    let StatusService { node, cluster_view, drives, local_drives, clock, client, .. } = service;
    let local =
        LocalState { node, cluster_view: cluster_view.as_ref()?, drives, local_drives, clock: &**clock, ready: true };
    let lost = async {
        let earliest = tokio::time::sleep(REPORT_AFTER);
        tokio::time::sleep(PROBE_AFTER).await;
        let report = local.report().await;
        earliest.await;
        match report {
            // A majority is reachable, so an election is probably in progress. Wait for the read.
            Ok(report) if !report.quorum.is_lost() => std::future::pending().await,
            report => report,
        }
    };
    let read = tokio::select! {
        biased;
        read = client.read() => read.map(drop).map_err(|_| None),
        report = lost => Err(Some(report)),
    };
    match read.err()? {
        Some(report) => Some(report),
        None => Some(local.report().await),
    }
}

/// The body of a 503 response that reports a lost quorum.
pub fn report_body(report: Result<NoQuorumReport, RowError>) -> Bytes {
    let body = match report {
        Ok(report) => serde_json::to_vec_pretty(&report),
        Err(error) => {
            let message = format!("no quorum, and the local metadata cannot be read: {error}");
            serde_json::to_vec_pretty(&ApiError::unavailable(message))
        }
    };
    body.expect("the report has a JSON form").into()
}

/// The parts of a node that work without a quorum.
#[derive(Debug, Clone, Copy)]
pub struct LocalState<'a> {
    pub node: &'a MetadataNode,
    pub cluster_view: &'a ClusterView,
    /// The drives that this node has connected to so far.
    pub drives: &'a Drives,
    pub local_drives: &'a LocalDrives,
    pub clock: &'a dyn Clock,
    pub ready: bool,
}

impl LocalState<'_> {
    /// Probes the other nodes and reports. The caller decides whether the quorum is really lost.
    pub async fn report(self) -> Result<NoQuorumReport, RowError> {
        let mut status = self.stale_status()?;
        let probes = Probes::of(self.cluster_view, &status.nodes).await;
        probes.apply(&mut status);
        let ClusterStatus { mut nodes, mut drives, metadata, .. } = status;
        probes.record_divergence(&self.node.status(), &mut nodes);
        let local_id = self.cluster_view.local.node.to_string();
        for node in &mut nodes {
            node.is_leader = false;
            if node.id == local_id && !self.ready {
                node.liveness = Liveness::NotReady;
            }
            // The state of a remote drive is unknown; only the reachability of its node is reported.
            for drive in drives.iter_mut().filter(|drive| drive.node == node.id && node.id != local_id) {
                let is_down = probes.get(node).is_some_and(Result::is_err);
                drive.problem = is_down.then(|| format!("node {} is unreachable", node.name()));
                drive.fault = is_down.then_some(FaultKind::Unreachable);
                drive.available_bytes = None;
                drive.out_of_space = false;
            }
        }
        let voters = nodes.iter().filter(|node| node.is_voter);
        let down: Vec<_> = voters.clone().filter_map(|node| Some((node, probes.down_reason(node)?))).collect();
        let is_wiped = |error: &ProbeError| matches!(error, ProbeError::Replaced(other) if nodes.iter().all(|node| node.id != other.to_string()));
        let reason = |(node, error): &(&Node, ProbeError)| match is_wiped(error) {
            true => format!("{} now runs a new node with empty drives, which has no vote", node.name()),
            false => format!("{} is down: {error}", node.name()),
        };
        let quorum = Quorum {
            voters: metadata.voters,
            reachable: voters.count() - down.len(),
            required: metadata.voters / 2 + 1,
            down: down.iter().map(|(node, _)| node.name().to_owned()).collect(),
        };
        let own = nodes.iter().find(|node| node.id == self.cluster_view.local.node.to_string());
        let name = own.and_then(|node| node.name.clone()).unwrap_or_else(|| self.cluster_view.info.address.to_string());
        let list = if down.is_empty() { String::new() } else { format!("; down: {}", quorum.down.join(", ")) };
        let without_log = down.iter().filter(|(_, error)| *error == ProbeError::NoLog);
        let mut advice: Vec<String> = without_log.map(|(node, _)| check_drives(node)).collect();
        advice.extend(nodes.iter().any(|node| node.diverged.is_some()).then(|| format!("{DIVERGED_REMEDY}.")));
        advice.extend(nodes.iter().find_map(|node| node.halted_at).map(|index| halted_remedy(index) + "."));
        let cut_off = if quorum.is_lost() { Vec::new() } else { self.running_but_unreachable(&nodes).await };
        let is_cut_off = |node: &Node| cut_off.contains(&node.id);
        let reason = |voter: &(&Node, ProbeError)| match is_cut_off(voter.0) {
            true => format!("{} is running, but has no connection to this node", voter.0.name()),
            false => reason(voter),
        };
        if down.iter().any(|(node, _)| is_cut_off(node)) {
            advice.push("The other nodes may have a quorum: ask one of them, and check the network and the firewalls of this node.".to_owned());
        } else if down.is_empty() || down.iter().any(|(node, _)| node.halted_at.is_none()) {
            advice.extend(remedies(&quorum, down.iter().any(|(_, error)| is_wiped(error))));
        }
        let reasons: Vec<String> = down.iter().map(reason).collect();
        let message = format!("there is no quorum, so no request is served: {}", quorum.summary());
        let problem = Problem::new(ProblemKind::NoQuorum, Severity::Critical, message, advice.join(" "));
        Ok(NoQuorumReport {
            problems: vec![problem.with_details(reasons.clone())],
            code: ErrorCode::NoQuorum,
            message: format!("no quorum: {}{list}; run `cairn status`", quorum.summary()),
            stale: format!(
                "This report is from the local state of node {name} at log index {} and may be stale.",
                metadata.applied_index
            ),
            reasons,
            remedies: advice,
            raft: without_leader(raft::status(self.node)),
            quorum,
            nodes,
            drives,
        })
    }

    /// The ids of the voters that are running, as other voters confirm, but that have no connection to this node.
    async fn running_but_unreachable(&self, nodes: &[Node]) -> Vec<String> {
        let own = self.cluster_view.local.node;
        let asked =
            nodes.iter().filter(|node| node.is_voter).filter_map(|node| node.id.parse().ok()).chain([own]).collect();
        let broken = links::broken(&self.cluster_view.pool, &asked, &asked).await;
        let own_links = broken.into_iter().filter(|(one, other)| *one == own || *other == own);
        own_links.map(|(one, other)| if one == own { other } else { one }.to_string()).collect()
    }

    /// A status from the local rows. Only its nodes, drives and metadata are valid.
    fn stale_status(&self) -> Result<ClusterStatus, RowError> {
        let rows = self.node.local_rows();
        let (metadata, nodes) = nodes::read(&rows, &self.node.status(), Some(self.cluster_view))?;
        let sources = Sources {
            drives: self.drives,
            open: &self.local_drives.opened(),
            repair_status: &StatusTracker::default(),
            throttle: Default::default(),
            now: self.clock.elapsed(),
            metadata,
            nodes,
            wall: self.clock.wall(),
        };
        report::build(&rows, &sources)
    }
}

/// Clears the leader, because Raft still reports the last one after the quorum is lost.
fn without_leader(mut status: RaftStatus) -> RaftStatus {
    status.leader = None;
    for member in status.members.iter_mut().filter(|member| member.role == RaftRole::Leader) {
        member.role = RaftRole::Voter;
    }
    status
}

fn check_drives(node: &Node) -> String {
    format!(
        "Unless {} has only just started, check whether one of its drives is missing or unmounted (`findmnt`). Mount it and restart the node. \
         If the drive is lost, keep the node running, and do not empty its other drives: a recovery may need the log on them.",
        node.name()
    )
}

fn remedies(quorum: &Quorum, any_wiped: bool) -> Vec<String> {
    let mut remedies = vec![match quorum.is_lost() {
        true => format!(
            "Start at least {} of the voters that are down, or restore the network to them. Service then resumes automatically.",
            quorum.required - quorum.reachable
        ),
        false => "Read the logs of the voters: they may be unable to reach each other or to write to their drives."
            .to_owned(),
    }];
    if any_wiped {
        remedies.push(
            "A node with empty drives cannot be admitted without a quorum, so waiting does not help. Mount its original disks and restart it."
                .to_owned(),
        );
    }
    remedies.push(
        "If machines or disks are permanently lost, see `cairn recover --help` and \"No quorum\" in docs/how-to/troubleshooting.md.".to_owned(),
    );
    remedies
}
