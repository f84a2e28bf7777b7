//! The daemon, which runs beside every gateway. The one that holds the events lease runs a worker for each consumer and migration.
//!
//! A worker reads its own row, and can be dropped at any await. When it returns, it is started again after a delay. A deposed
//! worker may still send a request, but the state machine rejects its progress.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::task::restarting;
use cairn_core::{BucketId, LogIndex};
use cairn_metadata::Client;
use cairn_state_machine::operation::{ConsumerChange, Progress};
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::consumer::ConsumerRow;
use cairn_state_machine::rows::migration::{MigrationRow, MigrationState};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::session::{Lease, LeaseRow};
use cairn_state_machine::rows::target::TargetRow;
use cairn_state_machine::{Operation, Row, RowError, RowSource, Table};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::Deps;
use crate::backoff::Backoff;
use crate::error::{TargetError, WorkerError};
use crate::target::Target;

/// How often the daemon looks for a free lease and for new work.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A worker that has run for this long is restarted without a growing delay.
const STABLE_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct EventsDaemon {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl EventsDaemon {
    pub fn start(deps: Deps) -> Self {
        let stop = CancellationToken::new();
        let stopping = stop.clone();
        let start = move || Supervisor { deps: deps.clone(), targets: BTreeMap::new() }.run(stopping.clone());
        Self { task: tokio::spawn(restarting("events", stop.clone().cancelled_owned(), start)), stop }
    }

    /// Drops the workers. Their successors repeat what they had not reported.
    pub async fn stop(self) {
        self.stop.cancel();
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the events daemon panicked or was aborted");
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Notify,
    Replicate,
    Migrate,
}

impl Job {
    fn name(self) -> &'static str {
        match self {
            Self::Notify => "notification",
            Self::Replicate => "replication",
            Self::Migrate => "migration",
        }
    }

    async fn run(self, deps: &Deps, target: &Arc<Target>, bucket: BucketId) -> Result<(), WorkerError> {
        match self {
            Self::Notify => Box::pin(crate::notify::run(deps, target, bucket)).await,
            Self::Migrate => Box::pin(crate::migrate::run(deps, target, bucket)).await,
            Self::Replicate => Box::pin(crate::replicate::run(deps, target, bucket)).await,
        }
    }
}

/// The jobs of each target.
type Jobs = BTreeMap<String, Vec<(Job, BucketId)>>;

fn jobs(rows: &impl RowSource) -> Result<Jobs, RowError> {
    let mut jobs = Jobs::new();
    // The operator may still choose another point to recover, so nothing may leave the cluster.
    if RecoveryRow::get(rows, &())?.is_some_and(|recovery| recovery.finished.is_none()) {
        return Ok(jobs);
    }
    // This may be a clone, which would overwrite the replicas of production.
    let is_displaced = BackupRow::of(rows, BackupTarget::External)?.progress.is_displaced();
    ConsumerRow::scan(rows, &[Table::Consumer as u8], |(bucket, target), row| {
        let job = if row.is_replication() { Job::Replicate } else { Job::Notify };
        if !(is_displaced && row.is_replication()) {
            jobs.entry(target).or_default().push((job, bucket));
        }
        ControlFlow::Continue(())
    })?;
    MigrationRow::scan(rows, &[Table::Migration as u8], |bucket, row| {
        if row.state != MigrationState::Verified && !row.state.has_ended() {
            jobs.entry(row.settings.target).or_default().push((Job::Migrate, bucket));
        }
        ControlFlow::Continue(())
    })?;
    Ok(jobs)
}

struct Supervisor {
    deps: Deps,
    targets: BTreeMap<String, Running>,
}

/// A target and its workers.
struct Running {
    changed: LogIndex,
    target: Result<Arc<Target>, TargetError>,
    workers: BTreeMap<(Job, BucketId), AbortOnDropHandle<()>>,
}

impl Supervisor {
    async fn run(mut self, stop: CancellationToken) {
        let polling = async {
            let mut backoff = Backoff::new(self.deps.entropy.clone());
            loop {
                match self.poll().await {
                    Ok(()) => backoff.reset(),
                    Err(error) => {
                        tracing::info!(%error, "cannot start notifications, replication or migrations; retrying");
                        backoff.wait().await;
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        stop.run_until_cancelled(polling).await;
        // The workers must have released the metadata and the drives before those are closed.
        for worker in self.targets.into_values().flat_map(|running| running.workers.into_values()) {
            worker.abort();
            worker.await.expect_err("a worker runs until it is aborted");
        }
    }

    async fn poll(&mut self) -> Result<(), WorkerError> {
        let client = self.deps.client.clone();
        let (view, session) = (client.read_stale(), client.session());
        let holder = LeaseRow::get(&view, &Lease::Events)?.map(|lease| lease.holder);
        if holder == Some(session) {
            return Ok(self.reconcile(&view)?);
        }
        self.targets.clear();
        if holder.is_none() && !jobs(&view)?.is_empty() {
            drop(view);
            // The next poll finds the winner in the rows.
            client.propose(vec![Operation::TakeLease { lease: Lease::Events, session }]).await?;
        }
        Ok(())
    }

    fn reconcile(&mut self, rows: &impl RowSource) -> Result<(), RowError> {
        let jobs = jobs(rows)?;
        self.targets.retain(|name, _| jobs.contains_key(name));
        for (name, mut jobs) in jobs {
            let known = self.targets.remove(&name);
            let Some(row) = TargetRow::get(rows, &name)? else { continue };
            let mut running = known.filter(|running| running.changed == row.changed).unwrap_or_else(|| {
                let target = self.deps.targets.open(&name, &row).map(Arc::new);
                Running { changed: row.changed, target, workers: BTreeMap::new() }
            });
            jobs.sort_unstable();
            running.workers.retain(|job, _| jobs.binary_search(job).is_ok());
            for job in jobs {
                running.workers.entry(job).or_insert_with(|| {
                    let deps = self.deps.clone();
                    let name = name.clone();
                    let target = running.target.clone();
                    let start = move || keep_running(deps.clone(), job, name.clone(), target.clone());
                    AbortOnDropHandle::new(tokio::spawn(restarting(job.0.name(), std::future::pending::<()>(), start)))
                });
            }
            self.targets.insert(name, running);
        }
        Ok(())
    }
}

async fn keep_running(
    deps: Deps,
    (job, bucket): (Job, BucketId),
    name: String,
    target: Result<Arc<Target>, TargetError>,
) {
    let mut backoff = Backoff::new(deps.entropy.clone());
    loop {
        let started = Instant::now();
        let result = match &target {
            Ok(target) => job.run(&deps, target, bucket).await,
            Err(error) if job == Job::Migrate => crate::migrate::report_unusable(&deps, bucket, error).await,
            Err(error) => report_unusable(&deps.client, (bucket, name.clone()), error).await,
        };
        if let Err(error) = result {
            tracing::warn!(?job, %bucket, target = name, %error, "a worker failed; restarting it");
        }
        if started.elapsed() >= STABLE_AFTER {
            backoff.reset();
        }
        backoff.wait().await;
    }
}

/// Shows in a consumer's row why its target cannot be opened, and returns that error.
async fn report_unusable(client: &Client, id: (BucketId, String), error: &TargetError) -> Result<(), WorkerError> {
    let (row, reason) = (ConsumerRow::get(&client.read().await?, &id)?, error.to_string());
    if let Some(row) = row.filter(|row| row.error.as_ref().is_none_or(|known| known.reason != reason)) {
        let change = ConsumerChange::Advance(Box::new(Progress { error: Some(reason), ..Progress::new(&row) }));
        // After a rejection, the next run reads the row again.
        client.propose(vec![Operation::Consumer(id.0, id.1, change)]).await?;
    }
    Err(error.clone().into())
}
