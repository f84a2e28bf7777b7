//! The main repair loop: take the lease, scan, plan, check, execute and publish the status. A pass starts when damage
//! is found, when the daemon is woken, or after an interval.
//!
//! The daemon runs on every node but acts only while it holds the lease. Work that must not wait for a long plan runs
//! in separate tasks: packing, node supervision, watching the settings, counting degraded objects, lifecycle
//! expiration, compaction and profile changes.

mod packing;
mod relocating;
mod watching;
mod working;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Clock, Drives, follow};
use cairn_erasure::{CodingPool, StripeReader};
use cairn_metadata::Client;
use cairn_placement::Stripes;
use cairn_state_machine::operation::RepairOrder;
use cairn_state_machine::rows::repair::RepairWishesRow;
use cairn_state_machine::{Operation, Row};
use futures::FutureExt;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::census::{self, Scope};
use crate::compact::{Compaction, Rewriter};
use crate::config::RepairConfig;
use crate::damage::Damage;
use crate::error::RepairError;
use crate::execute::abandon::Abandoning;
use crate::execute::move_position::Mover;
use crate::execute::reshape::Reshaped;
use crate::execute::{collect, condemn, remove, reshape, retire};
use crate::exposure::count::keep_counting;
use crate::faults::FaultQueue;
use crate::jobs::{Amount, JobKind, PAUSED};
use crate::lease::{self, Leadership};
use crate::lifecycle::Lifecycles;
use crate::memory::Memory;
use crate::meter::Meter;
use crate::pace::elsewhere::{self, Elsewhere};
use crate::pace::{Pace, Urgency};
use crate::plan::{self, Plan, Rebuild, Reshape};
use crate::recode::Recoding;
use crate::sightings::Sightings;
use crate::supervise::{Standings, Supervision};
use working::work;

/// Maximum number of retirement plans per cleanup, so that repair is not delayed for long. Deleting an object of 10,000
/// parts takes about forty.
const RETIRE_PLANS: usize = 16;

/// After a pass that left work undone, wait at least this many times the duration of the last scan. Retries should be
/// prompt without spending most of the time scanning.
const RETRY_REST_FACTOR: u32 = 4;

/// A handle to this process's repair daemon.
#[derive(Debug)]
pub struct RepairDaemon {
    wake: Arc<Notify>,
    stop: CancellationToken,
    tasks: Vec<tokio::task::JoinHandle<()>>,
    client: Client,
    pace: Arc<Pace>,
}

/// The dependencies of the daemon.
#[derive(Debug)]
pub struct RepairParts {
    /// A metadata client with the daemon's own session.
    pub client: Client,
    /// The chunk stores of all drives.
    pub drives: Arc<Drives>,
    /// The pool for erasure coding.
    pub pool: CodingPool,
    /// Faults reported by readers.
    pub faults: Arc<FaultQueue>,
    /// Confirmed damage.
    pub damage: Arc<Damage>,
    /// Where the daemon publishes its status.
    pub meter: Meter,
    /// Limits the rate of data movement.
    pub pace: Arc<Pace>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Node liveness. `None` on a standalone server, where drives are never declared lost automatically.
    pub standings: Option<follow::Receiver<Standings>>,
    /// The other nodes, if any.
    pub elsewhere: Option<Arc<dyn Elsewhere>>,
}

