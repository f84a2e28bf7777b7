//! Maintains the external backup's copies of extents, its upload queue and its packs. See [`crate::rows::pack`].
//!
//! ```text
//! enters a stripe --> queued --Copy--> packed --Offload--> remote --MoveExtent--> packed
//!                       \--deleted after a cut--> kept --Copy or Defer--> freed
//! ```

use cairn_core::{BucketId, ExtentId, LogIndex, ObjectKey, VersionId, WriteId};

use crate::apply::context::Context;
use crate::apply::session::{can_commit, check_write};
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{extent, garbage, manifest, object, recovery, stripe};
use crate::arithmetic::{Arithmetic, OutOfRange};
use crate::operation::{PACK_CHANGE_EXTENTS_MAX, PackChange};
use crate::outcome::Rejection;
use crate::rows::backup::{BackupDestination, BackupRow, BackupTarget, LogPoint};
use crate::rows::bucket::BucketRow;
use crate::rows::extent::{ExtentPlace, ExtentRow};
use crate::rows::manifest::{ManifestRow, ManifestState};
use crate::rows::object::Content;
use crate::rows::pack::{CopyLedgerRow, CopyQueueRow, Cut, ExtentCopy, PackFile, PackPosition, PackRow, PackTotals};

pub(crate) fn change(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    backup: &BackupRow,
    change: &PackChange,
) -> Result<(), Stop> {
    require(backup.enabled || matches!(change, PackChange::Defer(_)))?;
    let mut ledger = ledger(rows)?;
    match change {
        PackChange::Cut { kept_bytes_max } => {
            require(ledger.is_enabled && ledger.kept_bytes == 0 && ledger.unpublished_cut(backup).is_none())?;
            ledger.behind_since.get_or_insert(context.time);
            ledger.cut = Some(Cut {
                point: LogPoint { index: context.index, time: context.time },
                pending_bytes: ledger.queued_bytes,
                kept_bytes_max: *kept_bytes_max,
                is_complete: ledger.sweep.is_none(),
                packs: None,
            });
        }
        PackChange::Abandon => _ = ledger.cut.take_if(|cut| cut.pending_bytes > 0),
        PackChange::EndSweep(index) => _ = ledger.sweep.take_if(|cause| cause == index),
        PackChange::SetLockedUntil(time) => ledger.locked_until = Some(*time),
        PackChange::MetadataLost => {
            ledger.last_loss = Some(context.index);
            ledger.intact_since = None;
        }
        PackChange::Remove(id) => {
            let Some(pack) = rows.get::<PackRow>(id)? else { return Ok(()) };
            let due_until = garbage::due_in_transaction(rows)?;
            require(pack.dead_since.is_some_and(|index| index < due_until))?;
            rows.remove::<PackRow>(id)?;
            ledger.totals.decrease(PackTotals::of(&pack))?;
        }
        PackChange::Defer(extents) => {
            return bounded(extents)?.iter().try_for_each(|id| dequeue(rows, context, *id, Departure::Dropped));
        }
        PackChange::Skip(extents) => {
            return bounded(extents)?.iter().try_for_each(|id| dequeue(rows, context, *id, Departure::Excluded));
        }
        PackChange::Add { file, timeline } => return add(rows, context, *file, *timeline),
        PackChange::Copy { pack, extents, was_read_back } => {
            return copy(rows, context, *pack, bounded(extents)?, *was_read_back);
        }
        PackChange::Offload(pack, extents, id, key, version) => {
            let bucket = rows.get::<BucketRow>(id)?.ok_or(Rejection::Conflict)?;
            require(!backup.progress.is_displaced() && (bucket.lock.is_none() || backup.is_locked()))?;
            require(bucket.allows_remote != Some(false))?;
            if bucket.has_offloaded.is_none() {
                rows.put(id, BucketRow { has_offloaded: Some(true), ..(*bucket).clone() })?;
            }
            let extents = if is_sole_user(rows, *id, key, *version)? { bounded(extents)? } else { &[] };
            if offload(rows, context, *pack, extents)?
                && let Some(row) = object::find(rows, *id, key, *version)?
                && let Some((_, content)) = row.object()
            {
                manifest::set_offloaded(rows, content, true)?;
            }
            return Ok(());
        }
        PackChange::SetLost(pack, is_lost) => return set_lost(rows, context, *pack, *is_lost),
    }
    put_ledger(rows, ledger)
}

