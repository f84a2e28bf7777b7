//! Lets recovered metadata use the packs that were written after the recovered log index.

use std::collections::BTreeSet;

use cairn_backup::{BackupError, DataPoint, PackToc, Repository, pack_name};
use cairn_state_machine::operation::PackChange;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget, BucketBackup};
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::pack::{CopyLedgerRow, ExtentCopy, PackFile};
use cairn_state_machine::{Operation, Row, RowError, RowSource};
use futures::{Stream, StreamExt, TryStreamExt, stream};

use crate::copies::{Copies, addition, operations, unless_damaged};
use crate::listing::{Page, REQUESTS_IN_FLIGHT, missing_packs};

/// The object data of a restore point.
#[derive(Debug, Default)]
pub struct PointData {
    /// The operations that record the packs found or missing at the location. They are applied when the recovery begins.
    pub proposals: Vec<Vec<Operation>>,
    pub bytes: u64,
    /// The part of `bytes` that the backup location lacks.
    pub missing_bytes: u64,
    /// The part of `bytes` that stays in the backup, because it is in a remote storage class.
    pub remote_bytes: u64,
    pub missing_files: Vec<String>,
    /// The buckets whose data was not backed up.
    pub excluded: Vec<String>,
}

impl PointData {
    /// `rows` must be the metadata at the log index of the restore point.
    pub async fn read(
        repository: &Repository,
        point: DataPoint,
        rows: &(impl RowSource + Sync),
    ) -> Result<Self, BackupError> {
        let backup = BackupRow::of(rows, BackupTarget::External)?;
        let CopyLedgerRow { totals, queued_bytes, .. } = CopyLedgerRow::read(rows)?;
        let mut data = Self {
            bytes: totals.live_bytes + queued_bytes,
            missing_bytes: totals.lost_bytes + queued_bytes,
            remote_bytes: totals.remote_bytes,
            excluded: BucketBackup::Excluded.buckets(rows)?.into_values().collect(),
            ..Self::default()
        };
        for pack in missing_packs(repository, rows).await?.into_iter().filter(|pack| !pack.is_lost) {
            data.missing_bytes += pack.live_bytes;
            data.missing_files.push(pack_name(&pack.file));
            data.proposals.push(operations(&backup, vec![PackChange::SetLost(pack.file.id, true)]));
        }
        let mut found = BTreeSet::new();
        // The point's file lists the packs with the extents that `rows` still has queued for upload. Without it, they stay
        // missing.
        let files = unless_damaged(repository.read_point(point).await)?;
        let has_list = files.is_some();
        let mut tables = read_tables(repository, files.unwrap_or_default());
        while let Some((file, toc)) = tables.try_next().await? {
            let Some(toc) = toc else {
                data.missing_files.push(pack_name(&file));
                continue;
            };
            let toc = needed_part(rows, toc)?;
            for entry in &toc.entries {
                let copy = ExtentRow::get(rows, &entry.extent)?.and_then(|row| row.copy);
                if matches!(copy, Some(ExtentCopy::Queued(_))) && found.insert(entry.extent) {
                    data.missing_bytes -= entry.length;
                }
            }
            data.proposals.push(operations(&backup, addition(file, &toc, None, false)));
        }
        // If all packs of a complete point were found, the data still queued for upload belongs to excluded buckets, and is not
        // missing.
        if point.is_complete && has_list && data.missing_files.is_empty() && !data.excluded.is_empty() {
            data.bytes -= data.missing_bytes - totals.lost_bytes;
            data.missing_bytes = totals.lost_bytes;
        }
        Ok(data)
    }
}

impl Copies {
    /// Adopts each pack that has no row and holds an extent without a usable copy. Returns whether any was adopted.
    pub(crate) async fn adopt_unknown(&self) -> Result<bool, BackupError> {
        let (mut has_adopted, mut after) = (false, None);
        loop {
            let page = Page::read(&self.repository, &self.view().await?.into_rows_only(), after).await?;
            let mut tables = read_tables(&self.repository, page.unknown);
            while let Some((file, toc)) = tables.try_next().await? {
                let Some(toc) = toc.filter(|toc| toc.owner_timeline == self.owner_timeline()) else { continue };
                let toc = needed_part(&self.client.read_stale(), toc)?;
                if !toc.entries.is_empty() {
                    self.commit(addition(file, &toc, None, false)).await?;
                    has_adopted = true;
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(has_adopted);
            }
        }
    }
}

/// Reads the table of contents of each pack. Yields `None` for a pack that is missing or damaged.
fn read_tables(
    repository: &Repository,
    files: Vec<PackFile>,
) -> impl Stream<Item = Result<(PackFile, Option<PackToc>), BackupError>> + Unpin {
    let read = move |file| async move { Ok((file, unless_damaged(repository.read_toc(&file).await)?)) };
    stream::iter(files).map(read).buffered(REQUESTS_IN_FLIGHT)
}

fn needed_part(rows: &impl RowSource, toc: PackToc) -> Result<PackToc, RowError> {
    let mut entries = Vec::new();
    for entry in toc.entries {
        let Some(row) = ExtentRow::get(rows, &entry.extent)? else { continue };
        if u64::from(row.length) == entry.length && crate::transfer::lacks_copy(rows, &row)? {
            entries.push(entry);
        }
    }
    Ok(PackToc { entries, ..toc })
}
