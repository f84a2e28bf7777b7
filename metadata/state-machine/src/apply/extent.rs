//! Creation, reference counting and relocation of extents.

use std::rc::Rc;

use cairn_core::geometry::POSITIONS_MAX;
use cairn_core::units::{EXTENT_BYTES_MAX, VERSION_RANGES_MAX};
use cairn_core::{ExtentId, StripeId, StripeShape};

use crate::apply::context::Context;
use crate::apply::inline::Owner;
use crate::apply::session::check_write;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{inline, pack, stripe};
use crate::arithmetic::{Arithmetic, OutOfRange};
use crate::operation::{NewExtent, NewPlace};
use crate::outcome::{Outcome, Rejection};
use crate::rows::extent::{CompressionLedgerRow, ExtentPlace, ExtentRow, INLINE_BYTES_MAX};
use crate::rows::object::ExtentRange;
use crate::rows::profile::ProfileId;

/// The most rows that releasing one range can touch: the extent, the stripe and its live counters; for each position a garbage
/// row, a ledger, a spent write and its session; and two more for the rows that track inline and compressed extents.
const RELEASE_ROWS_MAX: usize = 3 + 4 * POSITIONS_MAX + 2;

/// The most bytes that releasing one range can touch. An inline extent is read, and rewritten if it is still
/// referenced.
const RELEASE_BYTES_MAX: usize = 2 * INLINE_BYTES_MAX as usize + RELEASE_ROWS_MAX * 192;

/// The extra rows that releasing an extent's backup copy touches: its queue row or pack, and the copy ledger.
const COPY_ROWS_MAX: usize = 2;
const COPY_BYTES_MAX: usize = 1024;

/// The rows of the budget that a partial release leaves unused. They cover the caller's rows (the list of ranges and its
/// progress) and the ledger of the stripe's profile.
const SPARE_ROWS: usize = 8;

/// Creates the extents of a write with one reference each, and returns their ranges and total size. Inline extents
/// require an `owner`.
pub(crate) fn add(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    extents: &[NewExtent],
    profile: ProfileId,
    owner: Option<Owner<'_>>,
) -> Result<(Vec<ExtentRange>, u64), Stop> {
    let mut ranges = Vec::with_capacity(extents.len());
    let mut bytes = 0u64;
    for new in extents {
        let mut row = create(rows, context, new, profile, owner)?;
        if let ExtentPlace::Stripe { .. } = row.place {
            row.copy = pack::enqueue(rows, context, new.id, new.length)?;
        }
        let length = row.logical_length();
        rows.put(&new.id, row)?;
        ranges.push(ExtentRange { extent: new.id, offset: 0, length });
        bytes.increase(u64::from(length))?;
    }
    Ok((ranges, bytes))
}

/// Validates and counts a new extent. The caller stores its row.
pub(crate) fn create(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    new: &NewExtent,
    profile: ProfileId,
    owner: Option<Owner<'_>>,
) -> Result<ExtentRow, Stop> {
    if new.length == 0 || u64::from(new.length) > EXTENT_BYTES_MAX {
        return Err(malformed("the extent is empty or too long"));
    }
    if let Some(frames) = &new.frames
        && !frames.is_valid_for(new.length)
    {
        return Err(malformed("the frames of a compressed extent are invalid, or need a later version"));
    }
    let place = match &new.place {
        NewPlace::Inline(inline) => {
            if inline.len() != new.length as usize || new.length > INLINE_BYTES_MAX {
                return Err(malformed("the inline data has the wrong length or is too long"));
            }
            ExtentPlace::Inline { bytes: inline.clone(), hash: *blake3::hash(inline).as_bytes() }
        }
        NewPlace::Stripe { stripe, offset } => {
            let shape = context.open_stripe(*stripe)?;
            check_bounds(shape, *offset, new.length)?;
            ExtentPlace::Stripe { stripe: *stripe, offset: *offset }
        }
    };
    if !context.is_received() {
        check_write(rows, new.id.write)?;
    }
    if rows.get::<ExtentRow>(&new.id)?.is_some() {
        return Err(malformed("the extent already exists"));
    }
    match (&place, owner) {
        (ExtentPlace::Stripe { stripe, .. }, _) => stripe::add_extent(rows, *stripe, new.length)?,
        (_, Some(owner)) => inline::add(rows, new.id, new.length, owner)?,
        (_, None) => return Err(malformed("a manifest page cannot add inline extents")),
    }
    let row = ExtentRow { place, length: new.length, references: 1, profile, frames: new.frames.clone(), copy: None };
    account_compression(rows, &row, Arithmetic::plus)?;
    Ok(row)
}

