//! A history of state hashes at regular log indexes, so that members at different indexes can be checked for
//! divergence. Pure.

use std::collections::VecDeque;

use cairn_core::LogIndex;
use minicbor::bytes::ByteArray;
use minicbor::{Decode, Encode};

/// The hash is sampled at every log index that is a multiple of this.
pub const SAMPLE_INTERVAL: u64 = 64;

/// Number of samples retained: enough to compare a member that lags by tens of thousands of entries.
pub const SAMPLES_MAX: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct HashSample {
    #[n(0)]
    pub index: LogIndex,
    #[n(1)]
    pub effects: ByteArray<32>,
}

/// The last index up to `index` at which the hash is sampled.
pub(crate) fn sample_index(index: LogIndex) -> LogIndex {
    LogIndex(index.0 - index.0 % SAMPLE_INTERVAL)
}

/// Both lists are oldest first.
#[derive(Debug, Default)]
pub struct HashHistory {
    pub samples: VecDeque<HashSample>,
    /// The hash after each of the latest entries.
    recent: VecDeque<HashSample>,
}

impl HashHistory {
    /// Called for each applied entry, in ascending order.
    pub fn record(&mut self, index: LogIndex, effects: [u8; 32]) {
        let samples = (sample_index(index) == index).then_some(&mut self.samples);
        for list in samples.into_iter().chain([&mut self.recent]) {
            if list.len() == SAMPLES_MAX {
                list.pop_front();
            }
            list.push_back(HashSample { index, effects: effects.into() });
        }
    }

    pub fn newest(&self) -> Option<HashSample> {
        self.samples.back().copied()
    }

    pub(crate) fn get(&self, index: LogIndex) -> Option<[u8; 32]> {
        [&self.recent, &self.samples].into_iter().find_map(|list| {
            let at = list.binary_search_by_key(&index, |sample| sample.index).ok()?;
            Some(*list[at].effects)
        })
    }

    /// Compares another member's sample with ours. Returns `None` if there is no sample at that index.
    pub fn matches(&self, other: &HashSample) -> Option<bool> {
        Some(self.get(other.index)? == *other.effects)
    }
}
