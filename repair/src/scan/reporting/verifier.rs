//! Verifies reported faults by reading the chunk back on its device. A bit flip in memory or an unresponsive drive is
//! not data loss. A chunk that is damaged is then surveyed for its bad blocks.
//!
//! This runs separately from the main loop, because a disk can take a minute to fail a read and may have thousands of
//! bad sectors. Each drive has its own time-limited rounds, so that a slow drive does not delay the checks on the others.
//!
//! The work stays in the `FaultQueue` and the `DamageSet` until it is done. A drive's rounds take the kinds of check in turn, and
//! each continues after the chunk that was tried last. A chunk that is reported often or always fails thus cannot starve the others.
//! While the `FaultQueue` holds reports, the verdict is at best "degraded".

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cairn_core::{ChunkError, ChunkName, DriveId, LogIndex, MonotonicTime};
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::ReportingDeps;
use crate::error::RepairError;
use crate::scan::blocks::BadBlocks;
use crate::scan::damage::{DamageReport, Position, READ_TIMEOUT, chunk_at};

const SURVEY_TIMEOUT: Duration = Duration::from_secs(1800);

/// Time limit per drive and round. The drive's remaining chunks wait for the next round.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval at which some known damage is checked again, in case the disk has recovered.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);

/// The next check is brought forward to this long after the damage has changed. A chunk that was unreadable only briefly is never
/// rebuilt, because the repair leader finds it intact, and so it lowers this node's verdict until it is checked again.
const EARLY_RECHECK_DELAY: Duration = Duration::from_secs(60);

/// Number of chunks checked again each time.
const RECHECKS: usize = 64;

/// Each chunk that has recovered adds this many to the next recheck. The records of a disk that works again are thus cleared within
/// minutes, while the extra reads of the disks that stay bad are bounded by the number of recoveries.
const RECHECKS_PER_RECOVERY: usize = 8;

#[derive(Clone)]
pub(super) struct FaultVerifier {
    deps: ReportingDeps,
    /// The minimum time between the starts of a drive's rounds, which coalesces repeated reports.
    interval: Duration,
    /// The number of damaged chunks that were found intact since the last request for rechecks.
    recovered: Arc<AtomicUsize>,
    stop: CancellationToken,
}

struct Check {
    chunk: ChunkName,
    /// The serial number of the report that this check answers, if any.
    report: Option<u64>,
}

impl Check {
    fn position(&self) -> Position {
        (self.chunk.stripe, self.chunk.position)
    }
}

#[derive(Clone, Copy)]
enum CheckKind {
    Report,
    /// Damage whose bad blocks are not all known.
    Survey,
    Recheck,
}

const KINDS: usize = 3;

/// A survey can take much longer than the check of a report, so the reports get every second round.
const TURNS: [CheckKind; 4] = [CheckKind::Report, CheckKind::Survey, CheckKind::Report, CheckKind::Recheck];

/// The checks that wait for one drive, by `CheckKind` and in the order of their positions.
type Backlog = [Vec<Check>; KINDS];

/// Where a drive's next round continues.
#[derive(Default, Clone, Copy)]
struct Cursor {
    next_turn: usize,
    last_tried: [Option<Position>; KINDS],
}

#[derive(Default)]
struct Rounds {
    running: JoinSet<(DriveId, Cursor)>,
    /// The cursor is `None` while a round is running on the drive.
    cursors: BTreeMap<DriveId, Option<Cursor>>,
}

impl Rounds {
    /// Releases the drive of a round that has ended, and those of any others that have ended too.
    fn finish(&mut self, first: Result<(DriveId, Cursor), JoinError>) {
        for ended in std::iter::once(first).chain(std::iter::from_fn(|| self.running.try_join_next())) {
            match ended.map_err(JoinError::try_into_panic) {
                Ok((drive, cursor)) => drop(self.cursors.insert(drive, Some(cursor))),
                Err(Ok(panic)) => std::panic::resume_unwind(panic),
                // The runtime is shutting down.
                Err(Err(_)) => {}
            }
        }
    }
}

