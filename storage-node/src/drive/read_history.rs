//! Decides which long reads use the page cache (ADR 0124).
//!
//! ```text
//! first read: direct I/O  ->  second read: fills the page cache  ->  later reads: served inline
//! ```
//!
//! Filling the page cache costs more CPU time than verifying and sending the data, and most large objects are read only once. The page
//! cache cannot be probed instead, because a miss starts to fill it.

use std::collections::HashMap;
use std::ops::Range;

use cairn_core::ChunkName;
use cairn_core::chunk::CHUNK_BYTES_MAX;
use cairn_core::lock::Mutex;

/// Shorter reads always use the page cache. Chunks are tracked in regions of this size, and a read counts for those that begin within it.
/// Consecutive reads therefore share none.
pub(super) const LONG_READ_BYTES_MIN: u32 = 256 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EarlierReads {
    None,
    One,
    /// The data is probably in the page cache.
    Several,
}

/// Sets of regions.
#[derive(Debug, Clone, Copy, Default)]
struct Regions {
    read: u128,
    read_again: u128,
}

impl Regions {
    fn earlier_reads(self, regions: u128) -> EarlierReads {
        if self.read_again & regions == regions {
            EarlierReads::Several
        } else if self.read & regions == regions {
            EarlierReads::One
        } else {
            EarlierReads::None
        }
    }
}

fn regions_of(range: &Range<u32>) -> u128 {
    const { assert!(CHUNK_BYTES_MAX / LONG_READ_BYTES_MIN < u128::BITS) };
    let before = |offset: u32| (1_u128 << offset.min(CHUNK_BYTES_MAX).div_ceil(LONG_READ_BYTES_MIN)) - 1;
    before(range.end) & !before(range.start)
}

/// The recent long reads of one drive.
#[derive(Debug)]
pub(super) struct ReadHistory {
    generations: Mutex<Generations>,
    young_regions_max: u64,
}

/// Approximates LRU: a read moves its chunk to the young generation, which replaces the old one when it is full.
#[derive(Debug, Default)]
struct Generations {
    young: HashMap<ChunkName, Regions>,
    old: HashMap<ChunkName, Regions>,
    young_regions: u64,
}

impl ReadHistory {
    /// A read is remembered until at least `bytes` of other data have been read.
    pub(super) fn new(bytes: u64) -> Self {
        Self { generations: Mutex::default(), young_regions_max: bytes / u64::from(LONG_READ_BYTES_MIN) }
    }

    pub(super) fn earlier_reads(&self, name: &ChunkName, range: &Range<u32>) -> EarlierReads {
        let generations = self.generations.lock();
        let known = generations.young.get(name).or_else(|| generations.old.get(name));
        known.copied().unwrap_or_default().earlier_reads(regions_of(range))
    }

    /// Records a read, and returns those before it.
    pub(super) fn record(&self, name: ChunkName, range: &Range<u32>) -> EarlierReads {
        let regions = regions_of(range);
        let update = |known: Regions| match known.earlier_reads(regions) {
            EarlierReads::None => Regions { read: known.read | regions, ..known },
            EarlierReads::One | EarlierReads::Several => Regions { read_again: known.read_again | regions, ..known },
        };
        self.update(name, update).earlier_reads(regions)
    }

    /// Records that the kernel has evicted a range before it was read again. The rest of the chunk starts over with a direct read.
    pub(super) fn record_eviction(&self, name: ChunkName, range: &Range<u32>) {
        self.update(name, |_| Regions { read: regions_of(range), read_again: 0 });
    }

    /// Returns the previous value.
    fn update(&self, name: ChunkName, update: impl FnOnce(Regions) -> Regions) -> Regions {
        let mut generations = self.generations.lock();
        let young = generations.young.get(&name).copied();
        let known = young.or_else(|| generations.old.remove(&name)).unwrap_or_default();
        let updated = update(known);
        let added = updated.read & !young.unwrap_or_default().read;
        generations.young_regions += u64::from(added.count_ones().max(young.is_none().into()));
        generations.young.insert(name, updated);
        if generations.young_regions > self.young_regions_max {
            generations.old = std::mem::take(&mut generations.young);
            generations.young_regions = 0;
        }
        known
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{SessionId, StripeId, WriteId};

    use super::EarlierReads::{None, One, Several};
    use super::*;

    const MIB: u32 = 1 << 20;

    fn chunk(counter: u64) -> ChunkName {
        let write = WriteId { session: SessionId(7), counter };
        ChunkName { stripe: StripeId(write), position: 0, write }
    }

    #[test]
    fn passes_are_counted_whatever_their_steps() {
        let history = ReadHistory::new(1 << 30);
        for (step, expected) in [(300_000, None), (4 * MIB, One), (MIB / 2, Several), (MIB, Several)] {
            for start in (0..4 * MIB - step + 1).step_by(step as usize) {
                assert_eq!(history.record(chunk(1), &(start..(start + step).min(15 * MIB / 4))), expected, "{start}");
            }
        }
        assert_eq!(history.earlier_reads(&chunk(2), &(0..MIB)), None);
    }

    #[test]
    fn scan_of_more_than_twice_the_capacity_is_forgotten_but_a_hot_chunk_is_not() {
        let history = ReadHistory::new(u64::from(10 * MIB));
        for counter in (1..30).cycle().take(100) {
            assert_eq!(history.record(chunk(counter), &(0..MIB)), None);
            history.record(chunk(0), &(0..MIB));
        }
        assert_eq!(history.earlier_reads(&chunk(0), &(0..MIB)), Several);
    }

    #[test]
    fn evicted_chunk_starts_over() {
        let history = ReadHistory::new(1 << 30);
        (0..2).for_each(|_| _ = history.record(chunk(1), &(0..2 * MIB)));
        history.record_eviction(chunk(1), &(0..MIB));
        assert_eq!(history.record(chunk(1), &(MIB..2 * MIB)), None);
        assert_eq!(history.record(chunk(1), &(0..2 * MIB)), One);
    }

    #[test]
    fn ranges_beyond_any_chunk_take_bounded_memory() {
        let history = ReadHistory::new(u64::from(MIB));
        (0..100).for_each(|counter| _ = history.record(chunk(counter), &(u32::MAX - MIB..u32::MAX)));
        assert!(history.generations.lock().young.len() <= 4);
    }
}
