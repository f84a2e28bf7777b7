//! Collects the status of the background jobs from all nodes, and pauses and resumes jobs.

use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::Empty;
use cairn_admin_api::api::jobs::{JobList, JobName, JobReport, MissingNode, NodeJobStatus};
use cairn_admin_api::format::background;
use cairn_cluster::Liveness;
use cairn_core::NodeId;
use cairn_jobs::{JobSpec, JobState, JobStatus, catalog};
use cairn_metadata::Client;
use cairn_state_machine::Operation;
use cairn_state_machine::rows::background::PausedJobsRow;
use futures::future::join_all;

use crate::api_error::{Result, commit, conflict, not_found};
use crate::drives::names::registered_nodes;
use crate::peers::forward::{self, RpcError};
use crate::peers::rpc::JOBS;
use crate::status::StatusService;

const NODE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn list(service: Arc<StatusService>, _: Empty) -> Result<JobList> {
    let view = service.client.read().await?;
    let nodes = registered_nodes(&view)?;
    let paused = PausedJobsRow::read(&view)?;
    drop(view);
    let reads: Vec<_> = nodes.iter().map(|(id, _)| read_node(&service, *id)).collect();
    let results = join_all(reads).await;

    let mut statuses = Vec::new();
    let mut missing_nodes = Vec::new();
    for ((id, row), result) in nodes.into_iter().zip(results) {
        let node = row.name.or(row.address).unwrap_or_else(|| id.to_string());
        match result {
            Ok(jobs) => statuses.extend(jobs.into_iter().map(|status| NodeJobStatus { node: node.clone(), status })),
            Err(error) => missing_nodes.push(MissingNode { node, reason: error.to_string() }),
        }
    }
    let jobs = catalog::ALL.iter().map(|spec| report(spec, &statuses, paused.contains(spec.name))).collect();
    Ok(JobList { jobs, missing_nodes })
}

async fn read_node(service: &StatusService, node: NodeId) -> Result<Vec<JobStatus>, RpcError> {
    let Some(cluster) = service.cluster_view.as_ref().filter(|cluster| cluster.local.node != node) else {
        return Ok(service.jobs.statuses());
    };
    if cluster.members.borrow().liveness(node) == Liveness::Dead {
        return Err(RpcError::Unreachable);
    }
    forward::call(&cluster.pool, node, JOBS, &Empty {}, NODE_TIMEOUT).await
}

fn report(spec: &JobSpec, statuses: &[NodeJobStatus], is_paused: bool) -> JobReport {
    let nodes: Vec<_> = statuses.iter().filter(|node| node.status.name == spec.name).cloned().collect();
    let mut status = JobStatus::new(spec);
    for node in &nodes {
        status.merge(node.status.clone());
    }
    // Report a paused job as paused even if no node is currently running it.
    if is_paused {
        status.state = status.state.max(JobState::Paused);
    }
    let cannot_pause = spec.cannot_pause.map(str::to_owned);
    JobReport { status, description: spec.description.to_owned(), cannot_pause, nodes }
}

pub(super) async fn pause(client: Client, job: JobName) -> Result<Empty> {
    set_paused(&client, job.name, true).await
}

pub(super) async fn resume(client: Client, job: JobName) -> Result<Empty> {
    set_paused(&client, job.name, false).await
}

async fn set_paused(client: &Client, name: String, paused: bool) -> Result<Empty> {
    let spec = catalog::find(&name).ok_or_else(|| not_found(background::unknown(&name)))?;
    if let Some(reason) = spec.cannot_pause.filter(|_| paused) {
        return Err(conflict(format_args!("{name} cannot be paused: {reason}")));
    }
    commit(client, vec![Operation::PauseJob(name, paused)]).await?;
    Ok(Empty {})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_that_is_stuck_on_one_node_is_stuck() {
        let on = |node: &str, spec, state, stuck| NodeJobStatus {
            node: node.to_owned(),
            status: JobStatus { state, stuck, steps: 2, ..JobStatus::new(spec) },
        };
        let statuses = [
            on("a", catalog::SCRUB, JobState::Running, true),
            on("b", catalog::SCRUB, JobState::Failing, false),
            on("b", catalog::SCAN, JobState::Idle, false),
        ];
        let scrub = report(catalog::SCRUB, &statuses, false);
        assert_eq!(background::state(&scrub.status), "stuck");
        assert_eq!(background::location(&scrub), "2 nodes");
        assert_eq!(scrub.status.steps, 4);
    }

    #[test]
    fn pause_is_reported_while_no_node_runs_the_job() {
        assert_eq!(report(catalog::EXPIRATION, &[], false).status.state, JobState::Standby);
        assert_eq!(report(catalog::EXPIRATION, &[], true).status.state, JobState::Paused);
    }
}
