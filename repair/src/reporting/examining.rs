//! Verifies reported faults by reading the chunk back on its device. A bit flip in memory or an unresponsive drive is
//! not data loss.
//!
//! This runs separately from the main loop, because a disk can take a minute to fail a read and may have thousands of
//! bad sectors. Drives are checked concurrently, in time-limited rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{ChunkError, ChunkName, DriveId, Elapsed, LogIndex};
use futures::future::join_all;
use tokio_util::sync::CancellationToken;

use super::ReportingParts;
use crate::damage::{Found, Position, named};
use crate::error::RepairError;

/// Timeout for one chunk. A disk retries for a long time before it reports an error, and the read is attempted twice.
const READ_PATIENCE: Duration = Duration::from_secs(150);

/// No more reports are taken from the queue while this many are pending.
const WAITING_MAX: usize = 8 * 1024;

/// Time limit per drive and round. The rest waits for the next round.
const ROUND: Duration = Duration::from_secs(30);

/// Interval at which some known damage is checked again, in case the disk has recovered.
const AGAIN_EVERY: Duration = Duration::from_secs(600);

/// Number of chunks checked again each time.
const AGAIN: usize = 64;

/// The verification task.
pub(super) struct Examiner {
    parts: ReportingParts,
    /// The pause between rounds, which coalesces repeated reports.
    rest: Duration,
    stop: CancellationToken,
}

/// The reports that remain to be verified.
#[derive(Debug, Default)]
struct Waiting {
    /// Not attempted yet.
    first: BTreeSet<Position>,
    /// The drive did not respond. These are tried last, so that they do not block the others.
    later: BTreeSet<Position>,
}

impl Examiner {
    pub(super) fn new(parts: ReportingParts, rest: Duration, stop: CancellationToken) -> Self {
        Self { parts, rest, stop }
    }

    pub(super) async fn run(self) {
        let (mut waiting, mut again, mut after) = (Waiting::default(), self.parts.clock.elapsed(), None);
        loop {
            let idle = waiting.first.is_empty() && waiting.later.is_empty();
            let due = if idle { AGAIN_EVERY } else { self.rest };
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                () = self.parts.faults.arrived() => {}
                () = tokio::time::sleep(due) => {}
            }
            let mut known = Vec::new();
            if self.parts.clock.elapsed().since(again) >= AGAIN_EVERY {
                (known, again) = (self.parts.damage.some(after, AGAIN), self.parts.clock.elapsed());
                after = known.last().copied();
            }
            let round = async {
                if let Err(error) = self.round(&mut waiting, known).await {
                    tracing::debug!(%error, "cannot verify fault reports yet");
                }
                tokio::time::sleep(self.rest).await;
            };
            if self.stop.run_until_cancelled(round).await.is_none() {
                return;
            }
        }
    }

    /// Verifies the pending reports, and checks the `known` damage again.
    async fn round(&self, waiting: &mut Waiting, known: Vec<Position>) -> Result<(), RepairError> {
        // Take the reports before the read, which may block while there is no metadata leader.
        if waiting.first.len() + waiting.later.len() < WAITING_MAX {
            waiting.first.extend(self.parts.faults.take());
        }
        let view = self.parts.client.read().await?;
        let mut by_drive: BTreeMap<DriveId, Vec<(Position, ChunkName)>> = BTreeMap::new();
        let reported = waiting.first.iter().chain(waiting.later.difference(&waiting.first)).map(|at| (*at, false));
        for (position, again) in reported.chain(known.into_iter().map(|position| (position, true))) {
            // A chunk that is no longer referenced does not matter.
            if let Some((drive, chunk)) = named(&view, position)?
                && (again || !self.parts.damage.knows(&position, chunk.write))
            {
                by_drive.entry(drive).or_default().push((position, chunk));
            }
        }
        let index = view.index();
        // Holding the view would block garbage collection.
        drop(view);
        *waiting = Waiting::default();
        for left in join_all(by_drive.into_iter().map(|(drive, chunks)| self.examine(drive, chunks, index))).await {
            waiting.first.extend(left.first);
            waiting.later.extend(left.later);
        }
        Ok(())
    }

    /// Verifies the chunks of one drive and returns those left undone.
    async fn examine(&self, drive: DriveId, chunks: Vec<(Position, ChunkName)>, index: LogIndex) -> Waiting {
        let (began, mut left) = (self.parts.clock.elapsed(), Waiting::default());
        let mut chunks = chunks.into_iter();
        for (position, chunk) in chunks.by_ref() {
            match self.read_back(drive, chunk).await {
                Ok(()) => self.parts.damage.forget(&position),
                Err(error @ (ChunkError::NotFound(..) | ChunkError::Damaged { .. })) => {
                    tracing::warn!(%chunk, %drive, %error, "a reported chunk is damaged");
                    if !self.parts.damage.note(position, Found { write: chunk.write, index }) {
                        tracing::warn!(%chunk, "the damage table is full; this chunk will be found again by a later read or scrub");
                    }
                }
                Err(error) => {
                    // The log decides whether this drive is lost. Rebuilding now would move data only because a drive
                    // was busy.
                    tracing::debug!(%chunk, %drive, %error, "cannot verify a reported chunk");
                    left.later.insert(position);
                    break;
                }
            }
            if self.over(began) {
                break;
            }
        }
        left.first.extend(chunks.map(|(position, _)| position));
        left
    }

    fn over(&self, began: Elapsed) -> bool {
        self.parts.clock.elapsed().since(began) >= ROUND
    }

    async fn read_back(&self, drive: DriveId, chunk: ChunkName) -> Result<(), ChunkError> {
        let late = |_| Err(ChunkError::Unavailable(drive, Arc::from(format!("timed out after {READ_PATIENCE:?}"))));
        let store = self.parts.drives.get(drive)?;
        tokio::time::timeout(READ_PATIENCE, store.read_back(chunk)).await.unwrap_or_else(late).map(drop)
    }
}
