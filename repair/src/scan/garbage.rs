//! The set of chunks that are already marked as garbage, and so must not be reported as orphans.
//!
//! After a mass deletion the set may not fit in memory. A scan then looks for orphans in only one partition of the
//! chunks, selected by write id, and the next scan picks another.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_core::{ChunkName, DriveId};
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::garbage::{GarbageKey, GarbageRow};
use cairn_state_machine::{RowError, RowSource};

use super::{PAGE, damaged, scan_table};

/// Maximum number of chunks held: about 25 MiB.
pub(super) const GARBAGE_SET_MAX: usize = 256 * 1024;

#[derive(Debug)]
pub(super) struct GarbageSet {
    chunks: BTreeSet<(DriveId, ChunkName)>,
    /// A chunk is in the partition if its counter matches `part` in these bits. Zero selects all chunks.
    bits: u64,
    part: u64,
}

impl GarbageSet {
    /// Reads the garbage rows, narrowing the partition until at most `capacity` remain.
    pub async fn read(rows: &(impl RowSource + Sync), part: u64, capacity: usize) -> Result<Self, RowError> {
        let mut garbage = Self { chunks: BTreeSet::new(), bits: 0, part };
        let mut from = vec![Table::Garbage as u8];
        loop {
            let (mut seen, mut next) = (0, None);
            scan_table::<GarbageRow>(rows, Table::Garbage, &from, &mut |key, row| {
                let found = GarbageKey::from_slice(&key[1..]).ok_or_else(|| damaged(key, "garbage key"))?;
                garbage.insert(row.drive, found.chunk, capacity);
                seen += 1;
                if seen < PAGE {
                    return Ok(ControlFlow::Continue(()));
                }
                next = Some([key, &[0]].concat());
                Ok(ControlFlow::Break(()))
            })?;
            match next {
                Some(next) => from = next,
                None => return Ok(garbage),
            }
            // There may be millions of rows, so let other tasks run.
            tokio::task::yield_now().await;
        }
    }

    fn insert(&mut self, drive: DriveId, chunk: ChunkName, capacity: usize) {
        if self.covers(&chunk) {
            self.chunks.insert((drive, chunk));
        }
        while self.chunks.len() > capacity && self.bits != u64::MAX {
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

#[cfg(test)]
mod tests {
    use cairn_core::{LogIndex, SessionId, StripeId, WriteId};
    use cairn_state_machine::{MapRows, Row};

    use super::*;

    const DRIVE: DriveId = DriveId(3);

    fn chunk(counter: u64) -> ChunkName {
        let write = WriteId { session: SessionId(1), counter };
        ChunkName { stripe: StripeId(write), position: 0, write }
    }

    #[tokio::test]
    async fn garbage_is_excluded_and_partitions_cover_all_orphans() {
        let mut rows = MapRows::default();
        // More than one page. Every third counter is an orphan.
        let is_garbage = |counter: &u64| !counter.is_multiple_of(3);
        for counter in (0..3000).filter(is_garbage) {
            let key = GarbageKey { index: LogIndex(counter % 7), chunk: chunk(counter) };
            rows.0.insert(GarbageRow::key(&key), GarbageRow { drive: DRIVE, bytes: 1 }.encode());
        }
        for (capacity, parts) in [(2000, 1), (1999, 2), (300, 8)] {
            let mut found = BTreeSet::new();
            for part in 0..parts {
                let garbage = GarbageSet::read(&rows, part, capacity).await.unwrap();
                assert!(garbage.chunks.len() <= capacity);
                found.extend((0..3000).filter(|&counter| garbage.is_orphan_candidate(DRIVE, &chunk(counter))));
            }
            assert!(found.iter().copied().eq((0..3000).filter(|counter| !is_garbage(counter))), "{capacity}");
        }
    }
}
