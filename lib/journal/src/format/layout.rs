//! The placement of records in a segment's blocks.
//!
//! ```text
//! | small, small, small | small, small | large             | small |
//! block                 block          block     block     block
//! ```
//!
//! Consecutive small records of a group share blocks, which typically saves three quarters of the bytes written. A
//! small record never crosses a block boundary or shares a block with a large record, so large records can be punched
//! without checking their neighbors.

/// The unit of filesystem allocation.
pub const BLOCK_BYTES: u64 = 4096;

/// The alignment of small records. A block has only 64 such offsets, so a scan can try them all, and an entry encodes one in six
/// bits.
pub(crate) const STEP_BYTES: u64 = 64;

/// The largest record that shares a block with others. Two larger records would not fit in one block.
const SMALL_BYTES_MAX: u64 = BLOCK_BYTES / 2;

pub(crate) const fn is_small(length: u64) -> bool {
    length <= SMALL_BYTES_MAX
}

/// The space that a record occupies, including padding.
pub(crate) const fn stored_bytes(length: u64) -> u64 {
    length.next_multiple_of(if is_small(length) { STEP_BYTES } else { BLOCK_BYTES })
}

/// The offset of a record of this length, if the previous record's space ends at `at`.
pub(crate) const fn record_offset(at: u64, length: u64) -> u64 {
    let block_end = round_up_to_block(at);
    if is_small(length) && at + length <= block_end { at } else { block_end }
}

pub(crate) const fn round_up_to_block(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

pub(crate) const fn block_start(offset: u64) -> u64 {
    offset - offset % BLOCK_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The offsets of consecutive records of these lengths.
    fn offsets(lengths: &[u64]) -> Vec<u64> {
        let mut at = BLOCK_BYTES;
        let one = |&length: &u64| {
            let offset = record_offset(at, length);
            at = offset + stored_bytes(length);
            offset - BLOCK_BYTES
        };
        lengths.iter().map(one).collect()
    }

    #[test]
    fn only_small_records_share_blocks() {
        assert_eq!(offsets(&[100, 64, 1000, 2000]), [0, 128, 192, 1216]);
        assert_eq!(offsets(&[2048, 2048, 1]), [0, 2048, 4096], "a block that is full to its end");
        assert_eq!(
            offsets(&[2000, 2000, 64, 1]),
            [0, 2048, 4096, 4160],
            "a record that does not fit starts a new block"
        );
        assert_eq!(offsets(&[100, 2049, 100, 100]), [0, 4096, 8192, 8320]);
        assert_eq!(offsets(&[4096, 100, 9000, 100]), [0, 4096, 8192, 20_480]);
    }
}
