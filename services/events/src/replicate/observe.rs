//! Gathers the evidence about one key. It changes nothing at either site.
//!
//! The replica is read first, and the key second and linearizably. The key's state is therefore at least as new as anything that
//! this cluster had sent to the replica, unless the cluster has lost changes or has a clone.

use cairn_core::{ObjectKey, VersionId, WallTime};
use cairn_metadata::View;
use cairn_metadata::query::{self, Pending, Rollback};
use cairn_s3_client::{ErrorKind, ObjectHead, ObjectRef};
use cairn_state_machine::Row;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::change::end_of;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::lock::Retention;
use cairn_state_machine::rows::migration::MigrationKeyRow;
use cairn_state_machine::rows::object::ObjectRow;

use super::decide::{Evidence, Replica, Trigger};
use super::error::AttemptError;
use super::state::{self, Source};
use super::upload::Version;
use super::{AHEAD_KEYS_MAX, Worker};
use crate::error::WorkerError;
use crate::properties::Properties;

/// A time correction dated more than this far ahead of this node's clock was itself made while the clocks were wrong.
const CORRECTION_AHEAD_MS_MAX: u64 = 3_600_000;

/// Why a key is examined, with the log position and time of that event: a change, a failure or the start of a comparison.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cause {
    pub trigger: Trigger,
    pub position: VersionId,
    pub time: WallTime,
}

/// The state of a key that the rules select.
pub(super) struct Local {
    newest: Option<ObjectRow>,
    /// The properties that the replica should have, if the key has an object.
    pub properties: Option<Properties>,
    /// The object's retention, if a correction of the time has extended it.
    pub corrected: Option<Retention>,
    is_lock_ahead: bool,
    may_await_import: bool,
    rollback: Option<Rollback>,
    /// The end of the log when the key was read.
    end: VersionId,
}

pub(super) struct Observation {
    pub evidence: Evidence,
    pub local: Local,
    pub remote: Option<ObjectHead>,
}

impl Local {
    /// The key's current object.
    pub(super) fn version<'a>(&'a self, key: &'a ObjectKey) -> Option<Version<'a>> {
        let row = self.newest.as_ref()?;
        Some((key, row, row.object()?.0))
    }

    /// Classifies a replica that differs from the key but whose metadata names this cluster as its source. Returns `None` if it
    /// cannot be an earlier state of the key. In that case a clone has sent it, or a client of the target has changed it and kept
    /// its metadata.
    fn classify_sent(&self, sent: &Source, remote: &ObjectHead, cause: Cause) -> Option<Replica> {
        let position = self.newest.as_ref().map_or(cause.position, ObjectRow::revision);
        let object = self.newest.as_ref().filter(|row| row.object().is_some());
        let is_lost = |rollback: Rollback| {
            sent.is_only_copy(rollback, object) || (rollback.is_after(position) && sent.revision > position)
        };
        if self.rollback.is_some_and(is_lost) {
            return Some(Replica::Lost);
        }
        // A replica that release 0.2.0 sent has no digest of its key in its metadata, so it may be a copy that a client of the
        // target made from another key after a failover. Treat it as ours only if it is no newer than the local change.
        if sent.may_be_copy() && !object.is_some_and(|row| sent.has_content_of(row)) {
            let changed = match &self.newest {
                Some(row) => row.modified.displayed(),
                None if cause.trigger == Trigger::Change => cause.time,
                None => return None,
            };
            if remote.modified > changed {
                return None;
            }
        }
        match self.newest {
            Some(_) => (sent.revision < position).then_some(Replica::Outdated),
            None if sent.revision > self.end => None,
            None if self.rollback.is_some_and(|it| it.may_have_undone(sent.revision)) => Some(Replica::Doubtful),
            None => Some(Replica::Outdated),
        }
    }

    /// Whether the key's last local write or deletion is later than `remote`, an object of another writer. That is not a given:
    /// after a failover, clients may have written `remote` while the change waited in the feed. Returns `false` if the local
    /// object is itself a replica, because its date is then that of its arrival, not of the original write.
    fn is_later_than(&self, remote: &ObjectHead, cause: Cause) -> bool {
        let changed = self.newest.as_ref().map_or(cause.time, |row| row.modified.displayed());
        remote.modified <= changed && !self.newest.as_ref().is_some_and(ObjectRow::names_source)
    }

    /// Whether the replica's retention must be extended to the corrected local one. Never so in an unversioned bucket, which has
    /// no locks. If the replica reports no retention at all, its bucket may not support locks, so a comparison that only reports
    /// does not count that as a difference.
    fn has_longer_lock_than(&self, remote: &ObjectHead, cause: Cause) -> bool {
        let Some(wanted) = self.corrected.filter(|_| remote.version.is_some()) else { return false };
        remote.retention.map_or(cause.trigger != Trigger::Report, |found| found.until.0 / 1000 < wanted.until.0 / 1000)
    }
}

