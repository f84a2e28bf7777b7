//! The background work of bucket history, done by the holder of the lease.
//!
//! ```text
//! an entry was applied -> scan the job rows     -> rewinds and forks              -+-> a step for each account, in turn
//!                      -> scan the history rows -> expiry, schedules, old tokens  -+
//! ```
//! The two rows of the diagram have separate queues, so that a job never waits for the expiry of many buckets. All progress is in
//! the rows and all times are the log's, so nothing becomes due between two entries, and the next leader continues at once.
//! Pausing repair does not stop this work, which moves no data.

mod job;
mod schedule;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use cairn_core::{BucketId, WallTime};
use cairn_metadata::{Client, View, query};
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::commit_token::{CommitTokenKey, CommitTokenRow};
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::job::{JobRow, JobState};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Operation, Outcome, Rejection, Row, RowError, Table};
use tokio::time::{Instant, sleep_until};

use crate::error::RepairError;
use crate::execute::compact::RewriteContext;
use crate::lease;
use crate::recovery::is_recovering;
use crate::round_robin::{Account, RoundRobin};
use crate::scan::scan_table;
use crate::throttle::headroom::Headroom;
use schedule::Schedules;

/// The shortest time between two scans.
const JOB_INTERVAL: Duration = Duration::from_millis(150);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// A scan yields after this many rows. Each such page also adds an interval, so scans take a bounded share of the time.
const SCAN_PAGE_ROWS: usize = 512;

/// With two operations in a proposal, expiry keeps up with clients that fill every log entry.
const EXPIRIES_PER_STEP: usize = 2;

/// Schedules write to the log without any request, so no rate limit covers them. This is the limit for one account in one
/// [`MAINTENANCE_INTERVAL`]. A snapshot takes up to three steps.
const SCHEDULE_STEPS_MAX: u32 = 50;

const TOKENS_PER_STEP: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Job(BucketId),
    Expire(BucketId),
    Schedule(BucketId),
    ExpireTokens,
}

