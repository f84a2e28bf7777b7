//! Collects the results of a worker's tasks, and writes them to the consumer's row.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{ObjectKey, VersionId};
use cairn_metadata::query;
use cairn_state_machine::operation::{ConsumerChange, ConsumerProgress, PROGRESS_KEYS_MAX};
use cairn_state_machine::rows::consumer::{FailureRow, REASON_BYTES_MAX};
use cairn_state_machine::{Operation, Outcome, Row};
use tokio::time::Instant;

use super::Worker;
use crate::error::WorkerError;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// One error replaces another at most this often, so that a target that stays down causes few proposals.
const ERROR_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Reporter {
    state: Mutex<State>,
    /// Held while a report is built and proposed, so that an older report never follows a newer one.
    turn: tokio::sync::Mutex<()>,
}

struct State {
    cursor: VersionId,
    error: Option<String>,
    error_set: Option<Instant>,
    /// The number of writes and deletes delivered since the worker started.
    delivered_total: u64,
    unreported: Unreported,
    is_dirty: bool,
}

#[derive(Default)]
struct Unreported {
    gap: bool,
    delivered: u64,
    bytes: u64,
    /// The last result of each key: its failure, or `None` if it succeeded.
    failures: BTreeMap<ObjectKey, Option<FailureRow>>,
}

impl Reporter {
    pub(super) fn new(cursor: VersionId, error: Option<String>) -> Self {
        let state = State {
            cursor,
            error,
            error_set: None,
            delivered_total: 0,
            unreported: Unreported::default(),
            is_dirty: true,
        };
        Self { state: Mutex::new(state), turn: tokio::sync::Mutex::default() }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        state.is_dirty = true;
        change(&mut state);
    }

    pub(super) fn advance(&self, cursor: VersionId, is_gap: bool) {
        self.change(|state| (state.cursor, state.unreported.gap) = (cursor, state.unreported.gap || is_gap));
    }

    pub(super) fn delivered(&self, bytes: u64) {
        self.change(|state| {
            state.delivered_total += 1;
            state.unreported.delivered += 1;
            state.unreported.bytes = state.unreported.bytes.saturating_add(bytes);
        });
    }

    pub(super) fn delivered_total(&self) -> u64 {
        self.state.lock().delivered_total
    }

    pub(super) fn settle(&self, key: &ObjectKey, failure: Option<FailureRow>) {
        self.change(|state| drop(state.unreported.failures.insert(key.clone(), failure)));
    }

    pub(super) fn failed(&self, mut reason: String) {
        reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
        self.change(|state| {
            if state.error.is_none() || state.error_set.is_none_or(|set| set.elapsed() >= ERROR_INTERVAL) {
                (state.error, state.error_set) = (Some(reason), Some(Instant::now()));
            }
        });
    }

    pub(super) fn clear_error(&self) {
        self.change(|state| state.error = None);
    }
}

impl Worker<'_> {
    pub(super) async fn report_periodically(&self) -> Result<(), WorkerError> {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            if self.reporter.state.lock().is_dirty {
                self.report(|_| {}).await?;
            }
        }
    }

    /// Writes the unreported progress, as amended by `complete`, to the consumer's row, unless the row would not change.
    pub(super) async fn report(&self, complete: impl FnOnce(&mut ConsumerProgress)) -> Result<(), WorkerError> {
        let _turn = self.reporter.turn.lock().await;
        let (cursor, Unreported { gap, delivered, bytes, failures }) = {
            let mut state = self.reporter.state.lock();
            state.is_dirty = false;
            (state.cursor, take(&mut state.unreported))
        };
        let view = self.deps.client.read().await?;
        let row = self.row(&view)?;
        let is_comparing =
            row.running_comparison().is_some() || query::needs_comparison(&view, (self.id.0, &self.id.1), &row)?;
        let is_idle = self.busy_keys.lock().is_empty() && !is_comparing;
        let to = cursor.max(row.cursor);
        let error = {
            let mut state = self.reporter.state.lock();
            state.error.take_if(|_| is_idle);
            state.error.clone()
        };
        let unchanged =
            ConsumerProgress { error: row.error.as_ref().map(|it| it.reason.clone()), ..ConsumerProgress::new(&row) };
        let (mut reports, mut progress) = (Vec::new(), unchanged.clone());
        for (key, failure) in failures {
            if progress.failed.len() + progress.succeeded.len() == PROGRESS_KEYS_MAX {
                reports.push(std::mem::replace(&mut progress, unchanged.clone()));
            }
            let (bucket, target) = &self.id;
            match failure {
                Some(failure) => progress.failed.push(failure),
                None if row.failures > 0
                    && FailureRow::get(&view, &FailureRow::id(*bucket, target, &key))?.is_some() =>
                {
                    progress.succeeded.push(key);
                }
                None => {}
            }
        }
        drop(view);
        // Only the last report moves the cursor, so that the cursor never passes a failure that was not recorded.
        progress = ConsumerProgress { to, gap, delivered, bytes, error, ..progress };
        complete(&mut progress);
        for progress in reports.into_iter().chain([progress]).filter(|progress| *progress != unchanged) {
            self.propose(ConsumerChange::Advance(Box::new(progress))).await?;
        }
        Ok(())
    }

    pub(super) async fn propose(&self, change: ConsumerChange) -> Result<(), WorkerError> {
        let operation = Operation::Consumer(self.id.0, self.id.1.clone(), change);
        if let Some(Outcome::Rejected(rejection)) = self.deps.client.propose(vec![operation]).await?.pop() {
            return Err(rejection.into());
        }
        Ok(())
    }
}
