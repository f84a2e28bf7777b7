//! Node registration and Raft membership.

use super::*;
use crate::rows::topology::{DriveRow, NodeRow, VoterRow};

const OTHER: NodeId = NodeId(60);

fn join(lab: &mut Lab, node: NodeId) -> u64 {
    let register = Operation::RegisterNode { node, zone: "east".into(), drives: vec![] };
    assert_eq!(lab.alone(register), Outcome::Done);
    admit(lab, node)
}

fn admit(lab: &mut Lab, node: NodeId) -> u64 {
    match lab.one(GATE, Operation::AdmitMember { node }) {
        Outcome::Admitted { member } => member,
        other => panic!("{other:?}"),
    }
}

fn report(lab: &mut Lab, voter: u64, index: u64) -> Outcome {
    lab.alone(Operation::ReportRun { voter, index: LogIndex(index) })
}

#[test]
fn set_zone_changes_only_the_zone() {
    let (mut lab, _) = Lab::formed();
    let to = |node, zone: &str| Operation::SetZone(node, zone.to_owned());
    assert!(matches!(refusal(&lab.one(GATE, to(OTHER, "west"))), Some(Refusal::Unknown { .. })));
    join(&mut lab, OTHER);
    let before = lab.get::<NodeRow>(&OTHER).unwrap();
    assert_eq!(lab.one(GATE, to(OTHER, "west")), Outcome::Done);
    assert_eq!(lab.get::<NodeRow>(&OTHER).unwrap(), NodeRow { zone: "west".to_owned(), ..before });
    assert!(refusal(&lab.one(GATE, to(OTHER, &"x".repeat(513)))).is_some());
}

#[test]
fn voter_eligibility_can_be_revoked_and_restored() {
    let (mut lab, _) = Lab::formed();
    let kept = |lab: &Lab| lab.get::<NodeRow>(&OTHER).unwrap().no_vote_since;
    assert!(matches!(refusal(&lab.one(GATE, Operation::LetVote(OTHER, false))), Some(Refusal::Unknown { .. })));
    let member = join(&mut lab, OTHER);
    assert_eq!(lab.alone(Operation::SeatVoter { voter: member }), Outcome::Done);
    assert_eq!(lab.one(GATE, Operation::LetVote(OTHER, false)), Outcome::Done);
    let since = kept(&lab);
    assert!(since.is_some_and(|since| since.0 > member));
    assert_eq!(lab.one(GATE, Operation::LetVote(OTHER, false)), Outcome::Done);
    assert_eq!(
        (kept(&lab), lab.get::<NodeRow>(&OTHER).unwrap().voter),
        (since, Some(member)),
        "revoking eligibility does not demote the voter"
    );
    // The exclusion survives rejoining under a new id.
    join(&mut lab, OTHER);
    assert_eq!(kept(&lab), since);
    assert_eq!(lab.one(GATE, Operation::LetVote(OTHER, true)), Outcome::Done);
    assert_eq!(kept(&lab), None);
}

#[test]
fn member_id_is_unique_log_index() {
    let (mut lab, _) = Lab::formed();
    assert!(matches!(refusal(&lab.one(GATE, Operation::AdmitMember { node: OTHER })), Some(Refusal::Unknown { .. })));
    let first = join(&mut lab, OTHER);
    assert_eq!(lab.get::<VoterRow>(&first).unwrap().node, Some(OTHER));
    let second = admit(&mut lab, OTHER);
    assert!(second > first);
    // One entry has only one index.
    let both = lab.propose(GATE, vec![Operation::AdmitMember { node: OTHER }, Operation::AdmitMember { node: OTHER }]);
    assert!(matches!(both[0], Outcome::Admitted { .. }));
    assert_eq!(refusal(&both[1]), Some(&Refusal::Changed));
}

