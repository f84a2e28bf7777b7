//! Objects and parts that do not share stripes: cut into extents, each a stripe of its own, streamed.
//!
//! ```text
//! reserve -> receive extent n+1 ------------------+
//!            hash n beside it, in order           |   at most two extents of a stream are in memory
//!            code and sync n on its drives  <-----+
//! ```
//! An extent's memory is reserved whole once its first 64 KiB have arrived, and goes back when every position is durable. Up
//! to eight extents are committed together with the object; more go into a manifest whose pages are committed while the
//! stream runs (invariant 13). Whatever ends the stream early ends the manifest.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_core::SessionId;
use cairn_core::units::{MIB, VERSION_RANGES_MAX};
use cairn_placement::{Packing, PendingExtent, PlaceError, Placed, Stripes};
use cairn_state_machine::Outcome;
use cairn_state_machine::operation::{NewContent, NewExtent, Operation};
use cairn_state_machine::rows::profile::ProfileId;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::checksum::Digests;
use crate::checksum::lane_scheduler::ScheduledStream;
use crate::checksum::stream_hasher::StreamHasher;
use crate::destination::{Destination, NewEntry};
use crate::error::ObjectError;
use crate::manifest::PendingManifest;
use crate::outcome::last_or_first_refusal;
use crate::store::ObjectStore;
use crate::upload::UploadBody;

/// The smallest extent that a full budget still gives.
pub const EXTENT_BYTES_MIN: u64 = MIB;

/// Into how many parts what is free is divided for the next extent, so that no stream takes all of it.
const BUDGET_SHARES: u64 = 8;

/// How many extents of one stream are in memory: one that arrives and one that is coded and written.
const EXTENTS_UNDER_WAY_MAX: usize = 2;

/// How many extents are committed as one page. Far below what a page may have: what a stream has written and not yet
/// committed is lost with it.
const PAGE_EXTENTS: usize = 32;

/// What an object is made of, once all of it is durable.
#[derive(Debug)]
pub struct StreamedObject {
    stripes: Vec<Placed>,
    manifest: Option<PendingManifest>,
    /// The manifest's last page, which is committed together with the object.
    last_page: Option<Operation>,
    session: SessionId,
    /// It counts among the streams under way until it is committed. On busy disks that is half of its time, and those who came meanwhile
    /// would think themselves alone, and be hashed one by one.
    _member: Arc<ScheduledStream>,
    /// How many bytes it has.
    pub size: u64,
}

/// Streams a body into stripes. What it returns is durable and not visible.
pub async fn stream(
    store: &ObjectStore,
    upload: &mut UploadBody,
    to: &Destination,
) -> Result<(StreamedObject, Digests), ObjectError> {
    let (stripes, budget) = (&store.stripes, &store.write_budget);
    let member = Arc::new(store.hashing.join());
    let mut hasher = StreamHasher::new(upload.expected_digests(), Arc::clone(&member));
    let mut flushes: VecDeque<JoinHandle<Result<Placed, ObjectError>>> = VecDeque::new();
    let mut done = Assembly { stripes, profile: to.profile, pending: Vec::new(), manifest: None };
    let mut offset = 0;
    while upload.left() > 0 {
        if flushes.len() == EXTENTS_UNDER_WAY_MAX
            && let Some(flush) = flushes.pop_front()
        {
            done.add(joined(flush).await?).await?;
        }
        upload.wait_for_data().await?;
        let length = budget.share(BUDGET_SHARES, EXTENT_BYTES_MIN, store.extent_bytes_max).min(upload.left());
        // The coded copy of an extent is slices of it, so its memory is its bytes and their parity. An encrypted one is there twice.
        let encrypted = if to.cipher.is_some() { length } else { 0 };
        let memory = Arc::new(budget.reserve(stripes.footprint(to.profile, length)? + encrypted).await?);
        let data = upload.take_observed(length, |piece| hasher.observe(piece)).await?;
        if data.is_empty() {
            // The body ended exactly here, and did not say so before.
            break;
        }
        let taken = data.len() as u64;
        // While it is being written nobody needs its digest.
        let written = CancellationToken::new();
        let writing = written.clone().drop_guard();
        hasher = hasher.add(data.clone(), Arc::clone(&memory), written).await;
        let (bucket, key, part, profile) = (to.bucket, to.key.clone(), to.part, to.profile);
        let pending = PendingExtent { id: None, bucket, key, part, offset, data, cipher: to.cipher.clone() };
        let stripes = Arc::clone(stripes);
        // A task of its own: should the client vanish, the memory is held for as long as drives still work with it.
        flushes.push_back(tokio::spawn(async move {
            let placed = stripes.place(profile, Packing::Large, &[pending]).await;
            drop((memory, writing));
            placed.map_err(ObjectError::from)
        }));
        offset += taken;
    }
    for flush in flushes {
        done.add(joined(flush).await?).await?;
    }
    let digests = hasher.finish().await;
    Ok((done.finish(offset, member), digests))
}

