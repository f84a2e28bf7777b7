//! Tests of `plan`.

mod geometry;
mod rebalance;
mod space;
mod spread;

use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_core::units::MIB;
use cairn_core::{DriveId, Geometry, SessionId, StripeId, StripeShape, WriteId};
use cairn_repair::plan::{Orphan, PLAN_RESHAPES_MAX, Plan, PlanError, Reshape, batches, check};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};

fn stripe(counter: u64) -> (StripeId, StripeRow) {
    let write = WriteId { session: SessionId(1), counter };
    let shape = StripeShape { geometry: Geometry::new(2, 2).unwrap(), chunk_bytes: 64, block_bytes: 4096 };
    let positions = (0..4).map(|drive| PlacedChunk { drive: DriveId(drive), write }).collect();
    (StripeId(write), StripeRow { shape, positions, profile: None })
}

#[test]
fn invalid_plans_fail_the_check() {
    let (id, row) = stripe(1);
    let mut plan = Plan::default();
    plan.reshape(reshape(1, 0, 1, 10));
    let mut twice = plan.clone();
    twice.reshape(reshape(1, 0, 1, 10));
    assert_eq!(check(&twice), Err(PlanError::Duplicate(id)));
    let live = row.chunk(id, 3).unwrap();
    plan.condemn(Orphan { chunk: live, drive: DriveId(3) });
    assert_eq!(check(&plan), Err(PlanError::CondemnsLiveChunk(live)));
}

fn reshape(counter: u64, margin: u8, extents: u32, bytes: u64) -> Reshape {
    let (stripe, row) = stripe(counter);
    Reshape { stripe, row, margin, extents, bytes, to: Geometry::new(4, 2).unwrap(), fitted_for: None }
}

#[test]
fn reshape_without_benefit_is_invalid() {
    let mut plan = Plan::default();
    plan.reshape(reshape(1, 0, 1, 10));
    assert_eq!(check(&plan), Ok(()));
    for to in ["2+2", "4+1"] {
        let to: Geometry = to.parse().unwrap();
        plan.reshapes[0].to = to;
        assert_eq!(check(&plan), Err(PlanError::NoImprovement(plan.reshapes[0].stripe, to)));
    }
}

#[test]
fn reshapes_are_truncated_to_free_space_by_priority() {
    let mut plan = Plan::default();
    for (counter, margin) in [(1, 2), (2, 0), (3, 1), (4, 0)] {
        plan.reshape(reshape(counter, margin, 1, 400));
    }
    plan.sort();
    let order = |plan: &Plan| plan.reshapes.iter().map(|reshape| reshape.stripe.0.counter).collect::<Vec<_>>();
    assert_eq!(order(&plan), [2, 4, 3, 1]);
    assert_eq!(plan.reshapes[0].peak_bytes(), 600);
    assert_eq!(plan.clone().truncate_reshapes(2400), []);
    let left = plan.truncate_reshapes(1799);
    assert_eq!(left.iter().map(Reshape::is_degraded).collect::<Vec<_>>(), [true, false]);
    assert_eq!(order(&plan), [2, 4]);
    assert_eq!(plan.truncate_reshapes(0).len(), 2);
}

#[test]
fn batches_combine_small_stripes_within_limits() {
    let shape = |found: Vec<Vec<Reshape>>| found.iter().map(Vec::len).collect::<Vec<_>>();
    let small = |counter| reshape(counter, 0, 100, MIB);
    assert_eq!(shape(batches((0..20).map(small).collect())), [8, 8, 4], "eight MiB");
    let tiny = |counter| reshape(counter, 0, 400, 4096);
    assert_eq!(shape(batches((0..5).map(tiny).collect())), [2, 2, 1], "a thousand extents");
    let mut sparse: Vec<Reshape> = (0..5).map(|counter| reshape(counter, 0, 1, 10)).collect();
    sparse.iter_mut().for_each(|reshape| reshape.row.shape.chunk_bytes = 3 << 20);
    assert_eq!(shape(batches(sparse)), [2, 2, 1], "dead data is read too");
    let mut mixed: Vec<Reshape> = (0..4).map(small).collect();
    mixed[1].row.shape.block_bytes = LARGE_BLOCK_BYTES;
    assert_eq!(shape(batches(mixed)), [1, 1, 2]);
    assert_eq!(shape(batches(vec![reshape(1, 0, 1024, 9 * MIB)])), [1], "a single stripe always fits");
    assert!(batches(Vec::new()).is_empty());
}

#[test]
fn truncated_plan_keeps_least_redundant_stripes() {
    let mut plan = Plan::default();
    let many = 3 * PLAN_RESHAPES_MAX as u64;
    for counter in 0..many {
        plan.reshape(Reshape { margin: u8::from(counter % 1000 != 999), ..reshape(counter, 0, 1, 1) });
        assert!(plan.reshapes.len() < 2 * PLAN_RESHAPES_MAX);
    }
    plan.sort();
    assert!(plan.truncated);
    assert_eq!(plan.reshapes.len(), PLAN_RESHAPES_MAX);
    let critical = (many / 1000) as usize;
    let expected = (1..=critical as u64).map(|nth| nth * 1000 - 1).chain(0..5);
    assert!(plan.reshapes.iter().map(|reshape| reshape.stripe.0.counter).take(critical + 5).eq(expected));
    let mut short = Plan::default();
    short.reshape(reshape(1, 0, 1, 1));
    short.sort();
    assert!(!short.truncated);
}
