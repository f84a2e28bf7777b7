//! Rewrites a bucket's existing data and its history, extent by extent, after its profile has changed.
//!
//! ```text
//! the bucket's versions -> extents with another profile or geometry -> read, encode, write, verify -> MoveExtent
//! a full walk finds none, and no older write was in flight when it started -> Reencoded: the change is complete
//! ```
//!
//! An extent keeps its id, so nothing that references it changes, and concurrent readers find it in either location.
//! The move of an extent that was overwritten, deleted or moved in the meantime is rejected individually. No progress
//! is persisted: the next leader walks the bucket again and skips what is done.

mod in_flight;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_core::units::{MIB, STRIPE_EXTENTS_MAX};
use cairn_core::{BucketId, ExtentId, Geometry, ObjectKey, StripeId};
use cairn_erasure::Origin;
use cairn_metadata::query::{self, StoredVersion};
use cairn_placement::{Packing, PendingExtent, placement_of};
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::row::{Row, Table, prefix_end};
use cairn_state_machine::rows::bucket::BucketLedgerRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::history::bucket_prefix;
use cairn_state_machine::rows::inline::InlineExtentRow;
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Operation, Outcome, RowError, RowSource};

use crate::error::RepairError;
use crate::execute::compact::RewriteContext;
use crate::execute::failpoints::Failpoint;
use crate::execute::pack::{moved_inline, read_inline};
use crate::execute::reshape::read_back;
use crate::recovery::{RECOVERING, is_recovering};
use crate::status::jobs::{Amount, JobKind};
use in_flight::{InFlightWrites, PendingChange};

/// Maximum bytes per batch, unless a single extent is larger.
const BATCH_BYTES_MAX: u64 = 8 * MIB;

/// A larger extent gets its own stripe.
const PACKED_BYTES_MAX: u32 = MIB as u32;

/// Maximum lookups per batch, after which the task checks for more urgent work.
const LOOKUPS_MAX: usize = 4096;

/// Number of extents of a large object located at a time.
const LOCATE_BATCH_MAX: usize = 64;

/// The pause after a batch, as a multiple of its duration, to give clients priority.
const BACKOFF_FACTOR: u32 = 1;

/// The wait reason when all existing objects are rewritten but older uploads remain.
const WAITING_FOR_UPLOADS: &str =
    "multipart uploads that began before the profile change are still open; complete or abort them";

/// The wait reason while more urgent work is pending.
const WAITING_FOR_REPAIR: &str = "waiting for degraded data to be repaired first";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Target {
    bucket: BucketId,
    profile: ProfileId,
    geometry: Geometry,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct OutdatedExtent {
    extent: ExtentId,
    length: u32,
    /// Its stripe and offset, or `None` if it is inline.
    place: Option<(StripeId, u64)>,
    key: ObjectKey,
    /// Its offset within the object.
    offset: u64,
    /// Present if the extent is the whole object. Otherwise only its stripe's table of contents has it.
    origin: Option<Origin>,
}

/// A position in a bucket: the next row, and the offset within its object.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Cursor {
    next: Vec<u8>,
    at: u64,
}

impl Cursor {
    fn beginning(bucket: BucketId) -> Self {
        Self { next: bucket_prefix(Table::Object, bucket), at: 0 }
    }
}

#[derive(Debug, Default)]
struct Batch {
    due: Vec<OutdatedExtent>,
    seen: BTreeSet<ExtentId>,
    bytes: u64,
    lookups: usize,
    examined: Amount,
}

impl Batch {
    fn accepts(&self, length: u32) -> bool {
        let small = length <= PACKED_BYTES_MAX && self.bytes + u64::from(length) <= BATCH_BYTES_MAX;
        self.due.is_empty() || small && self.due.len() < STRIPE_EXTENTS_MAX && self.due[0].length <= PACKED_BYTES_MAX
    }