/// Updates the copy ledger after the settings of the external backup have changed.
pub(crate) fn configure(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    destination: Option<&BackupDestination>,
    is_same_place: bool,
    previous_lock_seconds: Option<u64>,
) -> Result<(), Stop> {
    let before = ledger(rows)?;
    if destination.is_none() && before.totals.remote_bytes > 0 {
        return Err(malformed("the external backup has the only copy of the data in a remote storage class"));
    }
    let is_enabled = destination.is_some_and(|to| to.options().copies_data);
    // Clear `locked_until` if the lock period gets shorter or the location changes. New files would be unlocked before that date,
    // so the next renewal of the locks must not wait until then.
    let lock_seconds = destination.and_then(|to| to.options().lock_seconds);
    let stays_locked = is_same_place && lock_seconds.is_some() && lock_seconds >= previous_lock_seconds;
    let mut ledger = CopyLedgerRow { is_enabled, locked_until: before.locked_until.filter(|_| stays_locked), ..before };
    if is_enabled != before.is_enabled || !is_same_place {
        // Keep a cut whose data is all uploaded if the packs stay the same, because the file that makes it a restore point may
        // still be uploading. During a recovery the packs are the same even if the location has another name.
        let has_same_packs = is_same_place || recovery::is_unfinished(rows)?;
        ledger.cut.take_if(|cut| cut.pending_bytes > 0 || !has_same_packs);
        ledger.sweep = is_enabled.then_some(context.index);
        ledger.behind_since = is_enabled.then_some(context.time);
        ledger.intact_since = ledger.sweep;
    }
    if ledger == before { Ok(()) } else { put_ledger(rows, ledger) }
}

/// Starts a sweep of all extents. No restore point is complete until the sweep has finished.
pub(crate) fn start_sweep(rows: &mut Transaction<'_>, context: &Context<'_>) -> Result<(), Stop> {
    let mut ledger = ledger(rows)?;
    ledger.cut.iter_mut().for_each(|cut| cut.is_complete = false);
    if ledger.is_enabled { put_ledger(rows, CopyLedgerRow { sweep: Some(context.index), ..ledger }) } else { Ok(()) }
}

/// Rejects a change of the backup's settings if data became remote after the index `checked`. The caller has verified that the
/// new settings keep all remote data safe, but only as of that index.
pub(crate) fn require_no_offload_after(rows: &mut Transaction<'_>, checked: LogIndex) -> Result<(), Stop> {
    require(ledger(rows)?.last_offload <= Some(checked))
}

/// Rejects the operation if there is remote data and the external backup is not locked. A bucket's Object Lock would not protect
/// data whose only copy can be deleted at the backup location.
pub(crate) fn require_locked_remote_data(rows: &mut Transaction<'_>) -> Result<(), Stop> {
    let is_locked = rows.get::<BackupRow>(&BackupTarget::External)?.is_some_and(|backup| backup.is_locked());
    if is_locked || ledger(rows)?.totals.remote_bytes == 0 {
        Ok(())
    } else {
        Err(Rejection::RemoteDataNotLocked.into())
    }
}

/// Queues an extent that enters a stripe, if data is backed up. The caller stores the result in the extent's row.
pub(crate) fn enqueue(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: ExtentId,
    length: u32,
) -> Result<Option<ExtentCopy>, Stop> {
    let mut ledger = ledger(rows)?;
    if !ledger.is_enabled {
        return Ok(None);
    }
    ledger.queued_bytes.increase(length.into())?;
    if let Some(cut) = cut_of(&mut ledger, context.index) {
        cut.pending_bytes.increase(length.into())?;
        ledger.behind_since.get_or_insert(context.time);
    }
    put_ledger(rows, ledger)?;
    rows.put(&(context.index, id), CopyQueueRow { is_kept: false })?;
    Ok(Some(ExtentCopy::Queued(context.index)))
}

/// Called when an extent loses its last reference. Returns `true` if the queue row takes over that reference, to keep the extent
/// for a cut. Otherwise releases the extent's backup copy.
pub(crate) fn keep_or_release(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: ExtentId,
    extent: &ExtentRow,
) -> Result<bool, Stop> {
    if let Some(ExtentCopy::Queued(index)) = extent.copy {
        let mut ledger = ledger(rows)?;
        let kept_bytes = ledger.kept_bytes.plus(extent.length.into())?;
        match cut_of(&mut ledger, index) {
            Some(cut) if kept_bytes <= cut.kept_bytes_max => {
                rows.put(&(index, id), CopyQueueRow { is_kept: true })?;
                return put_ledger(rows, CopyLedgerRow { kept_bytes, ..ledger }).map(|()| true);
            }
            Some(_) => put_ledger(rows, CopyLedgerRow { cut: None, ..ledger })?,
            None => {}
        }
    }
    detach(rows, context, id, extent, Departure::Dropped).map(|_| false)
}

/// Called when a remote extent enters a stripe again.
pub(crate) fn fetched(rows: &mut Transaction<'_>, context: &Context<'_>, extent: &ExtentRow) -> Result<(), Stop> {
    let position = extent.packed().ok_or_else(|| malformed("a remote extent has no copy"))?;
    change_pack(rows, context, position.pack, |pack| pack.remote_bytes.decrease(extent.length.into()))
}

