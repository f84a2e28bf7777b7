//! Consumers: the durable cursors by which a bucket's changes reach a target (invariant 26), and what they could not deliver.
//!
//! ```text
//! change rows   removed | kept for others | not delivered yet
//!                  feed start           cursor
//! ```
//! A cursor before the start of the feed is in a **gap**.

use cairn_core::{BucketId, BucketName, LogIndex, ObjectKey, SessionId, VersionId, WallTime};
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row, write_terminated};
use crate::rows::change::ChangeRow;
use crate::rows::history::bucket_prefix;
use crate::rows::identity::EntityId;
use crate::rows::notification::NotificationRule;
use crate::rows::object::ObjectRow;
use crate::rows::replica_marker::{Mismatch, ReplicaMarker};
use crate::rows::replication::ReplicationRule;

/// The limit on the targets of one bucket, because one operation must read and write all their consumer rows.
pub const CONSUMERS_MAX: usize = 8;

/// The most failure rows of a consumer.
pub const FAILURES_MAX: u32 = 1000;

/// The most failure rows of a bucket. One operation must be able to remove them all.
pub const BUCKET_FAILURES_MAX: u32 = 3000;

/// Longer error messages are truncated.
pub const REASON_BYTES_MAX: usize = 512;

/// The limit on the differences that a comparison lists. `DIFFERENCES_BYTES_MAX` also limits their total size.
pub const DIFFERENCES_MAX: usize = 100;
pub(crate) const DIFFERENCES_BYTES_MAX: usize = 12 * 1024;

/// The most unfinished multipart uploads to a replica that are recorded for the consumer's next worker to resume.
pub const UPLOADS_MAX: usize = 16;
pub const UPLOAD_ID_BYTES_MAX: usize = 512;

