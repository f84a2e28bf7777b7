//! Evaluates a batch without side effects: computes the changed rows and the outcomes from the entry and the rows at
//! the preceding index.

use std::sync::Arc;

use cairn_core::LogIndex;
use cairn_lsm::{LsmStore, View};
use cairn_state_machine::{ApplyError, Batch, Outcome, apply};

use crate::apply::state::{Applied, Effect, HashLink};
use crate::apply::{rows_failed, unsupported_version};
use crate::client::view::RowsAt;
use crate::config::MetadataConfig;
use crate::error::NodeFailure;
use crate::leader::clock::Timestamps;

/// The result of evaluating an entry. Empty for an entry without operations.
#[derive(Debug, Default)]
pub(crate) struct Evaluation {
    pub(crate) effects: Vec<Effect>,
    pub(crate) outcomes: Vec<Vec<Outcome>>,
    pub(crate) times: Option<Timestamps>,
    /// The state hash after this entry.
    pub(crate) hash_link: Option<HashLink>,
}

/// Evaluates entries. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Evaluator {
    pub(crate) rows: LsmStore,
    pub(crate) applied: Arc<Applied>,
    pub(crate) config: Arc<MetadataConfig>,
}

impl Evaluator {
    /// Evaluates an encoded batch against the rows at the preceding index.
    pub(crate) fn evaluate(&self, rows: View, index: LogIndex, bytes: &[u8]) -> Result<Evaluation, NodeFailure> {
        let batch =
            Batch::decode(bytes).map_err(|error| NodeFailure::Entry { index: index.0, reason: error.to_string() })?;
        if batch.machine_version > self.config.version_max {
            return Err(unsupported_version(index, batch.machine_version, self.config.version_max));
        }
        let applied = apply(&RowsAt(rows), index, &batch).map_err(|error| match error {
            ApplyError::Rows { index, source } => rows_failed(index, &source),
            error => NodeFailure::Entry { index: index.0, reason: error.to_string() },
        })?;
        assert_eq!(applied.outcomes.len(), batch.proposals.len(), "one list of outcomes per proposal");
        let hash_link = HashLink::extend(self.applied.effects_hash(), index, &applied.effects);
        let times = Timestamps { date: batch.time, confirmed: batch.lock_time() };
        let (effects, outcomes) = (applied.effects, applied.outcomes);
        Ok(Evaluation { effects, outcomes, times: Some(times), hash_link: Some(hash_link) })
    }
}
