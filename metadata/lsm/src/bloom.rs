//! Blocked Bloom filters for runs and memtables.
//!
//! All bits of a key are in one 512-bit line, so a lookup touches one cache line. At ten bits per key the false
//! positive rate is about 1 %.

use std::sync::atomic::{AtomicU64, Ordering};

const LINE_BYTES: usize = 64;
/// The number of bits that each key sets.
const PROBES: usize = 6;
const BITS_PER_KEY: usize = 10;

/// A run's filter is stored and cached in blocks of this size.
pub const FILTER_BLOCK_BYTES: usize = 4096;

/// A key's hash, computed once per lookup and used for all filters.
#[derive(Debug, Clone, Copy)]
pub struct KeyHash {
    line: u64,
    bits: u64,
}

impl KeyHash {
    /// The first 16 bytes of the key's BLAKE3 hash. This is part of the run format.
    pub fn of(key: &[u8]) -> Self {
        let hash = blake3::hash(key);
        let half = |at: usize| {
            let mut half = [0; 8];
            half.copy_from_slice(&hash.as_bytes()[at..at + 8]);
            u64::from_be_bytes(half)
        };
        Self { line: half(0), bits: half(8) }
    }

    /// The key's line in a filter with this many lines.
    fn line(self, lines: usize) -> usize {
        ((u128::from(self.line) * lines as u128) >> 64) as usize
    }

    /// The key's bit positions within its line.
    fn bits(self) -> impl Iterator<Item = usize> {
        (0..PROBES).map(move |at| (self.bits >> (9 * at)) as usize & 511)
    }
}

/// The size of the filter of a run with this many keys.
pub fn filter_bytes(keys: u64) -> usize {
    (keys.saturating_mul(BITS_PER_KEY as u64) / 8).max(1).next_multiple_of(LINE_BYTES as u64) as usize
}

pub fn build_filter(keys: &[KeyHash]) -> Vec<u8> {
    let mut filter = vec![0; filter_bytes(keys.len() as u64)];
    for key in keys {
        let line = key.line(filter.len() / LINE_BYTES) * LINE_BYTES;
        for bit in key.bits() {
            filter[line + bit / 8] |= 1 << (bit % 8);
        }
    }
    filter
}

/// The place of a key in a run's filter.
#[derive(Debug, Clone, Copy)]
pub struct FilterProbe {
    key: KeyHash,
    line_at: usize,
}

impl FilterProbe {
    pub fn new(key: KeyHash, run_keys: u64) -> Self {
        Self { key, line_at: key.line(filter_bytes(run_keys) / LINE_BYTES) * LINE_BYTES }
    }

    /// The number of the one filter block that holds this key's bits.
    pub fn block(self) -> usize {
        self.line_at / FILTER_BLOCK_BYTES
    }

    /// Whether the run may contain the key. A block that is too short rules nothing out.
    pub fn matches(self, block: &[u8]) -> bool {
        let line = self.line_at % FILTER_BLOCK_BYTES;
        self.key.bits().all(|bit| block.get(line + bit / 8).is_none_or(|byte| byte & (1 << (bit % 8)) != 0))
    }
}

/// A memtable's filter, with one writer and concurrent readers.
///
/// Relaxed ordering suffices. The writer sets an entry's bits before it publishes the entry's log index under a lock, and a
/// reader obtains its index under the same lock.
#[derive(Debug)]
pub struct ConcurrentBloomFilter {
    words: Box<[AtomicU64]>,
}

impl ConcurrentBloomFilter {
    const WORDS_PER_LINE: usize = LINE_BYTES / 8;

    pub fn for_keys(keys: usize) -> Self {
        let words = (keys * BITS_PER_KEY).div_ceil(64).next_multiple_of(Self::WORDS_PER_LINE);
        Self { words: (0..words.max(Self::WORDS_PER_LINE)).map(|_| AtomicU64::new(0)).collect() }
    }

    fn line(&self, key: KeyHash) -> &[AtomicU64] {
        let line = key.line(self.words.len() / Self::WORDS_PER_LINE) * Self::WORDS_PER_LINE;
        &self.words[line..line + Self::WORDS_PER_LINE]
    }

    pub fn add(&self, key: KeyHash) {
        let line = self.line(key);
        for bit in key.bits() {
            line[bit / 64].fetch_or(1 << (bit % 64), Ordering::Relaxed);
        }
    }

    pub fn may_contain(&self, key: KeyHash) -> bool {
        let line = self.line(key);
        key.bits().all(|bit| line[bit / 64].load(Ordering::Relaxed) & (1 << (bit % 64)) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(number: u32) -> KeyHash {
        KeyHash::of(&number.to_be_bytes())
    }

    #[test]
    fn no_false_negatives_and_few_false_positives() {
        const KEYS: u32 = 20_000;
        let shared = ConcurrentBloomFilter::for_keys(KEYS as usize);
        for number in 0..KEYS {
            shared.add(hash(number));
        }
        let filter = build_filter(&(0..KEYS).map(hash).collect::<Vec<_>>());
        let may_contain = |key| {
            let probe = FilterProbe::new(key, KEYS.into());
            probe.matches(filter.chunks(FILTER_BLOCK_BYTES).nth(probe.block()).unwrap())
        };
        assert!((0..KEYS).all(|number| may_contain(hash(number)) && shared.may_contain(hash(number))));
        let others = KEYS..2 * KEYS;
        let false_positives = others.clone().filter(|&number| may_contain(hash(number))).count();
        let false_positives_shared = others.filter(|&number| shared.may_contain(hash(number))).count();
        for false_positives in [false_positives, false_positives_shared] {
            assert!(false_positives < KEYS as usize / 40, "{false_positives} false positives in {KEYS} lookups");
        }
    }
}
