//! Bootstrap, drives, access keys and buckets.

use DriveState::{Active, Draining, Lost, Removed};
use cairn_state_machine::operation::DriveMove;
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::profile::ProfileRow;
use cairn_state_machine::rows::topology::{DriveRow, VoterRow};

use super::*;

#[test]
fn bootstrap_must_be_first_and_happens_once() {
    let mut harness = Harness::empty();
    let register = Operation::RegisterSession { id: GATEWAY, kind: SessionKind::Gateway, node: NODE };
    assert_eq!(rejection(&harness.without_session(register)), Some(&Rejection::NotBootstrapped));
    assert_eq!(harness.without_session(bootstrap()), Outcome::Done);
    assert_eq!(rejection(&harness.without_session(bootstrap())), Some(&Rejection::AlreadyBootstrapped));
    assert_eq!(due_until(&harness.rows).unwrap(), LogIndex(1), "no voter has a checkpoint");
}

#[test]
fn only_allowed_drive_transitions_succeed() {
    let states = [Active, Draining, Lost, Removed];
    let transitions = [
        (Active, Draining),
        (Active, Lost),
        (Draining, Active),
        (Draining, Lost),
        (Draining, Removed),
        (Lost, Active),
        (Lost, Removed),
    ];
    for from in states {
        for to in states {
            let (mut harness, _) = Harness::bootstrapped();
            let path: &[DriveState] = match from {
                Active => &[],
                Draining => &[Draining],
                Lost => &[Lost],
                Removed => &[Lost, Removed],
            };
            let mut now = Active;
            for &next in path {
                assert_eq!(harness.set_state(2, now, next), Outcome::Done);
                now = next;
            }
            let outcome = harness.set_state(2, from, to);
            assert_eq!(outcome == Outcome::Done, transitions.contains(&(from, to)), "{from:?} to {to:?}: {outcome:?}");
            let other = if from == Active { Draining } else { Active };
            if outcome != Outcome::Done {
                assert_eq!(rejection(&harness.set_state(2, other, to)), Some(&Rejection::Conflict));
            }
        }
    }
}

#[test]
fn draining_drive_is_removable_once_empty() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.put(bucket, "a");
    harness.set_state(0, Active, Draining);
    assert_eq!(rejection(&harness.set_state(0, Draining, Removed)), Some(&Rejection::DriveInUse { chunks: 1 }));
    harness.one(GATEWAY, delete(bucket, "a"));
    assert_eq!(harness.set_state(0, Draining, Removed), Outcome::Done);
}

#[test]
fn drive_moves_to_another_node_with_its_chunks() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.put(bucket, "a");
    let (drive, to) = (DriveId(0), NodeId(77));
    let moving = |from, to| Operation::MoveDrive(DriveMove { drive, from, to });
    assert!(rejection(&harness.one(GATEWAY, moving(NODE, to))).is_some(), "the target node is unknown");
    harness.without_session(Operation::RegisterNode { node: to, zone: String::new(), drives: Vec::new() });
    let before = harness.get::<DriveRow>(&drive).unwrap();
    assert_eq!(harness.one(GATEWAY, moving(NODE, to)), Outcome::Done);
    assert_eq!(harness.get::<DriveRow>(&drive).unwrap(), DriveRow { node: to, ..before });
    assert_eq!(
        rejection(&harness.one(GATEWAY, moving(NODE, to))),
        Some(&Rejection::Conflict),
        "the drive has already moved"
    );
    assert_eq!(harness.one(GATEWAY, moving(to, NODE)), Outcome::Done);
}

#[test]
fn standard_adapts_to_drives_until_first_bucket() {
    let drives = |ids: core::ops::Range<u64>| Operation::RegisterDrives {
        node: NODE,
        drives: ids.map(|id| NewDrive { id: DriveId(id), weight: 1, label: String::new() }).collect(),
    };
    let standard = |harness: &Harness| harness.get::<ProfileRow>(&ProfileId::STANDARD).unwrap().geometry.to_string();
    let mut harness = Harness::empty();
    harness.without_session(bootstrap());
    harness.without_session(Operation::RegisterSession { id: GATEWAY, kind: SessionKind::Gateway, node: NODE });
    assert_eq!(standard(&harness), "4+2");
    assert_eq!(harness.one(GATEWAY, drives(4..9)), Outcome::Done);
    assert_eq!(standard(&harness), "6+3");
    harness.bucket("first");
    assert_eq!(harness.one(GATEWAY, drives(9..12)), Outcome::Done);
    assert_eq!(standard(&harness), "6+3");
    assert!(is_malformed(&harness.one(
        GATEWAY,
        Operation::RegisterDrives {
            node: NODE,
            drives: vec![NewDrive { id: DriveId(40), weight: 0, label: String::new() }],
        }
    )));
    let elsewhere = Operation::RegisterDrives { node: NodeId(9), drives: vec![] };
    assert!(matches!(rejection(&harness.one(GATEWAY, elsewhere)), Some(Rejection::Unknown { .. })));
}