/// Adds a compressed extent to the compression ledger, or subtracts it. An uncompressed extent touches no row, so entries from
/// before compression existed use the same budget when they are replayed.
fn account_compression(
    rows: &mut Transaction<'_>,
    extent: &ExtentRow,
    apply: fn(CompressionLedgerRow, CompressionLedgerRow) -> Result<CompressionLedgerRow, OutOfRange>,
) -> Result<(), Stop> {
    let Some(change) = CompressionLedgerRow::of(extent) else { return Ok(()) };
    let ledger = rows.get::<CompressionLedgerRow>(&())?.map_or_else(CompressionLedgerRow::default, |ledger| *ledger);
    match apply(ledger, change)? {
        empty if empty == CompressionLedgerRow::default() => rows.remove::<CompressionLedgerRow>(&()),
        ledger => rows.put(&(), ledger),
    }
}

fn check_bounds(shape: StripeShape, offset: u64, length: u32) -> Result<(), Stop> {
    match offset.checked_add(u64::from(length)) {
        Some(end) if end <= shape.data_bytes() => Ok(()),
        _ => Err(malformed("the extent is outside its stripe")),
    }
}

/// Adds one reference per range.
pub(crate) fn share(rows: &mut Transaction<'_>, ranges: &[ExtentRange]) -> Result<(), Stop> {
    for range in ranges {
        let row = rows.require::<ExtentRow>(&range.extent)?;
        let references = row.references.plus(1)?;
        rows.put(&range.extent, ExtentRow { references, ..(*row).clone() })?;
    }
    Ok(())
}

/// Rejects an object copy whose source moved to a remote storage class after the gateway examined it. The retry rewrites the
/// data.
pub(crate) fn require_local(rows: &mut Transaction<'_>, ranges: &[ExtentRange]) -> Result<(), Stop> {
    for range in ranges {
        if rows.require::<ExtentRow>(&range.extent)?.place == ExtentPlace::Remote {
            return Err(Rejection::Conflict.into());
        }
    }
    Ok(())
}

/// The total size of the inline extents in `ranges`. Each change of a reference count rewrites these bytes.
pub(crate) fn inline_bytes(rows: &mut Transaction<'_>, ranges: &[ExtentRange]) -> Result<u64, Stop> {
    let mut bytes = 0u64;
    for range in ranges {
        let row = rows.require::<ExtentRow>(&range.extent)?;
        if let ExtentPlace::Inline { .. } = row.place {
            bytes.increase(u64::from(row.length))?;
        }
    }
    Ok(bytes)
}

/// Whether the operation's budget allows one more release, with `spare_bytes` left over.
pub(crate) fn can_release(rows: &Transaction<'_>, spare_bytes: usize) -> bool {
    has_budget(rows, 1, RELEASE_ROWS_MAX + SPARE_ROWS, RELEASE_BYTES_MAX + spare_bytes)
}

/// Whether the operation's budget allows releasing the content of any version, with the given rows and bytes left over.
pub(crate) fn can_release_version(rows: &Transaction<'_>, spare_rows: usize, spare_bytes: usize) -> bool {
    // A version's inline extents total at most `INLINE_BYTES_MAX`, so the inline bytes are counted only once.
    let bytes = RELEASE_BYTES_MAX + (VERSION_RANGES_MAX - 1) * RELEASE_ROWS_MAX * 192;
    has_budget(rows, VERSION_RANGES_MAX, VERSION_RANGES_MAX * RELEASE_ROWS_MAX + spare_rows, bytes + spare_bytes)
}

