//! The compaction task: compacts and repairs runs at the start, after each flush, and at intervals. It needs neither a flush
//! nor a quorum, so it also recovers a node that restarts with too many levels.
//!
//! Each step is checkpointed before the next begins, so a restart repeats at most one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_core::watch::Receiver;
use cairn_lsm::{CompactionPolicy, CompactionWork, RunId};
use tokio::time::Instant;

use super::backoff::CompactionBackoff;
use super::{CheckpointError, RunStore};
use crate::config::RunLocations;

/// How often an idle compactor checks for work. Work can arise without a flush: a scan may find a range full of tombstones, and
/// closing a view may allow replaced runs to be deleted.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// How often the run directories are listed to find deleted files.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Compacts runs, and moves them when drives are added or removed. One task does both, so that a compaction into the old
/// directories cannot finish after the move.
pub(crate) struct Compactor {
    store: Arc<RunStore>,
    locations: Receiver<RunLocations>,
    backoff: CompactionBackoff,
    /// The runs to repair. Each step takes only one, so that restoring a whole drive delays neither flushes nor compactions.
    to_repair: BTreeSet<RunId>,
    files_checked_at: Instant,
}

impl Compactor {
    pub(crate) fn new(store: Arc<RunStore>) -> Self {
        Self {
            locations: store.locations.clone(),
            store,
            backoff: CompactionBackoff::default(),
            to_repair: BTreeSet::new(),
            files_checked_at: Instant::now(),
        }
    }

    /// Runs until the node is closed or fails.
    pub(crate) async fn run(mut self) {
        self.to_repair.extend(self.store.damaged_runs());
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

    /// Repairs one run and attempts one compaction step if they are due, and waits for a reason to plan again.
    async fn step(&mut self) -> Result<(), CheckpointError> {
        if self.files_checked_at.elapsed() >= FILE_CHECK_INTERVAL {
            self.check_files().await;
        }
        if let Some(run) = self.to_repair.pop_first()
            && let Err(error) = self.store.repair(run).await
        {
            tracing::error!(%run, %error, "cannot restore all copies of a metadata run");
        }
        let is_busy = self.attempt().await? || !self.to_repair.is_empty();
        let idle_until = Instant::now() + IDLE_INTERVAL;
        let wake_at = self.backoff.next_expiry().map_or(idle_until, |expiry| expiry.min(idle_until));
        tokio::select! {
            biased;
            () = self.store.stopping.cancelled() => return Err(CheckpointError::Closing),
            changed = self.locations.changed() => {
                changed.map_err(|_| CheckpointError::Closing)?;
                self.to_repair = self.store.all_runs().await?;
            }
            () = self.store.flushed.notified() => self.to_repair.extend(self.store.damaged_runs()),
            () = std::future::ready(()), if is_busy => {}
            () = tokio::time::sleep_until(wake_at) => {
                if self.store.cleanup_deferred.load(Ordering::Relaxed) {
                    self.store.remove_unused().await?;
                }
            }
        }
        Ok(())
    }

    async fn check_files(&mut self) {
        let (rows, directories) = (self.store.rows.clone(), self.locations.borrow().directories.clone());
        let deleted = self.store.blocking(move || rows.runs_with_deleted_files(&directories)).await;
        if !deleted.is_empty() {
            tracing::error!(runs = deleted.len(), "files of metadata runs have been deleted; restoring them");
        }
        self.store.report.failures().runs_with_deleted_files = deleted.len();
        self.to_repair.extend(deleted);
        self.files_checked_at = Instant::now();
    }

    /// Returns whether a compaction was due. A failure that can be retried is handled here.
    async fn attempt(&mut self) -> Result<bool, CheckpointError> {
        // Do not compact while a snapshot is being received: it will replace the local runs, and may reuse some of them.
        if self.store.transfers.incoming().is_some() {
            return Ok(false);
        }
        let store = self.store.clone();
        let _guard = store.compaction_lock.lock().await;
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
            match self.compact(plan.work.clone()).await {
                Ok(()) => {}
                Err(CheckpointError::Retryable(error)) => {
                    let delay = self.backoff.failed(plan.input_bytes, started, Instant::now());
                    tracing::error!(
                        %error,
                        input_bytes = plan.input_bytes,
                        levels = store.rows.stats().levels,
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
            self.backoff = CompactionBackoff::default();
        }
        Ok(plan.is_some())
    }

    async fn compact(&self, work: CompactionWork) -> Result<(), CheckpointError> {
        let store = &self.store;
        let (rows, directories) = (store.rows.clone(), store.target_directories());
        if !store.blocking(move || rows.compact(&work, &directories)).await? {
            return Ok(());
        }
        // Reuse the applied state of the latest checkpoint. It matches the current runs: a compaction does not change their log
        // index, and the lock excludes a flush that has written its runs but not yet its checkpoint.
        let guard = store.lock_checkpoint().await?;
        let newest = store.latest_checkpoint.get().expect("runs imply a checkpoint");
        store
            .write_checkpoint(
                &guard,
                &newest.applied,
                newest.purge_points.clone(),
                super::store::CheckpointCause::Compaction,
            )
            .await
    }
}
