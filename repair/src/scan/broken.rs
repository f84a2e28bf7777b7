//! Examines the stripes that cannot be rebuilt, extent by extent (ADR 0143).
//!
//! Their readable extents are **rescued**: rewritten into a new stripe. What then remains is **stranded**, until its objects are
//! deleted or a drive returns. A stripe's table of contents may be among its lost blocks, so the extents come from the rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use cairn_core::{BucketId, DriveId, ExtentId, ObjectKey, StripeId};
use cairn_erasure::StripeReader;
use cairn_metadata::query::{self, LocatedPlace, StoredVersion, VERSION_TABLES};
use cairn_placement::placement_of;
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::object::Content;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::rows::topology::DriveState;
use cairn_state_machine::rows::upload::{PartRow, UploadRetirementRow};
use cairn_state_machine::{Row, RowError, RowSource};

use super::blocks::{BadBlocks, Losses};
use super::{PAGE, ScanResult, drive_states, stripe_page};
use crate::status::health::{Health, Unavailable};
use crate::status::jobs::{Amount, RepairJobKind};

/// The most broken stripes that one scan examines, at about 400 bytes each. Any further ones simply count as lost.
const STRIPES_MAX: usize = 64 * 1024;

/// The extents that one plan rescues. The next scan finds the rest.
const EXTENTS_MAX: usize = 256 * 1024;

/// The readable extents of a stripe, with their ranges in its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rescue {
    pub stripe: StripeId,
    pub profile: ProfileId,
    pub extents: BTreeMap<ExtentId, Range<u64>>,
}

impl Rescue {
    pub(crate) fn bytes(&self) -> u64 {
        self.extents.values().map(|range| range.end - range.start).sum()
    }
}

#[derive(Debug, Default)]
pub(crate) struct BrokenStripes {
    examined: BTreeMap<StripeId, (StripeRow, Contents)>,
    planned_extents: usize,
    /// The number of chunks of stranded stripes on each drive.
    pub stranded_chunks: BTreeMap<DriveId, u64>,
    /// Up to a page of the broken stripes, with their counts of live extents. When a count changes, the scan is outdated.
    pub watched: Vec<(StripeId, u32)>,
}

/// The live extents of a broken stripe, classified by whether they can be read.
#[derive(Debug, Default)]
struct Contents {
    to_rescue: BTreeMap<ExtentId, Range<u64>>,
    lost: u32,
    readable: u32,
    unreachable: u32,
    bytes_in_backup: u64,
}

impl BrokenStripes {
    pub(super) fn needs_extents(&self) -> bool {
        !self.examined.is_empty()
    }
}

/// Whether so many chunks are entirely gone that no extent can be readable. After a large loss, this quick check decides most
/// stripes.
fn is_plainly_stranded(unavailable: &Unavailable, id: StripeId, row: &StripeRow, live: StripeLiveRow) -> bool {
    let (mut gone, _) = unavailable.positions(id, row);
    let supplied = unavailable.supplied_by_lost_drives(id, row, &gone);
    gone.retain(|position| !supplied.contains(position));
    gone.retain(|&position| unavailable.bad_blocks(id, row, position) == Some(&BadBlocks::All));
    let losses =
        Losses { shape: row.shape, chunks: gone.into_iter().map(|position| (position, &BadBlocks::All)).collect() };
    let chunks_left =
        (0..row.shape.geometry.k() as u8).filter(|&position| losses.is_block_readable(position, 0)).count();
    let bytes_left = chunks_left as u64 * u64::from(row.shape.chunk_bytes);
    live.copied.is_none() && (bytes_left == 0 || (live.extents == 1 && live.bytes > bytes_left))
}

/// Data that can still be read, and that needs a certain drive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readable {
    /// A whole extent, which repair can move. Also an extent that needs a drive which does not respond.
    Extent,
    /// A version of this key that UploadPartCopy made from intact parts of lost extents. Repair cannot move it.
    Copy(BucketId, ObjectKey),
    /// The same for a part of an unfinished upload.
    Part,
}

