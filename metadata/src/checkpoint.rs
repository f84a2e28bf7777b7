//! The checkpointer: flushes the memtable, logs a checkpoint, and then deletes what the checkpoint makes obsolete.
//!
//! ```text
//! freeze the memtable -> write runs to r drives, verify them  -> log the checkpoint -> acknowledged
//!                                                                                          |
//!                 report the index to the cluster <- purge the log <- delete old runs <----+
//! ```
//! Nothing is deleted until the log has acknowledged the checkpoint that replaces it, so a crash at any point leaves a
//! checkpoint whose runs and log entries exist. A run that no acknowledged checkpoint names is deleted by the next
//! cleanup.
//!
//! Flushes and compactions run in separate tasks, [`Checkpointer`] and [`Compactor`], which share a [`RunStore`]. A
//! flush waits for a compaction only when the tree has reached its limit of levels.

pub mod backoff;
mod compactor;
pub(crate) mod corruption_marker;
pub mod directories;
pub(crate) mod relocation;
pub mod retention;
pub(crate) mod scrub;
pub mod space;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::LogIndex;
use cairn_core::lock::{Mutex, MutexGuard};
use cairn_lsm::{LsmError, RunId};
use cairn_oplog::OpLog;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::topology::VoterRow;
use cairn_state_machine::{Operation, Row};

use crate::apply::state::Applied;
use crate::client::propose::Proposer;
use crate::client::view::RowsAt;
use crate::config::RetentionPolicy;
use crate::failure::FailureSignal;
use crate::raft::{AppliedState, LatestCheckpoint, Position, Raft};
use crate::status::MaintenanceFailures;

pub(crate) use compactor::Compactor;
pub(crate) use store::RunStore;

/// Delay before retrying. A full or failing drive does not recover quickly.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// How long a shutdown waits for the repair of a damaged log, and how often it checks.
const STOP_REPAIR_TIMEOUT: Duration = Duration::from_secs(15);
const STOP_REPAIR_INTERVAL: Duration = Duration::from_millis(250);

/// How long a shutdown waits for its last flush, which may never succeed on a full disk. A flush in progress is still completed.
const STOP_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const STOP_FLUSH_INTERVAL: Duration = Duration::from_millis(10);

/// If the log has only one copy, writes a checkpoint, so that the next start does not depend on the entries so far.
pub(crate) async fn flush_before_stop(
    log: &OpLog,
    checkpoint: &LatestCheckpoint,
    applied: &Applied,
    failure: &FailureSignal,
) {
    let index = applied.index().0;
    let is_wanted = || {
        let stats = log.stats();
        let flushed = checkpoint.get().and_then(|it| it.applied.last).map_or(0, |last| last.index);
        flushed < index && stats.epoch.quorum.copies_len() == 1 && stats.is_writable() && !failure.has_failed()
    };
    if is_wanted() {
        applied.request_flush();
    }
    let deadline = tokio::time::Instant::now() + STOP_FLUSH_TIMEOUT;
    while is_wanted() && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(STOP_FLUSH_INTERVAL).await;
    }
}

/// Delays a stop while the log has damage that would prevent the next start. Until the flush and the purge, the memtable has the
/// only copy of what the damaged entries changed.
pub(crate) async fn repair_log_before_stop(
    log: &OpLog,
    checkpoint: &LatestCheckpoint,
    applied: &Applied,
    failure: &FailureSignal,
) {
    if !log.has_seen_damage() && !log.has_damage_that_prevents_a_start() {
        return;
    }
    tracing::warn!("the operation log has had damage; flushing and repairing it before the stop");
    let deadline = tokio::time::Instant::now() + STOP_REPAIR_TIMEOUT;
    // A start does not read the entries before the checkpoint, so a flush also covers damage that has not been found yet.
    let index = applied.index().0;
    let is_flushed = || checkpoint.get().and_then(|it| it.applied.last).is_some_and(|last| last.index >= index);
    applied.request_flush();
    while log.has_damage_that_prevents_a_start() || !is_flushed() {
        if failure.cause().is_some() || tokio::time::Instant::now() > deadline {
            tracing::error!(
                "the operation log may still be damaged. If the next start fails, see `cairn recover --help`"
            );
            return;
        }
        if log.unreadable_up_to().is_some() {
            applied.request_flush();
        }
        tokio::time::sleep(STOP_REPAIR_INTERVAL).await;
    }
}

