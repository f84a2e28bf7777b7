//! Rewinds and forks.
//!
//! ```text
//! start: pin the index -> (RevertKey or CopyVersion for each key of a page, AdvanceJob) ... -> end: release the pins
//! ```
//! The daemon only names keys. Their rows are read here, so no step can act on stale data.

use cairn_core::units::OBJECT_KEY_BYTES_MAX;
use cairn_core::{BucketId, BucketName, LogIndex, ObjectKey, VersionId};
use minicbor::bytes::ByteVec;

use super::{
    add_snapshot, check_not_disposed, needs_administrator, newest_at, readable_or_now, remove_snapshot, start_default,
    usage, version_at,
};
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::apply::{bucket, capacity, migration, object};
use crate::arithmetic::Arithmetic;
use crate::batch::RELEASE_0_4_VERSION;
use crate::outcome::{Outcome, Rejection};
use crate::rows::bucket::{BucketRow, Versioning};
use crate::rows::config::{BucketConfigRow, ConfigKind};
use crate::rows::history::{HistoryRow, SnapshotRow, UNDO_SECONDS_MIN, pin_name};
use crate::rows::job::{JOB_CURSOR_BYTES_MAX, JOB_EXCEPTIONS_MAX, JobCounts, JobKind, JobRow, JobState};
use crate::rows::migration::MigrationRow;
use crate::rows::object::{ObjectRow, is_same_object};

pub(super) fn start_rewind(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    (index, prefix): (LogIndex, &str),
    administrator: bool,
) -> Result<Outcome, Stop> {
    if prefix.len() > OBJECT_KEY_BYTES_MAX {
        return Err(malformed("the prefix is longer than any key"));
    }
    bucket::usable(rows, bucket)?;
    check_idle(rows, bucket)?;
    readable_or_now(rows, context, bucket, Some(index))?;
    start(rows, context, bucket, (JobKind::Rewind { prefix: prefix.into() }, index), administrator)
}

pub(super) fn start_fork(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (source, index): (BucketId, Option<LogIndex>),
    name: &BucketName,
    administrator: bool,
) -> Result<Outcome, Stop> {
    let fork = bucket::create_fork(rows, context, source, name)?;
    let index = readable_or_now(rows, context, source, index)?;
    start(rows, context, fork, (JobKind::Fork { source }, index), administrator)
}

/// Rejects the operation while a rewind, a fork or a migration writes to the bucket.
pub(crate) fn check_idle(rows: &mut Transaction<'_>, bucket: BucketId) -> Result<(), Stop> {
    if rows.get::<MigrationRow>(&bucket)?.is_some_and(|migration| !migration.state.has_ended()) {
        return Err(Rejection::Migrating.into());
    }
    let is_running = rows.get::<JobRow>(&bucket)?.is_some_and(|job| job.state == JobState::Running);
    if is_running { Err(Rejection::JobRunning.into()) } else { Ok(()) }
}

fn start(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    (kind, index): (JobKind, LogIndex),
    administrator: bool,
) -> Result<Outcome, Stop> {
    let id = context.version();
    let job = JobRow {
        id,
        kind,
        index,
        administrator,
        state: JobState::Running,
        started: context.time,
        ended: None,
        step: id,
        cursor: Vec::new().into(),
        counts: JobCounts::default(),
        exceptions: Vec::new(),
        writer: context.writer,
    };
    migration::check_outside(rows, job.source(bucket), index)?;
    admit(rows, &job)?;
    let payers = usage::payers(rows.require::<BucketRow>(&bucket)?.charged_account(), job.writer);
    let snapshot = SnapshotRow { created: context.time.into(), protected: administrator, payers: None, lifetime: None };
    for index in job.pins() {
        add_snapshot(rows, (job.source(bucket), index, &pin_name(bucket)), snapshot, true)?;
    }
    if let Some(name) = job.undo_snapshot() {
        let window = rows.require::<HistoryRow>(&bucket)?.settings.map_or(0, |settings| settings.window);
        let lifetime = (context.machine_version >= RELEASE_0_4_VERSION).then_some(window.max(UNDO_SECONDS_MIN));
        add_snapshot(rows, (bucket, id.index, &name), SnapshotRow { payers, lifetime, ..snapshot }, administrator)?;
    }
    rows.put(&bucket, job)?;
    Ok(Outcome::JobStarted { bucket, id })
}

