//! The migration of a bucket from another S3 server (`docs/design/events.md#migration`).
//!
//! ```text
//!                +-- no difference, after a finish --v
//! Copying -> Verifying -> Verified               Finishing -> Finished
//!    ^           ^-----------| verify, finish
//!    +-----------------------+ repair           cancel, in any of the three states --> Cancelling -> Cancelled
//! ```
//! A forced finish goes from Verifying or Verified directly to Finishing.

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId, WallTime};
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::bucket::BucketRow;
use crate::rows::encryption::Encryption;
use crate::rows::foreign_id::ForeignId;
use crate::rows::history::{HistoryRow, NEWEST};
use crate::rows::object::{Etag, ObjectRow, POSITION_BYTES};
use crate::rows::takeover::UsageDigests;
use crate::source::{RowError, RowSource};

/// The limit on ranked imports for one key: versions that are inserted as older than all that clients have written.
pub const RANKS_MAX: u16 = 60_000;

/// How many keys a report names.
pub const FINDINGS_MAX: usize = 200;

/// The maximum length of an error message or a bucket name in these rows.
pub const MESSAGE_BYTES_MAX: usize = 512;

/// The id of the imported version with this rank, where 0 is the newest. It is lower than that of every client's write, because
/// the bucket was empty when the `migration` started.
pub fn ranked_version(migration: VersionId, rank: u16) -> VersionId {
    VersionId { index: LogIndex(migration.index.0.saturating_sub(1)), ordinal: RANKS_MAX.saturating_sub(rank) }
}

