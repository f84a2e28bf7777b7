//! Evaluates a batch without side effects: computes the changed rows and the outcomes from the entry and the rows at
//! the preceding index.

use std::sync::Arc;

use cairn_core::LogIndex;
use cairn_lsm::{Rows, View};
use cairn_state_machine::{ApplyError, Batch, Outcome, apply};

use crate::applied::{Applied, Chained, Effect};
use crate::applier::{rows_failed, too_new};
use crate::calendar::Times;
use crate::config::NodeConfig;
use crate::error::NodeFailure;
use crate::view::RowsAt;

/// The result of evaluating an entry. Empty for an entry without operations.
#[derive(Debug, Default)]
pub(crate) struct Judged {
    pub(crate) effects: Vec<Effect>,
    pub(crate) outcomes: Vec<Vec<Outcome>>,
    pub(crate) times: Option<Times>,
    /// The state hash after this entry.
    pub(crate) chained: Option<Chained>,
}

/// Evaluates entries. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Judge {
    pub(crate) rows: Rows,
    pub(crate) applied: Arc<Applied>,
    pub(crate) config: Arc<NodeConfig>,
}

impl Judge {
    /// Evaluates an encoded batch against the rows at the preceding index.
    pub(crate) fn judge(&self, rows: View, index: LogIndex, bytes: &[u8]) -> Result<Judged, NodeFailure> {
        let batch =
            Batch::decode(bytes).map_err(|error| NodeFailure::Entry { index: index.0, reason: error.to_string() })?;
        if batch.function > self.config.function {
            return Err(too_new(index, batch.function, self.config.function));
        }
        let applied = apply(&RowsAt(rows), index, &batch).map_err(|error| match error {
            ApplyError::Rows { index, source } => rows_failed(index, &source),
            error => NodeFailure::Entry { index: index.0, reason: error.to_string() },
        })?;
        assert_eq!(applied.outcomes.len(), batch.proposals.len(), "one list of outcomes per proposal");
        let chained = Chained::behind(self.applied.effects_hash(), index, &applied.effects);
        let times = Times { date: batch.time, sure: batch.sure_time() };
        let (effects, outcomes) = (applied.effects, applied.outcomes);
        Ok(Judged { effects, outcomes, times: Some(times), chained: Some(chained) })
    }
}
