//! Node registration and Raft membership.

use cairn_state_machine::rows::topology::{DriveRow, NodeRow, VoterRow};

use super::*;

const OTHER: NodeId = NodeId(60);

fn join(harness: &mut Harness, node: NodeId) -> u64 {
    let register = Operation::RegisterNode { node, zone: "east".into(), drives: vec![] };
    assert_eq!(harness.without_session(register), Outcome::Done);
    add_member(harness, node)
}

fn add_member(harness: &mut Harness, node: NodeId) -> u64 {
    match harness.one(GATEWAY, Operation::AddMember { node }) {
        Outcome::MemberAdded { member } => member,
        other => panic!("{other:?}"),
    }
}

fn report(harness: &mut Harness, voter: u64, index: u64) -> Outcome {
    harness.without_session(Operation::ReportCheckpoint { voter, index: LogIndex(index) })
}

#[test]
fn set_zone_changes_only_the_zone() {
    let (mut harness, _) = Harness::bootstrapped();
    let to = |node, zone: &str| Operation::SetZone(node, zone.to_owned());
    assert!(matches!(rejection(&harness.one(GATEWAY, to(OTHER, "west"))), Some(Rejection::Unknown { .. })));
    join(&mut harness, OTHER);
    let before = harness.get::<NodeRow>(&OTHER).unwrap();
    assert_eq!(harness.one(GATEWAY, to(OTHER, "west")), Outcome::Done);
    assert_eq!(harness.get::<NodeRow>(&OTHER).unwrap(), NodeRow { zone: "west".to_owned(), ..before });
    assert!(rejection(&harness.one(GATEWAY, to(OTHER, &"x".repeat(513)))).is_some());
}

#[test]
fn voter_eligibility_can_be_revoked_and_restored() {
    let (mut harness, _) = Harness::bootstrapped();
    let excluded_since = |harness: &Harness| harness.get::<NodeRow>(&OTHER).unwrap().no_vote_since;
    assert!(matches!(
        rejection(&harness.one(GATEWAY, Operation::SetVoterEligibility(OTHER, false))),
        Some(Rejection::Unknown { .. })
    ));
    let member = join(&mut harness, OTHER);
    assert_eq!(harness.without_session(Operation::PromoteToVoter { voter: member }), Outcome::Done);
    assert_eq!(harness.one(GATEWAY, Operation::SetVoterEligibility(OTHER, false)), Outcome::Done);
    let since = excluded_since(&harness);
    assert!(since.is_some_and(|since| since.0 > member));
    assert_eq!(harness.one(GATEWAY, Operation::SetVoterEligibility(OTHER, false)), Outcome::Done);
    assert_eq!(
        (excluded_since(&harness), harness.get::<NodeRow>(&OTHER).unwrap().voter),
        (since, Some(member)),
        "revoking eligibility does not demote the voter"
    );
    // The exclusion survives rejoining under a new id.
    join(&mut harness, OTHER);
    assert_eq!(excluded_since(&harness), since);
    assert_eq!(harness.one(GATEWAY, Operation::SetVoterEligibility(OTHER, true)), Outcome::Done);
    assert_eq!(excluded_since(&harness), None);
}

#[test]
fn member_id_is_unique_log_index() {
    let (mut harness, _) = Harness::bootstrapped();
    assert!(matches!(
        rejection(&harness.one(GATEWAY, Operation::AddMember { node: OTHER })),
        Some(Rejection::Unknown { .. })
    ));
    let first = join(&mut harness, OTHER);
    assert_eq!(harness.get::<VoterRow>(&first).unwrap().node, Some(OTHER));
    let second = add_member(&mut harness, OTHER);
    assert!(second > first);
    // A member's id is the index of its entry, so one entry cannot add two members.
    let both =
        harness.propose(GATEWAY, vec![Operation::AddMember { node: OTHER }, Operation::AddMember { node: OTHER }]);
    assert!(matches!(both[0], Outcome::MemberAdded { .. }));
    assert_eq!(rejection(&both[1]), Some(&Rejection::Conflict));
}

