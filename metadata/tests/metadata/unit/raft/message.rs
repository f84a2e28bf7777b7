//! Round-trip tests for Raft messages, and rejection of malformed ones.

use cairn_metadata::raft::format::{ENTRY_HEADER_BYTES, EntryKind, Position, begin_entry, finish_entry};
use cairn_metadata::raft::log_store::frame;
use cairn_metadata::raft::message::{
    AppendReply, AppendSpan, TransferMessage, VoteMessage, VoteReply, decode_append, encode_append,
};
use cairn_metadata::raft::type_config::{EncodedBatch, Entry, Membership, TypeConfig, Vote, Voter};
use cairn_metadata::wire::Message;
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse};

fn at(term: u64, index: u64) -> Position {
    Position { term, index }
}

fn entries() -> Vec<Entry> {
    let mut batch = begin_entry(3);
    batch.extend_from_slice(b"ops");
    let members = Membership::new(
        vec![[1, 9].into()],
        std::collections::BTreeMap::from([1, 9].map(|id| (id, Voter { node: cairn_core::NodeId(id) }))),
    );
    [
        EntryPayload::Blank,
        EntryPayload::Normal(EncodedBatch(finish_entry(batch.into(), EntryKind::Batch, at(3, 6)))),
        EntryPayload::Membership(members.unwrap()),
    ]
    .into_iter()
    .zip(5..)
    .map(|(payload, index)| Entry { log_id: at(3, index).into(), payload })
    .collect()
}

fn request() -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(3, 1),
        prev_log_id: Some(at(2, 4).into()),
        entries: entries(),
        leader_commit: Some(at(2, 4).into()),
    }
}

#[test]
fn entries_are_sent_in_stored_encoding() {
    let body = encode_append(9, request());
    let (to, read) = decode_append(&body).unwrap();
    assert_eq!(to, 9);
    assert_eq!((read.vote, read.prev_log_id, read.leader_commit), {
        let sent = request();
        (sent.vote, sent.prev_log_id, sent.leader_commit)
    });
    assert_eq!(read.entries, entries());
    for (sent, read) in entries().into_iter().zip(read.entries) {
        let stored = frame(read).1;
        assert_eq!(frame(sent).1, stored);
        assert!(
            body.as_ptr_range().contains(&stored.as_ptr()) || stored.len() != ENTRY_HEADER_BYTES + 3,
            "the entry was copied"
        );
    }
    let empty = AppendEntriesRequest { entries: vec![], prev_log_id: None, ..request() };
    assert!(decode_append(&encode_append(9, empty)).unwrap().1.entries.is_empty());
}

#[test]
fn nonconsecutive_or_malformed_entries_are_rejected() {
    let gap = AppendEntriesRequest { prev_log_id: Some(at(2, 3).into()), ..request() };
    assert!(decode_append(&encode_append(9, gap)).is_err());
    let none = AppendEntriesRequest { prev_log_id: None, ..request() };
    assert!(decode_append(&encode_append(9, none)).is_err());
    let body = encode_append(9, request());
    for end in 0..body.len() {
        assert!(decode_append(&body.slice(..end)).is_err(), "{end} bytes");
    }
    let mut longer = body.to_vec();
    longer.push(0);
    assert!(decode_append(&longer.into()).is_err());
    // A flipped bit may be rejected or decode to another message, but must never panic.
    for bit in 0..body.len() * 8 {
        let mut flipped = body.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        drop(decode_append(&flipped.into()));
    }
}

#[test]
fn vote_transfer_and_reply_messages_round_trip() {
    let votes = [Vote::new(4, 2), Vote::new_committed(4, 2)];
    for vote in votes {
        let mut vote_request = VoteRequest::new(vote, Some(at(3, 8).into()));
        vote_request.leadership_transfer_from = Some(Vote::new_committed(3, 1));
        let read = VoteMessage::from_body(&VoteMessage::new(9, &vote_request).to_body()).unwrap();
        assert_eq!((read.to, read.request(Vote::new_committed(3, 7))), (9, vote_request));
        let vote_response = VoteResponse::new(vote, Some(at(3, 8).into()), true);
        let read = VoteReply::from_body(&VoteReply::from(vote_response.clone()).to_body()).unwrap();
        assert_eq!(VoteResponse::from(read), vote_response);
        let transfer = TransferLeaderRequest::new(vote, 7, None);
        let read = TransferMessage::from_body(&TransferMessage::new(9, &transfer).to_body()).unwrap();
        assert_eq!((read.to, read.request()), (9, transfer));
    }
}

#[test]
fn append_reply_is_read_against_its_request() {
    let (vote, entry) = (Vote::new_committed(4, 2), Entry { log_id: at(4, 6).into(), payload: EntryPayload::Blank });
    let request =
        AppendEntriesRequest { vote, prev_log_id: Some(at(3, 5).into()), entries: vec![entry], leader_commit: None };
    let span = AppendSpan::of(&request);
    let conflict = AppendError::Conflict { log_id: at(3, 5).into(), hint: None };
    for result in [Ok(Some(at(4, 6).into())), Err(conflict), Err(AppendError::HigherVote(vote))] {
        let read = AppendReply::from_body(&AppendReply::from(result.clone()).to_body()).unwrap();
        assert_eq!(read.result(span), Some(result));
    }
    assert_eq!(AppendReply::UpTo(Some(at(3, 5))).result(span), Some(Ok(Some(at(3, 5).into()))));
    assert_eq!(AppendReply::UpTo(Some(at(4, 7))).result(span), None);
    assert_eq!(AppendReply::UpTo(None).result(span), None);
}

#[test]
fn transfer_by_release_0_3_overrides_the_lease_of_the_current_leader() {
    // Member 9, a vote for member 2 in term 4, no last position, and the flag of a transfer.
    let message: VoteMessage = minicbor::decode(&[0x84, 9, 0x83, 4, 2, 0xf4, 0xf6, 0xf5]).unwrap();
    let leader = Vote::new_committed(3, 1);
    assert_eq!(message.request(leader).leadership_transfer_from, Some(leader));
}
