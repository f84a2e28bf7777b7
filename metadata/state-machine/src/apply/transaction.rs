//! The transaction of one entry: the base rows, overlaid with the changes of the entry's earlier operations.
//!
//! ```text
//! operation 1   reads, writes -> committed
//! operation 2   reads, writes, rejected -> rolled back
//! operation 3   sees the writes of 1, but not of 2
//! end           each changed row is encoded once, in key order
//! ```
//!
//! The rows and bytes that an operation touches count against its budget (invariant 13). An operation that exceeds it
//! is rejected and rolled back.

use core::ops::ControlFlow;
use std::rc::Rc;

use bytes::Bytes;

use crate::apply::table::TableRows;
use crate::arithmetic::{Arithmetic, OutOfRange};
use crate::operation::{OPERATION_BYTES_MAX, OPERATION_ROWS_MAX};
use crate::outcome::Rejection;
use crate::row::{Row, prefix_end};
use crate::rows::access_key::AccessKeyRow;
use crate::rows::alert::AlertSettingsRow;
use crate::rows::background::{JobCursorRow, PausedJobsRow};
use crate::rows::backup::{BackupFileRow, BackupRow};
use crate::rows::bucket::{BucketLedgerRow, BucketNameRow, BucketRow, Usage};
use crate::rows::change::ChangeRow;
use crate::rows::clock::ClockRow;
use crate::rows::cluster::ClusterRow;
use crate::rows::commit_token::CommitTokenRow;
use crate::rows::config::BucketConfigRow;
use crate::rows::consumer::{ConsumerRow, FailureRow};
use crate::rows::extent::{CompressionLedgerRow, ExtentRow};
use crate::rows::foreign_id::ForeignIdRow;
use crate::rows::garbage::GarbageRow;
use crate::rows::history::{DeletedBucketRow, HistoryRow, PastRow, SnapshotNameRow, SnapshotRow};
use crate::rows::identity::{EntityNameRow, EntityRow, LinkRow};
use crate::rows::inline::{InlineExtentRow, InlineLedgerRow};
use crate::rows::job::JobRow;
use crate::rows::limit::{HistoryUsageRow, LimitRow};
use crate::rows::login::RevokedLoginRow;
use crate::rows::manifest::{ManifestPageRow, ManifestPartsRow, ManifestRow, RetirementRow};
use crate::rows::migration::{MigrationKeyRow, MigrationReportRow, MigrationRow, RemovedImportRow};
use crate::rows::object::{ObjectRow, OlderVersionRow};
use crate::rows::owner::OwnerRow;
use crate::rows::pack::{CopyLedgerRow, CopyQueueRow, PackRow};
use crate::rows::profile::{ProfileLedgerRow, ProfileRow};
use crate::rows::quarantine::{EndedSessionRow, EndedSessionSlotRow, QuarantineRow};
use crate::rows::recovery::RecoveryRow;
use crate::rows::repair::RepairSettingsRow;
use crate::rows::session::{LeaseRow, SessionRow, SlotRow};
use crate::rows::spent::SpentWriteRow;
use crate::rows::standby::PeerRow;
use crate::rows::stripe::{StripeLiveRow, StripeRow};
use crate::rows::takeover::{PruneRow, TakeoverRow};
use crate::rows::target::TargetRow;
use crate::rows::topology::{DriveLedgerRow, DriveRow, NodeDriveRow, NodeRow, VoterRow};
use crate::rows::upload::{BucketUploadsRow, PartRow, UploadLedgerRow, UploadRetirementRow, UploadRow};
use crate::source::{RowError, RowSource};

/// Why an operation is aborted.
#[derive(Debug)]
pub enum Stop {
    /// The operation is rolled back and its proposer gets the rejection.
    Rejected(Rejection),
    /// Rows could not be read, so the whole entry fails.
    Rows(RowError),
}

