//! Tests that placement is deterministic, balanced, spread over failure domains, and stable under topology changes.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::entropy::{Entropy, SeededEntropy};
use crate::ids::{SessionId, WriteId};

fn stripe(counter: u64) -> StripeId {
    StripeId(WriteId { session: SessionId(0x5eed), counter })
}

/// Spreads ids over the whole range, like real ones.
fn drive_id(number: u64) -> DriveId {
    DriveId((number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn drive(number: u64, node: u64, zone: &str, weight: u32) -> RingDrive {
    RingDrive { drive: drive_id(number), node: NodeId(node), zone: zone.to_owned(), weight }
}

fn machine(drives: u64) -> Ring {
    Ring::new((0..drives).map(|number| drive(number, 1, "", 100)))
}

/// A geometry of this width without parity, for which only the spread decides.
fn width(positions: usize) -> Geometry {
    Geometry::new(positions as u8, 0).unwrap()
}

fn any(_: DriveId) -> bool {
    true
}

#[test]
fn drive_order_does_not_matter() {
    let drives: Vec<RingDrive> = (0..20).map(|n| drive(n, n / 4, ["a", "b"][(n % 2) as usize], 1 + n as u32)).collect();
    let forward = Ring::new(drives.clone());
    let backward = Ring::new(drives.into_iter().rev());
    for counter in 0..500 {
        assert_eq!(forward.place(stripe(counter), width(6), &any), backward.place(stripe(counter), width(6), &any));
    }
}

#[test]
fn placement_is_stable_across_releases() {
    // A different placement would lose no data, but would make rebalancing move everything after an upgrade.
    let ring = machine(6);
    let numbers = |counter| -> Vec<u64> {
        let placed = ring.place(stripe(counter), width(6), &any).unwrap();
        placed.iter().map(|id| (0..6).find(|&n| drive_id(n) == *id).unwrap()).collect()
    };
    assert_eq!([numbers(0), numbers(1), numbers(2)], KNOWN);
}

const KNOWN: [[u64; 6]; 3] = [[2, 1, 3, 0, 4, 5], [5, 2, 1, 0, 4, 3], [1, 2, 5, 4, 0, 3]];

#[test]
fn shares_follow_the_weights() {
    for drives in 3..=100u64 {
        let weighted = drives >= 40;
        let weight = |number: u64| if weighted { 100 + 50 * (number % 3) as u32 } else { 100 };
        let ring = Ring::new((0..drives).map(|number| drive(number, 1, "", weight(number))));
        let positions = (drives as usize / 2).clamp(1, 6);
        let stripes = 3_000 * drives / positions as u64;
        let mut taken = BTreeMap::new();
        for counter in 0..stripes {
            for id in ring.place(stripe(counter), width(positions), &any).unwrap() {
                *taken.entry(id).or_insert(0u64) += 1;
            }
        }
        let total: u64 = (0..drives).map(|number| u64::from(weight(number))).sum();
        for number in 0..drives {
            let fair = (stripes * positions as u64 * u64::from(weight(number))) as f64 / total as f64;
            let off = taken[&drive_id(number)] as f64 / fair - 1.0;
            assert!(off.abs() < 0.10, "drive {number} of {drives} is off its share by {:.1} %", off * 100.0);
        }
    }
}

/// The fraction of positions that are placed differently on the second ring.
fn moved(before: &Ring, after: &Ring, positions: usize) -> f64 {
    const STRIPES: u64 = 10_000;
    let mut moved = 0;
    for counter in 0..STRIPES {
        let before: BTreeSet<DriveId> =
            before.place(stripe(counter), width(positions), &any).unwrap().into_iter().collect();
        let after: BTreeSet<DriveId> =
            after.place(stripe(counter), width(positions), &any).unwrap().into_iter().collect();
        let exchanged = after.difference(&before).count();
        assert!(exchanged <= 1, "adding a drive changes at most one drive per stripe");
        moved += exchanged;
    }
    moved as f64 / (STRIPES as usize * positions) as f64
}

#[test]
fn adding_a_drive_moves_only_its_share() {
    for drives in 3..=99u64 {
        let positions = (drives as usize).min(if drives % 2 == 0 { 6 } else { 12 });
        let (smaller, larger) = (machine(drives), machine(drives + 1));
        // The measure is symmetric, so this also covers removing a drive.
        let part = moved(&smaller, &larger, positions);
        assert!(part < 1.2 / drives as f64, "{drives} drives: {part}");
        assert!(part > 0.5 / drives as f64, "{drives} drives: the new one takes its share, not {part}");
    }
}

#[test]
fn adding_a_drive_to_a_cluster_moves_only_its_share() {
    let ring = |drives| Ring::new((0..drives).map(|n| drive(n, n % 8, ["a", "b", "c", "d"][n as usize % 4], 100)));
    let part = moved(&ring(40), &ring(41), 6);
    assert!(part < 1.2 / 40.0, "{part}");
}

fn most_on_one<K: Ord>(placed: &[DriveId], of: impl Fn(u64) -> K) -> usize {
    let mut counts = BTreeMap::new();
    for id in placed {
        let number = (0..).find(|&n| drive_id(n) == *id).unwrap();
        *counts.entry(of(number)).or_insert(0) += 1;
    }
    counts.into_values().max().unwrap_or(0)
}

#[test]
fn positions_spread_over_zones_then_nodes_then_drives() {
    let zone = |n: u64| n % 3;
    let node = |n: u64| n % 6;
    let names = ["a", "b", "c"];
    let ring = Ring::new((0..24).map(|n| drive(n, node(n), names[zone(n) as usize], 100)));
    for counter in 0..1_000 {
        let placed = ring.place(stripe(counter), width(6), &any).unwrap();
        assert_eq!(placed.iter().collect::<BTreeSet<_>>().len(), 6, "distinct");
        assert_eq!(most_on_one(&placed, zone), 2);
        assert_eq!(most_on_one(&placed, node), 1);
        let placed = ring.place(stripe(counter), width(12), &any).unwrap();
        assert_eq!((most_on_one(&placed, zone), most_on_one(&placed, node)), (4, 2));
    }
}

#[test]
fn unbalanced_topology_is_usable() {
    // One node has five drives and the other has one. A 4+2 stripe needs all six, so five chunks must share a node.
    let node = |n: u64| u64::from(n == 5);
    let ring = Ring::new((0..6).map(|n| drive(n, node(n), "", 100)));
    let placed = ring.place(stripe(1), width(6), &any).unwrap();
    assert_eq!(placed.iter().collect::<BTreeSet<_>>().len(), 6);
    assert_eq!(most_on_one(&placed, node), 5);
    // With fewer positions, the small node always receives one.
    for counter in 0..200 {
        assert_eq!(most_on_one(&ring.place(stripe(counter), width(3), &any).unwrap(), node), 2);
    }
}

#[test]
fn unusable_drives_are_skipped() {
    let ring = machine(7);
    for counter in 0..200 {
        let down = drive_id(counter % 7);
        let placed = ring.place(stripe(counter), width(6), &|id| id != down).unwrap();
        assert!(!placed.contains(&down));
        let healthy = ring.place(stripe(counter), width(6), &any).unwrap();
        let kept = healthy.iter().filter(|id| placed.contains(id)).count();
        assert!(kept >= 5, "only what was on the lost drive goes elsewhere");
    }
    assert_eq!(
        ring.place(stripe(0), width(6), &|id| id.0 > drive_id(2).0).unwrap_err().wanted,
        6,
        "too few drives are an error and not fewer positions"
    );
    assert!(Ring::new([]).place(stripe(0), width(1), &any).is_err());
    assert!(Ring::new([drive(1, 1, "", 0)]).place(stripe(0), width(1), &any).is_err(), "weight 0 takes nothing");
}

#[test]
fn fast_path_matches_exhaustive_placement() {
    let random = SeededEntropy::new(11);
    let below = |bound: u64| random.next_u64() % bound;
    let (mut placed, mut rejected) = (0, 0);
    for _ in 0..400 {
        let (drives, nodes, zones) = (1 + below(40), 1 + below(12), 1 + below(4));
        let weights = [1, 100, 100, 100, 300];
        let ring = Ring::new((0..drives).map(|number| {
            let node = below(nodes);
            drive(number, node, ["a", "b", "c", "d"][(node % zones) as usize], weights[below(5) as usize])
        }));
        let down: BTreeSet<DriveId> = (0..below(drives)).map(|_| drive_id(below(drives))).collect();
        let down = if below(2) == 0 { BTreeSet::new() } else { down };
        for counter in 0..20 {
            let positions = 1 + below((drives + 1).min(32));
            let parity = below(positions);
            let geometry = Geometry::new((positions - parity) as u8, parity as u8).unwrap();
            let usable = |id: DriveId| !down.contains(&id);
            let found = ring.place(stripe(counter), geometry, &usable);
            assert_eq!(found, ring.place_exhaustive(stripe(counter), geometry, &usable), "{geometry} on {drives}");
            *(if found.is_ok() { &mut placed } else { &mut rejected }) += 1;
        }
    }
    assert!(placed > 1000 && rejected > 100, "{placed} {rejected}");
}

#[test]
fn fast_path_checks_few_drives() {
    let ring = Ring::new((0..200).map(|n| drive(n, n / 10, ["a", "b", "c", "d"][(n / 10 % 4) as usize], 100)));
    let checks = std::cell::Cell::new(0);
    for counter in 0..100 {
        let usable = |id: DriveId| {
            checks.set(checks.get() + 1);
            id != drive_id(counter)
        };
        ring.place(stripe(counter), width(12), &usable).unwrap();
    }
    assert!(checks.get() < 100 * 20, "{} checks", checks.get());
}

#[test]
fn a_substitute_keeps_the_spread() {
    let node = |n: u64| n / 2;
    let ring = Ring::new((0..8).map(|n| drive(n, node(n), "", 100)));
    for counter in 0..200 {
        let mut placed = ring.place(stripe(counter), width(4), &any).unwrap();
        let failed = placed.swap_remove((counter % 4) as usize);
        let taken: Vec<_> = (0..).zip(placed.clone()).collect();
        let substitute = ring.next(stripe(counter), Geometry::standard_for(4), 3, &taken, &|id| id != failed).unwrap();
        assert!(!placed.contains(&substitute) && substitute != failed);
        placed.push(substitute);
        assert_eq!(most_on_one(&placed, node), 1, "the failed drive's node has another drive, and it is taken");
    }
    let all: Vec<_> = (0..).zip((0..8).map(drive_id)).collect();
    assert_eq!(ring.next(stripe(0), Geometry::standard_for(9), 8, &all, &any), None);
}

#[test]
fn local_groups_are_spread_over_zones_and_nodes() {
    // Four zones, each with two nodes of four drives.
    let ring = Ring::new((0..32).map(|n| drive(n, n / 4, ["a", "b", "c", "d"][n as usize / 8], 100)));
    let (geometry, entropy) = ("12+2+2".parse::<Geometry>().unwrap(), SeededEntropy::new(87));
    let survived = |placed: &[DriveId], drives_each: u64| {
        geometry
            .domains_survived(placed.iter().map(|&id| (0..32).find(|&n| drive_id(n) == id).map(|n| n / drives_each)))
    };
    let mut unarranged = 0;
    for counter in 0..200 {
        let chosen = ring.place(stripe(counter), geometry, &any).unwrap();
        unarranged += survived(&chosen, 8);
        let mut placed = ring.arrange(geometry, chosen);
        assert_eq!((survived(&placed, 8), survived(&placed, 4)), (1, 2), "stripe {counter}");
        // Drives fail two at a time, and their positions are rebuilt one after the other.
        for _ in 0..10 {
            let mut lost: BTreeSet<u8> = (0..2).map(|_| (entropy.next_u64() % 16) as u8).collect();
            let failed: Vec<DriveId> = lost.iter().map(|&position| placed[usize::from(position)]).collect();
            while let Some(position) = lost.pop_first() {
                let taken: Vec<_> = (0..).zip(placed.clone()).filter(|(_, id)| !failed.contains(id)).collect();
                let target = ring.next(stripe(counter), geometry, position, &taken, &|id| !failed.contains(&id));
                placed[usize::from(position)] = target.unwrap();
            }
            assert_eq!((survived(&placed, 8), ring.exposure(geometry, &placed)), (1, [0, 0]), "stripe {counter}");
        }
    }
    assert!(unarranged < 200, "the order of the walk alone is not enough");
}

/// Uses only `Geometry::is_decodable` to check the result.
#[test]
fn placed_stripe_survives_the_domain_that_it_was_fitted_for() {
    let random = SeededEntropy::new(134);
    let below = |bound: u64| random.next_u64() % bound;
    let mut narrowed = 0;
    for counter in 0..300 {
        let mut drives = Vec::new();
        for node in 0..2 + below(6) {
            let zone = ["a", "b", "c"][below(3) as usize];
            for _ in 0..1 + below(8) {
                drives.push(drive(drives.len() as u64, node, zone, [10, 100, 300][below(3) as usize]));
            }
        }
        let ring = Ring::new(drives.clone());
        let down = NodeId(below(12));
        let of = |id: DriveId| drives.iter().find(|drive| drive.drive == id).unwrap();
        let usable = |id: DriveId| of(id).node != down;
        for geometry in ["1+1", "2+1", "4+2", "8+4", "12+2", "6+2+1", "12+2+2", "9+3+2"] {
            for domain in [FailureDomain::Node, FailureDomain::Zone] {
                let wanted = Scheme { geometry: geometry.parse().unwrap(), domain };
                let Some(Scheme { geometry, .. }) = ring.shape(&usable).fit(wanted) else { continue };
                narrowed += usize::from(geometry != wanted.geometry);
                let placed = ring.arrange(geometry, ring.place(stripe(counter), geometry, &usable).unwrap());
                for failed in &drives {
                    let is_lost = |id: DriveId| match domain {
                        FailureDomain::Zone => of(id).zone == failed.zone,
                        _ => of(id).node == failed.node,
                    };
                    let lost = (0..).zip(&placed).filter(|(_, id)| is_lost(**id)).map(|(position, _)| position);
                    assert!(geometry.is_decodable(lost), "{geometry} for a {domain} on {drives:?}");
                }
            }
        }
    }
    assert!(narrowed > 500, "{narrowed}");
}
