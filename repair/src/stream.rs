//! The repair stream: rebuilds, drains, spreads and rebalances, independently of the reconciliation scan (`docs/design/repair.md#from-a-failure-to-full-redundancy`).
//!
//! ```text
//! cursor over the stripe rows (lost and draining drives) --+
//! damage reports, missing chunks (one lookup each) --------+--> queue --> rate limit --> window of moves --> the targets' nodes
//! ```
//!
//! A round lasts until the queue is empty. When a drive's state changes, the round starts over with the most endangered stripes,
//! while the moves in flight continue. No progress is persisted, because a new search no longer finds the chunks that have been
//! moved.

pub mod queue;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{ChunkName, StripeId};
use cairn_jobs::{Context, Step};
use cairn_metadata::View;
use cairn_placement::StripePlacer;
use cairn_state_machine::rows::repair::RepairSettingsRow;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Rejection, Row, RowError};
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::queue::{Situation, WorkQueue};
use crate::config::RepairConfig;
use crate::daemon::settings_watcher::Settings;
use crate::daemon::{RETRY_BACKOFF_FACTOR, RepairDeps};
use crate::error::RepairError;
use crate::execute::move_position::Mover;
use crate::lease;
use crate::plan::relocation::{Priority, StripeMove};
use crate::plan::spread::Spreader;
use crate::scan::PAGE;
use crate::scan::damage::chunk_at;
use crate::scan::probe::to_evacuate;
use crate::status::jobs::{Amount, RepairJobKind};
use crate::throttle::precedence::Precedence;

/// How long a stopping daemon waits for its moves. Those that are abandoned leave orphans.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct RepairStream {
    pub cx: Context,
    pub deps: RepairDeps,
    pub stripes: Arc<StripePlacer>,
    pub config: RepairConfig,
    pub precedence: Arc<Precedence>,
    /// Notified when the lease is taken, a scan has finished or the settings have changed.
    pub wake: Arc<Notify>,
    /// Requests a reconciliation scan, which updates the status.
    pub request_scan: Arc<Notify>,
    pub stop: CancellationToken,
}

type Moved = (StripeId, RepairJobKind, Vec<Result<u64, RepairError>>);

struct Round {
    settings: Settings,
    situation: Situation,
    mover: Arc<Mover>,
    queue: WorkQueue,
    has_sweep: bool,
    /// The jobs for which this round has started a move.
    jobs: BTreeSet<RepairJobKind>,
}

#[derive(Default)]
struct State {
    round: Option<Round>,
    moves: JoinSet<Moved>,
    /// The stripes that `moves` is working on, and whether each came up in the queue again meanwhile.
    busy: BTreeMap<StripeId, bool>,
    /// Events that have not been handled yet.
    is_woken: bool,
    has_damage: bool,
    retry_at: Option<Instant>,
    tally: Tally,
}

/// What has happened since the stream was last idle.
#[derive(Default)]
struct Tally {
    has_swept: bool,
    has_moved: bool,
    has_failed: bool,
    had_damage: bool,
    /// The stream was woken during a sweep of the stripe table. Another sweep must follow, because stripes that the cursor has
    /// already passed may have become repairable.
    needs_sweep: bool,
    reading: Duration,
}

