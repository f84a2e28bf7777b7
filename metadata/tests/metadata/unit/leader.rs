//! Tests of `leader`.

mod probe;
mod session_expiry;
mod clock {
    mod reading;
}

use cairn_core::{LogIndex, NodeId};
use cairn_metadata::leader::{MembershipRequest, MembershipResponse, ReadIndexRequest, ReadIndexResponse};
use cairn_metadata::raft::MemberChange;
use cairn_metadata::raft::members::ChangeFailure;
use cairn_metadata::wire::Message;

#[test]
fn messages_round_trip() {
    let read_index_request = ReadIndexRequest { to: 7 };
    assert_eq!(ReadIndexRequest::from_body(&read_index_request.to_body()).unwrap(), read_index_request);
    for response in [
        ReadIndexResponse::Index(LogIndex(1 << 40)),
        ReadIndexResponse::NotLeader,
        ReadIndexResponse::Unavailable("no quorum".into()),
    ] {
        assert_eq!(ReadIndexResponse::from_body(&response.to_body()).unwrap(), response);
    }
    for change in [
        MemberChange::AddLearner { member: 9, node: NodeId(4) },
        MemberChange::Promote { member: 9 },
        MemberChange::Remove { member: 9 },
        MemberChange::Demote { member: 9 },
    ] {
        let request = MembershipRequest { to: 7, change };
        assert_eq!(MembershipRequest::from_body(&request.to_body()).unwrap(), request);
    }
    for error in [None, Some(ChangeFailure::NotLeader), Some(ChangeFailure::Rejected("no".into()))] {
        let response = MembershipResponse { error };
        assert_eq!(MembershipResponse::from_body(&response.to_body()).unwrap(), response);
    }
}
