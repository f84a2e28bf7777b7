//! Applies committed entries to the rows, one at a time and in log order.
//!
//! ```text
//! entry -> evaluate against the previous index (now, or speculatively) -> effects -> rows -> publish the index
//! ```
//! An error leaves the rows unchanged and stops the node: skipping an entry would make this member diverge from the
//! others. A panic stops it too, but not the process (`docs/design/metadata.md#failures`).

pub mod bucket_changes;
pub(crate) mod change_watchers;
pub mod evaluate;
pub mod hash_history;
pub(crate) mod outdated;
pub(crate) mod prefetch;
pub mod rejections;
pub mod row_cache;
pub(crate) mod speculate;
pub mod state;
pub(crate) mod stripe_observers;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::task::message_of;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::{Outcome, Row, RowError, RowSource, Table};
use futures::FutureExt as _;

use crate::apply::evaluate::{Evaluation, Evaluator};
use crate::apply::speculate::Speculator;
use crate::apply::state::{Applied, AppliedEntry};
use crate::client::view::RowsAt;
use crate::config::MetadataConfig;
use crate::error::{ApplyPanic, NodeFailure};
use crate::raft::{ENTRY_HEADER_BYTES, MembershipRecord, Position};

#[derive(Debug)]
pub enum EntryContent<'a> {
    Blank,
    Batch(&'a [u8]),
    Membership(MembershipRecord),
}

/// Reads the state machine version in effect from the rows. Before the cluster is bootstrapped, it is the newest that
/// this node supports.
pub(crate) fn active_version(rows: &dyn RowSource, config: &MetadataConfig) -> Result<u8, RowError> {
    let row = ClusterRow::get(rows, &())?;
    Ok(row.map_or(config.version_max, |row| row.machine_version))
}

#[derive(Debug)]
pub struct Applier {
    evaluator: Evaluator,
    speculator: Arc<Speculator>,
    /// The last entry whose rows were prefetched together with those of an earlier one.
    prefetched: LogIndex,
}

impl Applier {
    /// `rows` must be at the index recorded in `applied`.
    pub fn new(rows: cairn_lsm::LsmStore, applied: Arc<Applied>, config: Arc<MetadataConfig>) -> Self {
        let evaluator = Evaluator { rows, applied, config };
        Self { speculator: Arc::new(Speculator::new(evaluator.clone())), evaluator, prefetched: LogIndex(0) }
    }

    pub fn applied(&self) -> &Applied {
        &self.evaluator.applied
    }

    pub fn speculator(&self) -> &Arc<Speculator> {
        &self.speculator
    }

    /// Applies the next entry. All of its effects are visible when this returns. `committed` has the encoded batches of
    /// other entries in log order; those that follow this one may be prefetched with it.
    pub async fn apply(
        &mut self,
        position: Position,
        content: EntryContent<'_>,
        committed: &[(LogIndex, Bytes)],
    ) -> Result<Vec<Vec<Outcome>>, NodeFailure> {
        let applying = AssertUnwindSafe(self.evaluate_and_publish(position, content, committed));
        applying.catch_unwind().await.unwrap_or_else(|panic| {
            let message = message_of(&*panic).replace(char::is_control, " ");
            Err(NodeFailure::Panicked(ApplyPanic { index: LogIndex(position.index), message }))
        })
    }

    async fn evaluate_and_publish(
        &mut self,
        position: Position,
        content: EntryContent<'_>,
        committed: &[(LogIndex, Bytes)],
    ) -> Result<Vec<Vec<Outcome>>, NodeFailure> {
        let Evaluator { rows, applied, config } = &self.evaluator;
        let index = LogIndex(position.index);
        let mut entry_bytes = ENTRY_HEADER_BYTES;
        let (mut evaluation, mut membership) = (Evaluation::default(), None);
        match content {
            EntryContent::Blank => {}
            EntryContent::Membership(members) => membership = Some(members),
            EntryContent::Batch(bytes) => {
                entry_bytes += bytes.len();
                evaluation = match self.speculator.take(position) {
                    Some(evaluation) => evaluation,
                    None => self.evaluator.evaluate(index, bytes, committed, &mut self.prefetched).await?,
                };
            }
        }
        let Evaluation { effects, outcomes, times, hash_link, needs_backup, sets_retain_until } = evaluation;
        applied.advance(|| {
            // Index 0 holds the initial membership, and an empty store is already at that index.
            if index > LogIndex(0) {
                applied.row_cache().invalidate_changed(index, &effects);
                rows.apply(index, &effects).map_err(|error| rows_failed(index, &error))?;
            }
            config.idle.record_entry(needs_backup);
            Ok(AppliedEntry {
                position,
                entry_bytes,
                effects: &effects,
                times,
                membership,
                outcomes: &outcomes,
                hash_link,
                needs_backup,
                sets_retain_until,
            })
        })?;
        if effects.iter().any(|(key, _)| key.first() == Some(&(Table::Cluster as u8))) {
            let version = active_version(&RowsAt(rows.view()), config);
            applied.set_version(version.map_err(|error| rows_failed(index, &error))?);
        }
        Ok(outcomes)
    }
}

/// The failure for an entry that needs a newer state machine than this node supports.
pub(crate) fn unsupported_version(index: LogIndex, found: u8, supported: u8) -> NodeFailure {
    let reason = format!(
        "it requires state machine version {found}, but this node supports only up to {supported}; upgrade this node"
    );
    NodeFailure::Entry { index: index.0, reason }
}

pub(crate) fn rows_failed(index: LogIndex, error: &dyn std::error::Error) -> NodeFailure {
    NodeFailure::Rows { index: index.0, reason: error.to_string() }
}
