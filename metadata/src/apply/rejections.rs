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
pub(crate) struct RejectionHistory {
    /// The history is complete from this index on.
    known_from: LogIndex,
    entries: BTreeMap<LogIndex, RejectedOperations>,
    count: usize,
    capacity: usize,
}

impl RejectionHistory {
    pub(crate) fn starting_after(index: LogIndex) -> Self {
        Self { known_from: LogIndex(index.0 + 1), entries: BTreeMap::new(), count: 0, capacity: REJECTIONS_MAX }
    }

    pub(crate) fn record(&mut self, index: LogIndex, outcomes: &[Vec<Outcome>]) {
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
    pub(crate) fn get(&self, index: LogIndex) -> Option<RejectedOperations> {
        (index >= self.known_from).then(|| self.entries.get(&index).cloned().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcomes(rejected: usize) -> Vec<Vec<Outcome>> {
        let rejection = Outcome::Rejected(Rejection::NotBootstrapped);
        vec![vec![Outcome::Done], std::iter::once(Outcome::Done).chain(vec![rejection; rejected]).collect()]
    }

    #[test]
    fn oldest_rejections_are_evicted_at_capacity() {
        let mut rejections = RejectionHistory { capacity: 5, ..RejectionHistory::starting_after(LogIndex(10)) };
        assert_eq!(rejections.get(LogIndex(10)), None, "it predates the history");
        rejections.record(LogIndex(11), &outcomes(2));
        rejections.record(LogIndex(12), &outcomes(0));
        rejections.record(LogIndex(13), &outcomes(3));
        let first: Vec<_> = rejections.get(LogIndex(11)).unwrap().iter().map(|(at, place, _)| (*at, *place)).collect();
        assert_eq!(first, [(1, 1), (1, 2)]);
        assert_eq!(rejections.get(LogIndex(12)).unwrap().len(), 0);
        rejections.record(LogIndex(14), &outcomes(1));
        assert_eq!(rejections.get(LogIndex(11)), None, "forgotten");
        assert_eq!(rejections.get(LogIndex(12)).unwrap().len(), 0);
        assert_eq!(rejections.get(LogIndex(13)).unwrap().len(), 3);
        rejections.record(LogIndex(15), &outcomes(9));
        assert_eq!(rejections.get(LogIndex(15)).unwrap().len(), 9, "the newest entry is kept regardless of its size");
        assert_eq!(rejections.get(LogIndex(14)), None);
    }
}
