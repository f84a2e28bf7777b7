//! Tests of `client::propose::encoded`.

use bytes::Bytes;
use cairn_core::{LogIndex, SessionId, WallTime};
use cairn_metadata::ProposeError;
use cairn_metadata::client::propose::encoded::{EncodedOperations, PROPOSAL_BYTES_MAX, batch_entry};
use cairn_metadata::leader::clock::Timestamps;
use cairn_metadata::raft::format::ENTRY_HEADER_BYTES;
use cairn_state_machine::batch::{AUTHOR_BYTES_MAX, PROPOSAL_OPERATIONS_MAX};
use cairn_state_machine::{Author, Batch, Operation, Proposal, RequestId, STATE_MACHINE_VERSION};

fn renewals(count: u64) -> Vec<Operation> {
    let renewal =
        |n| Operation::RenewSession { id: SessionId(n), write_watermark: n, read_watermark: LogIndex(n << 20) };
    (0..count).map(renewal).collect()
}

#[test]
fn entry_matches_encoded_batch() {
    let requests = [None, Some(RequestId { session: SessionId(7), number: 70_000, lowest_pending: 3 })];
    let author = |n: usize| Author {
        first: 0,
        key: [None, Some("key".to_owned())][n % 2].clone(),
        note: None,
        principal: None,
        source: None,
    };
    for count in [0, 1, 2, 30] {
        let proposals: Vec<_> = (0..count)
            .map(|n| Proposal {
                request: requests[n % 2],
                operations: renewals(n as u64 * 3),
                authors: (n % 3 == 1).then(|| vec![author(n)]),
            })
            .collect();
        let encode = |p: &Proposal| {
            let encoded = EncodedOperations::encode(&p.operations).unwrap();
            EncodedOperations { authors: p.authors.clone(), ..encoded }
        };
        let encoded: Vec<_> = proposals.iter().map(encode).collect();
        let date = WallTime(1_700_000_000_000);
        let confirmed = [date, WallTime(1_600_000_000_000)][count % 2];
        let pairs = proposals.iter().map(|p| p.request).zip(&encoded);
        let entry = batch_entry(STATE_MACHINE_VERSION, Timestamps { date, confirmed }, pairs, 0);
        let confirmed = (confirmed != date).then_some(confirmed);
        let batch = Batch { machine_version: STATE_MACHINE_VERSION, time: date, proposals, confirmed_time: confirmed };
        assert_eq!(&entry[ENTRY_HEADER_BYTES..], minicbor::to_vec(&batch).unwrap());
        assert_eq!(minicbor::decode::<Batch>(&entry[ENTRY_HEADER_BYTES..]).unwrap(), batch);
    }
}

#[test]
fn forwarded_operations_are_validated() {
    let sent = EncodedOperations::encode(&renewals(3)).unwrap();
    let read = |bytes: Bytes| EncodedOperations::from_peer(bytes, None);
    let decoded = read(sent.bytes.clone()).unwrap();
    assert_eq!((decoded.bytes, decoded.count), (sent.bytes.clone(), 3));
    for end in 0..sent.bytes.len() {
        assert!(read(sent.bytes.slice(..end)).is_err(), "{end} bytes");
    }
    let more = [&sent.bytes[..], &[0]].concat();
    assert!(read(more.into()).is_err());
    assert!(read(Bytes::from_static(&[0x80])).is_err(), "no operations");
    assert!(read(vec![0; PROPOSAL_BYTES_MAX + 1].into()).is_err());
    let author =
        |first, length| Author { first, key: Some("k".repeat(length)), note: None, principal: None, source: None };
    for (authors, valid) in [
        (vec![author(0, 20)], true),
        (vec![author(0, AUTHOR_BYTES_MAX), author(2, 0)], true),
        (vec![], false),
        (vec![author(3, 1)], false),
        (vec![author(0, AUTHOR_BYTES_MAX + 1)], false),
        (vec![author(1, 1), author(1, 1)], false),
    ] {
        let read = EncodedOperations::from_peer(sent.bytes.clone(), Some(authors.clone()));
        assert_eq!(read.is_ok(), valid, "{authors:?}");
    }
}

#[test]
fn oversized_proposal_is_rejected() {
    let many = renewals(PROPOSAL_OPERATIONS_MAX as u64 + 1);
    assert!(EncodedOperations::encode(&many[1..]).is_ok());
    assert!(matches!(EncodedOperations::encode(&many), Err(ProposeError::TooLarge { .. })));
    let long = Operation::PutRootKey { id: "x".repeat(PROPOSAL_BYTES_MAX), encrypted_secret: vec![].into() };
    assert!(matches!(EncodedOperations::encode(&[long]), Err(ProposeError::TooLarge { .. })));
}
