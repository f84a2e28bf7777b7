//! What is wrong on drives although they list it: found by reading it back, and known until the log names another chunk in its place.
//!
//! ```text
//! readers ─> FaultQueue ─> read back on the device ─> known here ─> this daemon leads: in every census and plan
//!                            (`reporting/examining`)   ^             └ another one leads: it is told (`reporting/telling`)
//! scrubs, which have read it back ─────────────────────┘
//! ```
//! So nothing is forgotten with a plan that could not be carried out: while repair is paused, or no drive is free.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use cairn_core::{ChunkName, DriveId, LogIndex, StripeId, WriteId};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Row, RowError, RowSource};
use tokio::sync::Notify;

/// How much is known at most, at some 70 bytes each. What does not fit is found again, by the next reader or the next scrub.
const KNOWN_MAX: usize = 64 * 1024;

/// A position of a stripe.
pub type Position = (StripeId, u8);

/// What one process knows to be wrong.
#[derive(Debug, Default)]
pub struct Damage {
    known: Mutex<BTreeMap<Position, Found>>,
    news: Notify,
}

/// A chunk that is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Found {
    /// The write that was.
    pub write: WriteId,
    /// The log named it at this index.
    pub index: LogIndex,
}

impl Damage {
    /// A chunk is not there, or is there and wrong. Whether there was room to note it.
    pub fn note(&self, position: Position, found: Found) -> bool {
        let mut known = self.known();
        if known.len() >= KNOWN_MAX && !known.contains_key(&position) {
            return false;
        }
        let before = known.insert(position, found);
        drop(known);
        if before.is_none_or(|before| before.write != found.write) {
            self.news.notify_one();
        }
        true
    }

    /// It is well again.
    pub fn forget(&self, position: &Position) {
        self.known().remove(position);
    }

    /// Whether this is known of this write.
    pub fn knows(&self, position: &Position, write: WriteId) -> bool {
        self.known().get(position).is_some_and(|found| found.write == write)
    }

    /// Returns once something was noted since the last call.
    pub async fn news(&self) {
        self.news.notified().await;
    }

    /// Up to `count` of what is known, behind a position; from the beginning without one.
    pub(crate) fn some(&self, after: Option<Position>, count: usize) -> Vec<Position> {
        use std::ops::Bound::{Excluded, Unbounded};
        let behind = (after.map_or(Unbounded, Excluded), Unbounded);
        self.known().range(behind).take(count).map(|(position, _)| *position).collect()
    }

    /// What is wrong by these rows. What they name no more was rebuilt, and is forgotten; they are as of `index`.
    pub fn by(&self, rows: &impl RowSource, index: LogIndex) -> Result<BTreeMap<Position, Found>, RowError> {
        let (known, mut rebuilt) = (self.known().clone(), BTreeSet::new());
        let mut wrong = BTreeMap::new();
        for (position, found) in known {
            if named(rows, position)?.is_some_and(|(_, chunk)| chunk.write == found.write) {
                wrong.insert(position, found);
            } else if found.index <= index {
                rebuilt.insert((position, found.write));
            }
        }
        self.known().retain(|position, found| !rebuilt.contains(&(*position, found.write)));
        Ok(wrong)
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<Position, Found>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What the log names at a position, and on which drive.
pub(crate) fn named(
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
    fn what_is_wrong_is_known_until_the_log_names_another_chunk() {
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
            (Damage::default(), |counter, index| Found { write: write(counter), index: LogIndex(index) });
        assert!(damage.note((stripe, 0), found(1, 5)) && damage.note((stripe, 2), found(3, 5)));
        assert!(damage.note((StripeId(write(9)), 0), found(9, 5)), "of a stripe that is gone");
        let wrong = |rows: &MapRows, index| damage.by(rows, LogIndex(index)).unwrap().into_keys().collect::<Vec<_>>();
        assert_eq!(wrong(&rows, 5), [(stripe, 0), (stripe, 2)]);
        assert_eq!(damage.some(None, 9).len(), 2, "the third was forgotten");
        positions[0].write = write(7);
        put(&mut rows, &positions);
        assert_eq!(wrong(&rows, 6), [(stripe, 2)], "one was rebuilt");
        // Somebody has found the new one wrong by rows that are ahead of those here.
        assert!(damage.note((stripe, 1), found(8, 9)));
        assert_eq!(wrong(&rows, 8), [(stripe, 2)]);
        positions[1].write = write(8);
        put(&mut rows, &positions);
        assert_eq!(wrong(&rows, 9), [(stripe, 1), (stripe, 2)]);
        damage.forget(&(stripe, 1));
        assert!(!damage.knows(&(stripe, 1), write(8)) && damage.knows(&(stripe, 2), write(3)));
    }

    #[test]
    fn there_is_room_for_so_much_and_no_more() {
        let damage = Damage::default();
        let found = Found { write: WriteId { session: SessionId(1), counter: 1 }, index: LogIndex(1) };
        let position = |counter| (StripeId(WriteId { session: SessionId(2), counter }), 0);
        assert!((0..KNOWN_MAX as u64).all(|counter| damage.note(position(counter), found)));
        assert!(!damage.note(position(KNOWN_MAX as u64), found));
        assert!(damage.note(position(3), found), "what is known may be noted again");
    }
}
