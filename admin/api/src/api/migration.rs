//! Migrations, which copy buckets from another S3 server or from files.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::format::{bytes, counted};

/// The `kind` of a finding about source files that MinIO would not serve either. It does not count as a difference.
pub const LEFTOVER: &str = "leftover";

/// The `kind` of a finding about a key in [`Migration::assumed`]. It does not count as a difference.
pub const ASSUMED: &str = "assumed";

/// Names a bucket of a source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlanMigrationRequest {
    /// The target that is the source.
    pub target: String,
    /// The bucket's name at the source.
    pub source_bucket: String,
    /// Leave out noncurrent versions and delete markers.
    #[serde(default)]
    pub current_only: bool,
}

/// A number of versions and their size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationVolume {
    /// Versions and delete markers.
    pub versions: u64,
    /// Their total size.
    pub bytes: u64,
}

/// What a migration would copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationPlan {
    /// The source's versions and bytes, as far as they could be counted within a few seconds.
    pub volume: MigrationVolume,
    /// Whether that is the whole bucket.
    pub is_complete: bool,
    /// The source's response for each of the bucket's subresources, such as `versioning`.
    pub configuration: BTreeMap<String, SourceDocument>,
    /// MinIO's response to a request for the bucket's quota, with the status 0 if there was none. Null for other sources.
    pub quota: Option<SourceDocument>,
    /// Whether the source consists of files. `configuration` then has only what is set, and that may include `quota`.
    pub is_from_files: bool,
    /// Which of `tagging`, `retention` and `legal-hold` the source refused to return for a sample object, for lack of permission.
    pub denied: Vec<String>,
}

/// A response of the source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourceDocument {
    /// The HTTP status.
    pub status: u16,
    /// Empty unless the status is 200.
    pub body: String,
}

/// Starts a migration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartMigrationRequest {
    /// The destination, which must exist and be empty. It receives noncurrent versions only if it is versioned.
    pub bucket: String,
    /// The target that is the source.
    pub target: String,
    /// The bucket's name at the source.
    pub source_bucket: String,
    /// Leave out noncurrent versions and delete markers.
    #[serde(default)]
    pub current_only: bool,
    /// Do not serve objects from the source before they are copied.
    #[serde(default)]
    pub no_read_through: bool,
    /// The size of the source, against which progress is shown.
    pub expected: Option<MigrationVolume>,
}

/// Names a migration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MigrationRequest {
    /// The destination.
    pub bucket: String,
}

/// Changes the state of a migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ControlMigrationRequest {
    /// The destination.
    pub bucket: String,
    /// Every action but `cancel` requires the state `verified`. `finish` and `force_finish` also work while verifying.
    pub action: MigrationAction,
}

/// What to do with a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MigrationAction {
    /// Compare both sides again.
    Verify,
    /// Copy what is missing or has changed at the source, and then verify.
    Repair,
    /// Like `repair`, and also delete the copied versions that the source no longer has.
    RepairAndDelete,
    /// Verify again. The migration ends if no difference is found, and otherwise returns to the state `verified`.
    Finish,
    /// End it despite differences.
    ForceFinish,
    /// End it now. What has been copied remains.
    Cancel,
}

/// The state of a migration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MigrationState {
    /// Objects are being copied.
    #[default]
    Copying,
    /// Both sides are being compared.
    Verifying,
    /// The report is complete, and the migration waits for an administrator.
    Verified,
    /// It was finished or cancelled, and its rows are being removed.
    Ending,
    /// It was finished.
    Finished,
    /// It was cancelled.
    Cancelled,
}

display_as_json!(MigrationState);

/// The latest migration into a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Migration {
    /// The destination.
    pub bucket: String,
    /// The target that is the source.
    pub target: String,
    /// The bucket's name at the source.
    pub source_bucket: String,
    /// Its state.
    pub state: MigrationState,
    /// Whether the running verification ends the migration if it finds no difference.
    pub finishes: bool,
    /// The number of the latest copy pass, from 1.
    pub pass: u32,
    /// Whether noncurrent versions and delete markers are copied.
    pub all_versions: bool,
    /// Whether some reads are still served from the source.
    pub reads_source: bool,
    /// When it started, in milliseconds since the epoch.
    pub started_ms: u64,
    /// When it last made progress or changed its state.
    pub updated_ms: u64,
    /// The part of the source that the latest copy pass has completed.
    pub done: MigrationVolume,
    /// The size of the source; null if the plan did not count all of it.
    pub expected: Option<MigrationVolume>,
    /// The keys that the latest copy pass could not copy.
    pub failed: u64,
    /// Verified keys that are the same on both sides.
    pub equal: u64,
    /// Verified keys that a client has written or deleted in the destination bucket.
    pub changed: u64,
    /// The `changed` keys for which it could not be established, and is only assumed, that the source's object is older than the
    /// client's change.
    pub assumed: u64,
    /// Verified keys that only the source has.
    pub missing: u64,
    /// Verified keys that were copied, and that the source no longer has.
    pub extra: u64,
    /// Verified keys whose versions differ.
    pub different: u64,
    /// Why it is not making progress; null if it is.
    pub last_error: Option<String>,
    /// Whether the source consists of files, which can be pruned.
    pub is_from_files: bool,
    /// Null unless the source has been pruned.
    pub pruning: Option<Pruning>,
}

/// Starts or stops pruning the source of a migration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PruneRequest {
    /// The destination.
    pub bucket: String,
    /// Stop after the present batch.
    #[serde(default)]
    pub stop: bool,
    /// Only check that it is allowed.
    #[serde(default)]
    pub dry_run: bool,
}

/// The deletion of source files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pruning {
    /// Whether pruning is in progress. While the migration is still copying, pruning follows it and handles the keys already
    /// copied.
    pub is_running: bool,
    /// Whether the latest pruning run has examined every key.
    pub is_complete: bool,
    /// The keys whose source files were deleted, in all pruning runs.
    pub pruned_keys: u64,
    /// The size of those files, including parity.
    pub freed_bytes: u64,
    /// The keys whose source files the latest pruning run has kept.
    pub kept_keys: u64,
    /// The first 20 of those.
    pub kept: Vec<MigrationFinding>,
    /// What pruning is waiting for; null if it is making progress.
    pub last_error: Option<String>,
}

impl core::fmt::Display for Pruning {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let state = match (self.is_running, self.is_complete) {
            (true, _) => "running",
            (_, true) => "complete",
            _ => "stopped",
        };
        write!(
            f,
            "{state}, {} deleted, {} freed, {} kept",
            counted(self.pruned_keys, "key"),
            bytes(self.freed_bytes),
            self.kept_keys
        )?;
        self.last_error.iter().try_for_each(|error| write!(f, "; waiting: {error}"))
    }
}

impl Migration {
    /// Whether source files are being deleted.
    pub fn is_pruning(&self) -> bool {
        self.pruning.as_ref().is_some_and(|pruning| pruning.is_running)
    }

    /// The keys that the verification has found to differ.
    pub fn differences(&self) -> u64 {
        self.missing + self.extra + self.different
    }
}

/// The result of a migration's verification.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationReport {
    /// The migration, with the counts.
    pub migration: Migration,
    /// The first 200 keys that failed or differ.
    pub findings: Vec<MigrationFinding>,
    /// Warnings, after a takeover, about data in MinIO's files that may not have been copied.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// A key that failed or differs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationFinding {
    /// The key.
    pub key: String,
    /// `missing`, `extra`, `different`, `failed`, `assumed` or `leftover`; `kept` in pruning.
    pub kind: String,
    /// Why the key could not be copied, or must be resolved by hand.
    pub reason: Option<String>,
}
