//! Replication of one bucket to an S3 target (ADR 0094). A change only marks its key; the key's current state is sent.
//!
//! ```text
//! change rows ------+
//! comparison -------+-> one task per key: HEAD the replica, read the key, send or delete -> report -> consumer row
//! failures to retry +
//! ```

mod compare;
mod crossing;
mod error;
mod key;
mod marker;
mod report;
mod resume;
mod state;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::{Mutex, MutexGuard};
use cairn_core::share::Share;
use cairn_core::{BucketId, ObjectKey, VersionId};
use cairn_metadata::query::{self, Pending};
use cairn_s3_client::RemoteBucket;
use cairn_state_machine::rows::change::{ChangeRow, Event};
use cairn_state_machine::rows::consumer::{ConsumerRow, ReplicaUpload};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::rows::replication::Stamp;
use cairn_state_machine::{Rejection, Row, RowSource};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::Notify;

use self::key::{Cause, Repair};
use self::marker::Marker;
use self::report::Reporter;
use crate::Deps;
use crate::error::{TargetError, WorkerError};
use crate::target::Target;
use crate::window::Window;

/// How many keys of one bucket are worked on at a time, whatever their size and the latency.
const FIXED_PLACES: usize = 16;

/// How many changes are read at a time. Of those with the same key, only the last is processed.
const PAGE_CHANGES: usize = 512;

/// How many keys may be completed ahead of one that is slow.
const AHEAD_KEYS_MAX: usize = 1024;

/// How often the worker looks for a comparison or a retry to start.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

struct Worker<'a> {
    deps: &'a Deps,
    target: &'a Target,
    share: Share,
    remote: RemoteBucket,
    id: (BucketId, String),
    /// The position of the rules that the worker has started with.
    configured: VersionId,
    reporter: Reporter,
    marker: Marker,
    window: Arc<Window>,
    /// As in the consumer's row.
    uploads: tokio::sync::Mutex<Vec<ReplicaUpload>>,
    busy_keys: Mutex<BTreeSet<ObjectKey>>,
    key_released: Notify,
}

