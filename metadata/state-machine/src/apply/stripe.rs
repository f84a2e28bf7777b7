//! Creation, finalization, repair and deletion of stripes.
//!
//! ```text
//!             CreateStripe                FinalizeStripe, with live extents
//! (absent) ----------------> open ------------------------------------------> finalized
//!                             |                                                  |
//!                             | FinalizeStripe, no live extent                   | last extent freed or moved
//!                             v                                                  v
//!                    dropped: the chunks become garbage and the writes are marked as spent
//! ```
//!
//! All stripes of a proposal are validated before the first one is created. If one is invalid, for example because a drive is no
//! longer active, none is created. Otherwise the valid ones would be dropped as empty, and a retry could not reuse their chunks.

use std::collections::BTreeSet;

use cairn_core::chunk::CHUNK_BYTES_MAX;
use cairn_core::stripe::CHUNK_ALIGNMENT;
use cairn_core::units::STRIPE_EXTENTS_MAX;
use cairn_core::{ChunkName, DriveId, StripeId, StripeShape, WriteId};

use crate::apply::context::Context;
use crate::apply::garbage::{mark_garbage, mark_spent};
use crate::apply::session::check_write;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::arithmetic::{Arithmetic, OutOfRange};
use crate::operation::Operation;
use crate::outcome::{Outcome, Rejection};
use crate::rows::extent::ExtentRow;
use crate::rows::profile::ProfileLedgerRow;
use crate::rows::spent::SpentWriteRow;
use crate::rows::stripe::{PlacedChunk, StripeLiveRow, StripeRow};
use crate::rows::topology::{DriveLedgerRow, DriveRow, DriveState};

pub(crate) fn create(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    id: StripeId,
    shape: StripeShape,
    positions: &[PlacedChunk],
) -> Result<Outcome, Stop> {
    if !context.is_finalized_later(id) {
        return Err(malformed("the proposal does not finalize the stripe"));
    }
    validate(rows, id, shape, positions)?;
    if !all_stripes_valid(rows, context)? {
        return Err(Rejection::DependencyRejected.into());
    }
    for placed in positions {
        change_ledger(rows, placed.drive, |ledger| {
            ledger.chunks.increase(1)?;
            ledger.bytes.increase(u64::from(shape.chunk_bytes))
        })?;
    }
    rows.put(&id, StripeRow { shape, positions: positions.to_vec(), profile: None })?;
    rows.put(&id, StripeLiveRow { extents: 0, bytes: 0, copied: None })?;
    context.open(id, shape);
    Ok(Outcome::Done)
}

/// Whether the remaining stripes of the proposal are valid. Computed once, for the first stripe.
fn all_stripes_valid(rows: &mut Transaction<'_>, context: &mut Context<'_>) -> Result<bool, Stop> {
    if let Some(valid) = context.stripes_valid {
        return Ok(valid);
    }
    let mut valid = true;
    for operation in &context.proposal.operations[context.position + 1..] {
        if let Operation::CreateStripe { id, shape, positions } = operation {
            match validate(rows, *id, *shape, positions) {
                Ok(()) => {}
                Err(Stop::Rejected(_)) => {
                    valid = false;
                    break;
                }
                Err(stop) => return Err(stop),
            }
        }
    }
    context.stripes_valid = Some(valid);
    Ok(valid)
}

/// Invariant 6: chunks are committed only on active drives, and only by a session that may still commit their writes.
fn validate(
    rows: &mut Transaction<'_>,
    id: StripeId,
    shape: StripeShape,
    positions: &[PlacedChunk],
) -> Result<(), Stop> {
    if positions.len() != shape.geometry.positions() {
        return Err(malformed("the number of positions does not match the geometry"));
    }
    let aligned = shape.chunk_bytes > 0 && shape.chunk_bytes.is_multiple_of(CHUNK_ALIGNMENT);
    if !aligned
        || shape.chunk_bytes > CHUNK_BYTES_MAX
        || !shape.block_bytes.is_power_of_two()
        || shape.block_bytes < 512
    {
        return Err(malformed("invalid chunk or block size"));
    }
    let drives: BTreeSet<DriveId> = positions.iter().map(|placed| placed.drive).collect();
    if drives.len() != positions.len() {
        return Err(malformed("two positions are on the same drive"));
    }
    if rows.get::<StripeRow>(&id)?.is_some() {
        return Err(malformed("the stripe already exists"));
    }
    let mut checked = id.0;
    check_unspent(rows, id.0)?;
    for placed in positions {
        if placed.write != checked {
            checked = placed.write;
            check_unspent(rows, checked)?;
        }
    }
    let mut inactive = Vec::new();
    for (position, placed) in (0u8..).zip(positions) {
        if !is_active(rows, placed.drive)? {
            inactive.push(position);
        }
    }
    if inactive.is_empty() { Ok(()) } else { Err(Rejection::DriveNotActive { positions: inactive }.into()) }
}

/// Checks that the write's session may still commit it, and that it is not spent: its chunks have not become garbage.
fn check_unspent(rows: &mut Transaction<'_>, write: WriteId) -> Result<(), Stop> {
    check_write(rows, write)?;
    match rows.get::<SpentWriteRow>(&write)? {
        Some(_) => Err(Rejection::StaleWrite.into()),
        None => Ok(()),
    }
}

fn is_active(rows: &mut Transaction<'_>, drive: DriveId) -> Result<bool, Stop> {
    Ok(rows.get::<DriveRow>(&drive)?.is_some_and(|row| row.state == DriveState::Active))
}