impl RepairStream {
    pub async fn run(self) {
        // Start as if woken: an earlier run may have consumed the notification and then panicked with work left.
        let mut state = State { is_woken: true, ..State::default() };
        while let Some(stepped) = self.stop.run_until_cancelled(Box::pin(self.step(&mut state))).await {
            let delay = stepped.unwrap_or_else(|error| {
                if !matches!(error, RepairError::Halted) {
                    self.deps.status.failed(&self.cx, &error);
                }
                Some(self.config.retry_delay)
            });
            let retry_at = state.retry_at;
            let pause = async {
                match delay {
                    Some(Duration::ZERO) => tokio::task::yield_now().await,
                    Some(delay) => tokio::time::sleep(delay).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.stop.cancelled() => break,
                () = self.wake.notified() => state.is_woken = true,
                () = self.deps.damage.changed() => state.has_damage = true,
                Some(moved) = state.moves.join_next() => self.record(&mut state, moved),
                () = tokio::time::sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {
                    (state.is_woken, state.retry_at) = (true, None);
                }
                () = pause => {}
            }
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while let Ok(Some(moved)) = tokio::time::timeout_at(deadline, state.moves.join_next()).await {
            self.record(&mut state, moved);
        }
    }

    /// Does a bounded amount of work. Returns the delay before the next step, or `None` to wait for an event.
    async fn step(&self, state: &mut State) -> Result<Option<Duration>, RepairError> {
        while let Some(moved) = state.moves.try_join_next() {
            self.record(state, moved);
        }
        if !lease::is_held(&self.deps.client)? {
            *state = State::default();
            self.cx.report(&Step::Idle);
            return Ok(None);
        }
        if state.is_woken || state.has_damage {
            self.refresh(state).await?;
        }
        let delay = self.start_moves(state)?;
        let Some(round) = &mut state.round else { return Ok(None) };
        if round.queue.needs_page() {
            let view = self.deps.client.read().await?;
            let started = Instant::now();
            round.queue.read_page(&view, &round.situation)?;
            state.tally.reading += started.elapsed();
            return Ok(Some(Duration::ZERO));
        }
        if round.queue.is_finished() && state.moves.is_empty() {
            self.finish(state)?;
            return Ok(state.is_woken.then_some(Duration::ZERO));
        }
        Ok(delay)
    }

    /// Rereads the state of the drives and the settings, begins a new round if necessary, and queues the damaged stripes.
    async fn refresh(&self, state: &mut State) -> Result<(), RepairError> {
        let view = self.deps.client.read().await?;
        let settings = Settings::read(&view)?;
        self.deps.limiter.apply_settings(settings.repair);
        let is_outdated = state.round.as_ref().is_some_and(|round| !round.settings.has_same_work(&settings));
        let wants_sweep = state.is_woken || is_outdated;
        let round = match &mut state.round {
            Some(round) if !is_outdated && (round.has_sweep || !wants_sweep) => {
                if wants_sweep {
                    round.situation = self.situation(&view, &settings, &round.mover)?;
                    state.tally.needs_sweep = true;
                }
                round
            }
            slot => {
                let mover = Mover::new(&self.deps, &self.stripes, self.config.drive_timeout).await?;
                let mover = Arc::new(if let Some(old) = &*slot { mover.succeeding(&old.mover) } else { mover });
                let situation = self.situation(&view, &settings, &mover)?;
                let mut queue = WorkQueue::default();
                if wants_sweep && !settings.repair.paused {
                    queue = WorkQueue::sweeping(&situation);
                    state.tally.needs_sweep = false;
                    self.deps.status.update(|progress| progress.waiting_for_a_drive = 0);
                }
                let has_sweep = !queue.is_finished();
                state.tally.has_swept |= has_sweep;
                slot.insert(Round { settings, situation, mover, queue, has_sweep, jobs: BTreeSet::new() })
            }
        };
        if !round.settings.repair.paused {
            let mut damaged = self.deps.damage.chunks(&view)?;
            for chunk in self.deps.status.unavailable().missing_chunks() {
                damaged.entry(chunk).or_default();
            }
            let stripes: BTreeSet<StripeId> = damaged.keys().map(|chunk| chunk.stripe).collect();
            round.situation.damaged = damaged;
            for stripe in stripes {
                round.queue.look_up(&view, &round.situation, stripe)?;
                tokio::task::consume_budget().await;
            }
        }
        state.tally.had_damage |= state.has_damage;
        (state.is_woken, state.has_damage) = (false, false);
        Ok(())
    }

    fn situation(&self, view: &View, settings: &Settings, mover: &Mover) -> Result<Situation, RowError> {
        let RepairDeps { drives, status, .. } = &self.deps;
        let accepts_writes = |drive| drives.get(drive).is_ok_and(|it| it.writable().is_ok());
        let unavailable = status.unavailable();
        let mut to_evacuate = to_evacuate(drives, &self.config);
        // A drive that cannot be read either gets its grace period, so wait until a scan has told the two apart.
        to_evacuate
            .retain(|drive| unavailable.unwritable_drives.contains(drive) && !unavailable.is_unresponsive(*drive));
        let mut situation = Situation::read(view, accepts_writes, drives.detached(), &to_evacuate)?;
        situation.attached =
            situation.lost.iter().copied().filter(|&drive| crate::is_attached(drives, drive)).collect();
        situation.readable = &situation.attached & &unavailable.attached_drives;
        situation.unresponsive =
            situation.states.keys().copied().filter(|&it| unavailable.is_unresponsive(it)).collect();
        // Nothing is spread during a recovery: nodes are still joining, and no old copy would be freed.
        if settings.is_recovering {
            return Ok(situation);
        }
        let (scan, RepairSettingsRow { rebalance, .. }) = (status.redundancy(), settings.repair);
        situation.has_exposed = scan.exposed.to_copy > 0;
        // Optional moves wait while a drive is unresponsive: it will soon return or be declared lost.
        situation.may_improve = scan.drives_unlisted == 0;
        situation.rebalances = rebalance.is_some() && scan.as_of_index >= rebalance;
        let has_optional_moves = situation.rebalances || scan.stripes_to_improve > 0;
        if situation.has_exposed || (situation.may_improve && has_optional_moves) {
            situation.spreader = Some(Spreader::measure(mover.layout.clone(), drives));
        }
        Ok(situation)
    }

    /// Starts the most urgent moves, up to the concurrency limit. If the rate limiter delays the first stripe in the queue,
    /// returns that delay and starts no later stripe, so that the order is kept.
    fn start_moves(&self, state: &mut State) -> Result<Option<Duration>, RepairError> {
        let Some(round) = &mut state.round else { return Ok(None) };
        let (rows, status) = (self.deps.client.read_stale(), &self.deps.status);
        for _ in 0..PAGE {
            let Some(stripe) = round.queue.first() else { return Ok(None) };
            if state.moves.len() >= round.mover.window() {
                return Ok(None);
            }
            if let Some(came_up) = state.busy.get_mut(&stripe) {
                *came_up = true;
            } else if let Some(row) = StripeRow::get(&rows, &stripe)?
                && let Some((priority, positions)) = round.situation.moves(stripe, &row)
            {
                let job = priority.job();
                let amount = Amount::of(positions.len(), row.shape.chunk_bytes);
                let planned = StripeMove { stripe, row, positions, priority };
                let mover = round.mover.clone();
                if !mover.can_start(&planned) {
                    self.record_no_drive(job, amount.chunks);
                } else if let Some(delay) = self.deps.limiter.try_admit(amount.bytes)? {
                    if job == RepairJobKind::Rebuild {
                        self.precedence.claim_for_repair();
                    }
                    return Ok(Some(delay));
                } else {
                    if priority == Priority::Spread {
                        self.precedence.claim_for_repair();
                    }
                    if round.jobs.insert(job) {
                        // Publish an estimate now, because the scan that counts the work exactly may take much longer.
                        let left = if round.has_sweep { round.situation.backlog.of(job) } else { amount };
                        status.jobs().begin_with(job, left, self.deps.clock.elapsed());
                        if job == RepairJobKind::Rebuild {
                            status.update(|progress| progress.planned = progress.planned.max(left.chunks));
                        }
                    }
                    state.busy.insert(stripe, false);
                    state.moves.spawn(async move { (stripe, job, mover.run(planned).await) });
                }
            }
            round.queue.remove_first();
        }
        Ok(Some(Duration::ZERO))
    }

    fn record(&self, state: &mut State, moved: Result<Moved, JoinError>) {
        let (stripe, job, results) = match moved.map_err(JoinError::try_into_panic) {
            Ok(moved) => moved,
            Err(Ok(panic)) => {
                // Request a scan now to update the status. After the panic the stream restarts without its tally, so it would not
                // know that chunks have moved.
                self.request_scan.notify_one();
                std::panic::resume_unwind(panic)
            }
            // The runtime is shutting down.
            Err(Err(_)) => return,
        };
        let status = &self.deps.status;
        for result in results {
            match result {
                Ok(bytes) => {
                    state.tally.has_moved = true;
                    self.cx.report(&Step::More);
                    status.jobs().record_done(job, Amount { chunks: 1, bytes }, self.deps.clock.elapsed());
                    if job == RepairJobKind::Rebuild {
                        self.precedence.claim_for_repair();
                        status.update(|progress| {
                            progress.planned = progress.planned.saturating_sub(1);
                            progress.positions_moved += 1;
                            progress.bytes_moved += bytes;
                        });
                    }
                }
                Err(RepairError::NoDrive(_)) => self.record_no_drive(job, 1),
                // The stripe was deleted or changed meanwhile.
                Err(RepairError::Rejected(Rejection::Conflict)) => state.tally.has_failed = true,
                Err(error) => {
                    state.tally.has_failed = true;
                    status.failed(&self.cx, &error);
                }
            }
        }
        let came_up_again = state.busy.remove(&stripe) == Some(true);
        if came_up_again
            && let Some(round) = &mut state.round
            && let Err(error) = round.queue.look_up(&self.deps.client.read_stale(), &round.situation, stripe)
        {
            state.tally.has_failed = true;
            status.failed(&self.cx, &error.into());
        }
    }

    fn record_no_drive(&self, job: RepairJobKind, chunks: u64) {
        let other = if job == RepairJobKind::Rebuild { "" } else { "other " };
        let reason = format!(
            "no {other}eligible drive has free space for these stripes; add one with `cairn drive add DIR` \
             (DIR is an empty directory on a new disk)"
        );
        self.deps.status.jobs().set_wait_reason(job, reason);
        if job == RepairJobKind::Rebuild {
            self.deps.status.update(|progress| {
                progress.planned = progress.planned.saturating_sub(chunks);
                progress.waiting_for_a_drive += chunks;
            });
        }
    }

    /// Ends a round, and requests a scan if the published status is outdated. Damage that was repaired before any scan saw it
    /// does not make the status outdated.
    fn finish(&self, state: &mut State) -> Result<(), RepairError> {
        let rows = self.deps.client.read_stale();
        let mut is_stale = (state.tally.has_swept && state.tally.has_moved)
            || (state.tally.had_damage && self.deps.damage.chunks(&rows)? != self.deps.status.unavailable().damaged);
        for chunk in self.deps.status.unavailable().missing_chunks() {
            let current: Option<ChunkName> = chunk_at(&rows, (chunk.stripe, chunk.position))?.map(|(_, name)| name);
            is_stale |= current != Some(chunk);
        }
        if is_stale {
            self.request_scan.notify_one();
        }
        let tally = std::mem::take(&mut state.tally);
        if !tally.has_failed {
            let jobs = self.deps.status.jobs().all(self.deps.clock.elapsed());
            let is_own =
                |kind| matches!(kind, RepairJobKind::Rebuild | RepairJobKind::Drain | RepairJobKind::Rebalance);
            let reason = jobs.into_iter().filter(|job| is_own(job.kind)).find_map(|job| job.blocked_by);
            self.cx.report(&reason.map_or(Step::Idle, Step::Blocked));
        }
        let backoff = self.config.retry_delay.max(tally.reading * RETRY_BACKOFF_FACTOR);
        if tally.has_failed {
            state.retry_at = Some(Instant::now() + backoff);
        }
        state.round = None;
        state.is_woken = tally.needs_sweep;
        Ok(())
    }
}
