//! The set of chunks that are already marked as garbage, and so must not be reported as orphans.
//!
//! After a mass deletion the set may not fit in memory. A scan then looks for orphans in only one partition of the
//! chunks, selected by write id, and the next scan picks another.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_core::{ChunkName, DriveId};
use cairn_state_machine::key::Key as _;
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::garbage::{GarbageKey, GarbageRow};
use cairn_state_machine::{RowError, RowSource};

use super::{PAGE, damaged, scan_table};

/// Maximum number of chunks held: about 25 MiB.
pub(super) const GARBAGE_SET_MAX: usize = 256 * 1024;

const STEP_ROWS: usize = 8 * PAGE;

#[derive(Debug)]
pub struct GarbageSet {
    pub chunks: BTreeSet<(DriveId, ChunkName)>,
    /// A mask: a chunk is in the partition if its write counter equals `part` in these bits. Zero selects all chunks.
    bits: u64,
    part: u64,
    capacity: usize,
    /// Where reading continues. The table is ordered by log index, so later views only add rows at its end.
    from: Vec<u8>,
}

impl GarbageSet {
    /// To stay within `capacity` chunks, the set shrinks to a partition of the chunks. `part` selects the partition.
    pub fn new(part: u64, capacity: usize) -> Self {
        Self { chunks: BTreeSet::new(), bits: 0, part, capacity, from: vec![Table::Garbage as u8] }
    }

    /// Reads some of the garbage rows that are new since the last call. Returns whether the set is up to date with `rows`.
    pub fn catch_up(&mut self, rows: &impl RowSource) -> Result<bool, RowError> {
        let mut seen = 0;
        scan_table::<GarbageRow>(rows, Table::Garbage, &self.from.clone(), &mut |key, row| {
            let found = GarbageKey::read(&key[1..]).ok_or_else(|| damaged(key, "garbage key"))?;
            self.insert(row.drive, found.chunk);
            (self.from, seen) = ([key, &[0]].concat(), seen + 1);
            Ok(if seen < STEP_ROWS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(seen < STEP_ROWS)
    }

    pub fn insert(&mut self, drive: DriveId, chunk: ChunkName) {
        if self.covers(&chunk) {
            self.chunks.insert((drive, chunk));
        }
        while self.chunks.len() > self.capacity && self.bits != u64::MAX {
            self.bits = (self.bits << 1) | 1;
            let (bits, part) = (self.bits, self.part);
            self.chunks.retain(|(_, chunk)| is_in_partition(chunk, bits, part));
        }
    }

    /// Whether only a part of all chunks is examined.
    pub fn is_partial(&self) -> bool {
        self.bits != 0
    }

    fn covers(&self, chunk: &ChunkName) -> bool {
        is_in_partition(chunk, self.bits, self.part)
    }

    /// Whether an unreferenced chunk is in the partition and not already garbage.
    pub fn is_orphan_candidate(&self, drive: DriveId, chunk: &ChunkName) -> bool {
        self.covers(chunk) && !self.chunks.contains(&(drive, *chunk))
    }
}

fn is_in_partition(chunk: &ChunkName, bits: u64, part: u64) -> bool {
    (chunk.write.counter ^ part) & bits == 0
}