#[test]
fn checkpoint_reports_are_monotonic_and_voter_only() {
    let (mut harness, _) = Harness::bootstrapped();
    let report = |voter, index| Operation::ReportCheckpoint { voter, index: LogIndex(index) };
    assert_eq!(harness.without_session(report(VOTER, 3)), Outcome::Done);
    assert_eq!(harness.without_session(report(VOTER, 2)), Outcome::Done);
    assert_eq!(harness.get::<VoterRow>(&VOTER).unwrap().checkpoint_index, LogIndex(3));
    assert!(matches!(rejection(&harness.without_session(report(77, 3))), Some(Rejection::Unknown { .. })));
    assert!(is_malformed(&harness.without_session(report(VOTER, 1 << 30))));
}

#[test]
fn buckets_created_in_one_entry_have_distinct_ids() {
    let (mut harness, first) = Harness::bootstrapped();
    let create = |name: &str| Operation::CreateBucket {
        name: BucketName::new(name).unwrap(),
        owner: "me".into(),
        lock: None,
        acl: None,
    };
    let outcomes = harness.propose(GATEWAY, vec![create("one"), create("two"), create("one")]);
    let [Outcome::BucketCreated(one), Outcome::BucketCreated(two), Outcome::Rejected(taken)] = &outcomes[..] else {
        panic!("{outcomes:?}");
    };
    assert_eq!(*taken, Rejection::BucketExists { owner: "me".into() });
    assert!(first < *one && one < two);
    assert_eq!(two.0, harness.index.0 << 16 | 1);
    harness.put(*two, "a");
    assert_eq!(
        rejection(&harness.one(GATEWAY, Operation::DeleteBucket { id: *two })),
        Some(&Rejection::BucketNotEmpty)
    );
    assert_eq!(harness.one(GATEWAY, Operation::DeleteBucket { id: *one }), Outcome::Done);
    // A recreated bucket has a new id, so a write to the old one does not reach it.
    let again = harness.bucket("one");
    assert_ne!(again, *one);
    let stripe = StripeId(harness.write(GATEWAY));
    let outcomes = harness.propose(GATEWAY, batched(stripe, vec![put_in(*one, "a", stripe, 0)]));
    assert_eq!(rejection(&outcomes[1]), Some(&Rejection::NoSuchBucket));
}

#[test]
fn versioning_cannot_be_turned_off() {
    let (mut harness, id) = Harness::bootstrapped();
    let set = |versioning| Operation::SetVersioning { id, versioning };
    assert_eq!(harness.one(GATEWAY, set(Versioning::Suspended)), Outcome::Done);
    assert_eq!(harness.one(GATEWAY, set(Versioning::Enabled)), Outcome::Done);
    assert!(is_malformed(&harness.one(GATEWAY, set(Versioning::Off))));
    assert_eq!(harness.get::<BucketRow>(&id).unwrap().versioning, Versioning::Enabled);
}

#[test]
fn garbage_waits_for_voter_majority_and_all_sessions() {
    use cairn_state_machine::rows::session::SessionRow;
    use cairn_state_machine::rows::topology::NodeRow;
    let (mut harness, _) = Harness::bootstrapped();
    let voters = |harness: &mut Harness, checkpoints: &[u64]| {
        for (voter, &checkpoint) in (VOTER..).zip(checkpoints) {
            let row = NodeRow {
                zone: String::new(),
                joined: WallTime(0),
                voter: Some(voter),
                no_vote_since: None,
                address: None,
                name: None,
            };
            let node = if voter == VOTER { NODE } else { NodeId(voter) };
            let checkpoint = VoterRow { checkpoint_index: LogIndex(checkpoint), node: None };
            harness
                .rows
                .apply([(NodeRow::key(&node), Some(row.encode())), (VoterRow::key(&voter), Some(checkpoint.encode()))]);
        }
    };
    for session in [GATEWAY, REPAIR] {
        let row = SessionRow { read_watermark: LogIndex(1000), ..harness.get::<SessionRow>(&session).unwrap() };
        harness.rows.apply([(SessionRow::key(&session), Some(row.encode()))]);
    }
    for (checkpoints, passed) in [
        (&[7][..], 7),
        (&[7, 0], 0),
        (&[9, 7], 7),
        (&[0, 7, 9], 7),
        (&[9, 0, 0], 0),
        (&[9, 9, 2000, 3000], 9),
        (&[0, 0, 5, 6, 7], 5),
        (&[2000, 2000, 2000], 1000),
    ] {
        let mut harness = harness.clone();
        voters(&mut harness, checkpoints);
        assert_eq!(due_until(&harness.rows).unwrap(), LogIndex(passed + 1), "{checkpoints:?}");
    }
    // Non-voters are ignored.
    let row = NodeRow {
        zone: String::new(),
        joined: WallTime(0),
        voter: None,
        no_vote_since: None,
        address: None,
        name: None,
    };
    harness.rows.apply([(NodeRow::key(&NodeId(70)), Some(row.encode()))]);
    voters(&mut harness, &[4]);
    assert_eq!(due_until(&harness.rows).unwrap(), LogIndex(5));
}
