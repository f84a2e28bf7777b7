//! Finds the due tasks of one queue, and gives each account a step in turn.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use cairn_core::{BucketId, LogIndex, WallTime, watch};
use cairn_jobs::{Context, Job, JobError, Step};
use cairn_metadata::{Client, View, query};
use cairn_metadata_jobs::{Account, RoundRobin};
use cairn_repair::scan::scan_table;
use cairn_repair::{RepairError, RewriteContext};
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::commit_token::{CommitTokenKey, CommitTokenRow};
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::job::{JobRow, JobState};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Operation, Outcome, Rejection, Row, RowError, Table};
use tokio::time::{Instant, sleep_until, timeout};

use crate::job;
use crate::schedule::Schedules;
use crate::undo::UndoSnapshots;

/// The shortest time between two scans.
const JOB_INTERVAL: Duration = Duration::from_millis(150);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// A scan for due tasks yields after this many rows. Each full page also delays the next scan by one interval, which bounds the
/// time spent scanning.
const SCAN_PAGE_ROWS: usize = 512;

/// With two operations in a proposal, expiry keeps up with clients that fill every log entry.
const EXPIRIES_PER_STEP: usize = 2;

/// The most steps of snapshot schedules that one account gets per [`MAINTENANCE_INTERVAL`]. No other rate limit applies, because
/// schedules write to the log without any request. A snapshot takes up to three steps.
const SCHEDULE_STEPS_MAX: u32 = 50;

const TOKENS_PER_STEP: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Job(BucketId),
    Expire(BucketId),
    Schedule(BucketId),
    ExpireUndo(BucketId),
    ExpireTokens,
}

