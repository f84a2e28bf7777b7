//! Packs inline extents into full stripes. Small writes commit their data in the metadata. Once there is enough for a
//! stripe, it is erasure-coded, written, verified by reading it back, and only then is each extent moved by
//! compare-and-set. Extents that were deleted or moved in the meantime are unaffected.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_core::ExtentId;
use cairn_core::units::{MIB, STRIPE_EXTENTS_MAX};
use cairn_erasure::Origin;
use cairn_placement::{Packing, PendingExtent, StripePlacer, UncommittedStripe};
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::inline::{InlineExtentRow, InlineLedgerRow};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Operation, Outcome, RowError, RowSource};

use crate::error::RepairError;
use crate::execute::failpoints::Failpoint;
use crate::execute::reshape::read_back;
use crate::scan::{damaged, scan_table};
use crate::status::StatusTracker;
use crate::status::jobs::Amount;

/// This much data fills a stripe, regardless of the number of extents.
const STRIPE_BYTES: u64 = 8 * MIB;

/// Maximum number of drives excluded from a stripe for failing verification.
const EXCLUDED_DRIVES_MAX: usize = 4;

/// The amount of inline data if it is enough for a stripe, and zero otherwise.
pub(crate) fn due(rows: &impl RowSource) -> Result<Amount, RowError> {
    let inline = InlineLedgerRow::get(rows, &())?.unwrap_or_default();
    let fills = inline.extents >= STRIPE_EXTENTS_MAX as u64 || inline.bytes >= STRIPE_BYTES;
    Ok(if fills { Amount { chunks: inline.extents, bytes: inline.bytes } } else { Amount::default() })
}

/// Packs one stripe if there is enough inline data, and returns the amount moved. Zero means that there is nothing to
/// do now. One stripe per call keeps shutdown prompt.
pub async fn pack_stripe(stripes: &StripePlacer, status: &StatusTracker) -> Result<Amount, RepairError> {
    // A stale view is safe: the moves of extents that have changed are rejected.
    let view = stripes.client.read_stale();
    if due(&view)?.chunks == 0 {
        return Ok(Amount::default());
    }
    let (profile, pending) = collect_extents(&view)?;
    drop(view);
    if pending.is_empty() {
        return Ok(Amount::default());
    }
    Failpoint::ExtentsRead.hit();
    let placed = place(stripes, status, profile, &pending).await?;
    let stripe = placed.stripe();
    let operations =
        placed.offsets().map(|(extent, offset)| Operation::MoveExtent { extent, from: None, stripe, offset }).collect();
    let outcomes = stripes.commit(&mut [placed], operations).await?;
    Failpoint::ExtentsMoved.hit();
    // This is zero if all extents were moved or deleted concurrently. The local rows will catch up.
    let mut moved = Amount::default();
    for (extent, _) in pending.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == Outcome::Done) {
        moved.add(Amount { chunks: 1, bytes: extent.data.len() as u64 });
    }
    Ok(moved)
}

/// Writes the stripe durably and verifies it (invariant 10). If a drive fails verification, the stripe is rebuilt
/// without it; retrying later would not help, since the ring would choose the same drive.
async fn place(
    stripes: &StripePlacer,
    status: &StatusTracker,
    profile: ProfileId,
    pending: &[PendingExtent],
) -> Result<UncommittedStripe, RepairError> {
    let mut excluded = BTreeSet::new();
    loop {
        let placed = stripes.place_excluding(&excluded, profile, Packing::Packed, pending).await?;
        match read_back(stripes, &placed).await {
            Ok(()) => return Ok(placed),
            Err(RepairError::ReadBack(drive)) if excluded.len() < EXCLUDED_DRIVES_MAX => {
                status.record_failure(&RepairError::ReadBack(drive));
                excluded.insert(drive);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Collects the extents for the next stripe, all with the same profile.
fn collect_extents(rows: &impl RowSource) -> Result<(ProfileId, Vec<PendingExtent>), RowError> {
    let (mut pending, mut bytes): (Vec<PendingExtent>, u64) = (Vec::new(), 0);
    let mut profile: Option<ProfileId> = None;
    scan_table::<InlineExtentRow>(rows, Table::InlineExtent, &[Table::InlineExtent as u8], &mut |name, row| {
        let id = InlineExtentRow::parse_key(name)?;
        let (extent, extent_profile) = read_inline(rows, id, row)?;
        if *profile.get_or_insert(extent_profile) != extent_profile {
            return Ok(ControlFlow::Continue(()));
        }
        bytes += extent.data.len() as u64;
        pending.push(extent);
        let full = pending.len() == STRIPE_EXTENTS_MAX || bytes >= STRIPE_BYTES;
        Ok(if full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok((profile.unwrap_or(ProfileId::STANDARD), pending))
}

/// Returns an inline extent and its profile. No block checksum covers it, so its hash is verified here (invariant
/// 2); otherwise corrupt data would get valid checksums in the new stripe.
pub(crate) fn read_inline(
    rows: &impl RowSource,
    id: ExtentId,
    owner: InlineExtentRow,
) -> Result<(PendingExtent, ProfileId), RowError> {
    let key = ExtentRow::key(&id);
    let row = ExtentRow::get(rows, &id)?.ok_or_else(|| RowError::missing::<ExtentRow>(&key))?;
    let ExtentPlace::Inline { bytes, hash } = row.place else {
        return Err(damaged(&key, "inline index entry: its extent is in a stripe"));
    };
    if bytes.len() != row.length as usize || *blake3::hash(&bytes).as_bytes() != hash {
        return Err(damaged(&key, "inline extent: its bytes do not match their hash"));
    }
    let InlineExtentRow { bucket, key, part, encrypted, .. } = owner;
    // An inline extent is always a whole object or part.
    let (data, origin) = (Bytes::from(Vec::from(bytes)), Some(Origin::whole(encrypted == Some(true))));
    let frames = row.frames;
    Ok((PendingExtent { id: Some(id), bucket, key, part, offset: 0, data, cipher: None, origin, frames }, row.profile))
}
