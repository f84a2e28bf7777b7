//! The main loop: take the lease, scan, publish the status, then re-encode stripes and condemn orphans. A pass starts when the
//! daemon is woken, or after an interval.
//!
//! The daemon runs on every node but acts only while it holds the lease. Work that must not wait for a scan runs in separate
//! jobs, which [`RepairDaemon::start`] lists.

mod packing;
pub(crate) mod settings_watcher;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Clock, DriveId, Drives, StripeId, watch};
use cairn_erasure::{CodingPool, StripeReader};
use cairn_jobs::{Context, Jobs, Runner, Step, catalog};
use cairn_metadata::{Client, View};
use cairn_placement::StripePlacer;
use cairn_state_machine::operation::RepairCommand;
use cairn_state_machine::rows::repair::RepairSettingsRow;
use cairn_state_machine::rows::stripe::StripeLiveRow;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveState};
use cairn_state_machine::{Operation, Row};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::RepairConfig;
use crate::error::RepairError;
use crate::execute::compact::Compaction;
use crate::execute::pipeline::Pipeline;
use crate::execute::profile_change::ProfileChanges;
use crate::execute::rewrite::RewriteContext;
use crate::execute::rewriter::{Rewrite, Rewriter};
use crate::execute::worker::MoveWorker;
use crate::gc::condemn::{self, OrphanSink};
use crate::gc::worker::GcWorker;
use crate::lease::{self, Leadership};
use crate::plan::{self, PLAN_ORPHANS_MAX, Plan, Reshape};
use crate::recovery::RECOVERING;
use crate::recovery::adoption::Adopter;
use crate::scan::broken::Rescue;
use crate::scan::damage::{DamageSet, Position};
use crate::scan::drive_timers::DriveStateTimers;
use crate::scan::faults::FaultQueue;
use crate::scan::reshapes::ReshapeCursor;
use crate::scan::{self, ScanInput, ScanResult};
use crate::status::health::count::count_after_scans;
use crate::status::jobs::RepairJobKind;
use crate::status::{Redundancy, StatusTracker};
use crate::stream::RepairStream;
use crate::supervise::{LivenessMap, Supervisor};
use crate::throttle::peers::{self, RepairPeers};
use crate::throttle::{RateLimiter, Urgency};

/// After a pass that left work undone, wait at least this many times the duration of the last scan. Retries should be
/// prompt without spending most of the time scanning.
pub(crate) const RETRY_BACKOFF_FACTOR: u32 = 4;

/// After each range of stripes, the scan pauses as long as the range took, up to this limit. A range that took longer was waiting
/// for a drive, not using the CPU.
const SCAN_PAUSE_MAX: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub struct RepairDaemon {
    wake: Arc<Notify>,
    runner: Runner,
    context: RewriteContext,
}

#[derive(Debug, Clone)]
pub struct RepairDeps {
    /// A metadata client with the daemon's own session.
    pub client: Client,
    pub drives: Arc<Drives>,
    pub pool: CodingPool,
    /// This node's worker for moving chunks. It must reach the same drives as `drives`.
    pub worker: Arc<MoveWorker>,
    pub faults: Arc<FaultQueue>,
    pub damage: Arc<DamageSet>,
    pub jobs: Jobs,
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
        let runner = cairn_metadata_jobs::runner(&deps.jobs, &deps.client);
        let stop = runner.stop_token();
        let wake = deps.status.scan_requests.clone();
        let context = rewrite_context(&deps, &config, stop.clone());
        let stripes = &context.stripes;
        let started = deps.clock.elapsed();
        runner.spawn(catalog::PACKING, &context, packing::Packing);
        runner.spawn(catalog::PROFILE_CHANGE, &context, ProfileChanges::job);
        runner.spawn(catalog::COMPACTION, &context, move |context| Compaction::new(context, started));
        start_supervisor(&runner, &deps, &config, wake.clone());
        let wake_stream = Arc::new(Notify::new());
        let stream = RepairStream {
            cx: runner.register(catalog::REBUILD),
            deps: deps.clone(),
            stripes: stripes.clone(),
            config: config.clone(),
            precedence: context.precedence.clone(),
            wake: wake_stream.clone(),
            request_scan: wake.clone(),
            stop: stop.clone(),
        };
        runner.supervise(stream.cx.clone(), stream, RepairStream::run);
        start_helpers(&runner, &deps, &config, [wake.clone(), wake_stream.clone()]);
        let gc = GcWorker {
            cx: runner.register(catalog::GARBAGE_COLLECTION),
            deps: deps.clone(),
            config: config.clone(),
            stop: stop.clone(),
        };
        runner.supervise(gc.cx.clone(), gc, GcWorker::run);
        let adopter = Adopter {
            cx: runner.register(catalog::ADOPTION),
            deps: deps.clone(),
            stripes: stripes.clone(),
            config: config.clone(),
            wake: wake.clone(),
            stop: stop.clone(),
        };
        runner.supervise(adopter.cx.clone(), adopter, Adopter::run);
        let main_loop = MainLoop {
            cx: runner.register(catalog::SCAN),
            wake_stream,
            deps,
            context: context.clone(),
            config,
            wake: wake.clone(),
            stop: stop.clone(),
            drive_timers: DriveStateTimers::default(),
            scan_duration: Duration::ZERO,
            has_more_orphans: false,
            watched: Vec::new(),
            relied_on: BTreeSet::new(),
        };
        runner.supervise(main_loop.cx.clone(), main_loop, MainLoop::run);
        Self { wake, runner, context }
    }

    /// For other jobs that run under the repair lease. They stop with the daemon.
    pub fn runner(&self) -> &Runner {
        &self.runner
    }

    pub fn context(&self) -> &RewriteContext {
        &self.context
    }

    /// Requests a pass now, for example after a drive's state has changed.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// Stops after the current step and ends the session.
    pub async fn stop(self) {
        self.runner.stop_token().cancel();
        self.context.limiter.stop();
        self.runner.stop().await;
        self.context.stripes.client.clone().close().await;
    }
}

