//! The layout of a compressed extent: independent frames, so that a read decodes only those that it overlaps (`docs/design/objects.md#compression-and-encryption`).
//!
//! ```text
//! logical   |--- 256 KiB ---|--- 256 KiB ---|- rest -|
//! stored    |- frame 0 -|-- frame 1 --|- 2 -|
//! ```

use core::ops::Range;

use minicbor::{Decode, Encode};

use crate::units::EXTENT_BYTES_MAX;

/// The logical length of every frame but the last. Part of the format.
pub const FRAME_BYTES: u32 = 256 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Frames {
    /// The length of the extent before compression. The ranges of objects address these bytes.
    #[n(0)]
    pub logical_length: u32,
    #[n(1)]
    pub stored_lengths: Vec<u32>,
}

impl Frames {
    /// Whether the frames are consistent with an extent of this stored length. The other methods assume that they are.
    pub fn is_valid_for(&self, stored_length: u32) -> bool {
        stored_length < self.logical_length
            && u64::from(self.logical_length) <= EXTENT_BYTES_MAX
            && self.stored_lengths.len() == self.logical_length.div_ceil(FRAME_BYTES) as usize
            && !self.stored_lengths.contains(&0)
            && self.stored_lengths.iter().copied().map(u64::from).sum::<u64>() == u64::from(stored_length)
    }

    /// The stored bytes of the frames that overlap a logical range.
    pub fn stored_range(&self, logical: Range<u32>) -> Range<u32> {
        let start_of = |frame: u32| self.stored_lengths[..frame as usize].iter().sum();
        start_of(logical.start / FRAME_BYTES)..start_of(logical.end.div_ceil(FRAME_BYTES))
    }

    /// The logical range and the stored length of each frame that overlaps a logical range.
    pub fn overlapping(&self, logical: Range<u32>) -> impl Iterator<Item = (Range<u32>, u32)> {
        (logical.start / FRAME_BYTES..logical.end.div_ceil(FRAME_BYTES)).map(|frame| {
            let start = frame * FRAME_BYTES;
            (start..self.logical_length.min(start + FRAME_BYTES), self.stored_lengths[frame as usize])
        })
    }

    /// An upper bound on the encoded size.
    pub fn weight(&self) -> usize {
        8 + 5 * self.stored_lengths.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(logical_length: u32, stored_lengths: &[u32]) -> Frames {
        Frames { logical_length, stored_lengths: stored_lengths.to_vec() }
    }

    #[test]
    fn range_needs_only_the_frames_that_it_overlaps() {
        let frames = frames(2 * FRAME_BYTES + 5, &[10, 20, 3]);
        assert_eq!(frames.stored_range(FRAME_BYTES..FRAME_BYTES + 1), 10..30);
        assert_eq!(frames.stored_range(FRAME_BYTES - 1..FRAME_BYTES), 0..10);
        assert_eq!(frames.stored_range(FRAME_BYTES - 1..2 * FRAME_BYTES + 1), 0..33);
        let last: Vec<_> = frames.overlapping(2 * FRAME_BYTES + 1..2 * FRAME_BYTES + 2).collect();
        assert_eq!(last, [(2 * FRAME_BYTES..2 * FRAME_BYTES + 5, 3)]);
    }

    #[test]
    fn frames_must_match_both_lengths() {
        assert!(frames(FRAME_BYTES + 1, &[7, 2]).is_valid_for(9));
        let too_long = frames(EXTENT_BYTES_MAX as u32 + 1, &[1; 65]);
        for (invalid, stored_length) in [
            (frames(FRAME_BYTES + 1, &[7, 2]), 10),
            (frames(FRAME_BYTES + 1, &[9]), 9),
            (frames(FRAME_BYTES + 1, &[9, 0]), 9),
            (frames(FRAME_BYTES + 1, &[u32::MAX, 10]), 9),
            (frames(9, &[9]), 9),
            (too_long, 65),
        ] {
            assert!(!invalid.is_valid_for(stored_length), "{invalid:?}");
        }
    }
}
