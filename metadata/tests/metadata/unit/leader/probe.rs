//! Tests of `leader::probe`.

use cairn_core::{LogIndex, WallTime};
use cairn_metadata::apply::hash_history::HashHistory;
use cairn_metadata::leader::probe::{ProbeRequest, ProbeResponse};
use cairn_metadata::wire::Message;

#[test]
fn probe_messages_round_trip() {
    let request = ProbeRequest { to: 7 };
    assert_eq!(ProbeRequest::from_body(&request.to_body()).unwrap(), request);
    let mut history = HashHistory::default();
    history.record(LogIndex(0), [7; 32]);
    for hash_sample in [None, history.newest()] {
        let response = ProbeResponse { version_max: 5, wall: WallTime(1_700_000_000_000), hash_sample, stepped_ms: 9 };
        assert_eq!(ProbeResponse::from_body(&response.to_body()).unwrap(), response);
    }
    assert!(ProbeResponse::from_body(&request.to_body()).is_err());
}
