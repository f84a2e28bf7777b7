//! The checkpointer: flushes the memtable, logs a checkpoint, and then deletes what the checkpoint makes obsolete.
//!
//! ```text
//! freeze the memtable -> write the run to r drives, verify it -> log the checkpoint -> acknowledged
//!                                                                                          |
//!                 report the index to the cluster <- purge the log <- delete old runs <----+
//! ```
//! Nothing is deleted until the log has acknowledged the checkpoint that replaces it, so a crash at any point leaves a
//! checkpoint whose runs and log entries exist. A run that no acknowledged checkpoint names is deleted by the next
//! cleanup.
//!
//! Flushes and compactions run in separate tasks, [`Checkpointer`] and [`Compactor`], which share a [`RunStore`]. A
//! flush waits for a compaction only when the set already has as many runs as a checkpoint can name.

mod backoff;
mod compactor;
mod store;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::LogIndex;
use cairn_lsm::RowsError;
use cairn_state_machine::rows::topology::VoterRow;
use cairn_state_machine::{Operation, Row};

use crate::config::HistoryPolicy;
use crate::history;
use crate::propose::Proposer;
use crate::raft::{AppliedState, Position, Raft};
use crate::status::MaintenanceFailures;
use crate::view::RowsAt;

pub(crate) use compactor::Compactor;
pub(crate) use store::RunStore;

/// Delay before retrying. A full or failing drive does not recover quickly.
const RETRY: Duration = Duration::from_secs(10);

/// Why a flush or compaction failed.
#[derive(Debug, thiserror::Error)]
enum KeepError {
    /// Retry, preferring other directories.
    #[error(transparent)]
    Again(RowsError),
    /// The rows can no longer be trusted. The node stops, and the next startup rebuilds the memtable from the log.
    #[error(transparent)]
    Rows(RowsError),
    /// The node is shutting down or has failed.
    #[error("the node is stopping")]
    Closing,
}

impl From<RowsError> for KeepError {
    fn from(error: RowsError) -> Self {
        match error {
            RowsError::Write { .. }
            | RowsError::ReadBack(_)
            | RowsError::FooterTooLarge { .. }
            | RowsError::TooManyRuns
            | RowsError::MergeUnderWay
            | RowsError::MergeOver
            | RowsError::UnfitPlan(_) => Self::Again(error),
            RowsError::Overlay(_)
            | RowsError::OverlayDiverged { .. }
            | RowsError::Stopped
            | RowsError::RunUnavailable { .. }
            | RowsError::BlockUnavailable { .. } => Self::Rows(error),
        }
    }
}

/// Errors of background maintenance, for the node's status.
#[derive(Debug, Default)]
pub(crate) struct KeeperReport {
    last_error: Mutex<Option<String>>,
    /// Corruption that the scrubber found in every copy of a run.
    damage: Mutex<Option<String>>,
    failures: Mutex<MaintenanceFailures>,
}

impl KeeperReport {
    /// The most recent error that has not been resolved.
    pub(crate) fn last_error(&self) -> Option<String> {
        let of = |error: &Mutex<Option<String>>| error.lock().unwrap_or_else(PoisonError::into_inner).clone();
        of(&self.damage).or_else(|| of(&self.last_error))
    }

    /// Records the unrepairable corruption found by the last scrub, if any.
    pub(crate) fn set_damage(&self, damage: Option<String>) {
        *self.damage.lock().unwrap_or_else(PoisonError::into_inner) = damage;
    }

    pub(crate) fn failures(&self) -> MutexGuard<'_, MaintenanceFailures> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, error: Option<String>) {
        *self.last_error.lock().unwrap_or_else(PoisonError::into_inner) = error;
    }
}

/// Flushes the memtable, purges the log and reports the new run.
pub(crate) struct Keeper {
    pub(crate) store: Arc<RunStore>,
    pub(crate) raft: Raft,
    pub(crate) proposer: Proposer,
    /// The state of a frozen memtable whose flush failed, with the number of snapshots installed at that time. A later
    /// snapshot makes it obsolete.
    pub(crate) frozen: Option<(u64, AppliedState)>,
}

