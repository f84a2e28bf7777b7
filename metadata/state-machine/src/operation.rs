//! The operations that change metadata.
//!
//! ```text
//! entry     = one batch: state machine version, time, proposals
//! proposal  = one request of one session, applied exactly once
//! operation = one atomic change with its own outcome
//! ```
//!
//! CBOR indexes of variants and fields are never reused. Operations identify buckets by id, so a write to a deleted
//! bucket cannot land in a new bucket of the same name.

mod backup;
mod condition;
mod consumer;
mod content;
mod description;
mod drive;
mod guard;
mod history;
mod identity_change;
mod migration;
mod pack;
mod profile_change;
mod repair_command;
mod requirements;
mod rewrap;
mod standby;

use cairn_core::{
    BucketId, BucketName, ChunkName, ClusterId, DriveId, ExtentId, Geometry, LogIndex, NodeId, ObjectKey, SessionId,
    StripeId, StripeShape, VersionId, WriteId,
};
use minicbor::bytes::{ByteArray, ByteVec};
use minicbor::{Decode, Encode};

use crate::rows::acl::Acl;
use crate::rows::bucket::{Quota, Versioning};
use crate::rows::clock::TimeChange;
use crate::rows::commit_token::CommitTokenKey;
use crate::rows::config::{BucketConfig, ConfigKind};
use crate::rows::encryption::Encryption;
use crate::rows::garbage::{GarbageKey, chunk_name};
use crate::rows::history::HistorySettings;
use crate::rows::limit::{LimitRow, LimitScope};
use crate::rows::lock::{BucketLock, Bypass, Retention, VersionLock};
use crate::rows::manifest::ManifestId;
use crate::rows::object::{Attributes, Checksum, ContentHeaders, Etag};
use crate::rows::profile::ProfileId;
use crate::rows::replica_marker::{MarkerToken, StoredMarker};
use crate::rows::session::{Lease, SessionKind};
use crate::rows::standby::Fence;
use crate::rows::stripe::PlacedChunk;
use crate::rows::topology::DriveState;
use crate::rows::upload::{UploadChecksum, UploadId};

pub use crate::batch::{Batch, PROPOSAL_OPERATIONS_MAX, Proposal, RequestId, STATE_MACHINE_VERSION};
pub use backup::{BackupChange, RecoveryStart};
pub use condition::{Conditions, EtagCondition, VersionChoice};
pub use consumer::{ComparisonStep, ConsumerChange, ConsumerProgress, PROGRESS_KEYS_MAX, TargetChange};
pub use content::{ByteRange, CompletedPart, NewContent, NewExtent, NewPlace};
pub use description::Description;
pub use drive::{DriveMove, Location, NewDrive};
pub use guard::{Guard, ObjectGuard};
pub use history::{Atomic, GROUP_MEMBERS_MAX, HistoryChange, KeyRestore, RestoreSource};
pub use identity_change::IdentityChange;
pub use migration::{Import, ImportPlace, MigrationChange, PruneChange};
pub use pack::{PACK_CHANGE_EXTENTS_MAX, PackChange};
pub use profile_change::ProfileChange;
pub use repair_command::RepairCommand;
pub use rewrap::{Rewrap, RewrapTarget};
pub use standby::{BucketSettings, Piece, Received, RoundChange, RoundStep, Scope, SentVersion, StandbyChange};

/// The maximum number of rows that one operation may read or write (invariant 13).
pub const OPERATION_ROWS_MAX: usize = 4096;

/// The maximum size of the rows that one operation may read or write (invariant 13).
pub const OPERATION_BYTES_MAX: usize = 1024 * 1024;