async fn joined<T>(task: JoinHandle<Result<T, ObjectError>>) -> Result<T, ObjectError> {
    task.await.unwrap_or_else(|error| Err(ObjectError::Unavailable(format!("a task broke off: {error}"))))
}

/// What is durable so far.
struct Assembly<'a> {
    stripes: &'a Stripes,
    profile: ProfileId,
    pending: Vec<Placed>,
    manifest: Option<PendingManifest>,
}

impl Assembly<'_> {
    async fn add(&mut self, placed: Placed) -> Result<(), ObjectError> {
        // A page goes when the next extent is there, so that the last one is committed together with the object.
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
        outcomes.into_iter().try_for_each(accepted)
    }

    fn finish(mut self, size: u64, member: Arc<ScheduledStream>) -> StreamedObject {
        if self.manifest.is_none() && self.pending.len() > VERSION_RANGES_MAX {
            self.manifest = Some(PendingManifest::begin(&self.stripes.client));
        }
        let session = self.pending.last().map_or(self.stripes.client.session(), |placed| placed.write().session);
        let last_page = self.manifest.as_mut().map(|pages| pages.next_extents(extents(&self.pending), self.profile));
        StreamedObject { stripes: self.pending, manifest: self.manifest, last_page, session, _member: member, size }
    }
}

fn accepted(outcome: Outcome) -> Result<(), ObjectError> {
    match outcome {
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => Ok(()),
    }
}

fn extents(placed: &[Placed]) -> Vec<NewExtent> {
    placed.iter().flat_map(Placed::extents).collect()
}

impl StreamedObject {
    /// Commits the object or part. If the destination's guard is refused, nothing is committed and the call can be repeated.
    pub async fn commit(
        &mut self,
        stripes: &Stripes,
        to: Destination,
        purpose: NewEntry,
    ) -> Result<Outcome, ObjectError> {
        let mut operations: Vec<_> = self.last_page.iter().cloned().collect();
        let content = match &self.manifest {
            Some(manifest) => manifest.content(),
            None => {
                assert!(self.stripes.len() <= VERSION_RANGES_MAX, "what is longer has a manifest");
                NewContent::Extents(extents(&self.stripes))
            }
        };
        let guard = to.guard.clone();
        operations.push(purpose.operation(to, content, self.session));
        let outcomes = match stripes.commit_if(Some(&guard), &mut self.stripes, operations).await {
            Err(PlaceError::Refused(refusal)) => return Ok(Outcome::Refused(refusal)),
            outcomes => outcomes?,
        };
        let outcome = last_or_first_refusal(outcomes);
        if let Some(manifest) = self.manifest.take_if(|_| !matches!(outcome, Outcome::Refused(_))) {
            manifest.keep();
        }
        Ok(outcome)
    }
}
