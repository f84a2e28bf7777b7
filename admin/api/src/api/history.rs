//! Bucket history: settings, snapshots, diffs, rewinds, forks and deleted buckets.
//!
//! A *moment* is a UTC time such as `20261225t180000z`, a log index such as `i4711`, or the name of a snapshot.

use cairn_core::WallTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::bucket::present;

/// Formats a time as a moment, such as `20261225t180000z`.
pub fn moment_at(time: WallTime) -> String {
    crate::format::timestamp(time).replace(".000Z", "Z").replace(['-', ':', '.'], "").to_lowercase()
}

/// The inverse of [`moment_at`]. `None` if the moment is not a time.
pub fn time_of_moment(moment: &str) -> Option<WallTime> {
    let format = time::macros::format_description!(
        version = 2,
        "[year][month][day]t[hour][minute][second][optional [[subsecond digits:3]]]z"
    );
    let time = time::PrimitiveDateTime::parse(moment, format).ok()?.assume_utc();
    u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok().map(WallTime)
}

/// Converts an RFC 3339 time or an age such as `2h ago` to a moment. Other text is only lowercased: the server validates it.
pub fn parse_moment(text: &str, now: WallTime) -> Result<String, &'static str> {
    if text.contains(':') {
        let time = crate::format::parse_timestamp(text);
        return time
            .map(moment_at)
            .ok_or("expected a time with a zone, such as 2026-12-25T18:00:00Z or 2026-12-25T19:00:00+01:00");
    }
    Ok(match crate::format::duration::parse(text.strip_suffix("ago").unwrap_or(text).trim_end()) {
        Ok(age) => moment_at(WallTime(now.0.saturating_sub(age.saturating_mul(1000)))),
        Err(_) => text.to_ascii_lowercase(),
    })
}

/// Selects a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BucketRequest {
    /// The bucket name.
    pub bucket: String,
}

/// How much of its past a bucket keeps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HistorySettings {
    /// How long every moment stays readable. With 0, only snapshots are kept.
    pub window_seconds: u64,
    /// History younger than this is kept even if it exceeds `limit_bytes` or the drives are full; writes are refused instead.
    pub guaranteed_seconds: u64,
    /// The most space that history may hold.
    pub limit_bytes: Option<u64>,
    /// The schedule of automatic snapshots.
    pub schedule: Option<SnapshotSchedule>,
}

/// Automatic snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SnapshotSchedule {
    /// The interval.
    pub every_seconds: u64,
    /// How many are kept.
    pub keep: u32,
    /// Whether only an administrator can delete the scheduled snapshots, or weaken the schedule.
    #[serde(default)]
    pub protected: bool,
}

/// A change of [`HistorySettings`]. An omitted field is unchanged, and null removes a limit or a schedule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SettingsChange {
    /// How long every moment stays readable. It is required to enable history.
    pub window_seconds: Option<u64>,
    /// The guaranteed age, at most the window. When history is enabled, it defaults to the window.
    pub guaranteed_seconds: Option<u64>,
    /// The limit.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub limit_bytes: Option<Option<u64>>,
    /// The schedule.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Option<SnapshotSchedule>>,
    /// Switches history off and releases the kept history. It cannot be combined with the other fields.
    pub off: bool,
}

/// Changes the history or the change feed of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetHistoryRequest {
    /// The bucket name.
    pub bucket: String,
    /// The change of its history.
    #[serde(default)]
    pub settings: SettingsChange,
    /// The retention of the change feed. If it is omitted it is unchanged, and null removes it.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub feed_seconds: Option<Option<u64>>,
}

/// The history that new buckets get.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DefaultHistory {
    /// Null if they get none.
    pub settings: Option<HistorySettings>,
}

/// The state of a bucket's history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketHistory {
    /// The bucket name.
    pub bucket: String,
    /// The bucket id.
    pub id: String,
    /// Null if history is off.
    pub settings: Option<HistorySettings>,
    /// The change feed's own retention. With history, the feed lasts at least as long as the history window.
    pub feed_seconds: Option<u64>,
    /// The space that history holds.
    pub bytes: u64,
    /// Whether that has reached the limit.
    pub at_limit: bool,
    /// The number of snapshots.
    pub snapshots: u64,
    /// The oldest moment that is readable without a snapshot; null if history is off.
    pub oldest: Option<ResolvedMoment>,
    /// The present.
    pub now: ResolvedMoment,
    /// The running or the most recent rewind or fork.
    pub job: Option<HistoryJob>,
    /// Whether the caller can weaken these settings and delete protected snapshots.
    pub caller_is_administrator: bool,
    /// Whether the bucket has Object Lock. Only an administrator sees removed versions that were locked.
    pub has_object_lock: bool,
}

