//! The status of a job, as the admin API reports it.

use std::error::Error;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::catalog::{JobSpec, RunsOn};

/// The state of a background job. If it differs between nodes or drives, the one that comes last in this list is reported.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "BackgroundJobState")]
pub enum JobState {
    /// The node does not hold the job's lease.
    #[default]
    Standby,
    Idle,
    Running,
    Blocked,
    Paused,
    Failing,
}

impl JobState {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Standby => "standby",
            Self::Idle => "idle",
            Self::Running => "running",
            Self::Blocked => "blocked",
            Self::Paused => "paused",
            Self::Failing => "failing",
        }
    }
}

/// The status of a background job. The counters begin when a node starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackgroundJobStatus")]
pub struct JobStatus {
    pub name: String,
    pub state: JobState,
    /// Why the job is blocked, paused, failing or stuck.
    pub reason: Option<String>,
    /// The job has been failing for 15 minutes, has spent an hour in one step without progress, or has been blocked for a day.
    pub stuck: bool,
    /// How far the work in progress has come.
    pub position: Option<String>,
    /// Whether the work in progress was resumed from a cursor stored before a restart or a change of leader.
    pub resumed: bool,
    /// The steps that made progress.
    pub steps: u64,
    /// The number of failures, including panics.
    pub failures: u64,
    pub panics: u64,
    pub last_error: Option<String>,
    pub last_error_age_seconds: Option<u64>,
}

impl JobStatus {
    /// The status of a job that no node runs.
    pub fn new(spec: &JobSpec) -> Self {
        let state = if spec.runs_on == RunsOn::Request { JobState::Idle } else { JobState::Standby };
        Self { name: spec.name.to_owned(), state, ..Self::default() }
    }

    /// Adds the status of the same job on another node or drive.
    pub fn merge(&mut self, other: Self) {
        self.steps = self.steps.saturating_add(other.steps);
        self.failures = self.failures.saturating_add(other.failures);
        self.panics = self.panics.saturating_add(other.panics);
        if other.last_error_age_seconds.unwrap_or(u64::MAX) < self.last_error_age_seconds.unwrap_or(u64::MAX) {
            self.last_error = other.last_error;
            self.last_error_age_seconds = other.last_error_age_seconds;
        }
        if (other.stuck, other.state) > (self.stuck, self.state) {
            self.state = other.state;
            self.reason = other.reason;
            self.stuck = other.stuck;
            self.position = other.position;
            self.resumed = other.resumed;
        }
    }
}

/// An error and its causes, in one line.
pub fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}
