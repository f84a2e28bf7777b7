//! Tests of `gc::abandon`.

use cairn_core::{SessionId, WriteId};
use cairn_repair::gc::abandon::{ABANDONED_MAX, ManifestSweeper, SCANNED_MAX};
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::manifest::{ManifestId, ManifestRow, ManifestState};
use cairn_state_machine::{MapRows, Operation};

/// A session without a row, which means that it has ended.
const ENDED: SessionId = SessionId(9);

fn manifest(counter: u64) -> ManifestId {
    ManifestId(WriteId { session: SessionId(7), counter })
}

fn rows(count: u64, state: impl Fn(u64) -> ManifestState) -> MapRows {
    let mut rows = MapRows::default();
    let head = |counter| ManifestRow { state: state(counter), pages: 1, bytes: 1, parts: None, has_offloaded: None };
    rows.apply((0..count).map(|counter| (ManifestRow::key(&manifest(counter)), Some(head(counter).encode()))));
    rows
}

fn found(operations: &[Operation]) -> Vec<ManifestId> {
    let named = operations.iter().map(|operation| match operation {
        Operation::AbandonManifest { manifest, session: ENDED } => *manifest,
        other => panic!("{other:?}"),
    });
    named.collect()
}

#[test]
fn scan_is_bounded_and_resumes() {
    let (first, total) = (SCANNED_MAX as u64, SCANNED_MAX as u64 + 10);
    let pending = [3, first, total - 1];
    let rows = rows(total, |counter| match pending.contains(&counter) {
        true => ManifestState::Pending(ENDED),
        false => ManifestState::Referenced(1),
    });
    let mut sweeper = ManifestSweeper::default();
    for _ in 0..2 {
        assert_eq!(found(&sweeper.scan_next(&rows).unwrap()), [manifest(3)]);
        assert_eq!(sweeper.after, Some(manifest(first - 1)));
        assert_eq!(found(&sweeper.scan_next(&rows).unwrap()), [manifest(first), manifest(total - 1)]);
        assert_eq!(sweeper.after, None, "the cycle starts over");
    }
}

#[test]
fn manifests_are_abandoned_in_bounded_batches() {
    let all = ABANDONED_MAX as u64 * 2 + 5;
    let rows = rows(all, |_| ManifestState::Pending(ENDED));
    let mut sweeper = ManifestSweeper::default();
    let counts: Vec<usize> = (0..4).map(|_| sweeper.scan_next(&rows).unwrap().len()).collect();
    assert_eq!(counts, [ABANDONED_MAX, ABANDONED_MAX, 5, ABANDONED_MAX]);
    assert_eq!(ManifestSweeper::default().scan_next(&MapRows::default()).unwrap(), []);
}