impl Task {
    fn bucket(&self) -> Option<BucketId> {
        match *self {
            Self::Job(bucket) | Self::Expire(bucket) | Self::Schedule(bucket) => Some(bucket),
            Self::ExpireTokens => None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Queue {
    Jobs,
    Maintenance,
}

/// The result of a scan.
#[derive(Debug, Default)]
struct Due {
    tasks: BTreeSet<Task>,
    /// Whether history must yield to a lack of space.
    low_on_space: bool,
    full_pages: u32,
}

pub(crate) struct HistoryWorker(pub(crate) RewriteContext);

impl HistoryWorker {
    pub(crate) async fn run(self) {
        let jobs = self.serve(Queue::Jobs, JOB_INTERVAL);
        let maintenance = self.serve(Queue::Maintenance, MAINTENANCE_INTERVAL);
        self.0.stop.run_until_cancelled(futures::future::join(jobs, maintenance)).await;
    }

    fn client(&self) -> &Client {
        &self.0.stripes.client
    }

    async fn serve(&self, kind: Queue, interval: Duration) {
        let (mut applied, retry_delay) = (self.client().watch_applied(), self.0.config.retry_delay);
        let mut queue = RoundRobin::new();
        let mut postponed = BTreeMap::<Task, Instant>::new();
        let mut schedules = Schedules::default();
        let mut was_low_on_space = false;
        loop {
            applied.mark_seen();
            let scanned = self.scan(kind, &mut schedules).await.and_then(|mut due| {
                postponed.retain(|_, until| *until > Instant::now());
                due.tasks.retain(|task| !postponed.contains_key(task));
                queue.refresh(&self.client().read_stale(), std::mem::take(&mut due.tasks), Task::bucket)?;
                Ok(due)
            });
            let Due { low_on_space, full_pages, .. } = match scanned {
                Ok(due) => due,
                Err(error) => {
                    tracing::warn!(error = &error as &dyn std::error::Error, "cannot read bucket history; retrying");
                    tokio::time::sleep(retry_delay).await;
                    continue;
                }
            };
            if !std::mem::replace(&mut was_low_on_space, low_on_space) && low_on_space {
                tracing::warn!("drives are low on space: bucket history is kept only for its guaranteed age");
            }
            let next_scan = Instant::now() + interval * (1 + full_pages);
            let mut schedule_steps = BTreeMap::<Account, u32>::new();
            let mut throttled = Vec::new();
            while let Some((account, task)) = queue.pop() {
                if let Task::Schedule(_) = task {
                    let steps = schedule_steps.entry(account).or_default();
                    *steps += 1;
                    if *steps > SCHEDULE_STEPS_MAX * (1 + full_pages) {
                        throttled.push((account, task));
                        continue;
                    }
                }
                match self.step(task, low_on_space, &mut schedules).await {
                    Ok(true) => queue.push_back(account, task),
                    Ok(false) => {}
                    Err(error) => {
                        tracing::warn!(
                            ?task,
                            error = &error as &dyn std::error::Error,
                            "a history task failed; retrying"
                        );
                        postponed.insert(task, Instant::now() + retry_delay);
                    }
                }
                if Instant::now() >= next_scan {
                    break;
                }
            }
            if queue.is_empty() {
                sleep_until(next_scan).await;
                if postponed.is_empty() && throttled.is_empty() && applied.changed().await.is_err() {
                    return;
                }
            }
            throttled.into_iter().rev().for_each(|(account, task)| queue.push_front(account, task));
        }
    }

    async fn scan(&self, kind: Queue, schedules: &mut Schedules) -> Result<Due, RepairError> {
        let (client, mut due) = (self.client(), Due::default());
        if !lease::is_held(client)? {
            return Ok(due);
        }
        let (confirmed, now) = (client.confirmed_time(), client.applied_time());
        let view = client.read_stale().into_rows_only();
        match kind {
            Queue::Jobs => {
                let visit = |bucket, job: JobRow| {
                    due.tasks.extend((job.state == JobState::Running).then_some(Task::Job(bucket)));
                    Ok(())
                };
                due.full_pages = for_each_bucket(&view, visit).await?;
            }
            // The operator must first be able to repeat the snapshots and the changes of settings that were lost.
            Queue::Maintenance if is_recovering(client)? => {}
            Queue::Maintenance => {
                let (is_low, known) = (self.is_low_on_space()?, std::mem::take(schedules));
                let visit = |bucket, history: HistoryRow| {
                    due.low_on_space = is_low;
                    let expires = query::history_has_work(&view, (bucket, &history), confirmed, is_low)?;
                    due.tasks.extend(expires.then_some(Task::Expire(bucket)));
                    let is_scheduled = schedules.may_be_due(&known, &view, (bucket, &history), now)?;
                    due.tasks.extend(is_scheduled.then_some(Task::Schedule(bucket)));
                    Ok(())
                };
                due.full_pages = for_each_bucket(&view, visit).await?;
                due.tasks.extend((!expired_tokens(&view, confirmed, 1)?.is_empty()).then_some(Task::ExpireTokens));
            }
        }
        Ok(due)
    }

    /// History cannot be brought back, so one full drive is no reason to release it while the others can take whole stripes.
    fn is_low_on_space(&self) -> Result<bool, RepairError> {
        let headroom = Headroom::of_profile(&self.0.stripes, ProfileId::STANDARD, 0)?;
        let positions = self.0.stripes.topology.layout()?.geometry(ProfileId::STANDARD).positions();
        Ok(self.client().is_full() || headroom.is_exhausted(positions))
    }

    /// Returns whether the task needs another step.
    async fn step(&self, task: Task, low_on_space: bool, schedules: &mut Schedules) -> Result<bool, RepairError> {
        let (view, now) = (self.client().read().await?, self.client().applied_time());
        let on = |bucket, changes: Vec<_>| changes.into_iter().map(|it| Operation::History(bucket, it)).collect();
        let operations: Vec<Operation> = match task {
            Task::Job(bucket) => on(bucket, job::next_step(&view, bucket)?),
            Task::Expire(bucket) => on(bucket, vec![HistoryChange::Expire { low_on_space }; EXPIRIES_PER_STEP]),
            Task::Schedule(bucket) => on(bucket, schedules.next_step(&view, bucket, now)?),
            Task::ExpireTokens => {
                let keys = expired_tokens(&view, self.client().confirmed_time(), TOKENS_PER_STEP)?;
                (!keys.is_empty()).then_some(Operation::ExpireCommitTokens(keys)).into_iter().collect()
            }
        };
        drop(view);
        match self.client().propose(operations).await?.pop() {
            // A job was cancelled, or another daemon has taken the step.
            None | Some(Outcome::Rejected(Rejection::Conflict)) => Ok(false),
            Some(Outcome::Rejected(rejection)) => Err(RepairError::Rejected(rejection)),
            Some(outcome) => Ok(outcome == Outcome::Unfinished || !matches!(task, Task::Expire(_))),
        }
    }
}

/// Visits a table that has one row for each bucket. Returns the number of full pages.
async fn for_each_bucket<R: Row<Key = BucketId>>(
    view: &View,
    mut visit: impl FnMut(BucketId, R) -> Result<(), RowError>,
) -> Result<u32, RowError> {
    let (mut from, mut full_pages) = (vec![R::TABLE as u8], 0);
    loop {
        let (mut count, mut next) = (0, None);
        scan_table(view, R::TABLE, &from, &mut |key, row| {
            if count == SCAN_PAGE_ROWS {
                next = Some(key.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            count += 1;
            visit(R::parse_key(key)?, row).map(ControlFlow::Continue)
        })?;
        let Some(next) = next else { return Ok(full_pages) };
        (from, full_pages) = (next, full_pages + 1);
        tokio::task::yield_now().await;
    }
}

/// The tokens sort by age.
fn expired_tokens(view: &View, now: WallTime, limit: usize) -> Result<Vec<CommitTokenKey>, RowError> {
    let clock = ClockRow::read(view)?;
    let mut keys = Vec::new();
    CommitTokenRow::scan(view, &[Table::CommitToken as u8], |key, _| {
        if keys.len() == limit || !CommitTokenRow::is_expired(&key, &clock, now) {
            return ControlFlow::Break(());
        }
        keys.push(key);
        ControlFlow::Continue(())
    })?;
    Ok(keys)
}