/// Why an extent leaves the queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Departure {
    Copied(WriteId),
    Excluded,
    Dropped,
}

/// Takes an extent out of the queue or its pack. Returns whether it was a deleted extent that was kept for a cut.
fn detach(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: ExtentId,
    extent: &ExtentRow,
    departure: Departure,
) -> Result<bool, Stop> {
    let length = u64::from(extent.length);
    let index = match extent.copy {
        None => return Ok(false),
        Some(ExtentCopy::Packed(position)) => {
            let subtract = |pack: &mut PackRow| {
                pack.live_bytes.decrease(length)?;
                pack.remote_bytes.decrease(extent.remote_bytes())
            };
            return change_pack(rows, context, position.pack, subtract).map(|()| false);
        }
        Some(ExtentCopy::Queued(index)) => index,
    };
    let is_kept = rows.require::<CopyQueueRow>(&(index, id))?.is_kept;
    rows.remove::<CopyQueueRow>(&(index, id))?;
    let mut ledger = ledger(rows)?;
    ledger.queued_bytes.decrease(length)?;
    ledger.kept_bytes.decrease(if is_kept { length } else { 0 })?;
    if let Some(cut) = cut_of(&mut ledger, index) {
        cut.pending_bytes.decrease(length)?;
        match departure {
            Departure::Copied(pack) => {
                cut.packs = Some(cut.packs.map_or((pack, pack), |(low, high)| (low.min(pack), high.max(pack))))
            }
            Departure::Excluded => {}
            Departure::Dropped => cut.is_complete = false,
        }
    }
    put_ledger(rows, ledger).map(|()| is_kept)
}

/// Takes an extent out of the queue. Unless it is deleted or excluded, it is queued again at the end.
fn dequeue(rows: &mut Transaction<'_>, context: &Context<'_>, id: ExtentId, departure: Departure) -> Result<(), Stop> {
    let Some(row) = rows.get::<ExtentRow>(&id)?.filter(|row| matches!(row.copy, Some(ExtentCopy::Queued(_)))) else {
        return Ok(());
    };
    let is_kept = detach(rows, context, id, &row, departure)?;
    let copy = if is_kept || departure == Departure::Excluded { None } else { enqueue(rows, context, id, row.length)? };
    rows.put(&id, ExtentRow { copy, ..(*row).clone() })?;
    if is_kept { extent::release_reference(rows, context, id) } else { Ok(()) }
}

fn add(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    file: PackFile,
    timeline: Option<LogIndex>,
) -> Result<(), Stop> {
    match timeline {
        Some(_) => check_write(rows, file.id)?,
        None => require(!can_commit(rows, file.id)?)?,
    }
    require(rows.get::<PackRow>(&file.id)?.is_none())?;
    let created = LogPoint { index: context.index, time: context.time };
    let pack = PackRow {
        file,
        created,
        timeline,
        live_bytes: 0,
        remote_bytes: 0,
        is_lost: false,
        dead_since: Some(context.index),
    };
    let mut ledger = ledger(rows)?;
    ledger.totals.increase(PackTotals::of(&pack))?;
    rows.put(&file.id, pack)?;
    put_ledger(rows, ledger)
}

fn copy(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    pack: WriteId,
    extents: &[(ExtentId, u32)],
    was_read_back: bool,
) -> Result<(), Stop> {
    // Only the entry that adds a pack may fill it. An older pack may be dead, and its file may already be deleted.
    let target = rows.get::<PackRow>(&pack)?.ok_or(Rejection::Conflict)?;
    require(target.created.index == context.index && !target.is_lost)?;
    require(target.timeline.is_some() || recovery::is_unfinished(rows)?)?;
    for &(id, offset) in extents {
        let Some(row) = rows.get::<ExtentRow>(&id)? else { continue };
        if offset.plus(row.length)? > target.file.bytes {
            return Err(malformed("the extent is outside its pack"));
        }
        match (row.packed(), &row.place) {
            (Some(old), _) if !was_read_back && !rows.require::<PackRow>(&old.pack)?.is_lost => continue,
            (Some(_), _) => {}
            (None, ExtentPlace::Stripe { stripe, .. }) => stripe::change_copied(rows, *stripe, Arithmetic::plus)?,
            (None, _) => continue,
        }
        let is_kept = detach(rows, context, id, &row, Departure::Copied(pack))?;
        change_pack(rows, context, pack, |pack| {
            pack.live_bytes.increase(row.length.into())?;
            pack.remote_bytes.increase(row.remote_bytes())
        })?;
        rows.put(&id, ExtentRow { copy: Some(ExtentCopy::Packed(PackPosition { pack, offset })), ..(*row).clone() })?;
        if is_kept {
            extent::release_reference(rows, context, id)?;
        }
    }
    Ok(())
}

