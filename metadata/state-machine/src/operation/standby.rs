//! The operations of paired sites, and the role (such as primary) that a site needs for each of the other operations.

use cairn_core::{BucketId, BucketName, LogIndex, ObjectKey, VersionId, WallTime};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::Operation;
use crate::operation::{
    BackupChange, Description, HistoryChange, IdentityChange, MigrationChange, NewExtent, ProfileChange, Rewrap,
    RewrapTarget,
};
use crate::rows::backup::BucketBackup;
use crate::rows::bucket::{Quota, Versioning};
use crate::rows::config::{BucketConfig, ConfigKind};
use crate::rows::foreign_id::ForeignId;
use crate::rows::history::HistorySettings;
use crate::rows::identity::EntityId;
use crate::rows::limit::RateLimit;
use crate::rows::lock::BucketLock;
use crate::rows::manifest::{ManifestId, ManifestPart};
use crate::rows::object::{Attributes, Content, ContentHeaders, ExtentRange, ObjectRow};
use crate::rows::profile::ProfileId;
use crate::rows::role::RoleEvent;
use crate::rows::standby::{Base, Fence, PeerAddress, PeerRow, Site, SyncReport, Tokens};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum StandbyChange {
    /// Rejected if the site is paired, or if it would become a standby and is not empty.
    #[n(0)]
    Pair(#[n(0)] Site, #[n(1)] PeerRow),
    /// Uses up the pairing invitation, and replaces the key for messages between the sites.
    #[n(1)]
    Accept(#[n(0)] Fence, #[n(1)] ByteVec),
    /// Succeeds also if the event changes nothing.
    #[n(2)]
    Role(#[n(0)] Option<Fence>, #[n(1)] RoleEvent),
    #[n(3)]
    SetTokens(#[n(0)] Fence, #[n(1)] Tokens),
    /// Records that the standby has every change up to this index. The recorded index never decreases.
    #[n(4)]
    Hold(#[n(0)] Fence, #[n(1)] LogIndex),
    /// Gives a bucket history, if it has none, and a [`Tracking`](crate::rows::standby::Tracking).
    #[n(5)]
    Track(#[n(0)] BucketId),
    /// Undoes `Track` after the pairing was removed.
    #[n(6)]
    Untrack(#[n(0)] BucketId),
    /// Sets the root key that is never copied, and retires the previous one. The id must never have been used.
    #[n(7)]
    PutSiteKey(#[n(0)] String, #[n(1)] ByteVec),
    #[n(8)]
    SetKeep(#[n(0)] u64),
    #[n(9)]
    SetAddress(#[n(0)] PeerAddress),
    #[n(10)]
    Report(#[n(0)] SyncReport),
    #[n(11)]
    Remove,
}

/// A change that comes from the primary. After a forced promotion, the same steps are used to undo an interrupted round.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Received {
    /// An ordinary operation of [`Scope::Setting`].
    #[n(0)]
    Setting(#[n(0)] Box<Operation>),
    /// Stores the primary's revocation time instead of the local time, because the sites compare revocations by time.
    #[n(1)]
    RevokeSessions(#[n(0)] EntityId, #[n(1)] WallTime),
    /// Creates a bucket, which cannot be read until its first round has finished.
    #[n(2)]
    Bucket(#[n(0)] Box<BucketSettings>),
    #[n(3)]
    Round(#[n(0)] Box<RoundChange>),
    /// Replaces a bucket's access settings ahead of its round, and leaves the bucket to its owner until that round has finished.
    #[n(4)]
    Permissions(#[n(0)] BucketId, #[n(1)] Vec<BucketConfig>),
    /// Makes a bucket's notification targets receive a gap, because the primary has not delivered all events before a switch.
    #[n(5)]
    MissedEvents(#[n(0)] BucketId),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RoundChange {
    #[n(0)]
    pub bucket: BucketId,
    #[n(1)]
    pub attempt: u64,
    #[n(2)]
    pub step: RoundStep,
    /// The extents that the step references and this site may not have yet. They keep the primary's ids.
    #[n(3)]
    pub extents: Vec<NewExtent>,
    #[n(4)]
    pub profile: ProfileId,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RoundStep {
    /// Begins a new attempt at a round, from a state that both sites had in common. If the bucket may have writes that the other
    /// site lacks, a snapshot keeps them. The string is the date for the snapshot's name.
    #[n(0)]
    Begin(#[n(0)] Option<Base>, #[n(1)] String),
    /// Adds a version as the key's newest. If a position is given, the version there has the same id and is replaced.
    #[n(1)]
    Put(#[n(0)] ObjectKey, #[n(1)] Option<VersionId>, #[n(2)] SentVersion),
    #[n(2)]
    Amend(#[n(0)] ObjectKey, #[n(1)] VersionId, #[n(2)] SentVersion),
    #[n(3)]
    Remove(#[n(0)] ObjectKey, #[n(1)] VersionId),
    /// Appends a piece to a manifest, unless the manifest already has it at this offset. Manifests keep the primary's ids.
    #[n(4)]
    Append(#[n(0)] ManifestId, #[n(1)] u64, #[n(2)] Piece),
    /// Ends the round, so that clients see the new state. That state equals the primary's bucket at this index.
    #[n(5)]
    Finish(#[n(0)] BucketId, #[n(1)] LogIndex, #[n(2)] Option<Box<BucketSettings>>),
    /// Deletes the bucket, which the round has emptied.
    #[n(6)]
    Delete,
    /// Ends the round after a forced promotion.
    #[n(7)]
    Abandon,
}

/// An entry of a manifest.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Piece {
    #[n(0)]
    Range(#[n(0)] ExtentRange),
    #[n(1)]
    Part(#[n(0)] Box<ManifestPart>),
}

impl Piece {
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Range(range) => range.length.into(),
            Self::Part(part) => part.size,
        }
    }
}

/// A version as it is sent to the other site: without log positions, which differ between the sites.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SentVersion {
    /// `None` for the null version.
    #[n(0)]
    pub id: Option<ForeignId>,
    #[n(1)]
    pub modified: WallTime,
    #[n(2)]
    pub writer: Option<EntityId>,
    /// `None` for a delete marker.
    #[n(3)]
    pub object: Option<Box<(Attributes, Content)>>,
}

impl SentVersion {
    pub fn of(row: &ObjectRow) -> Self {
        let object = row
            .object()
            .map(|(attributes, content)| (Attributes { upload: None, ..attributes.clone() }, content.clone()));
        Self {
            id: ForeignId::new(&row.id()).ok(),
            modified: row.modified.displayed(),
            writer: row.writer,
            object: object.map(Box::new),
        }
    }

    pub fn attributes(&self) -> Option<&Attributes> {
        self.object.as_ref().map(|object| &object.0)
    }

    /// Whether two versions agree in all immutable fields. The storage class is ignored, because each site chooses its own.
    pub fn is_same(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }

    fn identity(&self) -> impl PartialEq {
        let object = self.object.as_deref().map(|(attributes, content)| {
            let Attributes { size, etag, headers, metadata, checksum, encryption, .. } = attributes;
            let key = encryption.as_ref().map(|it| (it.holder, it.master.is_none().then_some(&it.wrapped_key)));
            (content, size, etag, ContentHeaders { class: None, ..headers.clone() }, metadata, checksum, key)
        });
        (&self.id, self.modified, object)
    }

    /// What [`RoundStep::Amend`] changes.
    pub fn amendable(&self) -> impl PartialEq {
        self.attributes().map(|it| (&it.tags, &it.acl, it.lock, &it.encryption))
    }

    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        32 + ForeignId::weight(self.id.as_ref()) + self.object.as_ref().map_or(0, |it| it.0.weight() + it.1.weight())
    }
}

/// What a standby copies of a bucket, beside its versions. The first three fields identify the bucket at both sites.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BucketSettings {
    #[n(0)]
    pub name: BucketName,
    #[n(1)]
    pub owner: String,
    #[n(2)]
    pub created: WallTime,
    #[n(3)]
    pub versioning: Versioning,
    #[n(4)]
    pub lock: Option<BucketLock>,
    #[n(5)]
    pub quota: Option<Quota>,
    #[n(6)]
    pub rate_limit: Option<RateLimit>,
    #[n(7)]
    pub history: Option<HistorySettings>,
    #[n(8)]
    pub feed: Option<u64>,
    #[n(9)]
    pub configs: Vec<BucketConfig>,
    #[n(10)]
    pub is_owner_only: Option<bool>,
}

impl BucketSettings {
    /// The configurations that decide who has access.
    pub fn permissions(&self) -> Vec<BucketConfig> {
        self.configs.iter().filter(|config| ConfigKind::PERMISSIONS.contains(&config.kind())).cloned().collect()
    }
}

/// What an operation changes. A paired site that is not the primary accepts only the scope `Site`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Site,
    Objects,
    Setting,
    /// A paired site refuses this feature.
    Unpaired(&'static str),
}

impl Operation {
    #[deny(clippy::wildcard_enum_match_arm)]
    #[expect(clippy::too_many_lines, reason = "a table of all operations")]
    pub fn scope(&self) -> Scope {
        let is_local = |change: &IdentityChange| {
            matches!(change, IdentityChange::RecordKeyUse(_) | IdentityChange::RevokeLogin(_))
        };
        match self {
            Self::Guarded(_, operation) => operation.scope(),
            Self::Migration(_, MigrationChange::Start(..)) | Self::Import(..) => Scope::Unpaired("a migration"),
            Self::Profile(ProfileChange::AddRemote { .. }) => Scope::Unpaired("a remote storage class"),
            Self::Backup(BackupChange::SetBucket(_, BucketBackup::Excluded)) => {
                Scope::Unpaired("excluding a bucket from the backup")
            }
            Self::Identity(changes) if changes.iter().all(is_local) => Scope::Site,
            Self::PutBucketConfig { config, .. } if !config.kind().is_copied() => Scope::Site,
            Self::RemoveBucketConfig { kind, .. } if !kind.is_copied() => Scope::Site,
            Self::RewrapKey(Rewrap { target: RewrapTarget::Past(_), .. }) => Scope::Site,
            Self::History(_, change) => match change {
                HistoryChange::Configure { .. }
                | HistoryChange::SetFeed(_)
                | HistoryChange::Undelete(_)
                | HistoryChange::Fork { .. } => Scope::Setting,
                HistoryChange::StartRewind { .. }
                | HistoryChange::RevertKey { .. }
                | HistoryChange::RestoreKey(_)
                | HistoryChange::CopyVersion { .. }
                | HistoryChange::AdvanceJob { .. } => Scope::Objects,
                HistoryChange::CreateSnapshot { .. }
                | HistoryChange::DeleteSnapshot { .. }
                | HistoryChange::CancelJob { .. }
                | HistoryChange::PurgeKey(_)
                | HistoryChange::Expire { .. }
                | HistoryChange::Listen => Scope::Site,
            },
            Self::PutObject { .. }
            | Self::DeleteObject { .. }
            | Self::CreateUpload { .. }
            | Self::PutPart { .. }
            | Self::CompleteUpload { .. }
            | Self::AddManifestPage { .. }
            | Self::AddPartsPage { .. }
            | Self::AddSharedPage { .. }
            | Self::SetObjectTags { .. }
            | Self::SetRetention { .. }
            | Self::SetLegalHold { .. }
            | Self::SetObjectAcl { .. }
            | Self::RewrapKey(..)
            | Self::Atomic(..)
            | Self::CheckObject(..)
            | Self::PutReplicaMarker(..) => Scope::Objects,
            // At a standby, a round could add a reference to the drive's data after it was found to be unneeded.
            Self::AbandonDrive(..) => Scope::Objects,
            Self::PutRootKey { .. }
            | Self::Identity(..)
            | Self::CreateBucket { .. }
            | Self::DeleteBucket { .. }
            | Self::SetVersioning { .. }
            | Self::PutBucketConfig { .. }
            | Self::RemoveBucketConfig { .. }
            | Self::LockBucket { .. }
            | Self::SetQuota(..)
            | Self::SetBucketLimit(..)
            | Self::SetLimits(..)
            | Self::SetDefaultHistory(..)
            | Self::Target(..) => Scope::Setting,
            Self::Bootstrap { .. }
            | Self::RegisterSession { .. }
            | Self::RenewSession { .. }
            | Self::EndSession { .. }
            | Self::TakeLease { .. }
            | Self::RegisterDrives { .. }
            | Self::SetDriveState { .. }
            | Self::ReportCheckpoint { .. }
            | Self::CreateStripe { .. }
            | Self::FinalizeStripe { .. }
            | Self::AbandonManifest { .. }
            | Self::RetirePage { .. }
            | Self::MovePosition { .. }
            | Self::MoveExtent { .. }
            | Self::Condemn { .. }
            | Self::GarbageCollected { .. }
            | Self::AbortUpload { .. }
            | Self::RetireUpload { .. }
            | Self::RegisterNode { .. }
            | Self::AddMember { .. }
            | Self::PromoteToVoter { .. }
            | Self::RemoveMember { .. }
            | Self::UpgradeStateMachine { .. }
            | Self::ControlRepair(..)
            | Self::Profile(..)
            | Self::RemoveNode(..)
            | Self::MoveDrive(..)
            | Self::SetZone(..)
            | Self::SetVoterEligibility(..)
            | Self::SetLocation(..)
            | Self::ReportFull(..)
            | Self::SuspectRollback
            | Self::PurgeQuarantine(..)
            | Self::Backup(..)
            | Self::BeginRecovery(..)
            | Self::FinishRecovery(..)
            | Self::ExpireCommitTokens(..)
            | Self::Consumer(..)
            | Self::Migration(..)
            | Self::CorrectTime(..)
            | Self::PauseJob(..)
            | Self::SaveJobCursor(..)
            | Self::SetLeaderZone(..)
            | Self::RecordTakeover(..)
            | Self::SetAlerts(..)
            | Self::AddWebsiteHost(..)
            | Self::RemoveWebsiteHost(..)
            | Self::ReplaceCredentialSalt(..)
            | Self::RecordRequest(..)
            | Self::Standby(..)
            | Self::Receive(..) => Scope::Site,
        }
    }
}

impl StandbyChange {
    pub(super) fn is_new_in_version_13(&self) -> bool {
        let Self::Report(report) = self else { return false };
        report.permissions_synced.is_some() || report.rolled_back.is_some() || report.has_two_primaries.is_some()
    }

    pub(super) fn describe(&self) -> (&'static str, String) {
        match self {
            Self::Pair(site, peer) => ("PairSite", format!("role={:?} peer={}", site.state.role, peer.address.url)),
            Self::Accept(..) => ("AcceptStandby", String::new()),
            Self::Role(_, event) => ("ChangeSiteRole", format!("event={event:?}")),
            Self::SetTokens(..) => ("SetStandbyToken", String::new()),
            Self::Hold(_, index) => ("HoldForStandby", format!("index={index}")),
            Self::Track(bucket) => ("TrackBucket", format!("bucket={bucket}")),
            Self::Untrack(bucket) => ("UntrackBucket", format!("bucket={bucket}")),
            Self::PutSiteKey(id, _) => ("PutSiteKey", format!("id={id}")),
            Self::SetKeep(seconds) => ("ConfigureStandby", format!("keep={seconds}")),
            Self::SetAddress(address) => ("ConfigureStandby", format!("peer={}", address.url)),
            Self::Report(_) => ("ReportStandby", String::new()),
            Self::Remove => ("RemoveStandby", String::new()),
        }
    }
}

impl Received {
    pub(super) fn describe(&self) -> Description<'_> {
        let plain = |name, detail| Description { name, bucket: None, key: None, detail };
        let round = match self {
            Self::Setting(operation) => return operation.describe(),
            Self::RevokeSessions(id, _) => return plain("ReceiveRevocation", format!("id={id}")),
            Self::Bucket(settings) => return plain("ReceiveBucket", format!("name={}", settings.name)),
            Self::Permissions(id, _) => {
                return Description { bucket: Some(*id), ..plain("ReceivePermissions", String::new()) };
            }
            Self::MissedEvents(id) => {
                return Description { bucket: Some(*id), ..plain("ReceiveEventGap", String::new()) };
            }
            Self::Round(round) => round,
        };
        let (name, key) = match &round.step {
            RoundStep::Begin(..) => ("BeginRound", None),
            RoundStep::Put(key, ..) => ("ReceiveVersion", Some(key)),
            RoundStep::Amend(key, ..) => ("ReceiveAttributes", Some(key)),
            RoundStep::Remove(key, _) => ("ReceiveRemoval", Some(key)),
            RoundStep::Append(..) => ("ReceiveManifest", None),
            RoundStep::Finish(..) => ("FinishRound", None),
            RoundStep::Delete => ("ReceiveBucketDeletion", None),
            RoundStep::Abandon => ("AbandonRound", None),
        };
        Description { name, bucket: Some(round.bucket), key, detail: String::new() }
    }
}
