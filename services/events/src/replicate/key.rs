//! Brings the replica of one key up to date, with retries.
//!
//! An attempt reads the replica first and the key second, and makes its write conditional on what it saw of the replica. A
//! deposed worker therefore cannot replace a newer replica with an older state. Cairn also compares the stamps.

use cairn_core::ObjectKey;
use cairn_metadata::query::{self, Pending, Rollback};
use cairn_s3_client::{ErrorKind, ObjectHead, ObjectRef, is_ambiguous};
use cairn_state_machine::Row;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::change::end_of;
use cairn_state_machine::rows::clock::{ClockRow, STAMP_AHEAD_MS_MAX};
use cairn_state_machine::rows::consumer::{DifferenceKind, FailureRow, Rules};
use cairn_state_machine::rows::lock::Retention;
use cairn_state_machine::rows::migration::MigrationKeyRow;
use cairn_state_machine::rows::object::{Attributes, ObjectRow};
use cairn_state_machine::rows::replication::{ReplicationRule, Stamp};

use super::crossing::CROSSED;
use super::error::AttemptError;
use super::state::{self, Source};
use super::upload::{Commit, PART_BYTES, is_lock_missing};
use super::{AHEAD_KEYS_MAX, Worker};
use crate::backoff::{Attempt, Backoff};
use crate::error::WorkerError;
use crate::properties::{Properties, to_remote};

/// A suspect key is listed as failed after this many attempts, if other keys were delivered meanwhile or it is listed already.
const SUSPECT_ATTEMPTS_MIN: u32 = 4;

/// The bound otherwise. It takes about ten minutes.
const SUSPECT_ATTEMPTS_MAX: u32 = 32;

/// How often a delete waits for an object in transit. It takes a few minutes, which covers the other site's backoff.
const IN_TRANSIT_ATTEMPTS_MAX: u32 = 14;

const STILL_IN_TRANSIT: &str = "the target has yet to replicate its own change of this key; retry when it has";

const NEWER_THAN_ROLLBACK: &str = "the replica has a later change, which this cluster may have lost in a rollback. Copy it \
                                   back, or discard it with";

const LOST_OVERWRITE: &str = "the other site has a later change, which this cluster has lost in a recovery. Write the content that you \
                              want to this key here";

const CHANGED_BY_COPY: &str = "a clone or a lost history of this cluster has changed the replica. Stop the clone, copy back what \
                               you need, and run";

const REPLICA_IS_AHEAD: &str = "its replica is dated ahead of this cluster's time, and is replaced once that date has passed; \
                                check the clocks of both sites";

const DATE_IS_AHEAD: &str = "its retention was extended while the clocks were ahead; run `cairn raft confirm-clock`";

#[derive(Debug, Clone, Copy)]
pub(super) enum Cause {
    /// The key has changed, or a change is retried. The stamp is that of a delete which left no marker.
    Change(Stamp),
    /// A comparison has reached the key, or a migration has imported it. The stamp is that of its start.
    Comparison(Stamp, Repair),
}

/// What a comparison does about a difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repair {
    Nothing,
    /// Sends objects, and deletes nothing: the rules are new, and the target may have the only copy of the other keys.
    Objects,
    /// Also deletes replicas that this cluster has sent, whose deletion it may have missed, unless a rollback explains them.
    Gap,
    /// Also deletes or overwrites what others wrote, as an administrator has asked.
    All,
}

/// A difference that was found, and whether it was repaired.
pub(super) type Finding = Option<(DifferenceKind, bool)>;

/// The state of a key that the rules select.
struct Local {
    newest: Option<ObjectRow>,
    rule: ReplicationRule,
    /// A migration runs and no client has changed the key, so its absence does not mean that it was deleted.
    may_await_import: bool,
    rollback: Option<Rollback>,
    /// Another copy of this cluster has written to the replica. This one may be the clone, so it repairs nothing unasked.
    has_rival: bool,
    clock: ClockRow,
    stamp_floor: Option<Stamp>,
}

/// What the attempts for one key share.
struct Task<'k> {
    key: &'k ObjectKey,
    cause: Cause,
    difference: Option<DifferenceKind>,
    /// Whether the target's state, although its stamp is greater, is to be overwritten.
    overrides: bool,
    /// Whether the result may be reported only after the replica marker has been renewed.
    needs_renewal: bool,
    /// Whether a write or delete may have reached the target.
    was_sent: bool,
    permit: Option<Attempt<'k>>,
}

