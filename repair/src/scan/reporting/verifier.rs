//! Verifies reported faults by reading the chunk back on its device. A bit flip in memory or an unresponsive drive is
//! not data loss. A chunk that is damaged is then surveyed for its bad blocks.
//!
//! This runs separately from the main loop, because a disk can take a minute to fail a read and may have thousands of
//! bad sectors. Drives are checked concurrently, in time-limited rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{ChunkError, ChunkName, DriveId, LogIndex, MonotonicTime};
use futures::future::join_all;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::ReportingDeps;
use crate::error::RepairError;
use crate::scan::blocks::BadBlocks;
use crate::scan::damage::{DamageRecord, Position, chunk_at};

/// Timeout for one chunk. A disk retries for a long time before it reports an error, and the read is attempted twice.
const READ_TIMEOUT: Duration = Duration::from_secs(150);

const SURVEY_TIMEOUT: Duration = Duration::from_secs(1800);

/// No more reports are taken from the queue while this many are pending.
const WAITING_MAX: usize = 8 * 1024;

/// Time limit per drive and round. The drive's remaining chunks wait for the next round.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval at which some known damage is checked again, in case the disk has recovered.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);

/// The next check is brought forward to this long after the damage has changed. A chunk that was unreadable only briefly is never
/// rebuilt, because the repair leader finds it intact, and so it lowers this node's verdict until it is checked again.
const EARLY_RECHECK_DELAY: Duration = Duration::from_secs(60);

/// Number of chunks checked again each time.
const RECHECK_MAX: usize = 64;

pub(super) struct FaultVerifier {
    deps: ReportingDeps,
    /// The pause between rounds, which coalesces repeated reports.
    interval: Duration,
    stop: CancellationToken,
}

#[derive(Debug, Default)]
struct Pending {
    untried: BTreeSet<Position>,
    /// Positions whose drive did not respond. They are tried last, so that they do not block the others.
    deferred: BTreeSet<Position>,
}

impl FaultVerifier {
    pub(super) fn new(deps: ReportingDeps, interval: Duration, stop: CancellationToken) -> Self {
        Self { deps, interval, stop }
    }

    pub(super) async fn run(self) {
        let (mut pending, mut after) = (Pending::default(), None);
        let (mut next_recheck, mut seen_version) = (Instant::now() + RECHECK_INTERVAL, self.deps.damage.version());
        loop {
            let version = self.deps.damage.version();
            if version != seen_version {
                (next_recheck, seen_version) = (next_recheck.min(Instant::now() + EARLY_RECHECK_DELAY), version);
            }
            let idle =
                pending.untried.is_empty() && pending.deferred.is_empty() && self.deps.damage.to_survey().is_empty();
            let due = if idle { next_recheck } else { Instant::now() + self.interval };
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                () = self.deps.faults.arrived() => {}
                () = self.deps.damage.survey_requested() => {}
                () = tokio::time::sleep_until(due) => {}
            }
            let mut known = Vec::new();
            // Finish the backlog first. On a slow drive, repeated rechecks would otherwise starve the new reports.
            if Instant::now() >= next_recheck && pending.untried.is_empty() {
                (known, next_recheck) = (self.deps.damage.page(after, RECHECK_MAX), Instant::now() + RECHECK_INTERVAL);
                after = known.last().copied().filter(|_| known.len() == RECHECK_MAX);
            }
            let round = async {
                if let Err(error) = self.round(&mut pending, known).await {
                    tracing::debug!(%error, "cannot verify fault reports yet");
                }
                tokio::time::sleep(self.interval).await;
            };
            if self.stop.run_until_cancelled(round).await.is_none() {
                return;
            }
        }
    }

    /// Verifies the pending reports, and checks the `known` damage again.
    async fn round(&self, pending: &mut Pending, known: Vec<Position>) -> Result<(), RepairError> {
        // Take the reports before the read, which may block while there is no metadata leader.
        if pending.untried.len() + pending.deferred.len() < WAITING_MAX {
            pending.untried.extend(self.deps.faults.take());
        }
        pending.untried.extend(known.into_iter().filter(|position| !pending.deferred.contains(position)));
        let view = self.deps.client.read().await?;
        let mut by_drive: BTreeMap<DriveId, Vec<(Position, ChunkName)>> = BTreeMap::new();
        if !self.deps.damage.to_survey().is_empty() {
            // Called for its side effect: it drops the entries of chunks that were rebuilt before their bad blocks were located.
            self.deps.damage.current(&view, view.index())?;
        }
        let to_survey = self.deps.damage.to_survey().into_iter().filter(|it| !pending.deferred.contains(it));
        pending.untried.extend(to_survey.take(WAITING_MAX / 2));
        for &position in pending.untried.iter().chain(pending.deferred.difference(&pending.untried)) {
            // A chunk that is no longer referenced does not matter.
            if let Some((drive, chunk)) = chunk_at(&view, position)? {
                by_drive.entry(drive).or_default().push((position, chunk));
            }
        }
        let index = view.index();
        // Holding the view would block garbage collection.
        drop(view);
        *pending = Pending::default();
        for left in join_all(by_drive.into_iter().map(|(drive, chunks)| self.verify_drive(drive, chunks, index))).await
        {
            pending.untried.extend(left.untried);
            pending.deferred.extend(left.deferred);
        }
        Ok(())
    }

    /// Verifies the chunks of one drive and returns those left undone.
    async fn verify_drive(&self, drive: DriveId, chunks: Vec<(Position, ChunkName)>, index: LogIndex) -> Pending {
        let (started, mut left) = (self.deps.clock.elapsed(), Pending::default());
        let mut chunks = chunks.into_iter();
        for (position, chunk) in chunks.by_ref() {
            if let Err(error) = self.verify(drive, chunk, index).await {
                // Retry later, so that a drive that is merely busy causes no rebuild. Only the log decides that a drive is lost.
                tracing::debug!(%chunk, %drive, %error, "cannot verify a reported chunk");
                left.deferred.insert(position);
                break;
            }
            if self.is_round_over(started) {
                break;
            }
        }
        left.untried.extend(chunks.map(|(position, _)| position));
        left
    }

    async fn verify(&self, drive: DriveId, chunk: ChunkName, index: LogIndex) -> Result<(), ChunkError> {
        let damage = &self.deps.damage;
        let position = (chunk.stripe, chunk.position);
        let error = match self.read_back(drive, chunk).await {
            Err(error @ (ChunkError::NotFound(..) | ChunkError::Damaged { .. })) => error,
            read => return read.map(|()| damage.remove(&position)),
        };
        if !damage.contains(&position, chunk.write) {
            tracing::warn!(%chunk, %drive, %error, "a reported chunk is damaged");
            if !damage.record(position, DamageRecord { write: chunk.write, index }) {
                tracing::warn!(%chunk, "the damage table is full; this chunk will be found again by a later read or scrub");
                return Ok(());
            }
        }
        let store = self.deps.drives.get(drive)?;
        // Limit the time, because each bad sector can take seconds to fail. After a timeout, the bad blocks remain unknown.
        let blocks = with_timeout(drive, SURVEY_TIMEOUT, BadBlocks::survey(&*store, chunk)).await?;
        damage.set_bad_blocks(chunk, blocks, index);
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
