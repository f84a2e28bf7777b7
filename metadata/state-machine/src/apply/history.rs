//! The settings of history and of the change feed, snapshots, and reads of the past within an operation.
//!
//! [`record`] saves what a write replaces, [`expire`] releases it, and [`job`] writes it back. The state machine, not its caller,
//! decides what may be released, so that a concurrent snapshot is never missed (invariant 23).

pub(crate) mod expire;
pub(crate) mod job;
pub(crate) mod record;
mod restore;
pub(crate) mod usage;

use core::ops::Range;
use std::rc::Rc;

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId};

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::apply::{bucket, migration, object, standby};
use crate::arithmetic::Arithmetic;
use crate::operation::HistoryChange;
use crate::outcome::{Outcome, Rejection};
use crate::past::{past_prefix, visible_from};
use crate::row::{Row, Table};
use crate::rows::bucket::{BucketRow, Quota};
use crate::rows::cluster::ClusterRow;
use crate::rows::history::{
    HISTORY_SECONDS_MAX, HistoryRow, HistorySettings, PastRow, SCHEDULED_PREFIX, SNAPSHOTS_MAX, SnapshotNameRow,
    SnapshotRow, Sweep, UNDO_PREFIX, bucket_prefix, is_pin, validate_snapshot_name,
};
use crate::rows::limit::LimitRow;
use crate::rows::object::{ObjectRow, OlderVersionRow};
use crate::rows::standby::UNSENT_PREFIX;

pub(crate) fn change(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    bucket: BucketId,
    change: &HistoryChange,
) -> Result<Outcome, Stop> {
    match change {
        HistoryChange::Configure { from, to, administrator } => {
            configure(rows, context, bucket, (*from, *to), *administrator)
        }
        HistoryChange::SetFeed(retention) => set_feed(rows, context, bucket, *retention),
        HistoryChange::Listen => {
            bucket::readable(rows, bucket)?;
            update(rows, context, bucket, |history| history.listened = Some(context.time))
        }
        HistoryChange::CreateSnapshot { name, index, protected, administrator, scheduled } => {
            validate_snapshot_name(name).map_err(malformed)?;
            if name.starts_with(SCHEDULED_PREFIX) != *scheduled || name.starts_with(UNDO_PREFIX) {
                return Err(malformed("snapshot names that start with auto- or before-rewind- are reserved"));
            }
            let row = bucket::readable(rows, bucket)?;
            let payers = usage::payers(row.charged_account(), context.writer);
            check_configured(rows, bucket, *administrator)?;
            let index = readable_or_now(rows, context, bucket, index.or(row.round))?;
            migration::check_outside(rows, bucket, index)?;
            let row = SnapshotRow { created: context.time.into(), protected: *protected, payers, lifetime: None };
            add_snapshot(rows, (bucket, index, name), row, *administrator || *scheduled)?;
            Ok(Outcome::SnapshotCreated(index))
        }
        HistoryChange::DeleteSnapshot { name, administrator } => {
            let index = rows.get::<SnapshotNameRow>(&(bucket, name.clone()))?.ok_or_else(|| unknown("snapshot"))?.index;
            if rows.require::<SnapshotRow>(&(bucket, index, name.clone()))?.protected && !administrator {
                return Err(needs_administrator("delete a protected snapshot"));
            }
            if name.starts_with(UNSENT_PREFIX) {
                standby::check_unsent_unlocked(rows, context, bucket)?;
            }
            remove_snapshot(rows, (bucket, index, name)).map(|()| Outcome::Done)
        }
        HistoryChange::StartRewind { index, prefix, administrator } => {
            check_configured(rows, bucket, *administrator)?;
            job::start_rewind(rows, context, bucket, (*index, prefix), *administrator)
        }
        HistoryChange::Fork { name, index, administrator } => {
            check_configured(rows, bucket, *administrator)?;
            job::start_fork(rows, context, (bucket, *index), name, *administrator)
        }
        HistoryChange::CancelJob { id, administrator } => job::cancel(rows, context, bucket, *id, *administrator),
        HistoryChange::Undelete(name) => bucket::undelete(rows, context, bucket, name),
        HistoryChange::PurgeKey(key) => expire::purge_key(rows, context, bucket, key),
        HistoryChange::Expire { low_on_space } => expire::step(rows, context, bucket, *low_on_space),
        HistoryChange::RevertKey { step, key } => job::revert_key(rows, context, (bucket, *step), key),
        HistoryChange::RestoreKey(restore) => restore::restore_key(rows, context, bucket, restore),
        HistoryChange::CopyVersion { step, key, version } => {
            job::copy_version(rows, context, (bucket, *step), key, *version)
        }
        HistoryChange::AdvanceJob { step, cursor } => job::advance(rows, context, (bucket, *step), cursor.as_ref()),
    }
}