#[test]
fn only_voters_affect_garbage_collection() {
    let (mut harness, _) = Harness::bootstrapped();
    let member = join(&mut harness, OTHER);
    assert!(matches!(rejection(&report(&mut harness, member, 1)), Some(Rejection::Unknown { .. })));
    assert_eq!(report(&mut harness, VOTER, 5), Outcome::Done);
    let alone = due_until(&harness.rows).unwrap();
    assert!(alone > LogIndex(1));
    // After the promotion, both voters need a checkpoint.
    assert_eq!(harness.without_session(Operation::PromoteToVoter { voter: member }), Outcome::Done);
    assert_eq!(harness.get::<NodeRow>(&OTHER).unwrap().voter, Some(member));
    assert_eq!(due_until(&harness.rows).unwrap(), LogIndex(1));
    assert_eq!(report(&mut harness, member, 4), Outcome::Done);
    assert_eq!(due_until(&harness.rows).unwrap(), alone.min(LogIndex(5)));
    assert_eq!(harness.get::<VoterRow>(&member).unwrap().node, Some(OTHER), "a report preserves the member's node");
}

#[test]
fn promotion_replaces_previous_voter_id() {
    let (mut harness, _) = Harness::bootstrapped();
    let old = join(&mut harness, OTHER);
    let new = add_member(&mut harness, OTHER);
    for voter in [old, old, new, new] {
        assert_eq!(harness.without_session(Operation::PromoteToVoter { voter }), Outcome::Done);
        assert_eq!(harness.get::<NodeRow>(&OTHER).unwrap().voter, Some(voter));
    }
    assert_eq!(harness.get::<VoterRow>(&old), None);
    // A delayed duplicate of the first promotion finds no such member.
    assert!(matches!(
        rejection(&harness.without_session(Operation::PromoteToVoter { voter: old })),
        Some(Rejection::Unknown { .. })
    ));
    assert_eq!(harness.get::<NodeRow>(&OTHER).unwrap().voter, Some(new));
}

#[test]
fn last_voter_cannot_be_removed() {
    let (mut harness, _) = Harness::bootstrapped();
    let member = join(&mut harness, OTHER);
    assert!(is_malformed(&harness.one(GATEWAY, Operation::RemoveMember { member: VOTER })));
    assert_eq!(harness.without_session(Operation::PromoteToVoter { voter: member }), Outcome::Done);
    assert_eq!(harness.one(GATEWAY, Operation::RemoveMember { member: VOTER }), Outcome::Done);
    assert_eq!(harness.get::<NodeRow>(&NODE).unwrap().voter, None);
    assert!(is_malformed(&harness.one(GATEWAY, Operation::RemoveMember { member })));
    assert!(matches!(
        rejection(&harness.one(GATEWAY, Operation::RemoveMember { member: VOTER })),
        Some(Rejection::Unknown { .. })
    ));
    let spare = add_member(&mut harness, NODE);
    assert_eq!(harness.one(GATEWAY, Operation::RemoveMember { member: spare }), Outcome::Done);
}

#[test]
fn register_node_is_idempotent() {
    let (mut harness, _) = Harness::bootstrapped();
    let drives = vec![NewDrive { id: DriveId(900), weight: 2, label: "far".into() }];
    let register = || Operation::RegisterNode { node: OTHER, zone: "east".into(), drives: drives.clone() };
    assert_eq!(harness.without_session(register()), Outcome::Done);
    let row = harness.get::<NodeRow>(&OTHER).unwrap();
    assert_eq!((row.zone.as_str(), row.voter), ("east", None));
    assert_eq!(harness.get::<DriveRow>(&DriveId(900)).unwrap().node, OTHER);
    assert_eq!(harness.without_session(register()), Outcome::Done);
    assert_eq!(harness.get::<NodeRow>(&OTHER), Some(row));
}

