//! The results of operations, including the reasons for rejection.

use cairn_core::{BucketId, LogIndex, VersionId, WallTime};
use minicbor::{Decode, Encode};

use crate::rows::foreign_id::{ForeignId, format_version_id};
use crate::rows::limit::LimitScope;
use crate::rows::upload::UploadId;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    #[n(0)]
    Done,
    #[n(1)]
    BucketCreated(#[n(0)] BucketId),
    /// The new version is now the newest of its key.
    #[n(2)]
    Put {
        #[n(0)]
        version: VersionId,
        /// Whether this is the S3 null version.
        #[n(1)]
        null: bool,
        #[n(2)]
        modified: WallTime,
        /// The version's foreign id, if any. An import returns `None`, because its proposer already knows the id.
        #[n(3)]
        foreign_id: Option<ForeignId>,
    },
    /// Deleting a nonexistent key or version also succeeds.
    #[n(3)]
    Deleted {
        /// The version that was removed, or the delete marker that was created. `None` if there was nothing to delete.
        #[n(0)]
        version: Option<VersionId>,
        /// Whether this is the S3 null version.
        #[n(1)]
        null: bool,
        #[n(2)]
        marker: bool,
        /// The version's foreign id, if any. An import or a removal returns `None`, because the proposer knows the id.
        #[n(3)]
        foreign_id: Option<ForeignId>,
    },
    /// The operation had no effect.
    #[n(4)]
    Rejected(#[n(0)] Rejection),
    #[n(5)]
    UploadCreated(#[n(0)] UploadId),
    #[n(6)]
    PartPut {
        #[n(0)]
        modified: WallTime,
    },
    /// A version's tags, ACL, retention or legal hold changed.
    #[n(7)]
    AttributesUpdated {
        #[n(0)]
        version: VersionId,
        /// Whether this is the S3 null version.
        #[n(1)]
        null: bool,
        #[n(2)]
        foreign_id: Option<ForeignId>,
    },
    /// The node was assigned this Raft member id.
    #[n(8)]
    MemberAdded {
        #[n(0)]
        member: u64,
    },
    /// An operation that works in steps must be repeated.
    #[n(9)]
    Unfinished,
    #[n(10)]
    SnapshotCreated(#[n(0)] LogIndex),
    #[n(11)]
    JobStarted {
        /// The bucket that the job writes to.
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        id: VersionId,
    },
    /// All members of an atomic group have succeeded.
    #[n(12)]
    Committed {
        #[n(0)]
        index: LogIndex,
        /// Whether an earlier group had the same token. The index and the members' outcomes are then those of that group.
        #[n(1)]
        repeated: bool,
    },
}

impl Outcome {
    /// The id that clients see for the version that was added or changed. For a removal, use the id in the request instead.
    pub fn version_id(&self) -> Option<String> {
        match *self {
            Self::Put { version, null, .. }
            | Self::Deleted { version: Some(version), null, .. }
            | Self::AttributesUpdated { version, null, .. } => {
                Some(format_version_id(version, null, self.foreign_id()))
            }
            _ => None,
        }
    }

    pub(crate) fn foreign_id(&self) -> Option<&ForeignId> {
        match self {
            Self::Put { foreign_id, .. }
            | Self::Deleted { foreign_id, .. }
            | Self::AttributesUpdated { foreign_id, .. } => foreign_id.as_ref(),
            _ => None,
        }
    }
}

/// Why an operation had no effect.
///
/// A rewind or fork stores the message for each key that it could not write. The messages that a write or delete can produce are
/// therefore part of the state hash, and must not change.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum Rejection {
    #[n(0)]
    #[error("the cluster is already bootstrapped")]
    AlreadyBootstrapped,
    /// `Bootstrap` must be the first operation.
    #[n(1)]
    #[error("the cluster is not bootstrapped yet")]
    NotBootstrapped,
    #[n(2)]
    #[error("no such bucket")]
    NoSuchBucket,
    #[n(3)]
    #[error("the bucket already exists and is owned by {owner}")]
    BucketExists {
        #[n(0)]
        owner: String,
    },
    /// The bucket contains versions, delete markers or multipart uploads.
    #[n(4)]
    #[error("the bucket is not empty")]
    BucketNotEmpty,
    /// The operation or one of its conditions requires an object that does not exist.
    #[n(5)]
    #[error("no such key")]
    NoSuchKey,
    #[n(6)]
    #[error("no such version")]
    NoSuchVersion,
    #[n(7)]
    #[error("precondition failed")]
    PreconditionFailed,
    /// Register a new session and rewrite the uncommitted data.
    #[n(8)]
    #[error("the session has ended")]
    SessionEnded,
    /// The write is below its session's write watermark, or is spent.
    #[n(9)]
    #[error("the write is stale: its session can no longer commit it")]
    StaleWrite,
    /// Write these stripe positions to other drives and propose again.
    #[n(10)]
    #[error("{} stripe positions are on drives that are not active", positions.len())]
    DriveNotActive {
        #[n(0)]
        positions: Vec<u8>,
    },
    /// A compare-and-set failed. Read the current state and retry.
    #[n(11)]
    #[error("conflict with a concurrent change")]
    Conflict,
    /// The operation exceeds the row or byte limit (invariant 13). Split it into steps.
    #[n(12)]
    #[error("the operation is too large")]
    TooLarge,
    /// The operation is invalid in itself or for the current rows. This usually indicates a bug in the caller.
    #[n(13)]
    #[error("malformed operation: {reason}")]
    Malformed {
        #[n(0)]
        reason: String,
    },
    /// The drive's ledger still counts chunks (invariant 6).
    #[n(14)]
    #[error("the drive still holds {chunks} chunks")]
    DriveInUse {
        #[n(0)]
        chunks: u64,
    },
    /// The named drive, node, manifest or other entity does not exist.
    #[n(15)]
    #[error("unknown {what}")]
    Unknown {
        #[n(0)]
        what: String,
    },
    /// A session may still read or commit the chunk (invariant 7). Retry later.
    #[n(16)]
    #[error("garbage is not due for collection before log index {until}")]
    NotDue {
        /// The index that every session and voter must pass.
        #[n(0)]
        until: LogIndex,
    },
    #[n(17)]
    #[error("the lease is held by another session")]
    LeaseHeld,
    #[n(18)]
    #[error("the request is outside the session's deduplication window")]
    OutsideWindow,
    /// The operation depends on a rejected operation of the same proposal.
    #[n(19)]
    #[error("an earlier operation of the proposal was rejected")]
    DependencyRejected,
    /// The upload does not exist, or has been completed or aborted.
    #[n(20)]
    #[error("no such upload")]
    NoSuchUpload,
    /// The part is missing, or was replaced after the proposer read it. List the parts again and retry.
    #[n(21)]
    #[error("part {number} is missing or has been replaced")]
    PartChanged {
        #[n(0)]
        number: u16,
    },
    #[n(22)]
    #[error("the version is a delete marker")]
    IsDeleteMarker,
    /// Retention or a legal hold protects the version (invariant 12).
    #[n(30)]
    #[error("the version is protected by Object Lock")]
    Locked,
    #[n(31)]
    #[error("Object Lock is not enabled for the bucket")]
    ObjectLockNotEnabled,
    /// Object Lock can be enabled only on a versioned bucket, and versioning cannot be suspended afterwards.
    #[n(32)]
    #[error("Object Lock requires versioning to be enabled on the bucket")]
    VersioningRequired,
    #[n(290)]
    #[error("the bucket may have data in a remote storage class, and the external backup is not locked")]
    RemoteDataNotLocked,
    /// A credential, policy, bucket configuration or object that authorized the request has changed. Authorize it again.
    #[n(33)]
    #[error("the authorization is no longer valid")]
    AuthorizationChanged,
    #[n(54)]
    #[error("the bucket's quota of {limit} {unit} would be exceeded")]
    QuotaExceeded {
        #[n(0)]
        limit: u64,
        #[n(1)]
        unit: QuotaUnit,
    },
    /// A node has no space for more rows. Delete objects or add drives.
    #[n(85)]
    #[error("the metadata drives of a node are full")]
    InsufficientCapacity,
    /// The node is still a Raft member or has an active drive.
    #[n(55)]
    #[error("the node is still in use: {what}")]
    NodeInUse {
        #[n(0)]
        what: String,
    },
    /// The chunk may hold data that a rollback removed from the metadata. Only an operator can purge it.
    #[n(90)]
    #[error("the chunk is quarantined")]
    Quarantined,
    #[n(91)]
    #[error("the limit of {limit} buckets for this account is reached")]
    TooManyBuckets {
        #[n(0)]
        limit: u64,
    },
    /// Another entity of the same kind, or another access key, has this name.
    #[n(100)]
    #[error("the name is already in use")]
    NameTaken,
    #[n(101)]
    #[error("it is still in use by {by}")]
    EntityInUse {
        #[n(0)]
        by: String,
    },
    #[n(102)]
    #[error("the limit of {limit} {what} is reached")]
    LimitExceeded {
        #[n(0)]
        what: String,
        #[n(1)]
        limit: u64,
    },
    #[n(103)]
    #[error("the last enabled root key cannot be disabled or removed")]
    LastRootKey,
    #[n(110)]
    #[error("the {}'s quota of {limit} {unit} would be exceeded", if *account { "account" } else { "user" })]
    EntityQuotaExceeded {
        /// Whether it is the quota of the bucket's account, as opposed to that of the writing user.
        #[n(0)]
        account: bool,
        #[n(1)]
        limit: u64,
        #[n(2)]
        unit: QuotaUnit,
    },
    /// The uploading user has a quota but did not start the upload, so the part would not count against that quota.
    #[n(111)]
    #[error("a user with a storage quota can add parts only to uploads that this user started")]
    ForeignUpload,
    #[n(150)]
    #[error("history is not enabled for the bucket")]
    NoHistory,
    #[n(151)]
    #[error("history has expired; the oldest readable log index is {oldest}")]
    HistoryExpired {
        #[n(0)]
        oldest: LogIndex,
    },
    #[n(152)]
    #[error("the bucket's history has reached its limit of {limit} bytes, and none of it may expire yet")]
    HistoryFull {
        #[n(0)]
        limit: u64,
    },
    #[n(220)]
    #[error(
        "the {}'s quota of {limit} bytes would be exceeded, counting history and change feeds; shorten them, delete snapshots, \
         or ask an administrator to raise the quota",
        if *account { "account" } else { "user" }
    )]
    HistoryQuotaExceeded {
        #[n(0)]
        account: bool,
        #[n(1)]
        limit: u64,
    },
    #[n(153)]
    #[error("history cannot be switched off while the bucket has snapshots or is being rewound or forked")]
    HistoryInUse,
    #[n(154)]
    #[error("only an administrator can {action}")]
    AdministratorRequired {
        #[n(0)]
        action: String,
    },
    #[n(155)]
    #[error("the bucket is being rewound")]
    JobRunning,
    #[n(156)]
    #[error("the bucket is a fork that is not complete yet")]
    BucketFilling,
    /// The outcome of the rejected member gives the reason.
    #[n(157)]
    #[error("member {member} of the atomic group was rejected")]
    MemberRejected {
        /// Counted from 0.
        #[n(0)]
        member: u64,
    },
    #[n(158)]
    #[error("the idempotency token was used for another request")]
    TokenReused,
    #[n(159)]
    #[error("there is no target {name} of the required kind that this bucket may use")]
    TargetUnavailable {
        #[n(0)]
        name: String,
    },
    /// A replicated change is older than the key's current state (invariant 27).
    #[n(160)]
    #[error("the key has a more recent change")]
    Superseded,
    #[n(161)]
    #[error("a comparison that repairs the replica is running")]
    ComparisonRunning,
    /// Returned only if the bucket is permitted to use the target. Otherwise the rejection is `TargetUnavailable`.
    #[n(162)]
    #[error("this bucket cannot replicate to the target {name}: {reason}")]
    TargetUnsuitable {
        #[n(0)]
        name: String,
        #[n(1)]
        reason: String,
    },
    #[n(165)]
    #[error("the bucket is being migrated; finish or cancel the migration first")]
    Migrating,
    #[n(166)]
    #[error("the bucket is not being migrated")]
    NotMigrating,
    /// See [`USAGE_BYTES_MAX`](crate::rows::bucket::USAGE_BYTES_MAX).
    #[n(200)]
    #[error("the {of} would exceed 16 PiB, counting every copy in full; this limit cannot be raised")]
    UsageLimitExceeded {
        #[n(0)]
        of: String,
    },
    #[n(310)]
    #[error("this site is not the primary, and accepts no changes; send them to {0}")]
    NotPrimary(#[n(0)] String),
    #[n(311)]
    #[error("the primary site and its standby are switching roles")]
    SwitchingSites,
    #[n(312)]
    #[error("the bucket has unfinished changes from another site; see `cairn standby status`")]
    BucketInRound,
    /// The operation is not allowed because of the pairing with another site. The string gives the reason.
    #[n(313)]
    #[error("{0}")]
    Paired(#[n(0)] String),
}

impl Rejection {
    pub(crate) fn usage_limit_exceeded(scope: LimitScope) -> Self {
        let of = match scope {
            LimitScope::Bucket(_) => "bucket",
            LimitScope::Entity(id) if id.is_account() => "account",
            LimitScope::Entity(_) => "user",
        };
        Self::UsageLimitExceeded { of: of.into() }
    }

    pub fn quota_exceeded(scope: LimitScope, limit: u64, unit: QuotaUnit) -> Self {
        match scope {
            LimitScope::Bucket(_) => Self::QuotaExceeded { limit, unit },
            LimitScope::Entity(id) => Self::EntityQuotaExceeded { account: id.is_account(), limit, unit },
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum QuotaUnit {
    #[n(0)]
    Bytes,
    /// Versions, delete markers, uploads in progress and their parts.
    #[n(1)]
    Objects,
}

impl core::fmt::Display for QuotaUnit {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::Bytes => "bytes",
            Self::Objects => "objects (counting versions, delete markers, uploads and parts)",
        })
    }
}
