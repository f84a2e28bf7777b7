//! Tests of `scan::damage`.

use cairn_core::{ChunkName, DriveId, Geometry, LogIndex, SessionId, StripeId, StripeShape, WriteId};
use cairn_repair::scan::damage::{DamageRecord, DamageSet, ENTRIES_MAX};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::{MapRows, Row};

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
    assert_eq!(damage.all().len(), 2, "the third entry was dropped");
    positions[0].write = write(7);
    put(&mut rows, &positions);
    assert_eq!(damaged(&rows, 6), [(stripe, 2)], "one was rebuilt");
    // This report comes from a node that has applied index 9. It must be kept, although the rows at index 8 do not name its chunk
    // yet.
    assert!(damage.record((stripe, 1), found(8, 9)));
    assert_eq!(damaged(&rows, 8), [(stripe, 2)]);
    positions[1].write = write(8);
    put(&mut rows, &positions);
    assert_eq!(damaged(&rows, 9), [(stripe, 1), (stripe, 2)]);
    // Neither a late check nor a scrub of the chunk that was replaced hides the damage of its replacement.
    let name = |position, counter| ChunkName { stripe, position, write: write(counter) };
    damage.remove(name(1, 2));
    for index in [8, 0] {
        assert!(damage.record((stripe, 1), found(2, index)));
        assert_eq!(damaged(&rows, 9), [(stripe, 1), (stripe, 2)]);
        assert!(damage.contains(name(1, 8)) && !damage.contains(name(1, 2)));
    }
    damage.remove(name(1, 8));
    assert!(!damage.contains(name(1, 8)) && damage.contains(name(2, 3)));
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
