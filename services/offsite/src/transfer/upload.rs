//! Writes extents into packs, and gives up their local copies for a remote storage class.
//!
//! ```text
//! read the stripes -> encrypt -> PUT -> read the table of contents back -> commit   [-> read the extents back -> Offload]
//! ```
//!
//! No view is open during a request to the external backup, so a slow request does not delay garbage collection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_backup::{BackupError, EncodedPack, PACK_EXTENTS_MAX, current_timeline};
use cairn_core::units::MIB;
use cairn_core::{BucketId, Buffers, ExtentId, ObjectKey, StripeId, VersionId};
use cairn_erasure::ReadTocError;
use cairn_jobs::Context;
use cairn_placement::placement_of;
use cairn_s3_client::Bandwidth;
use cairn_state_machine::Row;
use cairn_state_machine::operation::{PACK_CHANGE_EXTENTS_MAX, PackChange};
use cairn_state_machine::rows::backup::BACKUP_BUCKET;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::stripe::StripeRow;
use futures::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};

use super::{
    Extents, Offsite, TRANSFERS_MAX, by_pack, lacks_copy, read_entries, read_packed, runs, span, split, while_allowed,
};
use crate::copies::{Copies, addition};

const STRIPES_IN_FLIGHT: usize = 4;

/// The time limit for reading all the stripes that go into one pack.
const READ_TIMEOUT: Duration = Duration::from_secs(300);

/// Each pack is sent at full speed, so under a rate limit its size is capped at this many seconds' worth of data.
const BURST_SECONDS: u64 = 4;

/// Enough to keep all transfers busy for most of a step.
const PACKS_PER_STEP: u64 = 32;

/// Even with keys of the maximum length, this many `Offload` changes fill less than half of a proposal.
const OFFLOADS_PER_PROPOSAL: usize = 256;

const NO_LOCATION: &str = "a remote storage class needs a working external backup; see `cairn backup status`";
const INTERRUPTED: &str = "the job was interrupted; see `cairn jobs`";

impl Offsite {
    fn pack_bytes(&self, copies: &Copies) -> u64 {
        let burst = copies.backup.options().bytes_per_second.map(|rate| rate.saturating_mul(BURST_SECONDS));
        burst.map_or(self.pack_bytes_max, |burst| burst.clamp(MIB, self.pack_bytes_max))
    }

    /// How much a step of a job should upload. A changed rate applies from the next step.
    pub(crate) fn step_bytes(&self, copies: &Copies) -> u64 {
        let pack_bytes = self.pack_bytes(copies);
        pack_bytes * if pack_bytes < self.pack_bytes_max { TRANSFERS_MAX } else { PACKS_PER_STEP }
    }

