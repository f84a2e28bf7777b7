//! Remembers which operations of recent entries were rejected. The log records only what was proposed, so outcomes are
//! kept in a bounded in-memory history.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::LogIndex;
use cairn_state_machine::{Outcome, Refusal};

/// Maximum number of rejections retained: a few MiB, and normally far more than an hour's worth.
const REFUSALS_MAX: usize = 65_536;

/// The rejected operations of one entry: the proposal's position, the operation's position within it, and the reason.
pub type Refused = Arc<[(usize, usize, Refusal)]>;

#[derive(Debug)]
pub(crate) struct Refusals {
    /// The history is complete from this index on.
    known_from: LogIndex,
    entries: BTreeMap<LogIndex, Refused>,
    count: usize,
    most: usize,
}

impl Refusals {
    /// Starts an empty history for the entries after `index`.
    pub(crate) fn behind(index: LogIndex) -> Self {
        Self { known_from: LogIndex(index.0 + 1), entries: BTreeMap::new(), count: 0, most: REFUSALS_MAX }
    }

    pub(crate) fn take(&mut self, index: LogIndex, outcomes: &[Vec<Outcome>]) {
        let refused: Vec<_> = (outcomes.iter().enumerate())
            .flat_map(|(proposal, outcomes)| {
                (0..).zip(outcomes).map(move |(place, outcome)| (proposal, place, outcome))
            })
            .filter_map(|(proposal, place, outcome)| match outcome {
                Outcome::Refused(refusal) => Some((proposal, place, refusal.clone())),
                _ => None,
            })
            .collect();
        if refused.is_empty() {
            return;
        }
        self.count += refused.len();
        self.entries.insert(index, refused.into());
        while self.count > self.most && self.entries.len() > 1 {
            let (index, forgotten) = self.entries.pop_first().expect("the history has several entries");
            self.count -= forgotten.len();
            self.known_from = LogIndex(index.0 + 1);
        }
    }

    /// The rejected operations of an entry, or `None` if they are no longer known.
    pub(crate) fn of(&self, index: LogIndex) -> Option<Refused> {
        (index >= self.known_from).then(|| self.entries.get(&index).cloned().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcomes(refused: usize) -> Vec<Vec<Outcome>> {
        let refusal = Outcome::Refused(Refusal::NotFormed);
        vec![vec![Outcome::Done], std::iter::once(Outcome::Done).chain(vec![refusal; refused]).collect()]
    }

    #[test]
    fn oldest_rejections_are_evicted_at_capacity() {
        let mut refusals = Refusals { most: 5, ..Refusals::behind(LogIndex(10)) };
        assert_eq!(refusals.of(LogIndex(10)), None, "it predates the history");
        refusals.take(LogIndex(11), &outcomes(2));
        refusals.take(LogIndex(12), &outcomes(0));
        refusals.take(LogIndex(13), &outcomes(3));
        let first: Vec<_> = refusals.of(LogIndex(11)).unwrap().iter().map(|(at, place, _)| (*at, *place)).collect();
        assert_eq!(first, [(1, 1), (1, 2)]);
        assert_eq!(refusals.of(LogIndex(12)).unwrap().len(), 0);
        refusals.take(LogIndex(14), &outcomes(1));
        assert_eq!(refusals.of(LogIndex(11)), None, "forgotten");
        assert_eq!(refusals.of(LogIndex(12)).unwrap().len(), 0);
        assert_eq!(refusals.of(LogIndex(13)).unwrap().len(), 3);
        refusals.take(LogIndex(15), &outcomes(9));
        assert_eq!(refusals.of(LogIndex(15)).unwrap().len(), 9, "the newest entry is kept regardless of its size");
        assert_eq!(refusals.of(LogIndex(14)), None);
    }
}