/// Why a flush or compaction failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckpointError {
    /// Retry, preferring other directories.
    #[error(transparent)]
    Retryable(LsmError),
    /// The rows can no longer be trusted. The node stops, and the next startup rebuilds the memtable from the log.
    #[error(transparent)]
    Fatal(LsmError),
    /// The node is shutting down or has failed.
    #[error("the node is stopping")]
    Closing,
}

impl From<LsmError> for CheckpointError {
    fn from(error: LsmError) -> Self {
        match error {
            LsmError::Write { .. }
            | LsmError::ReadBack(_)
            | LsmError::TooManyLevels
            | LsmError::WouldBlock
            | LsmError::Stalled { .. } => Self::Retryable(error),
            LsmError::MemtableCorrupt { .. }
            | LsmError::Stopped
            | LsmError::InvalidRunSet(_)
            | LsmError::RunUnavailable { .. }
            | LsmError::BlockUnavailable { .. } => Self::Fatal(error),
        }
    }
}

/// Errors of background maintenance, for the node's status.
#[derive(Debug, Default)]
pub(crate) struct MaintenanceReport {
    last_error: Mutex<Option<String>>,
    /// The runs that the scrubber could not repair. They are retried regularly, because the error may be temporary.
    unrepaired: Mutex<BTreeMap<RunId, LsmError>>,
    failures: Mutex<MaintenanceFailures>,
    pub(crate) damaged_copies: Mutex<BTreeSet<PathBuf>>,
}

impl MaintenanceReport {
    /// The most recent error that has not been resolved.
    pub(crate) fn last_error(&self) -> Option<String> {
        let unrepaired = || self.unrepaired.lock().values().next().map(ToString::to_string);
        self.damage().or_else(unrepaired).or_else(|| self.last_error.lock().clone())
    }

    /// The error of a run that is corrupt in every copy, if there is such a run.
    pub(crate) fn damage(&self) -> Option<String> {
        self.unrepaired.lock().values().find(|error| error.lacks_intact_copy()).map(ToString::to_string)
    }

    pub(crate) fn failures(&self) -> MutexGuard<'_, MaintenanceFailures> {
        self.failures.lock()
    }

    fn set(&self, error: Option<String>) {
        *self.last_error.lock() = error;
    }
}

/// Flushes the memtable, purges the log and reports the new run.
pub(crate) struct Checkpointer {
    pub(crate) store: Arc<RunStore>,
    pub(crate) raft: Raft,
    pub(crate) proposer: Proposer,
    /// The state of a frozen memtable whose flush failed, with the number of snapshots installed at that time. A later
    /// snapshot makes it obsolete.
    pub(crate) frozen: Option<(u64, AppliedState)>,
}

impl Checkpointer {
    pub(crate) async fn run(mut self) {
        let store = self.store.clone();
        self.recover().await;
        loop {
            tokio::select! {
                biased;
                () = store.stopping.cancelled() => return,
                () = store.applied.wait_flush_due() => {}
                () = store.log.wait_for_unreadable_group() => {}
            }
            loop {
                let result = self.flush().await;
                store.report.set(result.as_ref().err().map(CheckpointError::to_string));
                match result {
                    Ok(()) => break,
                    Err(CheckpointError::Retryable(error)) => {
                        tracing::error!(%error, "metadata flush failed; retrying. Check the free space and health of the metadata drives");
                        store.report.failures().flushes += 1;
                        if store.clean_up_after(&error).await.is_err() || self.wait(RETRY_INTERVAL).await.is_err() {
                            return;
                        }
                    }
                    Err(CheckpointError::Fatal(error)) => return store.fail(&error),
                    Err(CheckpointError::Closing) => return,
                }
            }
        }
    }

    /// Finishes work that a crash may have interrupted: deletes unreferenced files, purges the log and reports the last checkpoint.
    async fn recover(&mut self) {
        let store = self.store.clone();
        if store.remove_unused().await.is_err() {
            return;
        }
        let Some(checkpoint) = store.latest_checkpoint.get() else { return };
        let Some(last) = checkpoint.applied.last else { return };
        let planned = retention::RetentionPlan { purge_points: checkpoint.purge_points.clone() }.purge_up_to();
        self.purge(planned.filter(|position| self.raft.purged_index() < Some(position.index))).await;
        let reported = VoterRow::get(&RowsAt(store.rows.view()), &store.config.voter);
        let behind = |row: VoterRow| row.checkpoint_index < LogIndex(last.index);
        match reported {
            Ok(row) if row.is_none_or(behind) => self.report_checkpoint(LogIndex(last.index)).await,
            Ok(_) => {}
            Err(error) => tracing::error!(%error, "cannot read the last reported checkpoint index"),
        }
    }

