//! Tests of `peers`.

use cairn_metadata::PeerCall;

#[test]
fn method_names_round_trip() {
    for call in PeerCall::ALL {
        assert_eq!(PeerCall::from_name(call.name()), Some(call));
    }
    assert_eq!(PeerCall::from_name("steal"), None);
}
