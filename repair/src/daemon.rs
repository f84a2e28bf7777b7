//! The main repair loop: take the lease, scan, plan, check, execute and publish the status. A pass starts when damage
//! is found, when the daemon is woken, or after an interval.
//!
//! The daemon runs on every node but acts only while it holds the lease. Work that must not wait for a long plan runs
//! in separate tasks: packing, node supervision, watching the settings, counting degraded objects, lifecycle
//! expiration, compaction, profile changes and adoption.

mod packing;
mod relocation;
mod settings_watcher;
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
use futures::FutureExt;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::config::RepairConfig;
use crate::error::RepairError;
use crate::execute::compact::{Compaction, RewriteContext};
use crate::execute::move_position::Mover;
use crate::execute::profile_change::ProfileChangeWorker;
use crate::execute::reshape::ReshapeResult;
use crate::execute::{remove_drive, reshape};
use crate::gc;
use crate::gc::abandon::ManifestSweeper;
use crate::gc::condemn;
use crate::gc::retire;
use crate::lease::{self, Leadership};
use crate::lifecycle::LifecycleWorker;
use crate::plan::{self, Plan, Rebuild, Reshape};
use crate::recovery::RECOVERING;
use crate::recovery::adoption::Adopter;
use crate::scan::damage::DamageSet;
use crate::scan::drive_timers::DriveStateTimers;
use crate::scan::faults::FaultQueue;
use crate::scan::{self, ScanInput};
use crate::status::StatusTracker;
use crate::status::health::count::count_after_scans;
use crate::status::jobs::{Amount, JobKind, PAUSED};
use crate::supervise::{LivenessMap, Supervisor};
use crate::throttle::memory::MemoryBudget;
use crate::throttle::peers::{self, RepairPeers};
use crate::throttle::{RateLimiter, Urgency};
use steps::run_steps;

/// Maximum number of retirement plans per cleanup, so that repair is not delayed for long. Deleting an object of 10,000
/// parts takes about forty.
const RETIRE_PLANS_MAX: usize = 16;

/// After a pass that left work undone, wait at least this many times the duration of the last scan. Retries should be
/// prompt without spending most of the time scanning.
const RETRY_BACKOFF_FACTOR: u32 = 4;

#[derive(Debug)]
pub struct RepairDaemon {
    wake: Arc<Notify>,
    stop: CancellationToken,
    tasks: Vec<tokio::task::JoinHandle<()>>,
    client: Client,
    limiter: Arc<RateLimiter>,
}

#[derive(Debug, Clone)]
pub struct RepairDeps {
    /// A metadata client with the daemon's own session.
    pub client: Client,
    pub drives: Arc<Drives>,
    pub pool: CodingPool,
    pub faults: Arc<FaultQueue>,
    pub damage: Arc<DamageSet>,
    pub status: StatusTracker,
    pub limiter: Arc<RateLimiter>,
    pub clock: Arc<dyn Clock>,
    /// Node liveness. `None` on a standalone server, where drives are never declared lost automatically.
    pub liveness: Option<watch::Receiver<LivenessMap>>,
    /// The other nodes, if any.
    pub peers: Option<Arc<dyn RepairPeers>>,
}

impl RepairDaemon {
    pub fn start(deps: RepairDeps, config: RepairConfig) -> Self {
        let (wake, stop) = (Arc::new(Notify::new()), CancellationToken::new());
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
        let mut tasks = vec![tokio::spawn(packing::pack(context.clone()))];
        if let Some(liveness) = deps.liveness.clone() {
            let (client, drives, clock) = (client.clone(), deps.drives.clone(), deps.clock.clone());
            let (config, wake, stop) = (config.clone(), wake.clone(), stop.clone());
            let status = status.clone();
            let repair_peers = deps.peers.clone();
            let supervisor = Supervisor {
                client,
                drives,
                observed: liveness,
                peers: repair_peers,
                clock,
                status,
                config,
                wake,
                stop,
            };
            tasks.push(tokio::spawn(supervisor.run()));
        }
        tasks.push(tokio::spawn(settings_watcher::watch(
            client.clone(),
            deps.drives.clone(),
            deps.limiter.clone(),
            wake.clone(),
            config.supervise_interval,
            stop.clone(),
        )));
        let limiter = deps.limiter.clone();
        if let Some(peers) = deps.peers.clone() {
            tasks.push(tokio::spawn(peers::poll_latencies(peers, limiter.clone(), status.clone(), stop.clone())));
        }
        let (reading, clock) = (client.clone(), deps.clock.clone());
        tasks.push(tokio::spawn(count_after_scans(reading, status.clone(), clock.clone(), stop.clone())));
        tasks.push(tokio::spawn(ProfileChangeWorker(context.clone()).run()));
        let lifecycles = LifecycleWorker {
            client: deps.client.clone(),
            clock: deps.clock.clone(),
            day: config.lifecycle_day,
            interval: config.lifecycle_interval,
            stop: stop.clone(),
        };
        tasks.push(tokio::spawn(lifecycles.run()));
        tasks.push(tokio::spawn(Compaction(context).run()));
        let memory = Arc::new(MemoryBudget::new(config.memory_bytes));
        let adopter = Adopter {
            deps: deps.clone(),
            stripes: stripes.clone(),
            memory: memory.clone(),
            config: config.clone(),
            wake: wake.clone(),
            stop: stop.clone(),
        };
        tasks.push(tokio::spawn(adopter.run()));
        let main_loop = MainLoop {
            memory,
            deps,
            stripes,
            config,
            wake: wake.clone(),
            stop: stop.clone(),
            manifest_sweeper: ManifestSweeper::default(),
            gc_round: gc::Round::default(),
            drive_timers: DriveStateTimers::default(),
            scan_duration: Duration::ZERO,
        };
        tasks.push(tokio::spawn(main_loop.run()));
        Self { wake, stop, tasks, client, limiter }
    }