/// Rejects a caller who is not an administrator if the bucket has history only because a standby needs it. Such history counts
/// against no quota, so snapshots of it would be free.
fn check_configured(rows: &mut Transaction<'_>, bucket: BucketId, administrator: bool) -> Result<(), Stop> {
    let is_implicit = standby::tracking(rows, bucket)?.is_some_and(|tracking| tracking.is_implicit);
    if is_implicit && !administrator { Err(Rejection::NoHistory.into()) } else { Ok(()) }
}

fn needs_administrator(action: &str) -> Stop {
    Rejection::AdministratorRequired { action: action.into() }.into()
}

fn configure(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    (from, to): (Option<HistorySettings>, Option<HistorySettings>),
    administrator: bool,
) -> Result<Outcome, Stop> {
    to.as_ref().map(HistorySettings::validate).transpose().map_err(malformed)?;
    let history = rows.get::<HistoryRow>(&bucket)?;
    let is_deleted = history.as_ref().is_some_and(|history| history.deleted && history.settings.is_some());
    let row = if is_deleted { None } else { Some(bucket::usable(rows, bucket)?) };
    if history.as_ref().and_then(|history| history.configured()) != from {
        return Err(Rejection::Conflict.into());
    }
    if !administrator {
        // Only an administrator may change a protected schedule, because it deletes protected snapshots, including those of an
        // earlier schedule.
        let protected = |settings: Option<HistorySettings>| settings?.schedule.filter(|schedule| schedule.protected);
        if to.is_some() && protected(from) != protected(to) {
            return Err(needs_administrator("set or change a protected snapshot schedule"));
        }
        match (from, to, row) {
            (Some(from), to, _) => check_not_weakened(&from, to.as_ref())?,
            // History does not count against a bucket's quota, so an owner who could enable it could store more than the quota
            // allows.
            (None, Some(_), Some(row)) if has_quota(rows, &row)? => {
                return Err(needs_administrator("enable history where a storage quota applies"));
            }
            _ => {}
        }
    }
    if to.is_none() && history.is_some_and(|history| history.has_snapshots()) {
        return Err(Rejection::HistoryInUse.into());
    }
    update(rows, context, bucket, |history| history.configure(to))
}

fn check_not_weakened(from: &HistorySettings, to: Option<&HistorySettings>) -> Result<(), Stop> {
    let to = to.ok_or_else(|| needs_administrator("switch history off"))?;
    if to.guaranteed < from.guaranteed {
        Err(needs_administrator("lower the guaranteed age of history"))
    } else if to.limit.unwrap_or(u64::MAX) > from.limit.unwrap_or(u64::MAX) {
        Err(needs_administrator("raise the limit of history"))
    } else {
        Ok(())
    }
}

fn has_quota(rows: &mut Transaction<'_>, row: &BucketRow) -> Result<bool, Stop> {
    let limits = row.charged_account().map(|account| rows.get::<LimitRow>(&account)).transpose()?.flatten();
    Ok(row.quota.is_some() || limits.is_some_and(|limits| limits.quota != Quota::default()))
}

pub(crate) fn set_feed(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    retention: Option<u64>,
) -> Result<Outcome, Stop> {
    if retention.is_some_and(|seconds| !(1..=HISTORY_SECONDS_MAX).contains(&seconds)) {
        return Err(malformed("the retention of the change feed must be between one second and 100 years"));
    }
    bucket::usable(rows, bucket)?;
    update(rows, context, bucket, |history| history.feed = retention)
}