fn rewrite_context(deps: &RepairDeps, config: &RepairConfig, stop: CancellationToken) -> RewriteContext {
    let RepairDeps { client, drives, pool, faults, clock, status, limiter, .. } = deps;
    let reader = StripeReader::new(drives.clone(), pool.clone(), faults.clone()).uncached();
    let stripes = Arc::new(StripePlacer::new(client.clone(), drives.clone(), pool.clone(), reader, clock.clone()));
    let rewriter =
        Rewriter::new(stripes.clone(), deps.worker.clone(), deps.peers.clone(), faults.clone(), status.clone());
    RewriteContext {
        rewriter: Arc::new(rewriter),
        precedence: Arc::default(),
        stop,
        stripes,
        status: status.clone(),
        limiter: limiter.clone(),
        clock: clock.clone(),
        config: config.clone(),
    }
}

fn start_supervisor(runner: &Runner, deps: &RepairDeps, config: &RepairConfig, wake: Arc<Notify>) {
    let supervisor = Supervisor {
        cx: runner.register(catalog::DRIVE_SUPERVISION),
        deps: deps.clone(),
        config: config.clone(),
        wake,
        stop: runner.stop_token(),
    };
    runner.supervise(supervisor.cx.clone(), supervisor, Supervisor::run);
}

/// Starts the tasks that watch the settings, the clients' latency and the degraded objects.
fn start_helpers(runner: &Runner, deps: &RepairDeps, config: &RepairConfig, woken: [Arc<Notify>; 2]) {
    let interval = config.supervise_interval;
    let stop = runner.stop_token();
    runner.spawn_helper("repair settings", deps.clone(), move |deps| {
        settings_watcher::watch(deps.client, deps.drives, deps.limiter, woken.clone(), interval, stop.clone())
    });
    if let Some(peers) = deps.peers.clone() {
        let stop = runner.stop_token();
        runner.spawn_helper("client polling", deps.clone(), move |deps| {
            peers::poll_clients(peers.clone(), deps.limiter, deps.status, stop.clone())
        });
    }
    let stop = runner.stop_token();
    runner.spawn_helper("degraded object count", deps.clone(), move |deps| {
        count_after_scans(deps.client, deps.status, deps.clock, stop.clone())
    });
}