/// The inverse of [`ranked_version`]. `None` if the version has no rank, because it was added by an ordinary write.
pub fn rank_of(migration: VersionId, version: VersionId) -> Option<u16> {
    RANKS_MAX.checked_sub(version.ordinal).filter(|_| version.index < migration.index)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum MigrationState {
    #[n(0)]
    Copying,
    #[n(1)]
    Verifying,
    /// The report is complete. An administrator finishes the migration or starts another pass.
    #[n(2)]
    Verified,
    /// The [`MigrationKeyRow`]s and [`RemovedImportRow`]s are being removed.
    #[n(3)]
    Finishing,
    #[n(4)]
    Finished,
    #[n(5)]
    Cancelling,
    #[n(6)]
    Cancelled,
}

impl MigrationState {
    /// Whether versions can be imported, which is exactly while [`BucketRow::migration`] is set.
    pub fn is_open(self) -> bool {
        matches!(self, Self::Copying | Self::Verifying | Self::Verified)
    }

    pub fn has_ended(self) -> bool {
        matches!(self, Self::Finished | Self::Cancelled)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Volume {
    /// Versions and delete markers.
    #[n(0)]
    pub versions: u64,
    #[n(1)]
    pub bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct MigrationSettings {
    /// The name of the registered target from which the bucket is migrated.
    #[n(0)]
    pub target: String,
    #[n(1)]
    pub source_bucket: String,
    /// Whether noncurrent versions and delete markers are copied too.
    #[n(2)]
    pub all_versions: bool,
    /// Whether clients' reads of keys that have not been copied go to the source.
    #[n(3)]
    pub read_through: bool,
    /// The size of the source, if the plan counted all of it.
    #[n(4)]
    pub expected: Option<Volume>,
    /// `Some(true)` if the bucket had no versioning at the start. Its objects are then null versions, even if they arrive after
    /// versioning was enabled.
    #[n(5)]
    pub unversioned: Option<bool>,
    /// Set exactly if the migration's source is a directory of files rather than an S3 server.
    #[n(7)]
    pub files: Option<FileSource>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct FileSource {
    /// The state of the source at the start.
    #[n(0)]
    pub digests: UsageDigests,
    /// In a takeover, any verification that finds no difference finishes the migration.
    #[n(1)]
    pub is_takeover: bool,
    /// The target's address when the migration started. The target's name can later be reused for other files.
    #[n(2)]
    pub address: String,
}

/// The keys of the source that have been copied without a failure.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub enum Settled {
    #[n(0)]
    #[default]
    Nothing,
    /// All keys up to and including this one.
    #[n(1)]
    Through(#[n(0)] ObjectKey),
    #[n(2)]
    All,
}

impl Settled {
    pub fn covers(&self, key: &str) -> bool {
        match self {
            Self::Nothing => false,
            Self::Through(last) => key <= last.as_str(),
            Self::All => true,
        }
    }
}

/// The keys that a verification has compared, by result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Verification {
    #[n(0)]
    pub equal: u64,
    /// Written or deleted by a client, whose change takes precedence.
    #[n(1)]
    pub changed: u64,
    #[n(2)]
    pub missing: u64,
    #[n(3)]
    pub extra: u64,
    #[n(4)]
    pub different: u64,
    /// The number of `changed` keys that were really compared, which excludes those reported as [`Finding::AssumedOlder`].
    #[n(5)]
    pub compared: Option<u64>,
}

impl Verification {
    pub fn differences(&self) -> u64 {
        self.missing.saturating_add(self.extra).saturating_add(self.different)
    }
}

/// The state of the job. Only the daemon interprets it, apart from `settled`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct MigrationProgress {
    /// The last key that the current pass has completed.
    #[n(0)]
    pub cursor: Option<ObjectKey>,
    #[n(1)]
    pub settled: Settled,
    /// How much of the source the latest copy pass has covered, including versions that were already here.
    #[n(2)]
    pub done: Volume,
    /// The keys that the latest copy pass could not copy.
    #[n(3)]
    pub failed: u64,
    #[n(4)]
    pub verification: Verification,
    /// Why the job is not making progress.
    #[n(5)]
    pub error: Option<String>,
    /// The size of a source of files, once the job has counted it.
    #[n(6)]
    pub counted: Option<Volume>,
    /// The largest measured lag of the source's clock, in milliseconds.
    #[n(7)]
    pub clock_lag: Option<u64>,
}

/// The latest migration into a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct MigrationRow {
    /// The position of the operation that started it.
    #[n(0)]
    pub id: VersionId,
    #[n(1)]
    pub settings: MigrationSettings,
    #[n(2)]
    pub state: MigrationState,
    /// The number of the latest copy pass, from 1.
    #[n(3)]
    pub pass: u32,
    /// The position of this row's last change. Each progress report must match it, so that no progress is recorded twice.
    #[n(4)]
    pub step: VersionId,
    #[n(5)]
    pub started: WallTime,
    /// The time of the last change.
    #[n(6)]
    pub updated: WallTime,
    #[n(7)]
    pub progress: MigrationProgress,
    /// Whether the copy pass removes imported versions that the source no longer has.
    #[n(8)]
    pub deletes: bool,
    /// `Some(true)` while a verification runs that finishes the migration if it finds no difference.
    #[n(9)]
    pub finishes: Option<bool>,
    /// `Some(true)` if versions keep the source's ids: the migration copies all versions, and began at state machine version 11
    /// or later.
    #[n(10)]
    pub keeps_ids: Option<bool>,
}

/// The moments at which a bucket may have lacked objects that were still at the source of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct MigrationPeriod {
    #[n(0)]
    pub start: LogIndex,
    #[n(1)]
    pub started: WallTime,
    /// The first moment after the period. `None` until the migration has ended.
    #[n(2)]
    pub end: Option<(LogIndex, WallTime)>,
}

impl MigrationPeriod {
    pub fn of(row: &MigrationRow) -> Self {
        Self {
            start: row.id.index,
            started: row.started,
            end: row.state.has_ended().then_some((row.step.index, row.updated)),
        }
    }

    /// All periods of a bucket, oldest first.
    pub fn all(history: &HistoryRow, latest: Option<&MigrationRow>) -> Vec<Self> {
        history.migrations.iter().flatten().copied().chain(latest.map(Self::of)).collect()
    }

    pub fn contains(&self, index: LogIndex) -> bool {
        self.start <= index && self.end.is_none_or(|(end, _)| index < end)
    }
}

impl Row for MigrationRow {
    const TABLE: Table = Table::Migration;
    type Key = BucketId;

    fn weight(&self) -> usize {
        2560 + 2 * MESSAGE_BYTES_MAX + self.settings.files.as_ref().map_or(0, |files| 192 + files.address.len())
    }

    cbor_row!();
}

/// Records that, during a migration, a client changed a key or one of the key's imported versions was removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct MigrationKeyRow {
    /// A client has changed the key. Further imports can then only be inserted as older than the existing versions.
    #[n(0)]
    pub changed: bool,
    /// A client has replaced or deleted the null version, so the source's null version must not be imported.
    #[n(1)]
    pub null_replaced: bool,
    /// The lowest rank that may still be imported: one more than the highest rank that was removed. [`RANKS_MAX`] blocks all
    /// imports. It is set when a client writes or deletes without versioning, or removes an import that has no rank.
    #[n(2)]
    pub next_rank: u16,
    /// The position of a client's first change. Versions from there on are not imports, even if they look like one.
    #[n(3)]
    pub changed_at: Option<VersionId>,
    /// The time of the change at `changed_at`, recorded from version 11 on. If it is set, every imported version of the key that
    /// a client removed has a [`RemovedImportRow`].
    #[n(4)]
    pub changed_time: Option<WallTime>,
}

impl Row for MigrationKeyRow {
    const TABLE: Table = Table::MigrationKey;
    type Key = (BucketId, ObjectKey);