/// Applies `change` to a bucket's [`HistoryRow`]. If that enables history or the change feed, it starts at this operation.
pub(crate) fn update(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    change: impl FnOnce(&mut HistoryRow),
) -> Result<Outcome, Stop> {
    let existing = rows.get::<HistoryRow>(&bucket)?;
    let before = existing.map_or_else(|| HistoryRow::new(context.version(), context.time), Rc::unwrap_or_clone);
    let mut history = before.clone();
    change(&mut history);
    if before.settings.is_none() && history.settings.is_some() {
        (history.horizon, history.horizon_time) = (context.index, context.time.into());
    }
    if !before.records_changes() {
        history.recorded_since = context.version();
    }
    store(rows, bucket, history).map(|()| Outcome::Done)
}

/// Writes the history row, or removes it if it is obsolete. A deleted bucket is removed with its history row.
fn store(rows: &mut Transaction<'_>, bucket: BucketId, row: HistoryRow) -> Result<(), Stop> {
    if !row.is_obsolete() {
        return rows.put(&bucket, row);
    }
    if row.deleted {
        bucket::forget(rows, bucket)?;
    }
    rows.remove::<HistoryRow>(&bucket)
}

pub(crate) fn set_default(
    rows: &mut Transaction<'_>,
    default_history: Option<HistorySettings>,
) -> Result<Outcome, Stop> {
    default_history.as_ref().map(HistorySettings::validate).transpose().map_err(malformed)?;
    let cluster = rows.require::<ClusterRow>(&())?;
    rows.put(&(), ClusterRow { default_history, ..(*cluster).clone() }).map(|()| Outcome::Done)
}

/// Gives a new bucket the cluster's default history, if there is one.
pub(crate) fn start_default(rows: &mut Transaction<'_>, context: &Context<'_>, bucket: BucketId) -> Result<(), Stop> {
    if let Some(settings) = rows.require::<ClusterRow>(&())?.default_history {
        rows.put(&bucket, HistoryRow { settings: Some(settings), ..HistoryRow::new(context.version(), context.time) })?;
    }
    standby::track(rows, context, bucket)
}

/// Ends the feed of a bucket that is being deleted. Returns whether it has history, and must be kept as a deleted bucket.
pub(crate) fn close(rows: &mut Transaction<'_>, bucket: BucketId) -> Result<bool, Stop> {
    let Some(history) = rows.get::<HistoryRow>(&bucket)? else { return Ok(false) };
    let history = HistoryRow { feed: None, listened: None, deleted: history.settings.is_some(), ..(*history).clone() };
    let is_kept = history.deleted && !history.is_obsolete();
    if history.is_obsolete() { rows.remove::<HistoryRow>(&bucket) } else { rows.put(&bucket, history) }?;
    Ok(is_kept)
}

/// Rejects an index that is not readable. `None` stands for the index of this entry.
pub(crate) fn readable_or_now(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    index: Option<LogIndex>,
) -> Result<LogIndex, Stop> {
    let history = rows.get::<HistoryRow>(&bucket)?.filter(|it| it.settings.is_some()).ok_or(Rejection::NoHistory)?;
    match index {
        None => Ok(context.index),
        Some(index) if index >= context.index => Err(malformed("the index is in the future")),
        Some(index) if index >= history.horizon => Ok(index),
        Some(index) if has_snapshot(rows, (bucket, &history), index..LogIndex(index.0.plus(1)?))? => Ok(index),
        Some(_) => Err(Rejection::HistoryExpired { oldest: history.horizon }.into()),
    }
}

fn has_snapshot(
    rows: &mut Transaction<'_>,
    (bucket, history): (BucketId, &HistoryRow),
    indexes: Range<LogIndex>,
) -> Result<bool, Stop> {
    if !history.has_snapshots() {
        return Ok(false);
    }
    let from = SnapshotRow::lookup_key(&(bucket, indexes.start, String::new()));
    let first = rows.first_from::<SnapshotRow>(&bucket_prefix(Table::Snapshot, bucket), &from, 1)?.pop();
    Ok(first.map(|(key, _)| SnapshotRow::parse_key(&key)).transpose()?.is_some_and(|(_, index, _)| index < indexes.end))
}

