//! The main loop: take the lease, scan, publish the status, then re-encode stripes and condemn orphans. A pass starts when the
//! daemon is woken, or after an interval.
//!
//! The daemon runs on every node but acts only while it holds the lease. Work that must not wait for a scan runs in separate
//! tasks: the repair stream, packing, node supervision, watching the settings, counting degraded objects, lifecycle
//! expiration and transitions, bucket history, compaction, garbage collection, profile changes and adoption. Each is
//! restarted if it panics.

mod packing;
pub(crate) mod settings_watcher;
mod steps;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Clock, Drives, watch};
use cairn_erasure::{CodingPool, StripeReader};
use cairn_metadata::Client;
use cairn_placement::StripePlacer;
use cairn_state_machine::operation::RepairCommand;
use cairn_state_machine::rows::repair::RepairSettingsRow;
use cairn_state_machine::{Operation, Row};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::RepairConfig;
use crate::error::RepairError;
use crate::execute::compact::{Compaction, RewriteContext};
use crate::execute::profile_change::ProfileChangeWorker;
use crate::execute::reshape::{self, ReshapeResult};
use crate::execute::worker::MoveWorker;
use crate::gc::condemn;
use crate::gc::worker::GcWorker;
use crate::history::HistoryWorker;
use crate::lease::{self, Leadership};
use crate::lifecycle::LifecycleWorker;
use crate::lifecycle::transition::TransitionWorker;
use crate::plan::{self, Plan, Reshape};
use crate::recovery::RECOVERING;
use crate::recovery::adoption::Adopter;
use crate::scan::damage::DamageSet;
use crate::scan::drive_timers::DriveStateTimers;
use crate::scan::faults::FaultQueue;
use crate::scan::{self, ScanInput};
use crate::status::StatusTracker;
use crate::status::health::count::count_after_scans;
use crate::status::jobs::{Amount, JobKind, PAUSED};
use crate::stream::RepairStream;
use crate::supervise::{LivenessMap, Supervisor};
use crate::tasks::Tasks;
use crate::throttle::peers::{self, RepairPeers};
use crate::throttle::{RateLimiter, Urgency};
use steps::run_steps;

/// After a pass that left work undone, wait at least this many times the duration of the last scan. Retries should be
/// prompt without spending most of the time scanning.
pub(crate) const RETRY_BACKOFF_FACTOR: u32 = 4;

/// The scan pauses after each range for as long as that took, up to this limit. A range that took longer waited for a drive.
const SCAN_PAUSE_MAX: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub struct RepairDaemon {
    wake: Arc<Notify>,
    tasks: Tasks,
    client: Client,
    limiter: Arc<RateLimiter>,
}

#[derive(Debug, Clone)]
pub struct RepairDeps {
    /// A metadata client with the daemon's own session.
    pub client: Client,
    pub drives: Arc<Drives>,
    pub pool: CodingPool,
    /// This node's worker, which must reach the same drives.
    pub worker: Arc<MoveWorker>,
    pub faults: Arc<FaultQueue>,
    pub damage: Arc<DamageSet>,
    pub status: StatusTracker,
    pub limiter: Arc<RateLimiter>,
    pub clock: Arc<dyn Clock>,
    /// Node liveness. `None` on a standalone server.
    pub liveness: Option<watch::Receiver<LivenessMap>>,
    /// The other nodes, if any.
    pub peers: Option<Arc<dyn RepairPeers>>,
}

