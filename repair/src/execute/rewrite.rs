//! Moving what stands in the metadata into full stripes. Small writes commit their bytes with their operations; once there
//! are enough for a stripe they are coded, durable on their drives, read back from each, and only then each extent's place is
//! changed, by compare-and-set: what died or was moved meanwhile is left alone.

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

/// As many bytes make a stripe worth its chunks, however few extents they are.
const STRIPE_BYTES: u64 = 8 * MIB;

/// How many drives a stripe is built again without, because they did not read it back.
const LIARS_MAX: usize = 4;

/// What stands in the metadata, where that is enough for a stripe; nothing where it waits for more.
pub(crate) fn due(rows: &impl RowSource) -> Result<Amount, RowError> {
    let here = HereLedgerRow::get(rows, &())?.unwrap_or_default();
    let fills = here.extents >= STRIPE_EXTENTS_MAX as u64 || here.bytes >= STRIPE_BYTES;
    Ok(if fills { Amount { chunks: here.extents, bytes: here.bytes } } else { Amount::default() })
}

/// Packs one stripe's worth of what stands in the metadata, if there is that much; what is left waits for more. Returns the
/// extents that were moved: none means that nothing is left to do now. Whoever calls again decides in between whether to go
/// on, so that a stop waits for one stripe and not for all of them.
pub async fn rewrite(stripes: &Stripes, meter: &Meter) -> Result<Amount, RepairError> {
    // As it is here: whoever looks at an old picture finds that its extents were moved, and looks again later.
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
    // None at all where everything was moved or deleted by others; this node will hear of it.
    let mut moved = Amount::default();
    for (extent, _) in pending.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == Outcome::Done) {
        moved.add(Amount { chunks: 1, bytes: extent.data.len() as u64 });
    }
    Ok(moved)
}

/// Durable on its drives, and read back from each (invariant 10). A drive that does not read it back gets nothing to keep: the stripe is
/// built again without it. To wait and begin anew would not do, since the ring chooses the same drive again.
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

/// The next stripe's worth, all of one profile.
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

/// The bytes of an extent that stands here, and its profile. No block checksum covers them, so their own hash is what makes
/// them believed (invariant 2): damage must not be coded into a stripe that says it is sound.
pub(crate) fn bytes_of(rows: &impl RowSource, id: ExtentId) -> Result<(Bytes, ProfileId), RowError> {
    let key = ExtentRow::key(&id);
    let row = ExtentRow::get(rows, &id)?.ok_or_else(|| RowError::missing::<ExtentRow>(&key))?;
    let ExtentPlace::Here { bytes, hash } = row.place else {
        return Err(damaged(&key, "an extent in a stripe, said to stand here"));
    };
    if bytes.len() != row.length as usize || *blake3::hash(&bytes).as_bytes() != hash {
        return Err(damaged(&key, "its bytes do not match their hash"));
    }
    Ok((Bytes::from(Vec::from(bytes)), row.profile))
}
