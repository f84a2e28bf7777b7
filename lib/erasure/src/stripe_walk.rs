//! Finds stripes without the metadata, by listing the drives. Used after a disaster.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::chunk_store::ChunkStat;
use cairn_core::{ChunkError, ChunkName, DriveId, Drives, SessionId, StripeId, StripeShape, WriteId};
use futures::future::join_all;

use crate::stripe_placement::{ChunkLocation, StripePlacement};

const PAGE_CHUNKS: usize = 1024;

const DRIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The placeholder drive for a chunk that was found on no drive. Reads treat it as unavailable.
const NO_DRIVE: DriveId = DriveId(0);

/// The chunks of one stripe that the drives list. A position can appear several times, with different write ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundStripe {
    pub id: StripeId,
    pub chunks: Vec<(DriveId, ChunkStat)>,
}

/// Visits the stripes that have a chunk on any drive, in id order. Keeps one page of each drive's chunk listing in memory.
#[derive(Debug, Default)]
pub struct StripeWalk {
    after: Option<StripeId>,
    /// The drives that could not be listed. They are skipped from then on.
    pub failed: BTreeMap<DriveId, ChunkError>,
}

impl StripeWalk {
    /// Starts with the stripes of this session.
    pub fn from_session(first: SessionId) -> Self {
        let before = |session| StripeId(WriteId { session: SessionId(session), counter: u64::MAX });
        Self { after: first.0.checked_sub(1).map(before), failed: BTreeMap::new() }
    }

    pub fn after(stripe: StripeId) -> Self {
        Self { after: Some(stripe), failed: BTreeMap::new() }
    }

    /// Returns the next stripes, or none at the end.
    pub async fn next_page(&mut self, drives: &Drives) -> Vec<FoundStripe> {
        let write = WriteId { session: SessionId(u64::MAX), counter: u64::MAX };
        let after = self.after.map(|stripe| ChunkName { stripe, position: u8::MAX, write });
        let ids: Vec<DriveId> = drives.ids().into_iter().filter(|drive| !self.failed.contains_key(drive)).collect();
        let list = async |drive: DriveId| within_timeout(drive, drives.get(drive)?.list(after, PAGE_CHUNKS)).await;
        let pages = join_all(ids.iter().copied().map(list)).await;
        let (mut stripes, mut end) = (BTreeMap::<StripeId, Vec<_>>::new(), None::<StripeId>);
        for (drive, page) in ids.into_iter().zip(pages) {
            let Ok(page) = page.map_err(|error| self.failed.insert(drive, error)) else { continue };
            // A drive whose page is full may have more chunks of that page's last stripe. Return only the stripes before the
            // lowest such stripe, which are complete.
            end = end.into_iter().chain(page.get(PAGE_CHUNKS - 1).map(|last| last.name.stripe)).min();
            page.iter().for_each(|stat| stripes.entry(stat.name.stripe).or_default().push((drive, *stat)));
        }
        let first = stripes.keys().next().copied();
        stripes.retain(|id, _| end.is_none_or(|end| *id < end) || Some(*id) == first);
        self.after = stripes.keys().next_back().copied().or(self.after);
        stripes.into_iter().map(|(id, chunks)| FoundStripe { id, chunks }).collect()
    }
}

impl FoundStripe {
    /// The chunks of one stripe, or `None` if no drive has any.
    pub async fn find(drives: &Drives, id: StripeId) -> Option<Self> {
        let mut walk = match id.0.counter.checked_sub(1) {
            Some(counter) => StripeWalk::after(StripeId(WriteId { counter, ..id.0 })),
            None => StripeWalk::from_session(id.0.session),
        };
        walk.next_page(drives).await.into_iter().next().filter(|found| found.id == id)
    }

    /// Reads the stripe's shape from the chunk headers. Returns `None` if the chunks with readable headers cannot decode the
    /// stripe.
    pub async fn placement(&self, drives: &Drives) -> Option<StripePlacement> {
        let header = async |(drive, chunk): (DriveId, ChunkStat)| {
            within_timeout(drive, drives.get(drive)?.header(chunk.name)).await
        };
        let headers = join_all(self.chunks.iter().copied().map(header)).await;
        let mut readable =
            self.chunks.iter().zip(headers).filter_map(|(chunk, header)| Some((chunk, header.ok()?))).peekable();
        let first = &readable.peek()?.1;
        let shape =
            StripeShape { geometry: first.geometry(), chunk_bytes: first.length(), block_bytes: first.block_bytes() };
        let mut positions = vec![ChunkLocation { drive: NO_DRIVE, write: self.id.0 }; shape.geometry.positions()];
        for ((drive, ChunkStat { name, .. }), _) in readable {
            *positions.get_mut(usize::from(name.position))? = ChunkLocation { drive: *drive, write: name.write };
        }
        let missing = (0..).zip(&positions).filter(|(_, location)| location.drive == NO_DRIVE).map(|(at, _)| at);
        shape.geometry.is_decodable(missing).then_some(StripePlacement { id: self.id, shape, positions })
    }
}

async fn within_timeout<T>(drive: DriveId, call: impl Future<Output = Result<T, ChunkError>>) -> Result<T, ChunkError> {
    let timed_out = |_| ChunkError::Unavailable(drive, "request timed out".into());
    tokio::time::timeout(DRIVE_TIMEOUT, call).await.map_err(timed_out)?
}
