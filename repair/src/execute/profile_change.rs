//! Rewrites a bucket's existing data and its history, extent by extent, after its profile has changed.
//!
//! ```text
//! the bucket's versions -> extents with another profile or geometry -> read, encode, write, verify -> MoveExtent
//! a full walk finds none, and no older write was in flight when it started -> Reencoded: the change is complete
//! ```
//!
//! Data stays in a storage class that is the target of one of the bucket's lifecycle transitions. An interrupted walk
//! continues at its cursor, but does not count as a full walk: outdated data may have appeared behind the cursor meanwhile.

#[doc(hidden)]
pub mod in_flight;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_core::BucketId;
use cairn_jobs::{Context, JobError};
use cairn_metadata::query::{self, StoredVersion, VERSION_TABLES};
use cairn_metadata_jobs::{BucketVisitor, BucketWalk, Due, Visited};
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::lifecycle::LifecycleRule;
use cairn_state_machine::rows::migration::Volume;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Operation, RowError, RowSource};
use minicbor::{Decode, Encode};
use tokio::time::Instant;

use crate::error::RepairError;
use crate::execute::move_extents::{Batch, NO_TARGET, SkippedExtents, Target};
use crate::execute::pipeline::{Pipeline, next_step_size};
use crate::execute::rewrite::RewriteContext;
use crate::status::jobs::{Amount, RepairJobKind};
use in_flight::{InFlightWrites, PendingChange};

/// The wait reason when all existing objects are rewritten but older uploads remain.
const WAITING_FOR_UPLOADS: &str =
    "multipart uploads that began before the profile change are still open; complete or abort them";

/// The maximum number of batches in a step, as a multiple of the number of concurrent rewrites.
const STEP_WINDOWS_MAX: usize = 16;

/// A position in a bucket: the next row, and the offset within its object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Cursor {
    #[cbor(n(0), with = "minicbor::bytes")]
    next: Vec<u8>,
    #[n(1)]
    at: u64,
}

/// The other profiles to which the bucket's lifecycle rules move data.
fn transition_targets(rows: &impl RowSource, target: Target) -> Result<BTreeSet<ProfileId>, RowError> {
    let config = BucketConfigRow::get(rows, &(target.bucket, ConfigKind::Lifecycle))?.map(|row| row.config);
    let Some(BucketConfig::Lifecycle(rules)) = config else { return Ok(BTreeSet::new()) };
    let is_named = |class: &str| rules.iter().flat_map(LifecycleRule::transitions).any(|it| it.class == class);
    let named = query::profiles(rows)?.into_iter().filter(|(id, row)| *id != target.profile && is_named(&row.class));
    Ok(named.map(|(id, _)| id).collect())
}

