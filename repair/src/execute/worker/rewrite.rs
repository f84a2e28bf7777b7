//! The worker's side of a rewrite: it reads extents, encodes them as one stripe, writes that and reads it back.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cairn_core::stripe::{LARGE_BLOCK_BYTES, SMALL_BLOCK_BYTES};
use cairn_core::units::{EXTENT_BYTES_MAX, MIB, STRIPE_EXTENTS_MAX};
use cairn_core::{Buffers, ChunkError, ChunkRecord, DriveId, Geometry, NodeId, StripeId, StripeShape, WallTime};
use cairn_erasure::{StripeBuilder, StripeExtent, TocEntry};
use cairn_placement::placement_of;
use cairn_state_machine::rows::stripe::StripeRow;
use futures::future::join_all;
use futures::{StreamExt, stream};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use tokio::time::timeout;

use super::{MoveWorker, STEP_TIMEOUT, is_possible};
use crate::execute::failpoints::Failpoint;
use crate::scan::damage::Position;

const READS_IN_FLIGHT_MAX: usize = 8;

/// A task may read this many unneeded bytes in total, from the gaps between its extents, in order to save seeks.
const GAP_BYTES_MAX: u64 = 8 * MIB;

/// One stripe to produce. Its chunks use the stripe's id as their write id.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RewriteTask {
    #[n(0)]
    pub stripe: StripeId,
    #[n(1)]
    pub geometry: Geometry,
    /// The time for the chunk headers.
    #[n(2)]
    pub written: WallTime,
    #[n(3)]
    pub sources: Vec<Source>,
    /// The drive of each position.
    #[n(4)]
    pub targets: Vec<DriveId>,
    /// The node of each source and target, for a worker that has no drive rows.
    #[n(5)]
    pub nodes: BTreeMap<DriveId, NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Source {
    /// Extents of a stripe, in the order of their offsets.
    #[n(0)]
    Stripe(#[n(0)] StripeId, #[n(1)] StripeRow, #[n(2)] Vec<TocEntry>),
    #[n(1)]
    Inline(#[n(0)] TocEntry, #[n(1)] ByteVec),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RewriteReport {
    #[n(0)]
    pub outcome: RewriteOutcome,
    /// Source chunks that were missing or corrupt.
    #[n(1)]
    pub faults: Vec<Position>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RewriteOutcome {
    /// Every chunk is durable and was read back (invariants 4 and 10). The vector has each extent's offset in the new stripe.
    #[n(0)]
    Written(#[n(0)] StripeShape, #[n(1)] Vec<u64>),
    /// These sources cannot be read, and nothing was written.
    #[n(1)]
    Undecodable(#[n(0)] BTreeMap<StripeId, String>),
    /// These target drives failed. The chunks that were written are orphans.
    #[n(2)]
    TargetsFailed(#[n(0)] BTreeMap<DriveId, TargetFault>),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum TargetFault {
    #[n(0)]
    Full,
    #[n(1)]
    Write(#[n(0)] String),
    #[n(2)]
    ReadBack,
}

/// Whether an extent gets a stripe of its own, with large blocks.
pub(crate) fn is_large(length: u64, source: Option<&StripeRow>) -> bool {
    length > MIB || source.is_some_and(|row| row.shape.block_bytes == LARGE_BLOCK_BYTES)
}

impl Source {
    pub fn entries(&self) -> &[TocEntry] {
        match self {
            Self::Stripe(_, _, entries) => entries,
            Self::Inline(entry, _) => std::slice::from_ref(entry),
        }
    }

    pub(crate) fn stripe(&self) -> Option<StripeId> {
        if let Self::Stripe(stripe, ..) = self { Some(*stripe) } else { None }
    }

    pub(crate) fn row(&self) -> Option<&StripeRow> {
        if let Self::Stripe(_, row, _) = self { Some(row) } else { None }
    }

    pub(crate) fn is_valid(&self) -> bool {
        let available = match self {
            Self::Stripe(_, row, _) if is_possible(row.shape, row.positions.len()) => row.shape.data_bytes(),
            Self::Stripe(..) => return false,
            Self::Inline(_, data) => data.len() as u64,
        };
        let end = self.entries().iter().try_fold(0, |end, entry| {
            entry.offset.checked_add(entry.length).filter(|_| entry.offset >= end && entry.length > 0)
        });
        end.is_some_and(|end| (1..=available).contains(&end))
    }
}

impl RewriteTask {
    pub fn entries(&self) -> impl Iterator<Item = &TocEntry> {
        self.sources.iter().flat_map(Source::entries)
    }

    fn bytes(&self) -> u64 {
        self.entries().map(|entry| entry.length).sum()
    }

    /// Whether a task from another process describes a possible stripe.
    pub fn is_valid(&self) -> bool {
        self.targets.len() == self.geometry.positions()
            && self.sources.iter().all(Source::is_valid)
            && (1..=STRIPE_EXTENTS_MAX).contains(&self.entries().count())
            && self.bytes() <= EXTENT_BYTES_MAX
    }

    /// Groups extents that are close together in the same source, so that each group takes one read.
    fn reads(&self) -> Vec<(&Source, &[TocEntry])> {
        let gap_max = GAP_BYTES_MAX / self.entries().count() as u64;
        let is_near = |first: &TocEntry, second: &TocEntry| second.offset - (first.offset + first.length) <= gap_max;
        let reads = self.sources.iter().flat_map(|it| it.entries().chunk_by(is_near).map(move |group| (it, group)));
        reads.collect()
    }

    fn block_bytes(&self) -> u32 {
        match &self.sources[..] {
            [only] if only.entries().len() == 1 && is_large(self.bytes(), only.row()) => LARGE_BLOCK_BYTES,
            _ => SMALL_BLOCK_BYTES,
        }
    }
}

/// The byte range of the source that covers these extents. `entries` must not be empty.
fn span(entries: &[TocEntry]) -> Range<u64> {
    let last = &entries[entries.len() - 1];
    entries[0].offset..last.offset + last.length
}

impl MoveWorker {
    /// Runs a task whose sources are valid. Dropping the future leaves at most orphans.
    pub async fn rewrite(&self, task: &RewriteTask) -> RewriteReport {
        let outcome = self.write_stripe(task).await;
        RewriteReport { outcome, faults: self.faults.take().into_iter().collect() }
    }

    async fn write_stripe(&self, task: &RewriteTask) -> RewriteOutcome {
        let reads = task.reads();
        let read_bytes: u64 = reads.iter().map(|(_, entries)| span(entries)).map(|it| it.end - it.start).sum();
        let chunk_bytes = task.bytes().div_ceil(task.geometry.k() as u64);
        let _memory = self.memory.acquire(read_bytes + chunk_bytes * task.geometry.positions() as u64).await;
        let reads: Vec<_> = reads.into_iter().map(|(source, entries)| self.read_group(source, entries)).collect();
        let mut reads = stream::iter(reads).buffered(READS_IN_FLIGHT_MAX);
        let mut builder = StripeBuilder::new(task.stripe, task.geometry, task.block_bytes(), task.written);
        let mut undecodable = BTreeMap::new();
        while let Some(read) = reads.next().await {
            match read {
                Ok(extents) => extents.into_iter().for_each(|extent| builder.push(extent)),
                Err(failure) => undecodable.extend([failure]),
            }
        }
        if !undecodable.is_empty() {
            return RewriteOutcome::Undecodable(undecodable);
        }
        Failpoint::ExtentsRead.hit();
        let encoded = builder.build_on(&self.pool).await;
        let writes = task.targets.iter().copied().zip(encoded.chunks).map(|(drive, chunk)| async move {
            let timed_out = |_| Err(TargetFault::Write(format!("no response within {STEP_TIMEOUT:?}")));
            let result = timeout(STEP_TIMEOUT, self.write_chunk(drive, chunk)).await.unwrap_or_else(timed_out);
            result.err().map(|fault| (drive, fault))
        });
        let failed: BTreeMap<_, _> = join_all(writes).await.into_iter().flatten().collect();
        if !failed.is_empty() {
            return RewriteOutcome::TargetsFailed(failed);
        }
        Failpoint::StripeReadBack.hit();
        RewriteOutcome::Written(encoded.shape, encoded.extents.iter().map(|extent| extent.offset).collect())
    }

    /// Reads the extents together. Falls back to one read each, because a lost block may lie in a gap between them.
    async fn read_group(&self, source: &Source, entries: &[TocEntry]) -> Result<Vec<StripeExtent>, (StripeId, String)> {
        let together = self.read_extents(source, entries).await;
        if together.is_ok() || entries.len() == 1 {
            return together;
        }
        let mut extents = Vec::with_capacity(entries.len());
        for entry in entries.chunks(1) {
            extents.extend(self.read_extents(source, entry).await?);
        }
        Ok(extents)
    }

    async fn read_extents(
        &self,
        source: &Source,
        entries: &[TocEntry],
    ) -> Result<Vec<StripeExtent>, (StripeId, String)> {
        let range = span(entries);
        let data = match source {
            Source::Inline(_, data) => Bytes::copy_from_slice(&data[range.start as usize..]),
            Source::Stripe(stripe, row, _) => {
                let placement = placement_of(*stripe, row);
                match timeout(STEP_TIMEOUT, Box::pin(self.reader.read(&placement, range.clone()))).await {
                    Ok(Ok(parts)) => Buffers::shared().join(parts),
                    Ok(Err(error)) => return Err((*stripe, error.to_string())),
                    Err(_) => return Err((*stripe, format!("its drives did not respond within {STEP_TIMEOUT:?}"))),
                }
            }
        };
        let extent = |entry: TocEntry| {
            let TocEntry { extent: id, bucket, key, version, part, object_offset, offset, length, origin } = entry;
            let start = (offset - range.start) as usize;
            let data = vec![data.slice(start..start + length as usize)];
            StripeExtent { id, bucket, key, version, part, object_offset, origin, data }
        };
        Ok(entries.iter().cloned().map(extent).collect())
    }

    async fn write_chunk(&self, drive: DriveId, chunk: ChunkRecord) -> Result<(), TargetFault> {
        let fault = |error| match error {
            ChunkError::Full(_) => TargetFault::Full,
            error => TargetFault::Write(error.to_string()),
        };
        let store = self.drives.get(drive).map_err(fault)?;
        let header = chunk.header.clone();
        store.put(chunk).await.map_err(fault)?;
        Failpoint::StripeWritten.hit();
        let is_stored = store.read_back(*header.name()).await.is_ok_and(|found| *found == *header);
        if is_stored { Ok(()) } else { Err(TargetFault::ReadBack) }
    }
}
