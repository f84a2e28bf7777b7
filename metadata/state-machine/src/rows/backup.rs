//! Metadata backups: their settings and progress, and the files of the backup that is stored on the cluster's own drives.

use std::collections::BTreeMap;

use cairn_core::{BucketId, ExtentId, LogIndex, WallTime};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::key::Key;
use crate::row::{Row, Table, cbor_row};
use crate::rows::bucket::BucketRow;
use crate::rows::history::DeletedBucketRow;
use crate::rows::legacy_text;
use crate::rows::object::ExtentRange;
use crate::source::{RowError, RowSource};

/// The bucket id under which a stripe's table of contents lists backup files. No real bucket has id 0.
pub const BACKUP_BUCKET: BucketId = BucketId(0);

/// The maximum length of a URL, a file name or a failure message.
pub const BACKUP_TEXT_BYTES_MAX: usize = 2048;

/// The maximum length of the encrypted secrets, which may include CA certificates.
pub const BACKUP_SECRETS_BYTES_MAX: usize = 20 * 1024;

/// How many tokens a [`BackupOwner`] has at most.
pub const OWNER_TOKENS_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum BackupTarget {
    /// The cluster's own stripes. Enabled unless an operator has disabled it.
    #[n(0)]
    Drives,
    /// A directory or an S3 bucket.
    #[n(1)]
    External,
}

impl Key for BackupTarget {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|target| bytes == [*target as u8])
    }
}

impl BackupTarget {
    pub const ALL: [Self; 2] = [Self::Drives, Self::External];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Drives => "drives",
            Self::External => "external",
        }
    }
}

/// Where the external backup is written.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct BackupDestination {
    #[n(0)]
    pub url: String,
    /// The backup key and the credentials for the URL, encrypted with the cluster secret.
    #[n(1)]
    pub encrypted_secrets: ByteVec,
    /// How far back a restore can go. Deleted data is kept for this long.
    #[n(2)]
    pub window_seconds: u64,
    /// `None` means the defaults.
    #[n(3)]
    pub options: Option<BackupOptions>,
}

impl BackupDestination {
    pub fn options(&self) -> BackupOptions {
        self.options.unwrap_or_default()
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct BackupOptions {
    /// Whether all object data is backed up too.
    #[n(0)]
    pub copies_data: bool,
    /// Limits the upload of packs.
    #[n(1)]
    pub bytes_per_second: Option<u64>,
    /// How long each file stays under Object Lock after it was last needed.
    #[n(2)]
    pub lock_seconds: Option<u64>,
    /// Set by a restore after an attack: the backup's location is read as it was at this time, and not written.
    #[n(3)]
    pub as_of: Option<WallTime>,
}

/// Whether the external backup copies the object data of a bucket. A fork inherits this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum BucketBackup {
    /// An operator has explicitly included the bucket in the backup.
    #[n(0)]
    Included,
    #[n(1)]
    Excluded,
    /// The bucket was found to hold another cluster's backup. It stays included until an operator decides.
    #[n(2)]
    HoldsBackup,
}

impl BucketBackup {
    /// The buckets that are in this state. An exclusion also applies to a deleted bucket whose history is kept.
    pub fn buckets(self, rows: &impl RowSource) -> Result<BTreeMap<BucketId, String>, RowError> {
        let deleted = DeletedBucketRow::all(rows)?.into_iter().map(|(id, deleted)| (id, deleted.row));
        let all = BucketRow::all(rows)?.into_iter().chain(deleted.filter(|_| self == Self::Excluded));
        Ok(all.filter(|(_, row)| row.backup == Some(self)).map(|(id, row)| (id, row.name.to_string())).collect())
    }
}

/// The restore points with object data that exist in the external backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeptPoints {
    #[n(0)]
    pub timeline: LogIndex,
    #[n(1)]
    pub oldest: Option<LogIndex>,
    #[n(2)]
    pub newest_complete: Option<LogPoint>,
    /// The newest cut that no longer awaits its restore point file: the file was written, or never will be.
    #[n(3)]
    pub published: LogIndex,
    /// Whether the backup's location also holds another timeline (a diverged history of the cluster). That timeline may need any
    /// pack that the current one did not write.
    #[n(4)]
    pub has_other_timeline: bool,
}

