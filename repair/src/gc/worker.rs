//! The garbage collection tasks of one daemon: deleting chunks, and the leader's cleanup of metadata.

use std::pin::pin;
use std::sync::Arc;

use cairn_core::chunk_store::DELETE_CANDIDATES_MAX;
use cairn_core::{ChunkError, ChunkName, DriveId};
use cairn_jobs::{Context, Step};
use cairn_state_machine::rows::garbage::GarbageKey;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow};
use cairn_state_machine::{Operation, Outcome, Row};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::abandon::ManifestSweeper;
use super::queues::{Batch, GarbageQueues, is_gone};
use super::retire;
use crate::config::RepairConfig;
use crate::daemon::RepairDeps;
use crate::error::RepairError;
use crate::execute::remove_drive;
use crate::lease;
use crate::scan::drive_states;
use crate::status::jobs::{Amount, RepairJobKind};
use crate::throttle::Urgency;

/// The maximum number of drives on which one daemon deletes garbage at a time. It also bounds the garbage rows that the daemon
/// removes in one log entry.
const DRIVES_MAX: usize = 32;

/// While drives are low on space, the garbage collection interval is divided by this.
const URGENT_DIVISOR: u32 = 5;

/// Maximum number of retirement plans per cleanup. Deleting an object of 10,000 parts takes about forty.
const RETIRE_PLANS_MAX: usize = 16;

#[derive(Clone)]
pub(crate) struct GcWorker {
    pub cx: Context,
    pub deps: RepairDeps,
    pub config: RepairConfig,
    pub stop: CancellationToken,
}

impl GcWorker {
    /// Runs until the daemon stops, which cancels the running step. That is safe, because every step can be repeated.
    pub(crate) async fn run(self) {
        self.stop.run_until_cancelled(futures::future::join(self.collect(), self.clean_up_regularly())).await;
    }

    async fn collect(&self) {
        let (mut queues, mut running) = (GarbageQueues::default(), FuturesUnordered::new());
        let mut refresh = pin!(tokio::time::sleep_until(Instant::now()));
        loop {
            while running.len() < DRIVES_MAX
                && let Some((drive, batch)) = queues.take_batch()
            {
                running.push(async move {
                    let mut left = batch;
                    let result = self.collect_batch(drive, &mut left).await;
                    (drive, left.first().map(|(key, _)| *key), result)
                });
            }
            let result = tokio::select! {
                biased;
                () = &mut refresh => {
                    let divisor = if self.deps.client.is_reclaim_urgent() { URGENT_DIVISOR } else { 1 };
                    refresh.as_mut().reset(Instant::now() + self.config.gc_interval / divisor);
                    let view = self.deps.client.read_stale();
                    queues.refresh(&view, view.index(), self.deps.client.session()).map_err(RepairError::from)
                }
                Some((drive, left, result)) = running.next() => {
                    queues.finish(drive, left, !matches!(result, Ok(true)));
                    result.map(drop)
                }
                () = tokio::task::yield_now(), if queues.needs_scan() => {
                    queues.scan_page(&self.deps.client.read_stale()).map_err(RepairError::from)
                }
            };
            if result.is_ok() && running.is_empty() {
                self.cx.report(&Step::Idle);
            }
            self.report(result);
        }
    }

    /// Deletes chunks for at most about `drive_timeout`, and then their garbage rows. Removes the deleted chunks from `batch`,
    /// and returns whether collection on the drive can continue.
    async fn collect_batch(&self, drive: DriveId, batch: &mut Batch) -> Result<bool, RepairError> {
        // The batch comes from stale rows, so check that no recovery or backup has begun to hold this garbage (invariants 20 and
        // 21).
        let view = self.deps.client.read().await?;
        let until = cairn_state_machine::due_until(&view)?;
        let is_gone = DriveRow::get(&view, &drive)?.is_none_or(|row| is_gone(&row));
        drop(view);
        if batch.iter().any(|(key, _)| key.index >= until) {
            return Ok(false);
        }
        let mut left = batch.clone();
        let mut deleted = Vec::new();
        if is_gone {
            // The chunks of a lost or removed drive count as deleted, so only their rows are removed.
            deleted = std::mem::take(&mut left);
        }
        let started = Instant::now();
        let mut is_working = true;
        while is_working && !left.is_empty() && started.elapsed() < self.config.drive_timeout {
            let chunk = left[0].0.chunk;
            assert!(left.iter().all(|(key, _)| key.index < until), "only garbage that is still due is deleted");
            match self.delete(drive, chunk, &left[1..]).await {
                Ok(others) => {
                    deleted.extend(left.extract_if(.., |(key, _)| key.chunk == chunk || others.contains(&key.chunk)));
                }
                Err(error) => {
                    tracing::warn!(%drive, %chunk, %error, "cannot delete a garbage chunk; it will be retried");
                    self.cx.count_failure(&error.to_string());
                    is_working = false;
                }
            }
        }
        assert_eq!(deleted.len() + left.len(), batch.len(), "each garbage row is either removed or kept for a retry");
        if !deleted.is_empty() {
            let garbage: Vec<GarbageKey> = deleted.iter().map(|(key, _)| *key).collect();
            let outcome = self.deps.client.propose(vec![Operation::GarbageCollected { garbage }]).await?.pop();
            if let Some(Outcome::Rejected(rejection)) = outcome {
                return Err(RepairError::Rejected(rejection));
            }
            let bytes = deleted.iter().map(|(_, bytes)| u64::from(*bytes)).sum();
            self.cx.report(&Step::More);
            self.deps.status.add_collected(Amount { chunks: deleted.len() as u64, bytes });
        }
        *batch = left;
        Ok(is_working)
    }

