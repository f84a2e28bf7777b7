//! The keeper of the runs: when a run is cut, what the log says about it, and what may be removed after that.
//!
//! ```text
//! freeze the overlay -> write the run on r drives, read it back -> mark in the log -> acknowledged
//!                                                                                       |
//!                       log in front of the history goes <- report to all <- old runs go +
//! ```
//! Nothing is removed before the log has acknowledged the mark that replaces it, so a crash at any point leaves a mark
//! whose runs and log are there. A run that no acknowledged mark names is a file without meaning; it goes with the next
//! cleaning up.
//!
//! Flushes (cuts) and compactions (merges) run in separate tasks, [`Keeper`] and [`Compactor`], which share a [`RunStore`].
//! A flush waits for a compaction only when the set already has as many runs as a mark can name.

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

/// How long the keeper waits before it tries again what failed: a full or failing drive does not change in a moment.
const RETRY: Duration = Duration::from_secs(10);

/// Why there is no new set of runs.
#[derive(Debug, thiserror::Error)]
enum KeepError {
    /// Try again, with other directories in front.
    #[error(transparent)]
    Again(RowsError),
    /// The rows cannot be believed any more: the node stops, and a start fills the overlay from the log.
    #[error(transparent)]
    Rows(RowsError),
    /// The node is being closed, or has failed.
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

/// What the keeper tells those who ask.
#[derive(Debug, Default)]
pub(crate) struct KeeperReport {
    last_error: Mutex<Option<String>>,
    /// What reading back has found that no copy has.
    damage: Mutex<Option<String>>,
    failures: Mutex<MaintenanceFailures>,
}

impl KeeperReport {
    /// What went wrong the last time, if it has not succeeded since.
    pub(crate) fn last_error(&self) -> Option<String> {
        let of = |error: &Mutex<Option<String>>| error.lock().unwrap_or_else(PoisonError::into_inner).clone();
        of(&self.damage).or_else(|| of(&self.last_error))
    }

    /// What the last round of reading back has found that could not be mended.
    pub(crate) fn set_damage(&self, damage: Option<String>) {
        *self.damage.lock().unwrap_or_else(PoisonError::into_inner) = damage;
    }

    /// The failures of flushes and compactions, locked.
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
    /// What was applied when the overlay was frozen, until the run is there, and how often the rows had been replaced by
    /// then: a leader's runs may take their place meanwhile.
    pub(crate) frozen: Option<(u64, AppliedState)>,
}

impl Keeper {
    /// Keeps the runs until the node is closed.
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
                        tracing::error!(%error, "no run could be cut; it will be tried again");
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

    /// What a crash may have left undone: files that the newest mark does not name, copies that are missing, a run that
    /// was not reported.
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
            Err(error) => tracing::error!(%error, "it is not known which run was reported last"),
        }
    }

    /// A new run, and what follows from it.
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
                assert_eq!(state.last.map(|last| last.index), Some(index.0), "frozen where it was applied");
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
            // Raft has stopped; the next start purges with its next run.
            tracing::warn!(%reason, "the log was not cut");
        }
    }

    /// Tells everyone that this voter's rows stand in runs up to an index: garbage before it can go.
    async fn say_run(&mut self, index: LogIndex) {
        let report = Operation::ReportRun { voter: self.store.config.voter, index };
        loop {
            match self.proposer.without_session(std::slice::from_ref(&report)).await {
                Ok(_) => return,
                Err(error) => {
                    tracing::warn!(%error, %index, "a run could not be reported; it will be tried again");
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
