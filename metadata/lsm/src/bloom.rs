//! Blocked Bloom filters for runs and memtables.
//!
//! All bits of a key are in one 512-bit line, so a lookup touches one cache line. At ten bits per key the false
//! positive rate is about 1 %.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

const LINE_BYTES: usize = 64;
/// The number of bits that each key sets.
const PROBES: usize = 6;
const BITS_PER_KEY: usize = 10;

/// Enough for 50 million keys. Beyond that, the false positive rate rises.
pub const FILTER_BYTES_MAX: usize = 64 * 1024 * 1024;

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

#[derive(Debug, Clone)]
pub struct BloomFilter {
    lines: Bytes,
}

impl BloomFilter {
    /// Returns `None` if the length is invalid.
    pub fn from_bytes(lines: Bytes) -> Option<Self> {
        let whole = !lines.is_empty() && lines.len().is_multiple_of(LINE_BYTES) && lines.len() <= FILTER_BYTES_MAX;
        whole.then_some(Self { lines })
    }

    pub fn bytes(&self) -> usize {
        self.lines.len()
    }

    pub fn may_contain(&self, key: KeyHash) -> bool {
        let line = key.line(self.lines.len() / LINE_BYTES) * LINE_BYTES;
        key.bits().all(|bit| self.lines[line + bit / 8] & (1 << (bit % 8)) != 0)
    }
}

#[derive(Debug)]
pub struct BloomFilterBuilder {
    lines: Vec<u8>,
}

impl BloomFilterBuilder {
    pub fn for_keys(keys: u64) -> Self {
        Self { lines: vec![0; Self::bytes_for(keys)] }
    }

    pub fn bytes_for(keys: u64) -> usize {
        let bits = keys.saturating_mul(BITS_PER_KEY as u64);
        usize::try_from(bits / 8).unwrap_or(usize::MAX).clamp(1, FILTER_BYTES_MAX).next_multiple_of(LINE_BYTES)
    }

    pub fn add(&mut self, key: KeyHash) {
        let line = key.line(self.lines.len() / LINE_BYTES) * LINE_BYTES;
        for bit in key.bits() {
            self.lines[line + bit / 8] |= 1 << (bit % 8);
        }
    }

    pub fn finish(self) -> Vec<u8> {
        self.lines
    }
}

/// A memtable's filter, with one writer and concurrent readers.
///
/// Relaxed ordering suffices: a reader obtains a log index through the lock that the writer released after setting that
/// index's bits.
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
        let mut builder = BloomFilterBuilder::for_keys(KEYS.into());
        let shared = ConcurrentBloomFilter::for_keys(KEYS as usize);
        for number in 0..KEYS {
            builder.add(hash(number));
            shared.add(hash(number));
        }
        let filter = BloomFilter::from_bytes(Bytes::from(builder.finish())).unwrap();
        assert!((0..KEYS).all(|number| filter.may_contain(hash(number)) && shared.may_contain(hash(number))));
        let others = KEYS..2 * KEYS;
        let false_positives = others.clone().filter(|&number| filter.may_contain(hash(number))).count();
        let false_positives_shared = others.filter(|&number| shared.may_contain(hash(number))).count();
        for false_positives in [false_positives, false_positives_shared] {
            assert!(false_positives < KEYS as usize / 40, "{false_positives} false positives in {KEYS} lookups");
        }
    }

    #[test]
    fn filter_length_is_validated_and_bounded() {
        for wrong in [0, 63, 65, FILTER_BYTES_MAX + LINE_BYTES] {
            assert!(BloomFilter::from_bytes(Bytes::from(vec![0; wrong])).is_none(), "{wrong}");
        }
        assert_eq!(BloomFilterBuilder::for_keys(0).finish().len(), LINE_BYTES);
        assert_eq!(BloomFilterBuilder::for_keys(u64::MAX).finish().len(), FILTER_BYTES_MAX);
    }
}
