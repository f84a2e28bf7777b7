//! Bucket configurations. Each kind has its own row, which keeps the bucket row small for the write path.

use cairn_core::BucketId;
use minicbor::{Decode, Encode};

use crate::batch::RELEASE_0_3_VERSION;
use crate::key::Key;
use crate::row::{Row, Table, cbor_row};
use crate::rows::acl::Acl;
use crate::rows::cors::{CORS_RULES_MAX, CorsRule};
use crate::rows::encryption::DefaultEncryption;
use crate::rows::lifecycle::{LIFECYCLE_RULES_MAX, LifecycleRule};
use crate::rows::logging::BucketLogging;
use crate::rows::notification::{NOTIFICATION_RULES_MAX, NotificationRule};
use crate::rows::profile::ProfileId;
use crate::rows::replica_marker::StoredMarker;
use crate::rows::replication::{REPLICATION_RULES_MAX, Replication, ReplicationRule};
use crate::rows::website::{ROUTING_RULES_MAX, Website};
use crate::source::{RowError, RowSource};

pub const CONFIG_BYTES_MAX: usize = 64 * 1024;

/// The kinds of bucket configuration. Values are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(index_only)]
#[repr(u8)]
pub enum ConfigKind {
    #[n(1)]
    Tags = 1,
    #[n(2)]
    Acl = 2,
    #[n(3)]
    Cors = 3,
    #[n(4)]
    Policy = 4,
    #[n(5)]
    PublicAccess = 5,
    #[n(6)]
    Ownership = 6,
    #[n(7)]
    Lifecycle = 7,
    #[n(8)]
    Website = 8,
    #[n(10)]
    Profile = 10,
    #[n(11)]
    Encryption = 11,
    #[n(12)]
    Logging = 12,
    #[n(13)]
    Notification = 13,
    #[n(14)]
    Replication = 14,
    #[n(15)]
    ReplicaMarkers = 15,
    #[n(16)]
    Compression = 16,
    #[n(17)]
    AccelerationSuspended = 17,
    #[n(18)]
    MfaDeleteDisabled = 18,
}

impl Key for ConfigKind {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        Self::from_byte(u8::read(bytes)?)
    }
}

impl ConfigKind {
    pub const ALL: &[Self] = &[
        Self::Tags,
        Self::Acl,
        Self::Cors,
        Self::Policy,
        Self::PublicAccess,
        Self::Ownership,
        Self::Lifecycle,
        Self::Website,
        Self::Profile,
        Self::Encryption,
        Self::Logging,
        Self::Notification,
        Self::Replication,
        Self::ReplicaMarkers,
        Self::Compression,
        Self::AccelerationSuspended,
        Self::MfaDeleteDisabled,
    ];

    /// The kinds that the gateway reads when it admits a request. It caches them until [`BucketRow::access_changed`]
    /// changes.
    ///
    /// [`BucketRow::access_changed`]: crate::rows::bucket::BucketRow::access_changed
    pub const ACCESS: [Self; 5] = [Self::Acl, Self::Policy, Self::PublicAccess, Self::Ownership, Self::Logging];

    /// The kinds that decide who has access.
    pub const PERMISSIONS: [Self; 4] = [Self::Acl, Self::Policy, Self::PublicAccess, Self::Ownership];

    /// The kinds that PutObject reads besides [`Self::ACCESS`]. PutObject may read them from stale rows, because its guard
    /// rejects the write if they have changed.
    pub const NEW_OBJECTS: [Self; 4] = [Self::Encryption, Self::Profile, Self::Compression, Self::Lifecycle];

