//! Consumers. A consumer sends the changes of one bucket to one target, as notifications or as replicas.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The backlog of a consumer is counted up to this many changes.
pub const LAG_CHANGES_MAX: u64 = 10_000;

/// What a consumer sends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConsumerKind {
    /// Events.
    #[default]
    Notification,
    /// Objects.
    Replication,
}

display_as_json!(ConsumerKind);

/// Selects consumers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListConsumersRequest {
    /// Only the consumers of this bucket.
    pub bucket: Option<String>,
    /// Only the consumers of this target.
    pub target: Option<String>,
    /// The `next` of the previous page.
    pub after: Option<String>,
}

/// A page of consumers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConsumerPage {
    /// The log index at which this page of consumers was read.
    pub index: u64,
    /// The consumers of a bucket are adjacent.
    pub consumers: Vec<Consumer>,
    /// The `after` of the next page; null on the last one.
    pub next: Option<String>,
}

/// The state of a consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Consumer {
    /// The bucket's name.
    pub bucket: String,
    /// Whether the bucket was deleted. The consumer ends when it has sent the remaining events.
    pub bucket_deleted: bool,
    /// The target's name.
    pub target: String,
    /// What it sends.
    pub kind: ConsumerKind,
    /// The changes that it has not processed yet; at most 10,000 are counted.
    pub lag_changes: u64,
    /// The age of the oldest of these changes.
    pub lag_seconds: u64,
    /// It has processed all changes before this log index.
    pub cursor_index: u64,
    /// The events or objects that it has sent.
    pub sent: u64,
    /// The size of the objects that it has sent.
    pub sent_bytes: u64,
    /// How often changes expired from the change feed before the consumer had processed them.
    pub gaps: u64,
    /// Whether the consumer has missed changes, and that gap has been neither repaired nor acknowledged.
    pub has_gap: bool,
    /// The entries in its failure list.
    pub failures: u64,
    /// The failures that did not fit into the list.
    pub failures_unlisted: u64,
    /// Whether it has yet to finish a retry of its failures.
    pub retrying: bool,
    /// Why the latest attempt failed; null if it succeeded.
    pub last_error: Option<String>,
    /// The running or most recent comparison of the bucket with its replica.
    pub comparison: Option<Comparison>,
}

impl Consumer {
    /// The number of differences that the latest comparison found and did not repair. It is 0 unless that comparison has
    /// finished, and was requested or followed a gap or a rollback.
    pub fn differences(&self) -> u64 {
        let verification =
            self.comparison.as_ref().filter(|it| (it.requested || it.after_gap || it.after_rollback) && it.finished);
        verification.map_or(0, |it| it.different.saturating_sub(it.repaired))
    }

    /// Whether a comparison or a retry is running.
    pub fn is_busy(&self) -> bool {
        self.retrying || self.comparison.as_ref().is_some_and(|comparison| !comparison.finished)
    }
}

/// A comparison of a bucket's listing with that of its replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Comparison {
    /// The id of the comparison. Pass it as `plan` to repair the differences.
    #[serde(default)]
    pub id: String,
    /// When it was started, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// Whether an administrator or the daily schedule started this comparison. Other comparisons deliberately keep the keys that
    /// only the replica has.
    pub requested: bool,
    /// Whether it was started because changes had been missed.
    #[serde(default)]
    pub after_gap: bool,
    /// Whether this cluster's metadata was once recovered or rolled back. A differing object at the replica may then be newer
    /// than the bucket's, and its only copy.
    pub after_rollback: bool,
    /// Whether keys that are known to be delivered are compared only by their entries in the listings. If not, the comparison is
    /// deep: it sends the replica a request for every key.
    pub by_listings: bool,
    /// Whether it repairs the differences.
    pub repair: bool,
    /// Whether it has reached the last key.
    pub finished: bool,
    /// The keys that it has compared.
    pub compared: u64,
    /// The keys that differed.
    pub different: u64,
    /// The differing keys that only the bucket has.
    #[serde(default)]
    pub missing: u64,
    /// The differing keys that only the replica has.
    #[serde(default)]
    pub extra: u64,
    /// The differences that it has repaired.
    pub repaired: u64,
    /// Up to 100 of the keys that differed. If more differ, those that exist at the replica are listed in preference to those
    /// that it lacks.
    pub differences: Vec<ReplicaDifference>,
}

impl Comparison {
    /// Whether this comparison can be the plan of a later repair: it has finished, and was not a repair itself.
    pub fn is_plan(&self) -> bool {
        self.finished && !self.repair
    }
}

/// A key that differs between a bucket and its replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaDifference {
    /// The object key.
    pub key: String,
    /// How it differs.
    pub kind: ReplicaDifferenceKind,
}

/// How a key differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaDifferenceKind {
    /// Only the bucket has it.
    Missing,
    /// Only the replica has it.
    Extra,
    /// Both have it, with different contents.
    Different,
}

display_as_json!(ReplicaDifferenceKind);

/// Names a consumer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConsumerRequest {
    /// The bucket's name.
    pub bucket: String,
    /// The target's name.
    pub target: String,
}

/// Starts a comparison.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VerifyReplicaRequest {
    /// The bucket's name.
    pub bucket: String,
    /// The target's name.
    pub target: String,
    /// Whether to repair the differences, instead of only reporting them.
    #[serde(default)]
    pub repair: bool,
    /// Required with `repair`: the `id` of the last comparison, which must have finished and repaired nothing. The repair
    /// overwrites and deletes only objects that this comparison has found, and that have not changed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// Whether to send a request for each key. That also finds metadata, tags and locks changed at the replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deep: Option<bool>,
}

/// A change that the target refused permanently, or that cannot be sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeliveryFailure {
    /// The object key.
    pub key: String,
    /// When it failed, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Why it failed.
    pub reason: String,
}

/// Totals over the consumers of one target.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConsumerTotals {
    /// The target's name.
    pub target: String,
    /// What they send.
    pub kind: ConsumerKind,
    /// Their number.
    pub consumers: u64,
    /// The number of consumers whose latest attempt failed.
    pub failing: u64,
    /// The error of one of those.
    pub last_error: Option<String>,
    /// The largest `lag_seconds`.
    pub lag_seconds: u64,
    /// The sum of `sent`.
    pub sent: u64,
    /// The sum of `sent_bytes`.
    pub sent_bytes: u64,
    /// The number of consumers that have a gap (missed changes).
    pub gaps: u64,
    /// The differences that remain after each consumer's latest requested comparison with its replica.
    pub differences: u64,
    /// The sum of `failures` and `failures_unlisted`.
    pub failures: u64,
}

/// A summary of the data that leaves or enters the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Transfers {
    /// One entry for each target that has consumers.
    pub targets: Vec<ConsumerTotals>,
    /// The migrations that have not been finished or cancelled. The other fields cover only these.
    pub migrations: u64,
    /// The number of migrations whose latest attempt failed.
    pub migrations_failing: u64,
    /// The object versions that the latest copy pass of each migration has completed.
    pub migrated_versions: u64,
    /// The size of those versions.
    pub migrated_bytes: u64,
    /// The keys that could not be copied, or that differ from the source.
    pub migration_findings: u64,
    /// The buckets with objects that still exist only in the source files of a migration.
    pub buckets_in_files: u64,
    /// The size of the source files that migrations have pruned, including migrations that have ended.
    pub pruned_bytes: u64,
    /// What remains to be done after the reporting node has taken over MinIO's drives.
    pub takeover_warnings: Vec<String>,
}
