//! Tests of `scan::garbage`.

use std::collections::BTreeSet;

use cairn_core::{ChunkName, DriveId, LogIndex, SessionId, StripeId, WriteId};
use cairn_repair::scan::garbage::GarbageSet;
use cairn_state_machine::rows::garbage::{GarbageKey, GarbageRow};
use cairn_state_machine::{MapRows, Row};

const DRIVE: DriveId = DriveId(3);

fn chunk(counter: u64) -> ChunkName {
    let write = WriteId { session: SessionId(1), counter };
    ChunkName { stripe: StripeId(write), position: 0, write }
}

#[test]
fn garbage_is_excluded_and_partitions_cover_all_orphans() {
    let mut rows = MapRows::default();
    // Create more garbage rows than one `catch_up` reads. Every third chunk gets no row, and so is an orphan.
    let is_garbage = |counter: &u64| !counter.is_multiple_of(3);
    for counter in (0..15_000).filter(is_garbage) {
        let key = GarbageKey { index: LogIndex(counter % 7), chunk: chunk(counter) };
        rows.0.insert(GarbageRow::key(&key), GarbageRow { drive: DRIVE, bytes: 1 }.encode());
    }
    for (capacity, parts) in [(10_000, 1), (9999, 2), (1500, 8)] {
        let mut found = BTreeSet::new();
        for part in 0..parts {
            let mut garbage = GarbageSet::new(part, capacity);
            assert_eq!([(); 3].map(|()| garbage.catch_up(&rows).unwrap()), [false, true, true]);
            assert!(garbage.chunks.len() <= capacity);
            found.extend((0..15_000).filter(|&counter| garbage.is_orphan_candidate(DRIVE, &chunk(counter))));
        }
        assert!(found.iter().copied().eq((0..15_000).filter(|counter| !is_garbage(counter))), "{capacity}");
    }
}