/// A position in the log, and the time of its entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct LogPoint {
    #[n(0)]
    pub index: LogIndex,
    #[n(1)]
    pub time: WallTime,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BackupFailure {
    /// The first of the consecutive failures.
    #[n(0)]
    pub since: WallTime,
    #[n(1)]
    pub reason: String,
    /// `None` before version 12, where the kind can only be told from the text of `reason`.
    #[n(2)]
    pub kind: Option<BackupFailureKind>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum BackupFailureKind {
    /// The backup is retried.
    #[n(0)]
    Temporary,
    /// Another copy of the cluster has written to the backup's location. This cluster's backup stops.
    #[n(1)]
    Displaced,
}

impl BackupFailure {
    pub fn new(since: WallTime, kind: BackupFailureKind, mut reason: String) -> Self {
        reason.truncate(reason.floor_char_boundary(BACKUP_TEXT_BYTES_MAX));
        Self { since, reason, kind: Some(kind) }
    }
}

/// What the repair leader last reported about a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct BackupProgress {
    /// The newest point that can be restored.
    #[n(0)]
    pub last: Option<LogPoint>,
    /// Chunks that became garbage after this index are kept, so a restore to this or any later index finds all its data.
    #[n(1)]
    pub hold: Option<LogIndex>,
    #[n(2)]
    pub failure: Option<BackupFailure>,
    /// The bytes done and in total, while a long upload of runs is in progress.
    #[n(3)]
    pub upload: Option<(u64, u64)>,
    /// Set if another copy of the cluster was refused at the backup's location: the index at which that copy was last backed up.
    #[n(4)]
    pub rival: Option<LogIndex>,
    /// Garbage up to this index was released early, so the older part of the restore window lacks its object data.
    #[n(5)]
    pub shortened_to: Option<LogIndex>,
    /// `None` until the files at the backup's location have been listed.
    #[n(6)]
    pub points: Option<KeptPoints>,
}

impl BackupProgress {
    /// Whether another copy of the cluster has taken over the backup's location. This lasts until `cairn backup take-over` and is
    /// not checked again, because the log entries that prove it may have been purged.
    pub fn is_displaced(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| match failure.kind {
            Some(kind) => kind == BackupFailureKind::Displaced,
            None => legacy_text::is_displaced(&failure.reason),
        })
    }
}

/// Identifies this cluster as the writer of the external backup, as opposed to other copies of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct BackupOwner {
    /// The id of the timeline that began when the backup was last taken over, or 0 if it never was.
    #[n(0)]
    pub timeline: LogIndex,
    /// The tokens of the latest claims, oldest first.
    #[n(1)]
    pub tokens: Vec<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct BackupRow {
    /// The index at which the settings last changed. A progress report with another index is rejected.
    #[n(0)]
    pub configured: LogIndex,
    #[n(1)]
    pub enabled: bool,
    /// Present for an enabled external backup.
    #[n(2)]
    pub destination: Option<BackupDestination>,
    #[n(3)]
    pub progress: BackupProgress,
    /// Only for the external backup. Kept when the settings change, because new settings may still refer to the same location.
    #[n(4)]
    pub owner: Option<BackupOwner>,
}

impl BackupRow {
    /// The state of a target that has no row.
    pub fn initial(target: BackupTarget) -> Self {
        Self { enabled: target == BackupTarget::Drives, ..Self::default() }
    }

    /// Whether its files are kept under Object Lock.
    pub fn is_locked(&self) -> bool {
        self.options().lock_seconds.is_some()
    }

    pub fn options(&self) -> BackupOptions {
        self.destination.as_ref().map(BackupDestination::options).unwrap_or_default()
    }

    pub fn of(rows: &(impl RowSource + ?Sized), target: BackupTarget) -> Result<Self, RowError> {
        Ok(Self::get(rows, &target)?.unwrap_or_else(|| Self::initial(target)))
    }
}

impl Row for BackupRow {
    const TABLE: Table = Table::Backup;
    type Key = BackupTarget;

    fn weight(&self) -> usize {
        let owner = self.owner.as_ref().map_or(0, |_| 32 + 9 * OWNER_TOKENS_MAX);
        let data = self.progress.points.map_or(0, |_| 96);
        128 + owner
            + data
            + 2 * BACKUP_TEXT_BYTES_MAX
            + self.destination.as_ref().map_or(0, |to| to.encrypted_secrets.len())
    }

    cbor_row!();
}

/// A file of the backup on the cluster's drives, by name. It is one extent, which repair maintains like any other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct BackupFileRow {
    #[n(0)]
    pub extent: ExtentId,
    #[n(1)]
    pub length: u32,
}

impl BackupFileRow {
    pub fn range(&self) -> ExtentRange {
        ExtentRange { extent: self.extent, offset: 0, length: self.length }
    }
}

impl Row for BackupFileRow {
    const TABLE: Table = Table::BackupFile;
    type Key = String;

    cbor_row!();
}