    /// Adds a version's outdated extents, starting at byte `at`. Returns the offset at which the batch became full, or
    /// `None` if the version is finished.
    fn add_version(
        &mut self,
        rows: &impl RowSource,
        target: Target,
        key: &ObjectKey,
        version: &ObjectRow,
        mut at: u64,
    ) -> Result<Option<u64>, RowError> {
        let Some((attributes, content)) = version.object() else { return Ok(None) };
        while at < attributes.size {
            if self.lookups >= LOOKUPS_MAX {
                return Ok(Some(at));
            }
            let places = query::locate(rows, content, at..attributes.size, LOCATE_BATCH_MAX)?;
            self.lookups += places.len().max(1);
            for place in places {
                let row = ExtentRow::get(rows, &place.extent)?;
                let row = row.ok_or_else(|| RowError::missing::<ExtentRow>(&ExtentRow::key(&place.extent)))?;
                if !self.seen.contains(&place.extent) && is_outdated(rows, target, &row)? {
                    if !self.accepts(row.length) {
                        return Ok(Some(at));
                    }
                    let place_now = match row.place {
                        ExtentPlace::Inline { .. } => None,
                        ExtentPlace::Stripe { stripe, offset } => Some((stripe, offset)),
                    };
                    let (extent, length, offset) = (place.extent, row.length, place.object_offset);
                    let is_whole = place.length == length && u64::from(length) == attributes.size;
                    let (key, origin) = (key.clone(), is_whole.then(|| Origin::whole(attributes.encryption.is_some())));
                    self.due.push(OutdatedExtent { extent, length, place: place_now, key, offset, origin });
                    self.seen.insert(extent);
                    self.bytes += u64::from(length);
                }
                at = place.object_offset + u64::from(place.length);
                self.examined.bytes += u64::from(place.length);
            }
        }
        Ok(None)
    }
}

/// Whether an extent must be rewritten. A shared extent never loses redundancy, because another object may require it.
fn is_outdated(rows: &impl RowSource, target: Target, row: &ExtentRow) -> Result<bool, RowError> {
    let now = match row.place {
        ExtentPlace::Inline { .. } => return Ok(row.profile != target.profile),
        ExtentPlace::Stripe { stripe, .. } => {
            let found = StripeRow::get(rows, &stripe)?;
            found.ok_or_else(|| RowError::missing::<StripeRow>(&StripeRow::key(&stripe)))?.shape.geometry
        }
    };
    let would_lose_redundancy = row.references > 1 && target.geometry.tolerance() < now.tolerance();
    Ok(!would_lose_redundancy && (row.profile != target.profile || now != target.geometry))
}

