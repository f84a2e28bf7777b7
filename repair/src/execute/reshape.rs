//! Re-encodes stripes. Their live extents are read, written together as one new stripe, verified by reading it back,
//! and only then moved by compare-and-set. An old stripe is released with its last live extent, like any other.
//!
//! ```text
//! stripe 1 |a|b|x|  \                                          CreateStripe 3
//! stripe 2 |c|x|     > stripe 3 |a|b|c|, durable, verified --> MoveExtent a, b (from 1), c (from 2)   one proposal
//!                   /                                          FinalizeStripe 3
//! ```
//!
//! The move of an extent that was overwritten or deleted in the meantime is rejected individually. A crash before the
//! proposal leaves only orphans, and a crash after it leaves nothing to redo.

use bytes::Bytes;
use cairn_core::StripeId;
use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_erasure::read_toc;
use cairn_placement::{Packing, PendingExtent, StripePlacer, UncommittedStripe, placement_of};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::{Operation, Outcome, Row, RowSource};
use futures::StreamExt;
use futures::future::try_join_all;

use crate::error::RepairError;
use crate::execute::failpoints::Failpoint;
use crate::plan::Reshape;
use crate::scan::damaged;
use crate::status::jobs::Amount;

const READ_CONCURRENCY_MAX: usize = 8;

#[derive(Debug, Default)]
pub struct ReshapeResult {
    /// Number of stripes whose live extents have moved.
    pub stripes: u64,
    pub extents: u64,
    pub bytes: u64,
    /// Errors that kept stripes in place. Those stripes are planned again.
    pub failures: Vec<RepairError>,
}

pub async fn reshape(stripes: &StripePlacer, batch: &[Reshape]) -> ReshapeResult {
    let mut reshaped = ReshapeResult::default();
    if let Err(error) = try_reshape(stripes, batch, &mut reshaped).await {
        reshaped.failures.push(error);
    }
    reshaped
}

/// A live extent and the stripe that it was read from.
struct SourceExtent {
    from: StripeId,
    extent: PendingExtent,
}

async fn try_reshape(
    stripes: &StripePlacer,
    batch: &[Reshape],
    reshaped: &mut ReshapeResult,
) -> Result<(), RepairError> {
    let Some(first) = batch.first() else { return Ok(()) };
    let view = stripes.client.read().await?;
    let mut sources: Vec<SourceExtent> = Vec::new();
    let planned: Vec<StripeId> = batch.iter().map(|reshape| reshape.stripe).collect();
    let mut read = futures::stream::iter(planned)
        .map(|stripe| read_live_extents(stripes, &view, stripe))
        .buffered(READ_CONCURRENCY_MAX);
    while let Some(live) = read.next().await {
        match live {
            Ok(live) if !live.is_empty() => {
                reshaped.stripes += 1;
                sources.extend(live);
            }
            // All its extents were deleted after it was planned.
            Ok(_) => {}
            Err(error) => reshaped.failures.push(error),
        }
    }
    drop(read);
    // The data is in memory now, so garbage collection may proceed.
    drop(view);
    if sources.is_empty() {
        return Ok(());
    }
    Failpoint::ExtentsRead.hit();
    let packing = match first.row.shape.block_bytes {
        LARGE_BLOCK_BYTES if sources.len() == 1 => Packing::Large,
        _ => Packing::Packed,
    };
    let (from, pending): (Vec<StripeId>, Vec<PendingExtent>) =
        sources.into_iter().map(|sources| (sources.from, sources.extent)).unzip();
    let placed = match place(stripes, first, packing, &pending).await {
        Ok(placed) => placed,
        Err(error) => {
            reshaped.stripes = 0;
            return Err(error);
        }
    };
    let moved = commit_moves(stripes, placed, from, &pending).await.inspect_err(|_| reshaped.stripes = 0)?;
    (reshaped.extents, reshaped.bytes) = (moved.chunks, moved.bytes);
    Ok(())
}

