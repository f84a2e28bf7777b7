//! Checks the summary of margins against an exhaustive search, and tests how row changes are tracked between walks.

use cairn_core::entropy::SeededEntropy;
use cairn_core::{DriveId, Entropy as _, NodeId, StripeId};
use cairn_metadata::StripeObserver as _;
use cairn_repair::margins::conditions::DRIVE_DAMAGE_MAX;
use cairn_repair::margins::summary::Summary;
use cairn_repair::margins::{Conditions, Margin, Shared, State};
use cairn_state_machine::Row;
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};

use crate::unit::status::health::stripe;

const DRIVES: u64 = 8;

/// Drive n is on node n / 2, and node n in zone n / 2.
fn healthy() -> Conditions {
    Conditions {
        nodes: (0..DRIVES).map(|drive| (DriveId(drive), NodeId(drive / 2))).collect(),
        zones: (0..DRIVES / 2).map(|node| (NodeId(node), (node / 2).to_string())).collect(),
        ..Conditions::default()
    }
}

fn least(stripes: &[(StripeId, StripeRow)], before: &Conditions, now: &Conditions) -> Margin {
    let mut summary = Summary::new(before.clone());
    stripes.iter().for_each(|(id, row)| summary.add(*id, row));
    summary.margins(now).into_values().reduce(Margin::least).unwrap()
}

/// The number of failure domains that can be lost without losing a stripe, found by trying every set of domains.
fn survived(stripes: &[(StripeId, StripeRow)], conditions: &Conditions, domain: impl Fn(DriveId) -> u64) -> usize {
    let is_fatal = |set: &u32| {
        stripes.iter().any(|(id, row)| {
            let hit = (0..).zip(&row.positions).filter(|(_, placed)| set >> domain(placed.drive) & 1 == 1);
            !row.shape.geometry.is_decodable(hit.map(|(at, _)| at).chain(conditions.missing_positions(*id, row)))
        })
    };
    (0..1 << DRIVES).filter(is_fatal).map(u32::count_ones).min().unwrap().saturating_sub(1) as usize
}

#[test]
fn margin_is_exact_under_its_conditions_and_never_too_high_under_others() {
    for seed in 0..400 {
        let entropy = SeededEntropy::new(seed);
        let below = |limit: u64| entropy.next_u64() % limit;
        let stripes = [1, 2].map(|counter| {
            let (id, mut row) = stripe(counter, [0; 4]);
            row.shape.geometry = ["1+3", "2+2", "2+4", "4+2+2"][below(4) as usize].parse().unwrap();
            let mut drives: Vec<_> = (0..DRIVES).map(DriveId).collect();
            let place = |_| PlacedChunk { drive: drives.remove(below(drives.len() as u64) as usize), write: id.0 };
            row.positions = (0..row.shape.geometry.positions()).map(place).collect();
            (id, row)
        });
        let [before, now] = [(); 2].map(|()| {
            let (mut conditions, drive) = (healthy(), || DriveId(below(DRIVES)));
            conditions.failed.extend((0..below(3)).map(|_| drive()));
            conditions.disks.extend((0..below(2)).map(|_| (drive(), drive())));
            conditions.nodes.extend((0..below(4) / 3).map(|_| (drive(), NodeId(0))));
            for (id, row) in stripes.iter().filter(|_| below(3) == 0) {
                let at = below(4) as u8;
                conditions.damage.add(row.positions[usize::from(at)].drive, row.chunk(*id, at).unwrap());
            }
            conditions
        });
        let (exact, bound) = (least(&stripes, &now, &now), least(&stripes, &before, &now));
        assert_eq!(exact.drives.max(0) as usize, survived(&stripes, &now, |drive| drive.0), "seed {seed}");
        assert_eq!(exact.disks, Some(survived(&stripes, &now, |drive| now.disk(drive).0)), "seed {seed}");
        assert_eq!(exact.nodes, Some(survived(&stripes, &now, |drive| now.nodes[&drive].0)), "seed {seed}");
        assert_eq!(exact.zones, Some(survived(&stripes, &now, |drive| now.nodes[&drive].0 / 2)), "seed {seed}");
        assert_eq!(bound.least(exact), bound, "seed {seed}");
    }
}

#[test]
fn failed_node_costs_only_the_chunks_that_one_stripe_has_on_it() {
    let now = Conditions { failed: [DriveId(0), DriveId(1)].into(), ..healthy() };
    let bound = least(&[stripe(1, [0, 2, 4, 6]), stripe(2, [1, 3, 5, 7])], &healthy(), &now);
    assert_eq!((bound.drives, bound.nodes), (1, Some(1)));
}

#[test]
fn drive_with_more_damage_than_is_listed_counts_as_failed() {
    let mut now = healthy();
    let stripes: Vec<_> = (0..=DRIVE_DAMAGE_MAX as u64).map(|counter| stripe(counter, [0, 2, 4, 6])).collect();
    stripes.iter().for_each(|(id, row)| now.damage.add(DriveId(0), row.chunk(*id, 0).unwrap()));
    assert_eq!(least(&stripes[DRIVE_DAMAGE_MAX..], &now, &now).drives, 1);
}

#[test]
fn stripe_that_moves_during_or_after_a_walk_is_counted() {
    let (shared, summary) = (Shared::default(), Some(Summary::new(healthy())));
    *shared.state() = State { complete: summary.clone(), partial: summary, ..State::default() };
    for (drives, nodes) in [([0, 2, 4, 6], 2), ([0, 1, 4, 6], 1)] {
        let (id, row) = stripe(1, drives);
        shared.changed(&StripeRow::key(&id), Some(&row.encode()));
        let state = shared.state();
        for summary in [&state.complete, &state.partial] {
            assert_eq!(summary.as_ref().unwrap().margins(&healthy()).pop_first().unwrap().1.nodes, Some(nodes));
        }
    }
    shared.replaced();
    assert!(shared.state().complete.is_none());
}
