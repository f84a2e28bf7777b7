//! Tests of `raft::install`.

use cairn_core::NodeId;
use cairn_lsm::RunSet;
use cairn_metadata::SnapshotProgress;
use cairn_metadata::raft::format::{AppliedState, CheckpointRecord, Position, PurgePoint, StoredRecord, StoredVote};
use cairn_metadata::raft::install::{SnapshotOffer, SnapshotOfferResponse};
use cairn_metadata::wire::Message;

fn checkpoint(index: u64) -> CheckpointRecord {
    let last = Position { term: 2, index };
    let point = |last| PurgePoint { last, time: cairn_core::WallTime(1), log_bytes: 9 };
    CheckpointRecord {
        run_set: RunSet::empty().encode().into(),
        applied: AppliedState { last: Some(last), ..AppliedState::default() },
        purge_points: vec![point(Position { term: 0, index: 0 }), point(last)],
    }
}

#[test]
fn offer_round_trips_and_is_validated() {
    let vote = StoredVote { term: 2, voted_for: 1, committed: true };
    let offer = |record: &CheckpointRecord| SnapshotOffer::new(9, (1, NodeId(4)), vote, &record.to_bytes());
    let decoded = SnapshotOffer::from_body(&offer(&checkpoint(7)).to_body()).unwrap();
    assert_eq!(decoded, offer(&checkpoint(7)));
    // The offer's checkpoint is at index 7 but its run set is at index 0, so decoding it must fail.
    assert!(decoded.decode().is_err());
    for reply in [
        SnapshotOfferResponse::Fetching(SnapshotProgress { bytes_done: 7, ..SnapshotProgress::default() }),
        SnapshotOfferResponse::Installed(vote),
        SnapshotOfferResponse::Failed("gone".into()),
    ] {
        assert_eq!(SnapshotOfferResponse::from_body(&reply.to_body()).unwrap(), reply);
    }
    assert_eq!(checkpoint(7).without_history().purge_points.len(), 1);
}
