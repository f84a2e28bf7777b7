//! The worker of a notification consumer, which delivers one bucket's events to one target, in order and at least once.
//!
//! ```text
//! change rows after the position -> select by the rules -> publish a batch -> move the position --once a second--> cursor
//! ```
//! Only one batch is in flight, and the position moves only after its acknowledgment. A successor starts at the cursor, so it may
//! repeat events, but the first arrivals of all events are in order.

use std::time::Duration;

use cairn_core::share::Share;
use cairn_core::{BucketId, VersionId};
use cairn_metadata::query::{self, Pending};
use cairn_objects::event::{Dialect, EventFormat};
use cairn_state_machine::operation::{ConsumerChange, ConsumerProgress, PROGRESS_KEYS_MAX};
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::rows::consumer::{ConsumerRow, FailureRow};
use cairn_state_machine::{Operation, Outcome, Rejection, Row};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::Deps;
use crate::backoff::Backoff;
use crate::error::{TargetError, WorkerError};
use crate::publish::Message;
use crate::target::Target;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// While a target stays down, a change of its error message is written to the consumer's row at most this often.
const ERROR_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// How long events accumulate after a batch that was not full.
const LINGER: Duration = Duration::from_millis(50);

/// How often an idle worker checks for a gap in the feed or for the bucket's deletion. It must poll, because neither adds a
/// change row that would wake it.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// Returns when the consumer is gone, or when another worker has moved its cursor.
pub(crate) async fn run(deps: &Deps, target: &Target, bucket: BucketId) -> Result<(), WorkerError> {
    let id = (bucket, target.name.clone());
    let Some(row) = ConsumerRow::get(&deps.client.read().await?, &id)? else { return Ok(()) };
    let worker = Worker {
        deps,
        target,
        share: Share::of_account(row.account.0),
        id,
        created: row.created,
        progress: watch::Sender::new(ConsumerProgress {
            error: row.error.clone().map(|it| it.reason),
            ..ConsumerProgress::new(&row)
        }),
    };
    tokio::select! {
        biased;
        result = worker.report() => result,
        result = worker.deliver() => result,
    }
}

struct Worker<'a> {
    deps: &'a Deps,
    target: &'a Target,
    share: Share,
    id: (BucketId, String),
    /// Distinguishes this consumer from a later one with the same id.
    created: VersionId,
    /// The progress that is not yet in the consumer's row. `to` is the worker's position in the change feed.
    progress: watch::Sender<ConsumerProgress>,
}

/// What to do after one attempt.
enum Next {
    Continue,
    Linger,
    WaitForChange,
    BackOff(String),
    Stop,
}

