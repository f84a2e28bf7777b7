//! A history of state hashes at regular log indexes, so that members at different indexes can be checked for
//! divergence. Pure.

use std::collections::VecDeque;

use cairn_core::LogIndex;
use minicbor::bytes::ByteArray;
use minicbor::{Decode, Encode};

/// The hash is sampled at every multiple of this index.
const EVERY: u64 = 64;

/// Number of samples retained: enough to compare a member that lags by tens of thousands of entries.
const KEPT: usize = 1024;

/// The state hash after an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Landmark {
    #[n(0)]
    index: LogIndex,
    #[n(1)]
    effects: ByteArray<32>,
}

/// The most recent samples, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Landmarks(VecDeque<Landmark>);

impl Landmarks {
    /// Called for each applied entry, in ascending order.
    pub(crate) fn pass(&mut self, index: LogIndex, effects: [u8; 32]) {
        if !index.0.is_multiple_of(EVERY) {
            return;
        }
        if self.0.len() == KEPT {
            self.0.pop_front();
        }
        self.0.push_back(Landmark { index, effects: effects.into() });
    }

    pub(crate) fn newest(&self) -> Option<Landmark> {
        self.0.back().copied()
    }

    /// Compares another member's sample with ours. Returns `None` if there is no sample at that index.
    pub(crate) fn agree(&self, other: &Landmark) -> Option<bool> {
        let at = self.0.binary_search_by_key(&other.index, |landmark| landmark.index).ok()?;
        Some(self.0[at] == *other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_compared_at_common_samples() {
        let (mut ahead, mut behind, mut astray) = (Landmarks::default(), Landmarks::default(), Landmarks::default());
        assert_eq!(ahead.newest(), None);
        let entries = EVERY * (KEPT as u64 + 2);
        for index in 1..=entries {
            ahead.pass(LogIndex(index), [7; 32]);
        }
        for index in 1..entries - EVERY {
            behind.pass(LogIndex(index), [7; 32]);
            astray.pass(LogIndex(index), [8; 32]);
        }
        assert_eq!(ahead.agree(&behind.newest().unwrap()), Some(true));
        assert_eq!(ahead.agree(&astray.newest().unwrap()), Some(false));
        assert_eq!(behind.agree(&ahead.newest().unwrap()), None, "the lagging member has no such sample");
        assert_eq!(ahead.0.len(), KEPT);
        let first = Landmark { index: LogIndex(EVERY), effects: [7; 32].into() };
        assert_eq!(ahead.agree(&first), None, "forgotten");
    }
}
