//! Starts, shows and cancels rewinds and forks. A background job performs them.

use std::time::Duration;

use cairn_admin_api::api::WAIT_SECONDS_MAX;
use cairn_admin_api::api::history::{
    BucketRequest, ForkRequest, HistoryJob, HistoryJobKind, HistoryJobState, JobRequest, StartRewindRequest,
};
use cairn_core::{BucketId, BucketName, LogIndex};
use cairn_gateway::{BulkAccess, check_not_reserved};
use cairn_iam::history as action;
use cairn_identity::Caller;
use cairn_jobs::catalog;
use cairn_metadata::query;
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::background::PausedJobsRow;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::history::SnapshotRow;
use cairn_state_machine::rows::job::{JobKind, JobRow, JobState};
use cairn_state_machine::{Outcome, Row};
use tokio::time::Instant;

use super::scope::{Deps, Scope};
use crate::api_error::{Result, conflict, invalid, not_found};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn describe(scope: &Scope, bucket: BucketId) -> Result<Option<HistoryJob>> {
    let Some((job, row)) = JobRow::get(&scope.view, &bucket)?.zip(BucketRow::get(&scope.view, &bucket)?) else {
        return Ok(None);
    };
    let (kind, prefix) = match &job.kind {
        JobKind::Rewind { prefix } => (HistoryJobKind::Rewind, prefix.clone()),
        JobKind::Fork { .. } => (HistoryJobKind::Fork, String::new()),
    };
    let state = match job.state {
        JobState::Running => HistoryJobState::Running,
        JobState::Finished => HistoryJobState::Finished,
        JobState::Cancelled => HistoryJobState::Cancelled,
    };
    let undo = job.undo_snapshot();
    let undo_row =
        undo.clone().map(|name| SnapshotRow::get(&scope.view, &(bucket, job.id.index, name))).transpose()?.flatten();
    let shows_keys = scope.caller.authorize_bucket(action::READ_HISTORY, &row).is_ok()
        && scope.authorize_listing(&row, &prefix).is_ok();
    let awaits_recovery = job.awaits_recovery(&scope.view)?;
    let is_paused =
        job.state == JobState::Running && PausedJobsRow::read(&scope.view)?.contains(catalog::REWIND_AND_FORK.name);
    let exceptions = job.exceptions.into_iter();
    Ok(Some(HistoryJob {
        kind,
        state,
        awaits_recovery,
        is_paused,
        source_index: job.index.0,
        prefix,
        undo: undo.filter(|_| undo_row.is_some()),
        undo_expires_ms: undo_row.and_then(|row| row.expiry()).map(|time| time.as_millis()),
        started_ms: job.started.as_millis(),
        done: job.counts.written + job.counts.deleted,
        skipped: job.counts.skipped,
        refused: job.counts.refused,
        exceptions: exceptions
            .map(|(key, why)| if shows_keys { format!("{}: {why}", key.as_str()) } else { why })
            .collect(),
    }))
}

/// The job that an operation has started.
async fn started(deps: &Deps, caller: &Caller, outcome: Outcome) -> Result<HistoryJob> {
    let Outcome::JobStarted { bucket, .. } = outcome else { unreachable!("a job starts or is rejected: {outcome:?}") };
    describe(&deps.open(caller).await?, bucket)?.ok_or_else(|| conflict("the bucket has been deleted since"))
}

pub async fn rewind(deps: Deps, caller: Caller, request: StartRewindRequest) -> Result<HistoryJob> {
    let decide = |scope: &Scope| {
        let (id, row) = scope.bucket(action::REWIND_BUCKET, &request.bucket)?;
        let index = LogIndex(scope.resolve((id, &row), &request.to)?.index);
        let prefix = request.prefix.clone().unwrap_or_default();
        scope.authorize_bulk(BulkAccess::Rewind(&prefix), id, &row)?;
        Ok((id, HistoryChange::StartRewind { index, prefix, administrator: scope.is_administrator() }))
    };
    started(&deps, &caller, deps.change(&caller, &request.bucket, decide).await?).await
}

pub async fn fork(deps: Deps, caller: Caller, ForkRequest { bucket, name, at }: ForkRequest) -> Result<HistoryJob> {
    let name = BucketName::new(name).map_err(invalid)?;
    check_not_reserved(&name).map_err(invalid)?;
    let decide = |scope: &Scope| {
        let (id, row) = scope.bucket(action::FORK_BUCKET, &bucket)?;
        scope.authorize("s3:CreateBucket", &BucketRow { name: name.clone(), ..row.clone() })?;
        scope.authorize_bulk(BulkAccess::Fork(&name), id, &row)?;
        let index = at.as_ref().map(|at| scope.resolve((id, &row), at)).transpose()?.map(|at| LogIndex(at.index));
        Ok((id, HistoryChange::Fork { name: name.clone(), index, administrator: scope.is_administrator() }))
    };
    started(&deps, &caller, deps.change(&caller, &bucket, decide).await?).await
}

pub async fn get(deps: Deps, caller: Caller, JobRequest { bucket, wait }: JobRequest) -> Result<HistoryJob> {
    let deadline = Instant::now() + Duration::from_secs(wait.unwrap_or(0).min(WAIT_SECONDS_MAX));
    loop {
        let scope = deps.open(&caller).await?;
        let job = describe(&scope, scope.bucket(action::GET_HISTORY, &bucket)?.0)?;
        let job = job.ok_or_else(|| not_found(format_args!("bucket {bucket} has had no rewind, and is no fork")))?;
        if job.state != HistoryJobState::Running || Instant::now() >= deadline {
            return Ok(job);
        }
        drop(scope);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub async fn cancel(deps: Deps, caller: Caller, BucketRequest { bucket }: BucketRequest) -> Result<HistoryJob> {
    let name = BucketName::new(bucket.as_str()).map_err(invalid)?;
    let authorize = |scope: &Scope| -> Result<(BucketId, Option<JobRow>)> {
        let id = query::bucket_by_name(&scope.view, &name)?.map(|(id, _)| id);
        let job = id.map(|id| JobRow::get(&scope.view, &id)).transpose()?.flatten();
        let is_fork = job.as_ref().is_some_and(|job| matches!(job.kind, JobKind::Fork { .. }));
        Ok((scope.bucket(if is_fork { action::FORK_BUCKET } else { action::REWIND_BUCKET }, &bucket)?.0, job))
    };
    let not_running = || not_found(format_args!("bucket {bucket} has no running job"));
    let decide = |scope: &Scope| {
        let (id, job) = authorize(scope)?;
        let job = job.filter(|job| job.state == JobState::Running).ok_or_else(not_running)?;
        Ok((id, HistoryChange::CancelJob { id: job.id, administrator: scope.is_administrator() }))
    };
    deps.change(&caller, &bucket, decide).await?;
    let scope = deps.open(&caller).await?;
    describe(&scope, authorize(&scope)?.0)?.ok_or_else(not_running)
}
