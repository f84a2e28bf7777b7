//! Decides which long reads use the page cache (ADR 0124). No I/O.
//!
//! | The range | Slow drive | Fast drive |
//! |---|---|---|
//! | was not read recently | direct | direct |
//! | was read recently | through the page cache | direct, and the cache is filled later |
//! | was put into the page cache | from there | from there |
//!
//! On flash, a read that fills the page cache is slower than a direct read; on a hard disk it is not. The policy keeps its own
//! record of what is cached, because even a non-blocking probe makes the kernel start to load the missing pages.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use cairn_core::ChunkName;
use cairn_core::chunk::CHUNK_BYTES_MAX;

/// Shorter reads always use the page cache. This is also the size of the regions in which reads of a chunk are recorded. A read
/// marks only the regions that begin within its range, so a sequential scan does not look like a repeated read.
pub(super) const LONG_READ_BYTES_MIN: u32 = 256 * 1024;

/// The threshold for a fast read: above the speed of a hard disk, and below that of filling the page cache.
const FAST_BYTES_PER_SECOND: f64 = 300e6;

/// A drive is slow after this many slow reads in a row. A read from flash can be slow too, if it waits in a queue or for a core.
const SLOW_READS_MIN: u32 = 64;

/// The rate limit for filling the page cache in the background, on a fast drive. At this rate, filling takes 1 % of a core.
const FILL_BYTES_PER_SECOND: f64 = 8e6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CacheUse {
    Bypass,
    /// The caller bypasses the cache, fills it after this delay, and then calls [`CachePolicy::end_fill`].
    FillAfter(Duration),
    FillNow,
    Hit,
}

#[derive(Debug)]
pub(super) struct CachePolicy {
    read: RecentRegions,
    /// The cached regions. They are tracked apart from `read`, so that a scan of cold data does not displace them.
    cached: RecentRegions,
    slow_reads: u32,
    is_filling: bool,
}

impl CachePolicy {
    /// `bytes` is this drive's share of the page cache.
    pub fn new(bytes: u64) -> Self {
        let regions =
            || RecentRegions { young_regions_max: bytes / u64::from(LONG_READ_BYTES_MIN), ..Default::default() };
        Self { read: regions(), cached: regions(), slow_reads: 0, is_filling: false }
    }

    pub fn is_cached(&self, name: &ChunkName, range: &Range<u32>) -> bool {
        self.cached.contains(name, range)
    }

    /// Records a read, and decides how it is served.
    pub fn decide(&mut self, name: ChunkName, range: &Range<u32>) -> CacheUse {
        if self.cached.contains(&name, range) {
            self.cached.insert(name, range);
            return CacheUse::Hit;
        }
        let is_repeated = self.read.contains(&name, range);
        self.read.insert(name, range);
        if is_repeated && self.slow_reads >= SLOW_READS_MIN {
            self.cached.insert(name, range);
            CacheUse::FillNow
        } else if is_repeated && !std::mem::replace(&mut self.is_filling, true) {
            CacheUse::FillAfter(Duration::from_secs_f64(range.len() as f64 / FILL_BYTES_PER_SECOND))
        } else {
            CacheUse::Bypass
        }
    }

    pub fn end_fill(&mut self, name: ChunkName, range: &Range<u32>, is_filled: bool) {
        self.is_filling = false;
        if is_filled {
            self.cached.insert(name, range);
        }
    }

    pub fn record_device_read(&mut self, bytes: usize, time: Duration) {
        let is_slow = time.as_secs_f64() * FAST_BYTES_PER_SECOND > bytes as f64;
        self.slow_reads = if is_slow { self.slow_reads.saturating_add(1) } else { 0 };
    }

    /// Records that the kernel has evicted part of a chunk. No part of the chunk is cached again until it is read repeatedly.
    pub fn record_eviction(&mut self, name: &ChunkName) {
        for regions in [&mut self.read, &mut self.cached] {
            regions.young.remove(name);
            regions.old.remove(name);
        }
    }
}

/// A bitmap of regions for each chunk. Approximates LRU: an insertion moves its chunk to the young generation, which replaces the old
/// one when it is full.
#[derive(Debug, Default)]
struct RecentRegions {
    young: HashMap<ChunkName, u128>,
    old: HashMap<ChunkName, u128>,
    young_regions: u64,
    young_regions_max: u64,
}

fn regions_of(range: &Range<u32>) -> u128 {
    const { assert!(CHUNK_BYTES_MAX / LONG_READ_BYTES_MIN < u128::BITS) };
    let before = |offset: u32| (1_u128 << offset.min(CHUNK_BYTES_MAX).div_ceil(LONG_READ_BYTES_MIN)) - 1;
    before(range.end) & !before(range.start)
}

impl RecentRegions {
    fn contains(&self, name: &ChunkName, range: &Range<u32>) -> bool {
        let known = self.young.get(name).or_else(|| self.old.get(name)).unwrap_or(&0);
        regions_of(range) & !known == 0
    }

    fn insert(&mut self, name: ChunkName, range: &Range<u32>) {
        let young = self.young.get(&name).copied();
        let regions = young.or_else(|| self.old.remove(&name)).unwrap_or(0) | regions_of(range);
        let added = regions & !young.unwrap_or(0);
        self.young_regions += u64::from(added.count_ones().max(young.is_none().into()));
        self.young.insert(name, regions);
        if self.young_regions > self.young_regions_max {
            self.old = std::mem::take(&mut self.young);
            self.young_regions = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::CacheUse::{Bypass, FillAfter, FillNow, Hit};
    use super::*;
    use cairn_test_support::chunk_conformance::name;

    const RANGE: Range<u32> = 0..1_000_000;

    fn slow_drive() -> CachePolicy {
        let mut policy = CachePolicy::new(16 << 20);
        (0..SLOW_READS_MIN).for_each(|_| policy.record_device_read(RANGE.len(), Duration::from_millis(5)));
        policy
    }

    #[test]
    fn fast_drive_fills_one_range_at_a_time_behind_its_readers() {
        let mut policy = slow_drive();
        policy.record_device_read(RANGE.len(), Duration::from_millis(1));
        let later = FillAfter(Duration::from_millis(125));
        assert_eq!(
            [1, 2, 1, 2, 1].map(|it| policy.decide(name(it, 0), &RANGE)),
            [Bypass, Bypass, later, Bypass, Bypass]
        );
        policy.end_fill(name(1, 0), &RANGE, true);
        assert_eq!([1, 2].map(|it| policy.decide(name(it, 0), &RANGE)), [Hit, later]);
    }

    #[test]
    fn consecutive_reads_are_not_repeats() {
        let mut policy = slow_drive();
        for expected in [Bypass, FillNow, Hit] {
            for start in (0..3_000_000).step_by(300_000) {
                assert_eq!(policy.decide(name(1, 0), &(start..start + 300_000)), expected);
            }
        }
    }

    #[test]
    fn scan_that_exceeds_the_cache_neither_enters_it_nor_displaces_hot_data() {
        let mut policy = slow_drive();
        assert_eq!([0; 2].map(|it| policy.decide(name(it, 0), &RANGE)), [Bypass, FillNow]);
        assert!((1..100).chain(1..100).all(|it| policy.decide(name(it, 0), &RANGE) == Bypass));
        assert_eq!(policy.decide(name(0, 0), &RANGE), Hit);
        assert!(policy.read.young.len() + policy.read.old.len() <= 34);
    }
}
