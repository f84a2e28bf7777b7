//! Loads all rows into memory for the checkers.

use core::ops::ControlFlow;
use std::collections::BTreeMap;

use cairn_core::{
    BucketId, BucketName, DriveId, ExtentId, LogIndex, NodeId, ObjectKey, SessionId, StripeId, VersionId, WriteId,
};

use crate::operation::OPERATION_BYTES_MAX;
use crate::row::Row;
use crate::rows::access_key::AccessKeyRow;
use crate::rows::backup::BackupFileRow;
use crate::rows::bucket::{BucketLedgerRow, BucketNameRow, BucketRow, Usage};
use crate::rows::change::ChangeRow;
use crate::rows::clock::ClockRow;
use crate::rows::commit_token::{CommitTokenKey, CommitTokenRow};
use crate::rows::config::{BucketConfigRow, ConfigKind};
use crate::rows::consumer::{ConsumerRow, FailureRow};
use crate::rows::extent::{CompressionLedgerRow, ExtentRow};
use crate::rows::foreign_id::{ForeignIdKey, ForeignIdRow};
use crate::rows::garbage::{GarbageKey, GarbageRow};
use crate::rows::history::{DeletedBucketRow, HistoryRow, PastId, PastRow, SnapshotNameRow, SnapshotRow};
use crate::rows::identity::{EntityId, EntityName, EntityNameRow, EntityRow, Link, LinkRow};
use crate::rows::inline::{InlineExtentRow, InlineLedgerRow};
use crate::rows::job::JobRow;
use crate::rows::limit::{HistoryUsageRow, LimitRow};
use crate::rows::manifest::{ManifestId, ManifestPageRow, ManifestPartsRow, ManifestRow, RetirementRow};
use crate::rows::migration::{MigrationKeyRow, MigrationReportRow, MigrationRow, RemovedImportRow};
use crate::rows::object::{Content, ExtentRange, ObjectRow, OlderVersionRow};
use crate::rows::owner::OwnerRow;
use crate::rows::pack::{CopyLedgerRow, CopyQueueRow, PackRow};
use crate::rows::profile::{ProfileId, ProfileLedgerRow};
use crate::rows::quarantine::{EndedSessionRow, EndedSessionSlotRow};
use crate::rows::session::{LeaseRow, SessionRow, SlotRow};
use crate::rows::spent::SpentWriteRow;
use crate::rows::stripe::{StripeLiveRow, StripeRow};
use crate::rows::takeover::PruneRow;
use crate::rows::target::TargetRow;
use crate::rows::topology::{DriveLedgerRow, DriveRow, NodeDriveRow};
use crate::rows::upload::{BucketUploadsRow, PartRow, UploadId, UploadLedgerRow, UploadRetirementRow, UploadRow};
use crate::source::{RowError, RowSource};