impl Task<'_> {
    fn crossed(&mut self) -> AttemptError {
        self.difference.get_or_insert(DifferenceKind::Different);
        AttemptError::Permanent(CROSSED.to_owned())
    }
}

impl Worker<'_> {
    /// Returns when the key needs nothing more or is listed as failed. It waits for a target that is down.
    pub(super) async fn replicate(&self, key: &ObjectKey, cause: Cause) -> Result<Finding, WorkerError> {
        let _lock = self.lock_key(key).await;
        let (Cause::Change(stamp) | Cause::Comparison(stamp, _)) = cause;
        let mut task = Task {
            key,
            cause,
            difference: None,
            overrides: false,
            needs_renewal: false,
            was_sent: false,
            permit: None,
        };
        let mut backoff = Backoff::new(self.deps.entropy.clone());
        let (mut suspicions, mut delivered_before, mut has_object) = (0, None, false);
        let mut waits = 0;
        let is_read_only = matches!(cause, Cause::Comparison(_, Repair::Nothing));
        let (failure, is_repaired) = loop {
            let size_of = |local: Local| Some(local.newest?.object()?.0.size);
            let selected = self.local(&self.deps.client.read_stale(), key)?.map(size_of);
            if selected.is_none() && !task.was_sent && !self.must_check_received(key, cause)? {
                break (None, true);
            }
            let size = selected.flatten();
            has_object = size.is_some();
            let place = self.window.enter(size.filter(|_| !is_read_only).unwrap_or(0)).await;
            task.permit = Some(self.target.breaker.admit().await);
            let is_override = task.overrides;
            let mut result = Box::pin(self.attempt(&mut task)).await;
            if let Err(AttemptError::Suspect(reason)) = &result {
                suspicions += 1;
                let delivered = self.reporter.delivered_total();
                let others_succeed = delivered > *delivered_before.get_or_insert(delivered);
                let failure_id = FailureRow::id(self.id.0, &self.id.1, key);
                let is_listed = FailureRow::get(&self.deps.client.read_stale(), &failure_id)?.is_some();
                if suspicions >= if others_succeed || is_listed { SUSPECT_ATTEMPTS_MIN } else { SUSPECT_ATTEMPTS_MAX } {
                    result = Err(AttemptError::Permanent(reason.clone()));
                }
            }
            // A response to HEAD does not say whether the credentials or the bucket are at fault.
            if matches!(result, Err(AttemptError::Permanent(_) | AttemptError::Suspect(_)))
                && let Err(error) = Box::pin(self.remote.check()).await
            {
                (result, suspicions) = (Err(AttemptError::Unavailable(error.to_string())), 0);
            }
            match (task.permit.take(), &result) {
                (Some(permit), Err(AttemptError::Unavailable(_))) => permit.failed(),
                (Some(permit), _) => permit.succeeded(),
                (None, _) => {}
            }
            place.leave(matches!(result, Err(AttemptError::Unavailable(_))));
            match result {
                Ok(is_repaired) => {
                    self.reporter.clear_error();
                    break (None, is_repaired);
                }
                Err(AttemptError::Permanent(reason)) => break (Some(reason), false),
                Err(AttemptError::Superseded) if !task.overrides => break (None, false),
                Err(AttemptError::Superseded) if is_override => {
                    self.reporter.failed(format!("{}: {REPLICA_IS_AHEAD}", key.as_str()));
                }
                Err(AttemptError::Superseded | AttemptError::Raced) => {}
                Err(AttemptError::InTransit) if waits < IN_TRANSIT_ATTEMPTS_MAX => waits += 1,
                Err(AttemptError::InTransit) => break (Some(STILL_IN_TRANSIT.to_owned()), false),
                Err(AttemptError::Unavailable(reason)) => self.reporter.failed(reason),
                Err(AttemptError::Suspect(reason)) => self.reporter.failed(format!("{}: {reason}", key.as_str())),
                Err(AttemptError::Worker(error)) => return Err(error),
            }
            backoff.wait().await;
        };
        if !is_read_only {
            Box::pin(self.discard_upload(key)).await?;
        }
        if task.needs_renewal {
            self.reporter.require_renewal();
        }
        // The target may refuse even the HEAD request.
        let presumed = if has_object { DifferenceKind::Missing } else { DifferenceKind::Extra };
        let difference = task.difference.or(failure.as_ref().map(|_| presumed));
        let is_recorded = match cause {
            Cause::Change(_) => true,
            Cause::Comparison(_, Repair::Nothing) => false,
            // A retry of the failure would delete the key, which this comparison may not be allowed to.
            Cause::Comparison(..) => is_repaired || failure.is_some() && (has_object || task.difference.is_some()),
        };
        if is_recorded {
            let row = |reason| FailureRow { time: stamp.time, ..FailureRow::new(key.clone(), stamp.position, reason) };
            self.reporter.settle(key, failure.map(row));
        }
        Ok(difference.map(|kind| (kind, is_repaired)))
    }

    fn local(&self, view: &cairn_metadata::View, key: &ObjectKey) -> Result<Option<Local>, WorkerError> {
        let newest = query::newest(view, self.id.0, key)?;
        let consumer = self.row(view)?;
        let rule = consumer.replication_rule(key.as_str(), newest.as_ref()).cloned();
        let bucket = BucketRow::get(view, &self.id.0)?;
        let stamp_floor = bucket.as_ref().and_then(|bucket| bucket.stamp_floor);
        let may_await_import = bucket.is_none_or(|bucket| bucket.migration.is_some())
            && !MigrationKeyRow::get(view, &(self.id.0, key.clone()))?.is_some_and(|row| row.changed);
        let rollback = Rollback::of_replica(view, &consumer)?;
        let has_rival = consumer.mismatch().is_some_and(|it| it.is_foreign);
        let clock = ClockRow::read(view)?;
        Ok(rule.map(|rule| Local { newest, rule, may_await_import, rollback, has_rival, clock, stamp_floor }))
    }

    /// Whether a key that no rule selects must be compared nevertheless, because another site has sent its state.
    fn must_check_received(&self, key: &ObjectKey, cause: Cause) -> Result<bool, WorkerError> {
        let view = self.deps.client.read_stale();
        Ok(self.is_listed_as_crossed(key)?
            || match cause {
                Cause::Comparison(..) => self.recovery_of_received(key, cause)?.is_some(),
                Cause::Change(_) => {
                    query::newest(&view, self.id.0, key)?.is_some_and(|row| row.is_replica())
                        && self.covers(&view, key)?
                }
            })
    }

    fn covers(&self, view: &cairn_metadata::View, key: &ObjectKey) -> Result<bool, WorkerError> {
        let Rules::Replication(rules) = self.row(view)?.rules else { return Ok(false) };
        Ok(rules.iter().any(|rule| key.as_str().starts_with(rule.filter.prefix())))
    }

    /// The recovery that has brought back a state which another site had sent. If this cluster had overwritten that, each site now
    /// has a replica from the other. No rule selects either, so a comparison must check such a key separately.
    fn recovery_of_received(&self, key: &ObjectKey, cause: Cause) -> Result<Option<Rollback>, WorkerError> {
        let Cause::Comparison(..) = cause else { return Ok(None) };
        let view = self.deps.client.read_stale();
        let Some(rollback) = Rollback::last(&view)?.filter(|it| it.recovery.is_some()) else { return Ok(None) };
        let Some(row) = query::newest(&view, self.id.0, key)? else { return Ok(None) };
        Ok((self.covers(&view, key)? && row.is_replica() && rollback.is_after(row.version)).then_some(rollback))
    }

    /// Whether the key has an object whose deletion the rules would have sent.
    fn may_have_lost_delete(&self, key: &ObjectKey) -> Result<bool, WorkerError> {
        let view = self.deps.client.read_stale();
        let has_object = query::newest(&view, self.id.0, key)?.is_some_and(|row| row.object().is_some());
        let consumer = self.row(&view)?;
        Ok(has_object && consumer.replication_rule(key.as_str(), None).is_some())
    }

    /// A failure that lasts until an administrator repairs the replica. The command for that follows `advice`.
    fn needs_repair(&self, advice: &str) -> Result<AttemptError, WorkerError> {
        let (bucket, target) = &self.id;
        let bucket = query::bucket_label(&self.deps.client.read_stale(), *bucket)?;
        Ok(AttemptError::Permanent(format!("{advice} `cairn replication verify {bucket} {target} --repair`")))
    }

    /// Returns whether the replica is now up to date.
    async fn attempt(&self, task: &mut Task<'_>) -> Result<bool, AttemptError> {
        let (key, cause, now) = (task.key, task.cause, self.deps.clock.wall());
        // Any request, even the HEAD, could reach an object that the writer of this key may not change.
        if is_ambiguous(key.as_str()) && !self.remote.has_opaque_keys().await? {
            let newest = self.local(&self.deps.client.read_stale(), key)?.and_then(|local| local.newest);
            return match newest.is_some_and(|row| row.object().is_some()) {
                true => Err(AttemptError::Permanent("the target may take this key for another one; rename it".into())),
                false => Ok(true),
            };
        }
        let had_row =
            query::newest(&self.deps.client.read_stale(), self.id.0, key).map_err(WorkerError::from)?.is_some();
        let head = self.remote.head(ObjectRef::current(key.as_str())).await;
        let has_delete_marker = head.as_ref().is_err_and(|error| error.is_delete_marker);
        let remote = match head {
            Err(error) if error.kind == ErrorKind::NotFound => None,
            result => Some(result?),
        };
        let mismatches = self.marker.mismatches();
        // Not this node's clock, and not later than the view: a delete marker would supersede the key's next changes.
        let present = Stamp::new(self.deps.client.applied_time(), end_of(self.deps.client.applied_index()));
        let local = self.local(&self.deps.client.read().await.map_err(WorkerError::from)?, key)?;
        let sent = remote.as_ref().and_then(|remote| Source::of(self.deps.cluster, remote));
        let Some(Local { newest, rule, may_await_import, rollback, has_rival, clock, stamp_floor }) = local else {
            // An earlier attempt may have delivered the change.
            if Box::pin(self.has_crossed(key, cause, task.was_sent)).await? {
                return Err(task.crossed());
            }
            let recovery = self.recovery_of_received(key, cause)?;
            if recovery.zip(sent).is_some_and(|(recovery, sent)| recovery.has_undone(sent.revision)) {
                task.difference = Some(DifferenceKind::Different);
                return Err(AttemptError::Permanent(LOST_OVERWRITE.to_owned()));
            }
            // This is not listed as a failure, because the marker may be the other site's own, and still on its way.
            if recovery.is_some() && has_delete_marker && self.may_have_lost_delete(key)? {
                task.difference = Some(DifferenceKind::Missing);
                return Ok(false);
            }
            return Ok(true);
        };
        // An earlier worker may have written the replica without renewing the marker.
        task.needs_renewal |= match cause {
            Cause::Change(_) => true,
            Cause::Comparison(_, repair) => repair != Repair::Nothing && !has_rival,
        };
        let corrected = newest.as_ref().and_then(|row| state::corrected_retention(row, &clock, now));
        // A set-back will withdraw that correction here, but nothing could shorten the lock of the replica.
        if corrected.is_some()
            && clock.corrections.last().is_some_and(|it| it.date.0.saturating_sub(now.0) > STAMP_AHEAD_MS_MAX)
        {
            return Err(AttemptError::Permanent(DATE_IS_AHEAD.to_owned()));
        }
        let object = newest.as_ref().and_then(|row| {
            let (attributes, source) = (row.object()?.0, Source::new(self.deps.cluster, row));
            Some((row, attributes, state::properties(attributes, &rule, &source, corrected, now)))
        });
        let difference = match (&object, &remote, cause) {
            // A new marker is sent regardless, so that a Cairn target can reject a late write.
            (None, None, Cause::Change(stamp))
                if newest.as_ref().is_some_and(|it| it.stamp().last_position() == stamp.position) =>
            {
                DifferenceKind::Extra
            }
            // That row may have rejected a write which the HEAD did not see yet.
            (None, None, _) if had_row && newest.is_none() => return Err(AttemptError::Raced),
            (None, None, _) => return Ok(true),
            (None, Some(_), _) => DifferenceKind::Extra,
            (Some(_), None, _) => DifferenceKind::Missing,
            (Some((row, ..)), Some(remote), Cause::Change(_))
                if sent.as_ref().is_some_and(|it| it.has_state_of(row)) =>
            {
                self.offer_witness(key, row.stamp().last_position(), true).await;
                return self.correct_lock(task, remote, corrected).await;
            }
            (Some((row, attributes, wanted)), Some(remote), Cause::Comparison(..))
                if self.is_equal((key, row, attributes, wanted), remote, corrected.is_some()).await? =>
            {
                if let Some(sent) = &sent {
                    self.offer_witness(key, sent.revision, false).await;
                }
                return self.correct_lock(task, remote, corrected).await;
            }
            (Some(_), Some(_), _) => DifferenceKind::Different,
        };
        let is_contested = remote.as_ref().is_some_and(state::is_being_replicated);
        let (mut stamp, repair) = match cause {
            Cause::Change(stamp) => (stamp, None),
            // A rollback can bring back a repair that was running. Its administrator knew nothing of the lost changes.
            Cause::Comparison(stamp, Repair::All) if rollback.is_some_and(|it| it.is_after(stamp.position)) => {
                (stamp, Some(Repair::Objects))
            }
            Cause::Comparison(stamp, repair) => (stamp, Some(repair)),
        };
        if repair == Some(Repair::Nothing) && self.has_pending_change(key, newest.as_ref())? {
            return Ok(true);
        }
        task.difference = Some(difference);
        stamp = newest.as_ref().map_or(clock.stamp(stamp), |row| row.corrected_stamp(&clock));
        // A rollback may have undone later changes of the key. Only an administrator can discard their replicas.
        let undone = rollback.filter(|it| it.is_after(stamp.last_position()) && repair != Some(Repair::All));
        let is_replica_later = sent.as_ref().map(|sent| sent.revision > stamp.last_position());
        let may_write = match (repair, &object) {
            (Some(Repair::Nothing), _) | (Some(Repair::Objects), None) => false,
            (Some(_), None) if may_await_import => false,
            (Some(Repair::Gap), None) if newest.is_none() => {
                !is_contested
                    && sent.as_ref().is_some_and(|sent| rollback.is_none_or(|it| !it.may_have_undone(sent.revision)))
            }
            (Some(Repair::Gap), None) => !is_contested && (undone.is_none() || is_replica_later == Some(false)),
            (Some(Repair::All), None) => !is_contested,
            (None, _) | (_, Some(_)) => true,
        };
        if !may_write {
            return Ok(false);
        }
        let row = object.as_ref().map(|(row, ..)| *row);
        let is_only_copy = sent.as_ref().zip(rollback).is_some_and(|(sent, rollback)| sent.is_only_copy(rollback, row));
        if (is_only_copy && repair != Some(Repair::All)) || (undone.is_some() && is_replica_later == Some(true)) {
            return Err(self.needs_repair(NEWER_THAN_ROLLBACK)?);
        }
        let is_unrequested_repair = undone.is_some() && repair == Some(Repair::Objects);
        // Both histories use the same positions, so any replica may be newer than the object that a client has deleted.
        let is_client_delete = repair.is_none() && object.is_none() && remote.is_some();
        if has_rival && (is_unrequested_repair || is_client_delete) && !is_contested {
            return Err(self.needs_repair(CHANGED_BY_COPY)?);
        }
        if newest.is_none() && remote.as_ref().is_some_and(state::is_in_transit) {
            return Err(AttemptError::InTransit);
        }
        // Equal content has different stamps if one site was migrated from the other, or both were filled from a third.
        let is_amended_copy = match (&object, &remote) {
            (Some((row, attributes, ..)), Some(remote)) if stamp.amended.is_some() => {
                self.has_content(key, row, attributes, remote).await?
            }
            _ => false,
        };
        // A replica from this cluster can have the greater stamp after an earlier override, or if the clock was set back.
        let may_override = !is_contested && (repair == Some(Repair::All) || sent.is_some() || is_amended_copy);
        // A recovery has undone the deletes up to its time, which left markers in a versioned replica.
        let recovery = undone.and_then(|it| it.recovery).filter(|_| remote.is_none() && object.is_some());
        if task.overrides && may_override {
            stamp.time = stamp.time.max(clock.stamp(present).time);
            if let Some(floor) = stamp_floor.filter(|_| newest.is_none()) {
                stamp = stamp.max(Stamp { time: clock.stamp(floor).time, ..present });
            }
        } else if let Some((_, began)) = recovery.filter(|_| task.overrides) {
            stamp.time = stamp.time.max(began);
        }
        let condition = match &remote {
            Some(remote) => Some(("if-match".to_owned(), format!("\"{}\"", remote.etag))),
            None => object.as_ref().map(|_| ("if-none-match".to_owned(), "*".to_owned())),
        };
        let commit = Commit { stamp, condition };
        self.announce_write().await?;
        if self.marker.mismatches() != mismatches {
            return Err(AttemptError::Raced);
        }
        task.needs_renewal = true;
        task.was_sent = true;
        // Other keys wait for the probe of an open breaker, so a long upload must not be part of it.
        if let Some(permit) = task.permit.take_if(|_| object.as_ref().is_some_and(|it| it.1.size > PART_BYTES)) {
            permit.succeeded();
        }
        let is_present = object.is_some() || remote.is_some();
        let result = match object {
            Some((row, attributes, properties)) => self.upload((key, row, attributes), properties, &commit).await,
            None => {
                self.retire_witness(key).await?;
                commit.send(|headers| self.remote.delete(key.as_str(), headers)).await.map(|()| 0).map_err(Into::into)
            }
        };
        if matches!(result, Err(AttemptError::Superseded)) {
            task.overrides = may_override || recovery.is_some() && !task.overrides;
            if undone.is_some() && !task.overrides && !is_contested && is_present {
                return Err(self.needs_repair(NEWER_THAN_ROLLBACK)?);
            }
            if !task.overrides && repair.is_none() && Box::pin(self.stays_superseded(key, newest.as_ref())).await? {
                return Err(task.crossed());
            }
        }
        self.reporter.delivered(result?);
        if Box::pin(self.has_crossed(key, cause, task.was_sent)).await? {
            return Err(task.crossed());
        }
        if let Some(row) = row {
            self.offer_witness(key, row.stamp().last_position(), true).await;
        }
        Ok(true)
    }

    /// Gives an otherwise equal replica its corrected retention. Returns whether it is now up to date.
    async fn correct_lock(
        &self,
        task: &mut Task<'_>,
        remote: &ObjectHead,
        corrected: Option<Retention>,
    ) -> Result<bool, AttemptError> {
        // A bucket without versions has no locks.
        let Some((wanted, version)) = corrected.zip(remote.version.as_deref()) else { return Ok(true) };
        let reported = Properties::of(remote).lock.retention;
        if reported.is_some_and(|it| it.until.0 / 1000 >= wanted.until.0 / 1000) {
            return Ok(true);
        }
        if matches!(task.cause, Cause::Comparison(_, Repair::Nothing)) {
            task.difference = reported.map(|_| DifferenceKind::Different);
            return Ok(reported.is_none());
        }
        // This is not announced: a longer lock needs no repair, and two copies of a cluster could make each other repeat it.
        match self.remote.put_retention(task.key.as_str(), version, to_remote(wanted)).await {
            Err(error) if is_lock_missing(&error.to_string()) => Ok(true),
            result => {
                task.difference = Some(DifferenceKind::Different);
                result?;
                Ok(true)
            }
        }
    }

    async fn has_content(
        &self,
        key: &ObjectKey,
        row: &ObjectRow,
        attributes: &Attributes,
        remote: &ObjectHead,
    ) -> Result<bool, AttemptError> {
        if remote.size != attributes.size {
            return Ok(false);
        }
        let was_sent = Source::of(self.deps.cluster, remote).is_some_and(|source| source.has_content_of(row));
        // A client of the replica can replace the bytes and keep the metadata, which only a digest reveals.
        Ok((was_sent && !state::has_md5_etag(remote))
            || remote.etag == self.deps.objects.keys().visible_etag(attributes).await?.to_string()
            || (was_sent && self.has_digest((key, row, attributes), &remote.etag).await?))
    }

    async fn is_equal(
        &self,
        (key, row, attributes, wanted): (&ObjectKey, &ObjectRow, &Attributes, &Properties),
        remote: &ObjectHead,
        is_lock_corrected: bool,
    ) -> Result<bool, AttemptError> {
        let mut wanted = wanted.clone();
        // Sending the object again would leave a second locked version.
        wanted.lock.retention.take_if(|it| {
            is_lock_corrected && Properties::of(remote).lock.retention.is_some_and(|found| found.mode == it.mode)
        });
        if !self.has_content(key, row, attributes, remote).await?
            || !state::has_properties(&Properties::of(remote), &wanted)
        {
            return Ok(false);
        }
        let tags = attributes.tags.as_deref().unwrap_or_default();
        if tags.is_empty() {
            return Ok(remote.tag_count.unwrap_or(0) == 0);
        }
        Ok(self.remote.tags(ObjectRef::current(key.as_str())).await? == tags)
    }

    /// Whether a difference is only lag.
    fn has_pending_change(&self, key: &ObjectKey, newest: Option<&ObjectRow>) -> Result<bool, WorkerError> {
        let view = self.deps.client.read_stale();
        let cursor = self.row(&view)?.cursor;
        Ok(match newest {
            Some(row) => row.stamp().last_position() > cursor,
            None => matches!(self.pending(&view, cursor, AHEAD_KEYS_MAX)?,
                Pending::Changes { changes, .. } if changes.iter().any(|(_, change)| change.key == *key)),
        })
    }
}
