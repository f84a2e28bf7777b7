//! Loads all rows into memory for the checkers.

use core::ops::ControlFlow;
use std::collections::BTreeMap;

use cairn_core::{
    BucketId, BucketName, DriveId, ExtentId, LogIndex, NodeId, ObjectKey, SessionId, StripeId, VersionId, WriteId,
};

use cairn_state_machine::operation::OPERATION_BYTES_MAX;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::backup::BackupFileRow;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketNameRow, BucketRow, Usage};
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::commit_token::{CommitTokenKey, CommitTokenRow};
use cairn_state_machine::rows::config::{BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::consumer::{ConsumerRow, FailureRow};
use cairn_state_machine::rows::extent::{CompressionLedgerRow, ExtentRow};
use cairn_state_machine::rows::foreign_id::{ForeignIdKey, ForeignIdRow};
use cairn_state_machine::rows::garbage::{GarbageKey, GarbageRow};
use cairn_state_machine::rows::history::{DeletedBucketRow, HistoryRow, PastId, PastRow, SnapshotNameRow, SnapshotRow};
use cairn_state_machine::rows::identity::{EntityId, EntityName, EntityNameRow, EntityRow, Link, LinkRow};
use cairn_state_machine::rows::inline::{InlineExtentRow, InlineLedgerRow};
use cairn_state_machine::rows::job::JobRow;
use cairn_state_machine::rows::limit::{HistoryUsageRow, LimitRow};
use cairn_state_machine::rows::manifest::{ManifestId, ManifestPageRow, ManifestPartsRow, ManifestRow, RetirementRow};
use cairn_state_machine::rows::migration::{MigrationKeyRow, MigrationReportRow, MigrationRow, RemovedImportRow};
use cairn_state_machine::rows::object::{Content, ExtentRange, ObjectRow, OlderVersionRow};
use cairn_state_machine::rows::owner::OwnerRow;
use cairn_state_machine::rows::pack::{CopyLedgerRow, CopyQueueRow, PackRow};
use cairn_state_machine::rows::profile::{ProfileId, ProfileLedgerRow};
use cairn_state_machine::rows::quarantine::{EndedSessionRow, EndedSessionSlotRow};
use cairn_state_machine::rows::session::{LeaseRow, SessionRow, SlotRow};
use cairn_state_machine::rows::spent::SpentWriteRow;
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::rows::takeover::PruneRow;
use cairn_state_machine::rows::target::TargetRow;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, NodeDriveRow};
use cairn_state_machine::rows::trail::{TrailIndexRow, TrailLedgerRow, TrailRow, TrailShare, TrailStartRow};
use cairn_state_machine::rows::upload::{
    BucketUploadsRow, PartRow, UploadId, UploadLedgerRow, UploadRetirementRow, UploadRow,
};
use cairn_state_machine::{RowError, RowSource};

