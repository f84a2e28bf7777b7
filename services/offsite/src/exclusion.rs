//! Keeps the data of excluded buckets out of the packs.
//!
//! An extent is skipped if its stripe's table of contents shows that it was written to an excluded bucket. Another bucket may
//! share the extent from before the exclusion, so the uploader's sweep ends with a walk of the other buckets' versions. Objects
//! that are copied after the exclusion share no extents.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use cairn_backup::{BackupError, is_pack_key};
use cairn_core::{BucketId, ExtentId};
use cairn_erasure::TocEntry;
use cairn_metadata::query::{self, StoredVersion};
use cairn_placement::placement_of;
use cairn_state_machine::operation::BackupChange;
use cairn_state_machine::rows::backup::BucketBackup;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow, INLINE_BYTES_MAX};
use cairn_state_machine::rows::job::JobRow;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveRow;
use cairn_state_machine::rows::upload::PartRow;
use cairn_state_machine::{Operation, Row, RowError, RowSource, Table};

use crate::copies::Copies;
use crate::transfer::{Offsite, ROWS_PER_PAGE, lacks_copy};

const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The tables whose rows have content.
const TABLES: [Table; 4] = [Table::Object, Table::OlderVersion, Table::Past, Table::Part];

/// Whether the extent has no copy in a pack, and its stripe was on the drives from before a restore. Such an extent cannot be
/// uploaded, and its bucket cannot be determined. The verdict reports the loss.
fn was_lost_with_the_site(rows: &impl RowSource, extent: &ExtentRow) -> Result<bool, RowError> {
    let (ExtentPlace::Stripe { stripe, .. }, None) = (&extent.place, extent.packed()) else { return Ok(false) };
    for placed in StripeRow::require(rows, stripe)?.positions.iter() {
        if !DriveRow::get(rows, &placed.drive)?.is_some_and(|drive| drive.is_former()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether an excluded bucket is still being forked into one that is backed up. The fork will share more of the excluded data, so
/// no sweep can end before the fork does.
pub fn is_excluded_bucket_forked(rows: &impl RowSource) -> Result<bool, RowError> {
    let mut forks = JobRow::all(rows)?;
    forks.retain(|(id, job)| job.ended.is_none() && job.source(*id) != *id);
    let excluded = if forks.is_empty() { BTreeMap::new() } else { BucketBackup::Excluded.buckets(rows)? };
    Ok(forks.iter().any(|(id, job)| !excluded.contains_key(id) && excluded.contains_key(&job.source(*id))))
}

impl Offsite {
    /// Removes the extents that were written to excluded buckets from the list, and returns them.
    pub(crate) async fn take_excluded(&self, extents: &mut Vec<(ExtentId, u32)>) -> Result<Vec<ExtentId>, BackupError> {
        let buckets = BucketBackup::Excluded.buckets(&self.client().read_stale())?;
        if buckets.is_empty() {
            return Ok(Vec::new());
        }
        let mut stripes = BTreeSet::new();
        let mut excluded = BTreeSet::new();
        for (id, _) in extents.iter() {
            let view = self.client().read_stale();
            let Some(extent @ ExtentRow { place: ExtentPlace::Stripe { stripe, .. }, .. }) = ExtentRow::get(&view, id)?
            else {
                continue;
            };
            if was_lost_with_the_site(&view, &extent)? {
                excluded.insert(*id);
            } else if stripes.insert(stripe) {
                let placement = placement_of(stripe, &StripeRow::require(&view, &stripe)?);
                let read =
                    tokio::time::timeout(READ_TIMEOUT, Box::pin(self.context.stripes.reader.read_toc(&placement)))
                        .await;
                // Ignore a stripe that cannot be read here, because the upload will report it.
                let Ok(Ok(entries)) = read else { continue };
                for entry in entries {
                    if !buckets.contains_key(&entry.bucket) {
                        continue;
                    }
                    // Do not skip an extent whose pack is lost: only a new upload clears that loss. Do not skip a small one
                    // either: another bucket may share it, and the walk of that bucket ignored it if it was still inline.
                    if let Some(row) = ExtentRow::get(&view, &entry.extent)?
                        && row.packed().is_none()
                        && row.length > INLINE_BYTES_MAX
                    {
                        excluded.insert(entry.extent);
                    }
                }
            }
        }
        Ok(extents.extract_if(.., |(id, _)| excluded.contains(id)).map(|(id, _)| id).collect())
    }

    /// If any bucket is excluded, uploads the other buckets' extents that lack a copy. Returns whether those buckets are then
    /// fully backed up.
    ///
    /// The walk reads one view throughout, because a rename could move a version to a key that the walk has passed.
    pub(crate) async fn upload_shared(&self, copies: &Copies) -> Result<bool, BackupError> {
        let view = &copies.view().await?.into_rows_only();
        let excluded = BucketBackup::Excluded.buckets(view)?;
        // Where the walk continues. Without an excluded bucket there is no walk.
        let mut next = if excluded.is_empty() { None } else { Some(Vec::new()) };
        let mut is_complete = !is_excluded_bucket_forked(view)?;
        let written = self.client().last_change();
        while next.is_some() && self.open()?.is_some_and(|current| !current.has_shipped(written)) {
            self.poll().await;
        }
        while let Some(from) = next {
            let mut extents = BTreeMap::new();
            let mut lookups = 0;
            next = query::walk_tables(view, &TABLES, None, &from, |table, key, value| {
                lookups += 1;
                if lookups > ROWS_PER_PAGE {
                    return Ok(ControlFlow::Break(()));
                }
                let object = if table == Table::Part {
                    PartRow::decode(key, value).map(|part| Some((part.size, part.content)))?
                } else {
                    let StoredVersion { bucket, row, .. } = StoredVersion::decode(table, key, value)?;
                    if excluded.contains_key(&bucket) {
                        return Ok(ControlFlow::Continue(()));
                    }
                    row.object().map(|(attributes, content)| (attributes.size, content.clone()))
                };
                let Some((size, content)) = object else { return Ok(ControlFlow::Continue(())) };
                let mut offset = 0;
                while offset < size {
                    for range in query::locate(view, &content, offset..size, ROWS_PER_PAGE)? {
                        let extent = ExtentRow::require(view, &range.extent)?;
                        if lacks_copy(view, &extent)? && !was_lost_with_the_site(view, &extent)? {
                            extents.insert(range.extent, extent.length);
                        }
                        offset += u64::from(range.length);
                        lookups += 1;
                    }
                }
                Ok(ControlFlow::Continue(()))
            })?;
            is_complete &= self.upload(copies, extents.into_iter().collect()).await?.is_empty();
            tokio::task::yield_now().await;
        }
        Ok(is_complete)
    }

    /// Marks the buckets that hold the packs of another backup. Two sites that backed up each other's backup would both fill up.
    pub(crate) async fn mark_nested_backups(&self, entries: &[TocEntry]) -> Result<(), BackupError> {
        let client = self.client();
        let buckets: BTreeSet<BucketId> =
            entries.iter().filter(|entry| is_pack_key(entry.key.as_str())).map(|entry| entry.bucket).collect();
        for bucket in buckets {
            let is_undecided = BucketRow::get(&client.read_stale(), &bucket)?.is_some_and(|row| row.backup.is_none());
            if is_undecided {
                // Ignore the outcome: the operation is rejected only if the bucket has just been deleted.
                let mark = Operation::Backup(BackupChange::SetBucket(bucket, BucketBackup::HoldsBackup));
                client.propose(vec![mark]).await.map_err(BackupError::metadata)?;
            }
        }
        Ok(())
    }
}
