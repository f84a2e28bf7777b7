//! The compaction task: merges runs at the start, after each flush, and when a backoff expires. It needs neither a flush nor
//! a quorum, so it also recovers a node that restarts with a full run set.

use std::sync::Arc;

use cairn_core::watch::Receiver;
use cairn_lsm::{CompactionPlan, CompactionPolicy, CompactionProgress};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::backoff::Backoff;
use super::{CheckpointError, RunStore};
use crate::config::RunLocations;

/// Bytes compacted per step, so that shutdown does not wait for a whole compaction.
const COMPACTION_STEP_BYTES: u64 = 4 << 20;

/// Compacts runs, and moves them when drives are added or removed. One task does both, so that a compaction into the old
/// directories cannot finish after the move.
pub(crate) struct Compactor {
    store: Arc<RunStore>,
    locations: Receiver<RunLocations>,
    /// Held during a compaction, to exclude snapshot installation. Acquired before the checkpoint lock.
    compaction_lock: Arc<Mutex<()>>,
    backoff: Backoff,
}

impl Compactor {
    pub(crate) fn new(
        store: Arc<RunStore>,
        locations: Receiver<RunLocations>,
        compaction_lock: Arc<Mutex<()>>,
    ) -> Self {
        Self { store, locations, compaction_lock, backoff: Backoff::default() }
    }

    /// Runs until the node is closed or fails.
    pub(crate) async fn run(mut self) {
        loop {
            match self.step().await {
                Ok(()) => {}
                Err(CheckpointError::Retryable(error) | CheckpointError::Fatal(error)) => {
                    return self.store.fail(&error);
                }
                Err(CheckpointError::Closing) => return,
            }
        }
    }

    /// Attempts one compaction if one is due, and waits for a reason to plan again.
    async fn step(&mut self) -> Result<(), CheckpointError> {
        let attempted = self.attempt().await?;
        let wake_at = self.backoff.next_expiry();
        tokio::select! {
            biased;
            () = self.store.stopping.cancelled() => Err(CheckpointError::Closing),
            changed = self.locations.changed() => match changed {
                Ok(()) => self.store.relocate().await,
                Err(_) => Err(CheckpointError::Closing),
            },
            () = std::future::ready(()), if attempted => Ok(()),
            () = self.store.flushed.notified() => Ok(()),
            () = tokio::time::sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => Ok(()),
        }
    }

    /// Returns whether a compaction was due. A failure that can be retried is handled here.
    async fn attempt(&mut self) -> Result<bool, CheckpointError> {
        let (store, compaction_lock) = (self.store.clone(), self.compaction_lock.clone());
        let _guard = compaction_lock.lock().await;
        let started = Instant::now();
        let limit = self.backoff.limit(started);
        let reclaims = store.applied.is_reclaim_urgent();
        let policy = CompactionPolicy {
            input_bytes_max: limit.unwrap_or(u64::MAX),
            reclaim_space: reclaims,
            ..CompactionPolicy::default()
        };
        let plan = store.rows.plan_compaction(&policy);
        if let Some(plan) = &plan {
            match self.compact(plan.clone()).await {
                Ok(()) => {}
                Err(CheckpointError::Retryable(error)) => {
                    let delay = self.backoff.failed(plan.input_bytes, started, Instant::now());
                    tracing::error!(
                        %error,
                        input_runs = plan.inputs.len(),
                        input_bytes = plan.input_bytes,
                        runs = store.rows.stats().runs,
                        retry_in = ?delay,
                        "metadata compaction failed; trying smaller ones until it is retried"
                    );
                    store.report.failures().compactions += 1;
                    store.report.failures().compaction_error = Some(error.to_string());
                    store.clean_up_after(&error).await?;
                    return Ok(true);
                }
                Err(error) => return Err(error),
            }
        }
        if limit.is_none() && store.report.failures().compaction_error.take().is_some() {
            tracing::info!("metadata compaction has recovered");
            self.backoff = Backoff::default();
        }
        Ok(plan.is_some())
    }

    async fn compact(&self, plan: CompactionPlan) -> Result<(), CheckpointError> {
        let store = &self.store;
        let (rows, directories) = (store.rows.clone(), store.target_directories());
        let mut compaction = store.blocking(move || rows.begin_compaction(plan, &directories)).await?;
        loop {
            if store.stopping.is_cancelled() {
                return Err(CheckpointError::Closing);
            }
            let step = move || {
                let progress = compaction.step(COMPACTION_STEP_BYTES);
                (compaction, progress)
            };
            let progress;
            (compaction, progress) = store.blocking(step).await;
            if let CompactionProgress::Done(_) = progress? {
                break;
            }
        }
        drop(compaction);
        // While the lock is held no flush is between writing its run and logging its checkpoint, so the latest
        // checkpoint is at the index of the current set.
        let guard = store.lock_checkpoint().await?;
        let newest = store.latest_checkpoint.get().expect("runs imply a checkpoint");
        store.write_checkpoint(&guard, &newest.applied, newest.purge_points.clone()).await
    }
}