/// Rejects a job while a node is full. An administrator's rewind is exempt, because it is needed to recover from an attack that
/// has filled the drives.
fn admit(rows: &mut Transaction<'_>, job: &JobRow) -> Result<(), Stop> {
    let is_exempt = job.administrator && matches!(job.kind, JobKind::Rewind { .. });
    if is_exempt { Ok(()) } else { capacity::admit_row(rows) }
}

/// The bucket's rewind or fork, if it is running and at `step`. Attributes the operation's writes to the job's user.
fn at_step(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    (bucket, step): (BucketId, VersionId),
) -> Result<JobRow, Stop> {
    let is_current = |job: &JobRow| job.state == JobState::Running && job.step == step && step.index < context.index;
    let job = rows.get::<JobRow>(&bucket)?.filter(|job| is_current(job)).ok_or(Rejection::Conflict)?;
    admit(rows, &job)?;
    context.writer = job.writer;
    Ok((*job).clone())
}

/// What a job did with a key or version.
enum Action {
    None,
    Written(u64),
    Deleted,
    Skipped,
}

/// Counts an action in the job. If it was rejected, undoes what it has written.
fn record(
    rows: &mut Transaction<'_>,
    (bucket, key): (BucketId, &ObjectKey),
    mut job: JobRow,
    action: Result<Action, Stop>,
) -> Result<Outcome, Stop> {
    let (counts, mut exception) = (&mut job.counts, None);
    match action {
        Ok(Action::None) => return Ok(Outcome::Done),
        Ok(Action::Written(bytes)) => {
            counts.written.accumulate(1);
            counts.bytes.accumulate(bytes);
        }
        Ok(Action::Deleted) => counts.deleted.accumulate(1),
        Ok(Action::Skipped) => {
            counts.skipped.accumulate(1);
            exception = Some("it was changed after the rewind had started".to_owned());
        }
        Err(Stop::Rejected(rejection)) => {
            rows.roll_back();
            counts.refused.accumulate(1);
            exception = Some(rejection.to_string());
        }
        Err(error @ Stop::Rows(_)) => return Err(error),
    }
    if let Some(reason) = exception.filter(|_| job.exceptions.len() < JOB_EXCEPTIONS_MAX) {
        job.exceptions.push((key.clone(), reason));
    }
    // The action may have used the whole budget, so start a new budget for writing the job's row.
    rows.begin();
    rows.put(&bucket, job).map(|()| Outcome::Done)
}

pub(super) fn revert_key(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    (bucket, step): (BucketId, VersionId),
    key: &ObjectKey,
) -> Result<Outcome, Stop> {
    let job = at_step(rows, context, (bucket, step))?;
    if !matches!(&job.kind, JobKind::Rewind { prefix } if key.as_str().starts_with(prefix)) {
        return Err(malformed("the key is not part of a rewind"));
    }
    let mut revert = || {
        let wanted = newest_at(rows, (bucket, job.index), key)?.filter(|row| row.object().is_some());
        let current = rows.get::<ObjectRow>(&(bucket, key.clone()))?;
        if is_same_object(wanted.as_ref(), current.as_deref()) {
            return Ok(Action::None);
        }
        let at_start = newest_at(rows, (bucket, job.id.index), key)?;
        if at_start.map(|row| row.revision()) != current.map(|row| row.revision()) {
            return Ok(Action::Skipped);
        }
        if let Some(wanted) = wanted.as_ref().filter(|_| !job.administrator) {
            check_not_disposed(rows, (bucket, key), wanted)?;
        }
        object::revert(rows, context, (bucket, key), wanted.as_ref(), job.administrator)?;
        Ok(wanted.map_or(Action::Deleted, |row| Action::Written(row.usage().bytes)))
    };
    let action = revert();
    record(rows, (bucket, key), job, action)
}