    /// Requests a pass now, for example after a drive's state has changed.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// Stops after the current step and ends the session.
    pub async fn stop(self) {
        self.stop.cancel();
        self.limiter.stop();
        for task in self.tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "a repair task panicked or was aborted");
            }
        }
        self.client.close().await;
    }
}

fn failed(status: &StatusTracker, error: &RepairError) {
    tracing::warn!(error = error as &dyn std::error::Error, "a repair step failed; it will be retried");
    status.record_failure(error);
}

struct MainLoop {
    deps: RepairDeps,
    stripes: Arc<StripePlacer>,
    config: RepairConfig,
    memory: Arc<MemoryBudget>,
    wake: Arc<Notify>,
    stop: CancellationToken,
    manifest_sweeper: ManifestSweeper,
    gc_round: gc::Round,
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

    /// Waits until the next pass is due, running garbage collection in the meantime.
    async fn wait(&mut self, timeout: Duration) -> ControlFlow<()> {
        let until = tokio::time::Instant::now() + timeout;
        let mut collect = tokio::time::interval(self.config.gc_interval);
        collect.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return ControlFlow::Break(()),
                () = self.wake.notified() => return ControlFlow::Continue(()),
                () = self.deps.damage.changed() => return ControlFlow::Continue(()),
                () = tokio::time::sleep_until(until) => return ControlFlow::Continue(()),
                _ = collect.tick() => {
                    let cleaned = match lease::is_held(&self.deps.client) {
                        Ok(true) => self.clean_up(Duration::ZERO).await,
                        Ok(false) => Ok(()),
                        Err(error) => Err(error.into()),
                    };
                    if let Err(error) = cleaned {
                        self.record_failure(&error);
                    }
                }
            }
        }
    }

    /// Runs one scan and executes its plan.
    async fn pass(&mut self) -> Result<Next, RepairError> {
        let deps = &self.deps;
        // If the lease cannot be checked, clear the status so that stale figures are not trusted.
        let leadership =
            lease::acquire(&deps.client).await.inspect_err(|_| deps.status.set_leadership(Leadership::Unknown))?;
        deps.status.set_leadership(leadership);
        if leadership != Leadership::Leading {
            self.scan_duration = Duration::ZERO;
            return Ok(Next::Retry);
        }
        let view = deps.client.read().await?;
        let settings = RepairSettingsRow::get(&view, &())?.unwrap_or_default();
        // The plan and the rate limiter must use the same settings.
        deps.limiter.apply_settings(settings);
        let damaged = deps.damage.current(&view, view.index())?.into_keys().collect();
        let (now, config) = (deps.clock.wall(), &self.config);
        self.drive_timers.observe(&scan::drive_states(&view)?, deps.clock.elapsed());
        let (drives, drive_timers) = (&deps.drives, &self.drive_timers);
        let layout = settings.rebalance.map(|_| self.stripes.topology.layout()).transpose()?;
        let ring = layout.as_ref().map(|layout| &layout.ring);
        let input = ScanInput { drives, damaged: &damaged, now, timers: drive_timers, ring, config };
        let started = deps.clock.elapsed();
        let scan = scan::run(&view, input).await;
        self.scan_duration = deps.clock.elapsed().since(started);
        let mut scan = scan?;
        let mut redundancy = scan.redundancy.clone();
        redundancy.as_of_index = Some(view.index());
        redundancy.as_of = Some(deps.clock.wall());
        drop(view);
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
        deps.status.update(|progress| progress.passes += 1);
        let truncated = scan.plan.truncated;
        let balanced = scan.redundancy.drives_unlisted == 0 && scan.is_balanced();
        let (unlisted, due) = (scan.redundancy.drives_unlisted, scan.plan.reshape_due);
        let done = if settings.paused { self.pause(&scan.plan) } else { self.execute(scan.plan).await? };
        // Give garbage collection as much time as the plan took, or garbage would accumulate during consecutive plans.
        let granted = if done.interrupted { Duration::ZERO } else { deps.clock.elapsed().since(started) };
        self.clean_up(granted).await?;
        if let Some(requested_at) = settings.rebalance.filter(|_| balanced) {
            let done = Operation::ControlRepair(RepairCommand::StopRebalancing(Some(requested_at)));
            // Rejected if rebalancing was requested again in the meantime.
            let outcomes = self.deps.client.propose(vec![done]).await?;
            tracing::info!(?outcomes, "rebalancing is complete");
        }
        Ok(match (done, truncated) {
            (PassStats { interrupted: true, .. }, _) => Next::Again,
            (PassStats { moved: 1.., .. } | PassStats { reshaped: 1.., .. } | PassStats { relocated: 1.., .. }, _)
            | (PassStats { condemned: 1.., .. }, true) => Next::Again,
            (PassStats { failed: 1.., .. }, _) => Next::Retry,
            _ if unlisted > 0 => Next::Retry,
            _ => Next::Idle(due),
        })
    }

    /// Publishes the planned work as paused, without executing it.
    fn pause(&self, plan: &Plan) -> PassStats {
        self.deps.status.update(|progress| {
            (progress.planned, progress.reshapes_planned) = (plan.positions(), plan.reshapes.len() as u64);
        });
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
                let _memory = self.memory.acquire(batch.iter().map(Reshape::memory_bytes).sum()).await;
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
        self.deps.status.update(|progress| {
            progress.planned = plan.positions();
            progress.reshapes_planned = plan.reshapes.len() as u64;
            progress.waiting_for_a_drive = 0;
        });
        let (cancel, concurrency) = (CancellationToken::new(), self.config.concurrency_max);
        if !plan.rebuilds.is_empty() {
            let mover =
                Mover::new(&self.deps, &self.stripes, self.config.drive_timeout).await?.with_cancellation(&cancel);
            self.deps.status.jobs().begin(JobKind::Rebuild, self.deps.clock.elapsed());
            let rebuild = async |rebuild: Rebuild| {
                let _memory = self.memory.acquire(rebuild.memory_bytes()).await;
                mover.rebuild(rebuild).await
            };
            let on_done = |moved: Vec<_>| moved.into_iter().for_each(|moved| self.record_rebuild(&mut done, moved));
            run_steps(plan.rebuilds, concurrency, &cancel, self.interrupted(), rebuild, on_done).await;
        }
        if !cancel.is_cancelled() && !plan.reshapes.is_empty() {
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
        self.relocate(plan.relocations, &mut done).await?;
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

    fn record_rebuild(&self, done: &mut PassStats, moved: Result<u64, RepairError>) {
        self.deps.status.update(|progress| progress.planned -= 1);
        match moved {
            Ok(bytes) => {
                done.moved += 1;
                let amount = Amount { chunks: 1, bytes };
                self.deps.status.jobs().record_done(JobKind::Rebuild, amount, self.deps.clock.elapsed());
                self.deps.status.update(|progress| {
                    progress.positions_moved += 1;
                    progress.bytes_moved += bytes;
                });
            }
            // The work is planned again, and the pause reports its own reason.
            Err(RepairError::Halted) => {}
            Err(RepairError::NoDrive(_)) => {
                self.deps.status.update(|progress| progress.waiting_for_a_drive += 1);
                self.deps.status.jobs().set_wait_reason(
                    JobKind::Rebuild,
                    "no eligible drive has free space for these stripes; add one with `cairn drive add`".to_owned(),
                );
            }
            Err(error) => {
                done.failed += 1;
                self.record_failure(&error);
            }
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

    /// Runs the cleanup that needs no scan: unreferenced manifests, parts of finished uploads, garbage that is due, and
    /// empty drives. There may be hours of garbage, and a rebuild must not wait for it. Collection therefore runs for
    /// one interval, or for up to `granted` if the daemon is not woken.
    async fn clean_up(&mut self, granted: Duration) -> Result<(), RepairError> {
        let client = &self.deps.client;
        self.manifest_sweeper.abandon(client).await?;
        for _ in 0..RETIRE_PLANS_MAX {
            if retire::retire(client).await? == 0 || self.stop.is_cancelled() {
                break;
            }
        }
        let (timeout, started) = (self.config.drive_timeout, tokio::time::Instant::now());
        while let Some(collected) = gc::collect(client, &self.deps.drives, timeout, &mut self.gc_round).await? {
            self.deps.status.update(|progress| progress.chunks_collected += collected.chunks);
            self.deps.status.jobs().record_done(JobKind::Collect, collected, self.deps.clock.elapsed());
            let spent = started.elapsed();
            if self.stop.is_cancelled() || (spent >= self.config.gc_interval && (spent >= granted || self.is_woken())) {
                break;
            }
        }
        // In a cluster, a lost drive may return with its node, so only drained drives are removed.
        remove_drive::remove(client, self.deps.liveness.is_none()).await?;
        Ok(())
    }

    /// Checks for a pending wake-up without consuming it.
    fn is_woken(&self) -> bool {
        self.wake.notified().now_or_never().inspect(|()| self.wake.notify_one()).is_some()
    }

    fn record_failure(&self, error: &RepairError) {
        failed(&self.deps.status, error);
    }
}

#[derive(Default)]
struct PassStats {
    moved: u64,
    reshaped: u64,
    relocated: u64,
    condemned: u64,
    failed: u64,
    /// The plan was cancelled, and the rest will be planned again.
    interrupted: bool,
}