impl From<Rejection> for Stop {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<OutOfRange> for Stop {
    fn from(error: OutOfRange) -> Self {
        Self::Rejected(error.into())
    }
}

impl From<RowError> for Stop {
    fn from(error: RowError) -> Self {
        Self::Rows(error)
    }
}

pub(crate) fn malformed(reason: &'static str) -> Stop {
    Stop::Rejected(Rejection::Malformed { reason: reason.into() })
}

/// Rejects an operation that names a nonexistent entity.
pub(crate) fn unknown(what: &'static str) -> Stop {
    Stop::Rejected(Rejection::Unknown { what: what.into() })
}

pub(crate) trait Tabled: Row {
    fn of(tables: &Tables) -> &TableRows<Self>;
    fn of_mut(tables: &mut Tables) -> &mut TableRows<Self>;
}

macro_rules! tables {
    ($($table:ident: $row:ty,)*) => {
        /// All tables, in order of their key prefix.
        #[derive(Debug, Default)]
        pub(crate) struct Tables {
            $($table: TableRows<$row>,)*
        }

        const _: () = {
            let mut lowest = 0;
            $(
                assert!(<$row as Row>::TABLE as u8 > lowest, "tables must be listed in order of their key prefix");
                lowest = <$row as Row>::TABLE as u8;
            )*
            assert!(lowest < u8::MAX, "the end of the last table must be a key");
        };

        $(impl Tabled for $row {
            fn of(tables: &Tables) -> &TableRows<Self> {
                &tables.$table
            }

            fn of_mut(tables: &mut Tables) -> &mut TableRows<Self> {
                &mut tables.$table
            }
        })*

        impl Tables {
            fn commit(&mut self) {
                $(if self.$table.is_used() {
                    self.$table.commit();
                })*
            }

            fn roll_back(&mut self) {
                $(self.$table.roll_back();)*
            }

            fn into_effects(self) -> Vec<(Bytes, Option<Bytes>)> {
                let (mut effects, mut buffer) = (Vec::new(), Vec::new());
                $(if self.$table.is_used() {
                    self.$table.into_effects(&mut effects, &mut buffer);
                })*
                effects
            }
        }
    };
}

tables! {
    clusters: ClusterRow,
    profiles: ProfileRow,
    nodes: NodeRow,
    drives: DriveRow,
    sessions: SessionRow,
    slots: SlotRow,
    leases: LeaseRow,
    access_keys: AccessKeyRow,
    voters: VoterRow,
    spent_writes: SpentWriteRow,
    repair_settings: RepairSettingsRow,
    clock: ClockRow,
    bucket_names: BucketNameRow,
    buckets: BucketRow,
    bucket_ledgers: BucketLedgerRow,
    drive_ledgers: DriveLedgerRow,
    bucket_configs: BucketConfigRow,
    bucket_uploads: BucketUploadsRow,
    objects: ObjectRow,
    older_versions: OlderVersionRow,
    uploads: UploadRow,
    parts: PartRow,
    upload_ledgers: UploadLedgerRow,
    manifests: ManifestRow,
    manifest_pages: ManifestPageRow,
    manifest_parts: ManifestPartsRow,
    extents: ExtentRow,
    stripes: StripeRow,
    stripe_live: StripeLiveRow,
    inline_extents: InlineExtentRow,
    inline_ledger: InlineLedgerRow,
    compression_ledger: CompressionLedgerRow,
    garbage: GarbageRow,
    retirements: RetirementRow,
    upload_retirements: UploadRetirementRow,
    node_drives: NodeDriveRow,
    ended_sessions: EndedSessionRow,
    ended_session_slots: EndedSessionSlotRow,
    quarantine: QuarantineRow,
    owners: OwnerRow,
    entities: EntityRow,
    entity_names: EntityNameRow,
    links: LinkRow,
    limits: LimitRow,
    usage: Usage,
    revoked_logins: RevokedLoginRow,
    history_usage: HistoryUsageRow,
    backups: BackupRow,
    backup_files: BackupFileRow,
    recovery: RecoveryRow,
    packs: PackRow,
    copy_queue: CopyQueueRow,
    copy_ledger: CopyLedgerRow,
    histories: HistoryRow,
    past: PastRow,
    changes: ChangeRow,
    snapshots: SnapshotRow,
    snapshot_names: SnapshotNameRow,
    deleted_buckets: DeletedBucketRow,
    jobs: JobRow,
    commit_tokens: CommitTokenRow,
    targets: TargetRow,
    consumers: ConsumerRow,
    failures: FailureRow,
    migrations: MigrationRow,
    migration_keys: MigrationKeyRow,
    migration_reports: MigrationReportRow,
    foreign_ids: ForeignIdRow,
    prunes: PruneRow,
    takeover: TakeoverRow,
    removed_imports: RemovedImportRow,
    profile_ledgers: ProfileLedgerRow,
    paused_jobs: PausedJobsRow,
    job_cursors: JobCursorRow,
    alert_settings: AlertSettingsRow,
    peer: PeerRow,
}

#[allow(missing_debug_implementations, reason = "public only for tests")]
pub struct Transaction<'a> {
    base: &'a dyn RowSource,
    tables: Tables,
    operation: u64,
    rows: usize,
    bytes: usize,
    /// A reusable key buffer. Most lookups hit the cache and need no allocation.
    key: Vec<u8>,
    /// The first [`RowError::Busy`]. Once it is set, the entry runs on only to find further reads, and its effects are discarded.
    busy: Option<RowError>,
}

