//! State shared by flushes and compactions: the run directories, logging of checkpoints, and deletion of unused files.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_core::follow::Receiver;
use cairn_lsm::{Rows, RowsError, RunId, RunSet};
use cairn_oplog::{LogRecord, OpLog};
use tokio::sync::{Mutex as TurnMutex, MutexGuard as Turn, Notify};
use tokio_util::sync::CancellationToken;

use super::{KeepError, KeeperReport};
use crate::applied::Applied;
use crate::config::{NodeConfig, RunPlaces};
use crate::error::NodeFailure;
use crate::failure::Failure;
use crate::raft::{AppliedState, Checkpoint, Kept, Mark, NewestMark};

/// The runs of one node.
pub(crate) struct RunStore {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) rows: Rows,
    pub(crate) applied: Arc<Applied>,
    pub(crate) log: OpLog,
    pub(crate) newest: NewestMark,
    pub(crate) failure: Failure,
    pub(crate) report: Arc<KeeperReport>,
    pub(crate) stopping: CancellationToken,
    /// The directories in order of preference. One that fails moves to the end.
    pub(crate) directories: Mutex<Vec<PathBuf>>,
    /// The configured locations, which change as drives are added and removed.
    pub(crate) places: Receiver<RunPlaces>,
    /// Held from the start of a flush or an installation until the log has acknowledged its checkpoint, and while a
    /// compaction logs its checkpoint. Never hold it while waiting for Raft, which may be waiting for this lock.
    pub(crate) turn: Arc<TurnMutex<()>>,
    /// Wakes the compactor after a flush.
    pub(crate) flushed: Notify,
}

impl RunStore {
    /// Acquires the checkpoint lock. Fails once the node has failed, because it is then unknown which checkpoint the
    /// log holds.
    pub(super) async fn take_turn(&self) -> Result<Turn<'_, ()>, KeepError> {
        let turn = self.turn.lock().await;
        if self.failure.has_happened() { Err(KeepError::Closing) } else { Ok(turn) }
    }

    /// Records the current run set in the log, and then removes the files that it replaces.
    pub(super) async fn mark(
        &self,
        _turn: &Turn<'_, ()>,
        state: &AppliedState,
        checkpoints: Vec<Checkpoint>,
    ) -> Result<(), KeepError> {
        let set = self.rows.run_set();
        assert_eq!(
            state.last.map(|last| last.index),
            Some(set.index().0),
            "checkpoint and run set must be at the same index"
        );
        let mark = Mark { run_set: set.encode().into(), applied: state.clone(), checkpoints };
        let record = LogRecord::Mark { payload: mark.to_bytes() };
        if let Err(error) = async { self.log.append(vec![record])?.await }.await {
            // Fail before releasing the lock, so that the other task deletes nothing that this checkpoint may name.
            self.failure.fail(NodeFailure::Log(error.to_string()));
            return Err(KeepError::Closing);
        }
        self.newest.set(Arc::new(mark));
        self.retire(set).await;
        Ok(())
    }

    /// After a failed flush or compaction, deprioritizes its directory and deletes its files.
    pub(super) async fn clean_up_after(&self, error: &RowsError) -> Result<(), KeepError> {
        self.pass_over(error);
        self.remove_unused().await
    }

    /// Deletes the files that neither the latest checkpoint nor the current set names.
    pub(super) async fn remove_unused(&self) -> Result<(), KeepError> {
        let _turn = self.take_turn().await?;
        let decode = |mark: Arc<Mark>| {
            RunSet::decode(&mark.run_set).expect("the latest checkpoint's run set was decoded before")
        };
        self.retire(self.newest.get().map_or_else(RunSet::empty, decode)).await;
        Ok(())
    }

    async fn retire(&self, acknowledged: RunSet) {
        let (rows, directories) = (self.rows.clone(), self.directories().0.clone());
        let retired = self.blocking(move || rows.retire(&acknowledged, &directories)).await;
        if retired.removed > 0 {
            tracing::debug!(removed = retired.removed, "deleted unreferenced runs");
        }
    }

    /// After a change of directories, verifies each run and copies it to the new locations.
    pub(super) async fn move_in(&self) -> Result<(), KeepError> {
        let _turn = self.take_turn().await?;
        self.mend_these(self.rows.run_set().runs().iter().map(|run| run.id).collect()).await;
        Ok(())
    }

    /// Replaces damaged or missing copies of runs.
    pub(super) async fn mend(&self) {
        let mut damaged: Vec<_> = self.rows.take_damage().into_iter().map(|damage| damage.run).collect();
        damaged.extend(self.rows.short_of(self.directories().1));
        damaged.sort_unstable();
        damaged.dedup();
        self.mend_these(damaged).await;
    }

    async fn mend_these(&self, runs: Vec<RunId>) {
        for run in runs {
            let (rows, directories) = (self.rows.clone(), self.chosen());
            if let Err(error) = self.blocking(move || rows.mend(run, &directories)).await {
                tracing::error!(%run, %error, "cannot restore all copies of a metadata run");
                self.pass_over(&error);
            }
        }
    }

    /// The directories of the node's current drives in order of preference, and the number of copies of a run.
    fn directories(&self) -> (MutexGuard<'_, Vec<PathBuf>>, usize) {
        let places = self.places.borrow().clone();
        let mut directories = self.directories.lock().unwrap_or_else(PoisonError::into_inner);
        directories.retain(|directory| places.directories.contains(directory));
        let fresh: Vec<_> = places.directories.into_iter().filter(|place| !directories.contains(place)).collect();
        directories.extend(fresh);
        (directories, places.copies)
    }

    /// The directories for a new run: one per copy, preferring drives with free space.
    pub(super) fn chosen(&self) -> Vec<PathBuf> {
        let (directories, copies) = self.directories();
        let mut chosen = directories.clone();
        chosen.sort_by_cached_key(|directory| self.applied.space.is_crowded(directory));
        chosen.truncate(copies);
        chosen
    }

    /// Moves a failed directory to the end of the preference order.
    fn pass_over(&self, error: &RowsError) {
        let path = match error {
            RowsError::Write { path, .. } => path,
            RowsError::ReadBack(bad) => &bad.path,
            _ => return,
        };
        self.directories().0.sort_by_key(|directory| path.starts_with(directory));
    }

    /// Stops the node because its rows cannot be trusted.
    pub(super) fn fail(&self, error: &RowsError) {
        self.failure.fail(NodeFailure::Rows { index: self.applied.index().0, reason: error.to_string() });
    }

    pub(super) async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.config.work.run(work).await
    }
}