#[test]
fn only_voters_affect_garbage_collection() {
    let (mut lab, _) = Lab::formed();
    let member = join(&mut lab, OTHER);
    assert!(matches!(refusal(&report(&mut lab, member, 1)), Some(Refusal::Unknown { .. })));
    assert_eq!(report(&mut lab, VOTER, 5), Outcome::Done);
    let alone = due_until(&lab.rows).unwrap();
    assert!(alone > LogIndex(1));
    // After the promotion, both voters need a checkpoint.
    assert_eq!(lab.alone(Operation::SeatVoter { voter: member }), Outcome::Done);
    assert_eq!(lab.get::<NodeRow>(&OTHER).unwrap().voter, Some(member));
    assert_eq!(due_until(&lab.rows).unwrap(), LogIndex(1));
    assert_eq!(report(&mut lab, member, 4), Outcome::Done);
    assert_eq!(due_until(&lab.rows).unwrap(), alone.min(LogIndex(5)));
    assert_eq!(lab.get::<VoterRow>(&member).unwrap().node, Some(OTHER), "a report preserves the member's node");
}

#[test]
fn promotion_replaces_previous_voter_id() {
    let (mut lab, _) = Lab::formed();
    let old = join(&mut lab, OTHER);
    let new = admit(&mut lab, OTHER);
    for voter in [old, old, new, new] {
        assert_eq!(lab.alone(Operation::SeatVoter { voter }), Outcome::Done);
        assert_eq!(lab.get::<NodeRow>(&OTHER).unwrap().voter, Some(voter));
    }
    assert_eq!(lab.get::<VoterRow>(&old), None);
    // A delayed duplicate of the first promotion finds no such member.
    assert!(matches!(refusal(&lab.alone(Operation::SeatVoter { voter: old })), Some(Refusal::Unknown { .. })));
    assert_eq!(lab.get::<NodeRow>(&OTHER).unwrap().voter, Some(new));
}

#[test]
fn last_voter_cannot_be_removed() {
    let (mut lab, _) = Lab::formed();
    let member = join(&mut lab, OTHER);
    assert!(is_malformed(&lab.one(GATE, Operation::DismissMember { member: VOTER })));
    assert_eq!(lab.alone(Operation::SeatVoter { voter: member }), Outcome::Done);
    assert_eq!(lab.one(GATE, Operation::DismissMember { member: VOTER }), Outcome::Done);
    assert_eq!(lab.get::<NodeRow>(&NODE).unwrap().voter, None);
    assert!(is_malformed(&lab.one(GATE, Operation::DismissMember { member })));
    assert!(matches!(
        refusal(&lab.one(GATE, Operation::DismissMember { member: VOTER })),
        Some(Refusal::Unknown { .. })
    ));
    let spare = admit(&mut lab, NODE);
    assert_eq!(lab.one(GATE, Operation::DismissMember { member: spare }), Outcome::Done);
}

#[test]
fn register_node_is_idempotent() {
    let (mut lab, _) = Lab::formed();
    let drives = vec![NewDrive { id: DriveId(900), weight: 2, label: "far".into() }];
    let register = || Operation::RegisterNode { node: OTHER, zone: "east".into(), drives: drives.clone() };
    assert_eq!(lab.alone(register()), Outcome::Done);
    let row = lab.get::<NodeRow>(&OTHER).unwrap();
    assert_eq!((row.zone.as_str(), row.voter), ("east", None));
    assert_eq!(lab.get::<DriveRow>(&DriveId(900)).unwrap().node, OTHER);
    assert_eq!(lab.alone(register()), Outcome::Done);
    assert_eq!(lab.get::<NodeRow>(&OTHER), Some(row));
}