#[expect(
    clippy::large_enum_variant,
    reason = "the large variant is the common one; boxing it would cost each PUT an allocation"
)]
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Operation {
    /// Creates the cluster with its first node. Must be the first operation.
    #[n(0)]
    Bootstrap {
        #[n(0)]
        cluster: ClusterId,
        #[n(1)]
        node: NodeId,
        /// Empty if no zone is configured.
        #[n(2)]
        zone: String,
        #[n(3)]
        drives: Vec<NewDrive>,
        #[n(4)]
        standard: Geometry,
        #[n(5)]
        access_key: String,
        #[n(6)]
        encrypted_secret: ByteVec,
        /// The Raft member id of the first node.
        #[n(7)]
        voter: u64,
    },
    /// Adds a root key or replaces its secret.
    #[n(1)]
    PutRootKey {
        #[n(0)]
        id: String,
        #[n(1)]
        encrypted_secret: ByteVec,
    },
    /// Registers a session. Idempotent while the session is alive.
    ///
    /// Each attempt must use a new id. If the response is lost, the proposer retries with another id, so that a delayed
    /// duplicate cannot revive a session that was used and has ended.
    #[n(2)]
    RegisterSession {
        /// Chosen at random.
        #[n(0)]
        id: SessionId,
        #[n(1)]
        kind: SessionKind,
        #[n(2)]
        node: NodeId,
    },
    /// Keeps a session alive and advances its watermarks. They never decrease.
    #[n(3)]
    RenewSession {
        #[n(0)]
        id: SessionId,
        /// The session will commit no write with a lower counter.
        #[n(1)]
        write_watermark: u64,
        /// The session will read no view with a lower index.
        #[n(2)]
        read_watermark: LogIndex,
    },
    /// Ends a session, releases its leases and deletes its slots and spent writes. The repair daemon later abandons its
    /// pending manifests. Every later request of the session, including a retry of this one, is rejected with
    /// `SessionEnded`.
    #[n(4)]
    EndSession {
        #[n(0)]
        id: SessionId,
        /// If set, the session is ended only if this is still its latest renewal. `None` if the session ends itself.
        #[n(1)]
        last_renewal: Option<LogIndex>,
    },
    /// Acquires a lease that is free or already held by this session.
    #[n(5)]
    TakeLease {
        #[n(0)]
        lease: Lease,
        #[n(1)]
        session: SessionId,
    },
    /// Adds drives to a node in the `Active` state.
    #[n(6)]
    RegisterDrives {
        #[n(0)]
        node: NodeId,
        #[n(1)]
        drives: Vec<NewDrive>,
    },
    /// Changes a drive's state by compare-and-set. `Removed` is final, and is rejected while the drive's ledger counts
    /// any chunk (invariant 6).
    #[n(7)]
    SetDriveState {
        #[n(0)]
        drive: DriveId,
        /// The expected current value.
        #[n(1)]
        from: DriveState,
        #[n(2)]
        to: DriveState,
    },
    /// Records that a voter has checkpointed its rows up to `index`, in runs that were verified on the required number
    /// of drives.
    #[n(8)]
    ReportCheckpoint {
        #[n(0)]
        voter: u64,
        #[n(1)]
        index: LogIndex,
    },
    #[n(9)]
    CreateBucket {
        #[n(0)]
        name: BucketName,
        #[n(1)]
        owner: String,
        /// Enables Object Lock, and with it versioning.
        #[n(2)]
        lock: Option<BucketLock>,
        /// `None` grants access only to the owner.
        #[n(3)]
        acl: Option<Acl>,
    },
    #[n(10)]
    DeleteBucket {
        #[n(0)]
        id: BucketId,
    },
    /// Enables or suspends versioning. A bucket cannot return to `Off`.
    #[n(11)]
    SetVersioning {
        #[n(0)]
        id: BucketId,
        #[n(1)]
        versioning: Versioning,
    },
    /// Creates a stripe whose chunks are already durable. All drives must be active, and the writes must belong to a
    /// live session and not be below its write watermark. The same proposal must then add extents to the stripe and
    /// finalize it with `FinalizeStripe`.
    #[n(12)]
    CreateStripe {
        #[n(0)]
        id: StripeId,
        #[n(1)]
        shape: StripeShape,
        #[n(2)]
        positions: Vec<PlacedChunk>,
    },
    /// Closes a stripe to new extents. If it has no live extent, it is dropped and its chunks become garbage.
    #[n(13)]
    FinalizeStripe {
        #[n(0)]
        id: StripeId,
    },
    #[n(14)]
    PutObject {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        attributes: Attributes,
        #[n(3)]
        content: NewContent,
        /// Preconditions on the key's current newest version.
        #[n(4)]
        conditions: Conditions,
        /// The session that wrote the extents.
        #[n(5)]
        session: SessionId,
    },
    /// Deletes a version or adds a delete marker.
    #[n(15)]
    DeleteObject {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        version: VersionChoice,
        /// Preconditions on the selected version.
        #[n(3)]
        conditions: Conditions,
        /// A legal hold and compliance retention cannot be bypassed (invariant 12).
        #[n(4)]
        bypass: Option<Bypass>,
    },
    /// Appends a page of new extents to a pending manifest. Page 0 creates the manifest.
    #[n(16)]
    AddManifestPage {
        #[n(0)]
        manifest: ManifestId,
        /// Must equal the manifest's current page count.
        #[n(1)]
        page: u32,
        /// In object order. Each extent is used in full.
        #[n(2)]
        extents: Vec<NewExtent>,
        #[n(3)]
        profile: ProfileId,
    },
    /// Starts retiring a pending manifest. Only its own session may do so while that session is alive.
    #[n(17)]
    AbandonManifest {
        #[n(0)]
        manifest: ManifestId,
        #[n(1)]
        session: SessionId,
    },
    /// Releases the next page of a retiring manifest.
    #[n(18)]
    RetirePage {
        #[n(0)]
        manifest: ManifestId,
        /// The expected next page.
        #[n(1)]
        page: u32,
    },
    /// Points a stripe position to a new chunk, which has been written and verified. Compare-and-set.
    #[n(19)]
    MovePosition {
        #[n(0)]
        stripe: StripeId,
        #[n(1)]
        position: u8,
        /// The expected current value.
        #[n(2)]
        from: PlacedChunk,
        #[n(3)]
        to: PlacedChunk,
    },
    /// Moves an extent into a stripe created earlier in the same proposal. This commits a rewrite. Compare-and-set.
    #[n(20)]
    MoveExtent {
        #[n(0)]
        extent: ExtentId,
        /// The expected current stripe; `None` for an inline extent.
        #[n(1)]
        from: Option<StripeId>,
        #[n(2)]
        stripe: StripeId,
        /// The offset in the new stripe's data.
        #[n(3)]
        offset: u64,
    },
    /// Marks an orphan chunk as garbage. Rejected while its stripe references it, its session could still commit it, or
    /// it is quarantined.
    #[n(21)]
    Condemn {
        #[cbor(n(0), with = "chunk_name")]
        chunk: ChunkName,
        #[n(1)]
        drive: DriveId,
    },
    /// Removes the garbage rows of chunks that were deleted from their drives. Rejected if any of them is not yet due.
    #[n(22)]
    GarbageCollected {
        #[n(0)]
        garbage: Vec<GarbageKey>,
    },
    /// Starts a multipart upload. The fields become the attributes of the completed object.
    #[n(24)]
    CreateUpload {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        initiator: String,
        #[n(3)]
        profile: ProfileId,
        #[n(4)]
        headers: ContentHeaders,
        #[n(5)]
        metadata: Vec<(String, String)>,
        #[n(6)]
        tags: Option<Vec<(String, String)>>,
        #[n(7)]
        checksum: Option<UploadChecksum>,
        #[n(8)]
        lock: Option<VersionLock>,
        #[n(9)]
        acl: Option<Acl>,
        #[n(10)]
        encryption: Option<Encryption>,
    },
    /// Adds a part, replacing any part with the same number.
    #[n(25)]
    PutPart {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        upload: UploadId,
        /// From 1 to 10,000.
        #[n(3)]
        number: u16,
        #[n(4)]
        size: u64,
        #[cbor(n(5), with = "minicbor::bytes")]
        md5: [u8; 16],
        #[n(6)]
        checksum: Option<Checksum>,
        #[n(7)]
        content: NewContent,
        /// The session that wrote the extents.
        #[n(8)]
        session: SessionId,
    },
    /// Aborts an upload. [`Operation::RetireUpload`] then releases its parts in steps.
    #[n(26)]
    AbortUpload {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        upload: UploadId,
    },
    /// Appends a page of parts to a pending manifest. Page 0 creates the manifest. The page takes its own reference to
    /// each part's content, so the upload is unchanged until it is completed.
    #[n(27)]
    AddPartsPage {
        #[n(0)]
        manifest: ManifestId,
        /// Must equal the manifest's current page count.
        #[n(1)]
        page: u32,
        #[n(2)]
        bucket: BucketId,
        #[n(3)]
        key: ObjectKey,
        #[n(4)]
        upload: UploadId,
        /// Part numbers must ascend, within and across pages.
        #[n(5)]
        parts: Vec<CompletedPart>,
    },
    /// Commits a manifest of parts as a new version and ends the upload.
    ///
    /// Rejected with `PartChanged` if any part was replaced after the manifest's first page was added. The proposer
    /// must then list the parts again and build a new manifest.
    #[n(28)]
    CompleteUpload {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        upload: UploadId,
        #[n(3)]
        manifest: ManifestId,
        #[n(4)]
        etag: Etag,
        #[n(5)]
        checksum: Option<Checksum>,
        /// Preconditions on the key's current newest version.
        #[n(6)]
        conditions: Conditions,
        /// The session that built the manifest.
        #[n(7)]
        session: SessionId,
    },
    /// Releases the next parts of a completed or aborted upload. The last step removes the retirement row.
    #[n(29)]
    RetireUpload {
        #[n(0)]
        upload: UploadId,
    },
    /// Appends a page to a pending manifest that references a byte range of an existing version, for a range copy.
    /// `bucket`, `key` and `version` identify the source, which is resolved when the operation is applied.
    #[n(30)]
    AddSharedPage {
        #[n(0)]
        manifest: ManifestId,
        /// Must equal the manifest's current page count.
        #[n(1)]
        page: u32,
        #[n(2)]
        bucket: BucketId,
        #[n(3)]
        key: ObjectKey,
        #[n(4)]
        version: VersionId,
        /// Must not span more extents than fit in one page.
        #[n(5)]
        range: ByteRange,
        /// If set, the version is looked up in the bucket's history at this index, which must still be readable.
        #[n(6)]
        at: Option<LogIndex>,
    },
    #[n(31)]
    SetObjectTags {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        version: VersionChoice,
        /// `None` removes all tags.
        #[n(3)]
        tags: Option<Vec<(String, String)>>,
    },
    #[n(32)]
    PutBucketConfig {
        #[n(0)]
        id: BucketId,
        #[n(1)]
        config: BucketConfig,
    },
    /// Removes one kind of bucket configuration. Succeeds if there is none.
    #[n(33)]
    RemoveBucketConfig {
        #[n(0)]
        id: BucketId,
        #[n(1)]
        kind: ConfigKind,
    },
    /// Registers a node and its drives. For a known node, only adds the new drives.
    #[n(34)]
    RegisterNode {
        #[n(0)]
        node: NodeId,
        /// Empty if no zone is configured.
        #[n(1)]
        zone: String,
        /// Empty for a node that stores no chunks.
        #[n(2)]
        drives: Vec<NewDrive>,
    },
    /// Assigns a Raft member id to a node. The id is the log index of this operation, so it is never reused.
    #[n(35)]
    AddMember {
        #[n(0)]
        node: NodeId,
    },
    /// Counts a member as a voter, atomically replacing any previous voter id of the same node.
    #[n(36)]
    PromoteToVoter {
        #[n(0)]
        voter: u64,
    },
    /// Removes a Raft member, unless it is the last voter.
    #[n(37)]
    RemoveMember {
        #[n(0)]
        member: u64,
    },
    /// Enables Object Lock on a bucket, or changes its default retention. Object Lock cannot be disabled.
    #[n(40)]
    LockBucket {
        #[n(0)]
        id: BucketId,
        #[n(1)]
        lock: BucketLock,
    },
    #[n(41)]
    SetRetention {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        version: VersionChoice,
        /// `None` removes the retention.
        #[n(3)]
        retention: Option<Retention>,
        #[n(4)]
        bypass: Option<Bypass>,
    },
    #[n(42)]
    SetLegalHold {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        version: VersionChoice,
        #[n(3)]
        held: bool,
    },
    #[n(43)]
    SetObjectAcl {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        version: VersionChoice,
        /// `None` grants access only to the bucket owner.
        #[n(3)]
        acl: Option<Acl>,
    },
    /// Upgrades the cluster's state machine version. The entry that carries this operation already has the new version,
    /// so an outdated member stops here, before any entry that depends on the upgrade.
    #[n(44)]
    UpgradeStateMachine {
        #[n(0)]
        to: u8,
    },
    /// Applies a client's operation only if the decision that authorized it is still valid (invariant 15).
    #[n(62)]
    Guarded(#[n(0)] Guard, #[n(1)] Box<Operation>),
    #[n(45)]
    ControlRepair(#[n(0)] RepairCommand),
    #[n(50)]
    Profile(#[n(0)] ProfileChange),
    /// Replaces a bucket's quota. Existing objects are kept even if they exceed it.
    #[n(54)]
    SetQuota(#[n(0)] BucketId, #[n(1)] Quota),
    /// Removes a node and its drives. Rejected while it is a Raft member, or has a drive that is active or holds
    /// chunks.
    #[n(55)]
    RemoveNode(#[n(0)] NodeId),
    /// Records that a drive was moved to another node with its data.
    #[n(59)]
    MoveDrive(#[n(0)] DriveMove),
    /// Changes a node's zone (failure domain).
    #[n(60)]
    SetZone(#[n(0)] NodeId, #[n(1)] String),
    #[n(61)]
    SetVoterEligibility(#[n(0)] NodeId, #[n(1)] bool),
    /// Records a node's address and the paths of its drives, by which operators name them.
    #[n(75)]
    SetLocation(#[n(0)] Location),
    /// A node reports whether its metadata drives are full. While any node is full, operations that add rows are
    /// rejected.
    #[n(85)]
    ReportFull(#[n(0)] NodeId, #[n(1)] bool),
    /// The metadata may have been rolled back: quarantines the last writes of sessions older than the proposer's.
    #[n(90)]
    SuspectRollback,
    /// Releases the quarantined chunks of a session for garbage collection, up to and including this write.
    #[n(91)]
    PurgeQuarantine(#[n(0)] WriteId),
    /// Sets or removes an owner's limit on the number of buckets. The empty id means the default for all owners.
    #[n(92)]
    SetBucketLimit(#[n(0)] String, #[n(1)] Option<u64>),
    /// Changes users, groups, roles, policies, accounts and access keys, all or nothing.
    #[n(100)]
    Identity(#[n(0)] Vec<IdentityChange>),
    /// Replaces the rate limit and the quota of a bucket, account, user or role. Existing objects are kept.
    #[n(110)]
    SetLimits(#[n(0)] LimitScope, #[n(1)] LimitRow),
    /// Wraps the data key of a version or an upload with another master key. Compare-and-set.
    #[n(120)]
    RewrapKey(#[n(0)] Rewrap),
    #[n(140)]
    Backup(#[n(0)] BackupChange),
    #[n(141)]
    BeginRecovery(#[n(0)] RecoveryStart),
    /// Lets garbage collection resume after the recovery with this generation.
    #[n(142)]
    FinishRecovery(#[n(0)] LogIndex),
    #[n(150)]
    History(#[n(0)] BucketId, #[n(1)] HistoryChange),
    /// Sets the default history settings for new buckets.
    #[n(151)]
    SetDefaultHistory(#[n(0)] Option<HistorySettings>),
    #[n(152)]
    Atomic(#[n(0)] Atomic),
    /// Only tests the preconditions on a key's newest version, as a member of an atomic group.
    #[n(153)]
    CheckObject(#[n(0)] BucketId, #[n(1)] ObjectKey, #[n(2)] Conditions),
    /// Removes those of the idempotency tokens that have expired.
    #[n(154)]
    ExpireCommitTokens(#[n(0)] Vec<CommitTokenKey>),
    #[n(155)]
    Target(#[n(0)] String, #[n(1)] TargetChange),
    /// Changes the consumer of a bucket for the target with this name.
    #[n(156)]
    Consumer(#[n(0)] BucketId, #[n(1)] String, #[n(2)] ConsumerChange),
    #[n(165)]
    Migration(#[n(0)] BucketId, #[n(1)] MigrationChange),
    #[n(166)]
    Import(#[n(0)] Import, #[n(1)] Box<Operation>),
    /// Corrects the dates of earlier entries. The leader inserts this operation directly, and never retries it.
    #[n(170)]
    CorrectTime(#[n(0)] TimeChange),
    /// Compare-and-set: rejected with `PreconditionFailed` unless the stored marker's token equals the last argument.
    #[n(230)]
    PutReplicaMarker(#[n(0)] BucketId, #[n(1)] StoredMarker, #[n(2)] Option<MarkerToken>),
    /// Pauses or resumes the background job with this name.
    #[n(240)]
    PauseJob(#[n(0)] String, #[n(1)] bool),
    /// Stores the cursor of the named job, or removes it if it is empty. The proposer must hold the repair lease.
    #[n(241)]
    SaveJobCursor(#[n(0)] String, #[n(1)] ByteVec),
    /// Sets or clears the zone in which the Raft leader should be.
    #[n(280)]
    SetLeaderZone(#[n(0)] Option<String>),
    /// Records that MinIO's identities and buckets were imported, so that later starts can skip the import.
    #[n(290)]
    RecordTakeover(#[n(0)] crate::rows::takeover::UsageDigests),
    /// With an operator's consent, removes a draining or lost drive although stripes still have chunks on it. The index must
    /// equal `since` in the drive's row.
    #[n(300)]
    AbandonDrive(#[n(0)] DriveId, #[n(1)] LogIndex),
    /// Replaces the alert settings, by compare-and-set on the row's `changed` field.
    #[n(301)]
    SetAlerts(#[n(0)] crate::rows::alert::AlertSettingsRow),
    #[n(310)]
    Standby(#[n(0)] Box<StandbyChange>),
    #[n(311)]
    Receive(#[n(0)] Fence, #[n(1)] Received),
    /// Assigns a host name to the website of a bucket. Rejected with `Conflict` if another existing bucket has that name.
    #[n(320)]
    AddWebsiteHost(#[n(0)] String, #[n(1)] BucketId),
    /// Removes a host name. Succeeds if no website has it.
    #[n(321)]
    RemoveWebsiteHost(#[n(0)] String),
    /// Replaces the [`CredentialSalt`](crate::rows::cluster::CredentialSalt), which ends all temporary credentials and logins.
    #[n(322)]
    ReplaceCredentialSalt(#[n(0)] ByteArray<32>),
    /// Changes nothing. It puts a request whose effect is outside the metadata in the audit trail, with this name and these words.
    #[n(323)]
    RecordRequest(#[n(0)] String, #[n(1)] String),
}