    /// Deletes `chunk` and those chunks of `later` that are next to it on the drive, and returns those neighbors. Neighbors are
    /// common, because chunks that became garbage together were often written together.
    async fn delete(
        &self,
        drive: DriveId,
        chunk: ChunkName,
        later: &[(GarbageKey, u32)],
    ) -> Result<Vec<ChunkName>, ChunkError> {
        let started = Instant::now();
        let candidates = later.iter().take(DELETE_CANDIDATES_MAX).map(|(key, _)| key.chunk).collect();
        let store = self.deps.drives.get(drive)?;
        let deleted = timeout(self.config.drive_timeout, store.delete_with_neighbors(chunk, candidates)).await;
        // Other jobs yield to clients by keeping fewer requests in flight. Garbage collection has only one request in flight per
        // drive, so it yields by pausing between deletions.
        if deleted.is_ok() && !self.deps.client.is_reclaim_urgent() {
            let pause = started.elapsed() * (self.deps.limiter.share_divisor(Urgency::Normal) - 1);
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
        // After a timeout the chunk may or may not be deleted. Report an error, so that the deletion is repeated later.
        deleted.unwrap_or_else(|_| Err(ChunkError::Unavailable(drive, Arc::from("request timed out"))))
    }

    /// Cleans up at every interval, and after each reconciliation scan, because a drive may just have been emptied.
    async fn clean_up_regularly(&self) {
        let (mut sweeper, mut scans) = (ManifestSweeper::default(), self.deps.status.watch_unavailable());
        loop {
            tokio::select! {
                biased;
                Ok(()) = scans.changed() => {}
                () = sleep(self.config.gc_interval) => {}
            }
            self.report(self.clean_up(&mut sweeper).await);
        }
    }

    /// The cleanup that only the repair leader does: publishes the progress of garbage collection, releases unreferenced
    /// manifests and the parts of finished uploads, and removes empty drives.
    async fn clean_up(&self, sweeper: &mut ManifestSweeper) -> Result<(), RepairError> {
        if !lease::is_held(&self.deps.client)? {
            return Ok(());
        }
        self.publish_progress()?;
        sweeper.abandon(&self.deps.client).await?;
        for _ in 0..RETIRE_PLANS_MAX {
            if retire::retire(&self.deps.client).await? == 0 {
                break;
            }
        }
        remove_drive::remove(&self.deps.client).await?;
        Ok(())
    }

    fn publish_progress(&self) -> Result<(), RepairError> {
        let (view, mut left) = (self.deps.client.read_stale(), Amount::default());
        for (drive, _) in drive_states(&view)?.iter().filter(|(_, row)| !is_gone(row)) {
            let ledger = DriveLedgerRow::get(&view, drive)?.unwrap_or_default();
            left.add(Amount { chunks: ledger.garbage_chunks, bytes: ledger.garbage_bytes });
        }
        let (done, now) = (self.deps.status.take_collected(), self.deps.clock.elapsed());
        if done.chunks > 0 {
            self.deps.status.update(|progress| progress.chunks_collected += done.chunks);
            self.deps.status.jobs().record_done(RepairJobKind::Collect, done, now);
        }
        self.deps.status.jobs().set_remaining(RepairJobKind::Collect, left, now);
        Ok(())
    }

    fn report(&self, result: Result<(), RepairError>) {
        if let Err(error) = result {
            self.deps.status.failed(&self.cx, &error);
        }
    }
}
