//! Blocks: the unit of reading, checksumming and caching in a run. A block holds sorted rows and an offset table, for
//! binary search and zero-copy access.
//!
//! ```text
//! count u32 | row offsets, u32 each | rows: key length u16, value length u32, key, value
//! ```

use bytes::{BufMut, Bytes};

use crate::bounds::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::memtable::Row;

/// A block is closed at this size. Larger blocks slow down lookups, and smaller ones enlarge the index; see ADR 0004.
pub const BLOCK_BYTES_TARGET: usize = 4 * 1024;

/// A nearly full block followed by a row of the maximum size.
pub const BLOCK_BYTES_MAX: usize = BLOCK_BYTES_TARGET + KEY_BYTES_MAX + VALUE_BYTES_MAX + 2 * ROW_OVERHEAD_BYTES;

const ROW_HEADER_BYTES: usize = 6;
/// A row's header and its entry in the offset table.
const ROW_OVERHEAD_BYTES: usize = ROW_HEADER_BYTES + 4;
/// The value length that marks a tombstone.
const TOMBSTONE: u32 = u32::MAX;

#[derive(Debug, Default)]
pub struct BlockBuilder {
    offsets: Vec<u32>,
    rows: Vec<u8>,
}

impl BlockBuilder {
    /// Appends a row. The caller ensures that keys are increasing.
    pub fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.offsets.push(u32::try_from(self.rows.len()).expect("block offsets fit in u32"));
        self.rows.put_u16(u16::try_from(key.len()).expect("the writer checked the key's length"));
        let value_bytes = value.map_or(TOMBSTONE, |value| u32::try_from(value.len()).expect("the writer checked it"));
        self.rows.put_u32(value_bytes);
        self.rows.put_slice(key);
        self.rows.put_slice(value.unwrap_or_default());
    }

    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    /// The encoded size so far.
    pub fn block_bytes(&self) -> usize {
        4 + 4 * self.offsets.len() + self.rows.len()
    }

    pub fn finish(&mut self) -> Bytes {
        assert!(!self.is_empty(), "a block has at least one row");
        let mut block = Vec::with_capacity(self.block_bytes());
        block.put_u32(self.offsets.len() as u32);
        let rows_at = (4 + 4 * self.offsets.len()) as u32;
        for offset in self.offsets.drain(..) {
            block.put_u32(rows_at + offset);
        }
        block.append(&mut self.rows);
        assert!(block.len() <= BLOCK_BYTES_MAX, "a block of {} bytes", block.len());
        Bytes::from(block)
    }
}

/// A validated block, from which reading rows cannot fail. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Block {
    bytes: Bytes,
    rows: usize,
}

struct RowRanges {
    key: core::ops::Range<usize>,
    value: Option<core::ops::Range<usize>>,
}

