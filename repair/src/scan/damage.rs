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

use cairn_core::lock::Mutex;
use cairn_core::{ChunkName, DriveId, LogIndex, StripeId, WriteId};
use cairn_metadata::View;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Row, RowError, RowSource};
use tokio::sync::Notify;

/// Maximum number of entries, at about 70 bytes each. Any excess is found again by a later read or scrub.
pub const ENTRIES_MAX: usize = 64 * 1024;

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
        let mut entries = self.entries.lock();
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
        self.entries.lock().remove(position);
    }

    pub fn contains(&self, position: &Position, write: WriteId) -> bool {
        self.entries.lock().get(position).is_some_and(|found| found.write == write)
    }

    /// Waits until new damage has been recorded since the last call.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    pub fn all(&self) -> BTreeMap<Position, DamageRecord> {
        self.entries.lock().clone()
    }

    pub fn page(&self, after: Option<Position>, count: usize) -> Vec<Position> {
        use std::ops::Bound::{Excluded, Unbounded};
        let range = (after.map_or(Unbounded, Excluded), Unbounded);
        self.entries.lock().range(range).take(count).map(|(position, _)| *position).collect()
    }

    /// Returns the damaged chunks that `rows`, which are at `index`, still reference. Entries for chunks that have been
    /// replaced are dropped.
    pub fn current(
        &self,
        rows: &impl RowSource,
        index: LogIndex,
    ) -> Result<BTreeMap<Position, DamageRecord>, RowError> {
        let (entries, mut rebuilt) = (self.entries.lock().clone(), BTreeSet::new());
        let mut damaged = BTreeMap::new();
        for (position, found) in entries {
            if chunk_at(rows, position)?.is_some_and(|(_, chunk)| chunk.write == found.write) {
                damaged.insert(position, found);
            } else if found.index <= index {
                rebuilt.insert((position, found.write));
            }
        }
        self.entries.lock().retain(|position, found| !rebuilt.contains(&(*position, found.write)));
        Ok(damaged)
    }

    /// Like [`Self::current`], by name.
    pub(crate) fn chunks(&self, view: &View) -> Result<BTreeSet<ChunkName>, RowError> {
        let name =
            |((stripe, position), found): (Position, DamageRecord)| ChunkName { stripe, position, write: found.write };
        Ok(self.current(view, view.index())?.into_iter().map(name).collect())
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