impl RepairDaemon {
    /// Starts the daemon's tasks.
    pub fn start(parts: RepairParts, config: RepairConfig) -> Self {
        let (wake, stop) = (Arc::new(Notify::new()), CancellationToken::new());
        let RepairParts { client, drives, pool, faults, clock, .. } = &parts;
        let reader = StripeReader::new(drives.clone(), pool.clone(), faults.clone()).once();
        let stripes = Stripes::new(client.clone(), drives.clone(), pool.clone(), reader, clock.clone());
        let (stripes, client, meter) = (Arc::new(stripes), client.clone(), parts.meter.clone());
        let writer = Rewriter {
            stripes: stripes.clone(),
            meter: meter.clone(),
            pace: parts.pace.clone(),
            clock: clock.clone(),
            config: config.clone(),
            stop: stop.clone(),
        };
        let mut tasks = vec![tokio::spawn(packing::pack(writer.clone()))];
        if let Some(heard) = parts.standings.clone() {
            let (client, drives, clock) = (client.clone(), parts.drives.clone(), parts.clock.clone());
            let (config, wake, stop) = (config.clone(), wake.clone(), stop.clone());
            let meter = meter.clone();
            let elsewhere = parts.elsewhere.clone();
            let supervision = Supervision { client, drives, heard, elsewhere, clock, meter, config, wake, stop };
            tasks.push(tokio::spawn(supervision.run()));
        }
        tasks.push(tokio::spawn(watching::watch(
            client.clone(),
            parts.drives.clone(),
            parts.pace.clone(),
            wake.clone(),
            config.supervise_interval,
            stop.clone(),
        )));
        let pace = parts.pace.clone();
        if let Some(others) = parts.elsewhere.clone() {
            tasks.push(tokio::spawn(elsewhere::listen(others, pace.clone(), meter.clone(), stop.clone())));
        }
        let (reading, clock) = (client.clone(), parts.clock.clone());
        tasks.push(tokio::spawn(keep_counting(reading, meter.clone(), clock.clone(), stop.clone())));
        tasks.push(tokio::spawn(Recoding(writer.clone()).run()));
        let lifecycles = Lifecycles {
            client: parts.client.clone(),
            clock: parts.clock.clone(),
            day: config.lifecycle_day,
            interval: config.lifecycle_interval,
            stop: stop.clone(),
        };
        tasks.push(tokio::spawn(lifecycles.run()));
        tasks.push(tokio::spawn(Compaction(writer).run()));
        let looped = Loop {
            memory: Memory::new(config.memory_bytes),
            parts,
            stripes,
            config,
            wake: wake.clone(),
            stop: stop.clone(),
            abandoning: Abandoning::default(),
            collecting: collect::Round::default(),
            sightings: Sightings::default(),
            counting: Duration::ZERO,
        };
        tasks.push(tokio::spawn(looped.run()));
        Self { wake, stop, tasks, client, pace }
    }

    /// Requests a pass now, for example after a drive's state has changed.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// Stops after the current step and ends the session.
    pub async fn stop(self) {
        self.stop.cancel();
        self.pace.end();
        for task in self.tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "a repair task panicked or was aborted");
            }
        }
        self.client.close().await;
    }
}

fn failed(meter: &Meter, error: &RepairError) {
    tracing::warn!(error = error as &dyn std::error::Error, "a repair step failed; it will be retried");
    meter.failed(error);
}

struct Loop {
    parts: RepairParts,
    stripes: Arc<Stripes>,
    config: RepairConfig,
    memory: Memory,
    wake: Arc<Notify>,
    stop: CancellationToken,
    abandoning: Abandoning,
    collecting: collect::Round,
    sightings: Sightings,
    /// The duration of the last scan. The whole pass is not measured: it may have waited for a metadata leader, and
    /// that must not be multiplied into the next interval.
    counting: Duration,
}

/// What to do after a pass.
#[derive(Debug)]
enum Next {
    /// Work was done, so scan again immediately.
    Again,
    /// Nothing is left to do, or nothing before the given delay.
    Rest(Option<Duration>),
    /// Some work remains that could not be done now.
    Retry,
}