    /// Copies extents, given with their lengths, into new packs. Returns those that could not be read.
    pub(crate) async fn upload(
        &self,
        copies: &Copies,
        extents: Vec<(ExtentId, u32)>,
    ) -> Result<Vec<ExtentId>, BackupError> {
        let mut packs: Vec<(Vec<ExtentId>, u64)> = Vec::new();
        for (id, length) in extents {
            let length = u64::from(length);
            match packs.last_mut() {
                Some((ids, bytes)) if ids.len() < PACK_EXTENTS_MAX && *bytes + length <= self.pack_bytes(copies) => {
                    ids.push(id);
                    *bytes += length;
                }
                _ => packs.push((vec![id], length)),
            }
        }
        // After a failure, start no new upload but let those in flight finish. Cancelling them could leave packs without rows.
        let has_failed = &AtomicBool::new(false);
        let upload = |(ids, bytes): (Vec<ExtentId>, u64)| async move {
            if has_failed.load(Ordering::Relaxed) {
                return Ok(ids);
            }
            self.bandwidth(copies).acquire(bytes).await;
            let uploaded = self.upload_pack(copies, &ids).await;
            if uploaded.is_err() {
                has_failed.store(true, Ordering::Relaxed);
            }
            uploaded
        };
        let results: Vec<_> = stream::iter(packs).map(upload).buffer_unordered(TRANSFERS_MAX as usize).collect().await;
        Ok(results.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    }

    fn bandwidth(&self, copies: &Copies) -> Bandwidth {
        let rate = copies.backup.options().bytes_per_second;
        let mut bandwidth = self.bandwidth.lock();
        if bandwidth.0 != rate {
            *bandwidth = (rate, Bandwidth::new(rate));
        }
        bandwidth.1.clone()
    }

    async fn upload_pack(&self, copies: &Copies, ids: &[ExtentId]) -> Result<Vec<ExtentId>, BackupError> {
        let _transfer = self.transfers.acquire().await.expect("the semaphore is never closed");
        let (mut extents, mut unread) = self.read_local(copies, ids).await?;
        let old_packs = by_pack(&self.client().read_stale(), ids)?;
        for (file, packed) in &old_packs {
            if packed.is_disjoint(&unread) {
                continue;
            }
            let mut entries = read_entries(copies, file, packed).await?;
            entries.retain(|entry| packed.contains(&entry.extent) && unread.contains(&entry.extent));
            for (entry, data) in read_packed(copies, file, &entries).await? {
                if unread.remove(&entry.extent) {
                    extents.push((entry, data));
                }
            }
        }
        if !extents.is_empty() {
            // If extents came from old packs, the new pack may replace their only copy, so read it back in full.
            self.write_pack(copies, extents, !old_packs.is_empty()).await?;
        }
        Ok(unread.into_iter().collect())
    }

    async fn write_pack(&self, copies: &Copies, extents: Extents, reads_back: bool) -> Result<(), BackupError> {
        let repository = &copies.repository;
        let timeline = current_timeline(&self.client().read_stale(), &copies.backup)?;
        // While the ticket is held, the comparison of listed packs with rows does not treat the new pack as unknown.
        let ticket = self.client().begin_write();
        let codec = repository.pack_codec()?;
        let id = ticket.id();
        let owner_timeline = copies.owner_timeline();
        let work_bytes = extents.iter().map(|(_, data)| data.len()).sum();
        let EncodedPack { file, toc, bytes } =
            self.context.stripes.pool.run(work_bytes, move || codec.encode(id, owner_timeline, extents)).await;
        repository.write_pack(&file, bytes).await?;
        let read = if reads_back { repository.verify_pack(&file).await } else { repository.read_toc(&file).await };
        if let Err(error) = read {
            // Delete the pack that failed its check. Otherwise each retry would leave another file.
            repository.delete_packs(&[file]).await?;
            return Err(error);
        }
        copies.commit(addition(file, &toc, Some(timeline), reads_back)).await?;
        self.mark_nested_backups(&toc.entries).await
    }

    /// Reads extents from their stripes. The second result lists those that exist but are remote or in unreadable stripes.
    async fn read_local(
        &self,
        copies: &Copies,
        ids: &[ExtentId],
    ) -> Result<(Extents, BTreeSet<ExtentId>), BackupError> {
        let view = copies.view().await?;
        let mut rows = BTreeMap::new();
        let mut stripes = BTreeMap::new();
        for id in ids {
            let Some(row) = ExtentRow::get(&view, id)? else { continue };
            if let ExtentPlace::Stripe { stripe, .. } = row.place
                && !stripes.contains_key(&stripe)
            {
                stripes.insert(stripe, StripeRow::require(&view, &stripe)?);
            }
            rows.insert(*id, row);
        }
        let (rows, deadline) = (&rows, Instant::now() + READ_TIMEOUT);
        let read = |(stripe, row): (StripeId, StripeRow)| async move {
            let reason = match timeout_at(deadline, self.read_stripe(stripe, &row, rows)).await {
                Ok(Ok(extents)) => return extents,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "its drives do not respond".to_owned(),
            };
            tracing::warn!(%stripe, reason, "cannot read a stripe for the external backup");
            Vec::new()
        };
        let mut extents: Extents = stream::iter(stripes).map(read).buffered(STRIPES_IN_FLIGHT).concat().await;
        let mut unread: BTreeSet<ExtentId> = rows.keys().copied().collect();
        extents.retain(|(entry, _)| unread.remove(&entry.extent));
        // Omit the extents of the metadata backup that is stored in the cluster's own stripes: they are not object data.
        extents.retain(|(entry, _)| entry.bucket != BACKUP_BUCKET);
        Ok((extents, unread))
    }

    async fn read_stripe(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        wanted: &BTreeMap<ExtentId, ExtentRow>,
    ) -> Result<Extents, ReadTocError> {
        let reader = &self.context.stripes.reader;
        let placement = placement_of(stripe, row);
        let mut entries = reader.read_toc(&placement).await?;
        entries.retain(|entry| {
            let place = ExtentPlace::Stripe { stripe, offset: entry.offset };
            wanted.get(&entry.extent).is_some_and(|row| row.place == place && u64::from(row.length) == entry.length)
        });
        let mut extents = Vec::new();
        for run in runs(&entries) {
            let parts = reader.read(&placement, span(run)).await?;
            // Join the parts in the thread pool. On a network thread, the copy would delay clients by tens of milliseconds.
            let joined = self
                .context
                .stripes
                .pool
                .run(parts.iter().map(|part| part.len()).sum(), || Buffers::shared().join(parts));
            extents.extend(split(run, &joined.await));
        }
        Ok(extents)
    }

    /// Makes the extents of versions remote, unless they are shared or unreadable. Returns a reason if the caller must try again
    /// later.
    pub async fn offload(
        &self,
        cx: &Context,
        bucket: BucketId,
        extents: &[(ExtentId, Arc<(ObjectKey, VersionId)>)],
    ) -> Result<Option<&'static str>, BackupError> {
        let work = async {
            let written = self.client().last_change();
            loop {
                match self.open()?.filter(Copies::is_being_written) {
                    None => return Ok(Some(NO_LOCATION)),
                    Some(copies) if copies.has_shipped(written) => {
                        return self.offload_to(&copies, bucket, extents).await.map(|()| None);
                    }
                    Some(_) => self.poll().await,
                }
            }
        };
        Ok(while_allowed(cx, work).await?.unwrap_or(Some(INTERRUPTED)))
    }

