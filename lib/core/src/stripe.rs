//! The mapping of stripe offsets to chunks.
//!
//! ```text
//! stripe data   | extent | extent | ... | zeros | table of contents |
//! data chunk    |<--- chunk 0 --->|<--- chunk 1 --->|<--- chunk 2 --->| ...
//! ```
//!
//! Each data chunk holds a contiguous range, so a small read touches one drive. The table of contents is at the very
//! end, so it can be located from the shape alone.

use core::ops::Range;

use minicbor::{Decode, Encode};

use crate::chunk::CHUNK_BYTES_MAX;
use crate::geometry::Geometry;

/// Chunk lengths are a multiple of this, as the SIMD erasure code requires.
pub const CHUNK_ALIGNMENT: u32 = 64;

/// Checksum block size for stripes of small objects, so that a small read verifies little extra data.
pub const SMALL_BLOCK_BYTES: u32 = 4 * 1024;

/// Checksum block size for stripes with one large extent. 4 KiB blocks hash at half the speed; larger blocks are no
/// faster and make small range reads verify more data.
pub const LARGE_BLOCK_BYTES: u32 = 16 * 1024;

/// A stripe's geometry, chunk length and checksum block size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Encode, Decode)]
pub struct StripeShape {
    #[n(0)]
    pub geometry: Geometry,
    #[n(1)]
    pub chunk_bytes: u32,
    #[n(2)]
    pub block_bytes: u32,
}

/// A byte range within one data chunk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkRange {
    pub position: u8,
    pub range: Range<u32>,
}

impl StripeShape {
    /// The smallest shape that holds `data_bytes` (extents and table of contents), or `None` if its chunks would be too
    /// long.
    pub fn for_data(data_bytes: u64, geometry: Geometry, block_bytes: u32) -> Option<Self> {
        let chunk = data_bytes.div_ceil(geometry.k() as u64).next_multiple_of(u64::from(CHUNK_ALIGNMENT));
        let chunk_bytes = u32::try_from(chunk.max(u64::from(CHUNK_ALIGNMENT))).ok()?;
        (chunk_bytes <= CHUNK_BYTES_MAX).then_some(Self { geometry, chunk_bytes, block_bytes })
    }

    /// The total length of the data chunks, including padding.
    pub fn data_bytes(&self) -> u64 {
        u64::from(self.chunk_bytes) * self.geometry.k() as u64
    }

    /// Splits a stripe range into chunk ranges, in order.
    pub fn chunk_ranges(&self, range: Range<u64>) -> impl Iterator<Item = ChunkRange> + use<> {
        assert!(range.end <= self.data_bytes(), "a range inside the stripe");
        let chunk = u64::from(self.chunk_bytes);
        let mut at = range.start;
        core::iter::from_fn(move || {
            if at >= range.end {
                return None;
            }
            let position = at / chunk;
            let end = range.end.min((position + 1) * chunk);
            let within = (at - position * chunk) as u32..(end - position * chunk) as u32;
            at = end;
            Some(ChunkRange { position: position as u8, range: within })
        })
    }

    /// The end of a sequential read step that starts at `at` and has at most `most` bytes. It is block-aligned if
    /// possible, so the next step does not read and verify the same block again.
    pub fn step_end(&self, at: u64, most: u64) -> u64 {
        assert!(most > 0, "a step must make progress");
        let end = at + most;
        let whole = end - end % u64::from(self.chunk_bytes) % u64::from(self.block_bytes);
        if whole > at { whole } else { end }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn chunk_ranges_cover_range_exactly(k in 1u8..20, data in 1u64..50_000, a in 0u64..50_000, b in 0u64..50_000) {
            let shape = StripeShape::for_data(data, Geometry::new(k, 2).unwrap(), 4096).unwrap();
            prop_assert!(shape.data_bytes() >= data);
            let (start, end) = (a.min(b).min(data), a.max(b).min(data));
            let mut at = start;
            for run in shape.chunk_ranges(start..end) {
                let base = u64::from(run.position) * u64::from(shape.chunk_bytes);
                prop_assert_eq!(base + u64::from(run.range.start), at);
                prop_assert!(!run.range.is_empty() && run.range.end <= shape.chunk_bytes);
                prop_assert!((run.position as usize) < shape.geometry.k());
                at = base + u64::from(run.range.end);
            }
            prop_assert_eq!(at, end);
        }

        #[test]
        fn step_ends_at_block_boundary(k in 1u8..20, data in 1u64..5_000_000, at: u64, most in 1u64..600_000) {
            let shape = StripeShape::for_data(data, Geometry::new(k, 2).unwrap(), LARGE_BLOCK_BYTES).unwrap();
            let (at, block) = (at % shape.data_bytes(), u64::from(LARGE_BLOCK_BYTES));
            let end = shape.step_end(at, most);
            prop_assert!(at < end && end <= at + most);
            let within = end % u64::from(shape.chunk_bytes);
            prop_assert!(within.is_multiple_of(block) || most < block, "{within} bytes into a chunk");
        }
    }
}