impl Loop {
    async fn run(mut self) {
        let mut next = Next::Again;
        let (mut rest, mut retry) = (self.config.census_interval_min, self.config.retry_delay);
        loop {
            match next {
                Next::Again if self.stop.is_cancelled() => break,
                Next::Again => {}
                Next::Rest(due) => {
                    let longest = due.map_or(rest, |due| rest.min(due.max(retry)));
                    if self.wait(longest).await.is_break() {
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
                self.failed(&error);
                Next::Retry
            });
            tracing::debug!(?next, counting = ?self.counting, "repair pass finished");
            rest = self.config.census_interval_min.max(self.counting * self.config.census_rest_factor);
            retry = self.config.retry_delay.max(self.counting * RETRY_REST_FACTOR);
        }
    }

    /// Waits until the next pass is due, running garbage collection in the meantime.
    async fn wait(&mut self, longest: Duration) -> ControlFlow<()> {
        let until = tokio::time::Instant::now() + longest;
        let mut collect = tokio::time::interval(self.config.collect_interval);
        collect.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return ControlFlow::Break(()),
                () = self.wake.notified() => return ControlFlow::Continue(()),
                () = self.parts.damage.news() => return ControlFlow::Continue(()),
                () = tokio::time::sleep_until(until) => return ControlFlow::Continue(()),
                _ = collect.tick() => {
                    let tidied = match lease::holds(&self.parts.client) {
                        Ok(true) => self.tidy(Duration::ZERO).await,
                        Ok(false) => Ok(()),
                        Err(error) => Err(error.into()),
                    };
                    if let Err(error) = tidied {
                        self.failed(&error);
                    }
                }
            }
        }
    }

    /// Runs one scan and executes its plan.
    async fn pass(&mut self) -> Result<Next, RepairError> {
        let parts = &self.parts;
        // If the lease cannot be checked, clear the status so that stale figures are not trusted.
        let leadership = lease::take(&parts.client).await.inspect_err(|_| parts.meter.lead(Leadership::Unknown))?;
        parts.meter.lead(leadership);
        if leadership != Leadership::Leading {
            self.counting = Duration::ZERO;
            return Ok(Next::Retry);
        }
        let view = parts.client.read().await?;
        let wishes = RepairWishesRow::get(&view, &())?.unwrap_or_default();
        // The plan and the rate limiter must use the same settings.
        parts.pace.obey(wishes);
        let damaged = parts.damage.by(&view, view.index())?.into_keys().collect();
        let (now, config) = (parts.clock.wall(), &self.config);
        self.sightings.look(&census::drive_states(&view)?, parts.clock.elapsed());
        let (drives, sightings) = (&parts.drives, &self.sightings);
        let layout = wishes.rebalance.map(|_| self.stripes.topology.layout()).transpose()?;
        let ring = layout.as_ref().map(|layout| &layout.ring);
        let scope = Scope { drives, damaged: &damaged, now, sightings, ring, config };
        let began = parts.clock.elapsed();
        let census = census::take(&view, scope).await;
        self.counting = parts.clock.elapsed().since(began);
        let mut census = census?;
        let mut redundancy = census.redundancy.clone();
        redundancy.as_of_index = Some(view.index());
        redundancy.as_of = Some(parts.clock.wall());
        drop(view);
        // This must precede condemning any orphan from this scan.
        if redundancy.quarantine.detect_rollback(&parts.client).await? {
            return Ok(Next::Again);
        }
        let chunks = redundancy.quarantine.chunks();
        if chunks > 0 && chunks != parts.meter.redundancy().quarantine.chunks() {
            tracing::warn!(
                chunks,
                sessions = redundancy.quarantine.sessions.len(),
                "chunks are quarantined because the metadata may have been rolled back; see `cairn repair quarantine ls`"
            );
        }
        parts.meter.publish(redundancy, std::mem::take(&mut census.away));
        parts.meter.jobs().found(&census.backlog);
        if let Some(why) = census.recode_waits.take() {
            parts.meter.jobs().waits(JobKind::Recode, why);
        }
        parts.meter.update(|progress| progress.passes += 1);
        let truncated = census.plan.truncated;
        let balanced = census.redundancy.drives_unlisted == 0 && census.is_balanced();
        let (unlisted, due) = (census.redundancy.drives_unlisted, census.plan.reshape_due);
        let done = if wishes.paused { self.pause(&census.plan) } else { self.execute(census.plan).await? };
        // Give garbage collection as much time as the plan took, or garbage would accumulate during consecutive plans.
        let granted = if done.interrupted { Duration::ZERO } else { parts.clock.elapsed().since(began) };
        self.tidy(granted).await?;
        if let Some(asked) = wishes.rebalance.filter(|_| balanced) {
            let done = Operation::OrderRepair(RepairOrder::StopRebalancing(Some(asked)));
            // Rejected if rebalancing was requested again in the meantime.
            let outcomes = self.parts.client.propose(vec![done]).await?;
            tracing::info!(?outcomes, "rebalancing is complete");
        }
        Ok(match (done, truncated) {
            (Done { interrupted: true, .. }, _) => Next::Again,
            (Done { moved: 1.., .. } | Done { reshaped: 1.., .. } | Done { relocated: 1.., .. }, _)
            | (Done { condemned: 1.., .. }, true) => Next::Again,
            (Done { failed: 1.., .. }, _) => Next::Retry,
            _ if unlisted > 0 => Next::Retry,
            _ => Next::Rest(due),
        })
    }

    /// Publishes the planned work as paused, without executing it.
    fn pause(&self, plan: &Plan) -> Done {
        self.parts.meter.update(|progress| {
            (progress.planned, progress.reshapes_planned) = (plan.positions(), plan.reshapes.len() as u64);
        });
        self.parts.meter.jobs().all_wait(PAUSED);
        Done::default()
    }

    /// Re-encodes a batch once the rate limiter admits it, unless the plan is cancelled first.
    async fn reshape(&self, batch: &[Reshape], over: &CancellationToken) -> Reshaped {
        let urgency = match batch.iter().map(|reshape| reshape.margin).min() {
            Some(0) => Urgency::WithoutMargin,
            _ => Urgency::Usual,
        };
        let admitted = self.parts.pace.admit(batch.iter().map(Reshape::peak_bytes).sum(), urgency);
        match over.run_until_cancelled(admitted).await {
            Some(Ok(())) => {
                let _memory = self.memory.take(batch.iter().map(Reshape::memory_bytes).sum()).await;
                reshape::reshape(&self.stripes, batch).await
            }
            Some(Err(_)) | None => Reshaped::default(),
        }
    }

    async fn execute(&self, plan: Plan) -> Result<Done, RepairError> {
        if let Err(unsound) = plan::check(&plan) {
            tracing::error!(%unsound, "a repair plan failed validation and was not executed; this is a bug");
            self.parts.meter.update(|progress| progress.last_failure = Some(unsound.to_string()));
            return Ok(Done { failed: 1, ..Done::default() });
        }
        let mut done = Done::default();
        self.parts.meter.update(|progress| {
            progress.planned = plan.positions();
            progress.reshapes_planned = plan.reshapes.len() as u64;
            progress.waiting_for_a_drive = 0;
        });
        let (over, at_once) = (CancellationToken::new(), self.config.stripes_at_once);
        if !plan.rebuilds.is_empty() {
            let mover = Mover::new(&self.parts, &self.stripes, self.config.drive_patience).await?.until(&over);
            self.parts.meter.jobs().begin(JobKind::Rebuild, self.parts.clock.elapsed());
            let rebuild = async |rebuild: Rebuild| {
                let _memory = self.memory.take(rebuild.memory_bytes()).await;
                mover.rebuild(rebuild).await
            };
            let count = |moved: Vec<_>| moved.into_iter().for_each(|moved| self.count(&mut done, moved));
            work(plan.rebuilds, at_once, &over, self.interrupted(), rebuild, count).await;
        }
        if !over.is_cancelled() && !plan.reshapes.is_empty() {
            self.parts.meter.jobs().begin(JobKind::Recode, self.parts.clock.elapsed());
            let reshape = async |batch: Vec<Reshape>| (batch.len(), self.reshape(&batch, &over).await);
            let count = |(stripes, reshaped)| self.count_reshaped(&mut done, stripes, &reshaped);
            work(plan::batches(plan.reshapes), at_once, &over, self.interrupted(), reshape, count).await;
        }
        if over.is_cancelled() {
            return Ok(Done { interrupted: true, ..done });
        }
        done.condemned = condemn::condemn(&self.parts.client, &plan.orphans).await?;
        self.parts.meter.update(|progress| progress.orphans_condemned += done.condemned);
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

    fn count(&self, done: &mut Done, moved: Result<u64, RepairError>) {
        self.parts.meter.update(|progress| progress.planned -= 1);
        match moved {
            Ok(bytes) => {
                done.moved += 1;
                let amount = Amount { chunks: 1, bytes };
                self.parts.meter.jobs().did(JobKind::Rebuild, amount, self.parts.clock.elapsed());
                self.parts.meter.update(|progress| {
                    progress.positions_moved += 1;
                    progress.bytes_moved += bytes;
                });
            }
            // The work is planned again, and the pause reports its own reason.
            Err(RepairError::Halted) => {}
            Err(RepairError::NoDrive(_)) => {
                self.parts.meter.update(|progress| progress.waiting_for_a_drive += 1);
                self.parts.meter.jobs().waits(
                    JobKind::Rebuild,
                    "no eligible drive has free space for these stripes; add one with `cairn drive add`".to_owned(),
                );
            }
            Err(error) => {
                done.failed += 1;
                self.failed(&error);
            }
        }
    }

    fn count_reshaped(&self, done: &mut Done, planned: usize, reshaped: &Reshaped) {
        done.reshaped += reshaped.extents;
        done.failed += reshaped.failures.len() as u64;
        reshaped.failures.iter().for_each(|error| self.failed(error));
        let amount = Amount { chunks: reshaped.stripes, bytes: reshaped.bytes };
        self.parts.meter.jobs().did(JobKind::Recode, amount, self.parts.clock.elapsed());
        self.parts.meter.update(|progress| {
            progress.reshapes_planned = progress.reshapes_planned.saturating_sub(planned as u64);
            progress.stripes_reshaped += reshaped.stripes;
            progress.extents_reshaped += reshaped.extents;
            progress.bytes_reshaped += reshaped.bytes;
        });
    }

    /// Runs the cleanup that needs no scan: unreferenced manifests, parts of finished uploads, garbage that is due, and
    /// empty drives. There may be hours of garbage, and a rebuild must not wait for it. Collection therefore runs for
    /// one interval, or for up to `granted` if the daemon is not woken.
    async fn tidy(&mut self, granted: Duration) -> Result<(), RepairError> {
        let client = &self.parts.client;
        self.abandoning.abandon(client).await?;
        for _ in 0..RETIRE_PLANS {
            if retire::retire(client).await? == 0 || self.stop.is_cancelled() {
                break;
            }
        }
        let (patience, began) = (self.config.drive_patience, tokio::time::Instant::now());
        while let Some(collected) = collect::collect(client, &self.parts.drives, patience, &mut self.collecting).await?
        {
            self.parts.meter.update(|progress| progress.chunks_collected += collected.chunks);
            self.parts.meter.jobs().did(JobKind::Collect, collected, self.parts.clock.elapsed());
            let spent = began.elapsed();
            if self.stop.is_cancelled()
                || (spent >= self.config.collect_interval && (spent >= granted || self.is_woken()))
            {
                break;
            }
        }
        // In a cluster, a lost drive may return with its node, so only drained drives are removed.
        remove::remove(client, self.parts.standings.is_none()).await?;
        Ok(())
    }

    /// Checks for a pending wake-up without consuming it.
    fn is_woken(&self) -> bool {
        self.wake.notified().now_or_never().inspect(|()| self.wake.notify_one()).is_some()
    }

    fn failed(&self, error: &RepairError) {
        failed(&self.parts.meter, error);
    }
}

#[derive(Default)]
struct Done {
    moved: u64,
    reshaped: u64,
    relocated: u64,
    condemned: u64,
    failed: u64,
    /// The plan was cancelled, and the rest will be planned again.
    interrupted: bool,
}
