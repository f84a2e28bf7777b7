//! Remembers which operations of recent entries were rejected. The log records only what was proposed, so outcomes are
//! kept in a bounded in-memory history.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::LogIndex;
use cairn_state_machine::{Outcome, Rejection};

/// Maximum number of rejections retained: a few MiB, and normally far more than an hour's worth.
const REJECTIONS_MAX: usize = 65_536;

/// The rejected operations of one entry: the proposal's position, the operation's position within it, and the reason.
pub type RejectedOperations = Arc<[(usize, usize, Rejection)]>;

#[derive(Debug)]
pub struct RejectionHistory {
    /// The history is complete from this index on.
    pub known_from: LogIndex,
    pub entries: BTreeMap<LogIndex, RejectedOperations>,
    pub count: usize,
    pub capacity: usize,
}

impl RejectionHistory {
    pub fn starting_after(index: LogIndex) -> Self {
        Self { known_from: LogIndex(index.0 + 1), entries: BTreeMap::new(), count: 0, capacity: REJECTIONS_MAX }
    }

    pub fn record(&mut self, index: LogIndex, outcomes: &[Vec<Outcome>]) {
        let rejected: Vec<_> = (outcomes.iter().enumerate())
            .flat_map(|(proposal, outcomes)| {
                (0..).zip(outcomes).map(move |(place, outcome)| (proposal, place, outcome))
            })
            .filter_map(|(proposal, place, outcome)| match outcome {
                Outcome::Rejected(rejection) => Some((proposal, place, rejection.clone())),
                _ => None,
            })
            .collect();
        if rejected.is_empty() {
            return;
        }
        self.count += rejected.len();
        self.entries.insert(index, rejected.into());
        while self.count > self.capacity && self.entries.len() > 1 {
            let (index, evicted) = self.entries.pop_first().expect("the history has several entries");
            self.count -= evicted.len();
            self.known_from = LogIndex(index.0 + 1);
        }
    }

    /// The rejected operations of an entry, or `None` if they are no longer known.
    pub fn get(&self, index: LogIndex) -> Option<RejectedOperations> {
        (index >= self.known_from).then(|| self.entries.get(&index).cloned().unwrap_or_default())
    }
}