impl RepairDaemon {
    pub fn start(deps: RepairDeps, config: RepairConfig) -> Self {
        let mut tasks = Tasks::default();
        let stop = tasks.stop.clone();
        let wake = deps.status.scan_requests.clone();
        let RepairDeps { client, drives, pool, faults, clock, .. } = &deps;
        let reader = StripeReader::new(drives.clone(), pool.clone(), faults.clone()).uncached();
        let stripes = StripePlacer::new(client.clone(), drives.clone(), pool.clone(), reader, clock.clone());
        let (stripes, client, status) = (Arc::new(stripes), client.clone(), deps.status.clone());
        let context = RewriteContext {
            stripes: stripes.clone(),
            status: status.clone(),
            limiter: deps.limiter.clone(),
            clock: clock.clone(),
            config: config.clone(),
            stop: stop.clone(),
        };
        tasks.spawn("packing", context.clone(), packing::pack);
        let supervisor = Supervisor {
            client: deps.client.clone(),
            drives: deps.drives.clone(),
            observed: deps.liveness.clone(),
            peers: deps.peers.clone(),
            clock: deps.clock.clone(),
            status: deps.status.clone(),
            config: config.clone(),
            wake: wake.clone(),
            stop: stop.clone(),
        };
        tasks.spawn("drive supervision", supervisor, Supervisor::run);
        let wake_stream = Arc::new(Notify::new());
        let stream = RepairStream {
            deps: deps.clone(),
            stripes: stripes.clone(),
            config: config.clone(),
            wake: wake_stream.clone(),
            request_scan: wake.clone(),
            stop: stop.clone(),
        };
        tasks.spawn("repair stream", stream, RepairStream::run);
        let woken = [wake.clone(), wake_stream.clone()];
        let drives = deps.drives.clone();
        tasks.spawn("repair settings", context.clone(), move |it| {
            let client = it.stripes.client.clone();
            settings_watcher::watch(
                client,
                drives.clone(),
                it.limiter,
                woken.clone(),
                it.config.supervise_interval,
                it.stop,
            )
        });
        let limiter = deps.limiter.clone();
        if let Some(peers) = deps.peers.clone() {
            tasks.spawn("latency polling", context.clone(), move |it| {
                peers::poll_latencies(peers.clone(), it.limiter, it.status, it.stop)
            });
        }
        tasks.spawn("degraded object count", context.clone(), |it| {
            count_after_scans(it.stripes.client.clone(), it.status, it.clock, it.stop)
        });
        tasks.spawn("profile change", context.clone(), |context| ProfileChangeWorker(context).run());
        let lifecycles = LifecycleWorker {
            client: deps.client.clone(),
            clock: deps.clock.clone(),
            day: config.lifecycle_day,
            interval: config.lifecycle_interval,
            stop: stop.clone(),
        };
        tasks.spawn("lifecycle expiration", lifecycles, LifecycleWorker::run);
        tasks.spawn("lifecycle transition", context.clone(), |context| TransitionWorker(context).run());
        tasks.spawn("bucket history", context.clone(), |context| HistoryWorker(context).run());
        tasks.spawn("stripe compaction", context, |context| Compaction(context).run());
        let gc = GcWorker {
            client: client.clone(),
            drives: deps.drives.clone(),
            status: status.clone(),
            limiter: limiter.clone(),
            clock: deps.clock.clone(),
            config: config.clone(),
            removes_lost_drives: deps.liveness.is_none(),
            stop: stop.clone(),
        };
        tasks.spawn("garbage collection", gc, GcWorker::run);
        let adopter = Adopter {
            deps: deps.clone(),
            stripes: stripes.clone(),
            config: config.clone(),
            wake: wake.clone(),
            stop: stop.clone(),
        };
        tasks.spawn("adoption", adopter, Adopter::run);
        let main_loop = MainLoop {
            wake_stream,
            deps,
            stripes,
            config,
            wake: wake.clone(),
            stop: stop.clone(),
            drive_timers: DriveStateTimers::default(),
            scan_duration: Duration::ZERO,
        };
        tasks.spawn("repair scan", main_loop, MainLoop::run);
        Self { wake, tasks, client, limiter }
    }

    /// Requests a pass now, for example after a drive's state has changed.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// Stops after the current step and ends the session.
    pub async fn stop(self) {
        self.tasks.stop.cancel();
        self.limiter.stop();
        self.tasks.join().await;
        self.client.close().await;
    }
}

pub(crate) fn failed(status: &StatusTracker, error: &RepairError) {
    tracing::warn!(error = error as &dyn std::error::Error, "a repair step failed; it will be retried");
    status.record_failure(error);
}

#[derive(Clone)]
struct MainLoop {
    deps: RepairDeps,
    stripes: Arc<StripePlacer>,
    config: RepairConfig,
    wake: Arc<Notify>,
    wake_stream: Arc<Notify>,
    stop: CancellationToken,
    drive_timers: DriveStateTimers,
    /// The duration of the last scan. The whole pass is not measured: it may have waited for a metadata leader, and
    /// that must not be multiplied into the next interval.
    scan_duration: Duration,
}

#[derive(Debug)]
enum Next {
    /// Work was done, so scan again immediately.
    Again,
    /// Nothing is left to do, or nothing before the given delay.
    Idle(Option<Duration>),
    /// Some work remains that could not be done now.
    Retry,
}