/// Whether the version still exists and does not share its manifest. While its pack was uploaded, the version may have been
/// copied or moved to another bucket. The extents' reference counts do not show that, because a copy shares the whole manifest.
fn is_sole_user(
    rows: &mut Transaction<'_>,
    bucket: BucketId,
    key: &ObjectKey,
    version: VersionId,
) -> Result<bool, Stop> {
    let Some(row) = object::find(rows, bucket, key, version)? else { return Ok(false) };
    let Some((_, Content::Manifest(id))) = row.object() else { return Ok(true) };
    Ok(rows.require::<ManifestRow>(id)?.state == ManifestState::Referenced(1))
}

/// Frees the local data of the unshared `extents` that have their copy in `pack`. Returns whether any extent became remote.
fn offload(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    pack: WriteId,
    extents: &[ExtentId],
) -> Result<bool, Stop> {
    require(rows.get::<PackRow>(&pack)?.is_some_and(|row| !row.is_lost) && !recovery::is_unfinished(rows)?)?;
    let mut has_offloaded = false;
    for id in extents {
        let Some(row) = rows.get::<ExtentRow>(id)? else { continue };
        let ExtentPlace::Stripe { stripe, .. } = row.place else { continue };
        if row.references == 1 && row.packed().is_some_and(|position| position.pack == pack) {
            rows.put(id, ExtentRow { place: ExtentPlace::Remote, ..(*row).clone() })?;
            change_pack(rows, context, pack, |pack| pack.remote_bytes.increase(row.length.into()))?;
            stripe::release_extent(rows, context, stripe, &row)?;
            has_offloaded = true;
        }
    }
    Ok(has_offloaded)
}

fn set_lost(rows: &mut Transaction<'_>, context: &Context<'_>, id: WriteId, is_lost: bool) -> Result<(), Stop> {
    let Some(before) = rows.get::<PackRow>(&id)?.filter(|pack| pack.is_lost != is_lost) else { return Ok(()) };
    let after = PackRow { is_lost, ..*before };
    let mut ledger = ledger(rows)?;
    ledger.totals = ledger.totals.minus(PackTotals::of(&before))?.plus(PackTotals::of(&after))?;
    if is_lost {
        ledger.last_loss = Some(context.index);
        ledger.intact_since.take_if(|since| *since < before.created.index);
        ledger.cut.iter_mut().for_each(|cut| cut.is_complete = false);
    }
    if ledger.is_enabled && before.live_bytes > 0 {
        ledger.sweep = Some(context.index);
        ledger.behind_since.get_or_insert(context.time);
    }
    rows.put(&id, after)?;
    put_ledger(rows, ledger)
}

fn change_pack(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: WriteId,
    change: impl FnOnce(&mut PackRow) -> Result<(), OutOfRange>,
) -> Result<(), Stop> {
    let mut pack = *rows.require::<PackRow>(&id)?;
    let mut ledger = ledger(rows)?;
    ledger.totals.decrease(PackTotals::of(&pack))?;
    let remote_bytes = pack.remote_bytes;
    change(&mut pack)?;
    if pack.remote_bytes > remote_bytes {
        ledger.last_offload = Some(context.index);
    }
    pack.dead_since = (pack.live_bytes == 0).then_some(context.index);
    ledger.totals.increase(PackTotals::of(&pack))?;
    rows.put(&id, pack)?;
    put_ledger(rows, ledger)
}

/// The backup's current cut, if it includes an extent that was queued for upload at this index.
fn cut_of(ledger: &mut CopyLedgerRow, queued: LogIndex) -> Option<&mut Cut> {
    ledger.cut.as_mut().filter(|cut| queued <= cut.point.index)
}

fn ledger(rows: &mut Transaction<'_>) -> Result<CopyLedgerRow, Stop> {
    Ok(rows.get::<CopyLedgerRow>(&())?.map_or_else(CopyLedgerRow::default, |ledger| *ledger))
}

fn put_ledger(rows: &mut Transaction<'_>, mut ledger: CopyLedgerRow) -> Result<(), Stop> {
    if ledger.sweep.is_none() && ledger.cut.is_some_and(|cut| cut.is_complete && cut.pending_bytes == 0) {
        ledger.behind_since = None;
    }
    rows.put(&(), ledger)
}

fn bounded<T>(extents: &[T]) -> Result<&[T], Stop> {
    if extents.len() > PACK_CHANGE_EXTENTS_MAX { Err(Rejection::TooLarge.into()) } else { Ok(extents) }
}

fn require(condition: bool) -> Result<(), Stop> {
    if condition { Ok(()) } else { Err(Rejection::Conflict.into()) }
}
