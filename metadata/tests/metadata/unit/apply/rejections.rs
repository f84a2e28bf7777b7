//! Tests of `apply::rejections`.

use cairn_core::LogIndex;
use cairn_metadata::apply::rejections::RejectionHistory;
use cairn_state_machine::{Outcome, Rejection};

fn outcomes(rejected: usize) -> Vec<Vec<Outcome>> {
    let rejection = Outcome::Rejected(Rejection::NotBootstrapped);
    vec![vec![Outcome::Done], std::iter::once(Outcome::Done).chain(vec![rejection; rejected]).collect()]
}

#[test]
fn oldest_rejections_are_evicted_at_capacity() {
    let mut rejections = RejectionHistory { capacity: 5, ..RejectionHistory::starting_after(LogIndex(10)) };
    assert_eq!(rejections.get(LogIndex(10)), None, "it predates the history");
    rejections.record(LogIndex(11), &outcomes(2));
    rejections.record(LogIndex(12), &outcomes(0));
    rejections.record(LogIndex(13), &outcomes(3));
    let first: Vec<_> = rejections.get(LogIndex(11)).unwrap().iter().map(|(at, place, _)| (*at, *place)).collect();
    assert_eq!(first, [(1, 1), (1, 2)]);
    assert_eq!(rejections.get(LogIndex(12)).unwrap().len(), 0);
    rejections.record(LogIndex(14), &outcomes(1));
    assert_eq!(rejections.get(LogIndex(11)), None, "forgotten");
    assert_eq!(rejections.get(LogIndex(12)).unwrap().len(), 0);
    assert_eq!(rejections.get(LogIndex(13)).unwrap().len(), 3);
    rejections.record(LogIndex(15), &outcomes(9));
    assert_eq!(rejections.get(LogIndex(15)).unwrap().len(), 9, "the newest entry is kept regardless of its size");
    assert_eq!(rejections.get(LogIndex(14)), None);
}
