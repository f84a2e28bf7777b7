//! Tests of `execute::compact`.

use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_core::units::{KIB, MIB};
use cairn_core::{DriveId, SessionId, StripeId, StripeShape, WriteId};
use cairn_repair::execute::compact::{Candidates, is_sparse};
use cairn_repair::plan::{PLAN_RESHAPES_MAX, Reshape};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeLiveRow, StripeRow};
use cairn_state_machine::{MapRows, Row};

fn put(rows: &mut MapRows, counter: u64, block_bytes: u32, data: u64, live: u64) {
    let write = WriteId { session: SessionId(1), counter };
    let shape = StripeShape::for_data(data, "4+2".parse().unwrap(), block_bytes).unwrap();
    let positions = (0..6).map(|drive| PlacedChunk { drive: DriveId(drive), write }).collect();
    rows.0.insert(StripeRow::key(&StripeId(write)), StripeRow { shape, positions, profile: None }.encode());
    let live = StripeLiveRow { extents: 1, bytes: live, copied: None };
    rows.0.insert(StripeLiveRow::key(&StripeId(write)), live.encode());
}

#[test]
fn sparse_and_small_stripes_are_candidates() {
    let mut rows = MapRows::default();
    put(&mut rows, 1, 4096, 6 * MIB, 5 * MIB);
    put(&mut rows, 2, 4096, 6 * MIB, 4 * MIB);
    put(&mut rows, 3, 4096, 500 * KIB, 450 * KIB);
    put(&mut rows, 4, 4096, 4 * MIB, 100);
    put(&mut rows, 5, LARGE_BLOCK_BYTES, 6 * MIB, 2 * MIB);
    put(&mut rows, 6, LARGE_BLOCK_BYTES, MIB, MIB);
    let mut candidates = Candidates::default();
    while candidates.scan_page(&rows).unwrap() {}
    let named = |list: &[Reshape]| list.iter().map(|found| found.stripe.0.counter).collect::<Vec<_>>();
    assert_eq!((named(&candidates.sparse), named(&candidates.small)), (vec![2, 4], vec![3, 6]));
    assert_eq!(candidates.after, None, "the next scan starts from the beginning");
}

#[test]
fn stripe_is_sparse_when_a_third_is_dead() {
    assert!(is_sparse(300, 200) && is_sparse(300, 0) && !is_sparse(300, 201));
    assert!(!is_sparse(300, 300));
}

#[test]
fn candidate_scan_is_bounded_and_resumes() {
    let mut rows = MapRows::default();
    for counter in 0..PLAN_RESHAPES_MAX as u64 + 2000 {
        put(&mut rows, counter, 4096, 400 * KIB, 390 * KIB);
    }
    let mut candidates = Candidates::default();
    while candidates.scan_page(&rows).unwrap() {}
    let first = candidates.small.len();
    let after = candidates.after;
    assert!(after.is_some() && first < PLAN_RESHAPES_MAX + 1024);
    let mut rest = Candidates { after, ..Candidates::default() };
    while rest.scan_page(&rows).unwrap() {}
    assert_eq!(first + rest.small.len(), PLAN_RESHAPES_MAX + 2000);
}