/// All rows, decoded and grouped by table.
#[derive(Debug)]
pub struct Loaded {
    pub(super) clock: ClockRow,
    pub(super) names: BTreeMap<BucketName, BucketNameRow>,
    pub(super) buckets: BTreeMap<BucketId, BucketRow>,
    pub(super) bucket_ledgers: BTreeMap<BucketId, BucketLedgerRow>,
    pub(super) owners: BTreeMap<String, OwnerRow>,
    pub(super) access_keys: BTreeMap<String, AccessKeyRow>,
    pub(super) entities: BTreeMap<EntityId, EntityRow>,
    pub(super) entity_names: BTreeMap<EntityName, EntityNameRow>,
    pub(super) links: BTreeMap<Link, LinkRow>,
    pub(super) limits: BTreeMap<EntityId, LimitRow>,
    pub(super) usage: BTreeMap<EntityId, Usage>,
    pub(super) history_usage: BTreeMap<EntityId, HistoryUsageRow>,
    pub(super) commit_tokens: BTreeMap<CommitTokenKey, CommitTokenRow>,
    pub(super) newest: BTreeMap<(BucketId, ObjectKey), ObjectRow>,
    pub(super) older: BTreeMap<(BucketId, ObjectKey, VersionId), OlderVersionRow>,
    pub(super) foreign_ids: BTreeMap<ForeignIdKey, ForeignIdRow>,
    pub(super) histories: BTreeMap<BucketId, HistoryRow>,
    pub(super) past: BTreeMap<(BucketId, ObjectKey, PastId), PastRow>,
    pub(super) changes: BTreeMap<(BucketId, VersionId), ChangeRow>,
    pub(super) snapshots: BTreeMap<(BucketId, LogIndex, String), SnapshotRow>,
    pub(super) snapshot_names: BTreeMap<(BucketId, String), SnapshotNameRow>,
    pub(super) deleted_buckets: BTreeMap<BucketId, DeletedBucketRow>,
    pub(super) jobs: BTreeMap<BucketId, JobRow>,
    pub(super) targets: BTreeMap<String, TargetRow>,
    pub(super) consumers: BTreeMap<(BucketId, String), ConsumerRow>,
    pub(super) failures: BTreeMap<(BucketId, String, [u8; 16]), FailureRow>,
    pub(super) migrations: BTreeMap<BucketId, MigrationRow>,
    pub(super) migration_keys: BTreeMap<(BucketId, ObjectKey), MigrationKeyRow>,
    pub(super) removed_imports: BTreeMap<(BucketId, ObjectKey, VersionId), RemovedImportRow>,
    pub(super) migration_reports: BTreeMap<BucketId, MigrationReportRow>,
    pub(super) prunes: BTreeMap<BucketId, PruneRow>,
    pub(super) manifests: BTreeMap<ManifestId, ManifestRow>,
    pub(super) pages: BTreeMap<(ManifestId, u32), ManifestPageRow>,
    pub(super) parts_pages: BTreeMap<(ManifestId, u32), ManifestPartsRow>,
    pub(super) retirements: BTreeMap<ManifestId, RetirementRow>,
    pub(super) uploads: BTreeMap<(BucketId, ObjectKey, UploadId), UploadRow>,
    pub(super) parts: BTreeMap<(UploadId, u16), PartRow>,
    pub(super) upload_ledgers: BTreeMap<UploadId, UploadLedgerRow>,
    pub(super) upload_retirements: BTreeMap<UploadId, UploadRetirementRow>,
    pub(super) bucket_uploads: BTreeMap<BucketId, BucketUploadsRow>,
    pub(super) bucket_configs: BTreeMap<(BucketId, ConfigKind), BucketConfigRow>,
    pub(super) backup_files: Vec<ExtentRange>,
    pub(super) packs: BTreeMap<WriteId, PackRow>,
    pub(super) copy_queue: BTreeMap<(LogIndex, ExtentId), CopyQueueRow>,
    pub(super) copy_ledger: CopyLedgerRow,
    pub(super) extents: BTreeMap<ExtentId, ExtentRow>,
    pub(super) stripes: BTreeMap<StripeId, StripeRow>,
    pub(super) stripe_live: BTreeMap<StripeId, StripeLiveRow>,
    pub(super) drives: BTreeMap<DriveId, DriveRow>,
    pub(super) node_drives: BTreeMap<(NodeId, DriveId), NodeDriveRow>,
    pub(super) drive_ledgers: BTreeMap<DriveId, DriveLedgerRow>,
    pub(super) profile_ledgers: BTreeMap<ProfileId, ProfileLedgerRow>,
    pub(super) inline: BTreeMap<ExtentId, InlineExtentRow>,
    pub(super) inline_ledger: Option<InlineLedgerRow>,
    pub(super) compression_ledger: Option<CompressionLedgerRow>,
    pub(super) garbage: BTreeMap<GarbageKey, GarbageRow>,
    pub(super) sessions: BTreeMap<SessionId, SessionRow>,
    pub(super) ended_sessions: BTreeMap<SessionId, EndedSessionRow>,
    pub(super) ended_session_slots: BTreeMap<u32, EndedSessionSlotRow>,
    pub(super) slots: BTreeMap<(SessionId, u16), SlotRow>,
    pub(super) spent: BTreeMap<WriteId, SpentWriteRow>,
    pub(super) leases: Vec<LeaseRow>,
    /// The key and length of each row that exceeds the operation limit.
    pub(super) oversized: Vec<(String, usize)>,
}