/// A point in a bucket's history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResolvedMoment {
    /// The log index.
    pub index: u64,
    /// A time at which the bucket had this content, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

impl ResolvedMoment {
    /// The text that selects exactly this point in history when it is passed as a moment.
    pub fn moment(&self) -> String {
        format!("i{}", self.index)
    }
}

/// Selects a moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MomentRequest {
    /// The bucket name.
    pub bucket: String,
    /// The moment.
    pub at: String,
}

/// A moment, and the read-only alias through which S3 clients read it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MomentAlias {
    /// The moment.
    pub at: ResolvedMoment,
    /// The name to use in place of the bucket's.
    pub alias: String,
}

/// Selects the keys whose changes are summarized.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ActivityRequest {
    /// The bucket name.
    pub bucket: String,
    /// Only keys with this prefix.
    pub prefix: Option<String>,
}

/// When keys changed. The readable past is divided into 100 intervals.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketActivity {
    /// The first change in each interval that has one, in milliseconds since the Unix epoch.
    pub times_ms: Vec<u64>,
    /// Whether changes may be missing, because the search reached its limit while skipping changes outside the prefix.
    pub is_partial: bool,
}

/// Creates a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateSnapshotRequest {
    /// The bucket name.
    pub bucket: String,
    /// Its name; by default one is made from the time.
    pub name: Option<String>,
    /// The moment; by default the present.
    pub at: Option<String>,
    /// Whether only an administrator can delete it.
    #[serde(default)]
    pub protected: bool,
}

/// Selects a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SnapshotRequest {
    /// The bucket name.
    pub bucket: String,
    /// The name of the snapshot.
    pub name: String,
}

/// A moment that stays readable until the snapshot is deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketSnapshot {
    /// Its name.
    pub name: String,
    /// The log index that the snapshot keeps readable, and the time at which the snapshot was created.
    pub at: ResolvedMoment,
    /// The read-only alias through which S3 clients read it.
    pub alias: String,
    /// Whether only an administrator can delete it.
    pub protected: bool,
    /// Whether the schedule created it, and will delete it.
    pub scheduled: bool,
    /// When it will be deleted, in milliseconds since the Unix epoch. Only the snapshot that was taken before a rewind expires.
    pub expires_ms: Option<u64>,
}

/// Selects a page of the keys whose current object differs between two moments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiffRequest {
    /// The bucket name.
    pub bucket: String,
    /// The first moment.
    pub from: String,
    /// The second moment; by default the present. For later pages, pass the log indexes that the first page returned.
    pub to: Option<String>,
    /// Only keys with this prefix.
    pub prefix: Option<String>,
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// A page of a diff. It can be empty although more pages follow.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiffPage {
    /// The first moment.
    pub from: ResolvedMoment,
    /// The second moment.
    pub to: ResolvedMoment,
    /// The keys that differ, in the order of their changes or of their names.
    pub keys: Vec<KeyDiff>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// A key that differs between two moments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyDiff {
    /// The key.
    pub key: String,
    /// How it differs.
    pub change: KeyChange,
    /// Its size at the first moment; null if it was added.
    pub old_size: Option<u64>,
    /// Its size at the second moment; null if it was deleted.
    pub new_size: Option<u64>,
    /// When the object of the second moment was written, in milliseconds since the Unix epoch; null if it was deleted.
    pub new_modified_ms: Option<u64>,
}

/// How a key differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyChange {
    /// It exists only at the second moment.
    Added,
    /// Its content, tags or ACL differ.
    Changed,
    /// It exists only at the first moment.
    Deleted,
}

display_as_json!(KeyChange);

/// Selects a page of the keys that have no current object, but had one at a readable moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeletedObjectsRequest {
    /// The bucket name.
    pub bucket: String,
    /// Only keys with this prefix.
    pub prefix: Option<String>,
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// A page of deleted objects. It can be empty although more pages follow.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeletedObjectPage {
    /// The objects, ordered by key.
    pub objects: Vec<DeletedObject>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// The last readable object of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeletedObject {
    /// The key.
    pub key: String,
    /// Its size.
    pub size: u64,
    /// The last moment at which it can be read.
    pub moment: String,
    /// When it was removed, in milliseconds since the Unix epoch; null if that was before the history window.
    pub deleted_ms: Option<u64>,
}

