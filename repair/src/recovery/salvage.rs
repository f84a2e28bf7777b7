//! Lists and reads the extents that were written after the recovered index. It keeps no state between calls and changes nothing,
//! so any node can serve it.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::chunk_store::ChunkStat;
use cairn_core::units::MIB;
use cairn_core::{ChunkError, ChunkName, DriveId, Drives, StripeId, WallTime};
use cairn_erasure::{ChunkLocation, CodingPool, FoundStripe, StripeReader, StripeWalk, TocEntry};
use cairn_metadata::{Client, View};
use futures::StreamExt;
use tokio::time::Instant;

use super::drives_in_use;
use super::unknown::{ExtentKind, UnknownStripe, classify, is_unknown};
use crate::error::RepairError;
use crate::scan::faults::FaultQueue;

/// A page of the salvage listing ends after the stripe that brings it to this many extents, or after `PAGE_TIME`.
const PAGE_ENTRIES: usize = 1000;
const PAGE_TIME: Duration = Duration::from_secs(1);

const TOC_CONCURRENCY: usize = 16;

const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The range of a stripe's data that one read covers.
const READ_BYTES: u64 = 4 * MIB;

#[derive(Debug)]
pub struct Salvager {
    client: Client,
    drives: Arc<Drives>,
    reader: StripeReader,
}

/// Where a listing continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    pub after: StripeId,
    /// The drives that failed on earlier pages. They are skipped, because waiting for them again on every page could take hours.
    pub failed: BTreeSet<DriveId>,
}

/// An unknown stripe with extents that the rows do not know.
#[derive(Debug)]
pub struct ListedStripe {
    pub id: StripeId,
    /// The chunk locations, to be passed to [`Salvager::read`].
    pub positions: Vec<ChunkLocation>,
    /// When the stripe was written. If repair has rewritten the objects, this is later than their upload.
    pub written: WallTime,
    pub entries: Vec<TocEntry>,
}

#[derive(Debug, Default)]
pub struct Listing {
    pub examined: u64,
    pub stripes: Vec<ListedStripe>,
    /// Unknown stripes whose contents cannot be determined.
    pub unreadable: Vec<RepairError>,
    /// Drives in use that could not be listed.
    pub unlisted: BTreeSet<DriveId>,
    /// `None` on the last page.
    pub next: Option<Cursor>,
}

impl Salvager {
    pub fn new(client: Client, drives: Arc<Drives>, pool: CodingPool) -> Self {
        // Repair has nothing to do for the faults of unknown stripes, so they go to a queue that is never read.
        let reader = StripeReader::new(drives.clone(), pool, Arc::new(FaultQueue::default())).uncached();
        Self { client, drives, reader }
    }