impl MainLoop {
    async fn run(mut self) {
        // If every scan panics, the findings of an earlier one must not stay published.
        self.deps.status.set_leadership(Leadership::Unknown);
        let mut next = Next::Again;
        let (mut interval, mut retry) = (self.config.scan_interval_min, self.config.retry_delay);
        loop {
            match next {
                Next::Again if self.stop.is_cancelled() => break,
                Next::Again => {}
                Next::Idle(due) => {
                    let timeout = due.map_or(interval, |due| interval.min(due.max(retry)));
                    if self.wait(timeout).await.is_break() {
                        break;
                    }
                }
                Next::Retry => {
                    if self.wait(retry).await.is_break() {
                        break;
                    }
                }
            }
            next = self.pass().await.unwrap_or_else(|error| {
                self.record_failure(&error);
                Next::Retry
            });
            tracing::debug!(?next, counting = ?self.scan_duration, "repair pass finished");
            interval = self.config.scan_interval_min.max(self.scan_duration * self.config.scan_backoff_factor);
            retry = self.config.retry_delay.max(self.scan_duration * RETRY_BACKOFF_FACTOR);
        }
    }

    /// Waits until the next pass is due.
    async fn wait(&self, timeout: Duration) -> ControlFlow<()> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => ControlFlow::Break(()),
            () = self.wake.notified() => ControlFlow::Continue(()),
            () = tokio::time::sleep(timeout) => ControlFlow::Continue(()),
        }
    }

    /// Runs one scan and executes its plan.
    async fn pass(&mut self) -> Result<Next, RepairError> {
        let deps = &self.deps;
        // If the lease cannot be checked, clear the status so that stale figures are not trusted.
        let leadership =
            lease::acquire(&deps.client).await.inspect_err(|_| deps.status.set_leadership(Leadership::Unknown))?;
        if leadership != deps.status.leadership() {
            self.wake_stream.notify_one();
        }
        deps.status.set_leadership(leadership);
        if leadership != Leadership::Leading {
            self.scan_duration = Duration::ZERO;
            return Ok(Next::Retry);
        }
        let view = deps.client.read().await?;
        let settings = RepairSettingsRow::get(&view, &())?.unwrap_or_default();
        // The plan and the rate limiter must use the same settings.
        deps.limiter.apply_settings(settings);
        let (damaged, index) = (deps.damage.chunks(&view)?, view.index());
        let (now, config) = (deps.clock.wall(), &self.config);
        self.drive_timers.observe(&scan::drive_states(&view)?, deps.clock.elapsed());
        let (drives, drive_timers) = (&deps.drives, &self.drive_timers);
        let rebalances = settings.rebalance.is_some();
        let input = ScanInput { drives, damaged: &damaged, now, timers: drive_timers, rebalances, config };
        drop(view);
        let (started, mut opened) = (deps.clock.elapsed(), None::<Instant>);
        let open_view = || {
            let pause = opened.map_or(Duration::ZERO, |at| at.elapsed().min(SCAN_PAUSE_MAX));
            opened = Some(Instant::now() + pause);
            async move {
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
                deps.client.read().await
            }
        };
        let scan = self.stop.run_until_cancelled(Box::pin(scan::run(open_view, input))).await;
        self.scan_duration = deps.clock.elapsed().since(started);
        let Some(mut scan) = scan.transpose()? else { return Ok(Next::Again) };
        let mut redundancy = scan.redundancy.clone();
        (redundancy.as_of_index, redundancy.as_of) = (Some(index), Some(deps.clock.wall()));
        // This must precede condemning any orphan from this scan.
        // A recovery has recorded its rollback already.
        if !scan.is_recovering && redundancy.quarantine.detect_rollback(&deps.client).await? {
            return Ok(Next::Again);
        }
        let chunks = redundancy.quarantine.chunks();
        if !scan.is_recovering && chunks > 0 && chunks != deps.status.redundancy().quarantine.chunks() {
            tracing::warn!(
                chunks,
                sessions = redundancy.quarantine.sessions.len(),
                "chunks are quarantined because the metadata may have been rolled back; see `cairn repair quarantine ls`"
            );
        }
        deps.status.publish(redundancy, std::mem::take(&mut scan.unavailable));
        deps.status.jobs().set_backlog(&scan.backlog);
        if let Some(reason) = scan.recode_wait_reason.take() {
            deps.status.jobs().set_wait_reason(JobKind::Recode, reason);
        }
        if scan.is_recovering && settings.rebalance.is_some() {
            deps.status.jobs().set_wait_reason(JobKind::Rebalance, RECOVERING.to_owned());
        }
        deps.status.update(|progress| {
            progress.passes += 1;
            (progress.planned, progress.reshapes_planned) = (scan.rebuildable, scan.plan.reshapes.len() as u64);
        });
        self.wake_stream.notify_one();
        let truncated = scan.plan.truncated;
        let balanced = scan.redundancy.drives_unlisted == 0 && scan.is_balanced();
        let (unlisted, due) = (scan.redundancy.drives_unlisted, scan.plan.reshape_due);
        let done = if settings.paused { self.pause() } else { self.execute(scan.plan).await? };
        if let Some(requested_at) = settings.rebalance.filter(|_| balanced) {
            let done = Operation::ControlRepair(RepairCommand::StopRebalancing(Some(requested_at)));
            // Rejected if rebalancing was requested again in the meantime.
            let outcomes = self.deps.client.propose(vec![done]).await?;
            tracing::info!(?outcomes, "rebalancing is complete");
        }
        Ok(match (done, truncated) {
            (PassStats { interrupted: true, .. }, _) => Next::Again,
            (PassStats { reshaped: 1.., .. }, _) | (PassStats { condemned: 1.., .. }, true) => Next::Again,
            (PassStats { failed: 1.., .. }, _) => Next::Retry,
            _ if unlisted > 0 => Next::Retry,
            _ => Next::Idle(due),
        })
    }

    /// Publishes the planned work as paused, without executing it.
    fn pause(&self) -> PassStats {
        self.deps.status.jobs().block_all(PAUSED);
        PassStats::default()
    }

    /// Re-encodes a batch once the rate limiter admits it, unless the plan is cancelled first.
    async fn reshape(&self, batch: &[Reshape], cancel: &CancellationToken) -> ReshapeResult {
        let urgency = match batch.iter().map(|reshape| reshape.margin).min() {
            Some(0) => Urgency::Critical,
            _ => Urgency::Normal,
        };
        let admitted = self.deps.limiter.admit(batch.iter().map(Reshape::peak_bytes).sum(), urgency);
        match cancel.run_until_cancelled(admitted).await {
            Some(Ok(())) => {
                let _memory = self.deps.worker.memory.acquire(batch.iter().map(Reshape::memory_bytes).sum()).await;
                reshape::reshape(&self.stripes, batch).await
            }
            Some(Err(_)) | None => ReshapeResult::default(),
        }
    }

    async fn execute(&self, plan: Plan) -> Result<PassStats, RepairError> {
        if let Err(error) = plan::check(&plan) {
            tracing::error!(%error, "a repair plan failed validation and was not executed; this is a bug");
            self.deps.status.update(|progress| progress.last_failure = Some(error.to_string()));
            return Ok(PassStats { failed: 1, ..PassStats::default() });
        }
        let mut done = PassStats::default();
        let (cancel, concurrency) = (CancellationToken::new(), self.config.concurrency_max);
        if !plan.reshapes.is_empty() {
            self.deps.status.jobs().begin(JobKind::Recode, self.deps.clock.elapsed());
            let reshape = async |batch: Vec<Reshape>| (batch.len(), self.reshape(&batch, &cancel).await);
            let on_done = |(stripes, reshaped)| self.record_reshape(&mut done, stripes, &reshaped);
            run_steps(plan::batches(plan.reshapes), concurrency, &cancel, self.interrupted(), reshape, on_done).await;
        }
        if cancel.is_cancelled() {
            return Ok(PassStats { interrupted: true, ..done });
        }
        done.condemned = condemn::condemn(&self.deps.client, &plan.orphans).await?;
        self.deps.status.update(|progress| progress.orphans_condemned += done.condemned);
        Ok(done)
    }

    /// Completes when the rest of a plan should be abandoned: the daemon is stopping, or the drives or settings have
    /// changed.
    async fn interrupted(&self) {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => {}
            () = self.wake.notified() => {}
        }
    }

    fn record_reshape(&self, done: &mut PassStats, planned: usize, reshaped: &ReshapeResult) {
        done.reshaped += reshaped.extents;
        done.failed += reshaped.failures.len() as u64;
        reshaped.failures.iter().for_each(|error| self.record_failure(error));
        let amount = Amount { chunks: reshaped.stripes, bytes: reshaped.bytes };
        self.deps.status.jobs().record_done(JobKind::Recode, amount, self.deps.clock.elapsed());
        self.deps.status.update(|progress| {
            progress.reshapes_planned = progress.reshapes_planned.saturating_sub(planned as u64);
            progress.stripes_reshaped += reshaped.stripes;
            progress.extents_reshaped += reshaped.extents;
            progress.bytes_reshaped += reshaped.bytes;
        });
    }

    fn record_failure(&self, error: &RepairError) {
        failed(&self.deps.status, error);
    }
}

#[derive(Default)]
struct PassStats {
    reshaped: u64,
    condemned: u64,
    failed: u64,
    /// The plan was cancelled, and the rest will be planned again.
    interrupted: bool,
}
