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
const SLOTS: usize = 1024;

/// Each slot holds a 32-bit fingerprint of a chunk's name and the end offset of its last read.
#[derive(Debug)]
pub(super) struct SequentialDetector(Box<[AtomicU64]>);

impl Default for SequentialDetector {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl SequentialDetector {
    pub(super) fn record_read(&self, name: &ChunkName, range: &Range<u32>) {
        let (slot, fingerprint) = self.slot(name);
        slot.store((fingerprint << 32) | u64::from(range.end), Ordering::Relaxed);
    }

    /// Records a read and returns whether it is sequential: it continues the last read, or is long and starts the
    /// chunk.
    pub(super) fn record_and_detect(&self, name: &ChunkName, range: &Range<u32>) -> bool {
        let (slot, fingerprint) = self.slot(name);
        let last = slot.swap((fingerprint << 32) | u64::from(range.end), Ordering::Relaxed);
        let begins = range.start == 0 && range.end >= LONG_BYTES_MIN;
        begins || last == (fingerprint << 32) | u64::from(range.start)
    }

    fn slot(&self, name: &ChunkName) -> (&AtomicU64, u64) {
        // Fibonacci hashing spreads the dense counters, and is deterministic for simulation.
        let mixed = (name.write.counter ^ name.write.session.0.rotate_left(32)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        (&self.0[(mixed >> 32) as usize % SLOTS], mixed & u64::from(u32::MAX))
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
        let detector = SequentialDetector::default();
        assert!(detector.record_and_detect(&chunk(1), &step(0)), "a long read at the start");
        assert!(detector.record_and_detect(&chunk(1), &step(1)));
        // A read served from the page cache also advances the position.
        detector.record_read(&chunk(1), &step(2));
        assert!(detector.record_and_detect(&chunk(1), &step(3)));
        assert!(!detector.record_and_detect(&chunk(1), &step(6)), "a jump forward");
        assert!(!detector.record_and_detect(&chunk(1), &step(2)), "a jump backward");
        assert!(!detector.record_and_detect(&chunk(2), &step(3)), "the position belongs to another chunk");
    }

    #[test]
    fn short_reads_are_sequential_from_the_second_read() {
        let detector = SequentialDetector::default();
        let step = |number: u32| number * STEP_BYTES_MIN..(number + 1) * STEP_BYTES_MIN;
        assert!(!detector.record_and_detect(&chunk(1), &step(0)), "one short read is not sequential");
        assert!(detector.record_and_detect(&chunk(1), &step(1)));
        assert!(!detector.record_and_detect(&chunk(1), &step(0)), "a repeated read is not sequential");
    }

    #[test]
    fn interleaved_streams_are_detected() {
        let detector = SequentialDetector::default();
        let mut detected = 0;
        for number in 0..8 {
            detected += (0..32).filter(|&counter| detector.record_and_detect(&chunk(counter), &step(number))).count();
        }
        assert!(detected > 8 * 32 * 3 / 4, "{detected} of {}", 8 * 32);
    }
}
