//! Background jobs: their status on every node, and pausing them.

pub use cairn_jobs::{JobState, JobStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// All background jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobList {
    /// Every job, also those that no node runs.
    pub jobs: Vec<JobReport>,
    /// The nodes whose jobs are not included.
    pub missing_nodes: Vec<MissingNode>,
}

/// One job in the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobReport {
    /// The combined status of all nodes: the state that most needs attention, and the sums of the counters.
    #[serde(flatten)]
    pub status: JobStatus,
    /// What the job does.
    pub description: String,
    /// Why it cannot be paused; null if it can.
    pub cannot_pause: Option<String>,
    /// The job's status on each node that has the job.
    pub nodes: Vec<NodeJobStatus>,
}

/// One job on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeJobStatus {
    /// The node's peer address, or its id if it has none.
    pub node: String,
    /// What the node reports.
    #[serde(flatten)]
    pub status: JobStatus,
}

/// A node that did not report its jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingNode {
    /// The node's peer address, or its id if it has none.
    pub node: String,
    /// Why it did not.
    pub reason: String,
}

/// Selects a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JobName {
    /// The name, as in the list of jobs.
    pub name: String,
}
