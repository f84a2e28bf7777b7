//! A count and a sum of hashes over an overlay's entries: kept while they are applied, and again while a run is written
//! from them. When both agree, the run holds what was applied and nothing else.
//!
//! A sum does not depend on the order, so the writer's order (by index) and the reader's (by key) give the same one.

use bytes::Bytes;
use cairn_core::LogIndex;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

/// How many entries there are, and the sum of their hashes modulo 2^128.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tally {
    /// How many entries.
    pub count: u64,
    /// The sum of their hashes.
    pub sum: u128,
}

impl Tally {
    /// Takes one entry in. Key and index are the seed of the value's hash, so that no entry passes for another. The sum is kept for
    /// as long as the process runs, and what it finds is chance and mistakes: a quick hash will do.
    pub fn add(&mut self, key: &[u8], index: LogIndex, value: Option<&Bytes>) {
        let place = xxh3_64_with_seed(key, index.0);
        let seed = if value.is_some() { place } else { !place };
        let hash = xxh3_128_with_seed(value.map_or(&[], |value| value), seed);
        self.sum = self.sum.wrapping_add(hash);
        self.count += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(entries: &[(&str, u64, Option<&str>)]) -> Tally {
        let mut tally = Tally::default();
        for (key, index, value) in entries {
            let value = value.map(|value| Bytes::copy_from_slice(value.as_bytes()));
            tally.add(key.as_bytes(), LogIndex(*index), value.as_ref());
        }
        tally
    }

    #[test]
    fn order_does_not_matter_and_everything_else_does() {
        let all = tally(&[("a", 1, Some("x")), ("b", 2, None)]);
        assert_eq!(all, tally(&[("b", 2, None), ("a", 1, Some("x"))]));
        for other in [
            tally(&[("a", 1, Some("x"))]),
            tally(&[("a", 2, Some("x")), ("b", 2, None)]),
            tally(&[("a", 1, Some("y")), ("b", 2, None)]),
            tally(&[("a", 1, Some("x")), ("b", 2, Some(""))]),
            tally(&[("ax", 1, Some("")), ("b", 2, None)]),
        ] {
            assert_ne!(all, other);
        }
    }
}