impl Block {
    /// Validates that the rows are contiguous and their keys increasing.
    pub fn parse(bytes: Bytes) -> Result<Self, &'static str> {
        let count = bytes.first_chunk::<4>().ok_or("truncated block header")?;
        let rows = u32::from_be_bytes(*count) as usize;
        if rows == 0 || rows > bytes.len() / ROW_OVERHEAD_BYTES {
            return Err("invalid row count in block");
        }
        let block = Self { bytes, rows };
        let mut expected = 4 + 4 * rows;
        let mut last_key: &[u8] = &[];
        for number in 0..rows {
            if block.u32_at(4 + 4 * number) as usize != expected || expected + ROW_HEADER_BYTES > block.bytes.len() {
                return Err("invalid row offset");
            }
            let ranges = block.ranges(number);
            let end = ranges.value.as_ref().map_or(ranges.key.end, |value| value.end);
            if ranges.key.is_empty() || ranges.key.len() > KEY_BYTES_MAX {
                return Err("invalid key length");
            }
            if ranges.value.is_some_and(|value| value.len() > VALUE_BYTES_MAX) || end > block.bytes.len() {
                return Err("invalid value length");
            }
            let key = &block.bytes[ranges.key];
            if key <= last_key {
                return Err("keys are out of order");
            }
            last_key = key;
            expected = end;
        }
        if expected != block.bytes.len() {
            return Err("trailing bytes after the last row");
        }
        Ok(block)
    }

    pub fn rows(&self) -> usize {
        self.rows
    }

    pub fn block_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    pub fn key(&self, number: usize) -> &[u8] {
        &self.bytes[self.ranges(number).key]
    }

    pub fn row(&self, number: usize) -> Row {
        let ranges = self.ranges(number);
        (self.bytes.slice(ranges.key), ranges.value.map(|value| self.bytes.slice(value)))
    }

    /// The index of the first row whose key is at least `key`, or the number of rows.
    pub fn lower_bound(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.rows);
        while low < high {
            let middle = low.midpoint(high);
            if self.key(middle) < key { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Returns `None` if the key is absent, and `Some(None)` for a tombstone.
    pub fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let number = self.lower_bound(key);
        (number < self.rows && self.key(number) == key).then(|| self.row(number).1)
    }

    fn u32_at(&self, at: usize) -> u32 {
        let bytes = self.bytes[at..].first_chunk::<4>().expect("the caller knows the block's length");
        u32::from_be_bytes(*bytes)
    }

    fn ranges(&self, number: usize) -> RowRanges {
        assert!(number < self.rows, "row {number} of a block of {}", self.rows);
        let at = self.u32_at(4 + 4 * number) as usize;
        let key_bytes = usize::from(u16::from_be_bytes([self.bytes[at], self.bytes[at + 1]]));
        let value_bytes = self.u32_at(at + 2);
        let key = at + ROW_HEADER_BYTES..at + ROW_HEADER_BYTES + key_bytes;
        let value = (value_bytes != TOMBSTONE).then(|| key.end..key.end + value_bytes as usize);
        RowRanges { key, value }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn build(rows: &BTreeMap<Vec<u8>, Option<Vec<u8>>>) -> Bytes {
        let mut builder = BlockBuilder::default();
        for (key, value) in rows {
            builder.add(key, value.as_deref());
        }
        let expected = builder.block_bytes();
        let block = builder.finish();
        assert_eq!(block.len(), expected);
        assert!(builder.is_empty());
        block
    }

    fn some_rows() -> impl Strategy<Value = BTreeMap<Vec<u8>, Option<Vec<u8>>>> {
        let key = prop::collection::vec(any::<u8>(), 1..12);
        let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..20));
        prop::collection::btree_map(key, value, 1..40)
    }

    proptest! {
        #[test]
        fn block_round_trips(rows in some_rows(), probe in prop::collection::vec(any::<u8>(), 1..12)) {
            let block = Block::parse(build(&rows)).unwrap();
            let found: Vec<_> = (0..block.rows()).map(|number| block.row(number)).collect();
            let expected: Vec<_> =
                rows.iter().map(|(k, v)| (Bytes::from(k.clone()), v.clone().map(Bytes::from))).collect();
            prop_assert_eq!(found, expected);
            prop_assert_eq!(block.get(&probe), rows.get(&probe).map(|v| v.clone().map(Bytes::from)));
            prop_assert_eq!(block.lower_bound(&probe), rows.range(..probe.clone()).count());
        }

        #[test]
        fn damaged_bytes_never_panic(rows in some_rows(), at: prop::sample::Index, byte: u8, cut: prop::sample::Index) {
            let whole = build(&rows);
            let mut damaged = whole.to_vec();
            damaged[at.index(whole.len())] = byte;
            if let Ok(block) = Block::parse(Bytes::from(damaged)) {
                for number in 0..block.rows() {
                    let _ = block.row(number);
                }
            }
            prop_assert!(Block::parse(whole.slice(..cut.index(whole.len()))).is_err());
            let mut longer = whole.to_vec();
            longer.push(byte);
            prop_assert!(Block::parse(Bytes::from(longer)).is_err());
        }
    }
}
