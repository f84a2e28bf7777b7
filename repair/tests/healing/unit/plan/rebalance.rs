//! Tests of `plan::rebalance`.

use std::collections::BTreeMap;

use cairn_core::{
    DriveId, Geometry, LogIndex, NodeId, Ring, RingDrive, SessionId, StripeId, StripeShape, WallTime, WriteId,
};
use cairn_repair::plan::rebalance::moves;
use cairn_repair::plan::relocation::PositionMove;
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};

const STRIPES: u64 = 3000;

fn cluster(drives: u64, on_each: u64) -> (Ring, BTreeMap<DriveId, DriveRow>) {
    let row = |drive: u64| DriveRow {
        node: NodeId(drive / on_each),
        weight: 1,
        state: DriveState::Active,
        since: LogIndex(0),
        changed: WallTime(0),
        label: String::new(),
        class: None,
    };
    let states: BTreeMap<DriveId, DriveRow> = (0..drives).map(|drive| (DriveId(drive), row(drive))).collect();
    let member = |(&drive, row): (&DriveId, &DriveRow)| RingDrive {
        drive,
        node: row.node,
        zone: String::new(),
        weight: row.weight,
    };
    (Ring::new(states.iter().map(member)), states)
}

fn placed(ring: &Ring, geometry: Geometry, counter: u64) -> (StripeId, StripeRow) {
    let write = WriteId { session: SessionId(7), counter };
    let drives = ring.place(StripeId(write), geometry, &|_| true).unwrap();
    let positions = drives.into_iter().map(|drive| PlacedChunk { drive, write }).collect();
    let shape = StripeShape { geometry, chunk_bytes: 4096, block_bytes: 4096 };
    (StripeId(write), StripeRow { shape, positions, profile: None })
}

#[test]
fn adding_a_drive_moves_only_its_share() {
    let geometry: Geometry = "4+2".parse().unwrap();
    for (before, on_each) in [(7, 1), (12, 1), (23, 4)] {
        let (old, _) = cluster(before, on_each);
        let (new, states) = cluster(before + 1, on_each);
        let (mut all, mut moved) = (0, 0);
        for counter in 0..STRIPES {
            let (stripe, row) = placed(&old, geometry, counter);
            let found = moves(&new, &states, &|_| true, stripe, &row);
            assert!(found.len() <= 1 || on_each > 1, "{found:?}");
            (all, moved) = (all + row.positions.len(), moved + found.len());
            let (again, unmoved) = placed(&new, geometry, counter);
            assert!(moves(&new, &states, &|_| true, again, &unmoved).is_empty(), "a balanced stripe does not move");
        }
        let share = moved as f64 / all as f64 * (before + 1) as f64;
        assert!((0.8..=1.2).contains(&share), "{share} times 1/{} moves", before + 1);
    }
}

#[test]
fn rebalancing_spreads_local_groups_over_new_nodes() {
    let geometry: Geometry = "12+2+2".parse().unwrap();
    let ((old, _), (new, states)) = (cluster(20, 20), cluster(20, 5));
    for counter in 0..200 {
        let (stripe, mut row) = placed(&old, geometry, counter);
        for _ in 0..8 {
            for PositionMove { position, to } in moves(&new, &states, &|_| true, stripe, &row) {
                assert!(row.positions.iter().all(|placed| Some(placed.drive) != to), "the target is free");
                row.positions[usize::from(position)].drive = to.unwrap();
            }
        }
        assert_eq!(moves(&new, &states, &|_| true, stripe, &row), []);
        assert_eq!(geometry.domains_survived(row.positions.iter().map(|placed| Some(states[&placed.drive].node))), 1);
    }
}

#[test]
fn no_move_exceeds_initial_or_final_node_load() {
    let geometry: Geometry = "4+2".parse().unwrap();
    let (old, _) = cluster(8, 2);
    let (new, states) = cluster(12, 2);
    let most = |row: &StripeRow| {
        let mut load: BTreeMap<NodeId, usize> = BTreeMap::new();
        row.positions.iter().for_each(|placed| *load.entry(states[&placed.drive].node).or_default() += 1);
        load.into_values().max().unwrap()
    };
    let mut steps = 0;
    for counter in 0..STRIPES {
        let (stripe, mut row) = placed(&old, geometry, counter);
        let found = moves(&new, &states, &|_| true, stripe, &row);
        let bound = most(&row).max(most(&placed(&new, geometry, counter).1));
        for PositionMove { position, to } in found {
            row.positions[usize::from(position)].drive = to.unwrap();
            assert!(most(&row) <= bound, "{counter}");
            steps += 1;
        }
        assert!(moves(&new, &states, &|_| true, stripe, &row).is_empty());
    }
    assert!(steps > 1000);
}
