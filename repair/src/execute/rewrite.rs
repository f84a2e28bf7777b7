//! Packs inline extents into full stripes. Small writes commit their data in the metadata. Once there is enough for a
//! stripe, it is erasure-coded, written, verified by reading it back, and only then is each extent moved by
//! compare-and-set. Extents that were deleted or moved in the meantime are unaffected.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_core::ExtentId;
use cairn_core::units::{MIB, STRIPE_EXTENTS_MAX};
use cairn_placement::{Packing, PendingExtent, Placed, Stripes};
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::here::{HereLedgerRow, HereRow};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Operation, Outcome, RowError, RowSource};

use crate::census::{damaged, scan_table};
use crate::error::RepairError;
use crate::execute::reshape::read_back;
use crate::jobs::Amount;
use crate::meter::Meter;
use crate::moments::Moment;

/// This much data fills a stripe, regardless of the number of extents.
const STRIPE_BYTES: u64 = 8 * MIB;

/// Maximum number of drives excluded from a stripe for failing verification.
const LIARS_MAX: usize = 4;

/// The amount of inline data if it is enough for a stripe, and zero otherwise.
pub(crate) fn due(rows: &impl RowSource) -> Result<Amount, RowError> {
    let here = HereLedgerRow::get(rows, &())?.unwrap_or_default();
    let fills = here.extents >= STRIPE_EXTENTS_MAX as u64 || here.bytes >= STRIPE_BYTES;
    Ok(if fills { Amount { chunks: here.extents, bytes: here.bytes } } else { Amount::default() })
}

/// Packs one stripe if there is enough inline data, and returns the amount moved. Zero means that there is nothing to
/// do now. One stripe per call keeps shutdown prompt.
pub async fn rewrite(stripes: &Stripes, meter: &Meter) -> Result<Amount, RepairError> {
    // A stale view is safe: the moves of extents that have changed are rejected.
    let view = stripes.client.read_stale();
    if due(&view)?.chunks == 0 {
        return Ok(Amount::default());
    }
    let (profile, pending) = gather(&view)?;
    drop(view);
    if pending.is_empty() {
        return Ok(Amount::default());
    }
    Moment::ExtentsRead.comes();
    let placed = place(stripes, meter, profile, &pending).await?;
    let stripe = placed.stripe();
    let operations =
        placed.offsets().map(|(extent, offset)| Operation::MoveExtent { extent, from: None, stripe, offset }).collect();
    let outcomes = stripes.commit(&mut [placed], operations).await?;
    Moment::ExtentsMoved.comes();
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
    stripes: &Stripes,
    meter: &Meter,
    profile: ProfileId,
    pending: &[PendingExtent],
) -> Result<Placed, RepairError> {
    let mut liars = BTreeSet::new();
    loop {
        let placed = stripes.place_without(&liars, profile, Packing::Packed, pending).await?;
        match read_back(stripes, &placed).await {
            Ok(()) => return Ok(placed),
            Err(RepairError::ReadBack(drive)) if liars.len() < LIARS_MAX => {
                meter.failed(&RepairError::ReadBack(drive));
                liars.insert(drive);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Collects the extents for the next stripe, all with the same profile.
fn gather(rows: &impl RowSource) -> Result<(ProfileId, Vec<PendingExtent>), RowError> {
    let (mut pending, mut bytes): (Vec<PendingExtent>, u64) = (Vec::new(), 0);
    let mut profile: Option<ProfileId> = None;
    scan_table::<HereRow>(rows, Table::Here, &[Table::Here as u8], &mut |name, row| {
        let id = HereRow::parse_key(name)?;
        let (data, of) = bytes_of(rows, id)?;
        if *profile.get_or_insert(of) != of {
            return Ok(ControlFlow::Continue(()));
        }
        bytes += data.len() as u64;
        let HereRow { bucket, key, part, .. } = row;
        pending.push(PendingExtent { id: Some(id), bucket, key, part, offset: 0, data, cipher: None });
        let full = pending.len() == STRIPE_EXTENTS_MAX || bytes >= STRIPE_BYTES;
        Ok(if full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok((profile.unwrap_or(ProfileId::STANDARD), pending))
}

/// Returns an inline extent's data and profile. No block checksum covers it, so its hash is verified here (invariant
/// 2); otherwise corrupt data would get valid checksums in the new stripe.
pub(crate) fn bytes_of(rows: &impl RowSource, id: ExtentId) -> Result<(Bytes, ProfileId), RowError> {
    let key = ExtentRow::key(&id);
    let row = ExtentRow::get(rows, &id)?.ok_or_else(|| RowError::missing::<ExtentRow>(&key))?;
    let ExtentPlace::Here { bytes, hash } = row.place else {
        return Err(damaged(&key, "inline index entry: its extent is in a stripe"));
    };
    if bytes.len() != row.length as usize || *blake3::hash(&bytes).as_bytes() != hash {
        return Err(damaged(&key, "inline extent: its bytes do not match their hash"));
    }
    Ok((Bytes::from(Vec::from(bytes)), row.profile))
}
