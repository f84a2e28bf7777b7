//! Rewrites a bucket's existing data and its history, extent by extent, after its profile has changed.
//!
//! ```text
//! the bucket's versions -> extents with another profile or geometry -> read, encode, write, verify -> MoveExtent
//! a full walk finds none, and no older write was in flight when it started -> Reencoded: the change is complete
//! ```
//!
//! Data stays in a storage class that is the target of one of the bucket's lifecycle transitions. No progress is persisted: the
//! next leader walks the bucket again and skips what is done.

mod in_flight;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_core::BucketId;
use cairn_metadata::query::{self, StoredVersion};
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::row::{Row, Table, prefix_end};
use cairn_state_machine::rows::bucket::BucketLedgerRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::history::bucket_prefix;
use cairn_state_machine::rows::lifecycle::LifecycleRule;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Operation, RowError, RowSource};

use crate::error::RepairError;
use crate::execute::compact::RewriteContext;
use crate::execute::move_extents::{Batch, Target};
use crate::status::jobs::{Amount, JobKind};
use in_flight::{InFlightWrites, PendingChange};

/// The wait reason when all existing objects are rewritten but older uploads remain.
const WAITING_FOR_UPLOADS: &str =
    "multipart uploads that began before the profile change are still open; complete or abort them";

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

/// The other profiles to which the bucket's lifecycle rules move data.
fn transition_targets(rows: &impl RowSource, target: Target) -> Result<BTreeSet<ProfileId>, RowError> {
    let config = BucketConfigRow::get(rows, &(target.bucket, ConfigKind::Lifecycle))?.map(|row| row.config);
    let Some(BucketConfig::Lifecycle(rules)) = config else { return Ok(BTreeSet::new()) };
    let is_named = |class: &str| rules.iter().flat_map(LifecycleRule::transitions).any(|it| it.class == class);
    let named = query::profiles(rows)?.into_iter().filter(|(id, row)| *id != target.profile && is_named(&row.class));
    Ok(named.map(|(id, _)| id).collect())
}

/// Collects the next batch, and returns the cursor after it or `None` at the end.
fn next_batch(rows: &impl RowSource, target: Target, mut cursor: Cursor) -> Result<(Batch, Option<Cursor>), RowError> {
    let mut batch = Batch::sparing(transition_targets(rows, target)?);
    loop {
        let (table, next_table) = query::version_table_of(&cursor.next);
        let end = prefix_end(&bucket_prefix(table, target.bucket));
        let (mut stopped, mut failure) = (None, None);
        rows.scan(&cursor.next, end.as_deref(), &mut |name, value| {
            let at = if name == &cursor.next[..] { cursor.at } else { 0 };
            let stored = StoredVersion::decode(table, name, value);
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
        if let Some(reason) = self.0.wait_reason()? {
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
        Ok(self.0.target(bucket, profile)?.filter(|_| unchanged))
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
            found |= !batch.due.is_empty();
            let Some(moved) = self.0.move_extents(view, target, &batch).await? else {
                return Ok(WalkResult::Interrupted);
            };
            self.0.status.jobs().record_examined(JobKind::Profile, batch.examined, moved, self.0.clock.elapsed());
            cursor = next;
            if !self.0.yield_to_clients(started).await {
                return Ok(WalkResult::Interrupted);
            }
        }
        Ok(if found { WalkResult::Found } else { WalkResult::FoundNothing })
    }
}

#[cfg(test)]
mod tests;
