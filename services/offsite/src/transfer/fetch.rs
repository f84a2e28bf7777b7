//! Writes extents from their packs into new stripes. The copies stay where they are.

use std::collections::{BTreeMap, BTreeSet};

use cairn_backup::BackupError;
use cairn_core::units::{MIB, STRIPE_EXTENTS_MAX};
use cairn_core::{ExtentId, StripeId};
use cairn_erasure::TocEntry;
use cairn_jobs::Context;
use cairn_metadata::View;
use cairn_placement::{BlockSize, PendingExtent};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::pack::PackFile;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Operation, Outcome, RowError};
use futures::{StreamExt, TryStreamExt, stream};

use super::{Offsite, TRANSFERS_MAX, by_pack, read_entries, read_packed, row_in_pack, while_allowed};
use crate::copies::Copies;

/// A larger extent gets a stripe of its own.
const SMALL_EXTENT_BYTES_MAX: u64 = MIB;
const SHARED_STRIPE_BYTES_MAX: u64 = 8 * MIB;

const NO_SPACE: &str =
    "the drives have too little free space for the data from the backup; add drives or delete objects";
const PAUSED: &str = "repair is paused; see `cairn repair status`";

type IsWanted<'a> = &'a (dyn Fn(&View, ExtentId, &ExtentRow) -> Result<bool, RowError> + Sync);

#[derive(Default)]
pub(crate) struct Fetched {
    pub bytes: u64,
    /// Why some extents were left for later.
    pub wait_reason: Option<&'static str>,
}

/// The extents of one new stripe.
struct Batch {
    profile: ProfileId,
    block_size: BlockSize,
    entries: Vec<TocEntry>,
    bytes: u64,
    /// The stripe that each extent is in now. Remote extents have no entry.
    sources: BTreeMap<ExtentId, StripeId>,
}

impl Offsite {
    /// Makes remote extents local again, in their previous profile. Returns a reason if the caller must try again later.
    pub async fn fetch_remote(&self, cx: &Context, ids: &[ExtentId]) -> Result<Option<&'static str>, BackupError> {
        let Some(copies) = self.open()? else { return Ok(None) };
        let packs = by_pack(&self.client().read_stale(), ids)?;
        let ids: BTreeSet<_> = ids.iter().collect();
        let is_wanted = |_: &View, id, row: &ExtentRow| Ok(row.place == ExtentPlace::Remote && ids.contains(&id));
        let fetched = while_allowed(cx, self.fetch(&copies, packs, &is_wanted)).await?;
        Ok(fetched.map_or(Some(PAUSED), |fetched| fetched.wait_reason))
    }

    /// Fetches the wanted extents, and skips damaged ones. `packs` maps each pack to the extents known to be in it.
    pub(crate) async fn fetch(
        &self,
        copies: &Copies,
        packs: BTreeMap<PackFile, BTreeSet<ExtentId>>,
        is_wanted: IsWanted<'_>,
    ) -> Result<Fetched, BackupError> {
        let fetch = |(file, known)| self.fetch_pack(copies, file, known, is_wanted);
        let all: Vec<Fetched> =
            stream::iter(packs).map(fetch).buffer_unordered(TRANSFERS_MAX as usize).try_collect().await?;
        Ok(Fetched {
            bytes: all.iter().map(|it| it.bytes).sum(),
            wait_reason: all.iter().find_map(|it| it.wait_reason),
        })
    }

    async fn fetch_pack(
        &self,
        copies: &Copies,
        file: PackFile,
        known: BTreeSet<ExtentId>,
        is_wanted: IsWanted<'_>,
    ) -> Result<Fetched, BackupError> {
        let mut fetched = Fetched::default();
        let entries = read_entries(copies, &file, &known).await?;
        let batches = batches(&copies.view().await?, &file, entries, is_wanted)?;
        for batch in batches {
            let geometry = self.context.stripes.topology.layout()?.geometry(batch.profile);
            if self.context.lacks_space(batch.profile, geometry.positions())? {
                fetched.wait_reason = Some(NO_SPACE);
            } else if self.context.limiter.admit(batch.bytes).await.is_err() {
                fetched.wait_reason = Some(PAUSED);
            } else {
                fetched.bytes += self.write_stripe(copies, &file, batch).await?;
            }
        }
        Ok(fetched)
    }

    /// Copies a batch from its pack into a new stripe. Returns the total size of the extents that were moved there.
    async fn write_stripe(&self, copies: &Copies, file: &PackFile, batch: Batch) -> Result<u64, BackupError> {
        let _transfer = self.transfers.acquire().await.expect("the semaphore is never closed");
        let extents = read_packed(copies, file, &batch.entries).await?;
        let pending: Vec<_> = extents.into_iter().map(|(entry, data)| PendingExtent::moved(entry, data)).collect();
        if pending.is_empty() {
            return Ok(0);
        }
        let stripes = &self.context.stripes;
        let stripe = stripes.place(batch.profile, batch.block_size, &pending).await.map_err(BackupError::metadata)?;
        let target = stripe.stripe();
        let moves = stripe
            .offsets()
            .map(|(extent, offset)| Operation::MoveExtent {
                extent,
                from: batch.sources.get(&extent).copied(),
                stripe: target,
                offset,
            })
            .collect();
        // The state machine rejects the move of an extent that was deleted or moved in the meantime.
        let outcomes = stripes.commit(&mut [stripe], moves).await.map_err(BackupError::metadata)?;
        let moved = pending.iter().zip(outcomes).filter(|(_, outcome)| *outcome == Outcome::Done);
        let bytes = moved.map(|(extent, _)| extent.data.len() as u64).sum();
        if !batch.sources.is_empty() {
            self.context.status.record_fetched(bytes);
        }
        Ok(bytes)
    }
}

fn batches(
    view: &View,
    file: &PackFile,
    entries: Vec<TocEntry>,
    is_wanted: IsWanted<'_>,
) -> Result<Vec<Batch>, RowError> {
    let mut batches: Vec<Batch> = Vec::new();
    for entry in entries {
        let Some(row) = row_in_pack(view, file.id, &entry)? else { continue };
        if !is_wanted(view, entry.extent, &row)? {
            continue;
        }
        let block_size = if entry.length > SMALL_EXTENT_BYTES_MAX { BlockSize::Large } else { BlockSize::Small };
        let has_room = |batch: &Batch| {
            (batch.profile, batch.block_size, block_size) == (row.profile, BlockSize::Small, BlockSize::Small)
                && batch.entries.len() < STRIPE_EXTENTS_MAX
                && batch.bytes + entry.length <= SHARED_STRIPE_BYTES_MAX
        };
        let position = batches.iter().rposition(has_room).unwrap_or(batches.len());
        if position == batches.len() {
            batches.push(Batch {
                profile: row.profile,
                block_size,
                entries: Vec::new(),
                bytes: 0,
                sources: BTreeMap::new(),
            });
        }
        let batch = &mut batches[position];
        if let ExtentPlace::Stripe { stripe, .. } = row.place {
            batch.sources.insert(entry.extent, stripe);
        }
        batch.bytes += entry.length;
        batch.entries.push(entry);
    }
    Ok(batches)
}
