//! Stops a member before a leader replaces an entry that it knows to be committed (`docs/design/cluster.md#members-and-voters`).
//!
//! In Raft, every later leader has every committed entry. That no longer holds if a majority of the voters was restored from
//! older copies. openraft does not compare the entries up to its commit index, so messages are checked here before they reach it.

use std::sync::Arc;

use cairn_core::lock::{Mutex, MutexGuard};

use super::format::Position;
use crate::apply::state::Applied;
use crate::error::NodeFailure;
use crate::failure::FailureSignal;

/// The term, the commit position and the last entry, as the log store has them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogBounds {
    /// The term of the vote. Whatever this member knows to be committed was committed in this term or before.
    pub(super) term: u64,
    pub(super) committed: Option<Position>,
    pub(super) last: Option<Position>,
}

#[derive(Debug)]
pub(super) struct CommitGuard {
    bounds: Mutex<LogBounds>,
    applied: Arc<Applied>,
    failure: FailureSignal,
}

impl CommitGuard {
    pub(super) fn new(applied: Arc<Applied>, failure: FailureSignal) -> Arc<Self> {
        Arc::new(Self { bounds: Mutex::default(), applied, failure })
    }

    pub(super) fn bounds(&self) -> MutexGuard<'_, LogBounds> {
        self.bounds.lock()
    }

    /// The last entry known to be committed. After a checkpoint or a snapshot, the applied position can be ahead of the saved
    /// one.
    fn committed(&self) -> Option<Position> {
        let applied = self.applied.position();
        self.bounds().committed.max(applied)
    }

    /// Checks the positions that the leader of `term` has sent from its log, and stops this member if one conflicts with a
    /// committed entry.
    pub(super) fn check_leader(&self, term: u64, log: impl IntoIterator<Item = Position>) -> Result<(), NodeFailure> {
        let Some(committed) = self.committed() else { return Ok(()) };
        // Skip the check for a deposed leader: it may lack committed entries, and Raft rejects its message anyway.
        if term >= self.bounds().term && log.into_iter().any(|position| !fit_in_one_log(position, committed)) {
            return Err(self.stop(committed));
        }
        Ok(())
    }

    pub(super) fn check_truncation(&self, from_index: u64) -> Result<(), NodeFailure> {
        match self.committed() {
            Some(committed) if from_index <= committed.index => Err(self.stop(committed)),
            _ => Ok(()),
        }
    }

    /// Whether this member's log has an entry of an earlier term at the index of `position`, which the leader of `term` sent.
    pub(super) fn has_older_entry(&self, term: u64, position: Position) -> bool {
        let bounds = *self.bounds();
        term >= bounds.term && bounds.last.is_some_and(|last| position.index <= last.index && position.term > last.term)
    }

    fn stop(&self, committed: Position) -> NodeFailure {
        let cause = NodeFailure::Diverged { index: committed.index };
        self.failure.fail(cause.clone());
        cause
    }
}

/// Whether both positions can be in the same log, given that terms never decrease along a log.
fn fit_in_one_log(one: Position, other: Position) -> bool {
    one.term == other.term || one.term.cmp(&other.term) == one.index.cmp(&other.index)
}