impl Loaded {
    pub fn read(rows: &dyn RowSource) -> Result<Self, RowError> {
        let leases = LeaseRow::all(rows)?.into_iter().map(|(_, row)| row).collect();
        Ok(Self {
            clock: ClockRow::read(rows)?,
            names: table(rows)?,
            buckets: table(rows)?,
            bucket_ledgers: table(rows)?,
            owners: table(rows)?,
            access_keys: table(rows)?,
            entities: table(rows)?,
            entity_names: table(rows)?,
            links: table(rows)?,
            limits: table(rows)?,
            usage: table(rows)?,
            history_usage: table(rows)?,
            commit_tokens: table(rows)?,
            newest: table(rows)?,
            older: table(rows)?,
            foreign_ids: table(rows)?,
            histories: table(rows)?,
            past: table(rows)?,
            changes: table(rows)?,
            snapshots: table(rows)?,
            snapshot_names: table(rows)?,
            deleted_buckets: table(rows)?,
            jobs: table(rows)?,
            targets: table(rows)?,
            consumers: table(rows)?,
            failures: table(rows)?,
            migrations: table(rows)?,
            migration_keys: table(rows)?,
            removed_imports: table(rows)?,
            migration_reports: table(rows)?,
            prunes: table(rows)?,
            manifests: table(rows)?,
            pages: table(rows)?,
            parts_pages: table(rows)?,
            retirements: table(rows)?,
            uploads: table(rows)?,
            parts: table(rows)?,
            upload_ledgers: table(rows)?,
            upload_retirements: table(rows)?,
            bucket_uploads: table(rows)?,
            bucket_configs: table(rows)?,
            backup_files: table::<BackupFileRow>(rows)?.values().map(BackupFileRow::range).collect(),
            packs: table(rows)?,
            copy_queue: table(rows)?,
            copy_ledger: CopyLedgerRow::read(rows)?,
            extents: table(rows)?,
            stripes: table(rows)?,
            stripe_live: table(rows)?,
            drives: table(rows)?,
            node_drives: table(rows)?,
            drive_ledgers: table(rows)?,
            profile_ledgers: table(rows)?,
            inline: table(rows)?,
            inline_ledger: InlineLedgerRow::get(rows, &())?,
            compression_ledger: CompressionLedgerRow::get(rows, &())?,
            garbage: table(rows)?,
            sessions: table(rows)?,
            ended_sessions: table(rows)?,
            ended_session_slots: table(rows)?,
            slots: table(rows)?,
            spent: table(rows)?,
            leases,
            oversized: oversized_rows(rows)?,
        })
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = (BucketId, &ObjectRow)> {
        let newest = self.newest.iter().map(|((bucket, _), row)| (*bucket, row));
        newest.chain(self.older.iter().map(|((bucket, _, _), row)| (*bucket, &row.0)))
    }

    /// The live and the past rows of the version tables.
    pub(super) fn stored_versions(&self) -> impl Iterator<Item = &ObjectRow> {
        self.versions().map(|(_, row)| row).chain(self.past.values().map(|past| &past.row))
    }

    /// The content of all stored versions, upload parts and manifest parts.
    pub(super) fn contents(&self) -> impl Iterator<Item = &Content> {
        let versions = self.stored_versions().filter_map(|row| Some(row.object()?.1));
        let parts = self.parts.values().map(|part| &part.content);
        let pages = self.parts_pages.values().flat_map(|page| page.parts.iter().map(|part| &part.content));
        versions.chain(parts).chain(pages)
    }

    pub(super) fn bytes_of(&self, content: &Content) -> u64 {
        match content {
            Content::Ranges(ranges) => ranges.iter().map(|range| u64::from(range.length)).sum(),
            Content::Manifest(id) => self.manifests.get(id).map_or(0, |manifest| manifest.bytes),
        }
    }
}

fn oversized_rows(rows: &dyn RowSource) -> Result<Vec<(String, usize)>, RowError> {
    let mut oversized = Vec::new();
    rows.scan(&[], None, &mut |key, value| {
        if value.len() > OPERATION_BYTES_MAX {
            oversized.push((crate::row::hex(key), value.len()));
        }
        ControlFlow::Continue(())
    })?;
    Ok(oversized)
}

fn table<R: Row>(rows: &dyn RowSource) -> Result<BTreeMap<R::Key, R>, RowError>
where
    R::Key: Ord,
{
    Ok(R::all(rows)?.into_iter().collect())
}