#[test]
fn node_is_removable_only_when_unused() {
    let (mut lab, _) = Lab::formed();
    let drives = vec![NewDrive { id: DriveId(900), weight: 2, label: "far".into() }];
    let register = Operation::RegisterNode { node: OTHER, zone: String::new(), drives };
    assert_eq!(lab.alone(register.clone()), Outcome::Done);
    let member = admit(&mut lab, OTHER);
    let remove = |lab: &mut Lab| lab.one(GATE, Operation::RemoveNode(OTHER));
    let in_use = |outcome: &Outcome| matches!(refusal(outcome), Some(Refusal::NodeInUse { .. }));
    assert!(in_use(&remove(&mut lab)), "it is a member");
    assert_eq!(lab.one(GATE, Operation::DismissMember { member }), Outcome::Done);
    assert!(in_use(&remove(&mut lab)), "its drive is active");
    let stripe = StripeId(lab.write(GATE));
    let bucket = lab.bucket("far-away");
    let there =
        vec![make_on(stripe, &[900, 1, 2]), put_in(bucket, "a", stripe, 0), Operation::SettleStripe { id: stripe }];
    assert!(matches!(lab.propose(GATE, there)[1], Outcome::Put { .. }));
    assert_eq!(lab.set_state(900, DriveState::Active, DriveState::Lost), Outcome::Done);
    assert_eq!(refusal(&remove(&mut lab)), Some(&Refusal::DriveInUse { chunks: 1 }));
    assert!(matches!(lab.one(GATE, delete(bucket, "a")), Outcome::Deleted { .. }));
    assert_eq!(remove(&mut lab), Outcome::Done);
    assert_eq!(lab.get::<NodeRow>(&OTHER), None);
    assert_eq!(lab.get::<DriveRow>(&DriveId(900)).unwrap().state, DriveState::Removed);
    assert!(matches!(refusal(&remove(&mut lab)), Some(Refusal::Unknown { .. })));
    assert_eq!(refusal(&lab.alone(register)), Some(&Refusal::Changed), "a removed drive cannot be registered again");
}

#[test]
fn remove_node_sees_its_drives_among_thousands() {
    let (mut lab, _) = Lab::formed();
    let drive = |id| NewDrive { id: DriveId(id), weight: 1, label: String::new() };
    // More drives than one operation may read, all with smaller ids than the drive under test.
    for batch in 1..=5 {
        let drives = (batch * 1000..batch * 1000 + 1000).map(drive).collect();
        assert_eq!(lab.measured(GATE, Operation::RegisterDrives { node: NODE, drives }).0, Outcome::Done);
    }
    let register = Operation::RegisterNode { node: OTHER, zone: String::new(), drives: vec![drive(9000)] };
    assert_eq!(lab.alone(register), Outcome::Done);
    assert!(matches!(refusal(&lab.one(GATE, Operation::RemoveNode(OTHER))), Some(Refusal::NodeInUse { .. })));
    assert_eq!(lab.set_state(9000, DriveState::Active, DriveState::Lost), Outcome::Done);
    assert_eq!(lab.one(GATE, Operation::RemoveNode(OTHER)), Outcome::Done);
    assert_eq!(lab.get::<DriveRow>(&DriveId(9000)).unwrap().state, DriveState::Removed);
}

#[test]
fn remove_node_sees_a_member_beyond_the_first_thousand() {
    let (mut lab, _) = Lab::formed();
    for _ in 0..1100 {
        assert!(matches!(lab.measured(GATE, Operation::AdmitMember { node: NODE }).0, Outcome::Admitted { .. }));
    }
    join(&mut lab, OTHER);
    assert!(matches!(refusal(&lab.one(GATE, Operation::RemoveNode(OTHER))), Some(Refusal::NodeInUse { .. })));
}

#[test]
fn set_location_renames_only_the_drives_of_its_own_node() {
    let (mut lab, _) = Lab::formed();
    let (own, foreign) = (DriveId(900), DriveId(0));
    let drives = vec![NewDrive { id: own, weight: 2, label: "/old".into() }];
    lab.alone(Operation::RegisterNode { node: OTHER, zone: String::new(), drives });
    let (node, drive) = (lab.get::<NodeRow>(&OTHER).unwrap(), lab.get::<DriveRow>(&own).unwrap());
    let address = Some("10.0.0.2:7000".to_owned());
    let set = |drive, path: &str| {
        let drives = vec![(drive, path.to_owned())];
        Operation::SetLocation(crate::operation::Location { node: OTHER, address: address.clone(), drives })
    };
    assert_eq!(refusal(&lab.one(GATE, set(foreign, "/new"))), Some(&Refusal::Changed));
    assert!(refusal(&lab.one(GATE, set(own, &"x".repeat(513)))).is_some());
    assert_eq!(lab.get::<NodeRow>(&OTHER).unwrap(), node, "a rejected operation has no effect");
    assert_eq!(lab.one(GATE, set(own, "/new")), Outcome::Done);
    assert_eq!(lab.get::<NodeRow>(&OTHER).unwrap(), NodeRow { address, ..node });
    assert_eq!(lab.get::<DriveRow>(&own).unwrap(), DriveRow { label: "/new".into(), ..drive });
}
