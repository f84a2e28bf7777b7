//! Tests of `wire`.

use bytes::Bytes;
use cairn_metadata::BODY_BYTES_MAX;
use cairn_metadata::wire::{Message, WireError, length, split_payload};
use minicbor::{Decode, Encode};

#[derive(Debug, PartialEq, Encode, Decode)]
struct Sample {
    #[n(0)]
    number: u64,
    #[n(1)]
    lengths: Vec<u32>,
}

impl Message for Sample {
    const WHAT: &'static str = "sample";
}

#[test]
fn message_round_trips_and_malformed_input_is_rejected() {
    let pieces = [Bytes::from_static(b"abc"), Bytes::new(), Bytes::from_static(b"de")];
    let sample = Sample { number: 7, lengths: pieces.iter().map(length).collect() };
    let body = sample.to_body_with(&pieces);
    let (header, payload) = Sample::from_body_with(&body).unwrap();
    assert_eq!(split_payload::<Sample>(&payload, header.lengths.clone()).unwrap(), pieces);
    assert_eq!(header, sample);
    assert!(Sample::from_body(&body).is_err(), "unexpected payload");
    for end in 0..body.len() {
        let short = body.slice(..end);
        let read =
            Sample::from_body_with(&short).and_then(|(header, rest)| split_payload::<Sample>(&rest, header.lengths));
        assert!(read.is_err(), "{end} bytes");
    }
    let mut newer = body.to_vec();
    newer[0] = 2;
    assert_eq!(Sample::from_body_with(&newer.into()).unwrap_err(), WireError::Newer { what: "sample", found: 2 });
    let mut endless = body.to_vec();
    endless[1..5].copy_from_slice(&u32::MAX.to_be_bytes());
    assert!(Sample::from_body_with(&endless.into()).is_err());
    assert!(Sample::from_body_with(&vec![1; BODY_BYTES_MAX + 1].into()).is_err());
    assert!(split_payload::<Sample>(&payload, [3, 1]).is_err());
}
