//! A history of state hashes at regular log indexes, so that members at different indexes can be checked for
//! divergence. Pure.

use std::collections::VecDeque;

use cairn_core::LogIndex;
use minicbor::bytes::ByteArray;
use minicbor::{Decode, Encode};

/// The hash is sampled at every multiple of this index.
const SAMPLE_INTERVAL: u64 = 64;

/// Number of samples retained: enough to compare a member that lags by tens of thousands of entries.
const SAMPLES_MAX: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct HashSample {
    #[n(0)]
    index: LogIndex,
    #[n(1)]
    effects: ByteArray<32>,
}

/// The last index up to `index` at which the hash is sampled.
pub(crate) fn sample_index(index: LogIndex) -> LogIndex {
    LogIndex(index.0 - index.0 % SAMPLE_INTERVAL)
}

/// Both lists are oldest first.
#[derive(Debug, Default)]
pub(crate) struct HashHistory {
    samples: VecDeque<HashSample>,
    /// The hash after each of the latest entries.
    recent: VecDeque<HashSample>,
}

impl HashHistory {
    /// Called for each applied entry, in ascending order.
    pub(crate) fn record(&mut self, index: LogIndex, effects: [u8; 32]) {
        let samples = (sample_index(index) == index).then_some(&mut self.samples);
        for list in samples.into_iter().chain([&mut self.recent]) {
            if list.len() == SAMPLES_MAX {
                list.pop_front();
            }
            list.push_back(HashSample { index, effects: effects.into() });
        }
    }

    pub(crate) fn newest(&self) -> Option<HashSample> {
        self.samples.back().copied()
    }

    pub(crate) fn get(&self, index: LogIndex) -> Option<[u8; 32]> {
        [&self.recent, &self.samples].into_iter().find_map(|list| {
            let at = list.binary_search_by_key(&index, |sample| sample.index).ok()?;
            Some(*list[at].effects)
        })
    }

    /// Compares another member's sample with ours. Returns `None` if there is no sample at that index.
    pub(crate) fn matches(&self, other: &HashSample) -> Option<bool> {
        Some(self.get(other.index)? == *other.effects)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_compared_at_common_samples() {
        let (mut ahead, mut behind, mut diverged) =
            (HashHistory::default(), HashHistory::default(), HashHistory::default());
        assert_eq!(ahead.newest(), None);
        let entries = SAMPLE_INTERVAL * (SAMPLES_MAX as u64 + 2);
        for index in 1..=entries {
            ahead.record(LogIndex(index), [7; 32]);
        }
        for index in 1..entries - SAMPLE_INTERVAL {
            behind.record(LogIndex(index), [7; 32]);
            diverged.record(LogIndex(index), [8; 32]);
        }
        assert_eq!(ahead.matches(&behind.newest().unwrap()), Some(true));
        assert_eq!(ahead.matches(&diverged.newest().unwrap()), Some(false));
        assert_eq!(behind.matches(&ahead.newest().unwrap()), None, "the lagging member has no such sample");
        assert_eq!(ahead.samples.len(), SAMPLES_MAX);
        let first = HashSample { index: LogIndex(SAMPLE_INTERVAL), effects: [7; 32].into() };
        assert_eq!(ahead.matches(&first), None, "forgotten");
    }
}