impl Worker<'_> {
    /// Takes the bucket's name from the row each time, because the bucket may be undeleted under another name.
    fn format(&self, row: &ConsumerRow) -> EventFormat {
        EventFormat::new(Dialect::Aws, self.deps.region.as_deref(), row.bucket_name.as_str(), &row.account.to_string())
    }

    async fn deliver(&self) -> Result<(), WorkerError> {
        let (mut changes, mut progress) = (self.deps.client.watch_changes(self.id.0), self.progress.subscribe());
        let (mut backoff, mut limit) = (Backoff::new(self.deps.entropy.clone()), self.target.settings.batch_size());
        loop {
            drop(progress.wait_for(|it| it.failed.len() < PROGRESS_KEYS_MAX).await);
            let next = self.attempt(&mut limit).await?;
            let error = if let Next::BackOff(reason) = &next { Some(reason.clone()) } else { None };
            if error.is_none() {
                backoff.reset();
            }
            self.progress.send_modify(|progress| progress.error = error);
            match next {
                Next::Continue => tokio::task::yield_now().await,
                Next::Linger => sleep(LINGER).await,
                Next::WaitForChange => {
                    if let Ok(Err(_closed)) = timeout(IDLE_INTERVAL, changes.changed()).await {
                        return Ok(());
                    }
                }
                Next::BackOff(_) => backoff.wait().await,
                Next::Stop => return Ok(()),
            }
        }
    }

    /// Sends the next batch of at most `limit` events. If the target refuses the batch, `limit` is halved, until the refused
    /// event is alone and can be skipped. It grows again after each success.
    async fn attempt(&self, limit: &mut usize) -> Result<Next, WorkerError> {
        let _slot = self.target.slots.acquire(self.share, 1).await;
        let ((bucket, name), position) = (&self.id, self.progress.borrow().to);
        let (row, pending) = {
            let view = self.deps.client.read_stale();
            let row = ConsumerRow::get(&view, &self.id)?.filter(|row| row.created == self.created);
            let Some(row) = row else { return Ok(Next::Stop) };
            let pending = query::pending(&view, (*bucket, name, &row), position, *limit)?;
            (row, pending)
        };
        self.progress.send_modify(|progress| progress.configured = row.configured);
        match pending {
            Pending::Idle => Ok(Next::WaitForChange),
            Pending::Revoked => Ok(Next::BackOff(format!("target {name} no longer admits this bucket"))),
            Pending::Gap { next } => {
                let term = query::term_of_gap(&self.deps.client.read_stale(), *bucket, next)?;
                let record = self.format(&row).gap(term, next, self.deps.clock.wall());
                match self.publish(&row, &[Message { id: format!("{name}.{bucket}.{next}.gap"), record }]).await {
                    // Record the gap in the consumer's row even if the target refuses the gap event.
                    Ok(()) | Err(TargetError::Refused(_)) => {
                        self.progress.send_modify(|it| (it.to, it.gap) = (next, true))
                    }
                    Err(error) => return Ok(Next::BackOff(error.to_string())),
                }
                Ok(Next::Linger)
            }
            Pending::Changes { changes, next } => Ok(self.send_changes(&row, (changes, next), limit).await),
        }
    }

    async fn send_changes(
        &self,
        row: &ConsumerRow,
        (changes, next): (Vec<(VersionId, ChangeRow)>, VersionId),
        limit: &mut usize,
    ) -> Next {
        let (bucket, name) = &self.id;
        let format = self.format(row);
        let select = |(position, change): &(VersionId, ChangeRow)| {
            let record = format.change(&row.notification_rule(change)?.id, *position, change);
            Some(((*position, change.key.clone()), Message { id: format!("{name}.{bucket}.{position}"), record }))
        };
        let (selected, messages): (Vec<_>, Vec<_>) = changes.iter().filter_map(select).unzip();
        let sent = if messages.is_empty() { Ok(()) } else { self.publish(row, &messages).await };
        let is_full = changes.len() >= *limit;
        match (sent, &selected[..]) {
            (Ok(()), _) => {
                *limit = (*limit * 2).min(self.target.settings.batch_size());
                self.progress.send_modify(|progress| {
                    progress.to = next;
                    progress.delivered += messages.len() as u64;
                    progress.bytes += messages.iter().map(|message| message.record.len() as u64).sum::<u64>();
                });
            }
            (Err(TargetError::Refused(reason)), [(position, key)]) => self.progress.send_modify(|progress| {
                progress.to = next;
                progress.failed.push(FailureRow::new(key.clone(), *position, reason));
            }),
            (Err(TargetError::Refused(_)), _) => {
                *limit = changes.len() / 2;
                return Next::Continue;
            }
            (Err(error), _) => return Next::BackOff(error.to_string()),
        }
        if is_full { Next::Continue } else { Next::Linger }
    }

    async fn publish(&self, row: &ConsumerRow, messages: &[Message]) -> Result<(), TargetError> {
        let (publisher, attempt) = (self.target.publisher()?, self.target.breaker.admit().await);
        let sent = publisher.publish(row.bucket_name.as_str(), messages).await;
        match sent {
            Ok(()) | Err(TargetError::Refused(_)) => attempt.succeeded(),
            Err(_) => attempt.failed(),
        }
        sent
    }

    /// Writes the progress to the consumer's row. It runs beside the delivery, which therefore never waits for a commit.
    async fn report(&self) -> Result<(), WorkerError> {
        let mut unreported = self.progress.subscribe();
        let (mut error, mut reported_at) = (unreported.borrow().error.clone(), Instant::now());
        loop {
            let is_due = |it: &ConsumerProgress| {
                it.to != it.from
                    || it.error.is_some() != error.is_some()
                    || it.error != error && reported_at.elapsed() >= ERROR_REPORT_INTERVAL
            };
            let progress = unreported.wait_for(is_due).await.expect("the worker has the sender").clone();
            self.progress.send_modify(|it| {
                it.failed.clear();
                (it.from, it.gap, it.delivered, it.bytes) = (it.to, false, 0, 0);
            });
            if let (None, Some(reason)) = (&error, &progress.error) {
                tracing::warn!(bucket = %self.id.0, target = self.id.1, reason, "cannot deliver events; retrying");
            }
            (error, reported_at) = (progress.error.clone(), Instant::now());
            let advance =
                Operation::Consumer(self.id.0, self.id.1.clone(), ConsumerChange::Advance(Box::new(progress)));
            match self.deps.client.propose(vec![advance]).await?.pop() {
                Some(Outcome::Rejected(Rejection::Conflict)) => return Ok(()),
                Some(Outcome::Rejected(rejection)) => return Err(rejection.into()),
                _ => sleep(REPORT_INTERVAL).await,
            }
        }
    }
}
