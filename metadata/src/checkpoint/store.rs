//! State shared by flushes and compactions: the run directories, logging of checkpoints, and deletion of unused files.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_core::watch::Receiver;
use cairn_lsm::{LsmError, LsmStore, RunId, RunSet};
use cairn_oplog::{LogRecord, OpLog};
use tokio::sync::{Mutex as AsyncMutex, MutexGuard as AsyncMutexGuard, Notify};
use tokio_util::sync::CancellationToken;

use super::{CheckpointError, MaintenanceReport};
use crate::apply::state::Applied;
use crate::config::{MetadataConfig, RunLocations};
use crate::error::NodeFailure;
use crate::failure::FailureSignal;
use crate::raft::{AppliedState, CheckpointRecord, LatestCheckpoint, PurgePoint, StoredRecord};

pub(crate) struct RunStore {
    pub(crate) config: Arc<MetadataConfig>,
    pub(crate) rows: LsmStore,
    pub(crate) applied: Arc<Applied>,
    pub(crate) log: OpLog,
    pub(crate) latest_checkpoint: LatestCheckpoint,
    pub(crate) failure: FailureSignal,
    pub(crate) report: Arc<MaintenanceReport>,
    pub(crate) stopping: CancellationToken,
    /// The directories in order of preference. One that fails moves to the end.
    pub(crate) directories: Mutex<Vec<PathBuf>>,
    /// The configured locations, which change as drives are added and removed.
    pub(crate) locations: Receiver<RunLocations>,
    /// Held from the start of a flush or an installation until the log has acknowledged its checkpoint, and while a
    /// compaction logs its checkpoint. Never hold it while waiting for Raft, which may be waiting for this lock.
    pub(crate) checkpoint_lock: Arc<AsyncMutex<()>>,
    /// Wakes the compactor after a flush.
    pub(crate) flushed: Notify,
}

impl RunStore {
    /// Acquires the checkpoint lock. Fails once the node has failed, because it is then unknown which checkpoint the
    /// log holds.
    pub(super) async fn lock_checkpoint(&self) -> Result<AsyncMutexGuard<'_, ()>, CheckpointError> {
        let guard = self.checkpoint_lock.lock().await;
        if self.failure.has_failed() { Err(CheckpointError::Closing) } else { Ok(guard) }
    }

    /// Records the current run set in the log, and then removes the files that it replaces.
    pub(super) async fn write_checkpoint(
        &self,
        _guard: &AsyncMutexGuard<'_, ()>,
        state: &AppliedState,
        purge_points: Vec<PurgePoint>,
    ) -> Result<(), CheckpointError> {
        let set = self.rows.run_set();
        assert_eq!(
            state.last.map(|last| last.index),
            Some(set.index().0),
            "checkpoint and run set must be at the same index"
        );
        let checkpoint = CheckpointRecord { run_set: set.encode().into(), applied: state.clone(), purge_points };
        let record = LogRecord::Checkpoint { payload: checkpoint.to_bytes() };
        if let Err(error) = async { self.log.append(vec![record])?.await }.await {
            // Fail before releasing the lock, so that the other task deletes nothing that this checkpoint may name.
            self.failure.fail(NodeFailure::Log(error.to_string()));
            return Err(CheckpointError::Closing);
        }
        self.latest_checkpoint.set(Arc::new(checkpoint));
        self.retire(set).await;
        Ok(())
    }

    /// After a failed flush or compaction, deprioritizes its directory and deletes its files.
    pub(super) async fn clean_up_after(&self, error: &LsmError) -> Result<(), CheckpointError> {
        self.deprioritize(error);
        self.remove_unused().await
    }

    /// Deletes the files that neither the latest checkpoint nor the current set names.
    pub(super) async fn remove_unused(&self) -> Result<(), CheckpointError> {
        let _guard = self.lock_checkpoint().await?;
        let decode = |checkpoint: Arc<CheckpointRecord>| {
            RunSet::decode(&checkpoint.run_set).expect("the latest checkpoint's run set was decoded before")
        };
        self.retire(self.latest_checkpoint.get().map_or_else(RunSet::empty, decode)).await;
        Ok(())
    }

    async fn retire(&self, acknowledged: RunSet) {
        let (rows, directories) = (self.rows.clone(), self.directories().0.clone());
        let retired = self.blocking(move || rows.remove_obsolete_runs(&acknowledged, &directories)).await;
        if retired.removed > 0 {
            tracing::debug!(removed = retired.removed, "deleted unreferenced runs");
        }
    }

    /// After a change of directories, verifies each run and copies it to the new locations.
    pub(super) async fn relocate(&self) -> Result<(), CheckpointError> {
        let _guard = self.lock_checkpoint().await?;
        self.repair_runs(self.rows.run_set().runs().iter().map(|run| run.id).collect()).await;
        Ok(())
    }

    /// Replaces damaged or missing copies of runs.
    pub(super) async fn repair(&self) {
        let mut damaged: Vec<_> = self.rows.take_damage().into_iter().map(|damage| damage.run).collect();
        damaged.extend(self.rows.under_replicated_runs(self.directories().1));
        damaged.sort_unstable();
        damaged.dedup();
        self.repair_runs(damaged).await;
    }

    async fn repair_runs(&self, runs: Vec<RunId>) {
        for run in runs {
            let (rows, directories) = (self.rows.clone(), self.target_directories());
            if let Err(error) = self.blocking(move || rows.repair_run(run, &directories)).await {
                tracing::error!(%run, %error, "cannot restore all copies of a metadata run");
                self.deprioritize(&error);
            }
        }
    }

    /// The directories of the node's current drives in order of preference, and the number of copies of a run.
    fn directories(&self) -> (MutexGuard<'_, Vec<PathBuf>>, usize) {
        let locations = self.locations.borrow().clone();
        let mut directories = self.directories.lock().unwrap_or_else(PoisonError::into_inner);
        directories.retain(|directory| locations.directories.contains(directory));
        let fresh: Vec<_> =
            locations.directories.into_iter().filter(|location| !directories.contains(location)).collect();
        directories.extend(fresh);
        (directories, locations.copies)
    }

    /// The directories for a new run: one per copy, preferring drives with free space.
    pub(super) fn target_directories(&self) -> Vec<PathBuf> {
        let (directories, copies) = self.directories();
        let mut chosen = directories.clone();
        chosen.sort_by_cached_key(|directory| self.applied.space.is_directory_full(directory));
        chosen.truncate(copies);
        chosen
    }

    /// Moves a failed directory to the end of the preference order.
    fn deprioritize(&self, error: &LsmError) {
        let path = match error {
            LsmError::Write { path, .. } => path,
            LsmError::ReadBack(bad) => &bad.path,
            _ => return,
        };
        self.directories().0.sort_by_key(|directory| path.starts_with(directory));
    }

    /// Stops the node because its rows cannot be trusted.
    pub(super) fn fail(&self, error: &LsmError) {
        self.failure.fail(NodeFailure::Rows { index: self.applied.index().0, reason: error.to_string() });
    }

    pub(super) async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.config.blocking.run(work).await
    }
}
