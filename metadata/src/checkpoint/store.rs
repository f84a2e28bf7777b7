//! State shared by flushes and compactions: the run directories, logging of checkpoints, and deletion of unused files.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_core::lock::{Mutex, MutexGuard};
use cairn_core::watch::Receiver;
use cairn_lsm::{LsmError, LsmStore, RunId};
use cairn_oplog::{LogRecord, OpLog};
use tokio::sync::{Mutex as AsyncMutex, MutexGuard as AsyncMutexGuard, Notify};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{CheckpointError, MaintenanceReport};
use crate::apply::state::Applied;
use crate::config::{MetadataConfig, RunLocations};
use crate::error::NodeFailure;
use crate::failure::FailureSignal;
use crate::raft::{AppliedState, CheckpointRecord, LatestCheckpoint, PurgePoint, StoredRecord, Transfers};

/// For this long after a failed write, even a full drive is preferred.
const FAILURE_MEMORY: Duration = Duration::from_secs(600);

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
    /// When a write last failed in each directory. Locked after `directories`.
    pub(crate) failed_at: Mutex<BTreeMap<PathBuf, Instant>>,
    /// The configured locations, which change as drives are added and removed.
    pub(crate) locations: Receiver<RunLocations>,
    /// Held from the start of a flush or an installation until the log has acknowledged its checkpoint, and while a
    /// compaction logs its checkpoint. Never hold it while waiting for Raft, which may be waiting for this lock.
    pub(crate) checkpoint_lock: AsyncMutex<()>,
    /// Held during a compaction step or an installation. Acquired before `checkpoint_lock`.
    pub(crate) compaction_lock: AsyncMutex<()>,
    /// Wakes the compactor after a flush.
    pub(crate) flushed: Notify,
    /// Whether the last cleanup left files that a view or a snapshot transfer was still using.
    pub(crate) cleanup_deferred: AtomicBool,
    pub(crate) transfers: Arc<Transfers>,
}

cairn_core::opaque_debug!(RunStore);

impl RunStore {
    /// Acquires the checkpoint lock. Fails once the node has failed, because it is then unknown which checkpoint the
    /// log holds.
    pub(crate) async fn lock_checkpoint(&self) -> Result<AsyncMutexGuard<'_, ()>, CheckpointError> {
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
        let runs = self.rows.pin();
        let set = runs.set();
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
        let (rows, directories) = (self.rows.clone(), self.directories().0.clone());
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
    pub(super) async fn repair(&self, run: RunId) {
        let rows = self.rows.clone();
        let directories = self.choose_directories(|directory| rows.has_copy_in(run, directory));
        if let Err(error) = self.blocking(move || rows.repair_run(run, &directories)).await {
            tracing::error!(%run, %error, "cannot restore all copies of a metadata run");
            self.deprioritize(&error);
        }
    }

    /// The directories of the node's current drives in order of preference, and the number of copies of a run.
    fn directories(&self) -> (MutexGuard<'_, Vec<PathBuf>>, usize) {
        let locations = self.locations.borrow().clone();
        let mut directories = self.directories.lock();
        directories.retain(|directory| locations.directories.contains(directory));
        let fresh: Vec<_> =
            locations.directories.into_iter().filter(|location| !directories.contains(location)).collect();
        directories.extend(fresh);
        (directories, locations.copies)
    }

    /// The directories for a new run, one per copy.
    pub(crate) fn target_directories(&self) -> Vec<PathBuf> {
        self.choose_directories(|_| false)
    }

    /// Prefers drives that work, and among those the ones with free space. Among full drives, a copy stays where it is, and
    /// others go to the emptiest reserves.
    fn choose_directories(&self, has_copy: impl Fn(&PathBuf) -> bool) -> Vec<PathBuf> {
        let (directories, copies) = self.directories();
        let mut failures = self.failed_at.lock();
        failures.retain(|_, at| at.elapsed() < FAILURE_MEMORY);
        let mut chosen = directories.clone();
        chosen.sort_by_cached_key(|directory| {
            let if_full = self.applied.space.reserve_left(directory).map(|left| (!has_copy(directory), Reverse(left)));
            (failures.get(directory).copied(), if_full)
        });
        chosen.truncate(copies);
        chosen
    }

    /// Moves a failed directory to the end of the preference order.
    pub(crate) fn deprioritize(&self, error: &LsmError) {
        let path = match error {
            LsmError::Write { path, .. } => path,
            LsmError::ReadBack(bad) => &bad.path,
            _ => return,
        };
        let (mut directories, _) = self.directories();
        directories.sort_by_key(|directory| path.starts_with(directory));
        if matches!(error, LsmError::Write { source, .. } if cairn_journal::files::is_full(source)) {
            return;
        }
        let failed = directories.last().filter(|directory| path.starts_with(directory));
        self.failed_at.lock().extend(failed.map(|directory| (directory.clone(), Instant::now())));
    }

    /// Stops the node because its rows cannot be trusted.
    pub(super) fn fail(&self, error: &LsmError) {
        self.failure.fail(NodeFailure::Rows { index: self.applied.index().0, reason: error.to_string() });
    }

    pub(super) async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.config.blocking.run(work).await
    }
}