/// Collects the next batch, and returns the cursor after it or `None` at the end.
fn next_batch(rows: &impl RowSource, target: Target, mut cursor: Cursor) -> Result<(Batch, Option<Cursor>), RowError> {
    let mut batch = Batch::default();
    loop {
        let (table, next_table) = query::version_table_of(&cursor.next);
        let end = prefix_end(&bucket_prefix(table, target.bucket));
        let (mut stopped, mut failure) = (None, None);
        rows.scan(&cursor.next, end.as_deref(), &mut |name, value| {
            let at = if name == &cursor.next[..] { cursor.at } else { 0 };
            let stored = StoredVersion::decode(table, name, value);
            batch.lookups += 1;
            match stored.and_then(|stored| batch.add_version(rows, target, &stored.key, &stored.row, at)) {
                Ok(None) => {
                    batch.examined.chunks += 1;
                    ControlFlow::Continue(())
                }
                Ok(Some(at)) => {
                    stopped = Some(Cursor { next: name.to_vec(), at });
                    ControlFlow::Break(())
                }
                Err(error) => {
                    failure = Some(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        match (failure, stopped, next_table) {
            (Some(error), ..) => return Err(error),
            (None, None, Some(table)) => cursor = Cursor { next: bucket_prefix(table, target.bucket), at: 0 },
            (None, stopped, _) => return Ok((batch, stopped)),
        }
    }
}

/// The buckets whose profile change is not yet recorded as complete.
pub fn unfinished(rows: &impl RowSource) -> Result<Vec<(BucketId, ProfileId)>, RowError> {
    let mut found = Vec::new();
    BucketConfigRow::scan(rows, &[Table::BucketConfig as u8], |(bucket, _), row| {
        if let BucketConfig::Profile(chosen) = row.config
            && !chosen.reencoded
        {
            found.push((bucket, chosen.profile));
        }
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WalkResult {
    /// It reached the end and rewrote something.
    Found,
    /// It reached the end and everything already had the profile.
    FoundNothing,
    /// It stopped early: other work is more urgent, there are too few drives, or the profile changed again.
    Interrupted,
}

pub(crate) struct ProfileChangeWorker(pub(crate) RewriteContext);

impl ProfileChangeWorker {
    pub(crate) async fn run(self) {
        let mut known = BTreeMap::new();
        while self.0.sleep(self.0.config.recode_interval).await {
            if let Err(error) = self.pass(&mut known).await {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "cannot re-encode a bucket for its new profile; retrying"
                );
                self.0.status.record_failure(&error);
            }
        }
    }

    /// Walks each bucket that may have outdated extents.
    async fn pass(&self, known: &mut BTreeMap<(BucketId, ProfileId), PendingChange>) -> Result<(), RepairError> {
        let (jobs, clock) = (self.0.status.jobs(), &self.0.clock);
        if !self.0.is_idle_leader()? {
            let reason = if is_recovering(&self.0.stripes.client)? { RECOVERING } else { WAITING_FOR_REPAIR };
            jobs.set_wait_reason(JobKind::Profile, reason.to_owned());
            return Ok(());
        }
        let unfinished = unfinished(&self.0.stripes.client.read_stale())?;
        known.retain(|key, _| unfinished.contains(key));
        let (mut due, mut left) = (Vec::new(), Amount::default());
        if !unfinished.is_empty() {
            let view = self.0.stripes.client.read().await?;
            for key in unfinished {
                let seen = known.entry(key).or_insert_with(|| PendingChange::new(view.index(), clock.elapsed()));
                let in_flight = seen.in_flight(&view, key, clock.elapsed(), self.0.config.write_duration_max)?;
                // After a clean walk, new outdated data can come only from the writes then in flight. Skip the bucket
                // until one of them ends.
                if seen.at_last_clean_walk.as_ref() != Some(&in_flight) {
                    let held = BucketLedgerRow::get(&view, &key.0)?.unwrap_or_default();
                    left.add(Amount { chunks: held.versions, bytes: held.bytes });
                    due.push((key, in_flight));
                }
            }
        }
        if !due.is_empty() {
            jobs.set_remaining(JobKind::Profile, left, clock.elapsed());
        }
        let mut completed = true;
        for ((bucket, profile), in_flight) in due {
            match self.bucket(bucket, profile).await? {
                WalkResult::Interrupted => completed = false,
                WalkResult::Found => {}
                WalkResult::FoundNothing if in_flight.is_empty() => {
                    let change = ProfileChange::Reencoded { bucket, profile };
                    // Rejected if the bucket was deleted or its profile changed again; the next pass handles that.
                    self.0.stripes.client.propose(vec![Operation::Profile(change)]).await?;
                }
                WalkResult::FoundNothing => {
                    if let Some(seen) = known.get_mut(&(bucket, profile)) {
                        seen.at_last_clean_walk = Some(in_flight);
                    }
                }
            }
        }
        if !completed {
            return Ok(());
        }
        let uploads: u64 =
            known.values().filter_map(|seen| seen.at_last_clean_walk.as_ref()).map(InFlightWrites::uploads).sum();
        jobs.set_remaining(JobKind::Profile, Amount { chunks: uploads, bytes: 0 }, clock.elapsed());
        if uploads > 0 {
            jobs.set_wait_reason(JobKind::Profile, WAITING_FOR_UPLOADS.to_owned());
        }
        Ok(())
    }

    /// The bucket's target, or `None` if its profile has changed again or there are too few drives.
    fn target(
        &self,
        rows: &impl RowSource,
        bucket: BucketId,
        profile: ProfileId,
    ) -> Result<Option<Target>, RepairError> {
        let config = BucketConfigRow::get(rows, &(bucket, ConfigKind::Profile))?.map(|row| row.config);
        let unchanged = matches!(config, Some(BucketConfig::Profile(chosen)) if chosen.profile == profile);
        let layout = self.0.stripes.topology.layout()?;
        let usable = self.0.stripes.topology.usable(&layout).count();
        let geometry = layout.geometry(profile).fit(usable).filter(|_| unchanged);
        Ok(geometry.map(|geometry| Target { bucket, profile, geometry }))
    }

    async fn bucket(&self, bucket: BucketId, profile: ProfileId) -> Result<WalkResult, RepairError> {
        let (mut cursor, mut found) = (Some(Cursor::beginning(bucket)), false);
        while let Some(from) = cursor {
            if self.0.stop.is_cancelled() || !self.0.is_idle_leader()? {
                return Ok(WalkResult::Interrupted);
            }
            let started = self.0.clock.elapsed();
            // Wait for the rate limiter first, so that the view is not open meanwhile.
            if found && !self.0.admit(0).await {
                return Ok(WalkResult::Interrupted);
            }
            // Hold the view until the data is read, so that it is not garbage-collected.
            let view = self.0.stripes.client.read().await?;
            let Some(target) = self.target(&view, bucket, profile)? else { return Ok(WalkResult::Interrupted) };
            let (batch, next) = next_batch(&view, target, from)?;
            let mut moved = Amount::default();
            if !batch.due.is_empty() {
                found = true;
                let (k, positions) = (target.geometry.k() as u64, target.geometry.positions() as u64);
                if !self.0.admit(batch.bytes.div_ceil(k) * positions).await {
                    return Ok(WalkResult::Interrupted);
                }
                let pending = self.read(&view, bucket, &batch.due).await?;
                drop(view);
                Failpoint::ExtentsRead.hit();
                moved = self.write(profile, &batch.due, &pending).await?;
            }
            self.0.status.jobs().record_examined(JobKind::Profile, batch.examined, moved, self.0.clock.elapsed());
            cursor = next;
            if !self.0.sleep(self.0.clock.elapsed().since(started) * BACKOFF_FACTOR).await {
                return Ok(WalkResult::Interrupted);
            }
        }
        Ok(if found { WalkResult::Found } else { WalkResult::FoundNothing })
    }

    async fn read(
        &self,
        rows: &(impl RowSource + Sync),
        bucket: BucketId,
        due: &[OutdatedExtent],
    ) -> Result<Vec<PendingExtent>, RepairError> {
        let mut pending = Vec::with_capacity(due.len());
        for OutdatedExtent { extent, length, place, key, offset, origin } in due {
            let Some((stripe, at)) = *place else {
                let row = InlineExtentRow::get(rows, extent)?;
                let row = row.ok_or_else(|| RowError::missing::<InlineExtentRow>(&InlineExtentRow::key(extent)))?;
                pending.push(moved_inline(*extent, row, read_inline(rows, *extent)?.0));
                continue;
            };
            let row = StripeRow::get(rows, &stripe)?;
            let row = row.ok_or_else(|| RowError::missing::<StripeRow>(&StripeRow::key(&stripe)))?;
            let (reader, places) = (&self.0.stripes.reader, placement_of(stripe, &row));
            let undecodable = |reason: String| RepairError::Undecodable { stripe, reason };
            let read = reader.read(&places, at..at + u64::from(*length)).await;
            let data = Bytes::from(read.map_err(|error| undecodable(error.to_string()))?.concat());
            if origin.is_some() {
                let (id, key, offset, origin) = (Some(*extent), key.clone(), *offset, *origin);
                pending.push(PendingExtent { id, bucket, key, part: None, offset, data, cipher: None, origin });
                continue;
            }
            let toc = reader.read_toc(&places).await.map_err(|error| undecodable(error.to_string()))?;
            let entry = toc.into_iter().find(|entry| entry.extent == *extent);
            let entry = entry.ok_or_else(|| undecodable(format!("its table of contents lacks extent {extent}")))?;
            pending.push(PendingExtent::moved(entry, data));
        }
        Ok(pending)
    }

    /// Writes extents as one stripe and returns the amount moved.
    async fn write(
        &self,
        profile: ProfileId,
        due: &[OutdatedExtent],
        pending: &[PendingExtent],
    ) -> Result<Amount, RepairError> {
        let packing = match due {
            [only] if only.length > PACKED_BYTES_MAX => Packing::Large,
            _ => Packing::Packed,
        };
        let placed = self.0.stripes.place(profile, packing, pending).await?;
        read_back(&self.0.stripes, &placed).await?;
        let stripe = placed.stripe();
        let moves = due.iter().zip(placed.offsets()).flat_map(|(due, (extent, offset))| {
            let from = due.place.map(|(stripe, _)| stripe);
            let change = ProfileChange::SetForExtent { extent, stripe, profile };
            [Operation::MoveExtent { extent, from, stripe, offset }, Operation::Profile(change)]
        });
        let moves = moves.collect();
        let outcomes = self.0.stripes.commit(&mut [placed], moves).await?;
        Failpoint::ExtentsMoved.hit();
        let moved = due.iter().zip(outcomes.chunks(2)).filter(|(_, outcomes)| outcomes[0] == Outcome::Done);
        let (extents, bytes) = moved.fold((0, 0), |(n, bytes), (due, _)| (n + 1, bytes + u64::from(due.length)));
        self.0.status.update(|progress| {
            progress.extents_recoded += extents;
            progress.bytes_recoded += bytes;
        });
        Ok(Amount { chunks: extents, bytes })
    }
}

#[cfg(test)]
mod tests;