impl FaultVerifier {
    pub(super) fn new(deps: ReportingDeps, interval: Duration, stop: CancellationToken) -> Self {
        Self { deps, interval, recovered: Arc::default(), stop }
    }

    pub(super) async fn run(self) {
        let mut rounds = Rounds::default();
        self.stop.run_until_cancelled(self.schedule(&mut rounds)).await;
        rounds.running.shutdown().await;
    }

    async fn schedule(&self, rounds: &mut Rounds) {
        let damage = &self.deps.damage;
        let (mut next_recheck, mut after) = (Instant::now() + RECHECK_INTERVAL, None);
        // Rechecks stay frequent until one has been requested after `settled_at`.
        let (mut seen_version, mut settled_at) = (damage.version(), Instant::now());
        loop {
            let (now, version) = (Instant::now(), damage.version());
            if version != seen_version {
                settled_at = now + EARLY_RECHECK_DELAY;
                (next_recheck, seen_version) = (next_recheck.min(settled_at), version);
            }
            if now >= next_recheck && self.deps.jobs.bytes_per_second(self.deps.clock.elapsed()).is_some() {
                // Repair is copying data. A bad sector can block its disk for many seconds, and reading it may harm the disk, so
                // the data that can be read goes first.
                next_recheck = now + EARLY_RECHECK_DELAY;
            } else if now >= next_recheck {
                let count = RECHECKS + RECHECKS_PER_RECOVERY * self.recovered.swap(0, Ordering::Relaxed);
                after = damage.request_rechecks(after, count);
                next_recheck = now + if now < settled_at { EARLY_RECHECK_DELAY } else { RECHECK_INTERVAL };
            }
            let started = self.start_rounds(rounds).await;
            let mut due = next_recheck;
            if self.deps.faults.waiting() > 0 {
                // A chunk can be rebuilt or deleted while its report waits for a hung drive.
                due = due.min(now + ROUND_TIMEOUT);
            }
            if let Err(error) = started {
                due = now;
                tracing::debug!(%error, "cannot verify fault reports yet");
            }
            tokio::time::sleep(self.interval).await;
            tokio::select! {
                biased;
                Some(ended) = rounds.running.join_next() => rounds.finish(ended),
                () = self.deps.faults.arrived() => {}
                () = damage.survey_requested() => {}
                () = tokio::time::sleep_until(due) => {}
            }
        }
    }

    /// Starts a round on each drive that has work and no running round.
    async fn start_rounds(&self, rounds: &mut Rounds) -> Result<(), RepairError> {
        // List the work before the read, so that the view is at least as new as the one in which a fault was found.
        let (reports, surveys) = (self.deps.faults.snapshot(), self.deps.damage.to_survey());
        if reports.is_empty() && surveys.is_empty() {
            return Ok(());
        }
        let view = self.deps.client.read().await?;
        let mut backlogs: BTreeMap<DriveId, Backlog> = BTreeMap::new();
        let mut add = |drive, kind: CheckKind, check| backlogs.entry(drive).or_default()[kind as usize].push(check);
        for (position, serial) in reports {
            match chunk_at(&view, position)? {
                Some((drive, chunk)) => add(drive, CheckKind::Report, Check { chunk, report: Some(serial) }),
                // A chunk that is no longer referenced does not matter.
                None => self.deps.faults.finish(position, serial),
            }
        }
        let mut has_replaced = false;
        for (chunk, is_routine) in surveys {
            let kind = if is_routine { CheckKind::Recheck } else { CheckKind::Survey };
            match chunk_at(&view, (chunk.stripe, chunk.position))? {
                Some((drive, current)) if current == chunk => add(drive, kind, Check { chunk, report: None }),
                _ => has_replaced = true,
            }
        }
        if has_replaced {
            self.deps.damage.retain_referenced(&view, view.index())?;
        }
        for (drive, backlog) in backlogs {
            if let Some(cursor) = rounds.cursors.entry(drive).or_insert(Some(Cursor::default())).take() {
                // A round gets only the index, because holding the view would block garbage collection.
                let (this, index) = (self.clone(), view.index());
                rounds.running.spawn(async move { (drive, this.round(drive, backlog, cursor, index).await) });
            }
        }
        Ok(())
    }

