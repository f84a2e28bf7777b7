//! While a node is full, operations that add rows are rejected and deletes continue.

use cairn_core::NodeId;

use super::*;
use crate::rows::bucket::Versioning;
use crate::rows::cluster::ClusterRow;

const OTHER: NodeId = NodeId(77);

fn join_full(lab: &mut Lab) -> u64 {
    let register = Operation::RegisterNode { node: OTHER, zone: String::new(), drives: Vec::new() };
    assert_eq!(lab.alone(register), Outcome::Done);
    let Outcome::Admitted { member } = lab.one(GATE, Operation::AdmitMember { node: OTHER }) else { panic!() };
    assert_eq!(lab.alone(Operation::ReportFull(OTHER, true)), Outcome::Done);
    member
}

#[test]
fn additions_are_rejected_while_a_node_is_full() {
    let (mut lab, bucket) = Lab::formed();
    lab.put(bucket, "a");
    let upload = lab.upload(bucket, "b");
    let versioned = lab.bucket("versioned");
    lab.one(GATE, Operation::SetVersioning { id: versioned, versioning: Versioning::Enabled });
    join_full(&mut lab);
    let tag = |tags| Operation::SetObjectTags { bucket, key: key("a"), version: VersionChoice::Newest, tags };
    let additions = [
        put_with(bucket, "empty", 0, NewContent::Extents(Vec::new()), Conditions::default()),
        create(bucket, "c"),
        tag(tags_of_uploads()),
        delete(versioned, "marker"),
        Operation::PutAccessKey { id: "new".into(), sealed_secret: vec![1].into(), root: false },
    ];
    for operation in additions.clone() {
        assert_eq!(refusal(&lab.one(GATE, operation)), Some(&Refusal::InsufficientCapacity));
    }
    let stripe = StripeId(lab.write(GATE));
    lab.propose(GATE, packed(stripe, vec![put_in(bucket, "d", stripe, 0)]));
    assert_eq!(lab.garbage().len(), 3, "the chunks of a rejected object are garbage");
    for operation in [tag(None), abort(bucket, "b", upload)] {
        assert_eq!(refusal(&lab.one(GATE, operation)), None);
    }
    assert_eq!(lab.alone(Operation::ReportFull(OTHER, false)), Outcome::Done);
    for operation in additions {
        assert_eq!(refusal(&lab.one(GATE, operation)), None);
    }
    lab.alone(Operation::ReportFull(OTHER, true));
    assert_eq!(refusal(&lab.one(GATE, delete(bucket, "a"))), None);
}

#[test]
fn node_that_has_left_does_not_block_writes() {
    let (mut lab, _) = Lab::formed();
    let full = |lab: &Lab| lab.get::<ClusterRow>(&()).unwrap().full;
    let member = join_full(&mut lab);
    assert_eq!(full(&lab), Some(vec![OTHER]));
    assert_eq!(lab.one(GATE, Operation::DismissMember { member }), Outcome::Done);
    assert_eq!(full(&lab), None);
    lab.alone(Operation::ReportFull(OTHER, true));
    assert_eq!(lab.one(GATE, Operation::RemoveNode(OTHER)), Outcome::Done);
    assert!(matches!(refusal(&lab.alone(Operation::ReportFull(OTHER, true))), Some(Refusal::Unknown { .. })));
    assert_eq!(full(&lab), None);
}