impl Keeper {
    /// Runs until the node is closed.
    pub(crate) async fn run(mut self) {
        let store = self.store.clone();
        self.begin().await;
        loop {
            tokio::select! {
                biased;
                () = store.stopping.cancelled() => return,
                () = store.applied.cut_due() => {}
            }
            loop {
                let result = self.flush().await;
                store.report.set(result.as_ref().err().map(KeepError::to_string));
                match result {
                    Ok(()) => break,
                    Err(KeepError::Again(error)) => {
                        tracing::error!(%error, "metadata flush failed; retrying. Check the free space and health of the metadata drives");
                        store.report.failures().flushes += 1;
                        if store.clean_up_after(&error).await.is_err() || self.wait(RETRY).await.is_err() {
                            return;
                        }
                    }
                    Err(KeepError::Rows(error)) => return store.fail(&error),
                    Err(KeepError::Closing) => return,
                }
            }
        }
    }

    /// Finishes work that a crash may have interrupted: deletes unreferenced files, restores missing copies and reports
    /// the last checkpoint.
    async fn begin(&mut self) {
        let store = self.store.clone();
        if store.remove_unused().await.is_err() {
            return;
        }
        store.mend().await;
        let Some(mark) = store.newest.get() else { return };
        let Some(last) = mark.applied.last else { return };
        let reported = VoterRow::get(&RowsAt(store.rows.view()), &store.config.voter);
        let behind = |row: VoterRow| row.run_index < LogIndex(last.index);
        match reported {
            Ok(row) if row.is_none_or(behind) => self.say_run(LogIndex(last.index)).await,
            Ok(_) => {}
            Err(error) => tracing::error!(%error, "cannot read the last reported checkpoint index"),
        }
    }

    async fn flush(&mut self) -> Result<(), KeepError> {
        let store = self.store.clone();
        let turn = store.take_turn().await?;
        let now = store.applied.replaced();
        let state = match self.frozen.take().filter(|(replaced, _)| *replaced == now) {
            Some((_, state)) => state,
            None => {
                let rows = &store.rows;
                let frozen = store.applied.cut(|state| rows.freeze().map(|at| at.map(|index| (index, state.clone()))));
                let Some((index, state)) = frozen? else { return Ok(()) };
                assert_eq!(
                    state.last.map(|last| last.index),
                    Some(index.0),
                    "the memtable must be frozen at the applied index"
                );
                state
            }
        };
        let (rows, directories) = (store.rows.clone(), store.chosen());
        if let Err(error) = store.blocking(move || rows.cut(&directories)).await {
            self.frozen = Some((now, state));
            return Err(error.into());
        }
        let before = store.newest.get();
        let checkpoints = before.as_ref().map_or(&[][..], |mark| &mark.checkpoints);
        let policy = if store.applied.is_low_on_space() { HistoryPolicy::NONE } else { store.config.history };
        let plan = history::plan(checkpoints, &state, policy);
        let purge_up_to = plan.purge_up_to();
        store.mark(&turn, &state, plan.checkpoints).await?;
        drop(turn);
        store.flushed.notify_one();
        self.purge(purge_up_to).await;
        if let Some(last) = state.last {
            self.say_run(LogIndex(last.index)).await;
        }
        store.mend().await;
        Ok(())
    }

    async fn purge(&self, up_to: Option<Position>) {
        if let Some(position) = up_to
            && let Err(reason) = self.raft.purge(position).await
        {
            // Raft has stopped. The first flush after a restart purges the log.
            tracing::warn!(%reason, "cannot purge the operation log");
        }
    }

    /// Reports that this member's rows are in runs up to `index`, which lets older garbage be collected.
    async fn say_run(&mut self, index: LogIndex) {
        let report = Operation::ReportRun { voter: self.store.config.voter, index };
        loop {
            match self.proposer.without_session(std::slice::from_ref(&report)).await {
                Ok(_) => return,
                Err(error) => {
                    tracing::warn!(%error, %index, "cannot report the checkpoint index; retrying");
                    if self.wait(RETRY).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    async fn wait(&self, time: Duration) -> Result<(), KeepError> {
        tokio::select! {
            biased;
            () = self.store.stopping.cancelled() => Err(KeepError::Closing),
            () = tokio::time::sleep(time) => Ok(()),
        }
    }
}
