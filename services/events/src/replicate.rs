//! Replication of one bucket to an S3 target (`docs/design/replication.md`). Changes are not replayed: a change only says which key to
//! examine, and the key's current state is sent.
//!
//! ```text
//! change rows ------+
//! comparison -------+-> one task per key: observe -> decide -> write -> report -> consumer row
//! failures to retry +
//! ```

mod compare;
mod decide;
mod error;
mod key;
mod observe;
mod plan;
mod report;
mod resume;
mod state;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::share::Share;
use cairn_core::{BucketId, ObjectKey, VersionId};
use cairn_metadata::query::{self, Pending};
use cairn_s3_client::{ListQuery, ObjectRef, RemoteBucket};
use cairn_state_machine::rows::change::{ChangeRow, Event};
use cairn_state_machine::rows::consumer::{ConsumerRow, ReplicaUpload};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::target::TargetRow;
use cairn_state_machine::{Rejection, Row, RowSource};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::decide::Trigger;
use self::observe::Cause;
use self::plan::Plan;
use self::report::Reporter;
use crate::Deps;
use crate::error::{TargetError, WorkerError};
use crate::target::Target;
use crate::window::Window;

/// How many keys of one bucket can always be worked on at a time. The [`Window`] admits more if they are small and the target is
/// far.
const FIXED_PLACES: usize = 16;

/// How many changes are read at a time. Of those with the same key, only the last is processed.
const PAGE_CHANGES: usize = 512;

/// How many keys may be completed ahead of one that is slow.
const AHEAD_KEYS_MAX: usize = 1024;

/// How often the worker looks for a comparison or a retry to start.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How often the worker checks whether the daily comparison is due. This also limits how often comparisons start if the log's
/// dates are wrong.
const DAILY_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

struct Worker<'a> {
    deps: &'a Deps,
    target: &'a Target,
    share: Share,
    remote: RemoteBucket,
    id: (BucketId, String),
    /// The log position at which this worker's replication rules were set.
    configured: VersionId,
    reporter: Reporter,
    plan: Plan,
    window: Arc<Window>,
    /// The multipart uploads that can be resumed: a copy of the list in the consumer's row.
    uploads: tokio::sync::Mutex<Vec<ReplicaUpload>>,
    busy_keys: Mutex<BTreeSet<ObjectKey>>,
    key_released: Notify,
}

/// Runs until it is dropped, or until the rules change. It fails with [`WorkerError::Target`] if the target must not be used.
pub(crate) async fn run(deps: &Deps, target: &Target, bucket: BucketId) -> Result<(), WorkerError> {
    let (id, view) = ((bucket, target.name.clone()), deps.client.read().await?);
    let Some(row) = ConsumerRow::get(&view, &id)? else { return Ok(()) };
    let pending = query::pending(&view, (bucket, &target.name, &row), row.cursor, 1)?;
    drop(view);
    let client = target.s3()?;
    let Some(name) = client.url().bucket.as_deref() else {
        return Err(TargetError::invalid(format!(
            "the target's URL names no bucket; correct it with `cairn target add {} s3 URL --replace` and its credentials \
             (URL is that of the replica's bucket)",
            target.name
        ))
        .into());
    };
    if pending == Pending::Revoked {
        return Err(TargetError::invalid("the target no longer admits this bucket").into());
    }
    let share = Share::of_account(row.account.0);
    let worker = Worker {
        deps,
        target,
        share,
        remote: client.bucket(name),
        id,
        configured: row.configured,
        reporter: Reporter::new(row.cursor, row.error.map(|error| error.reason)),
        plan: Plan::default(),
        window: Window::new(FIXED_PLACES, Some(client.clone()), deps.window_pool.clone(), share),
        uploads: row.uploads.unwrap_or_default().into(),
        busy_keys: Mutex::default(),
        key_released: Notify::new(),
    };
    let result = tokio::select! {
        biased;
        result = worker.report_periodically() => result,
        result = worker.follow_changes(row.cursor) => result,
        result = worker.serve_requests() => result,
    };
    match result {
        Err(WorkerError::Rejected(Rejection::Conflict | Rejection::LeaseHeld)) => Ok(()),
        result => result,
    }
}

