//! Tests of `raft::pieces`.

use bytes::Bytes;
use cairn_lsm::RunId;
use cairn_metadata::raft::pieces::{PieceRequest, PieceResponse};
use cairn_metadata::wire::Message;

#[test]
fn piece_messages_round_trip_and_detect_corruption() {
    let request = PieceRequest { to: 7, run: RunId(9), block: 3, bytes: 512 };
    assert_eq!(PieceRequest::from_body(&request.to_body()).unwrap(), request);
    let piece = Bytes::from_static(b"blocks");
    for next in [None, Some(4)] {
        let body = PieceResponse::new(&piece, next).to_body_with(std::slice::from_ref(&piece));
        assert_eq!(PieceResponse::decode(&body, 3).unwrap(), (PieceResponse::new(&piece, next), piece.clone()));
        let mut changed = body.to_vec();
        *changed.last_mut().unwrap() ^= 1;
        assert!(PieceResponse::decode(&changed.into(), 3).is_err());
        assert!(PieceResponse::decode(&body.slice(..body.len() - 1), 3).is_err());
    }
    let looping = PieceResponse::new(&piece, Some(3)).to_body_with(&[piece]);
    assert!(PieceResponse::decode(&looping, 3).is_err(), "the next block must advance");
    assert!(!PieceResponse::decode(&PieceResponse::not_found().to_body(), 3).unwrap().0.found);
}
