//! Round-trip tests for Raft's stored records, and rejection of newer, truncated and arbitrary input.

use bytes::Bytes;
use cairn_core::{NodeId, WallTime};
use cairn_metadata::FormatError;
use cairn_metadata::raft::format::{
    AppliedState, CheckpointRecord, ENTRY_HEADER_BYTES, EntryKind, Member, MembershipRecord, Position, PurgePoint,
    StoredRecord, StoredVote, VERSION, begin_entry, finish_entry, read_entry_header,
};
use proptest::prelude::*;

fn checkpoint() -> CheckpointRecord {
    let at = |index| Position { term: 3, index };
    CheckpointRecord {
        run_set: vec![1, 2, 3].into(),
        applied: AppliedState {
            last: Some(at(77)),
            membership: Some((
                at(0),
                MembershipRecord { voters: vec![vec![1]], members: vec![Member { id: 1, node: NodeId(9) }] },
            )),
            effects_hash: [7; 32],
            time: WallTime(12),
            log_bytes: 4096,
            confirmed: None,
            last_change: None,
            term_starts: None,
        },
        purge_points: vec![
            PurgePoint { last: at(5), time: WallTime(1), log_bytes: 10 },
            PurgePoint { last: at(70), time: WallTime(9), log_bytes: 4000 },
        ],
    }
}

#[test]
fn checkpoint_round_trips_and_rejects_altered_bytes() {
    let bytes = checkpoint().to_bytes();
    assert_eq!(CheckpointRecord::from_bytes(&bytes).unwrap(), checkpoint());
    for length in 0..bytes.len() {
        assert!(CheckpointRecord::from_bytes(&bytes[..length]).is_err(), "truncated to {length}");
    }
    let mut longer = bytes.to_vec();
    longer.push(0);
    assert!(CheckpointRecord::from_bytes(&longer).is_err());
    let mut newer = bytes.to_vec();
    newer[0] = VERSION + 1;
    assert_eq!(CheckpointRecord::from_bytes(&newer), Err(FormatError::Newer { what: "mark", found: VERSION + 1 }));
    assert!(MembershipRecord::from_bytes(&bytes).is_err());
}

#[test]
fn inconsistent_records_are_rejected() {
    let mut swapped = checkpoint();
    swapped.purge_points.swap(0, 1);
    assert!(CheckpointRecord::from_bytes(&swapped.to_bytes()).is_err());
    let unknown_voter = MembershipRecord { voters: vec![vec![1, 2]], members: vec![Member { id: 1, node: NodeId(9) }] };
    assert!(MembershipRecord::from_bytes(&unknown_voter.to_bytes()).is_err());
}

#[test]
fn encoding_matches_golden_bytes() {
    let vote = StoredVote { term: 5, voted_for: 1, committed: true };
    assert_eq!(&vote.to_bytes()[..], [1, 0x83, 5, 1, 0xf5]);
    let entry = finish_entry(begin_entry(0).into(), EntryKind::Blank, Position { term: 2, index: 258 });
    assert_eq!(&entry[..], [1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 1, 2]);
}

proptest! {
    #[test]
    fn entry_round_trips(term: u64, index: u64, payload: Vec<u8>, shared: bool) {
        let mut frame = begin_entry(payload.len());
        frame.extend_from_slice(&payload);
        let frame = Bytes::from(frame);
        let holder = shared.then(|| frame.clone());
        let position = Position { term, index };
        let entry = finish_entry(frame, EntryKind::Batch, position);
        prop_assert_eq!(read_entry_header(&entry).unwrap(), (EntryKind::Batch, position));
        prop_assert_eq!(&entry[ENTRY_HEADER_BYTES..], &payload[..]);
        if let Some(holder) = holder {
            prop_assert!(holder[..ENTRY_HEADER_BYTES].iter().all(|&byte| byte == 0), "a shared buffer must not be modified");
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
        let _ = read_entry_header(&bytes);
        let _ = CheckpointRecord::from_bytes(&bytes);
        let _ = MembershipRecord::from_bytes(&bytes);
        let _ = StoredVote::from_bytes(&bytes);
    }
}
