//! Buckets. A name maps to a bucket id, and all other rows are keyed by that id.

use cairn_core::{BucketId, BucketName, LogIndex, VersionId, WallTime};
use minicbor::{Decode, Encode};

use crate::arithmetic::{Arithmetic, OutOfRange, total};
use crate::outcome::QuotaUnit;
use crate::row::{Row, Table, cbor_row};
use crate::rows::foreign_id::IdPrefix;
use crate::rows::identity::EntityId;
use crate::rows::limit::RateLimit;
use crate::rows::lock::BucketLock;
use crate::rows::replication::Stamp;
use crate::rows::upload::BucketUploadsRow;

/// The implicit quota of every bucket, user and account: 16 PiB. Copies and forks share their data, so the capacity of the drives
/// does not limit the usage in a ledger. A total over several ledgers can still exceed 64 bits, and must saturate.
pub const USAGE_BYTES_MAX: u64 = 1 << 54;

/// A byte quota without an object quota allows one object per this many bytes, so that empty objects are limited too.
const BYTES_PER_IMPLIED_OBJECT: u64 = 512;

/// Large enough for a multipart upload with the maximum number of parts.
const IMPLIED_OBJECTS_MIN: u64 = 20_000;

/// The id of the bucket created by an operation: 48 bits of log index and 16 bits of the operation's ordinal. At a
/// million entries per second, 48 bits last nine years.
pub fn bucket_id_at(index: LogIndex, operation: u16) -> BucketId {
    assert!(index.0 < 1 << 48, "the log index must fit in the 48 bits of a bucket id");
    BucketId(index.0 << 16 | u64::from(operation))
}

/// The inverse of [`bucket_id_at`]: the log position of the operation that created the bucket.
pub fn creation_position(bucket: BucketId) -> (LogIndex, u16) {
    (LogIndex(bucket.0 >> 16), u16::try_from(bucket.0 & 0xFFFF).expect("masked to 16 bits"))
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Versioning {
    /// Versioning was never enabled; each key has one version.
    #[n(0)]
    #[default]
    Off,
    /// Every write adds a version.
    #[n(1)]
    Enabled,
    /// Writes replace the null version and keep all others.
    #[n(2)]
    Suspended,
}

/// The storage limits of a bucket, an account or a user. `None` means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Quota {
    /// The total size of all versions and of the parts of uploads in progress.
    #[n(0)]
    pub bytes: Option<u64>,
    /// Versions, delete markers, uploads in progress and their parts.
    #[n(1)]
    pub objects: Option<u64>,
}

impl Quota {
    /// The limit on [`Usage::objects`]: the one that was set, or the one that the limit on bytes implies.
    pub fn object_limit(&self) -> Option<u64> {
        self.objects.or(self.bytes.map(|bytes| (bytes / BYTES_PER_IMPLIED_OBJECT).max(IMPLIED_OBJECTS_MIN)))
    }

