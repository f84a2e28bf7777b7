//! Applies committed entries to the rows, in order, one at a time: judge, change, publish.
//!
//! ```text
//! entry -> judged, now or beforehand, by the rows at the index before -> effects -> rows -> index published
//! ```
//! An error leaves the rows where they were and stops the node. Applying the next entry without this one would give rows
//! that no other voter has.

use std::sync::Arc;

use cairn_core::LogIndex;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::{FUNCTION_NEVER_RAISED, Outcome, Row, RowError, RowSource, Table};

use crate::applied::{Applied, Step};
use crate::config::NodeConfig;
use crate::error::NodeFailure;
use crate::foresight::Foresight;
use crate::judge::{Judge, Judged};
use crate::raft::{ENTRY_HEAD_BYTES, KeptMembership, Position};
use crate::view::RowsAt;

/// What an entry carries.
#[derive(Debug)]
pub(crate) enum Content<'a> {
    /// Nothing.
    Blank,
    /// An encoded batch.
    Batch(&'a [u8]),
    /// Who votes from here on.
    Membership(KeptMembership),
}

/// The version of the state machine's function that entries are of, as the rows say; before the cluster is formed it is the
/// latest that this node knows.
pub(crate) fn entries_of(rows: &dyn RowSource, config: &NodeConfig) -> Result<u8, RowError> {
    let row = ClusterRow::get(rows, &())?;
    Ok(row.map_or(config.function, |row| row.function.max(FUNCTION_NEVER_RAISED)))
}

/// Applies entries.
#[derive(Debug)]
pub(crate) struct Applier {
    judge: Judge,
    foresight: Arc<Foresight>,
}

impl Applier {
    /// Over rows that stand where `applied` says.
    pub(crate) fn new(rows: cairn_lsm::Rows, applied: Arc<Applied>, config: Arc<NodeConfig>) -> Self {
        let judge = Judge { rows, applied, config };
        Self { foresight: Arc::new(Foresight::new(judge.clone())), judge }
    }

    /// What is applied.
    pub(crate) fn applied(&self) -> &Applied {
        &self.judge.applied
    }

    /// What judges entries before it is their turn.
    pub(crate) fn foresight(&self) -> &Arc<Foresight> {
        &self.foresight
    }

    /// Applies the next entry. Its effects are visible, all of them, when this returns.
    pub(crate) fn apply(&mut self, position: Position, content: Content<'_>) -> Result<Vec<Vec<Outcome>>, NodeFailure> {
        let Judge { rows, applied, config } = &self.judge;
        let index = LogIndex(position.index);
        let mut entry_bytes = ENTRY_HEAD_BYTES;
        let (mut judged, mut membership) = (Judged::default(), None);
        match content {
            Content::Blank => {}
            Content::Membership(members) => membership = Some(members),
            Content::Batch(bytes) => {
                entry_bytes += bytes.len();
                judged = match self.foresight.take(position) {
                    Some(judged) => judged,
                    None => self.judge.judge(rows.view(), index, bytes)?,
                };
            }
        }
        let Judged { effects, outcomes, times, chained } = judged;
        applied.advance(|| {
            // The first entry of a log is its first membership, at index 0: that is where rows begin, without any.
            if index > LogIndex(0) {
                applied.familiar().pass(index, &effects);
                rows.apply(index, &effects).map_err(|error| rows_failed(index, &error))?;
            }
            Ok(Step { position, entry_bytes, effects: &effects, times, membership, outcomes: &outcomes, chained })
        })?;
        if effects.iter().any(|(key, _)| key.first() == Some(&(Table::Cluster as u8))) {
            let entries = entries_of(&RowsAt(rows.view()), config);
            applied.raised(entries.map_err(|error| rows_failed(index, &error))?);
        }
        Ok(outcomes)
    }
}

/// The node takes part in no entry of that version.
pub(crate) fn too_new(index: LogIndex, found: u8, known: u8) -> NodeFailure {
    let reason = format!("it is for version {found} of the state machine, this node takes part up to {known}");
    NodeFailure::Entry { index: index.0, reason }
}

/// Rows could not be read or written.
pub(crate) fn rows_failed(index: LogIndex, error: &dyn std::error::Error) -> NodeFailure {
    NodeFailure::Rows { index: index.0, reason: error.to_string() }
}