    /// Returns the next page of stripes that can be salvaged. An empty page is not necessarily the last.
    pub async fn list(&self, cursor: Option<Cursor>) -> Result<Listing, RepairError> {
        let mut walk = cursor.as_ref().map_or_else(StripeWalk::default, |cursor| StripeWalk::after(cursor.after));
        for drive in cursor.into_iter().flat_map(|cursor| cursor.failed) {
            walk.failed.insert(drive, ChunkError::Unavailable(drive, "it failed on an earlier page".into()));
        }
        let (mut listing, started, mut deadline) = (Listing::default(), Instant::now(), None);
        loop {
            let page = walk.next_page(&self.drives).await;
            // Start the deadline only after the drives have been listed once. Otherwise slow drives could use up the time of
            // every page before any stripe is examined.
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + PAGE_TIME.max(started.elapsed()));
            let (view, is_end) = (self.client.read().await?.for_background_job(), page.is_empty());
            let last = self.fill(&mut listing, &view, page, deadline).await?;
            if is_end || last.is_some() {
                listing.unlisted = drives_in_use(&view)?;
                listing.unlisted.retain(|drive| walk.failed.contains_key(drive) || self.drives.get(*drive).is_err());
                listing.next = last.map(|after| Cursor { after, failed: walk.failed.into_keys().collect() });
                return Ok(listing);
            }
        }
    }

    /// Adds the stripes of `page` to the listing. If the listing is full or the deadline passes, returns the last stripe
    /// examined.
    async fn fill(
        &self,
        listing: &mut Listing,
        view: &View,
        page: Vec<FoundStripe>,
        deadline: Instant,
    ) -> Result<Option<StripeId>, RepairError> {
        let mut entries: usize = listing.stripes.iter().map(|stripe| stripe.entries.len()).sum();
        let examine = |found: FoundStripe| async move { (found.id, self.examine(view, &found).await) };
        let mut results = pin!(futures::stream::iter(page).map(examine).buffered(TOC_CONCURRENCY));
        while let Some((id, result)) = results.next().await {
            listing.examined += 1;
            match result {
                Ok(None) => {}
                Ok(Some(stripe)) => {
                    entries += stripe.entries.len();
                    listing.stripes.push(stripe);
                }
                Err(error @ (RepairError::Undecodable { .. } | RepairError::Drive(_))) => {
                    listing.unreadable.push(error)
                }
                Err(error) => return Err(error),
            }
            if entries + listing.unreadable.len() >= PAGE_ENTRIES || Instant::now() >= deadline {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    async fn examine(&self, view: &View, found: &FoundStripe) -> Result<Option<ListedStripe>, RepairError> {
        let Some(UnknownStripe { placement, entries }) = self.open(view, found).await? else { return Ok(None) };
        let mut written = WallTime(0);
        for (drive, chunk) in &found.chunks {
            let Ok(store) = self.drives.get(*drive) else { continue };
            // Prefer the time of an original chunk, because a chunk that was moved has the time of the move.
            if let Ok(Ok(header)) = tokio::time::timeout(HEADER_TIMEOUT, store.header(chunk.name)).await {
                written = header.written_at();
                if chunk.name.write == found.id.0 {
                    break;
                }
            }
        }
        Ok(Some(ListedStripe { id: found.id, positions: placement.positions, written, entries }))
    }

    /// The stripe with only the extents that were first written after the recovered index, or `None` if it has none.
    async fn open(&self, view: &View, found: &FoundStripe) -> Result<Option<UnknownStripe>, RepairError> {
        if !is_unknown(view, found.id)? {
            return Ok(None);
        }
        let mut stripe = UnknownStripe::open(&self.drives, &self.reader, found).await?;
        for entry in std::mem::take(&mut stripe.entries) {
            if classify(view, &entry)? == ExtentKind::New {
                stripe.entries.push(entry);
            }
        }
        Ok((!stripe.entries.is_empty()).then_some(stripe))
    }

    /// Reads a few MiB of a stripe from `start`. Returns only the bytes of new extents, each piece with its offset in the stripe,
    /// so that the permission to salvage gives no access to the objects in buckets.
    pub async fn read(
        &self,
        stripe: StripeId,
        positions: &[ChunkLocation],
        start: u64,
    ) -> Result<Vec<(u64, Bytes)>, RepairError> {
        let chunks = (0..=u8::MAX).zip(positions).map(|(position, &ChunkLocation { drive, write })| {
            (drive, ChunkStat { name: ChunkName { stripe, position, write }, stored_bytes: 0 })
        });
        let found = FoundStripe { id: stripe, chunks: chunks.collect() };
        let view = self.client.read().await?.for_background_job();
        let Some(stripe) = self.open(&view, &found).await? else { return Ok(Vec::new()) };
        drop(view);
        let end = start.saturating_add(READ_BYTES);
        let within = |entry: &TocEntry| entry.offset.max(start)..(entry.offset + entry.length).min(end);
        let ranges: Vec<_> = stripe.entries.iter().map(within).filter(|range| !range.is_empty()).collect();
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return Ok(Vec::new()) };
        let data = stripe.read(&self.reader, first.start..last.end).await?;
        let at = |offset: u64| (offset - first.start) as usize;
        Ok(ranges.iter().map(|range| (range.start, data.slice(at(range.start)..at(range.end)))).collect())
    }
}
