//! Tracks chunks that are confirmed to be corrupt or missing, until the log replaces them.
//!
//! ```text
//! readers ─> FaultQueue ─> verify on the device ─> Damage ─> on the leader: rebuilt at once, counted by scans
//!                                                    ^     └ on a follower: forwarded to the leader
//! scrubs (already verified) ─────────────────────────┘
//! ```
//! Damage is therefore not forgotten when it cannot be rebuilt, for example while repair is paused or no drive is
//! free.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::lock::{Mutex, MutexGuard};
use cairn_core::{ChunkName, DriveId, LogIndex, StripeId, WriteId};
use cairn_metadata::View;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Row, RowError, RowSource};
use tokio::sync::Notify;

/// Maximum number of entries, at about 70 bytes each. Any excess is found again by a later read or scrub.
const ENTRIES_MAX: usize = 64 * 1024;

pub type Position = (StripeId, u8);

#[derive(Debug, Default)]
pub struct DamageSet {
    entries: Mutex<BTreeMap<Position, DamageRecord>>,
    changed: Notify,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DamageRecord {
    pub write: WriteId,
    /// A log index at which the stripe referenced it.
    pub index: LogIndex,
}

impl DamageSet {
    /// Records a missing or corrupt chunk. Returns `false` if the table is full.
    pub fn record(&self, position: Position, found: DamageRecord) -> bool {
        let mut entries = self.entries();
        if entries.len() >= ENTRIES_MAX && !entries.contains_key(&position) {
            return false;
        }
        let before = entries.insert(position, found);
        drop(entries);
        if before.is_none_or(|before| before.write != found.write) {
            self.changed.notify_one();
        }
        true
    }

    /// Removes a position whose chunk is readable again.
    pub fn remove(&self, position: &Position) {
        self.entries().remove(position);
    }

    pub fn contains(&self, position: &Position, write: WriteId) -> bool {
        self.entries().get(position).is_some_and(|found| found.write == write)
    }

    /// Waits until new damage has been recorded since the last call.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    pub fn all(&self) -> BTreeMap<Position, DamageRecord> {
        self.entries().clone()
    }

    pub(crate) fn page(&self, after: Option<Position>, count: usize) -> Vec<Position> {
        use std::ops::Bound::{Excluded, Unbounded};
        let range = (after.map_or(Unbounded, Excluded), Unbounded);
        self.entries().range(range).take(count).map(|(position, _)| *position).collect()
    }

    /// Returns the damaged chunks that `rows`, which are at `index`, still reference. Entries for chunks that have been
    /// replaced are dropped.
    pub fn current(
        &self,
        rows: &impl RowSource,
        index: LogIndex,
    ) -> Result<BTreeMap<Position, DamageRecord>, RowError> {
        let (entries, mut rebuilt) = (self.entries().clone(), BTreeSet::new());
        let mut damaged = BTreeMap::new();
        for (position, found) in entries {
            if chunk_at(rows, position)?.is_some_and(|(_, chunk)| chunk.write == found.write) {
                damaged.insert(position, found);
            } else if found.index <= index {
                rebuilt.insert((position, found.write));
            }
        }
        self.entries().retain(|position, found| !rebuilt.contains(&(*position, found.write)));
        Ok(damaged)
    }

    /// Like [`Self::current`], by name.
    pub(crate) fn chunks(&self, view: &View) -> Result<BTreeSet<ChunkName>, RowError> {
        let name =
            |((stripe, position), found): (Position, DamageRecord)| ChunkName { stripe, position, write: found.write };
        Ok(self.current(view, view.index())?.into_iter().map(name).collect())
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<Position, DamageRecord>> {
        self.entries.lock()
    }
}

/// The drive and chunk that the rows have at a position.
pub(crate) fn chunk_at(
    rows: &impl RowSource,
    (stripe, position): Position,
) -> Result<Option<(DriveId, ChunkName)>, RowError> {
    let Some(row) = StripeRow::get(rows, &stripe)? else { return Ok(None) };
    Ok(row.positions.get(usize::from(position)).map(|placed| placed.drive).zip(row.chunk(stripe, position)))
}

#[cfg(test)]
mod tests {
    use cairn_core::{Geometry, SessionId, StripeShape};
    use cairn_state_machine::MapRows;
    use cairn_state_machine::rows::stripe::PlacedChunk;

    use super::*;

    #[test]
    fn damage_is_tracked_until_the_chunk_is_replaced() {
        let write = |counter| WriteId { session: SessionId(1), counter };
        let (stripe, shape) = (
            StripeId(write(1)),
            StripeShape { geometry: Geometry::new(2, 1).unwrap(), chunk_bytes: 4096, block_bytes: 4096 },
        );
        let mut positions: Vec<_> =
            (1..=3).map(|drive| PlacedChunk { drive: DriveId(drive), write: write(drive) }).collect();
        let mut rows = MapRows::default();
        let put = |rows: &mut MapRows, positions: &[PlacedChunk]| {
            let row = StripeRow { shape, positions: positions.to_vec(), profile: None };
            rows.apply([(StripeRow::key(&stripe), Some(row.encode()))]);
        };
        put(&mut rows, &positions);
        let (damage, found) =
            (DamageSet::default(), |counter, index| DamageRecord { write: write(counter), index: LogIndex(index) });
        assert!(damage.record((stripe, 0), found(1, 5)) && damage.record((stripe, 2), found(3, 5)));
        assert!(damage.record((StripeId(write(9)), 0), found(9, 5)), "the stripe no longer exists");
        let damaged =
            |rows: &MapRows, index| damage.current(rows, LogIndex(index)).unwrap().into_keys().collect::<Vec<_>>();
        assert_eq!(damaged(&rows, 5), [(stripe, 0), (stripe, 2)]);
        assert_eq!(damage.page(None, 9).len(), 2, "the third entry was dropped");
        positions[0].write = write(7);
        put(&mut rows, &positions);
        assert_eq!(damaged(&rows, 6), [(stripe, 2)], "one was rebuilt");
        // Damage reported from rows that are newer than the local ones must be kept.
        assert!(damage.record((stripe, 1), found(8, 9)));
        assert_eq!(damaged(&rows, 8), [(stripe, 2)]);
        positions[1].write = write(8);
        put(&mut rows, &positions);
        assert_eq!(damaged(&rows, 9), [(stripe, 1), (stripe, 2)]);
        damage.remove(&(stripe, 1));
        assert!(!damage.contains(&(stripe, 1), write(8)) && damage.contains(&(stripe, 2), write(3)));
    }

    #[test]
    fn damage_table_is_bounded() {
        let damage = DamageSet::default();
        let found = DamageRecord { write: WriteId { session: SessionId(1), counter: 1 }, index: LogIndex(1) };
        let position = |counter| (StripeId(WriteId { session: SessionId(2), counter }), 0);
        assert!((0..ENTRIES_MAX as u64).all(|counter| damage.record(position(counter), found)));
        assert!(!damage.record(position(ENTRIES_MAX as u64), found));
        assert!(damage.record(position(3), found), "an existing entry can be recorded again");
    }
}