    /// The lowest state machine version that can store or remove this kind.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn min_version(self) -> u8 {
        match self {
            Self::Tags
            | Self::Acl
            | Self::Cors
            | Self::Policy
            | Self::PublicAccess
            | Self::Ownership
            | Self::Lifecycle
            | Self::Website
            | Self::Profile
            | Self::Encryption
            | Self::Logging
            | Self::Notification
            | Self::Replication
            | Self::ReplicaMarkers
            | Self::Compression
            | Self::AccelerationSuspended
            | Self::MfaDeleteDisabled => RELEASE_0_3_VERSION,
        }
    }

    /// Whether configurations of this kind are copied to a standby site.
    pub fn is_copied(self) -> bool {
        !matches!(self, Self::Profile | Self::Replication | Self::ReplicaMarkers)
    }

    fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| *kind as u8 == byte)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct PublicAccessBlock {
    /// `BlockPublicAcls`.
    #[n(0)]
    pub block_acls: bool,
    /// `IgnorePublicAcls`.
    #[n(1)]
    pub ignore_acls: bool,
    /// `BlockPublicPolicy`.
    #[n(2)]
    pub block_policy: bool,
    /// `RestrictPublicBuckets`.
    #[n(3)]
    pub restrict: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Ownership {
    /// The bucket owner owns all objects, and ACLs are ignored.
    #[n(0)]
    OwnerEnforced,
    /// The bucket owner owns objects that are written with a grant of full control.
    #[n(1)]
    OwnerPreferred,
    /// The writer owns the object.
    #[n(2)]
    Writer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct BucketProfile {
    /// Applies to objects written without a storage class.
    #[n(0)]
    pub profile: ProfileId,
    /// Whether all existing data has been re-encoded to this profile.
    #[n(1)]
    pub reencoded: bool,
    /// The operator confirmed that the profile may tolerate fewer failures than STANDARD.
    #[n(2)]
    pub allow_lower_redundancy: bool,
}

/// New data of the bucket is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct BucketCompression {
    /// Whether encrypted objects are compressed too. Their stored lengths then depend on their plaintext.
    #[n(0)]
    pub includes_encrypted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum BucketConfig {
    /// Names and values, sorted by name; at most 50.
    #[n(1)]
    Tags(#[n(0)] Vec<(String, String)>),
    #[n(2)]
    Acl(#[n(0)] Acl),
    /// At most 100 rules.
    #[n(3)]
    Cors(#[n(0)] Vec<CorsRule>),
    /// The policy document as the client sent it.
    #[n(4)]
    Policy(#[n(0)] String),
    #[n(5)]
    PublicAccess(#[n(0)] PublicAccessBlock),
    #[n(6)]
    Ownership(#[n(0)] Ownership),
    /// At most 1,000 rules.
    #[n(7)]
    Lifecycle(#[n(0)] Vec<LifecycleRule>),
    #[n(8)]
    Website(#[n(0)] Website),
    #[n(10)]
    Profile(#[n(0)] BucketProfile),
    #[n(11)]
    Encryption(#[n(0)] DefaultEncryption),
    #[n(12)]
    Logging(#[n(0)] BucketLogging),
    /// At most 100 rules.
    #[n(13)]
    Notification(#[n(0)] Vec<NotificationRule>),
    #[n(14)]
    Replication(#[n(0)] Replication),
    /// The markers of the sources that replicate to this bucket, newest first.
    #[n(15)]
    ReplicaMarkers(#[n(0)] Vec<StoredMarker>),
    #[n(16)]
    Compression(#[n(0)] BucketCompression),
    /// Cairn has no transfer acceleration, but a client that suspends it expects to read that setting back. Requires state
    /// machine version 12.
    #[n(17)]
    AccelerationSuspended,
    /// Cairn has no MFA delete, but a client that disables it expects to read that setting back.
    #[n(18)]
    MfaDeleteDisabled,
}

impl BucketConfig {
    /// Returns the reason to reject this value, if any. The size limit, [`CONFIG_BYTES_MAX`], is checked separately.
    pub(crate) fn violation(&self) -> Option<&'static str> {
        match self {
            Self::Acl(acl) => (!acl.is_bounded()).then_some("the bucket ACL is too large"),
            Self::Cors(rules) => (rules.len() > CORS_RULES_MAX).then_some("too many CORS rules"),
            Self::Lifecycle(rules) => (rules.len() > LIFECYCLE_RULES_MAX).then_some("too many lifecycle rules"),
            Self::Website(website) => {
                (website.rules.len() > ROUTING_RULES_MAX).then_some("too many website routing rules")
            }
            Self::Notification(rules) => {
                (rules.len() > NOTIFICATION_RULES_MAX).then_some("too many notification rules")
            }
            Self::Replication(replication) => {
                (replication.rules.len() > REPLICATION_RULES_MAX).then_some("too many replication rules")
            }
            Self::Encryption(encryption) => (!encryption.is_valid()).then_some("invalid default encryption"),
            Self::Tags(_)
            | Self::Policy(_)
            | Self::PublicAccess(_)
            | Self::Ownership(_)
            | Self::Profile(_)
            | Self::Logging(_)
            | Self::ReplicaMarkers(_)
            | Self::Compression(_)
            | Self::AccelerationSuspended
            | Self::MfaDeleteDisabled => None,
        }
    }

    pub fn kind(&self) -> ConfigKind {
        match self {
            Self::Tags(_) => ConfigKind::Tags,
            Self::Acl(_) => ConfigKind::Acl,
            Self::Cors(_) => ConfigKind::Cors,
            Self::Policy(_) => ConfigKind::Policy,
            Self::PublicAccess(_) => ConfigKind::PublicAccess,
            Self::Ownership(_) => ConfigKind::Ownership,
            Self::Lifecycle(_) => ConfigKind::Lifecycle,
            Self::Website(_) => ConfigKind::Website,
            Self::Profile(_) => ConfigKind::Profile,
            Self::Encryption(_) => ConfigKind::Encryption,
            Self::Logging(_) => ConfigKind::Logging,
            Self::Notification(_) => ConfigKind::Notification,
            Self::Replication(_) => ConfigKind::Replication,
            Self::ReplicaMarkers(_) => ConfigKind::ReplicaMarkers,
            Self::Compression(_) => ConfigKind::Compression,
            Self::AccelerationSuspended => ConfigKind::AccelerationSuspended,
            Self::MfaDeleteDisabled => ConfigKind::MfaDeleteDisabled,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BucketConfigRow {
    #[n(0)]
    pub config: BucketConfig,
}

impl BucketCompression {
    /// `None` if compression is off.
    pub fn read(rows: &impl RowSource, bucket: BucketId) -> Result<Option<Self>, RowError> {
        Ok(match BucketConfigRow::get(rows, &(bucket, ConfigKind::Compression))? {
            Some(BucketConfigRow { config: BucketConfig::Compression(compression) }) => Some(compression),
            _ => None,
        })
    }
}

impl Row for BucketConfigRow {
    const TABLE: Table = Table::BucketConfig;
    type Key = (BucketId, ConfigKind);

    fn weight(&self) -> usize {
        match &self.config {
            BucketConfig::Tags(tags) => {
                64 + tags.iter().map(|(name, value)| name.len() + value.len() + 7).sum::<usize>()
            }
            BucketConfig::Acl(acl) => 16 + acl.weight(),
            BucketConfig::Cors(rules) => 16 + rules.iter().map(CorsRule::weight).sum::<usize>(),
            BucketConfig::Policy(document) => 16 + document.len(),
            BucketConfig::Lifecycle(rules) => 16 + rules.iter().map(LifecycleRule::weight).sum::<usize>(),
            BucketConfig::Website(website) => 16 + website.weight(),
            BucketConfig::Encryption(encryption) => 16 + encryption.weight(),
            BucketConfig::Logging(logging) => 16 + logging.weight(),
            BucketConfig::Notification(rules) => 16 + rules.iter().map(NotificationRule::weight).sum::<usize>(),
            BucketConfig::Replication(Replication { role, rules }) => {
                16 + role.len() + rules.iter().map(ReplicationRule::weight).sum::<usize>()
            }
            BucketConfig::ReplicaMarkers(markers) => 16 + 40 * markers.len(),
            BucketConfig::PublicAccess(_)
            | BucketConfig::Ownership(_)
            | BucketConfig::Profile(_)
            | BucketConfig::Compression(_)
            | BucketConfig::AccelerationSuspended
            | BucketConfig::MfaDeleteDisabled => 32,
        }
    }

    cbor_row!();
}
