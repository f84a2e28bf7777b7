//! Where records lie in a segment's blocks.
//!
//! ```text
//! | small, small, small | small, small | long              | small |
//! block                 block          block     block     block
//! ```
//!
//! Small records that follow each other in a group share blocks: a crowd of them is written in a quarter of the bytes. None
//! crosses a block's boundary, and none shares a block with a long one, which is punched without a look around.

/// The unit in which the filesystem gives room and takes it back.
pub const BLOCK_BYTES: u64 = 4096;

/// Where small records begin inside a block: so few places that they can all be looked at, and that six bits name one.
pub(crate) const STEP_BYTES: u64 = 64;

/// The longest record that shares a block: of longer ones no two fit into one.
const SMALL_BYTES_MAX: u64 = BLOCK_BYTES / 2;

pub(crate) const fn is_small(length: u64) -> bool {
    length <= SMALL_BYTES_MAX
}

/// What a record of this length takes: whole steps, or whole blocks.
pub(crate) const fn stored_bytes(length: u64) -> u64 {
    length.next_multiple_of(if is_small(length) { STEP_BYTES } else { BLOCK_BYTES })
}

/// Where a record of this length begins, when what the one before it takes ends at `at`.
pub(crate) const fn begin(at: u64, length: u64) -> u64 {
    let block_end = whole_blocks(at);
    if is_small(length) && at + length <= block_end { at } else { block_end }
}

/// Rounds up to whole blocks.
pub(crate) const fn whole_blocks(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

/// Where the block begins in which an offset lies.
pub(crate) const fn block_of(offset: u64) -> u64 {
    offset - offset % BLOCK_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Where records of these lengths begin, one behind the other.
    fn begins(lengths: &[u64]) -> Vec<u64> {
        let mut at = BLOCK_BYTES;
        let one = |&length: &u64| {
            let offset = begin(at, length);
            at = offset + stored_bytes(length);
            offset - BLOCK_BYTES
        };
        lengths.iter().map(one).collect()
    }

    #[test]
    fn small_records_share_blocks_and_long_ones_share_none() {
        assert_eq!(begins(&[100, 64, 1000, 2000]), [0, 128, 192, 1216]);
        assert_eq!(begins(&[2048, 2048, 1]), [0, 2048, 4096], "a block that is full to its end");
        assert_eq!(begins(&[2000, 2000, 64, 1]), [0, 2048, 4096, 4160], "what does not fit begins the next");
        assert_eq!(begins(&[100, 2049, 100, 100]), [0, 4096, 8192, 8320]);
        assert_eq!(begins(&[4096, 100, 9000, 100]), [0, 4096, 8192, 20_480]);
    }
}