#[test]
fn node_is_removable_only_when_unused() {
    let (mut harness, _) = Harness::bootstrapped();
    let drives = vec![NewDrive { id: DriveId(900), weight: 2, label: "far".into() }];
    let register = Operation::RegisterNode { node: OTHER, zone: String::new(), drives };
    assert_eq!(harness.without_session(register.clone()), Outcome::Done);
    let member = add_member(&mut harness, OTHER);
    let remove = |harness: &mut Harness| harness.one(GATEWAY, Operation::RemoveNode(OTHER));
    let in_use = |outcome: &Outcome| matches!(rejection(outcome), Some(Rejection::NodeInUse { .. }));
    assert!(in_use(&remove(&mut harness)), "it is a member");
    assert_eq!(harness.one(GATEWAY, Operation::RemoveMember { member }), Outcome::Done);
    assert!(in_use(&remove(&mut harness)), "its drive is active");
    let stripe = StripeId(harness.write(GATEWAY));
    let bucket = harness.bucket("far-away");
    let operations = vec![
        create_stripe_on(stripe, &[900, 1, 2]),
        put_in(bucket, "a", stripe, 0),
        Operation::FinalizeStripe { id: stripe },
    ];
    assert!(matches!(harness.propose(GATEWAY, operations)[1], Outcome::Put { .. }));
    assert_eq!(harness.set_state(900, DriveState::Active, DriveState::Lost), Outcome::Done);
    assert_eq!(rejection(&remove(&mut harness)), Some(&Rejection::DriveInUse { chunks: 1 }));
    assert!(matches!(harness.one(GATEWAY, delete(bucket, "a")), Outcome::Deleted { .. }));
    assert_eq!(remove(&mut harness), Outcome::Done);
    assert_eq!(harness.get::<NodeRow>(&OTHER), None);
    assert_eq!(harness.get::<DriveRow>(&DriveId(900)).unwrap().state, DriveState::Removed);
    assert!(matches!(rejection(&remove(&mut harness)), Some(Rejection::Unknown { .. })));
    assert_eq!(
        rejection(&harness.without_session(register)),
        Some(&Rejection::Conflict),
        "a removed drive cannot be registered again"
    );
}

#[test]
fn remove_node_sees_its_drives_among_thousands() {
    let (mut harness, _) = Harness::bootstrapped();
    let drive = |id| NewDrive { id: DriveId(id), weight: 1, label: String::new() };
    // More drives than one operation may read, all with smaller ids than the drive under test.
    for batch in 1..=5 {
        let drives = (batch * 1000..batch * 1000 + 1000).map(drive).collect();
        assert_eq!(harness.measured(GATEWAY, Operation::RegisterDrives { node: NODE, drives }).0, Outcome::Done);
    }
    let register = Operation::RegisterNode { node: OTHER, zone: String::new(), drives: vec![drive(9000)] };
    assert_eq!(harness.without_session(register), Outcome::Done);
    assert!(matches!(
        rejection(&harness.one(GATEWAY, Operation::RemoveNode(OTHER))),
        Some(Rejection::NodeInUse { .. })
    ));
    assert_eq!(harness.set_state(9000, DriveState::Active, DriveState::Lost), Outcome::Done);
    assert_eq!(harness.one(GATEWAY, Operation::RemoveNode(OTHER)), Outcome::Done);
    assert_eq!(harness.get::<DriveRow>(&DriveId(9000)).unwrap().state, DriveState::Removed);
}

#[test]
fn remove_node_sees_a_member_beyond_the_first_thousand() {
    let (mut harness, _) = Harness::bootstrapped();
    for _ in 0..1100 {
        assert!(matches!(
            harness.measured(GATEWAY, Operation::AddMember { node: NODE }).0,
            Outcome::MemberAdded { .. }
        ));
    }
    join(&mut harness, OTHER);
    assert!(matches!(
        rejection(&harness.one(GATEWAY, Operation::RemoveNode(OTHER))),
        Some(Rejection::NodeInUse { .. })
    ));
}

#[test]
fn set_location_renames_only_the_drives_of_its_own_node() {
    let (mut harness, _) = Harness::bootstrapped();
    let (own, foreign) = (DriveId(900), DriveId(0));
    let drives = vec![NewDrive { id: own, weight: 2, label: "/old".into() }];
    harness.without_session(Operation::RegisterNode { node: OTHER, zone: String::new(), drives });
    let (node, drive) = (harness.get::<NodeRow>(&OTHER).unwrap(), harness.get::<DriveRow>(&own).unwrap());
    let address = Some("10.0.0.2:7000".to_owned());
    let set = |drive, path: &str| {
        let drives = vec![(drive, path.to_owned())];
        Operation::SetLocation(cairn_state_machine::operation::Location {
            node: OTHER,
            name: None,
            address: address.clone(),
            drives,
        })
    };
    assert_eq!(rejection(&harness.one(GATEWAY, set(foreign, "/new"))), Some(&Rejection::Conflict));
    assert!(rejection(&harness.one(GATEWAY, set(own, &"x".repeat(513)))).is_some());
    assert_eq!(harness.get::<NodeRow>(&OTHER).unwrap(), node, "a rejected operation has no effect");
    assert_eq!(harness.one(GATEWAY, set(own, "/new")), Outcome::Done);
    assert_eq!(harness.get::<NodeRow>(&OTHER).unwrap(), NodeRow { address, ..node });
    assert_eq!(harness.get::<DriveRow>(&own).unwrap(), DriveRow { label: "/new".into(), ..drive });
}