    /// Returns the limit that the usage `after` exceeds, if any. Usage that does not grow never violates a limit.
    pub(crate) fn exceeded(&self, before: Usage, after: Usage) -> Option<(u64, QuotaUnit)> {
        let over = |limit: Option<u64>, before, after, unit| {
            limit.filter(|limit| after > *limit && after > before).map(|limit| (limit, unit))
        };
        over(self.object_limit(), before.objects, after.objects, QuotaUnit::Objects).or(over(
            self.bytes,
            before.bytes,
            after.bytes,
            QuotaUnit::Bytes,
        ))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Usage {
    /// The sizes of all versions, and of the parts of uploads in progress.
    #[n(0)]
    pub bytes: u64,
    /// Versions, delete markers, uploads in progress and their parts: each is a row on every node.
    #[n(1)]
    pub objects: u64,
}

impl Arithmetic for Usage {
    fn plus(self, other: Self) -> Result<Self, OutOfRange> {
        Ok(Self { bytes: self.bytes.plus(other.bytes)?, objects: self.objects.plus(other.objects)? })
    }

    fn minus(self, other: Self) -> Result<Self, OutOfRange> {
        Ok(Self { bytes: self.bytes.minus(other.bytes)?, objects: self.objects.minus(other.objects)? })
    }

    fn accumulate(&mut self, other: Self) {
        self.bytes.accumulate(other.bytes);
        self.objects.accumulate(other.objects);
    }
}

impl Usage {
    /// The usage of a bucket, for reports. It saturates.
    pub fn of(ledger: &BucketLedgerRow, uploads: &BucketUploadsRow) -> Self {
        let objects = ledger.versions.saturating_add(uploads.uploads).saturating_add(uploads.parts);
        Self { bytes: ledger.bytes.saturating_add(uploads.bytes), objects }
    }

    pub(crate) fn checked_of(ledger: &BucketLedgerRow, uploads: &BucketUploadsRow) -> Result<Self, OutOfRange> {
        let objects = total([ledger.versions, uploads.uploads, uploads.parts])?;
        Ok(Self { bytes: ledger.bytes.plus(uploads.bytes)?, objects })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct BucketRow {
    #[n(0)]
    pub name: BucketName,
    #[n(1)]
    pub created: WallTime,
    /// The id of the account that owns it.
    #[n(2)]
    pub owner: String,
    #[n(3)]
    pub versioning: Versioning,
    /// The Object Lock configuration. It is stored here, not in a configuration row, because every write needs it.
    #[n(4)]
    pub lock: Option<BucketLock>,
    /// Stored here because every write needs it.
    #[n(5)]
    pub quota: Option<Quota>,
    /// The index of the last change to the bucket's ACL, policy, public access block, ownership controls, logging, migration, or
    /// settings for [new objects](crate::rows::config::ConfigKind::NEW_OBJECTS).
    #[n(6)]
    pub access_changed: Option<LogIndex>,
    /// Stored here because every request needs it.
    #[n(7)]
    pub rate_limit: Option<RateLimit>,
    /// Set while the bucket is a fork that is not complete. It cannot be used until then.
    #[n(8)]
    pub filling: Option<bool>,
    /// The id of the migration that may import versions into the bucket.
    #[n(10)]
    pub migration: Option<VersionId>,
    /// Set if its versions have foreign ids. A migration of all versions sets it, and it is never removed.
    #[n(11)]
    pub id_prefix: Option<IdPrefix>,
    /// Set once a transition has moved data of the bucket to a remote storage class.
    #[n(12)]
    pub has_offloaded: Option<bool>,
    /// A delete that leaves no row cannot store its stamp. This is the highest such stamp that was ahead of the log's time. Later
    /// changes get at least this stamp, or the site with the faster clock would reject them (invariant 27).
    #[n(13)]
    pub stamp_floor: Option<Stamp>,
    /// If it is not set, the external backup includes the bucket's data.
    #[n(14)]
    pub backup: Option<crate::rows::backup::BucketBackup>,
    /// Whether an administrator has allowed or forbidden transitions to remote storage classes.
    #[n(15)]
    pub allows_remote: Option<bool>,
    /// Set while the bucket receives changes from another site. Clients see it as it was at this index, and cannot change it.
    #[n(16)]
    pub round: Option<LogIndex>,
    /// Set while the bucket has access settings from another site, but not yet the objects that they are meant for. Only the root
    /// of the owning account has access meanwhile. From version 13.
    #[n(17)]
    pub is_owner_only: Option<bool>,
}

impl BucketRow {
    pub fn new(name: BucketName, owner: String, created: WallTime) -> Self {
        Self {
            name,
            created,
            owner,
            versioning: Versioning::Off,
            lock: None,
            quota: None,
            access_changed: None,
            rate_limit: None,
            filling: None,
            migration: None,
            id_prefix: None,
            has_offloaded: None,
            stamp_floor: None,
            backup: None,
            allows_remote: None,
            round: None,
            is_owner_only: None,
        }
    }

    /// Whether the bucket is still being copied from the other site for the first time.
    pub fn is_incomplete(&self, id: BucketId) -> bool {
        self.round == Some(creation_position(id).0)
    }

    pub fn account(&self) -> EntityId {
        self.charged_account().unwrap_or(EntityId::DEFAULT_ACCOUNT)
    }

    /// The account whose ledger counts this bucket. The default account has none.
    pub fn charged_account(&self) -> Option<EntityId> {
        self.owner.parse().ok().filter(|account| *account != EntityId::DEFAULT_ACCOUNT)
    }
}

impl Row for BucketRow {
    const TABLE: Table = Table::Bucket;
    type Key = BucketId;

    fn weight(&self) -> usize {
        let optional = self.id_prefix.map_or(0, |_| 10) + self.stamp_floor.map_or(0, |_| 32);
        let flags = self.backup.map_or(0, |_| 2) + self.allows_remote.map_or(0, |_| 2);
        152 + self.name.as_str().len() + self.owner.len() + optional + flags + self.round.map_or(0, |_| 10)
    }

    cbor_row!();
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct BucketNameRow {
    #[n(0)]
    pub id: BucketId,
}

impl Row for BucketNameRow {
    const TABLE: Table = Table::BucketName;
    type Key = BucketName;

    cbor_row!();
}

/// A bucket's usage counters, updated atomically with the rows that they count (invariant 11).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct BucketLedgerRow {
    /// Keys whose newest version is an object.
    #[n(0)]
    pub objects: u64,
    /// Versions of all kinds, delete markers included.
    #[n(1)]
    pub versions: u64,
    #[n(2)]
    pub bytes: u64,
}

impl Row for BucketLedgerRow {
    const TABLE: Table = Table::BucketLedger;
    type Key = BucketId;

    cbor_row!();
}