/// Selects a page of the plan of a rewind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlanRewindRequest {
    /// The bucket name.
    pub bucket: String,
    /// The moment to return to. For later pages and the rewind itself, pass the log index that the first page returned.
    pub to: String,
    /// Only keys with this prefix.
    pub prefix: Option<String>,
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// The effect of a rewind on one page of keys. A client adds up all pages to get the whole plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RewindPlan {
    /// The moment to return to.
    pub to: ResolvedMoment,
    /// The number of keys that get their former object back.
    pub restore: u64,
    /// The total size of those objects.
    pub restore_bytes: u64,
    /// The number of keys that are deleted because they did not exist at the chosen moment.
    pub delete: u64,
    /// The total size of their objects.
    pub delete_bytes: u64,
    /// The number of restored objects whose ACL makes them public.
    pub public: u64,
    /// Whether keys below `.iceberg/` change. That is safe only while no engine writes to the tables.
    pub changes_tables: bool,
    /// By how many bytes the usage that counts toward quotas grows.
    pub growth_bytes: i64,
    /// By how many versions it grows.
    pub growth_objects: i64,
    /// The bytes still available under the quotas of the bucket and its account; null without a quota.
    pub quota_free_bytes: Option<u64>,
    /// The number of further versions that those quotas allow; null without a quota.
    pub quota_free_objects: Option<u64>,
    /// How large `restore_bytes` may be under the quotas of the account and of the caller. The versions that the rewind replaces
    /// stay in history, and still count. Null without such a quota, and for an administrator.
    pub restore_free_bytes: Option<u64>,
    /// Up to 20 keys, as a diff from the present to the moment.
    pub sample: Vec<KeyDiff>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

impl RewindPlan {
    pub const SAMPLE_MAX: usize = 20;

    /// Adds the next page.
    pub fn add(&mut self, page: Self) {
        self.restore += page.restore;
        self.restore_bytes = self.restore_bytes.saturating_add(page.restore_bytes);
        self.delete += page.delete;
        self.delete_bytes = self.delete_bytes.saturating_add(page.delete_bytes);
        self.public += page.public;
        self.changes_tables |= page.changes_tables;
        self.growth_bytes = self.growth_bytes.saturating_add(page.growth_bytes);
        self.growth_objects += page.growth_objects;
        self.sample.extend(page.sample);
        self.sample.truncate(Self::SAMPLE_MAX);
        self.next = page.next;
    }

    /// Whether a quota would refuse some of the keys.
    pub fn exceeds_quota(&self) -> bool {
        let exceeds = |growth: i64, free: Option<u64>| free.is_some_and(|free| i128::from(growth) > free.into());
        exceeds(self.growth_bytes, self.quota_free_bytes)
            || exceeds(self.growth_objects, self.quota_free_objects)
            || self.restore_free_bytes.is_some_and(|free| self.restore_bytes > free)
    }
}

/// Starts a rewind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartRewindRequest {
    /// The bucket name.
    pub bucket: String,
    /// The moment to return to.
    pub to: String,
    /// Only keys with this prefix.
    pub prefix: Option<String>,
}

/// Selects a page of the objects to restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreObjectsRequest {
    /// The bucket name.
    pub bucket: String,
    /// Only keys with this prefix.
    pub prefix: Option<String>,
    /// The moment whose objects are restored. By default, each deleted key gets its last object. For later pages and the restore
    /// itself, pass the `to` of the plan's first page.
    pub to: Option<String>,
    /// Whether to also replace the objects that have been overwritten since `to`.
    #[serde(default)]
    pub changed: bool,
    /// The `index` of the plan's first page. Objects that were written later are not replaced.
    pub planned_index: Option<u64>,
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// Where restored objects come from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ObjectSource {
    /// The bucket's history.
    #[default]
    History,
    /// Its noncurrent versions.
    Versions,
    /// Its history, and its versions for the keys that history does not have.
    Both,
}

/// The effect of a restore on one page of keys. A client adds up all pages to get the whole plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestorePlan {
    /// Where the objects come from.
    pub source: ObjectSource,
    /// The requested moment, in a form that keeps its meaning.
    pub to: Option<String>,
    /// The log index at which the plan was made.
    pub index: u64,
    /// How many of the restored objects replace a current one.
    pub replace: u64,
    /// How long history guarantees to keep the replaced objects. Null in a versioned bucket, which keeps them as versions.
    pub replaced_kept_seconds: Option<u64>,
    /// The first few keys that are left out, because they have too many delete markers or later versions to be searched.
    #[serde(default)]
    pub unsearched: Vec<String>,
    /// The keys, as in the plan of a rewind. None is deleted.
    pub keys: RewindPlan,
}

impl RestorePlan {
    /// Adds the next page.
    pub fn add(&mut self, page: Self) {
        self.replace += page.replace;
        self.unsearched.extend(page.unsearched);
        self.unsearched.truncate(RewindPlan::SAMPLE_MAX);
        self.keys.add(page.keys);
    }
}