/// Commits a verified stripe, and moves each of its extents out of the corresponding stripe in `from`. Returns the amount moved.
pub(crate) async fn commit_moves(
    stripes: &StripePlacer,
    placed: UncommittedStripe,
    from: Vec<StripeId>,
    pending: &[PendingExtent],
) -> Result<Amount, RepairError> {
    let stripe = placed.stripe();
    let moves = from.into_iter().zip(placed.offsets());
    let operations =
        moves.map(|(from, (extent, offset))| Operation::MoveExtent { extent, from: Some(from), stripe, offset });
    let operations = operations.collect();
    let outcomes = stripes.commit(&mut [placed], operations).await?;
    Failpoint::ExtentsMoved.hit();
    let mut moved = Amount::default();
    for (pending, _) in pending.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == Outcome::Done) {
        moved.add(Amount { chunks: 1, bytes: pending.data.len() as u64 });
    }
    Ok(moved)
}

/// Writes the new stripe durably and verifies it (invariant 10).
async fn place(
    stripes: &StripePlacer,
    planned: &Reshape,
    packing: Packing,
    pending: &[PendingExtent],
) -> Result<UncommittedStripe, RepairError> {
    let placed = stripes.place_with_geometry(planned.row.profile(), planned.to, packing, pending).await?;
    read_back(stripes, &placed).await?;
    Ok(placed)
}

/// Reads every chunk back from its drive (invariant 10).
pub(crate) async fn read_back(stripes: &StripePlacer, placed: &UncommittedStripe) -> Result<(), RepairError> {
    Failpoint::StripeWritten.hit();
    try_join_all(placed.chunks().map(|(drive, chunk)| async move {
        match stripes.drives.get(drive)?.read_back(chunk).await {
            Ok(_) => Ok(()),
            Err(error) => {
                tracing::warn!(%drive, %chunk, %error, "a new chunk failed read-back verification");
                Err(RepairError::ReadBack(drive))
            }
        }
    }))
    .await?;
    Failpoint::StripeReadBack.hit();
    Ok(())
}

/// Reads a stripe's live extents: those in its table of contents that the rows still locate in it.
async fn read_live_extents(
    stripes: &StripePlacer,
    rows: &(impl RowSource + Sync),
    stripe: StripeId,
) -> Result<Vec<SourceExtent>, RepairError> {
    let Some(row) = StripeRow::get(rows, &stripe)? else { return Ok(Vec::new()) };
    let undecodable = |reason: String| RepairError::Undecodable { stripe, reason };
    let places = placement_of(stripe, &row);
    let parts = stripes.reader.read(&places, 0..row.shape.data_bytes()).await;
    let data = concat(parts.map_err(|error| undecodable(error.to_string()))?);
    let toc = read_toc(stripe, &data).map_err(|error| undecodable(error.to_string()))?;
    let mut live_extents = Vec::with_capacity(toc.len());
    for entry in toc {
        let Some(extent) = ExtentRow::get(rows, &entry.extent)? else { continue };
        let ExtentPlace::Stripe { stripe: now, offset } = extent.place else { continue };
        if now != stripe {
            continue;
        }
        if offset != entry.offset || u64::from(extent.length) != entry.length {
            let key = ExtentRow::key(&entry.extent);
            return Err(damaged(&key, "extent location: it differs from the stripe's table of contents").into());
        }
        // Entries precede the table, which was read from the same bytes, so this should be in range.
        let range = usize::try_from(offset).ok().and_then(|from| Some(from..from.checked_add(extent.length as usize)?));
        let bytes = range.filter(|range| range.end <= data.len()).map(|range| data.slice(range));
        let Some(bytes) = bytes else {
            return Err(undecodable(format!("its table of contents places {:?} outside the stripe", entry.extent)));
        };
        live_extents.push(SourceExtent { from: stripe, extent: PendingExtent::moved(entry, bytes) });
    }
    let counted = StripeLiveRow::get(rows, &stripe)?.map_or(0, |live| live.extents as usize);
    if counted != live_extents.len() {
        return Err(RepairError::IncompleteToc { stripe, counted, listed: live_extents.len() });
    }
    Ok(live_extents)
}

fn concat(parts: Vec<Bytes>) -> Bytes {
    match <[Bytes; 1]>::try_from(parts) {
        Ok([concat]) => concat,
        Err(parts) => Bytes::from(parts.concat()),
    }
}