impl Task {
    fn bucket(&self) -> Option<BucketId> {
        match *self {
            Self::Job(bucket) | Self::Expire(bucket) | Self::Schedule(bucket) | Self::ExpireUndo(bucket) => {
                Some(bucket)
            }
            Self::ExpireTokens => None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Queue {
    Jobs,
    Maintenance,
}

/// The result of a scan.
#[derive(Debug, Default)]
struct Due {
    tasks: BTreeSet<Task>,
    /// Whether history must be released early because space is low.
    low_on_space: bool,
    full_pages: u32,
}

pub(crate) struct HistoryWorker {
    context: RewriteContext,
    kind: Queue,
    applied: watch::Receiver<LogIndex>,
    queue: RoundRobin<Task>,
    /// The tasks that have failed, and when they are retried.
    postponed: BTreeMap<Task, Instant>,
    schedules: Schedules,
    undo_snapshots: UndoSnapshots,
    was_low_on_space: bool,
    /// `None` before the first scan.
    next_scan: Option<Instant>,
}

impl Job for HistoryWorker {
    type Cursor = ();
    const STOPS_MID_STEP: bool = true;

    /// Scans, and then works until the next scan is due.
    async fn step(&mut self, cx: &Context, _: &mut ()) -> Result<Step, JobError> {
        self.applied.mark_seen();
        let Due { mut tasks, low_on_space, full_pages } = self.scan().await?;
        self.postponed.retain(|_, until| *until > Instant::now());
        tasks.retain(|task| !self.postponed.contains_key(task));
        self.queue.refresh(&self.context.stripes.client.read_stale(), tasks, Task::bucket)?;
        if !std::mem::replace(&mut self.was_low_on_space, low_on_space) && low_on_space {
            tracing::warn!("drives are low on space: bucket history is kept only for its guaranteed age");
        }
        let interval = match self.kind {
            Queue::Jobs => JOB_INTERVAL,
            Queue::Maintenance => MAINTENANCE_INTERVAL,
        };
        let next_scan = *self.next_scan.insert(Instant::now() + interval * (1 + full_pages));
        let mut schedule_steps = BTreeMap::<Account, u32>::new();
        let mut throttled = Vec::new();
        while let Some((account, task)) = self.queue.pop() {
            if let Task::Schedule(_) = task {
                let steps = schedule_steps.entry(account).or_default();
                *steps += 1;
                if *steps > SCHEDULE_STEPS_MAX * (1 + full_pages) {
                    throttled.push((account, task));
                    continue;
                }
            }
            match self.advance(task, low_on_space).await {
                Ok(true) => {
                    cx.report(&Step::More);
                    self.queue.push_back(account, task);
                }
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(?task, error = &error as &dyn std::error::Error, "a history task failed; retrying");
                    cx.count_failure(&cairn_jobs::error_chain(&error));
                    self.postponed.insert(task, Instant::now() + self.context.config.retry_delay);
                }
            }
            if Instant::now() >= next_scan || !cx.may_continue() {
                break;
            }
        }
        let step = match (self.queue.is_empty(), self.postponed.is_empty()) {
            (false, _) => Step::More,
            (true, false) => Step::Blocked("a task has failed, and will be retried".to_owned()),
            (true, true) => Step::Idle,
        };
        throttled.into_iter().rev().for_each(|(account, task)| self.queue.push_front(account, task));
        Ok(step)
    }

    async fn wait(&mut self) {
        let Some(next_scan) = self.next_scan else { return };
        sleep_until(next_scan).await;
        if !self.postponed.is_empty() || !self.queue.is_empty() {
            return;
        }
        // Wake an idle server when a snapshot is due. Otherwise the snapshot would wait for the next write and include it.
        if self.client().idle().is_enabled()
            && let Some(delay) = self.schedules.until_next_period(self.client().estimated_time())
            && timeout(delay, self.applied.clone().changed()).await.is_err()
        {
            self.client().idle().record_activity();
        }
        if self.applied.changed().await.is_err() {
            // The metadata store has shut down, so wait until this job is stopped too.
            std::future::pending::<()>().await;
        }
    }
}

impl HistoryWorker {
    pub(crate) fn new(context: RewriteContext, kind: Queue) -> Self {
        Self {
            applied: context.stripes.client.watch_applied(),
            context,
            kind,
            queue: RoundRobin::default(),
            postponed: BTreeMap::new(),
            schedules: Schedules::default(),
            undo_snapshots: UndoSnapshots::default(),
            was_low_on_space: false,
            next_scan: None,
        }
    }

    fn client(&self) -> &Client {
        &self.context.stripes.client
    }

    async fn scan(&mut self) -> Result<Due, RepairError> {
        let client = self.client();
        let mut due = Due::default();
        let confirmed = client.confirmed_time();
        let now = client.applied_time();
        let view = client.read_stale().into_rows_only();
        match self.kind {
            Queue::Jobs => {
                let visit = |bucket, job: JobRow| {
                    due.tasks.extend((job.state == JobState::Running).then_some(Task::Job(bucket)));
                    Ok(())
                };
                due.full_pages = for_each_bucket(&view, visit).await?;
            }
            Queue::Maintenance => {
                let is_low = self.is_low_on_space()?;
                let known = std::mem::take(&mut self.schedules);
                let visit = |bucket, history: HistoryRow| {
                    due.low_on_space = is_low;
                    let expires = query::history_has_work(&view, (bucket, &history), confirmed, is_low)?;
                    due.tasks.extend(expires.then_some(Task::Expire(bucket)));
                    let is_scheduled = self.schedules.may_be_due(&known, &view, bucket, &history, now)?;
                    due.tasks.extend(is_scheduled.then_some(Task::Schedule(bucket)));
                    let is_unchecked = self.undo_snapshots.may_be_due(bucket, &history, confirmed);
                    due.tasks.extend(is_unchecked.then_some(Task::ExpireUndo(bucket)));
                    Ok(())
                };
                due.full_pages = for_each_bucket(&view, visit).await?;
                due.tasks.extend((!expired_tokens(&view, confirmed, 1)?.is_empty()).then_some(Task::ExpireTokens));
            }
        }
        Ok(due)
    }

    /// Whether history must be released early. That cannot be undone, so a single full drive does not count as long as the other
    /// drives can take whole stripes.
    fn is_low_on_space(&self) -> Result<bool, RepairError> {
        let positions = self.context.stripes.topology.layout()?.geometry(ProfileId::STANDARD).positions();
        Ok(self.client().is_full() || self.context.lacks_space(ProfileId::STANDARD, positions)?)
    }

    /// Returns whether the task needs another step.
    async fn advance(&mut self, task: Task, low_on_space: bool) -> Result<bool, RepairError> {
        let view = self.client().read().await?;
        let (now, confirmed) = (self.client().applied_time(), self.client().confirmed_time());
        let on = |bucket, changes: Vec<_>| changes.into_iter().map(|it| Operation::History(bucket, it)).collect();
        let operations: Vec<Operation> = match task {
            Task::Job(bucket) => on(bucket, job::next_step(&view, bucket)?),
            Task::Expire(bucket) => on(bucket, vec![HistoryChange::Expire { low_on_space }; EXPIRIES_PER_STEP]),
            Task::Schedule(bucket) => on(bucket, self.schedules.next_step(&view, bucket, now)?),
            Task::ExpireUndo(bucket) => on(bucket, self.undo_snapshots.next_step(&view, bucket, confirmed)?),
            Task::ExpireTokens => {
                let keys = expired_tokens(&view, confirmed, TOKENS_PER_STEP)?;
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
    let mut from = vec![R::TABLE as u8];
    let mut full_pages = 0;
    loop {
        let mut count = 0;
        let mut next = None;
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

/// The keys of up to `limit` expired commit tokens. The table is sorted by age, so the scan ends at the first unexpired one.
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