pub(crate) fn finalize(rows: &mut Transaction<'_>, context: &Context<'_>, id: StripeId) -> Result<Outcome, Stop> {
    context.open_stripe(id)?;
    if rows.require::<StripeLiveRow>(&id)?.extents == 0 {
        drop_stripe(rows, context, id)?;
    }
    Ok(Outcome::Done)
}

/// Deletes the stripe and turns its chunks into garbage.
fn drop_stripe(rows: &mut Transaction<'_>, context: &Context<'_>, id: StripeId) -> Result<(), Stop> {
    let row = rows.require::<StripeRow>(&id)?;
    rows.remove::<StripeRow>(&id)?;
    rows.remove::<StripeLiveRow>(&id)?;
    change_profile_ledger(rows, &row, ProfileLedgerRow::remove)?;
    for (position, placed) in (0u8..).zip(&row.positions) {
        let chunk = ChunkName { stripe: id, position, write: placed.write };
        mark_garbage(rows, context, chunk, placed.drive, row.shape.chunk_bytes)?;
    }
    mark_spent(rows, id.0)
}

/// Counts a new live extent in an open stripe.
pub(crate) fn add_extent(rows: &mut Transaction<'_>, id: StripeId, length: u32) -> Result<(), Stop> {
    let live = rows.require::<StripeLiveRow>(&id)?;
    if live.extents as usize >= STRIPE_EXTENTS_MAX {
        return Err(malformed("too many extents in one stripe"));
    }
    rows.put(&id, StripeLiveRow { extents: live.extents.plus(1)?, bytes: live.bytes.plus(length.into())?, ..*live })
}

/// Increments or decrements a stripe's count of the extents that also have a copy in a backup pack.
pub(crate) fn change_copied(
    rows: &mut Transaction<'_>,
    id: StripeId,
    apply: fn(u32, u32) -> Result<u32, OutOfRange>,
) -> Result<(), Stop> {
    let live = rows.require::<StripeLiveRow>(&id)?;
    let copied = apply(live.copied.unwrap_or(0), 1)?;
    rows.put(&id, StripeLiveRow { copied: (copied > 0).then_some(copied), ..*live })
}

/// Removes a live extent. The last one drops the stripe, unless the stripe is still open.
pub(crate) fn release_extent(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: StripeId,
    extent: &ExtentRow,
) -> Result<(), Stop> {
    if extent.packed().is_some() {
        change_copied(rows, id, Arithmetic::minus)?;
    }
    let live = rows.require::<StripeLiveRow>(&id)?;
    let extents = live.extents.minus(1)?;
    let bytes = live.bytes.minus(u64::from(extent.length))?;
    if extents == 0 && !context.is_open(id) {
        assert_eq!(bytes, 0, "invariant 11: a stripe without live extents has no live bytes");
        return drop_stripe(rows, context, id);
    }
    rows.put(&id, StripeLiveRow { extents, bytes, ..*live })
}

pub(crate) fn change_ledger(
    rows: &mut Transaction<'_>,
    drive: DriveId,
    change: impl FnOnce(&mut DriveLedgerRow) -> Result<(), OutOfRange>,
) -> Result<(), Stop> {
    let mut ledger = *rows.require::<DriveLedgerRow>(&drive)?;
    change(&mut ledger)?;
    rows.put(&drive, ledger)
}

/// Adds a stripe to the ledger of its profile or removes it, if the profile has a ledger.
pub(crate) fn change_profile_ledger(
    rows: &mut Transaction<'_>,
    stripe: &StripeRow,
    change: fn(&mut ProfileLedgerRow, StripeShape) -> Result<(), OutOfRange>,
) -> Result<(), Stop> {
    let Some(profile) = stripe.profile else { return Ok(()) };
    let Some(mut ledger) = rows.get::<ProfileLedgerRow>(&profile)?.as_deref().copied() else { return Ok(()) };
    change(&mut ledger, stripe.shape)?;
    rows.put(&profile, ledger)
}

pub(crate) fn move_position(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: StripeId,
    position: u8,
    from: PlacedChunk,
    to: PlacedChunk,
) -> Result<Outcome, Stop> {
    let row = rows.get::<StripeRow>(&id)?.ok_or(Rejection::Conflict)?;
    let current = *row.positions.get(position as usize).ok_or_else(|| malformed("the stripe has no such position"))?;
    if current != from {
        return Err(Rejection::Conflict.into());
    }
    if to.write == from.write {
        return Err(malformed("a moved position needs a new write id"));
    }
    check_unspent(rows, to.write)?;
    let taken = (0u8..).zip(&row.positions).any(|(other, placed)| other != position && placed.drive == to.drive);
    if taken {
        return Err(malformed("two positions are on the same drive"));
    }
    if !is_active(rows, to.drive)? {
        return Err(Rejection::DriveNotActive { positions: vec![position] }.into());
    }
    let mut positions = row.positions.clone();
    positions[position as usize] = to;
    rows.put(&id, StripeRow { positions, ..(*row).clone() })?;
    change_ledger(rows, to.drive, |ledger| {
        ledger.chunks.increase(1)?;
        ledger.bytes.increase(u64::from(row.shape.chunk_bytes))
    })?;
    let old = ChunkName { stripe: id, position, write: from.write };
    mark_garbage(rows, context, old, from.drive, row.shape.chunk_bytes)?;
    Ok(Outcome::Done)
}