/// The result of restoring one page of keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoredObjects {
    /// The number of objects that were restored.
    pub restored: u64,
    /// The number of keys that were left as they are, because a client has written them since the plan.
    pub skipped: u64,
    /// The number of keys that were refused, for example by a quota.
    pub refused: u64,
    /// The first few refused keys, each with the reason.
    pub exceptions: Vec<String>,
    /// The `after` value for the next page; null if nothing is left.
    pub next: Option<String>,
}

impl RestoredObjects {
    /// Adds the next page.
    pub fn add(&mut self, page: Self) {
        self.restored = self.restored.saturating_add(page.restored);
        self.skipped = self.skipped.saturating_add(page.skipped);
        self.refused = self.refused.saturating_add(page.refused);
        self.exceptions.extend(page.exceptions);
        self.exceptions.truncate(RewindPlan::SAMPLE_MAX);
        self.next = page.next;
    }
}

/// Creates a bucket with the versions that another had at a moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ForkRequest {
    /// The source.
    pub bucket: String,
    /// The name of the new bucket, in the source's account.
    pub name: String,
    /// The moment; by default the present.
    pub at: Option<String>,
}

/// Selects the rewind or fork job of a bucket. A fork's job belongs to the new bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobRequest {
    /// The bucket name.
    pub bucket: String,
    /// How many seconds to wait for the job to end, at most 20.
    pub wait: Option<u64>,
}

/// A rewind or a fork.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HistoryJob {
    /// What it does.
    pub kind: HistoryJobKind,
    /// Whether it has ended.
    pub state: HistoryJobState,
    /// Whether the job began before a disaster recovery, and waits until the recovery is finished.
    pub awaits_recovery: bool,
    /// Whether it waits because an administrator has paused all rewinds and forks.
    pub is_paused: bool,
    /// The log index that it reads.
    pub source_index: u64,
    /// The prefix of a rewind.
    pub prefix: String,
    /// The snapshot that was taken before this rewind. To undo the rewind, rewind to that snapshot.
    pub undo: Option<String>,
    /// When that snapshot will be deleted, in milliseconds since the Unix epoch; null if it does not expire.
    pub undo_expires_ms: Option<u64>,
    /// When it started, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// The number of keys that a rewind has restored or deleted, or of versions that a fork has copied.
    pub done: u64,
    /// The number of keys that were left as they are, because a client wrote them after the start.
    pub skipped: u64,
    /// The number of keys or versions that were refused, for example by a quota.
    pub refused: u64,
    /// For the first few keys that were skipped or refused, the reason. It names the key if the caller may list the bucket's
    /// history.
    pub exceptions: Vec<String>,
}

/// What a job does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HistoryJobKind {
    /// It returns keys to an earlier moment.
    #[default]
    Rewind,
    /// It fills a new bucket.
    Fork,
}

display_as_json!(HistoryJobKind);

/// Whether a job has ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HistoryJobState {
    /// It has not.
    #[default]
    Running,
    /// It has visited every key.
    Finished,
    /// It was cancelled. What it had done remains.
    Cancelled,
}

display_as_json!(HistoryJobState);

/// Selects a page of deleted buckets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListDeletedRequest {
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// A page of the deleted buckets that the caller may see.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeletedBucketPage {
    /// The buckets, ordered by id.
    pub buckets: Vec<DeletedBucket>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// A deleted bucket whose history still exists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeletedBucket {
    /// The name that it had.
    pub name: String,
    /// Its id.
    pub id: String,
    /// The id of the account that owns it.
    pub owner: String,
    /// When it was deleted, in milliseconds since the Unix epoch.
    pub deleted_ms: u64,
    /// The space that its history holds.
    pub bytes: u64,
    /// The number of its snapshots.
    pub snapshots: u64,
}

/// Selects a deleted bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeletedBucketRequest {
    /// The name that it had.
    pub bucket: String,
    /// Its id. It is required if several deleted buckets had the name.
    pub id: Option<String>,
}

/// Brings a deleted bucket back, empty and private. A rewind refills it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UndeleteRequest {
    /// The name that it had.
    pub bucket: String,
    /// Its id. It is required if several deleted buckets had the name.
    pub id: Option<String>,
    /// Its new name; by default the old one. Another name also requires `cairn:ForkBucket`.
    pub name: Option<String>,
}

/// Removes the past of keys for good, also from snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PurgeHistoryRequest {
    /// The bucket name.
    pub bucket: String,
    /// The key.
    pub key: String,
    /// Whether `key` is a prefix.
    #[serde(default)]
    pub prefix: bool,
    /// The `next` value of the previous step.
    pub after: Option<String>,
}

/// The result of one step of a purge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PurgedHistory {
    /// The number of keys whose past is now gone.
    pub keys: u64,
    /// Whether this site is paired with another one, whose history is not purged.
    #[serde(default)]
    pub is_paired: bool,
    /// The `after` value for the next step; null if nothing is left.
    pub next: Option<String>,
}
