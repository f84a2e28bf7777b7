//! The streaming write path for large objects and parts. The body is split into extents, each with its own stripe.
//!
//! ```text
//! reserve -> receive extent n+1 ------------------+
//!            hash n concurrently, in order        |   at most two extents of a stream are in memory
//!            encode and sync n on its drives <----+
//! ```
//!
//! An extent's memory is reserved in full once its first 64 KiB have arrived, and released when all its chunks are
//! durable. Up to eight extents are committed together with the object. More go into a manifest, whose pages are
//! committed while the stream runs (invariant 13). If the stream fails, the manifest is abandoned.

pub mod pace;

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::SessionId;
use cairn_core::units::VERSION_RANGES_MAX;
use cairn_erasure::Origin;
use cairn_placement::{BlockSize, PendingExtent, PlaceError, StripePlacer, UncommittedStripe};
use cairn_state_machine::Outcome;
use cairn_state_machine::operation::{NewContent, NewExtent, Operation};
use cairn_state_machine::rows::profile::ProfileId;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use self::pace::{EXTENT_BYTES_MIN, FULL_EXTENT_BYTES};
use crate::budget::Reservation;
use crate::checksum::Digests;
use crate::checksum::lane_scheduler::ScheduledStream;
use crate::checksum::stream_hasher::StreamHasher;
use crate::compression::ExtentData;
use crate::destination::{Destination, NewEntry};
use crate::error::ObjectError;
use crate::manifest::PendingManifest;
use crate::outcome::last_or_first_rejection;
use crate::store::ObjectStore;
use crate::transfer::spawn_for_request;
use crate::upload::UploadBody;

/// An extent may be longer than [`FULL_EXTENT_BYTES`] as long as it takes at most 1/`BUDGET_SHARES` of the free memory.
const BUDGET_SHARES: u64 = 8;

/// An upload that has begun waits this many times as long for memory, so that overload rejects new uploads first.
const STARTED_TIMEOUT_FACTOR: u32 = 3;

/// A sender's speed is checked only after a grace period, which is the budget's timeout divided by this: half a second by
/// default. This many stalled senders can therefore be cut off in turn before a request that waits for their memory times out.
const GRACE_DIVISOR: u32 = 40;

/// Time spent waiting for memory shortens the grace period, down to this fraction (1/n), because a fast sender has filled its
/// socket buffers meanwhile. A queue of slow senders then advances quickly.
const QUEUED_GRACE_DIVISOR: u32 = 10;

/// How often a sender's speed is checked after its grace period.
const PACE_INTERVAL: Duration = Duration::from_millis(20);

/// Extents of one stream in memory: one being received, and one being encoded and written.
const EXTENTS_IN_FLIGHT_MAX: usize = 2;

/// Extents per manifest page. Far below the limit, to bound the data that is written but not committed.
const PAGE_EXTENTS: usize = 32;

/// A body that is durable but not yet committed.
#[derive(Debug)]
pub struct StreamedObject {
    stripes: Vec<UncommittedStripe>,
    manifest: Option<PendingManifest>,
    /// The manifest's last page, which is committed together with the object.
    last_page: Option<Operation>,
    session: SessionId,
    /// Keeps the stream registered with the MD5 lane scheduler until the commit. On busy drives the commit takes half of the
    /// total time, so the scheduler would otherwise undercount concurrent uploads and hash them one at a time.
    _hash_stream: Arc<ScheduledStream>,
    pub size: u64,
}