/// Whether the target is a Cairn bucket that is itself a replication source, based on its first object below `prefix`.
pub async fn is_replication_source(deps: &Deps, name: &str, prefix: &str) -> Result<bool, WorkerError> {
    let view = deps.client.read_stale();
    // A drill contacts no target.
    let is_drill = RecoveryRow::is_drill(&view)?;
    let Some(row) = TargetRow::get(&view, &name.to_owned())?.filter(|_| !is_drill) else { return Ok(false) };
    drop(view);
    let target = deps.targets.open(name, &row)?;
    let client = target.s3()?;
    let Some(remote) = client.url().bucket.as_deref().map(|bucket| client.bucket(bucket)) else { return Ok(false) };
    let query = ListQuery { prefix, max_keys: Some(1), ..ListQuery::default() };
    let Some(first) = remote.list(query).await.map_err(TargetError::unavailable)?.objects.pop() else {
        return Ok(false);
    };
    let head = remote.head(ObjectRef::current(&first.key)).await.map_err(TargetError::unavailable)?;
    Ok(state::is_replicated_by_target(&head))
}

/// The next unit of the feed, and the cursor after it.
enum Step {
    Key(ObjectKey, Cause, VersionId),
    Skip(VersionId),
    Gap(VersionId),
}

impl Worker<'_> {
    /// The consumer's row, or `Conflict` if this worker is obsolete.
    fn row(&self, rows: &impl RowSource) -> Result<ConsumerRow, WorkerError> {
        // A worker is also obsolete once its target has been replaced. It may still be connected to the old bucket, so it must
        // not run the comparison that is meant for the new one.
        let is_replaced = TargetRow::get(rows, &self.id.1)?.is_some_and(|row| row.changed > self.target.row.changed);
        let row = ConsumerRow::get(rows, &self.id)?.filter(|row| row.configured == self.configured && !is_replaced);
        Ok(row.ok_or(Rejection::Conflict)?)
    }

    fn pending(&self, rows: &impl RowSource, after: VersionId, limit: usize) -> Result<Pending, WorkerError> {
        Ok(query::pending(rows, (self.id.0, &self.id.1, &self.row(rows)?), after, limit)?)
    }

    /// Replicates the changed keys concurrently. The cursor advances past a change only when it and all earlier ones are done.
    async fn follow_changes(&self, cursor: VersionId) -> Result<(), WorkerError> {
        let steps = stream::try_unfold(cursor, |after| self.next_page(after));
        let steps = steps.map_ok(|steps| stream::iter(steps).map(Ok::<_, WorkerError>)).try_flatten();
        let completed = steps.map_ok(|step| async move {
            match step {
                Step::Key(key, cause, next) => self.replicate(&key, cause).await.map(|_| (next, false)),
                Step::Skip(next) => Ok((next, false)),
                Step::Gap(next) => Ok((next, true)),
            }
        });
        let mut completed = completed.try_buffered(AHEAD_KEYS_MAX).boxed();
        while let Some((cursor, is_gap)) = completed.try_next().await? {
            self.reporter.advance(cursor, is_gap);
        }
        Ok(())
    }

    /// Waits for changes after a position. Returns their steps, and the position after them.
    async fn next_page(&self, after: VersionId) -> Result<Option<(Vec<Step>, VersionId)>, WorkerError> {
        let mut changed = self.deps.client.watch_changes(self.id.0);
        loop {
            let pending = self.pending_to_send(after)?;
            match pending {
                Pending::Changes { changes, next } => return Ok(Some((steps_of(changes, next), next))),
                Pending::Gap { next } => return Ok(Some((vec![Step::Gap(next)], next))),
                Pending::Revoked => return Ok(None),
                Pending::Idle if changed.changed().await.is_err() => return Ok(None),
                Pending::Idle => {}
            }
        }
    }

    /// The next page of the feed, without the changes that need no request.
    fn pending_to_send(&self, after: VersionId) -> Result<Pending, WorkerError> {
        let view = self.deps.client.read_stale();
        let mut pending = self.pending(&view, after, PAGE_CHANGES)?;
        if let Pending::Changes { changes, .. } = &mut pending {
            for (position, change) in std::mem::take(changes) {
                let is_relevant = match change.event {
                    // Before state machine version 12, `replica` marks a change received from another site. Do not send such a
                    // change back.
                    _ if change.replica.is_some() => false,
                    // A delete marker was removed. That matters only if it uncovers an object; otherwise replication would delete
                    // an object that the target has received since.
                    Event::Delete if change.subject.size.is_none() => change.current().is_some(),
                    // Ignore a change to an old version of a key whose newest version is an earlier delete marker. Replicating
                    // the key would delete whatever the target has under it now.
                    Event::Delete | Event::Tags | Event::TagsRemoved | Event::Retention | Event::LegalHold => {
                        query::newest(&view, self.id.0, &change.key)?
                            .is_none_or(|row| row.object().is_some() || row.revision() >= position)
                    }
                    _ => true,
                };
                changes.extend(is_relevant.then_some((position, change)));
            }
        }
        Ok(pending)
    }

    /// Retries failed keys and runs comparisons: on a request in the consumer's row, after a rollback, and daily.
    async fn serve_requests(&self) -> Result<(), WorkerError> {
        let mut next_daily_check = Instant::now();
        loop {
            let row = self.row(&self.deps.client.read_stale())?;
            if query::needs_comparison(&self.deps.client.read_stale(), (self.id.0, &self.id.1), &row)? {
                let row = self.row(&self.deps.client.read().await?)?;
                Box::pin(self.replace_obsolete_comparison(&row)).await?;
                continue;
            }
            if row.retry.is_none() && row.running_comparison().is_none() {
                if Instant::now() >= next_daily_check {
                    next_daily_check = Instant::now() + DAILY_CHECK_INTERVAL;
                    Box::pin(self.start_daily_comparison()).await?;
                }
                self.deps.client.idle().sleep(POLL_INTERVAL).await;
                continue;
            }
            // Read the row again linearizably, because the stale read may have missed the last report.
            let row = self.row(&self.deps.client.read().await?)?;
            if let Some(retry) = row.retry {
                let failures = query::failures(&self.deps.client.read_stale(), self.id.0, &self.id.1)?;
                let retries = failures.into_iter().map(|failure| async move {
                    let cause = Cause { trigger: Trigger::Retry, position: failure.position, time: failure.time };
                    self.replicate(&failure.key, cause).await
                });
                futures::future::try_join_all(retries).await?;
                self.report(|progress| progress.retried = Some(retry)).await?;
            } else if let Some(pass) = row.running_comparison() {
                for step in Box::pin(self.compare_page(&row, pass)).await? {
                    self.report(|progress| progress.comparison = Some(step)).await?;
                }
            }
        }
    }

    /// Waits until no other task works on the key.
    async fn lock_key<'k>(&'k self, key: &'k ObjectKey) -> KeyGuard<'k> {
        loop {
            let released = self.key_released.notified();
            if self.busy_keys.lock().insert(key.clone()) {
                return KeyGuard { worker: self, key };
            }
            released.await;
        }
    }
}