/// All rows, decoded and grouped by table.
#[derive(Debug)]
pub struct Loaded {
    pub(crate) clock: ClockRow,
    pub(crate) names: BTreeMap<BucketName, BucketNameRow>,
    pub(crate) buckets: BTreeMap<BucketId, BucketRow>,
    pub(crate) bucket_ledgers: BTreeMap<BucketId, BucketLedgerRow>,
    pub(crate) owners: BTreeMap<String, OwnerRow>,
    pub(crate) access_keys: BTreeMap<String, AccessKeyRow>,
    pub(crate) entities: BTreeMap<EntityId, EntityRow>,
    pub(crate) entity_names: BTreeMap<EntityName, EntityNameRow>,
    pub(crate) links: BTreeMap<Link, LinkRow>,
    pub(crate) trail: BTreeMap<VersionId, TrailRow>,
    pub(crate) trail_index: BTreeMap<(TrailShare, VersionId), TrailIndexRow>,
    pub(crate) trail_ledgers: BTreeMap<TrailShare, TrailLedgerRow>,
    pub(crate) trail_start: Option<TrailStartRow>,
    pub(crate) limits: BTreeMap<EntityId, LimitRow>,
    pub(crate) usage: BTreeMap<EntityId, Usage>,
    pub(crate) history_usage: BTreeMap<EntityId, HistoryUsageRow>,
    pub(crate) commit_tokens: BTreeMap<CommitTokenKey, CommitTokenRow>,
    pub(crate) newest: BTreeMap<(BucketId, ObjectKey), ObjectRow>,
    pub(crate) older: BTreeMap<(BucketId, ObjectKey, VersionId), OlderVersionRow>,
    pub(crate) foreign_ids: BTreeMap<ForeignIdKey, ForeignIdRow>,
    pub(crate) histories: BTreeMap<BucketId, HistoryRow>,
    pub(crate) past: BTreeMap<(BucketId, ObjectKey, PastId), PastRow>,
    pub(crate) changes: BTreeMap<(BucketId, VersionId), ChangeRow>,
    pub(crate) snapshots: BTreeMap<(BucketId, LogIndex, String), SnapshotRow>,
    pub(crate) snapshot_names: BTreeMap<(BucketId, String), SnapshotNameRow>,
    pub(crate) deleted_buckets: BTreeMap<BucketId, DeletedBucketRow>,
    pub(crate) jobs: BTreeMap<BucketId, JobRow>,
    pub(crate) targets: BTreeMap<String, TargetRow>,
    pub(crate) consumers: BTreeMap<(BucketId, String), ConsumerRow>,
    pub(crate) failures: BTreeMap<(BucketId, String, [u8; 16]), FailureRow>,
    pub(crate) migrations: BTreeMap<BucketId, MigrationRow>,
    pub(crate) migration_keys: BTreeMap<(BucketId, ObjectKey), MigrationKeyRow>,
    pub(crate) removed_imports: BTreeMap<(BucketId, ObjectKey, VersionId), RemovedImportRow>,
    pub(crate) migration_reports: BTreeMap<BucketId, MigrationReportRow>,
    pub(crate) prunes: BTreeMap<BucketId, PruneRow>,
    pub(crate) manifests: BTreeMap<ManifestId, ManifestRow>,
    pub(crate) pages: BTreeMap<(ManifestId, u32), ManifestPageRow>,
    pub(crate) parts_pages: BTreeMap<(ManifestId, u32), ManifestPartsRow>,
    pub(crate) retirements: BTreeMap<ManifestId, RetirementRow>,
    pub(crate) uploads: BTreeMap<(BucketId, ObjectKey, UploadId), UploadRow>,
    pub(crate) parts: BTreeMap<(UploadId, u16), PartRow>,
    pub(crate) upload_ledgers: BTreeMap<UploadId, UploadLedgerRow>,
    pub(crate) upload_retirements: BTreeMap<UploadId, UploadRetirementRow>,
    pub(crate) bucket_uploads: BTreeMap<BucketId, BucketUploadsRow>,
    pub(crate) bucket_configs: BTreeMap<(BucketId, ConfigKind), BucketConfigRow>,
    pub(crate) backup_files: Vec<ExtentRange>,
    pub(crate) packs: BTreeMap<WriteId, PackRow>,
    pub(crate) copy_queue: BTreeMap<(LogIndex, ExtentId), CopyQueueRow>,
    pub(crate) copy_ledger: CopyLedgerRow,
    pub(crate) extents: BTreeMap<ExtentId, ExtentRow>,
    pub(crate) stripes: BTreeMap<StripeId, StripeRow>,
    pub(crate) stripe_live: BTreeMap<StripeId, StripeLiveRow>,
    pub(crate) drives: BTreeMap<DriveId, DriveRow>,
    pub(crate) node_drives: BTreeMap<(NodeId, DriveId), NodeDriveRow>,
    pub(crate) drive_ledgers: BTreeMap<DriveId, DriveLedgerRow>,
    pub(crate) profile_ledgers: BTreeMap<ProfileId, ProfileLedgerRow>,
    pub(crate) inline: BTreeMap<ExtentId, InlineExtentRow>,
    pub(crate) inline_ledger: Option<InlineLedgerRow>,
    pub(crate) compression_ledger: Option<CompressionLedgerRow>,
    pub(crate) garbage: BTreeMap<GarbageKey, GarbageRow>,
    pub(crate) sessions: BTreeMap<SessionId, SessionRow>,
    pub(crate) ended_sessions: BTreeMap<SessionId, EndedSessionRow>,
    pub(crate) ended_session_slots: BTreeMap<u32, EndedSessionSlotRow>,
    pub(crate) slots: BTreeMap<(SessionId, u16), SlotRow>,
    pub(crate) spent: BTreeMap<WriteId, SpentWriteRow>,
    pub(crate) leases: Vec<LeaseRow>,
    /// The key and length of each row that exceeds the operation limit.
    pub(crate) oversized: Vec<(String, usize)>,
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
            trail: table(rows)?,
            trail_index: table(rows)?,
            trail_ledgers: table(rows)?,
            trail_start: TrailStartRow::get(rows, &())?,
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

    pub(crate) fn versions(&self) -> impl Iterator<Item = (BucketId, &ObjectRow)> {
        let newest = self.newest.iter().map(|((bucket, _), row)| (*bucket, row));
        newest.chain(self.older.iter().map(|((bucket, _, _), row)| (*bucket, &row.0)))
    }

    /// The live and the past rows of the version tables.
    pub(crate) fn stored_versions(&self) -> impl Iterator<Item = &ObjectRow> {
        self.versions().map(|(_, row)| row).chain(self.past.values().map(|past| &past.row))
    }

    /// The content of all stored versions, upload parts and manifest parts.
    pub(crate) fn contents(&self) -> impl Iterator<Item = &Content> {
        let versions = self.stored_versions().filter_map(|row| Some(row.object()?.1));
        let parts = self.parts.values().map(|part| &part.content);
        let pages = self.parts_pages.values().flat_map(|page| page.parts.iter().map(|part| &part.content));
        versions.chain(parts).chain(pages)
    }

    pub(crate) fn bytes_of(&self, content: &Content) -> u64 {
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
            oversized.push((format!("{key:02x?}"), value.len()));
        }
        ControlFlow::Continue(())
    })?;
    Ok(oversized)
}

fn table<R: Row>(rows: &dyn RowSource) -> Result<BTreeMap<R::Key, R>, RowError>
where
    R::Key: Ord,
{
    // `collect` would sort the rows first, and so compile a sorting algorithm for each table.
    let mut table = BTreeMap::new();
    for (key, row) in R::all(rows)? {
        table.insert(key, row);
    }
    Ok(table)
}