/// Writes a body to stripes. The result is durable, but not visible until it is committed.
pub async fn stream(
    store: &ObjectStore,
    upload: &mut UploadBody,
    to: &Destination,
) -> Result<(StreamedObject, Digests), ObjectError> {
    let (stripes, budget) = (&store.stripes, &store.stream_budget);
    let hash_stream = Arc::new(store.hashing.register());
    let mut hasher = StreamHasher::new(upload.expected_digests(), Arc::clone(&hash_stream));
    let mut flushes: VecDeque<JoinHandle<Result<UncommittedStripe, ObjectError>>> = VecDeque::new();
    let mut durable = DurableExtents { stripes, profile: to.profile, pending: Vec::new(), manifest: None };
    let (mut offset, mut length_max) = (0, store.extent_bytes_max);
    // This write id is recorded in the extents, so that a salvage can tell which of them belong together. No chunk is written
    // under it, so its ticket is dropped at once.
    let write = Some(stripes.client.begin_write().id());
    let compresses = store.compresses(to, upload.left())?;
    while upload.left() > 0 {
        if flushes.len() == EXTENTS_IN_FLIGHT_MAX
            && let Some(flush) = flushes.pop_front()
        {
            durable.add(join_task(flush).await?).await?;
        }
        upload.wait_for_data().await?;
        let (length, bytes) = next_extent(store, to, compresses, length_max, upload.left())?;
        let timeout = budget.timeout() * if offset == 0 { 1 } else { STARTED_TIMEOUT_FACTOR };
        let (queued, grace) = (Instant::now(), budget.timeout() / GRACE_DIVISOR);
        let memory = Arc::new(budget.reserve_within(bytes, timeout).await?);
        let grace = grace.saturating_sub(queued.elapsed() / 2).max(grace / QUEUED_GRACE_DIVISOR);
        let (data, is_cut) = receive(upload, length, &memory, grace, &mut hasher).await?;
        if data.is_empty() {
            // A body of unknown length ended exactly at an extent boundary.
            break;
        }
        // For a body of unknown length, `is_at_end` waits for the client, so allow eviction meanwhile. Do not wait for a sender
        // that was just cut short for being slow. If its body ends exactly here, no extent is marked as the last, and a salvage
        // would report the object as incomplete.
        memory.set_evictable(!is_cut);
        let is_last = !is_cut && upload.is_at_end().await?;
        memory.set_evictable(false);
        let origin = Some(Origin { is_last, is_encrypted: to.cipher.is_some(), write, logical_length: None });
        let taken = data.len() as u64;
        length_max = (if is_cut { taken } else { 2 * length_max }).clamp(EXTENT_BYTES_MIN, store.extent_bytes_max);
        // Until the extent has been written, nothing waits for its MD5, so the hasher may delay it to batch it with other
        // uploads.
        let written = CancellationToken::new();
        let writing = written.clone().drop_guard();
        hasher = hasher.add(data.clone(), Arc::clone(&memory), written).await;
        let (bucket, key, part, profile) = (to.bucket, to.key.clone(), to.part, to.profile);
        let (stripes, cipher) = (Arc::clone(stripes), to.cipher.clone());
        // A separate task keeps the reservation for as long as the drives use the memory, even if the client
        // disconnects.
        flushes.push_back(spawn_for_request(async move {
            let ExtentData { bytes: data, frames } = ExtentData::new(&stripes.pool, data, compresses).await;
            let pending = PendingExtent { id: None, bucket, key, part, offset, data, cipher, origin, frames };
            let placed = stripes.place(profile, BlockSize::Large, &[pending]).await;
            drop((memory, writing));
            placed.map_err(ObjectError::from)
        }));
        offset += taken;
    }
    for flush in flushes {
        durable.add(join_task(flush).await?).await?;
    }
    let digests = hasher.finish().await;
    Ok((durable.finish(offset, hash_stream), digests))
}

/// The length of the next extent, and the memory that it needs.
fn next_extent(
    store: &ObjectStore,
    to: &Destination,
    compresses: bool,
    length_max: u64,
    left: u64,
) -> Result<(u64, u64), ObjectError> {
    // Reserve for the extent and its parity; data chunks are only slices of the extent. Compression and encryption each need
    // another copy.
    let copies = u64::from(compresses) + u64::from(to.cipher.is_some());
    let memory = |length| store.stripes.memory_footprint(to.profile, length).map(|coded| coded + copies * length);
    let budget = &store.stream_budget;
    let fitting = (budget.share() / memory(EXTENT_BYTES_MIN)?).max(1) * EXTENT_BYTES_MIN;
    let preferred = budget.suggested_size(BUDGET_SHARES, EXTENT_BYTES_MIN, store.extent_bytes_max);
    let length = pace::extent_length(preferred.max(FULL_EXTENT_BYTES), length_max.min(fitting), left);
    Ok((length, memory(length)?))
}

