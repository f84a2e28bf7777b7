//! Audits: recounting the ledgers from the metadata, and optionally comparing the metadata with the chunks on the
//! drives.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::drive::DriveState;

/// Starts an audit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartAuditRequest {
    /// Also compare the metadata with the chunks on the drives.
    #[serde(default)]
    pub physical: bool,
}

/// Polls an audit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditRequest {
    /// The audit id.
    pub id: u64,
    /// How many seconds to wait for it to finish; at most 20.
    #[serde(default)]
    pub wait: u64,
}

/// A running or finished audit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Audit {
    /// The audit id. It is valid only on the node that started the audit.
    pub id: u64,
    /// Its progress or result.
    pub progress: AuditProgress,
}

/// The progress or result of an audit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AuditProgress {
    /// The rows are being counted.
    Counting {
        /// The number of rows read so far.
        rows: u64,
    },
    /// The drives are being compared with the metadata.
    Comparing {
        /// The number of stripes compared so far.
        stripes: u64,
    },
    /// The audit has finished.
    Done(Box<AuditReport>),
    /// The audit was aborted.
    Failed {
        /// The error.
        reason: String,
    },
}

/// The result of an audit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditReport {
    /// Whether every comparison was completed and found no mismatch.
    pub consistent: bool,
    /// The log index of the audited metadata.
    pub index: u64,
    /// The number of rows read.
    pub rows: u64,
    /// The number of stripes.
    pub stripes: u64,
    /// The number of extents.
    pub extents: u64,
    /// The number of inline extents.
    pub extents_in_metadata: u64,
    /// Their size.
    pub bytes_in_metadata: u64,
    /// The counts for each bucket.
    pub buckets: Vec<AuditedBucket>,
    /// The counts for each drive.
    pub drives: Vec<AuditedDrive>,
    /// The differences between recorded and counted values.
    pub mismatches: Vec<Mismatch>,
    /// Whether there are more mismatches than are listed.
    pub truncated: bool,
    /// Whether the drives were compared too.
    pub physical: bool,
    /// The duration in milliseconds.
    pub took_ms: u64,
}

/// The counts for one bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditedBucket {
    /// The bucket name, or else its id.
    pub name: String,
    /// The number of objects, excluding delete markers.
    pub objects: u64,
    /// The number of versions, including delete markers.
    pub versions: u64,
    /// The total size of all versions.
    pub bytes: u64,
}

/// The counts for one drive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditedDrive {
    /// The drive id.
    pub id: String,
    /// The drive name.
    pub label: String,
    /// Its state in the metadata.
    pub state: DriveState,
    /// The chunks that stripes have on it.
    pub chunks: u64,
    /// Their size.
    pub bytes: u64,
    /// The chunks that await garbage collection.
    pub garbage_chunks: u64,
    /// Their size.
    pub garbage_bytes: u64,
    /// The comparison with the drive's contents, in a physical audit.
    pub inventory: Option<Inventory>,
}

/// The chunks on a drive, compared with the metadata.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Inventory {
    /// Referenced chunks that the drive has.
    pub present: u64,
    /// Referenced chunks that the drive lacks.
    pub missing: u64,
    /// Chunks that await garbage collection.
    pub garbage: u64,
    /// Chunks of writes that are in progress or have failed. The reconciliation scan marks the latter as garbage.
    pub unreferenced: u64,
    /// Unreferenced chunks that are quarantined.
    pub quarantined: u64,
    /// Why the comparison could not be completed.
    pub problem: Option<String>,
}

/// A recorded value that differs from the counted one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Mismatch {
    /// What was counted.
    pub subject: String,
    /// The value in the metadata.
    pub recorded: String,
    /// The value that the audit found.
    pub counted: String,
}

impl cairn_jobs::Report for AuditProgress {
    fn is_finished(&self) -> bool {
        matches!(self, Self::Done(_) | Self::Failed { .. })
    }

    fn fail(&mut self, reason: String) {
        *self = Self::Failed { reason };
    }
}
