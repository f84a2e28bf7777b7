//! Describes background jobs, for `cairn jobs` and the console.

use crate::api::jobs::{JobReport, JobState, JobStatus, MissingNode};
use crate::format::counted;

pub fn state(status: &JobStatus) -> &'static str {
    if status.stuck { "stuck" } else { status.state.name() }
}

/// Why the job does not proceed, or else how far it has come.
pub fn detail(status: &JobStatus) -> &str {
    status.reason.as_deref().or(status.position.as_deref()).unwrap_or_default()
}

/// The node that runs the job, or the number of such nodes.
pub fn location(job: &JobReport) -> String {
    let active: Vec<_> = job.nodes.iter().filter(|node| node.status.state != JobState::Standby).collect();
    match active[..] {
        [] => "-".to_owned(),
        [only] => only.node.clone(),
        _ => counted(active.len(), "node"),
    }
}

pub fn missing(node: &MissingNode) -> String {
    format!("The jobs of node {} are not included: {}", node.node, node.reason)
}

pub fn unknown(name: &str) -> String {
    format!("there is no job named {name:?}; `cairn jobs` lists them")
}
