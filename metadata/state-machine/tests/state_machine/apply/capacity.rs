//! While a node is full, operations that add rows are rejected and deletes continue.

use cairn_core::NodeId;
use cairn_state_machine::rows::bucket::Versioning;
use cairn_state_machine::rows::cluster::ClusterRow;

use super::*;

const OTHER: NodeId = NodeId(77);

fn join_full(harness: &mut Harness) -> u64 {
    let register = Operation::RegisterNode { node: OTHER, zone: String::new(), drives: Vec::new() };
    assert_eq!(harness.without_session(register), Outcome::Done);
    let Outcome::MemberAdded { member } = harness.one(GATEWAY, Operation::AddMember { node: OTHER }) else { panic!() };
    assert_eq!(harness.without_session(Operation::ReportFull(OTHER, true)), Outcome::Done);
    member
}

#[test]
fn additions_are_rejected_while_a_node_is_full() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.put(bucket, "a");
    let upload = harness.upload(bucket, "b");
    let versioned = harness.bucket("versioned");
    harness.one(GATEWAY, Operation::SetVersioning { id: versioned, versioning: Versioning::Enabled });
    join_full(&mut harness);
    let tag = |tags| Operation::SetObjectTags { bucket, key: key("a"), version: VersionChoice::Newest, tags };
    let additions = [
        put_with(bucket, "empty", 0, NewContent::Extents(Vec::new()), Conditions::default()),
        create_upload(bucket, "c"),
        tag(upload_tags()),
        delete(versioned, "marker"),
        super::identity::create_user("new").into(),
    ];
    for operation in additions.clone() {
        assert_eq!(rejection(&harness.one(GATEWAY, operation)), Some(&Rejection::InsufficientCapacity));
    }
    let stripe = StripeId(harness.write(GATEWAY));
    harness.propose(GATEWAY, batched(stripe, vec![put_in(bucket, "d", stripe, 0)]));
    assert_eq!(harness.garbage().len(), 3, "the chunks of a rejected object are garbage");
    for operation in [tag(None), abort(bucket, "b", upload)] {
        assert_eq!(rejection(&harness.one(GATEWAY, operation)), None);
    }
    assert_eq!(harness.without_session(Operation::ReportFull(OTHER, false)), Outcome::Done);
    for operation in additions {
        assert_eq!(rejection(&harness.one(GATEWAY, operation)), None);
    }
    harness.without_session(Operation::ReportFull(OTHER, true));
    assert_eq!(rejection(&harness.one(GATEWAY, delete(bucket, "a"))), None);
}

#[test]
fn node_that_has_left_does_not_block_writes() {
    let (mut harness, _) = Harness::bootstrapped();
    let full = |harness: &Harness| harness.get::<ClusterRow>(&()).unwrap().full;
    let member = join_full(&mut harness);
    assert_eq!(full(&harness), Some(vec![OTHER]));
    assert_eq!(harness.one(GATEWAY, Operation::RemoveMember { member }), Outcome::Done);
    assert_eq!(full(&harness), None);
    harness.without_session(Operation::ReportFull(OTHER, true));
    assert_eq!(harness.one(GATEWAY, Operation::RemoveNode(OTHER)), Outcome::Done);
    assert!(matches!(
        rejection(&harness.without_session(Operation::ReportFull(OTHER, true))),
        Some(Rejection::Unknown { .. })
    ));
    assert_eq!(full(&harness), None);
}
