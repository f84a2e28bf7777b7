//! The progress of the jobs that move data. The repair daemon fills these types in, and the admin API returns them.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::catalog::{self, JobSpec};

/// The kinds of repair jobs, most urgent first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "JobKind")]
pub enum RepairJobKind {
    /// Rebuilds missing chunks.
    #[default]
    Rebuild,
    /// Re-encodes stripes for a different number of drives.
    Recode,
    /// Moves chunks off draining drives.
    Drain,
    /// Moves chunks to the drives that the placement ring selects.
    Rebalance,
    /// Re-encodes buckets whose profile has changed. Its counts are versions, not chunks.
    Profile,
    /// Moves versions to another storage class, by lifecycle rules. Its counts are versions, not chunks.
    Transition,
    /// Rewrites the live data of sparse or small stripes into full ones.
    Compact,
    /// Moves inline objects into stripes.
    Pack,
    /// Garbage collection.
    Collect,
}

impl RepairJobKind {
    /// The background job that does this work.
    pub fn job(self) -> &'static JobSpec {
        match self {
            Self::Rebuild | Self::Drain | Self::Rebalance => catalog::REBUILD,
            Self::Recode => catalog::SCAN,
            Self::Profile => catalog::PROFILE_CHANGE,
            Self::Transition => catalog::TRANSITION,
            Self::Compact => catalog::COMPACTION,
            Self::Pack => catalog::PACKING,
            Self::Collect => catalog::GARBAGE_COLLECTION,
        }
    }
}

/// Prints the same name as in JSON.
impl fmt::Display for RepairJobKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The progress of one repair job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Job")]
pub struct RepairJob {
    /// The job.
    pub kind: RepairJobKind,
    /// Chunks processed since this daemon became the repair leader.
    pub chunks_done: u64,
    /// The size of the processed chunks.
    pub bytes_done: u64,
    /// Chunks remaining.
    pub chunks_left: u64,
    /// The size of the remaining chunks.
    pub bytes_left: u64,
    /// The progress since the job last had no work.
    pub percent_done: u8,
    /// The rate over the last minute; null if there was no progress.
    pub bytes_per_second: Option<u64>,
    /// The estimated time to finish, at the rate of the last minute.
    pub seconds_left: Option<u64>,
    /// Why the job is not progressing.
    pub blocked_by: Option<String>,
}

/// The rate limits of background data movement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Throttle")]
pub struct ThrottleStatus {
    /// The limit set by an operator.
    pub bytes_per_second_max: Option<u64>,
    /// Whether background work limits its use of the disks while clients are active.
    pub automatic: bool,
    /// Whether background work is being limited for the sake of clients at this moment.
    #[serde(default)]
    pub yielding: bool,
}