impl<'a> Transaction<'a> {
    pub fn new(base: &'a dyn RowSource) -> Self {
        Self { base, tables: Tables::default(), operation: 1, rows: 0, bytes: 0, key: Vec::new(), busy: None }
    }

    pub(crate) fn base(&self) -> &'a dyn RowSource {
        self.base
    }

    /// Keeps a [`RowError::Busy`] for the end of the entry, and returns any other error.
    pub(crate) fn defer_if_busy(&mut self, error: RowError) -> Result<(), RowError> {
        let RowError::Busy(_) = error else { return Err(error) };
        self.busy.get_or_insert(error);
        Ok(())
    }

    pub(crate) fn take_busy(&mut self) -> Option<RowError> {
        self.busy.take()
    }

    /// Starts the next operation with a fresh budget.
    pub(crate) fn begin(&mut self) {
        self.operation.accumulate(1);
        self.rows = 0;
        self.bytes = 0;
    }

    pub(crate) fn commit(&mut self) {
        self.tables.commit();
    }

    pub(crate) fn roll_back(&mut self) {
        self.tables.roll_back();
    }

    /// Whether the operation may touch this many more rows and bytes. Incremental work uses this to stop in time.
    pub(crate) fn has_budget(&self, rows: usize, bytes: usize) -> bool {
        self.rows + rows <= OPERATION_ROWS_MAX && self.bytes + bytes <= OPERATION_BYTES_MAX
    }

    pub(crate) fn touched(&self) -> (usize, usize) {
        (self.rows, self.bytes)
    }

    fn count(&mut self, rows: usize, bytes: usize) -> Result<(), Stop> {
        if !self.has_budget(rows, bytes) {
            return Err(Rejection::TooLarge.into());
        }
        self.rows += rows;
        self.bytes += bytes;
        Ok(())
    }

    /// Encodes `key` into the reusable buffer and passes it to `call`.
    fn with_key<R: Row, T>(&mut self, key: &R::Key, call: impl FnOnce(&mut Self, &[u8]) -> T) -> T {
        let mut bytes = core::mem::take(&mut self.key);
        bytes.clear();
        bytes.push(R::TABLE as u8);
        R::write_key(key, &mut bytes);
        let result = call(self, &bytes);
        self.key = bytes;
        result
    }

    pub(crate) fn get<R: Tabled>(&mut self, key: &R::Key) -> Result<Option<Rc<R>>, Stop> {
        self.with_key::<R, _>(key, |rows, key| rows.get_at(key))
    }

    /// Reads a row that another row references. Its absence is corruption, not a rejection.
    pub(crate) fn require<R: Tabled>(&mut self, key: &R::Key) -> Result<Rc<R>, Stop> {
        self.with_key::<R, _>(key, |rows, key| rows.get_at(key)?.ok_or_else(|| Stop::Rows(RowError::missing::<R>(key))))
    }

    pub(crate) fn get_at<R: Tabled>(&mut self, key: &[u8]) -> Result<Option<Rc<R>>, Stop> {
        if let Some((row, first)) = R::of_mut(&mut self.tables).touch(key, self.operation) {
            if first {
                self.count(1, 0)?;
            }
            return Ok(row);
        }
        let value = self.base.get(key)?;
        self.count(1, value.as_ref().map_or(0, Bytes::len))?;
        let row = value.map(|value| R::decode(key, &value)).transpose()?.map(Rc::new);
        let cached = R::of_mut(&mut self.tables);
        cached.cache(Bytes::copy_from_slice(key), row.clone(), self.operation);
        Ok(row)
    }

    pub(crate) fn put<R: Tabled>(&mut self, key: &R::Key, row: R) -> Result<(), Stop> {
        self.with_key::<R, _>(key, |rows, key| rows.put_at(key, row))
    }

    pub(crate) fn put_at<R: Tabled>(&mut self, key: &[u8], row: R) -> Result<(), Stop> {
        let bytes = key.len() + row.weight();
        let first = R::of_mut(&mut self.tables).write(key, Some(Rc::new(row)), self.operation);
        self.count(usize::from(first), bytes)
    }

    pub(crate) fn remove<R: Tabled>(&mut self, key: &R::Key) -> Result<(), Stop> {
        self.with_key::<R, _>(key, |rows, key| rows.remove_at::<R>(key))
    }

    pub(crate) fn remove_at<R: Tabled>(&mut self, key: &[u8]) -> Result<(), Stop> {
        let first = R::of_mut(&mut self.tables).write(key, None, self.operation);
        self.count(usize::from(first), key.len())
    }

    /// All rows under a prefix, in key order. If they exceed the budget, the operation is rejected instead of seeing
    /// only some of them.
    pub(crate) fn all<R: Tabled>(&mut self, prefix: &[u8]) -> Result<Vec<(Bytes, Rc<R>)>, Stop> {
        self.first(prefix, OPERATION_ROWS_MAX + 1)
    }

    /// The first `limit` rows under a prefix, in key order.
    pub(crate) fn first<R: Tabled>(&mut self, prefix: &[u8], limit: usize) -> Result<Vec<(Bytes, Rc<R>)>, Stop> {
        self.first_from(prefix, prefix, limit)
    }

    /// Like [`Self::first`], starting at `from`. A scan must step over the tombstones of deleted rows, so a caller that deletes
    /// rows in order should pass the position that it has reached.
    pub(crate) fn first_from<R: Tabled>(
        &mut self,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<(Bytes, Rc<R>)>, Stop> {
        for (key, value) in self.scan_uncached::<R, _>(prefix, from, limit, Bytes::clone)? {
            let row = Rc::new(R::decode(&key, &value)?);
            self.count(1, value.len())?;
            R::of_mut(&mut self.tables).cache(key, Some(row), self.operation);
        }
        // The rows read from the base are now cached together with the entry's own changes, so build the result from the cache.
        let page: Vec<(Bytes, Rc<R>)> = R::of(&self.tables)
            .cached(prefix, from)
            .filter_map(|(key, entry)| Some((key.clone(), entry.row.clone()?)))
            .take(limit)
            .collect();
        for (key, _) in &page {
            let touched = R::of_mut(&mut self.tables).touch(key, self.operation);
            if touched.is_some_and(|(_, first)| first) {
                self.count(1, 0)?;
            }
        }
        Ok(page)
    }

    /// Up to `limit` keys under a prefix, in no particular order. Used to delete rows without decoding them.
    pub(crate) fn keys<R: Tabled>(&mut self, prefix: &[u8], limit: usize) -> Result<Vec<Bytes>, Stop> {
        let present = R::of(&self.tables).cached(prefix, prefix).filter(|(_, entry)| entry.row.is_some());
        let mut keys: Vec<Bytes> = present.map(|(key, _)| key.clone()).take(limit).collect();
        let base = self.scan_uncached::<R, _>(prefix, prefix, limit.minus(keys.len())?, |_| ())?;
        keys.extend(base.into_iter().map(|(key, ())| key));
        Ok(keys)
    }

    /// The first `limit` base rows under a prefix, starting at `from`, that are not cached.
    fn scan_uncached<R: Tabled, V>(
        &self,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
        value_of: impl Fn(&Bytes) -> V,
    ) -> Result<Vec<(Bytes, V)>, Stop> {
        assert_eq!(prefix.first(), Some(&(R::TABLE as u8)), "the scan prefix must start with the table byte");
        assert!(from.starts_with(prefix), "the scan must start under its prefix");
        let mut found = Vec::new();
        if limit == 0 {
            return Ok(found);
        }
        let cached = R::of(&self.tables);
        self.base.scan(from, prefix_end(prefix).as_deref(), &mut |key, value| {
            if !cached.is_cached(key) {
                found.push((Bytes::copy_from_slice(key), value_of(value)));
            }
            if found.len() >= limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(found)
    }

    /// The rows that the entry changed, in key order.
    pub(crate) fn into_effects(self) -> Vec<(Bytes, Option<Bytes>)> {
        let effects = self.tables.into_effects();
        assert!(effects.is_sorted_by(|a, b| a.0 < b.0), "tables must be listed in order of their key prefix");
        effects
    }
}