/// Reads the data in the drive's stripes as a GET would, and returns the first that is not lost. The last scan is no proof that all
/// is lost: a read error may have been transient, or a drive may have returned since.
pub async fn find_readable(
    rows: &(impl RowSource + Sync),
    reader: &StripeReader,
    drive: DriveId,
) -> Result<Option<Readable>, RowError> {
    let states = drive_states(rows)?;
    let is_gone = |id| states.get(&id).is_none_or(|row| matches!(row.state, DriveState::Lost | DriveState::Removed));
    let mut stripes = BTreeSet::new();
    let mut page = stripe_page(rows, None)?;
    while let Some(&(last, _)) = page.last() {
        page.retain(|(_, row)| row.positions.iter().any(|placed| placed.drive == drive));
        stripes.extend(page.iter().map(|(id, _)| *id));
        tokio::task::yield_now().await;
        page = stripe_page(rows, Some(last))?;
    }
    let mut lost = BTreeSet::new();
    let mut page = ExtentRow::page(rows, None, PAGE)?;
    while let Some(&(last, _)) = page.last() {
        for (id, extent) in page {
            if let ExtentPlace::Stripe { stripe, offset } = extent.place
                && stripes.contains(&stripe)
            {
                let placement = placement_of(stripe, &StripeRow::require(rows, &stripe)?);
                let read = Box::pin(reader.read(&placement, offset..offset + u64::from(extent.length))).await;
                if !read.is_err_and(|error| error.is_data_loss(is_gone)) {
                    return Ok(Some(Readable::Extent));
                }
                lost.insert(id);
            }
        }
        tokio::task::yield_now().await;
        page = ExtentRow::page(rows, Some(&last), PAGE)?;
    }
    let tables = [&VERSION_TABLES[..], &[Table::Part]].concat();
    let mut next = Some(Vec::new());
    while let Some(from) = next {
        let (mut visited, mut contents) = (0, Vec::new());
        next = query::walk_tables(rows, &tables, None, &from, |table, key, value| {
            if visited == PAGE {
                return Ok(ControlFlow::Break(()));
            }
            visited += 1;
            if table == Table::Part {
                // The parts of a completed or aborted upload remain until a job releases them.
                if UploadRetirementRow::get(rows, &PartRow::parse_key(key)?.0)?.is_none() {
                    let part = PartRow::decode(key, value)?;
                    contents.push((Readable::Part, part.content, part.size));
                }
            } else {
                let StoredVersion { bucket, key, row, .. } = StoredVersion::decode(table, key, value)?;
                let copy = Readable::Copy(bucket, key);
                contents.extend(row.object().map(|(attributes, content)| (copy, content.clone(), attributes.size)));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        for (readable, content, bytes) in contents {
            if uses_only_intact_parts(rows, reader, &lost, &is_gone, &content, bytes).await? {
                return Ok(Some(readable));
            }
        }
        tokio::task::yield_now().await;
    }
    Ok(None)
}

/// Whether `content` uses some of the `lost` extents, and none of the bytes that it needs from them is lost.
async fn uses_only_intact_parts(
    rows: &(impl RowSource + Sync),
    reader: &StripeReader,
    lost: &BTreeSet<ExtentId>,
    is_gone: &(impl Fn(DriveId) -> bool + Sync),
    content: &Content,
    bytes: u64,
) -> Result<bool, RowError> {
    if matches!(content, Content::Ranges(ranges) if !ranges.iter().any(|range| lost.contains(&range.extent))) {
        return Ok(false);
    }
    let (mut at, mut uses_lost_extent) = (0, false);
    loop {
        let places = query::locate(rows, content, at..bytes, PAGE)?;
        if places.is_empty() {
            return Ok(uses_lost_extent);
        }
        for located in places {
            at = located.object_offset + u64::from(located.length);
            if let LocatedPlace::Stripe { id, row, offset } = &located.place
                && lost.contains(&located.extent)
            {
                let (placement, stored) = (placement_of(*id, row), located.in_place(&(located.object_offset..at)));
                let read = Box::pin(reader.read(&placement, offset + stored.start..offset + stored.end)).await;
                if read.is_err_and(|error| error.is_data_loss(is_gone)) {
                    return Ok(false);
                }
                uses_lost_extent = true;
            }
        }
        tokio::task::yield_now().await;
    }
}

impl ScanResult {
    /// Records a stripe that the scan has counted as lost: either as stranded, or for examination extent by extent.
    pub(super) fn add_broken(&mut self, rows: &impl RowSource, id: StripeId, row: &StripeRow) -> Result<(), RowError> {
        let Some(live) = StripeLiveRow::get(rows, &id)? else { return Ok(()) };
        if self.broken.watched.len() < PAGE {
            self.broken.watched.push((id, live.extents));
        }
        if is_plainly_stranded(&self.unavailable, id, row, live) {
            self.count_stranded(row);
        } else if self.broken.examined.len() < STRIPES_MAX && !self.unavailable.is_truncated() {
            self.broken.examined.insert(id, (row.clone(), Contents::default()));
        }
        Ok(())
    }

    fn count_stranded(&mut self, row: &StripeRow) {
        self.redundancy.stripes_stranded += 1;
        for placed in &row.positions {
            *self.broken.stranded_chunks.entry(placed.drive).or_default() += 1;
        }
    }

    /// Reads one page of the extent table, and classifies the extents that lie in broken stripes. Returns the last extent read,
    /// or `None` at the end of the table.
    pub(super) fn examine_extents(
        &mut self,
        rows: &impl RowSource,
        after: Option<ExtentId>,
    ) -> Result<Option<ExtentId>, RowError> {
        let page = ExtentRow::page(rows, after.as_ref(), PAGE)?;
        for (id, extent) in &page {
            let ExtentPlace::Stripe { stripe, offset } = extent.place else { continue };
            let Some((row, contents)) = self.broken.examined.get_mut(&stripe) else { continue };
            let range = offset..offset + u64::from(extent.length);
            match self.unavailable.range_health(stripe, row, range.clone()) {
                Health::Lost if extent.packed().map_or(Ok(false), |copy| copy.is_usable(rows))? => {
                    contents.bytes_in_backup += u64::from(extent.length);
                }
                Health::Lost => contents.lost += 1,
                Health::Unreachable => contents.unreachable += 1,
                Health::Intact | Health::Degraded(_) => {
                    contents.readable += 1;
                    if self.broken.planned_extents < EXTENTS_MAX {
                        self.broken.planned_extents += 1;
                        contents.to_rescue.insert(*id, range);
                    }
                }
            }
        }
        Ok(page.last().filter(|_| page.len() == PAGE).map(|(id, _)| *id))
    }

    /// Once all extent rows are examined, plans the rescues and counts each stripe by its worst extent.
    pub(super) fn plan_rescues(&mut self) {
        for (stripe, (row, contents)) in std::mem::take(&mut self.broken.examined) {
            let redundancy = &mut self.redundancy;
            redundancy.stripes_lost -= u64::from(contents.lost == 0);
            redundancy.stripes_to_reshape += u64::from(contents.readable > 0);
            redundancy.bytes_in_backup += contents.bytes_in_backup;
            match contents {
                Contents { lost: 1.., readable: 0, unreachable: 0, bytes_in_backup: 0, .. } => {
                    self.count_stranded(&row)
                }
                Contents { lost: 1.., .. } => {}
                Contents { unreachable: 1.., .. } => redundancy.stripes_unreachable += 1,
                Contents { bytes_in_backup: 1.., .. } => redundancy.stripes_in_backup += 1,
                _ => *redundancy.stripes_by_margin.entry(0).or_default() += 1,
            }
            if !contents.to_rescue.is_empty() {
                let rescue = Rescue { stripe, profile: row.profile(), extents: contents.to_rescue };
                self.backlog.count(RepairJobKind::Recode, Amount { chunks: 1, bytes: rescue.bytes() });
                self.plan.rescues.push(rescue);
            }
        }
    }
}
