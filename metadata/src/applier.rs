//! Applies committed entries to the rows, one at a time and in log order.
//!
//! ```text
//! entry -> evaluate against the previous index (now, or speculatively) -> effects -> rows -> publish the index
//! ```
//! An error leaves the rows unchanged and stops the node: skipping an entry would make this member diverge from the
//! others.

use std::sync::Arc;

use cairn_core::LogIndex;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::{Outcome, Row, RowError, RowSource, Table};

use crate::applied::{Applied, Step};
use crate::config::NodeConfig;
use crate::error::NodeFailure;
use crate::foresight::Foresight;
use crate::judge::{Judge, Judged};
use crate::raft::{ENTRY_HEAD_BYTES, KeptMembership, Position};
use crate::view::RowsAt;

#[derive(Debug)]
pub(crate) enum Content<'a> {
    Blank,
    /// An encoded batch.
    Batch(&'a [u8]),
    Membership(KeptMembership),
}

/// Reads the state machine version in effect from the rows. Before the cluster is bootstrapped, it is the newest that
/// this node supports.
pub(crate) fn entries_of(rows: &dyn RowSource, config: &NodeConfig) -> Result<u8, RowError> {
    let row = ClusterRow::get(rows, &())?;
    Ok(row.map_or(config.function, |row| row.function))
}

#[derive(Debug)]
pub(crate) struct Applier {
    judge: Judge,
    foresight: Arc<Foresight>,
}

impl Applier {
    /// `rows` must be at the index recorded in `applied`.
    pub(crate) fn new(rows: cairn_lsm::Rows, applied: Arc<Applied>, config: Arc<NodeConfig>) -> Self {
        let judge = Judge { rows, applied, config };
        Self { foresight: Arc::new(Foresight::new(judge.clone())), judge }
    }

    pub(crate) fn applied(&self) -> &Applied {
        &self.judge.applied
    }

    pub(crate) fn foresight(&self) -> &Arc<Foresight> {
        &self.foresight
    }

    /// Applies the next entry. All of its effects are visible when this returns.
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
            // Index 0 holds the initial membership, and an empty store is already at that index.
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

/// The failure for an entry that needs a newer state machine than this node supports.
pub(crate) fn too_new(index: LogIndex, found: u8, known: u8) -> NodeFailure {
    let reason = format!(
        "it requires state machine version {found}, but this node supports only up to {known}; upgrade this node"
    );
    NodeFailure::Entry { index: index.0, reason }
}

pub(crate) fn rows_failed(index: LogIndex, error: &dyn std::error::Error) -> NodeFailure {
    NodeFailure::Rows { index: index.0, reason: error.to_string() }
}