/// The rules that name a consumer's target.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Rules {
    #[n(0)]
    Notification(#[n(0)] Vec<NotificationRule>),
    /// Only those that are enabled.
    #[n(1)]
    Replication(#[n(0)] Vec<ReplicationRule>),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ConsumerError {
    /// The first of the consecutive errors.
    #[n(0)]
    pub since: WallTime,
    #[n(1)]
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum DifferenceKind {
    /// The target lacks the key.
    #[n(0)]
    Missing,
    /// Only the target has the key.
    #[n(1)]
    Extra,
    #[n(2)]
    Different,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Difference {
    #[n(0)]
    pub key: String,
    #[n(1)]
    pub kind: DifferenceKind,
    #[n(2)]
    pub repaired: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum ComparisonCause {
    /// The consumer is new, its rules have changed, or a correction of the time has affected the bucket's Object Locks.
    #[n(0)]
    Configured,
    #[n(1)]
    Gap,
    /// A verification that an administrator requested, or the daily verification.
    #[n(2)]
    Verify,
}

/// A pass over the listings of a bucket and its replica.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Comparison {
    /// The position of the operation that started it.
    #[n(0)]
    pub id: VersionId,
    #[n(1)]
    pub cause: ComparisonCause,
    #[n(2)]
    pub repair: bool,
    #[n(3)]
    pub started: WallTime,
    #[n(4)]
    pub finished: Option<WallTime>,
    /// The last key that was compared.
    #[n(5)]
    pub after: Option<String>,
    /// Whether the consumer missed changes (a gap) during this comparison, so that another must follow.
    #[n(6)]
    pub repeat: bool,
    #[n(7)]
    pub compared: u64,
    #[n(8)]
    pub missing: u64,
    #[n(9)]
    pub extra: u64,
    #[n(10)]
    pub different: u64,
    #[n(11)]
    pub repaired: u64,
    /// The first differences found. Repaired ones are listed only if an administrator asked for the comparison.
    #[n(12)]
    pub differences: Vec<Difference>,
    /// For a key that has not changed after this position, matching listing entries are taken as proof that the replica is equal.
    /// If this is `None`, the pass is **deep**: it sends a request to the target for every key.
    #[n(13)]
    pub delivered_through: Option<VersionId>,
    /// The index at which the last deep pass started. `None` if a key has since failed or was left different.
    #[n(14)]
    pub baseline: Option<LogIndex>,
}

/// An unfinished multipart upload at a replica.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaUpload {
    #[n(0)]
    pub key: ObjectKey,
    /// The target's upload id.
    #[n(1)]
    pub id: String,
    /// Identifies the object version, the part size and the headers with which the upload was created.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub fingerprint: [u8; 32],
}

impl ReplicaUpload {
    pub fn are_bounded(uploads: &[Self]) -> bool {
        uploads.len() <= UPLOADS_MAX && uploads.iter().all(|upload| upload.id.len() <= UPLOAD_ID_BYTES_MAX)
    }
}

/// One bucket's deliveries to one target. The row has all that a worker needs, so that it can outlive the bucket.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ConsumerRow {
    #[n(0)]
    pub bucket_name: BucketName,
    #[n(1)]
    pub account: EntityId,
    #[n(2)]
    pub rules: Rules,
    #[n(3)]
    pub created: VersionId,
    /// The position at which the rules last changed.
    #[n(4)]
    pub configured: VersionId,
    /// Every change up to here was delivered, is not selected by the rules, has failed, or was in a reported gap.
    #[n(5)]
    pub cursor: VersionId,
    /// The position at which the bucket was deleted. The row is removed when the cursor reaches it.
    #[n(6)]
    pub closed: Option<VersionId>,
    /// The number of events sent or, for replication, of objects and deletes sent.
    #[n(7)]
    pub delivered: u64,
    #[n(8)]
    pub bytes: u64,
    #[n(9)]
    pub last_delivery: Option<WallTime>,
    #[n(10)]
    pub error: Option<ConsumerError>,
    #[n(11)]
    pub gaps: u64,
    /// The time of the last gap, until an administrator has acknowledged it or a comparison has repaired it.
    #[n(12)]
    pub last_gap: Option<WallTime>,
    /// The number of its [`FailureRow`]s.
    #[n(13)]
    pub failures: u32,
    /// The number of failures that have no [`FailureRow`], because the limit on those rows was reached.
    #[n(14)]
    pub unlisted_failures: u64,
    /// The position at which an administrator asked to retry the failures, until that is done.
    #[n(15)]
    pub retry: Option<VersionId>,
    /// The running or last comparison. A notification consumer has none.
    #[n(16)]
    pub comparison: Option<Comparison>,
    /// The expected state of the marker in the replica's bucket. Only workers of release 0.2.0 maintain it.
    #[n(17)]
    pub marker: Option<ReplicaMarker>,
    /// The only session that may report progress; it may have ended. `None` stands for the holder of the events lease.
    #[n(18)]
    pub worker: Option<SessionId>,
    #[n(19)]
    pub uploads: Option<Vec<ReplicaUpload>>,
}

impl ConsumerRow {
    pub fn is_replication(&self) -> bool {
        matches!(self.rules, Rules::Replication(_))
    }

    pub fn mismatch(&self) -> Option<Mismatch> {
        self.marker.as_ref()?.mismatch
    }

    pub fn running_comparison(&self) -> Option<&Comparison> {
        self.comparison.as_ref().filter(|comparison| comparison.finished.is_none())
    }

    /// The first notification rule that selects the change.
    pub fn notification_rule(&self, change: &ChangeRow) -> Option<&NotificationRule> {
        let Rules::Notification(rules) = &self.rules else { return None };
        rules.iter().find(|rule| rule.matches(change))
    }

    /// The highest-priority replication rule that matches a key, given its newest version. Also `None` if that rule excludes the
    /// key, because the key is deleted or because its object is older than the consumer.
    pub fn replication_rule(&self, key: &str, newest: Option<&ObjectRow>) -> Option<&ReplicationRule> {
        let Rules::Replication(rules) = &self.rules else { return None };
        let object = newest.and_then(ObjectRow::object).map(|(attributes, _)| attributes);
        let rule = rules.iter().rev().filter(|rule| rule.matches(key, object)).max_by_key(|rule| rule.priority)?;
        let is_excluded = |row: &ObjectRow| rule.existing == Some(false) && row.revision() < self.created;
        (!newest.is_some_and(is_excluded) && (object.is_some() || rule.replicates_deletes())).then_some(rule)
    }
}

impl Row for ConsumerRow {
    const TABLE: Table = Table::Consumer;
    /// The bucket and the target's name.
    type Key = (BucketId, String);

    fn weight(&self) -> usize {
        let rules: usize = match &self.rules {
            Rules::Notification(rules) => rules.iter().map(NotificationRule::weight).sum::<usize>(),
            Rules::Replication(rules) => rules.iter().map(ReplicationRule::weight).sum::<usize>(),
        };
        let comparison = |it: &Comparison| {
            it.after.as_ref().map_or(0, String::len) + it.differences.iter().map(|it| it.key.len() + 8).sum::<usize>()
        };
        let marker = self.marker.as_ref().map_or(0, ReplicaMarker::weight);
        let uploads = self.uploads.iter().flatten().map(|it| 48 + it.key.as_str().len() + it.id.len()).sum::<usize>();
        512 + REASON_BYTES_MAX + rules + marker + uploads + self.comparison.as_ref().map_or(0, comparison)
    }

    cbor_row!();
}

/// The last change of a key that a consumer could not deliver.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct FailureRow {
    #[n(0)]
    pub key: ObjectKey,
    /// The position of the change, or the revision of the version.
    #[n(1)]
    pub position: VersionId,
    /// The state machine replaces the reported time with its own.
    #[n(2)]
    pub time: WallTime,
    #[n(3)]
    pub reason: String,
    /// The time that the worker reported, if it is later than `time`. A retried delete needs it for its stamp.
    #[n(4)]
    pub stamp_time: Option<WallTime>,
}

impl FailureRow {
    pub fn new(key: ObjectKey, position: VersionId, reason: String) -> Self {
        Self { key, position, time: WallTime(0), reason, stamp_time: None }
    }

    /// The key of a failure row. It holds a hash of the object key, which may be long, so that one operation can remove all
    /// failures without exceeding its byte limit.
    pub fn id(bucket: BucketId, target: &str, key: &ObjectKey) -> <Self as Row>::Key {
        let hash = blake3::hash(key.as_str().as_bytes());
        (bucket, target.into(), *hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }

    /// The prefix of a consumer's failures.
    pub fn prefix(bucket: BucketId, target: &str) -> Vec<u8> {
        let mut prefix = bucket_prefix(Table::Failure, bucket);
        write_terminated(target.as_bytes(), &mut prefix);
        prefix
    }
}

impl Row for FailureRow {
    const TABLE: Table = Table::Failure;
    type Key = (BucketId, String, [u8; 16]);

    fn weight(&self) -> usize {
        48 + self.key.as_str().len() + self.reason.len() + self.stamp_time.map_or(0, |_| 9)
    }

    cbor_row!();
}
