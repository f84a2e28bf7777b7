//! Completes a status that has its verdict: adds what each node reports about itself, and then the list of problems.

use std::ops::RangeInclusive;

use cairn_admin_api::api::node::{Node, PeerTls};
use cairn_admin_api::api::problem::Problem;
use cairn_admin_api::api::repair::{RepairJob, RepairJobKind, RestartedTask, StalledJob};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::format::jobs;
use cairn_admin_api::format::problem::job_stuck;
use cairn_core::capacity::Fullness;
use cairn_core::task::{TaskPanic, recent_panics};
use cairn_core::{DriveId, WallTime};

use super::node_check::peer_tls;
use super::probe::Probes;
use super::problems::{self, FORECAST_DAYS, Facts, Filling, NodeFacts};
use super::{StatusService, raft, report, upgrade};
use crate::api_error::Result;
use crate::peers::node_info::NodeInfoResponse;

impl StatusService {
    /// `probed` is the period, on this node's wall clock, within which the nodes have answered the probes.
    pub(super) fn describe(
        &self,
        status: &mut ClusterStatus,
        probes: &Probes,
        probed: &RangeInclusive<WallTime>,
    ) -> Result<()> {
        let mut facts = Facts { nodes: Vec::new(), filling: self.filling_drives(status) };
        for node in &mut status.nodes {
            let panics = match probes.get(node) {
                _ if self.cluster_view.as_ref().is_none_or(|cluster| cluster.local.node.to_string() == node.id) => {
                    node.metadata = self.local_drives.metadata().location();
                    facts.nodes.push(self.own_facts(node));
                    recent_panics()
                }
                Some(Ok(response)) => {
                    node.metadata =
                        response.metadata_location.as_ref().and_then(|json| serde_json::from_str(json).ok());
                    facts.nodes.push(reported_facts(node, response, probed));
                    response.panics.clone()
                }
                _ => continue,
            };
            for TaskPanic { task, count, message } in panics {
                let restarted = RestartedTask { node: node.name().to_owned(), task, panics: count, message };
                status.repair.restarted_tasks.push(restarted);
            }
        }
        let rows = self.client.read_stale().into_rows_only();
        status.clock = raft::clock(&self.node);
        if status.clock.late_seconds > 0 && !report::has_periods(&rows)? {
            status.clock.late_seconds = 0;
        }
        status.upgrade = upgrade::describe(self, &rows, &status.nodes, probes)?;
        let takeover = self.takeover_problems(status)?;
        status.transfers.takeover_warnings = takeover.iter().map(Problem::to_string).collect();

        let mut problems = problems::collect(status, &facts);
        problems.extend(takeover);
        status.set_problems(problems);
        // Add the stuck jobs only now, because `collect` takes every job in this list for a paused one.
        for NodeFacts { node, stuck_jobs, .. } in &facts.nodes {
            for (job, reason) in stuck_jobs {
                let problem = job_stuck(job, &problems::owner(status, node), reason);
                status.repair.stalled_jobs.push(StalledJob::new(job, &problem));
            }
        }
        Ok(())
    }

    fn own_facts(&self, node: &Node) -> NodeFacts {
        let tls = self.cluster_view.as_ref().map(|cluster| peer_tls(cluster.pool.transport_security()));
        NodeFacts {
            node: node.clone(),
            clock_offset_ms: 0,
            tls: tls.unwrap_or(PeerTls::Never),
            memory_warning: self.memory.warning(),
            root_key_warning: self.root_key_warning.clone(),
            stuck_jobs: self.jobs.stuck(),
            snapshot: None,
            inspection: Some(self.inspector.latest()),
        }
    }

    /// Samples the free space, and returns the drives that would be nearly full after [`FORECAST_DAYS`] at their present rate.
    fn filling_drives(&self, status: &ClusterStatus) -> Vec<Filling> {
        let mut growth = self.growth.lock();
        // Data that repair moves to a drive is no growth, so begin again when it has finished.
        let moves_data = |job: &RepairJob| {
            job.blocked_by.is_none()
                && matches!(job.kind, RepairJobKind::Rebuild | RepairJobKind::Drain | RepairJobKind::Rebalance)
        };
        let is_moving = jobs::active(&status.repair.jobs).any(moves_data);
        growth.retain(|id| !is_moving && status.drives.iter().any(|drive| drive.id == id));
        let mut filling = Vec::new();
        for drive in &status.capacity.drives {
            let bytes_per_day = growth.observe(&drive.id, self.clock.wall(), drive.free_bytes);
            let Some(store) = drive.id.parse::<DriveId>().ok().and_then(|id| self.drives.get(id).ok()) else {
                continue;
            };
            let (mut future, written) = (store.health(), bytes_per_day.saturating_mul(FORECAST_DAYS));
            future.available_bytes = future.available_bytes.saturating_sub(written);
            future.allocated_bytes = future.allocated_bytes.saturating_add(written);
            if bytes_per_day > 0 && future.fullness() != Fullness::Normal {
                filling.push(Filling { drive: drive.clone(), bytes_per_day });
            }
        }
        filling
    }
}

fn reported_facts(node: &Node, response: &NodeInfoResponse, probed: &RangeInclusive<WallTime>) -> NodeFacts {
    // The node has read its clock at some time within the period, so only the distance from that period is certain.
    let nearest_ms = response.wall_ms.max(probed.start().as_millis()).min(probed.end().as_millis());
    NodeFacts {
        node: node.clone(),
        clock_offset_ms: response.wall_ms.wrapping_sub(nearest_ms).cast_signed(),
        tls: peer_tls(response.transport_security),
        memory_warning: response.memory_warning.clone(),
        root_key_warning: response.root_key_warning.clone(),
        stuck_jobs: response.stuck_jobs.clone(),
        snapshot: response.snapshot.map(raft::snapshot_transfer),
        inspection: response.inspection.as_ref().and_then(|json| serde_json::from_str(json).ok()),
    }
}
