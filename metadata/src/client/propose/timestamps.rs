//! Dates a leader's entries: gathers what [`LeaderClock`] needs, and adds its corrections to the entry.

use std::sync::Arc;

use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::{Operation, Row, RowError};

use super::batch::BatchBuilder;
use crate::client::view::RowsAt;
use crate::leader::clock::reading::{self, Now};
use crate::leader::clock::{ClockRows, LeaderClock, Timestamps};
use crate::node::Inner as Node;

pub(super) struct Timestamper {
    node: Arc<Node>,
    clock: LeaderClock,
    /// The clock rows can be cached, because only this leader changes them during its term.
    rows: Option<ClockRows>,
}

impl Timestamper {
    pub(super) fn new(node: Arc<Node>) -> Self {
        Self { clock: LeaderClock::new(Now::read(&*node.clock)), node, rows: None }
    }

    pub(super) fn begin_term(&mut self) {
        self.clock.begin_term(Now::read(&*self.node.clock), self.node.applied.times());
        self.rows = None;
    }

    /// All earlier entries must have been applied.
    pub(super) async fn assign(&mut self, batch: &mut BatchBuilder) -> Result<Timestamps, RowError> {
        let node = &self.node;
        if self.rows.is_none() {
            let view = RowsAt(node.rows.view());
            let clock = ClockRow::read(&view)?;
            self.rows =
                ClusterRow::get(&view, &())?.map(|cluster| ClockRows { clock, bootstrapped: cluster.bootstrapped });
        }
        let (now, reading) = reading::current(node).await;
        let applied = node.applied.times();
        let (times, change) = self.clock.assign(now, &reading, applied, self.rows.as_ref(), batch.confirmation());
        if let Some(change) = change {
            if change.provisional.is_some() {
                tracing::warn!(
                    "the clocks disagree with each other or with the log, so new dates are provisional; run `cairn status`"
                );
            } else if !change.shifts.is_empty() {
                tracing::info!(previous = ?applied.date, date = ?times.date, "correcting the dates that were assigned by a wrong clock");
            }
            self.rows = None;
            batch.begin_with(Operation::CorrectTime(change));
        }
        Ok(times)
    }
}