    cbor_row!();
}

/// What identifies an imported version in a listing of the source.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ImportedVersion {
    #[n(0)]
    pub modified: WallTime,
    #[n(1)]
    pub null: bool,
    /// `None` for a delete marker.
    #[n(2)]
    pub size: Option<u64>,
    #[n(3)]
    pub etag: Option<Etag>,
    #[n(4)]
    pub foreign_id: Option<ForeignId>,
}

impl ImportedVersion {
    pub fn of(row: &ObjectRow) -> Self {
        let (size, etag) = row.object().map(|(attributes, _)| (attributes.size, attributes.etag)).unzip();
        Self { modified: row.modified.displayed(), null: row.null, size, etag, foreign_id: row.foreign_id.clone() }
    }
}

/// Records that a client has removed an imported version, which would otherwise look as if it was never copied.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RemovedImportRow {
    /// Its ETag is the stored one, which is encrypted if the object was.
    #[n(0)]
    pub version: ImportedVersion,
    /// The data key that decrypts the ETag in `version`. Key rotation ignores it, so its master key may no longer exist.
    #[n(1)]
    pub encryption: Option<Encryption>,
}

impl RemovedImportRow {
    pub fn of(row: &ObjectRow) -> Self {
        let encryption = row.object().and_then(|(attributes, _)| attributes.encryption.clone());
        Self { version: ImportedVersion::of(row), encryption }
    }

    /// The common prefix of the rows of one key.
    pub fn prefix(bucket: BucketId, key: &ObjectKey) -> Vec<u8> {
        let mut prefix = Self::lookup_key(&(bucket, key.clone(), NEWEST));
        prefix.truncate(prefix.len().saturating_sub(POSITION_BYTES));
        prefix
    }
}

impl Row for RemovedImportRow {
    const TABLE: Table = Table::RemovedImport;
    type Key = (BucketId, ObjectKey, VersionId);

    fn weight(&self) -> usize {
        64 + ForeignId::weight(self.version.foreign_id.as_ref())
            + self.encryption.as_ref().map_or(0, Encryption::weight)
    }

    cbor_row!();
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Finding {
    /// Only the source has the key.
    #[n(0)]
    Missing,
    /// The key was imported, and the source no longer has it.
    #[n(1)]
    Extra,
    #[n(2)]
    Different,
    /// The key could not be copied, for this reason.
    #[n(3)]
    Failed(#[n(0)] String),
    /// Some files of the key are on too few of MinIO's drives for MinIO to serve them. This does not count as a difference.
    #[n(4)]
    Leftover,
    /// A client has replaced a version of the source that may never have been copied. The source's version is assumed to be the
    /// older one, based only on its date. This does not count as a difference.
    #[n(5)]
    AssumedOlder,
    /// A difference that no repair resolves, for this reason. From version 12.
    #[n(6)]
    Conflict(#[n(0)] String),
}

impl Finding {
    pub fn is_difference(&self) -> bool {
        !matches!(self, Self::Leftover | Self::AssumedOlder)
    }
}

/// The first [`FINDINGS_MAX`] keys that failed or differ. It is absent if there are none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct MigrationReportRow {
    /// A key is a string here, because the source may have keys that are not valid in this server.
    #[n(0)]
    pub findings: Vec<(String, Finding)>,
}

impl Row for MigrationReportRow {
    const TABLE: Table = Table::MigrationReport;
    type Key = BucketId;

    fn weight(&self) -> usize {
        16 + self.findings.iter().map(|(key, _)| 16 + key.len() + MESSAGE_BYTES_MAX).sum::<usize>()
    }

    cbor_row!();
}

/// The migration whose source serves reads of keys that were not copied yet. `None` if read-through is off or all keys are
/// copied.
pub fn read_through(
    rows: &(impl RowSource + ?Sized),
    (bucket, row): (BucketId, &BucketRow),
) -> Result<Option<MigrationRow>, RowError> {
    let migration = row.migration.map(|_| MigrationRow::get(rows, &bucket)).transpose()?.flatten();
    Ok(migration.filter(|it| it.settings.read_through && it.progress.settled != Settled::All))
}

impl MigrationRow {
    /// Whether only the source knows the key's current object: it has no version here, and no client has deleted it.
    pub fn is_pending(
        &self,
        rows: &(impl RowSource + ?Sized),
        bucket: BucketId,
        key: &ObjectKey,
    ) -> Result<bool, RowError> {
        let name = (bucket, key.clone());
        Ok(!self.progress.settled.covers(key.as_str())
            && rows.get(&ObjectRow::lookup_key(&name))?.is_none()
            && MigrationKeyRow::get(rows, &name)?.is_none_or(|row| !row.null_replaced && row.next_rank == 0))
    }
}
