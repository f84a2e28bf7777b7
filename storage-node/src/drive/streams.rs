//! Detects sequential reads, so that read-ahead is not wasted on random access.
//!
//! A small lock-free hash table stores where the last read of each chunk ended. A collision only causes a missed or
//! unnecessary read-ahead.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_core::ChunkName;

/// A read of at least this size from the start of a chunk is assumed to be sequential.
pub(super) const LONG_BYTES_MIN: u32 = 256 * 1024;

/// Shorter reads are not tracked. Degraded reads advance in steps of this size, on k chunks at once.
pub(super) const STEP_BYTES_MIN: u32 = 64 * 1024;

/// Far more than the number of concurrent sequential readers of one drive.
const PLACES: usize = 1024;

/// Each slot holds a 32-bit fingerprint of a chunk's name and the end offset of its last read.
#[derive(Debug)]
pub(super) struct Streams(Box<[AtomicU64]>);

impl Default for Streams {
    fn default() -> Self {
        Self((0..PLACES).map(|_| AtomicU64::new(0)).collect())
    }
}

impl Streams {
    /// Records a read.
    pub(super) fn reads(&self, name: &ChunkName, range: &Range<u32>) {
        let (place, mark) = self.place(name);
        place.store((mark << 32) | u64::from(range.end), Ordering::Relaxed);
    }

    /// Records a read and returns whether it is sequential: it continues the last read, or is long and starts the
    /// chunk.
    pub(super) fn goes_on(&self, name: &ChunkName, range: &Range<u32>) -> bool {
        let (place, mark) = self.place(name);
        let last = place.swap((mark << 32) | u64::from(range.end), Ordering::Relaxed);
        let begins = range.start == 0 && range.end >= LONG_BYTES_MIN;
        begins || last == (mark << 32) | u64::from(range.start)
    }

    fn place(&self, name: &ChunkName) -> (&AtomicU64, u64) {
        // Fibonacci hashing spreads the dense counters, and is deterministic for simulation.
        let mixed = (name.write.counter ^ name.write.session.0.rotate_left(32)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        (&self.0[(mixed >> 32) as usize % PLACES], mixed & u64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{SessionId, StripeId, WriteId};

    use super::*;

    const STEP: u32 = 512 * 1024;

    fn chunk(counter: u64) -> ChunkName {
        let write = WriteId { session: SessionId(7), counter };
        ChunkName { stripe: StripeId(write), position: 0, write }
    }

    fn step(number: u32) -> Range<u32> {
        number * STEP..(number + 1) * STEP
    }

    #[test]
    fn sequential_reads_are_distinguished_from_random_reads() {
        let streams = Streams::default();
        assert!(streams.goes_on(&chunk(1), &step(0)), "a long read at the start");
        assert!(streams.goes_on(&chunk(1), &step(1)));
        // A read served from the page cache also advances the position.
        streams.reads(&chunk(1), &step(2));
        assert!(streams.goes_on(&chunk(1), &step(3)));
        assert!(!streams.goes_on(&chunk(1), &step(6)), "a jump forward");
        assert!(!streams.goes_on(&chunk(1), &step(2)), "a jump backward");
        assert!(!streams.goes_on(&chunk(2), &step(3)), "the position belongs to another chunk");
    }

    #[test]
    fn short_reads_are_sequential_from_the_second_read() {
        let streams = Streams::default();
        let step = |number: u32| number * STEP_BYTES_MIN..(number + 1) * STEP_BYTES_MIN;
        assert!(!streams.goes_on(&chunk(1), &step(0)), "one short read is not sequential");
        assert!(streams.goes_on(&chunk(1), &step(1)));
        assert!(!streams.goes_on(&chunk(1), &step(0)), "a repeated read is not sequential");
    }

    #[test]
    fn interleaved_streams_are_detected() {
        let streams = Streams::default();
        let mut known = 0;
        for number in 0..8 {
            known += (0..32).filter(|&counter| streams.goes_on(&chunk(counter), &step(number))).count();
        }
        assert!(known > 8 * 32 * 3 / 4, "{known} of {}", 8 * 32);
    }
}
