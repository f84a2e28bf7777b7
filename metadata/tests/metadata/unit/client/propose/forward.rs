//! Tests of `client::propose::forward`.

use cairn_core::{LogIndex, SessionId};
use cairn_metadata::client::propose::encoded::EncodedOperations;
use cairn_metadata::client::propose::forward::{ForwardRequest, ForwardResponse, body};
use cairn_metadata::client::propose::{ProposalResponse, ProposalResult};
use cairn_metadata::raft::WriteError;
use cairn_metadata::wire::{Message, split_payload};
use cairn_state_machine::{Operation, Outcome, RequestId};

#[test]
fn requests_and_responses_round_trip() {
    let renewal = Operation::RenewSession { id: SessionId(7), write_watermark: 1, read_watermark: LogIndex(2) };
    let operations = EncodedOperations::encode(&[renewal]).unwrap();
    let request = RequestId { session: SessionId(7), number: 70_000, lowest_pending: 3 };
    let sent = body(5, [(None, &operations), (Some(request), &operations)].into_iter());
    let (forwarded, payload) = ForwardRequest::from_body_with(&sent).unwrap();
    assert_eq!(forwarded.to, 5);
    assert_eq!(forwarded.proposals.iter().map(|item| item.request).collect::<Vec<_>>(), [None, Some(request)]);
    let pieces = split_payload::<ForwardRequest>(&payload, forwarded.proposals.iter().map(|item| item.bytes)).unwrap();
    assert_eq!(pieces, [operations.bytes.clone(), operations.bytes.clone()]);
    let response = ProposalResponse { index: LogIndex(9), outcomes: vec![Outcome::Done] };
    for result in
        [Ok(response), Err(WriteError::NotLeader), Err(WriteError::Busy), Err(WriteError::UnsupportedVersion(5))]
    {
        let results = ForwardResponse { results: vec![result.clone().into()] };
        let read = ForwardResponse::from_body(&results.to_body()).unwrap().results.remove(0);
        assert_eq!(ProposalResult::from(read), result);
    }
}
