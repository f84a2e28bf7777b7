//! The repair daemon: progress and control.

pub use cairn_jobs::repair::{RepairJob, RepairJobKind, ThrottleStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::problem::Problem;
use crate::format::problem::job_paused;

/// The progress of the repair daemon. Counters start at zero when the daemon starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepairStatus {
    /// Chunks that the current plan has yet to rebuild.
    pub chunks_planned: u64,
    /// Chunks that cannot be rebuilt because no drive is available.
    pub waiting_for_a_drive: u64,
    /// Stripes that the current plan has yet to re-encode.
    pub stripes_planned: u64,
    /// Stripes re-encoded for a different number of drives.
    pub stripes_reencoded: u64,
    /// Why failed drives, or the drives of dead nodes, are not being declared lost.
    pub hold_reason: Option<String>,
    /// Chunks rebuilt.
    pub chunks_rebuilt: u64,
    /// Their size.
    pub bytes_rebuilt: u64,
    /// Inline objects moved into stripes.
    pub objects_packed: u64,
    /// Sparse or small stripes that were compacted.
    pub stripes_compacted: u64,
    /// The space that compaction reclaimed.
    pub bytes_compacted: u64,
    /// Chunks deleted by garbage collection.
    pub chunks_collected: u64,
    /// Orphaned chunks marked as garbage.
    pub orphans_marked: u64,
    /// Failed steps. Each is retried.
    pub failures: u64,
    /// The error of the last failed step.
    pub last_failure: Option<String>,
    /// The background tasks, of repair or any other part of a node, that have panicked within the last hour.
    pub restarted_tasks: Vec<RestartedTask>,
    /// The background jobs that are stuck, or paused with `cairn jobs pause`.
    pub stalled_jobs: Vec<StalledJob>,
    /// The progress of each job.
    pub jobs: Vec<RepairJob>,
    /// The id of the repair leader, if there is one.
    pub node: Option<String>,
    /// Whether an operator has paused repair.
    pub paused: bool,
    /// Whether a rebalance is in progress.
    pub rebalancing: bool,
    /// The rate limits.
    pub throttle: ThrottleStatus,
}

/// A command for the repair daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
pub enum RepairCommand {
    /// Pauses data movement.
    Pause,
    /// Resumes data movement.
    Resume,
    /// Starts a reconciliation scan now.
    Run,
    /// Sets the rate limits.
    Throttle {
        /// The fixed limit; null or zero for none.
        bytes_per_second: Option<u64>,
        /// Whether the rate also adapts to client latency.
        automatic: bool,
    },
    /// Starts a rebalance.
    StartRebalance,
    /// Stops a rebalance.
    StopRebalance,
}

/// A background task that is restarted because it has panicked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestartedTask {
    /// The name of its node.
    pub node: String,
    /// What it does, such as `garbage-collection`.
    pub task: String,
    /// How often it has panicked since the node started.
    pub panics: u64,
    /// The message of the last panic.
    pub message: String,
}

/// A background job that is paused or stuck.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StalledJob {
    /// Its name in `cairn jobs`.
    pub job: String,
    /// Whether this is a problem: the job is stuck, or pausing it makes data less safe.
    pub is_problem: bool,
    /// What has happened, and what to do.
    pub message: String,
}

impl StalledJob {
    pub fn new(job: &str, problem: &Problem) -> Self {
        Self { job: job.to_owned(), is_problem: problem.severity.needs_attention(), message: problem.to_string() }
    }

    pub fn paused(job: &str) -> Self {
        Self::new(job, &job_paused(job))
    }
}