/// Fills an empty batch, and returns the cursor after it or `None` at the end.
pub fn next_batch(
    rows: &impl RowSource,
    target: Target,
    from: &Cursor,
    mut batch: Batch,
) -> Result<(Batch, Option<Cursor>), RowError> {
    batch.spared = transition_targets(rows, target)?;
    let mut stopped_at = None;
    let next = query::walk_tables(rows, &VERSION_TABLES, Some(target.bucket), &from.next, |table, name, value| {
        let at = if name == &from.next[..] { from.at } else { 0 };
        let stored = StoredVersion::decode(table, name, value)?;
        stopped_at = batch.add_version(rows, target, &stored.key, &stored.row, at)?;
        if stopped_at.is_some() {
            return Ok(ControlFlow::Break(()));
        }
        batch.examined.chunks += 1;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((batch, next.zip(stopped_at).map(|(next, at)| Cursor { next, at })))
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

pub(crate) struct ProfileChanges {
    context: RewriteContext,
    changes: BTreeMap<BucketId, Change>,
    skipped: SkippedExtents,
    batches_per_step: usize,
}

struct Change {
    profile: ProfileId,
    pending: PendingChange,
    /// The writes that began before the profile change and were still in flight at the last check.
    in_flight: InFlightWrites,
    /// `in_flight` at the start of the current walk. `None` once the walk has found outdated data or was interrupted.
    at_clean_start: Option<InFlightWrites>,
    /// `in_flight` at the start of the last clean walk: a full walk that found no outdated data.
    at_last_clean_walk: Option<InFlightWrites>,
}

impl BucketVisitor for ProfileChanges {
    type Position = Cursor;

    async fn due(&mut self) -> Result<BTreeMap<BucketId, Due>, JobError> {
        let RewriteContext { stripes, clock, config, status, .. } = &self.context;
        let unfinished = unfinished(&stripes.client.read_stale())?;
        self.changes.retain(|bucket, change| unfinished.contains(&(*bucket, change.profile)));
        self.skipped.refresh(|bucket| self.changes.contains_key(bucket), &status.unavailable());
        let mut due = BTreeMap::new();
        if unfinished.is_empty() {
            return Ok(due);
        }
        let view = stripes.client.read().await?;
        for (bucket, profile) in unfinished {
            let known = self.changes.remove(&bucket);
            let pending =
                known.as_ref().map_or(PendingChange::new(view.index(), clock.elapsed()), |known| known.pending);
            let in_flight = pending.in_flight(&view, bucket, profile, clock.elapsed(), config.write_duration_max)?;
            let change = match known {
                Some(known) => Change { in_flight, ..known },
                None => Change { profile, pending, in_flight, at_clean_start: None, at_last_clean_walk: None },
            };
            // After a walk that found no outdated data, more can come only from the writes that were in flight at its start. Skip
            // the bucket until one of those writes ends.
            if change.at_last_clean_walk.as_ref() != Some(&change.in_flight) && !self.skipped.is_waiting(bucket) {
                due.insert(bucket, Due { settings: u64::from(profile.0), period: None });
            }
            self.changes.insert(bucket, change);
        }
        Ok(due)
    }

    async fn visit_page(&mut self, cx: &Context, bucket: BucketId, from: Cursor) -> Result<Visited<Cursor>, JobError> {
        let visited = self.move_batches(cx, bucket, from).await;
        Ok(visited.inspect_err(|error| self.context.status.record_failure(error))?)
    }

    fn publish(&self, left: Volume, blocked: Option<&str>) {
        if left.versions > 0 {
            self.context.publish(RepairJobKind::Profile, left.into(), blocked);
        } else {
            self.context.publish(
                RepairJobKind::Profile,
                Amount { chunks: self.older_uploads() + self.skipped.count(), bytes: 0 },
                self.wait_reason(),
            );
        }
    }

    fn wait_reason(&self) -> Option<&'static str> {
        (self.older_uploads() > 0).then_some(WAITING_FOR_UPLOADS).or(self.skipped.wait_reason())
    }
}

impl ProfileChanges {
    pub(crate) fn job(context: RewriteContext) -> BucketWalk<Self> {
        let client = context.stripes.client.clone();
        BucketWalk::new(
            client,
            context.config.recode_interval,
            Self { context, changes: BTreeMap::new(), skipped: SkippedExtents::default(), batches_per_step: 1 },
        )
    }

    fn older_uploads(&self) -> u64 {
        self.changes.values().filter_map(|change| change.at_last_clean_walk.as_ref()).map(InFlightWrites::uploads).sum()
    }

    async fn move_batches(
        &mut self,
        cx: &Context,
        bucket: BucketId,
        from: Cursor,
    ) -> Result<Visited<Cursor>, RepairError> {
        let context = &self.context;
        let change = self.changes.get_mut(&bucket).expect("each due bucket has a change");
        let profile = change.profile;
        // `at_clean_start` is restored only if this step finds nothing to move.
        let mut at_clean_start = change.at_clean_start.take();
        if from == Cursor::default() {
            at_clean_start = Some(change.in_flight.clone());
        }
        let started = Instant::now();
        let unavailable = context.status.unavailable();
        // A read barrier, so that the stale reads below see everything that was committed before this step.
        context.stripes.client.read().await?;
        let mut pipeline = Pipeline::new(context, RepairJobKind::Profile);
        let mut next = Some(from);
        let mut examined = Amount::default();
        let mut skipped = 0;
        let mut batches = 0;
        let blocked = loop {
            let Some(from) = next.as_ref().filter(|_| batches < self.batches_per_step) else { break None };
            if let Some(reason) = context.wait_reason(cx)? {
                break Some(reason);
            }
            let view = context.stripes.client.read_stale();
            let config = BucketConfigRow::get(&view, &(bucket, ConfigKind::Profile))?.map(|row| row.config);
            if !matches!(config, Some(BucketConfig::Profile(chosen)) if chosen.profile == profile) {
                return Ok(Visited::Page { examined: Volume::default(), next: None, first_due: 0 });
            }
            let Some(target) = context.target(bucket, profile)? else { break Some(NO_TARGET) };
            let reading = Instant::now();
            let (batch, after) = next_batch(&view, target, from, context.new_batch(target)?)?;
            drop(view);
            next = after;
            examined.add(batch.examined);
            skipped += batch.skipped;
            if batch.due.is_empty() {
                cx.yield_to_clients(reading).await;
                break None;
            }
            batches += 1;
            if let Some(reason) = pipeline.start_batch(target, batch).await? {
                break Some(reason);
            }
        };
        let moved = pipeline.finish().await?;
        context.status.jobs().record_examined(RepairJobKind::Profile, examined, moved, context.clock.elapsed());
        if let Some(reason) = blocked {
            return Ok(Visited::Blocked(reason));
        }
        if batches == self.batches_per_step {
            let batches_max = STEP_WINDOWS_MAX * context.rewriter.window()?;
            self.batches_per_step = next_step_size(batches, started.elapsed()).min(batches_max);
        }
        self.skipped.record(bucket, unavailable, skipped, next.is_none());
        match at_clean_start.filter(|_| batches == 0 && skipped == 0) {
            None => {}
            Some(in_flight) if next.is_some() => change.at_clean_start = Some(in_flight),
            Some(in_flight) if in_flight.is_empty() => {
                // Rejected if the bucket was deleted or its profile changed again; the next check handles that.
                let complete = Operation::Profile(ProfileChange::Reencoded { bucket, profile });
                context.stripes.client.propose(vec![complete]).await?;
                change.at_last_clean_walk = None;
            }
            Some(in_flight) => change.at_last_clean_walk = Some(in_flight),
        }
        Ok(Visited::Page { examined: Volume { versions: examined.chunks, bytes: examined.bytes }, next, first_due: 0 })
    }
}