struct KeyGuard<'k> {
    worker: &'k Worker<'k>,
    key: &'k ObjectKey,
}

impl Drop for KeyGuard<'_> {
    fn drop(&mut self) {
        self.worker.busy_keys.lock().remove(self.key);
        self.worker.key_released.notify_waiters();
    }
}

/// Turns a page of changes into steps, keeping only the last change of each key. The cursor may safely pass an omitted change,
/// because the key's later change is still ahead in the feed.
fn steps_of(changes: Vec<(VersionId, ChangeRow)>, next: VersionId) -> Vec<Step> {
    let last: BTreeMap<_, _> = changes.iter().map(|(position, it)| ((&it.key, only_fills(it)), position)).collect();
    let kept = changes.iter().filter(|(position, it)| last[&(&it.key, only_fills(it))] == position);
    let step = |&(position, ref change): &(VersionId, ChangeRow)| {
        let trigger = if only_fills(change) { Trigger::Fill } else { Trigger::Change };
        Step::Key(change.key.clone(), Cause { trigger, position, time: change.time.displayed() }, position)
    };
    kept.map(step).chain([Step::Skip(next)]).collect()
}

/// Whether a change is of a kind for which the replica probably is up to date already, so that it gets `Trigger::Fill`. An
/// imported key may have come from the target itself. An ACL change is not replicated, and matters only because it can make a
/// rule select an existing object.
fn only_fills(change: &ChangeRow) -> bool {
    change.imported.is_some() || change.event == Event::Acl
}