/// Receives an extent. Also returns whether it was cut short, because its sender is slow and others wait for the memory.
async fn receive(
    upload: &mut UploadBody,
    length: u64,
    memory: &Reservation,
    grace: Duration,
    hasher: &mut StreamHasher,
) -> Result<(Bytes, bool), ObjectError> {
    let checked_from = Instant::now() + grace;
    let (mut check, mut is_cut) = (pin!(sleep_until(checked_from)), false);
    memory.set_evictable(false);
    let stop = |cx: &mut Context<'_>, taken: Option<u64>| loop {
        ready!(check.as_mut().poll(cx));
        // If the extent cannot be ended early (`taken` is `None`), its reservation can be evicted like any other.
        memory.set_evictable(taken.is_none());
        is_cut = taken.is_some_and(|taken| pace::is_too_slow(memory.contention(), taken, checked_from.elapsed()));
        if is_cut {
            return Poll::Ready(());
        }
        check.as_mut().reset(Instant::now() + PACE_INTERVAL);
    };
    let data = upload.take_observed(length, |piece| hasher.observe(piece), stop).await?;
    Ok((data, is_cut))
}

async fn join_task<T>(task: JoinHandle<Result<T, ObjectError>>) -> Result<T, ObjectError> {
    task.await.unwrap_or_else(|error| Err(ObjectError::Unavailable(format!("an extent write task failed: {error}"))))
}

struct DurableExtents<'a> {
    stripes: &'a StripePlacer,
    profile: ProfileId,
    pending: Vec<UncommittedStripe>,
    manifest: Option<PendingManifest>,
}

impl DurableExtents<'_> {
    async fn add(&mut self, placed: UncommittedStripe) -> Result<(), ObjectError> {
        // Commit a full page only when another extent follows. The last page is then always committed together with the object.
        if self.pending.len() == PAGE_EXTENTS {
            self.commit_page().await?;
        }
        self.pending.push(placed);
        Ok(())
    }

    async fn commit_page(&mut self) -> Result<(), ObjectError> {
        let manifest = self.manifest.get_or_insert_with(|| PendingManifest::begin(&self.stripes.client));
        let page = manifest.next_extents(extents(&self.pending), self.profile);
        let mut pending = std::mem::take(&mut self.pending);
        let outcomes = self.stripes.commit(&mut pending, vec![page]).await?;
        outcomes.into_iter().try_for_each(check_outcome)
    }

    fn finish(mut self, size: u64, hash_stream: Arc<ScheduledStream>) -> StreamedObject {
        if self.manifest.is_none() && self.pending.len() > VERSION_RANGES_MAX {
            self.manifest = Some(PendingManifest::begin(&self.stripes.client));
        }
        let session = self.pending.last().map_or(self.stripes.client.session(), |placed| placed.write().session);
        let last_page = self.manifest.as_mut().map(|pages| pages.next_extents(extents(&self.pending), self.profile));
        StreamedObject {
            stripes: self.pending,
            manifest: self.manifest,
            last_page,
            session,
            _hash_stream: hash_stream,
            size,
        }
    }
}

fn check_outcome(outcome: Outcome) -> Result<(), ObjectError> {
    match outcome {
        Outcome::Rejected(rejection) => Err(rejection.into()),
        _ => Ok(()),
    }
}

fn extents(placed: &[UncommittedStripe]) -> Vec<NewExtent> {
    placed.iter().flat_map(UncommittedStripe::extents).collect()
}

impl StreamedObject {
    /// Commits the object or part. If the destination's guard is rejected, nothing is committed and the call can be
    /// repeated.
    pub async fn commit(
        &mut self,
        stripes: &StripePlacer,
        to: Destination,
        entry: NewEntry,
    ) -> Result<Outcome, ObjectError> {
        let mut operations: Vec<_> = self.last_page.iter().cloned().collect();
        let content = match &self.manifest {
            Some(manifest) => manifest.content(),
            None => {
                assert!(self.stripes.len() <= VERSION_RANGES_MAX, "objects with more extents have a manifest");
                NewContent::Extents(extents(&self.stripes))
            }
        };
        let guard = to.guard.clone();
        operations.push(entry.operation(to, content, self.session));
        let outcomes = match stripes.commit_if(Some(&guard), &mut self.stripes, operations).await {
            Err(PlaceError::Rejected(rejection)) => return Ok(Outcome::Rejected(rejection)),
            outcomes => outcomes?,
        };
        let outcome = last_or_first_rejection(outcomes);
        if let Some(manifest) = self.manifest.take_if(|_| !matches!(outcome, Outcome::Rejected(_))) {
            manifest.keep();
        }
        Ok(outcome)
    }
}