    async fn offload_to(
        &self,
        copies: &Copies,
        bucket: BucketId,
        extents: &[(ExtentId, Arc<(ObjectKey, VersionId)>)],
    ) -> Result<(), BackupError> {
        let ids: Vec<ExtentId> = extents.iter().map(|(id, _)| *id).collect();
        let owners: BTreeMap<_, _> = extents.iter().cloned().collect();
        let mut uncopied = Vec::new();
        let view = copies.view().await?;
        for id in &ids {
            if let Some(row) = ExtentRow::get(&view, id)?
                && lacks_copy(&view, &row)?
            {
                uncopied.push((*id, row.length));
            }
        }
        drop(view);
        self.upload(copies, uncopied).await?;
        let packs = by_pack(&self.client().read_stale(), &ids)?;
        for (file, wanted) in packs {
            let _transfer = self.transfers.acquire().await.expect("the semaphore is never closed");
            let Some(mut toc) = copies.read_toc(&file).await? else { continue };
            toc.entries.retain(|entry| wanted.contains(&entry.extent));
            let intact: Vec<ExtentId> =
                read_packed(copies, &file, &toc.entries).await?.into_iter().map(|(entry, _)| entry.extent).collect();
            // If an extent was damaged, the pack now counts as lost, and the next attempt uploads the extents again.
            if intact.len() == wanted.len() {
                let mut changes = Vec::new();
                for owned in intact.chunk_by(|one, next| owners[one] == owners[next]) {
                    let (key, version) = &*owners[&owned[0]];
                    for ids in owned.chunks(PACK_CHANGE_EXTENTS_MAX) {
                        changes.push(PackChange::Offload(file.id, ids.to_vec(), bucket, key.clone(), *version));
                    }
                }
                for proposal in changes.chunks(OFFLOADS_PER_PROPOSAL) {
                    copies.commit(proposal.to_vec()).await?;
                }
            }
        }
        Ok(())
    }
}
