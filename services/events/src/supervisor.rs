//! The job that runs a worker for each bucket and target. It runs beside every gateway. For transfers that are spread over the
//! gateways, it takes this node's share of the buckets; for the others, it takes all buckets while it holds the events lease.
//!
//! A worker reads its own row, and can be dropped at any await. When it returns, it is started again after a delay. A worker that
//! another node has replaced may still send a request, but the state machine rejects its progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{BucketId, LogIndex};
use cairn_jobs::{Context, Job, JobError, Step};
use cairn_metadata::View;
use cairn_state_machine::rows::session::{Lease, LeaseRow};
use cairn_state_machine::rows::target::TargetRow;
use cairn_state_machine::{Operation, Row, RowError};
use futures::FutureExt;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::Deps;
use crate::backoff::Backoff;
use crate::error::{TargetError, WorkerError};
use crate::owners::Owners;
use crate::target::Target;

/// How often the job looks for a free lease and for new work.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// If a worker has run for this long before it returns, its restart backoff is reset.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// A kind of transfer between buckets and targets.
pub trait Transfer: Clone + Send + Sync + 'static {
    /// Whether the buckets are spread over the gateways.
    fn is_spread(&self) -> bool;

    fn find_work(&self, rows: &View) -> Result<Work, RowError>;

    fn run(&self, deps: &Deps, assignment: &Assignment) -> impl Future<Output = Result<(), WorkerError>> + Send;
}

#[derive(Debug, Default)]
pub struct Work {
    /// The buckets of each target, with their errors.
    buckets: BTreeMap<String, BTreeMap<BucketId, Option<String>>>,
    /// If set, why some of the transfers must not run.
    pub(crate) problem: Option<String>,
}

impl Work {
    /// `error` is what the worker has recorded in its row.
    pub fn add(&mut self, target: String, bucket: BucketId, error: Option<String>) {
        self.buckets.entry(target).or_default().insert(bucket, error);
    }

    fn retain_local(&mut self, rows: &View, owners: &Owners) -> Result<(), RowError> {
        for (name, buckets) in &mut self.buckets {
            let target = TargetRow::get(rows, name)?;
            buckets.retain(|bucket, _| target.as_ref().is_some_and(|target| owners.is_local(name, target, *bucket)));
        }
        self.buckets.retain(|_, buckets| !buckets.is_empty());
        Ok(())
    }

    fn first_error(&self) -> Option<String> {
        self.buckets.iter().find_map(|(target, buckets)| {
            buckets.values().flatten().next().map(|error| format!("target {target}: {error}"))
        })
    }
}

#[derive(Debug, Clone)]
pub struct Assignment {
    pub bucket: BucketId,
    pub target_name: String,
    pub target: Result<Arc<Target>, TargetError>,
}

#[derive(Debug)]
pub struct Supervisor<T> {
    transfer: T,
    deps: Deps,
    targets: BTreeMap<String, Running>,
}

/// A target and its workers.
#[derive(Debug)]
struct Running {
    changed: LogIndex,
    target: Result<Arc<Target>, TargetError>,
    workers: BTreeMap<BucketId, AbortOnDropHandle<()>>,
}

impl<T: Transfer> Job for Supervisor<T> {
    type Cursor = ();
    const STOPS_MID_STEP: bool = true;

    async fn step(&mut self, cx: &Context, _: &mut ()) -> Result<Step, JobError> {
        let view = self.deps.client.read_stale();
        let session = self.deps.client.session();
        let mut work = self.transfer.find_work(&view)?;
        let holder = LeaseRow::get(&view, &Lease::Events)?.map(|lease| lease.holder);
        let mut needs_lease = false;
        if self.transfer.is_spread() && !work.buckets.is_empty() {
            work.retain_local(&view, &Owners::read(&view, &self.deps)?)?;
        } else if holder != Some(session) {
            needs_lease = holder.is_none() && !work.buckets.is_empty();
            work.buckets.clear();
        }
        let problem = work.problem.take().or_else(|| work.first_error());
        self.reconcile(cx, &view, work)?;
        drop(view);
        if needs_lease {
            // Ignore the outcome: the next step reads from the rows which node got the lease.
            self.deps.client.propose(vec![Operation::TakeLease { lease: Lease::Events, session }]).await?;
        }
        Ok(problem.map_or(if self.targets.is_empty() { Step::Idle } else { Step::Delegated }, Step::Blocked))
    }

    async fn wait(&mut self) {
        self.deps.client.idle().sleep(POLL_INTERVAL).await;
    }
}

impl<T: Transfer> Supervisor<T> {
    pub fn new(transfer: T, deps: Deps) -> Self {
        Self { transfer, deps, targets: BTreeMap::new() }
    }

    fn reconcile(&mut self, cx: &Context, rows: &View, work: Work) -> Result<(), RowError> {
        self.targets.retain(|name, _| work.buckets.contains_key(name));
        for (name, buckets) in work.buckets {
            let known = self.targets.remove(&name);
            let Some(row) = TargetRow::get(rows, &name)? else { continue };
            let mut running = known.filter(|running| running.changed == row.changed).unwrap_or_else(|| {
                let target = self.deps.targets.open_shared(&name, &row);
                Running { changed: row.changed, target, workers: BTreeMap::new() }
            });
            running.workers.retain(|bucket, _| buckets.contains_key(bucket));
            for bucket in buckets.into_keys() {
                running.workers.entry(bucket).or_insert_with(|| {
                    let assignment = Assignment { bucket, target_name: name.clone(), target: running.target.clone() };
                    let worker =
                        Worker { transfer: self.transfer.clone(), deps: self.deps.clone(), cx: cx.clone(), assignment };
                    cx.spawn_worker(move || worker.clone().keep_running().boxed())
                });
            }
            self.targets.insert(name, running);
        }
        Ok(())
    }
}

#[derive(Clone)]
struct Worker<T> {
    transfer: T,
    deps: Deps,
    cx: Context,
    assignment: Assignment,
}

impl<T: Transfer> Worker<T> {
    async fn keep_running(self) {
        let mut backoff = Backoff::new(self.deps.entropy.clone());
        loop {
            let started = Instant::now();
            if let Err(error) = self.transfer.run(&self.deps, &self.assignment).await {
                let Assignment { bucket, target_name, .. } = &self.assignment;
                self.cx.failed(&*JobError::from(format!("bucket {bucket}, target {target_name}: {error}")));
            }
            if started.elapsed() >= STABLE_AFTER {
                backoff.reset();
            }
            backoff.wait().await;
        }
    }
}
