//! The operations on a bucket's history, and atomic groups.

use cairn_core::{BucketId, BucketName, LogIndex, ObjectKey, VersionId};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::rows::commit_token::CommitToken;
use crate::rows::history::HistorySettings;

/// Limit on the operations in an atomic group: 100 changes, each with a check of its source object.
pub const GROUP_MEMBERS_MAX: usize = 200;

/// Makes the next operations of the proposal succeed or fail together (invariant 25).
///
/// A member is a `PutObject`, `CompleteUpload`, `DeleteObject`, `SetObjectTags` or `CheckObject` in
/// the bucket. Members are applied in order, each with its own guard, budget, ordinal and outcome. Quotas are checked after the
/// last one.
///
/// On success the outcome is `Committed`. If a member is rejected, it gets its rejection, this operation gets
/// `MemberRejected`, and the other members get `DependencyRejected`. Any other rejection concerns the whole group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Atomic {
    #[n(0)]
    pub bucket: BucketId,
    #[n(1)]
    pub members: u16,
    /// If a group with this token was committed, nothing is applied, and the members get the outcomes of that group.
    #[n(2)]
    pub token: Option<CommitToken>,
}

/// In each variant, `administrator` is set if the gateway found that the caller may weaken the protection of history.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum HistoryChange {
    /// Replaces the settings by compare-and-set, also those of a deleted bucket. `None` switches history off, which is rejected
    /// while there are snapshots.
    #[n(0)]
    Configure {
        #[n(0)]
        from: Option<HistorySettings>,
        #[n(1)]
        to: Option<HistorySettings>,
        #[n(2)]
        administrator: bool,
    },
    /// Sets the retention of the change feed in seconds. With `None`, changes are kept only as long as history needs them.
    #[n(1)]
    SetFeed(#[n(0)] Option<u64>),
    /// The outcome is `SnapshotCreated`.
    #[n(2)]
    CreateSnapshot {
        #[n(0)]
        name: String,
        /// A readable index of the bucket's history. `None` means the index of the entry that carries this operation.
        #[n(1)]
        index: Option<LogIndex>,
        #[n(2)]
        protected: bool,
        #[n(3)]
        administrator: bool,
        /// Whether the daemon creates it for the bucket's schedule.
        #[n(4)]
        scheduled: bool,
    },
    #[n(3)]
    DeleteSnapshot {
        #[n(0)]
        name: String,
        #[n(1)]
        administrator: bool,
    },
    /// Creates a rewind job, and a snapshot with which the rewind can be undone. The outcome is `JobStarted`.
    #[n(4)]
    StartRewind {
        #[n(0)]
        index: LogIndex,
        #[n(1)]
        prefix: String,
        #[n(2)]
        administrator: bool,
    },
    /// Creates a bucket in the same account, and the job that fills it from this one. The outcome is `JobStarted`.
    #[n(5)]
    Fork {
        #[n(0)]
        name: BucketName,
        /// A readable index of the bucket's history. `None` means the index of the entry that carries this operation.
        #[n(1)]
        index: Option<LogIndex>,
        #[n(2)]
        administrator: bool,
    },
    /// Ends the running job with this id. What it has written stays.
    #[n(6)]
    CancelJob {
        #[n(0)]
        id: VersionId,
        #[n(1)]
        administrator: bool,
    },
    /// Restores a deleted bucket under a free name, empty and private. The outcome is `BucketCreated`.
    #[n(7)]
    Undelete(#[n(0)] BucketName),
    /// Releases past rows of a key, regardless of what protects them. Repeat it while the outcome is `Unfinished`.
    #[n(8)]
    PurgeKey(#[n(0)] ObjectKey),
    /// Advances the horizon, removes old change rows, and releases what deleted snapshots kept. The state machine decides what is
    /// due. Repeat it while the outcome is `Unfinished`.
    #[n(9)]
    Expire {
        /// Whether history older than the guaranteed age must expire early to free space.
        #[n(0)]
        low_on_space: bool,
    },
    /// Makes a key's current object what it was at the rewind's index. A key that is skipped or refused is recorded in the job,
    /// and the operation succeeds.
    #[n(10)]
    RevertKey {
        /// The job's current step.
        #[n(0)]
        step: VersionId,
        #[n(1)]
        key: ObjectKey,
    },
    /// Copies a version into the fork. The versions of a key must be copied newest first. A refusal is recorded in the job, and
    /// the operation succeeds.
    #[n(11)]
    CopyVersion {
        #[n(0)]
        step: VersionId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        version: VersionId,
    },
    /// Ends a step of a rewind or fork. It must be the last operation of the step's proposal. All operations of a step get the
    /// same rejection: `Conflict` if the step is over, or `InsufficientCapacity` if the job must wait for space.
    #[n(12)]
    AdvanceJob {
        #[n(0)]
        step: VersionId,
        /// `None` finishes the job.
        #[n(1)]
        cursor: Option<ByteVec>,
    },
    /// Records changes for a listener, during the next [`LISTEN_SECONDS`](crate::rows::history::LISTEN_SECONDS).
    #[n(13)]
    Listen,
    /// From version 13.
    #[n(14)]
    RestoreKey(#[n(0)] KeyRestore),
}

/// Writes an earlier object of a key again. It is rejected if the bucket would lose the data that it replaces.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct KeyRestore {
    #[n(0)]
    pub key: ObjectKey,
    #[n(1)]
    pub source: RestoreSource,
    /// The revision of the key's current object, or `None` if it has none. Any other state is rejected with `Conflict`.
    #[n(2)]
    pub replaces: Option<VersionId>,
    #[n(3)]
    pub administrator: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum RestoreSource {
    /// The key's object at a readable index of the bucket's history.
    #[n(0)]
    History(#[n(0)] LogIndex),
    /// A noncurrent version.
    #[n(1)]
    Version(#[n(0)] VersionId),
}

impl HistoryChange {
    /// The name, key and details for `cairn log`.
    pub(super) fn describe(&self) -> (&'static str, Option<&ObjectKey>, String) {
        let at = |index: &Option<LogIndex>| index.map_or_else(String::new, |index| format!(" index={index}"));
        match self {
            Self::Configure { to, .. } => ("ConfigureHistory", None, describe_settings(to.as_ref())),
            Self::SetFeed(retention) => ("SetFeed", None, format!("retention={}", retention.unwrap_or(0))),
            Self::CreateSnapshot { name, index, protected, .. } => {
                ("CreateSnapshot", None, format!("name={name}{} protected={protected}", at(index)))
            }
            Self::DeleteSnapshot { name, .. } => ("DeleteSnapshot", None, format!("name={name}")),
            Self::StartRewind { index, prefix, .. } => {
                ("StartRewind", None, format!("index={index} prefix={prefix:?}"))
            }
            Self::Fork { name, index, .. } => ("Fork", None, format!("name={name}{}", at(index))),
            Self::CancelJob { id, .. } => ("CancelJob", None, format!("job={id}")),
            Self::Undelete(name) => ("UndeleteBucket", None, format!("name={name}")),
            Self::PurgeKey(key) => ("PurgeKey", Some(key), String::new()),
            Self::Expire { low_on_space } => ("ExpireHistory", None, format!("low_on_space={low_on_space}")),
            Self::RevertKey { key, .. } => ("RevertKey", Some(key), String::new()),
            Self::CopyVersion { key, version, .. } => ("CopyVersion", Some(key), format!("version={version}")),
            Self::RestoreKey(restore) => ("RestoreKey", Some(&restore.key), String::new()),
            Self::Listen => ("Listen", None, String::new()),
            Self::AdvanceJob { cursor, .. } => ("AdvanceJob", None, format!("finished={}", cursor.is_none())),
        }
    }
}

pub(super) fn describe_settings(settings: Option<&HistorySettings>) -> String {
    let Some(HistorySettings { window, guaranteed, limit, schedule }) = settings else { return "off".to_owned() };
    let limit = limit.map_or_else(|| "none".to_owned(), |limit| limit.to_string());
    let schedule = schedule.map_or_else(String::new, |it| format!(" every={} keep={}", it.every, it.keep));
    format!("window={window} guaranteed={guaranteed} limit={limit}{schedule}")
}