impl Worker<'_> {
    /// Returns `None` if no rule selects the key.
    pub(super) async fn observe(&self, key: &ObjectKey, cause: Cause) -> Result<Option<Observation>, AttemptError> {
        let remote = match self.remote.head(ObjectRef::current(key.as_str())).await {
            Err(error) if error.kind == ErrorKind::NotFound => None,
            result => Some(result?),
        };
        let local = self.local(&self.deps.client.read().await.map_err(WorkerError::from)?, key)?;
        let Some(local) = local else { return Ok(None) };
        let replica = match &remote {
            Some(remote) => self.classify(key, cause, &local, remote).await?,
            None => Replica::Absent,
        };
        let is_verification = matches!(cause.trigger, Trigger::Report | Trigger::Repair);
        let evidence = Evidence {
            trigger: cause.trigger,
            replica,
            has_object: local.properties.is_some(),
            is_pending: is_verification && replica != Replica::Equal && self.has_pending_change(key, &local)?,
            is_planned: is_verification && remote.as_ref().is_some_and(|remote| self.plan.contains(key, remote)),
            may_await_import: local.may_await_import,
            is_lock_ahead: local.is_lock_ahead,
        };
        Ok(Some(Observation { evidence, local, remote }))
    }

    fn local(&self, view: &View, key: &ObjectKey) -> Result<Option<Local>, WorkerError> {
        let newest = query::newest(view, self.id.0, key)?;
        let consumer = self.row(view)?;
        let Some(rule) = consumer.replication_rule(key.as_str(), newest.as_ref()) else { return Ok(None) };
        let now = self.deps.clock.wall();
        let clock = ClockRow::read(view)?;
        let corrected = newest.as_ref().and_then(|row| state::corrected_retention(row, &clock, now));
        let properties = newest.as_ref().and_then(|row| {
            Some(state::properties(row.object()?.0, rule, &Source::new(self.deps.cluster, key, row), corrected, now))
        });
        // Use the local clock, which the target has just accepted in a signature. The log's time follows a wrong majority.
        let is_lock_ahead = corrected.is_some()
            && clock.corrections.last().is_some_and(|it| it.date.0.saturating_sub(now.0) > CORRECTION_AHEAD_MS_MAX);
        let may_await_import = BucketRow::get(view, &self.id.0)?.is_none_or(|bucket| bucket.migration.is_some())
            && !MigrationKeyRow::get(view, &(self.id.0, key.clone()))?.is_some_and(|row| row.changed);
        let rollback = Rollback::of_replica(view, &consumer)?;
        let end = end_of(view.index());
        Ok(Some(Local { newest, properties, corrected, is_lock_ahead, may_await_import, rollback, end }))
    }

    async fn classify(
        &self,
        key: &ObjectKey,
        cause: Cause,
        local: &Local,
        remote: &ObjectHead,
    ) -> Result<Replica, AttemptError> {
        if state::is_replicated_by_target(remote) {
            return Ok(Replica::Replicated);
        }
        let sent = Source::of(self.deps.cluster, key, remote);
        let is_change = matches!(cause.trigger, Trigger::Change | Trigger::Retry);
        let is_equal = match local.version(key) {
            // After a change, require the exact revision, because `is_equal` overlooks some changes, such as a new lock.
            Some((_, row, _)) if is_change => sent.as_ref().is_some_and(|sent| sent.has_state_of(row)),
            _ => self.is_equal(key, local, remote).await?,
        };
        if is_equal {
            return Ok(if local.has_longer_lock_than(remote, cause) { Replica::ShortLock } else { Replica::Equal });
        }
        if let Some(replica) = sent.and_then(|sent| local.classify_sent(&sent, remote, cause)) {
            return Ok(replica);
        }
        let is_older = match local.version(key) {
            _ if cause.trigger == Trigger::Change && local.is_later_than(remote, cause) => true,
            Some(version) if is_change => self.has_content(version, remote).await?,
            _ => false,
        };
        Ok(if is_older { Replica::Older } else { Replica::Foreign })
    }

    async fn has_content(&self, version: Version<'_>, remote: &ObjectHead) -> Result<bool, AttemptError> {
        let (key, row, attributes) = version;
        if remote.size != attributes.size {
            return Ok(false);
        }
        let was_sent = Source::of(self.deps.cluster, key, remote).is_some_and(|source| source.has_content_of(row));
        // Matching source metadata is not enough if the ETag is an MD5: a client of the replica can replace the bytes and keep
        // the metadata, so compare the digests too.
        Ok((was_sent && !state::has_md5_etag(remote))
            || remote.etag == self.deps.objects.keys().visible_etag(attributes).await?.to_string()
            || (was_sent && self.has_digest(version, &remote.etag).await?))
    }

    async fn is_equal(&self, key: &ObjectKey, local: &Local, remote: &ObjectHead) -> Result<bool, AttemptError> {
        let Some((version, mut wanted)) = local.version(key).zip(local.properties.clone()) else { return Ok(false) };
        let found = Properties::of(remote);
        // Ignore a difference in a corrected retention here. It is extended in place, because sending the object again would
        // leave a second locked version.
        wanted.lock.retention.take_if(|wanted| {
            local.corrected.is_some() && found.lock.retention.is_some_and(|found| found.mode == wanted.mode)
        });
        if !self.has_content(version, remote).await? || !state::has_properties(&found, &wanted) {
            return Ok(false);
        }
        let tags = version.2.tags.as_deref().unwrap_or_default();
        if tags.is_empty() {
            return Ok(remote.tag_count.unwrap_or(0) == 0);
        }
        Ok(self.remote.tags(ObjectRef::current(key.as_str())).await? == tags)
    }

    fn has_pending_change(&self, key: &ObjectKey, local: &Local) -> Result<bool, WorkerError> {
        let view = self.deps.client.read_stale();
        let cursor = self.row(&view)?.cursor;
        Ok(match &local.newest {
            Some(row) => row.revision() > cursor,
            None => matches!(self.pending(&view, cursor, AHEAD_KEYS_MAX)?,
                Pending::Changes { changes, .. } if changes.iter().any(|(_, change)| change.key == *key)),
        })
    }
}