/// Runs until it is dropped, or until the rules change.
pub(crate) async fn run(deps: &Deps, target: &Target, bucket: BucketId) -> Result<(), WorkerError> {
    let (id, view) = ((bucket, target.name.clone()), deps.client.read().await?);
    let Some(row) = ConsumerRow::get(&view, &id)? else { return Ok(()) };
    let pending = query::pending(&view, (bucket, &target.name, &row), row.cursor, 1)?;
    drop(view);
    let client = target.s3()?;
    let name = client.url().bucket.as_deref();
    let refusal = match (name, &pending) {
        (None, _) => Some(format!(
            "the target's URL names no bucket; correct it with `cairn target add {} s3 URL --replace` and its credentials \
             (URL is that of the replica's bucket)",
            target.name
        )),
        (_, Pending::Revoked) => Some("the target no longer admits this bucket".to_owned()),
        _ => None,
    };
    let share = Share::of_account(row.account.0);
    let worker = Worker {
        deps,
        target,
        share,
        remote: client.bucket(name.unwrap_or_default()),
        id,
        configured: row.configured,
        reporter: Reporter::new(row.cursor, row.error.map(|error| error.reason)),
        marker: Marker::new(row.marker.unwrap_or_default().witnesses),
        window: Window::new(FIXED_PLACES, Some(client.clone()), deps.window_pool.clone(), share),
        uploads: row.uploads.unwrap_or_default().into(),
        busy_keys: Mutex::default(),
        key_released: Notify::new(),
    };
    if let Some(reason) = refusal {
        worker.report(|progress| progress.error = Some(reason.clone())).await?;
        return Err(TargetError::invalid(reason).into());
    }
    let result = tokio::select! {
        biased;
        result = worker.report_periodically() => result,
        result = worker.watch_marker() => result,
        result = worker.follow_changes(row.cursor) => result,
        result = worker.serve_requests() => result,
    };
    match result {
        Err(WorkerError::Rejected(Rejection::Conflict | Rejection::LeaseHeld)) => Ok(()),
        result => result,
    }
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
        let row = ConsumerRow::get(rows, &self.id)?.filter(|row| row.configured == self.configured);
        Ok(row.ok_or(Rejection::Conflict)?)
    }

    fn pending(&self, rows: &impl RowSource, after: VersionId, limit: usize) -> Result<Pending, WorkerError> {
        Ok(query::pending(rows, (self.id.0, &self.id.1, &self.row(rows)?), after, limit)?)
    }

    /// Processes keys concurrently, and advances the cursor over the completed prefix.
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
            for (position, mut change) in std::mem::take(changes) {
                let newest = query::newest(&view, self.id.0, &change.key)?;
                let is_received = newest.as_ref().is_some_and(ObjectRow::is_replica);
                let is_relevant = match change.event {
                    // Without versioning, this cancels the key's earlier changes.
                    Event::Delete if change.replica.is_some() => !is_received,
                    // Any other received change needs a step only if it may resolve a failure.
                    _ if change.replica.is_some() => {
                        change.replica = None;
                        let is_busy = self.busy_keys().contains(&change.key);
                        is_received
                            && (is_busy || self.is_listed_as_crossed(&change.key)?)
                            && changes.iter().all(|(_, kept)| kept.key != change.key)
                    }
                    // A change beneath a replica must not take the place of an earlier one, which may have crossed that replica.
                    _ if is_received && newest.as_ref().is_some_and(|row| row.revision() <= position) => false,
                    // ACLs are not replicated, but a site that kept a raised stamp to itself would refuse the other's changes.
                    Event::Acl => newest.is_some_and(|row| row.stamp().last_position() == position),
                    // Removing a delete marker that hid nothing must not delete what another site has written since.
                    Event::Delete if change.subject.size.is_none() => change.current().is_some(),
                    // A change beneath a marker must not take the place of the one that sends the marker.
                    Event::Delete | Event::Tags | Event::TagsRemoved | Event::Retention | Event::LegalHold => {
                        is_received
                            || !newest
                                .is_some_and(|row| row.object().is_none() && row.stamp().last_position() < position)
                    }
                    _ => true,
                };
                changes.extend(is_relevant.then_some((position, change)));
            }
        }
        Ok(pending)
    }

    /// Retries failures and runs comparisons, when the row or a rollback asks for them.
    async fn serve_requests(&self) -> Result<(), WorkerError> {
        loop {
            let row = self.row(&self.deps.client.read_stale())?;
            if query::needs_comparison(&self.deps.client.read_stale(), self.id.0, &row)? {
                Box::pin(self.replace_comparison()).await?;
                continue;
            }
            if row.retry.is_none() && row.running_comparison().is_none() {
                self.deps.client.idle().sleep(POLL_INTERVAL).await;
                continue;
            }
            // The local rows may not have the last report yet.
            let row = self.row(&self.deps.client.read().await?)?;
            if let Some(retry) = row.retry {
                let failures = query::failures(&self.deps.client.read_stale(), self.id.0, &self.id.1)?;
                let retries = failures
                    .into_iter()
                    .map(|failure| async move { self.replicate(&failure.key, Cause::Change(failure.stamp())).await });
                futures::future::try_join_all(retries).await?;
                self.report(|progress| progress.retried = Some(retry)).await?;
            } else if let Some(pass) = row.running_comparison() {
                for step in Box::pin(self.compare_page(&row, pass)).await? {
                    self.report(|progress| progress.comparison = Some(step)).await?;
                }
            }
        }
    }

    fn busy_keys(&self) -> MutexGuard<'_, BTreeSet<ObjectKey>> {
        self.busy_keys.lock()
    }

    /// Waits until no other task works on the key.
    async fn lock_key<'k>(&'k self, key: &'k ObjectKey) -> KeyGuard<'k> {
        loop {
            let released = self.key_released.notified();
            if self.busy_keys().insert(key.clone()) {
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
        self.worker.busy_keys().remove(self.key);
        self.worker.key_released.notify_waiters();
    }
}

/// The cursor may pass a change that is left out, because a later one of its key remains in the feed.
fn steps_of(changes: Vec<(VersionId, ChangeRow)>, next: VersionId) -> Vec<Step> {
    let last: BTreeMap<_, _> = changes.iter().map(|(position, it)| ((&it.key, it.imported), position)).collect();
    let own = changes.iter().filter(|(position, it)| last[&(&it.key, it.imported)] == position && it.replica.is_none());
    let step = |&(position, ref change): &(VersionId, ChangeRow)| {
        let stamp = Stamp::new(change.stamp_time.unwrap_or(change.time.displayed()), position);
        // The target may be the source of the migration, and have the object already.
        let cause =
            if change.imported.is_some() { Cause::Comparison(stamp, Repair::Objects) } else { Cause::Change(stamp) };
        Step::Key(change.key.clone(), cause, position)
    };
    own.map(step).chain([Step::Skip(next)]).collect()
}