    async fn flush(&mut self) -> Result<(), CheckpointError> {
        let store = self.store.clone();
        let guard = store.lock_checkpoint().await?;
        let snapshots = store.applied.snapshots_installed();
        let state = match self.frozen.take().filter(|(installed, _)| *installed == snapshots) {
            Some((_, state)) => state,
            None => {
                let rows = &store.rows;
                let frozen = store.applied.begin_flush(|state| rows.freeze().map(|index| (index, state.clone())));
                let Some((index, state)) = frozen else { return Ok(()) };
                assert_eq!(
                    state.last.map(|last| last.index),
                    Some(index.0),
                    "the memtable must be frozen at the applied index"
                );
                state
            }
        };
        let (rows, directories) = (store.rows.clone(), store.target_directories());
        if let Err(error) = store.blocking(move || rows.flush(&directories)).await {
            self.frozen = Some((snapshots, state));
            return Err(error.into());
        }
        let before = store.latest_checkpoint.get();
        let purge_points = before.as_ref().map_or(&[][..], |checkpoint| &checkpoint.purge_points);
        let mut policy = self.retention();
        let clock = ClockRow::read(&RowsAt(store.rows.view())).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the corrections of the time; the log is purged only by size");
            policy.age = std::time::Duration::MAX;
            ClockRow::default()
        });
        let mut plan = retention::plan(purge_points, &state, policy, &clock);
        if let Some(index) = store.log.unreadable_up_to() {
            tracing::warn!(index, "purging a part of the operation log that has no readable copy; check the disks");
            plan.extend_purge_to(index);
        }
        let purge_up_to = plan.purge_up_to();
        store.write_checkpoint(&guard, &state, plan.purge_points, store::CheckpointCause::Flush).await?;
        let durable = store.latest_checkpoint.runs().set().index();
        assert!(purge_up_to.is_none_or(|it| it.index <= durable.0), "only entries that a checkpoint covers are purged");
        drop(guard);
        store.flushed.notify_one();
        self.purge(purge_up_to).await;
        if let Some(last) = state.last {
            self.report_checkpoint(LogIndex(last.index)).await;
        }
        Ok(())
    }

    /// While a member fetches a snapshot, some log is kept whatever is configured. Otherwise each flush could purge the
    /// entries that follow the snapshot, and the member would need one snapshot after another.
    fn retention(&self) -> RetentionPolicy {
        let RunStore { applied, config, transfers, .. } = &*self.store;
        if applied.is_low_on_space() {
            RetentionPolicy::NONE
        } else if !transfers.outgoing().is_empty() {
            let bytes = config.retention.bytes.max(config.flush.log_bytes.saturating_mul(2));
            RetentionPolicy { age: Duration::MAX, bytes }
        } else if applied.space.is_past_in_the_way() {
            // Any limit above zero keeps the entries since the previous flush, which the backup and the followers may need.
            RetentionPolicy { bytes: config.retention.bytes.min(1), ..config.retention }
        } else {
            config.retention
        }
    }

    async fn purge(&self, up_to: Option<Position>) {
        if let Some(position) = up_to
            && let Err(reason) = self.raft.purge(position).await
        {
            // A purge fails only if Raft has stopped. The next start then purges the log.
            tracing::warn!(%reason, "cannot purge the operation log");
        }
    }

    /// Reports that this member's rows are in runs up to `index`, which lets older garbage be collected.
    async fn report_checkpoint(&mut self, index: LogIndex) {
        let report = Operation::ReportCheckpoint { voter: self.store.config.voter, index };
        loop {
            match self.proposer.without_session(std::slice::from_ref(&report)).await {
                Ok(_) => return,
                Err(_) if self.store.stopping.is_cancelled() => return,
                Err(error) => {
                    tracing::warn!(%error, %index, "cannot report the checkpoint index; retrying");
                    if self.wait(RETRY_INTERVAL).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    async fn wait(&self, time: Duration) -> Result<(), CheckpointError> {
        tokio::select! {
            biased;
            () = self.store.stopping.cancelled() => Err(CheckpointError::Closing),
            () = tokio::time::sleep(time) => Ok(()),
        }
    }
}