#[derive(Clone)]
struct MainLoop {
    cx: Context,
    deps: RepairDeps,
    context: RewriteContext,
    config: RepairConfig,
    wake: Arc<Notify>,
    wake_stream: Arc<Notify>,
    stop: CancellationToken,
    drive_timers: DriveStateTimers,
    /// The duration of the last scan, of which the next interval is a multiple. It excludes the rest of the pass, which may have
    /// waited a long time for a metadata leader.
    scan_duration: Duration,
    /// The last pass has condemned orphans, and found more than fit into its plan.
    has_more_orphans: bool,
    /// Lost stripes of the last scan, with their numbers of live extents.
    watched: Vec<(StripeId, u32)>,
    /// The chunks on lost drives that the last scan queued for verification. They are not queued again, so that a failing disk is
    /// not reread after every scan.
    relied_on: BTreeSet<(DriveId, Position)>,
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
        // Reset the status, so that old findings do not stay published if every later scan panics.
        self.deps.status.set_leadership(Leadership::Unknown);
        let mut next = Next::Again;
        let mut interval = self.config.scan_interval_min;
        let mut retry = self.config.retry_delay;
        loop {
            match next {
                Next::Again if self.stop.is_cancelled() => break,
                Next::Again => {}
                Next::Idle(due) => {
                    let timeout = due.map_or(interval, |due| interval.min(due.max(retry)));
                    let pause = async {
                        tokio::time::sleep(timeout).await;
                        if due.is_none() {
                            self.deps.client.idle().wait_while_dormant().await;
                        }
                    };
                    if self.wait(pause).await.is_break() {
                        break;
                    }
                }
                Next::Retry => {
                    if self.wait(tokio::time::sleep(retry)).await.is_break() {
                        break;
                    }
                }
            }
            next = match self.pass().await {
                Ok(next) => {
                    self.cx.report(&Step::Idle);
                    next
                }
                Err(error) => {
                    self.record_failure(&error);
                    Next::Retry
                }
            };
            tracing::debug!(?next, counting = ?self.scan_duration, "repair pass finished");
            interval = self.scan_interval();
            retry = self.config.retry_delay.max(self.scan_duration * RETRY_BACKOFF_FACTOR);
        }
    }

    fn scan_interval(&self) -> Duration {
        self.config.scan_interval_min.max(self.scan_duration * self.config.scan_backoff_factor)
    }

    /// Waits until the next pass is due.
    async fn wait(&self, pause: impl Future<Output = ()>) -> ControlFlow<()> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => ControlFlow::Break(()),
            () = self.wake.notified() => ControlFlow::Continue(()),
            () = pause => ControlFlow::Continue(()),
            () = self.lost_data_deleted(), if !self.watched.is_empty() => ControlFlow::Continue(()),
        }
    }

    /// Completes when an extent of a lost stripe is deleted or moved, so that the safety verdict need not wait for the next
    /// regular scan.
    async fn lost_data_deleted(&self) {
        let client = &self.deps.client;
        loop {
            client.idle().sleep(self.config.retry_delay.max(self.scan_duration * RETRY_BACKOFF_FACTOR)).await;
            let rows = client.read_stale();
            // A read error counts as a change. It starts a scan, which reports the error.
            let extents = |stripe| Some(StripeLiveRow::get(&rows, stripe).ok()??.extents);
            if self.watched.iter().any(|(stripe, before)| extents(stripe) != Some(*before)) {
                return;
            }
        }
    }

    /// Runs one scan and executes its plan.
    async fn pass(&mut self) -> Result<Next, RepairError> {
        let has_more_orphans = std::mem::take(&mut self.has_more_orphans);
        self.watched.clear();
        let deps = &self.deps;
        // If the lease cannot be checked, clear the status so that stale figures are not trusted.
        let leadership = match lease::acquire(&deps.client, deps.peers.as_deref()).await {
            Ok(leadership) => leadership,
            Err(error) => {
                deps.status.set_leadership(Leadership::Unknown);
                return Err(error);
            }
        };
        if leadership != deps.status.leadership() {
            self.wake_stream.notify_one();
        }
        deps.status.set_leadership(leadership);
        if leadership != Leadership::Leading {
            self.scan_duration = Duration::ZERO;
            return Ok(Next::Retry);
        }
        let view = deps.client.read().await?;
        self.cx.report(&Step::More);
        let settings = RepairSettingsRow::get(&view, &())?.unwrap_or_default();
        // The plan and the rate limiter must use the same settings.
        deps.limiter.apply_settings(settings);
        let rebalances = settings.rebalance.is_some();
        let sink = (has_more_orphans && !settings.paused).then(|| OrphanSink::new(deps.client.clone()));
        let Some(mut scan) = self.scan(view, rebalances, sink).await? else { return Ok(Next::Again) };
        let mut redundancy = scan.redundancy.clone();
        // Record a rollback before condemning any orphan, because after a rollback the orphans may be acknowledged data. An
        // unfinished recovery has recorded its rollback already.
        if !scan.is_recovering && redundancy.quarantine.detect_rollback(&self.deps.client).await? {
            return Ok(Next::Again);
        }
        self.publish(&mut scan, redundancy, rebalances);
        let truncated = scan.plan.orphans.len() == PLAN_ORPHANS_MAX;
        let balanced = scan.redundancy.drives_unlisted == 0 && scan.is_balanced();
        let unlisted = scan.redundancy.drives_unlisted;
        let due = scan.plan.reshape_due;
        let done = if settings.paused { self.pause() } else { self.execute(scan.plan, scan.more_reshapes).await? };
        if balanced && let Some(requested_at) = settings.rebalance {
            let done = Operation::ControlRepair(RepairCommand::StopRebalancing(Some(requested_at)));
            // Rejected if rebalancing was requested again in the meantime.
            let outcomes = self.deps.client.propose(vec![done]).await?;
            tracing::info!(?outcomes, "rebalancing is complete");
        }
        self.has_more_orphans = truncated && done.condemned > 0;
        if done.interrupted || done.reshaped > 0 || self.has_more_orphans {
            Ok(Next::Again)
        } else if done.failed > 0 || unlisted > 0 {
            Ok(Next::Retry)
        } else {
            Ok(Next::Idle(due))
        }
    }

    /// Runs a scan on rows that are at least as new as `view`. Returns `None` if the daemon is stopping.
    async fn scan(
        &mut self,
        view: View,
        rebalances: bool,
        sink: Option<OrphanSink>,
    ) -> Result<Option<ScanResult>, RepairError> {
        let deps = &self.deps;
        let damaged = deps.damage.chunks(&view)?;
        let leaving = chunks_of_leaving_drives(&view)?;
        let index = view.index();
        self.drive_timers.observe(&scan::drive_states(&view)?, deps.clock.elapsed());
        drop(view);
        let input = ScanInput {
            drives: &deps.drives,
            damaged: &damaged,
            now: deps.clock.wall(),
            timers: &self.drive_timers,
            rebalances,
            config: &self.config,
        };
        let started = deps.clock.elapsed();
        let mut opened = None::<Instant>;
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
        let scan = self.stop.run_until_cancelled(Box::pin(scan::run_with_sink(open_view, input, sink.as_ref()))).await;
        let condemned = match sink {
            Some(sink) => sink.finish()?,
            None => 0,
        };
        deps.status.update(|progress| progress.orphans_condemned += condemned);
        self.scan_duration = deps.clock.elapsed().since(started);
        let Some(mut scan) = scan.transpose()? else { return Ok(None) };
        let stranded =
            leaving.into_iter().filter(|(drive, chunks)| scan.broken.stranded_chunks.get(drive) == Some(chunks));
        scan.redundancy.stranded_drives = stranded.map(|(drive, _)| drive).collect();
        scan.redundancy.as_of_index = Some(index);
        scan.redundancy.as_of = Some(deps.clock.wall());
        scan.unavailable.truncated |= deps.damage.is_truncated();
        let mut relied_on: BTreeSet<_> = scan.relied_on.drain(..).collect();
        // A position for which the queue has no room is offered again after the next scan.
        relied_on.retain(|&(drive, at)| self.relied_on.contains(&(drive, at)) || deps.faults.add_for(Some(drive), at));
        self.relied_on = relied_on;
        self.watched = std::mem::take(&mut scan.broken.watched);
        Ok(Some(scan))
    }

    /// Publishes the findings of a scan to the status and to the repair stream.
    fn publish(&self, scan: &mut ScanResult, redundancy: Redundancy, rebalances: bool) {
        let status = &self.deps.status;
        let chunks = redundancy.quarantine.chunks();
        if !scan.is_recovering && chunks > 0 && chunks != status.redundancy().quarantine.chunks() {
            tracing::warn!(
                chunks,
                sessions = redundancy.quarantine.sessions.len(),
                "chunks are quarantined because the metadata may have been rolled back; see `cairn repair quarantine ls`"
            );
        }
        status.publish(redundancy, std::mem::take(&mut scan.unavailable));
        status.jobs().set_backlog(&scan.backlog);
        if let Some(reason) = scan.recode_wait_reason.take() {
            status.jobs().set_wait_reason(RepairJobKind::Recode, reason);
        }
        if scan.is_recovering && rebalances {
            status.jobs().set_wait_reason(RepairJobKind::Rebalance, RECOVERING.to_owned());
        }
        status.update(|progress| {
            progress.passes += 1;
            (progress.planned, progress.reshapes_planned) = (scan.rebuildable, scan.plan.reshapes.len() as u64);
        });
        self.wake_stream.notify_one();
    }

    /// Publishes the planned work as paused, without executing it.
    fn pause(&self) -> PassStats {
        self.deps.status.jobs().pause_all();
        PassStats::default()
    }

    /// Executes `plan`, and then further plans from the cursor `more` until the next scan is due.
    async fn execute(&self, mut plan: Plan, mut more: Option<Box<ReshapeCursor>>) -> Result<PassStats, RepairError> {
        let RepairDeps { client, drives, status, .. } = &self.deps;
        let started = Instant::now();
        let mut done = PassStats::default();
        loop {
            if let Err(error) = plan::check(&plan) {
                tracing::error!(%error, "a repair plan failed validation and was not executed; this is a bug");
                status.update(|progress| progress.last_failure = Some(error.to_string()));
                self.cx.count_failure(&error.to_string());
                return Ok(PassStats { failed: 1, ..done });
            }
            let before = done.reshaped;
            self.reshape(plan.rescues, plan.reshapes, &mut done).await?;
            if done.interrupted {
                return Ok(done);
            }
            let condemned = condemn::condemn(client, &plan.orphans).await?;
            status.update(|progress| progress.orphans_condemned += condemned);
            done.condemned += condemned;
            let continues = done.reshaped > before && started.elapsed() < self.scan_interval();
            if !continues {
                return Ok(done);
            }
            let Some(cursor) = &mut more else { return Ok(done) };
            let unavailable = status.unavailable();
            plan = tokio::select! {
                biased;
                () = self.interrupted() => return Ok(PassStats { interrupted: true, ..done }),
                plan = cursor.next_plan(client, drives, &unavailable) => plan?,
            };
            status.update(|progress| progress.reshapes_planned = plan.reshapes.len() as u64);
        }
    }

    /// Runs the rescues and re-encodings. After an interruption no new batch starts, but the running batches finish.
    async fn reshape(
        &self,
        rescues: Vec<Rescue>,
        reshapes: Vec<Reshape>,
        done: &mut PassStats,
    ) -> Result<(), RepairError> {
        if rescues.is_empty() && reshapes.is_empty() {
            return Ok(());
        }
        self.deps.status.jobs().begin(RepairJobKind::Recode, self.deps.clock.elapsed());
        let mut pipeline = Pipeline::new(&self.context, RepairJobKind::Recode);
        tokio::select! {
            biased;
            () = self.interrupted() => done.interrupted = true,
            started = self.start_reshapes(&mut pipeline, rescues, reshapes) => started?,
        }
        done.reshaped += pipeline.drain().await.chunks;
        done.failed += pipeline.failures.len() as u64;
        for error in &pipeline.failures {
            self.record_failure(error);
        }
        Ok(())
    }

    async fn start_reshapes(
        &self,
        pipeline: &mut Pipeline<'_>,
        rescues: Vec<Rescue>,
        reshapes: Vec<Reshape>,
    ) -> Result<(), RepairError> {
        for rescue in rescues {
            let bytes = rescue.bytes();
            if !pipeline.start(Rewrite::of_rescue(rescue), bytes, Urgency::Critical).await? {
                return Ok(());
            }
        }
        let precedence = &self.context.precedence;
        for batch in plan::batches(reshapes) {
            let gains_redundancy = batch.iter().any(Reshape::gains_redundancy);
            let urgency = match (batch.iter().any(|it| it.margin == 0), gains_redundancy) {
                (true, _) => Urgency::Critical,
                (false, true) => Urgency::Degraded,
                (false, false) => Urgency::Normal,
            };
            // While other work has precedence, run batches that gain no redundancy one at a time. Pausing them altogether would
            // delay the next scan.
            if !gains_redundancy && precedence.wait_reason(None).is_some() {
                pipeline.drain().await;
            }
            if !pipeline.start_stripes(&batch, urgency).await? {
                break;
            }
            if gains_redundancy && pipeline.moved.chunks > 0 {
                precedence.claim_for_repair();
            }
        }
        Ok(())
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

    fn record_failure(&self, error: &RepairError) {
        self.deps.status.failed(&self.cx, error);
    }
}

/// The number of chunks on each draining or lost drive. Such a drive gets no new chunks, so its count cannot grow during a scan.
fn chunks_of_leaving_drives(view: &View) -> Result<BTreeMap<DriveId, u64>, RepairError> {
    let mut chunks = BTreeMap::new();
    for (drive, row) in scan::drive_states(view)? {
        if matches!(row.state, DriveState::Draining | DriveState::Lost) {
            chunks.insert(drive, DriveLedgerRow::require(view, &drive)?.chunks);
        }
    }
    Ok(chunks)
}

#[derive(Default)]
struct PassStats {
    reshaped: u64,
    condemned: u64,
    failed: u64,
    /// The plan was cancelled, and the rest will be planned again.
    interrupted: bool,
}
