//! State shared by flushes and compactions: the run directories, logging of checkpoints, and deletion of unused files.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_core::lock::Mutex;
use cairn_core::watch::Receiver;
use cairn_lsm::{LsmError, LsmStore, RunId};
use cairn_oplog::{LogRecord, OpLog};
use tokio::sync::{Mutex as AsyncMutex, MutexGuard as AsyncMutexGuard, Notify};
use tokio_util::sync::CancellationToken;

use super::directories::Directories;
use super::{CheckpointError, MaintenanceReport};
use crate::apply::state::Applied;
use crate::config::{MetadataConfig, RunLocations};
use crate::error::NodeFailure;
use crate::failure::FailureSignal;
use crate::raft::{AppliedState, CheckpointRecord, LatestCheckpoint, PurgePoint, StoredRecord, Transfers};

pub(crate) struct RunStore {
    pub(crate) config: Arc<MetadataConfig>,
    pub(crate) rows: LsmStore,
    pub(crate) applied: Arc<Applied>,
    pub(crate) log: OpLog,
    pub(crate) latest_checkpoint: LatestCheckpoint,
    pub(crate) failure: FailureSignal,
    pub(crate) report: Arc<MaintenanceReport>,
    pub(crate) stopping: CancellationToken,
    pub(crate) directories: Mutex<Directories>,
    /// The configured locations, which change as drives are added and removed.
    pub(crate) locations: Receiver<RunLocations>,
    /// Held from the start of a flush or an installation until the log has acknowledged its checkpoint, and while a
    /// compaction logs its checkpoint. Never hold it while waiting for Raft, which may be waiting for this lock.
    pub(crate) checkpoint_lock: AsyncMutex<()>,
    /// Held during a compaction step or the installation of a snapshot. Acquired before `checkpoint_lock`.
    pub(crate) compaction_lock: AsyncMutex<()>,
    /// Wakes the compactor after a flush.
    pub(crate) flushed: Notify,
    /// Whether the last cleanup left files that a view or a snapshot transfer was still using.
    pub(crate) cleanup_deferred: AtomicBool,
    pub(crate) transfers: Arc<Transfers>,
}

cairn_core::opaque_debug!(RunStore);

#[derive(Debug, Clone, Copy)]
pub(super) enum CheckpointCause {
    Flush,
    /// The runs may come from a snapshot, and this member's log may then have other entries at their indexes until it is purged.
    Compaction,
}

impl RunStore {
    /// Acquires the checkpoint lock. Fails once the node has failed, because it is then unknown which checkpoint the
    /// log holds.
    pub(crate) async fn lock_checkpoint(&self) -> Result<AsyncMutexGuard<'_, ()>, CheckpointError> {
        let guard = self.checkpoint_lock.lock().await;
        if self.failure.has_failed() { Err(CheckpointError::Closing) } else { Ok(guard) }
    }

    /// Records the current run set in the log, and then removes the files that it replaces. After a flush, the log no longer
    /// needs the flushed entries for a start.
    pub(super) async fn write_checkpoint(
        &self,
        _guard: &AsyncMutexGuard<'_, ()>,
        state: &AppliedState,
        purge_points: Vec<PurgePoint>,
        cause: CheckpointCause,
    ) -> Result<(), CheckpointError> {
        let runs = self.rows.pin();
        let set = runs.set();
        assert_eq!(
            state.last.map(|last| last.index),
            Some(set.index().0),
            "checkpoint and run set must be at the same index"
        );
        let checkpoint = CheckpointRecord { run_set: set.encode().into(), applied: state.clone(), purge_points };
        let payload = checkpoint.to_bytes();
        let written = match cause {
            CheckpointCause::Flush => self.log.checkpoint(set.index().0, payload).await,
            CheckpointCause::Compaction => {
                async { self.log.append(vec![LogRecord::Checkpoint { payload }])?.await }.await
            }
        };
        if let Err(error) = written {
            // The log may hold this checkpoint despite the error. Fail the node before releasing the lock, so that no other task
            // deletes a run that the checkpoint names.
            self.failure.fail(NodeFailure::Log(error.to_string()));
            return Err(CheckpointError::Closing);
        }
        self.latest_checkpoint.set(Arc::new(checkpoint), runs);
        self.retire().await;
        Ok(())
    }

    /// After a failed flush or compaction, deprioritizes its directory and deletes its files.
    pub(super) async fn clean_up_after(&self, error: &LsmError) -> Result<(), CheckpointError> {
        self.deprioritize(error);
        self.remove_unused().await
    }

    /// Deletes the files that neither the latest checkpoint nor anything else refers to.
    pub(crate) async fn remove_unused(&self) -> Result<(), CheckpointError> {
        let _guard = self.lock_checkpoint().await?;
        self.retire().await;
        Ok(())
    }

    async fn retire(&self) {
        let (rows, directories) = (self.rows.clone(), self.locations.borrow().directories.clone());
        let acknowledged = self.latest_checkpoint.runs();
        let retired = self.blocking(move || rows.remove_obsolete_runs(&acknowledged, &directories)).await;
        self.cleanup_deferred.store(retired.deferred > 0, Ordering::Relaxed);
        if retired.removed > 0 {
            tracing::debug!(removed = retired.removed, "deleted unreferenced runs");
        }
    }

    /// All runs, to be moved after a change of directories. Waits for a flush that may still write to the old ones.
    pub(super) async fn all_runs(&self) -> Result<BTreeSet<RunId>, CheckpointError> {
        let _guard = self.lock_checkpoint().await?;
        Ok(self.rows.runs().iter().map(|run| run.id).collect())
    }

    /// The runs with damaged, missing or misplaced copies.
    pub(super) fn damaged_runs(&self) -> impl Iterator<Item = RunId> + use<> {
        let RunLocations { directories, copies, former } = self.locations.borrow().clone();
        let missing = self.rows.under_replicated_runs(copies, &directories);
        self.rows.take_damage().into_iter().map(|damage| damage.run).chain(missing).chain(self.rows.runs_in(&former))
    }

    pub(super) async fn has_former_runs(&self) -> bool {
        let (rows, former) = (self.rows.clone(), self.locations.borrow().former.clone());
        !former.is_empty() && self.blocking(move || rows.has_run_files(&former)).await
    }

    /// Verifies a run, and copies it to those of the preferred directories that lack an intact copy.
    pub(super) async fn repair(&self, run: RunId) -> Result<(), LsmError> {
        let rows = self.rows.clone();
        let directories = self.choose_directories(|directory| rows.has_copy_in(run, directory));
        let repaired = self.blocking(move || rows.repair_run(run, &directories)).await;
        repaired.map(drop).inspect_err(|error| self.deprioritize(error))
    }

    /// The directories for a new run, one per copy.
    pub(crate) fn target_directories(&self) -> Vec<PathBuf> {
        self.choose_directories(|_| false)
    }

    fn choose_directories(&self, has_copy: impl Fn(&PathBuf) -> bool) -> Vec<PathBuf> {
        let locations = self.locations.borrow().clone();
        self.directories.lock().choose(locations, |directory| self.applied.space.reserve_left(directory), has_copy)
    }

    pub(crate) fn deprioritize(&self, error: &LsmError) {
        self.directories.lock().deprioritize(error);
    }

    /// Stops the node because its rows cannot be trusted.
    pub(super) fn fail(&self, error: &LsmError) {
        self.failure.fail(NodeFailure::Rows { index: self.applied.index().0, reason: error.to_string() });
    }

    pub(super) async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.config.blocking.run(work).await
    }
}