/// Adds a snapshot, or a pin (a hidden snapshot that a job holds). A `privileged` caller may exceed the limit and the quota, so
/// that the bucket's owner cannot block it by using them up.
pub(crate) fn add_snapshot(
    rows: &mut Transaction<'_>,
    (bucket, index, name): (BucketId, LogIndex, &str),
    row: SnapshotRow,
    privileged: bool,
) -> Result<(), Stop> {
    let mut history = (*rows.require::<HistoryRow>(&bucket)?).clone();
    if !privileged {
        usage::admit(rows, row.payers)?;
    }
    usage::charge(rows, row.payers, SnapshotRow::BYTES)?;
    if is_pin(name) {
        history.pins.increase(1)?;
    } else {
        if rows.get::<SnapshotNameRow>(&(bucket, name.into()))?.is_some() {
            return Err(Rejection::NameTaken.into());
        }
        let limit = if privileged { 2 * SNAPSHOTS_MAX } else { SNAPSHOTS_MAX };
        if history.snapshots >= limit {
            return Err(Rejection::LimitExceeded { what: "snapshots of a bucket".into(), limit }.into());
        }
        history.snapshots.increase(1)?;
        rows.put(&(bucket, name.into()), SnapshotNameRow { index })?;
    }
    rows.put(&(bucket, index, name.into()), row)?;
    rows.put(&bucket, history)
}

fn remove_snapshot(rows: &mut Transaction<'_>, (bucket, index, name): (BucketId, LogIndex, &str)) -> Result<(), Stop> {
    let mut history = (*rows.require::<HistoryRow>(&bucket)?).clone();
    if is_pin(name) {
        history.pins.decrease(1)?;
    } else {
        history.snapshots.decrease(1)?;
        rows.remove::<SnapshotNameRow>(&(bucket, name.into()))?;
    }
    let payers = rows.require::<SnapshotRow>(&(bucket, index, name.into()))?.payers;
    usage::refund(rows, payers, SnapshotRow::BYTES)?;
    rows.remove::<SnapshotRow>(&(bucket, index, name.into()))?;
    // If the snapshot was older than the horizon, start a sweep to release the past rows that only it kept. The rows of a newer
    // snapshot are released when they expire.
    if index < history.horizon && !has_snapshot(rows, (bucket, &history), index..LogIndex(index.0.plus(1)?))? {
        match &mut history.sweep {
            Some(sweep) => sweep.repeat = !sweep.next.is_empty(),
            None => history.sweep = Some(Sweep::default()),
        }
    }
    store(rows, bucket, history)
}

/// The newest version of a key at a readable index.
pub(crate) fn newest_at(
    rows: &mut Transaction<'_>,
    (bucket, index): (BucketId, LogIndex),
    key: &ObjectKey,
) -> Result<Option<ObjectRow>, Stop> {
    let at = ObjectRow::lookup_key(&(bucket, key.clone()));
    match rows.get_at::<ObjectRow>(&at)? {
        Some(live) if live.revision().index <= index => Ok(Some((*live).clone())),
        _ => past_at(rows, &at, index),
    }
}

/// A current or noncurrent version at a readable index.
pub(crate) fn version_at(
    rows: &mut Transaction<'_>,
    (bucket, index): (BucketId, LogIndex),
    key: &ObjectKey,
    version: VersionId,
) -> Result<Option<ObjectRow>, Stop> {
    if let Some(newest) = newest_at(rows, (bucket, index), key)?.filter(|newest| newest.version == version) {
        return Ok(Some(newest));
    }
    let at = OlderVersionRow::lookup_key(&(bucket, key.clone(), version));
    match rows.get_at::<OlderVersionRow>(&at)? {
        Some(live) if live.0.revision().index <= index => Ok(Some(live.0.clone())),
        _ if version.index > index => Ok(None),
        _ => past_at(rows, &at, index),
    }
}

fn past_at(rows: &mut Transaction<'_>, key: &[u8], index: LogIndex) -> Result<Option<ObjectRow>, Stop> {
    let prefix = past_prefix(key);
    let first = rows.first_from::<PastRow>(&prefix, &visible_from(&prefix, index), 1)?.pop();
    Ok(first.filter(|(_, past)| past.until.index > index).map(|(_, past)| past.row.clone()))
}

/// Rejects restoring `row` if its version had an Object Lock and has since been removed. Only an administrator may (invariant
/// 12).
fn check_not_disposed(
    rows: &mut Transaction<'_>,
    (bucket, key): (BucketId, &ObjectKey),
    row: &ObjectRow,
) -> Result<(), Stop> {
    if row.has_lock() && object::find(rows, bucket, key, row.version)?.is_none() {
        return Err(needs_administrator("restore a removed version that had an Object Lock"));
    }
    Ok(())
}