/// Whether the budget covers `row_count` and `bytes`, plus releasing the backup copies of `ranges` ranges.
fn has_budget(rows: &Transaction<'_>, ranges: usize, row_count: usize, bytes: usize) -> bool {
    rows.has_budget(row_count + ranges * COPY_ROWS_MAX, bytes + ranges * COPY_BYTES_MAX)
}

/// Releases as many ranges as the operation's budget allows, and returns their number.
pub(crate) fn release_some(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    ranges: &[ExtentRange],
    spare_bytes: usize,
) -> Result<usize, Stop> {
    let mut done = 0;
    while done < ranges.len() && can_release(rows, spare_bytes) {
        release(rows, context, &ranges[done])?;
        done += 1;
    }
    Ok(done)
}

pub(crate) fn release(rows: &mut Transaction<'_>, context: &Context<'_>, range: &ExtentRange) -> Result<(), Stop> {
    release_reference(rows, context, range.extent)
}

/// Drops one reference. The last one deletes the extent and removes it from its stripe, unless a cut of the backup needs it.
pub(crate) fn release_reference(rows: &mut Transaction<'_>, context: &Context<'_>, id: ExtentId) -> Result<(), Stop> {
    let row: Rc<ExtentRow> = rows.require::<ExtentRow>(&id)?;
    let references = row.references.minus(1)?;
    if references > 0 {
        return rows.put(&id, ExtentRow { references, ..(*row).clone() });
    }
    if pack::keep_or_release(rows, context, id, &row)? {
        return Ok(());
    }
    rows.remove::<ExtentRow>(&id)?;
    account_compression(rows, &row, Arithmetic::minus)?;
    match row.place {
        ExtentPlace::Stripe { stripe, .. } => stripe::release_extent(rows, context, stripe, &row),
        ExtentPlace::Inline { .. } => inline::remove(rows, id, row.length),
        ExtentPlace::Remote => Ok(()),
    }
}

/// Commits a rewrite. The extent keeps its id, so the rows that reference it do not change.
pub(crate) fn move_to(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    extent: ExtentId,
    from: Option<StripeId>,
    to: StripeId,
    offset: u64,
) -> Result<Outcome, Stop> {
    let shape = context.open_stripe(to)?;
    let row = rows.get::<ExtentRow>(&extent)?.ok_or(Rejection::Conflict)?;
    let current = match row.place {
        ExtentPlace::Inline { .. } | ExtentPlace::Remote => None,
        ExtentPlace::Stripe { stripe, .. } => Some(stripe),
    };
    if current != from {
        return Err(Rejection::Conflict.into());
    }
    if current == Some(to) {
        return Err(malformed("the extent is already in the target stripe"));
    }
    check_bounds(shape, offset, row.length)?;
    stripe::add_extent(rows, to, row.length)?;
    if row.packed().is_some() {
        stripe::change_copied(rows, to, Arithmetic::plus)?;
    }
    let is_inline = matches!(row.place, ExtentPlace::Inline { .. });
    let copy = if is_inline { pack::enqueue(rows, context, extent, row.length)? } else { row.copy };
    let place = ExtentPlace::Stripe { stripe: to, offset };
    let moved = ExtentRow {
        place,
        length: row.length,
        references: row.references,
        profile: row.profile,
        frames: row.frames.clone(),
        copy,
    };
    rows.put(&extent, moved)?;
    match current {
        Some(old) => stripe::release_extent(rows, context, old, &row)?,
        None if is_inline => inline::remove(rows, extent, row.length)?,
        None => pack::fetched(rows, context, &row)?,
    }
    Ok(Outcome::Done)
}