pub(super) fn copy_version(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    (bucket, step): (BucketId, VersionId),
    key: &ObjectKey,
    version: VersionId,
) -> Result<Outcome, Stop> {
    let job = at_step(rows, context, (bucket, step))?;
    let JobKind::Fork { source } = job.kind else { return Err(malformed("the job is not a fork")) };
    let mut copy = || {
        // The version can be missing although the index is pinned, because an administrator may have purged the key's history.
        let Some(row) = version_at(rows, (source, job.index), key, version)? else { return Ok(Action::None) };
        if !job.administrator {
            check_not_disposed(rows, (source, key), &row)?;
        }
        // Find out whether this was the key's newest version. If the copy of the newest one was refused, an older one must not
        // become the fork's current object.
        let is_newest = newest_at(rows, (source, job.index), key)?.is_some_and(|newest| newest.version == version);
        // A version that is not null needs versioning, which the fork can lack: it copied the source's setting when it was
        // created, and later operations of the same entry may have enabled versioning on the source and written versions.
        if !row.null && rows.require::<BucketRow>(&bucket)?.versioning == Versioning::Off {
            bucket::set_versioning(rows, bucket, Versioning::Enabled)?;
        }
        object::append(rows, context, (bucket, key), &row, is_newest)?;
        Ok(Action::Written(row.usage().bytes))
    };
    let action = copy();
    record(rows, (bucket, key), job, action)
}

pub(super) fn advance(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    (bucket, step): (BucketId, VersionId),
    cursor: Option<&ByteVec>,
) -> Result<Outcome, Stop> {
    let job = at_step(rows, context, (bucket, step))?;
    match cursor {
        Some(cursor) if cursor.len() > JOB_CURSOR_BYTES_MAX => Err(malformed("the job's cursor is too long")),
        Some(cursor) => {
            rows.put(&bucket, JobRow { step: context.version(), cursor: cursor.clone(), ..job }).map(|()| Outcome::Done)
        }
        None => end(rows, context, bucket, job, JobState::Finished),
    }
}

pub(super) fn cancel(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    id: VersionId,
    administrator: bool,
) -> Result<Outcome, Stop> {
    let job = rows.get::<JobRow>(&bucket)?.filter(|job| job.id == id && job.state == JobState::Running);
    let job = job.ok_or_else(|| unknown("running job"))?;
    if job.administrator && !administrator {
        return Err(needs_administrator("cancel an administrator's job"));
    }
    end(rows, context, bucket, (*job).clone(), JobState::Cancelled)
}

fn end(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    job: JobRow,
    state: JobState,
) -> Result<Outcome, Stop> {
    for index in job.pins() {
        remove_snapshot(rows, (job.source(bucket), index, &pin_name(bucket)))?;
    }
    if let JobKind::Fork { .. } = job.kind {
        let row = rows.require::<BucketRow>(&bucket)?;
        rows.put(&bucket, BucketRow { filling: None, ..(*row).clone() })?;
        start_default(rows, context, bucket)?;
    }
    // Remove the markers that replication sources have left in this bucket. Each source then notices that the contents may have
    // changed, and compares them again.
    let markers = (bucket, ConfigKind::ReplicaMarkers);
    if rows.get::<BucketConfigRow>(&markers)?.is_some() {
        rows.remove::<BucketConfigRow>(&markers)?;
    }
    rows.put(&bucket, JobRow { state, ended: Some(context.time), cursor: Vec::new().into(), ..job })?;
    Ok(Outcome::Done)
}