    /// Makes checks of one kind on one drive, until the time is over or the drive does not respond.
    async fn round(&self, drive: DriveId, mut backlog: Backlog, mut cursor: Cursor, index: LogIndex) -> Cursor {
        let mut turns = (0..TURNS.len()).cycle().skip(cursor.next_turn).take(TURNS.len());
        let Some(turn) = turns.find(|&turn| !backlog[TURNS[turn] as usize].is_empty()) else { return cursor };
        let kind = TURNS[turn] as usize;
        cursor.next_turn = turn + 1;
        let (checks, last_tried) = (&mut backlog[kind], &mut cursor.last_tried[kind]);
        let next = checks.partition_point(|check| Some(check.position()) <= *last_tried);
        checks.rotate_left(next);
        let started = self.deps.clock.elapsed();
        for check in checks {
            *last_tried = Some(check.position());
            if let Err(error) = self.verify(drive, check, index).await {
                // Retry later, so that a drive that is merely busy causes no rebuild. Only the log decides that a drive is lost.
                tracing::debug!(chunk = %check.chunk, %drive, %error, "cannot verify a reported chunk");
                break;
            }
            if self.is_round_over(started) {
                break;
            }
        }
        cursor
    }

    async fn verify(&self, drive: DriveId, check: &Check, index: LogIndex) -> Result<(), ChunkError> {
        let (damage, chunk) = (&self.deps.damage, check.chunk);
        damage.begin_check(chunk);
        match self.read_back(drive, chunk).await {
            Ok(()) => {
                let has_recovered = damage.set_intact(chunk);
                if has_recovered {
                    self.recovered.fetch_add(1, Ordering::Relaxed);
                }
            }
            Err(error @ (ChunkError::NotFound(..) | ChunkError::Damaged { .. })) => {
                if check.report.is_none() {
                    return self.survey(drive, chunk).await;
                }
                // The survey waits for its own round, so that it does not delay the other reports.
                if !damage.contains(chunk) {
                    tracing::warn!(%chunk, %drive, %error, "a reported chunk is damaged");
                }
                if !damage.record(DamageReport::new(chunk, Some(index))) {
                    tracing::warn!(%chunk, "the damage table is full; this chunk will be found again by a later read or scrub");
                }
            }
            Err(error) => return Err(error),
        }
        if let Some(serial) = check.report {
            self.deps.faults.finish(check.position(), serial);
        }
        Ok(())
    }

    async fn survey(&self, drive: DriveId, chunk: ChunkName) -> Result<(), ChunkError> {
        let store = self.deps.drives.get(drive)?;
        // Limit the time, because each bad sector can take seconds to fail. After a timeout, the bad blocks remain unknown.
        let blocks = with_timeout(drive, SURVEY_TIMEOUT, BadBlocks::survey(&*store, chunk)).await?;
        self.deps.damage.set_bad_blocks(chunk, blocks);
        Ok(())
    }

    fn is_round_over(&self, started: MonotonicTime) -> bool {
        self.deps.clock.elapsed().since(started) >= ROUND_TIMEOUT
    }

    async fn read_back(&self, drive: DriveId, chunk: ChunkName) -> Result<(), ChunkError> {
        let store = self.deps.drives.get(drive)?;
        with_timeout(drive, READ_TIMEOUT, store.read_back(chunk)).await.map(drop)
    }
}

async fn with_timeout<T>(
    drive: DriveId,
    timeout: Duration,
    read: impl Future<Output = Result<T, ChunkError>>,
) -> Result<T, ChunkError> {
    let timed_out = |_| Err(ChunkError::Unavailable(drive, Arc::from(format!("timed out after {timeout:?}"))));
    tokio::time::timeout(timeout, read).await.unwrap_or_else(timed_out)
}
