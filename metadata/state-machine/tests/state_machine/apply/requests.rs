//! Request deduplication, sessions, leases and operation limits.

use cairn_state_machine::row::Table;
use cairn_state_machine::rows::session::{Lease, LeaseRow, SessionRow};

use cairn_state_machine::STATE_MACHINE_VERSION_MIN;

use super::*;

fn renewal() -> Operation {
    Operation::RenewSession { id: GATEWAY, write_watermark: 0, read_watermark: LogIndex(0) }
}

fn numbered(number: u64, lowest_pending: u64, operations: Vec<Operation>) -> Proposal {
    Proposal { request: Some(RequestId { session: GATEWAY, number, lowest_pending }), operations, authors: None }
}

#[test]
fn duplicate_request_returns_stored_outcomes() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let stripe = StripeId(harness.write(GATEWAY));
    let create = Operation::CreateBucket {
        name: BucketName::new("other").unwrap(),
        owner: "root".into(),
        lock: None,
        acl: None,
    };
    let mut operations = batched(stripe, vec![put_in(bucket, "a", stripe, 0), create]);
    operations.push(delete(bucket, "never"));
    let proposal = numbered(2, 2, operations);
    let first = harness.entry(vec![proposal.clone()]);
    let rows = harness.rows.clone();
    assert_eq!(harness.entry(vec![proposal.clone()]), first);
    assert_eq!(harness.rows, rows);
    // Duplicates within one entry, and out-of-order arrival.
    let later = numbered(4, 2, vec![delete(bucket, "a")]);
    let both = harness.entry(vec![later.clone(), proposal.clone(), later.clone()]);
    assert_eq!(both[1], first[0]);
    assert_eq!(both[0], both[2]);
    let earlier = numbered(3, 2, vec![renewal()]);
    assert_eq!(harness.entry(vec![earlier]), [[Outcome::Done]]);
    assert_eq!(harness.entry(vec![proposal]), first);
}

#[test]
fn request_outside_window_is_rejected() {
    let (mut harness, _) = Harness::bootstrapped();
    let outside = [[Outcome::Rejected(Rejection::OutsideWindow)]];
    assert_eq!(harness.entry(vec![numbered(1023 + 1, 1, vec![renewal()])]), [[Outcome::Done]]);
    assert_eq!(harness.entry(vec![numbered(1025, 1, vec![renewal()])]), outside);
    assert_eq!(harness.entry(vec![numbered(1025, 2, vec![renewal()])]), [[Outcome::Done]]);
    assert_eq!(harness.entry(vec![numbered(1, 1, vec![renewal()])]), outside, "the request has completed");
    assert_eq!(harness.entry(vec![numbered(1026, 2, vec![renewal()])]), outside);
    assert!(matches!(
        harness.entry(vec![numbered(2, 3, vec![renewal()])])[0][0],
        Outcome::Rejected(Rejection::Malformed { .. })
    ));
}

#[test]
fn only_idempotent_operations_need_no_session() {
    let (mut harness, bucket) = Harness::bootstrapped();
    assert!(is_malformed(&harness.without_session(delete(bucket, "a"))));
    assert!(is_malformed(&harness.without_session(Operation::EndSession { id: GATEWAY, last_renewal: None })));
    let put = Operation::PutRootKey { id: "second".into(), encrypted_secret: vec![1].into() };
    assert_eq!(harness.without_session(put), Outcome::Done);
}

#[test]
fn register_session_is_idempotent() {
    let (mut harness, _) = Harness::bootstrapped();
    harness.renew(GATEWAY, 17);
    let before = harness.get::<SessionRow>(&GATEWAY);
    let again = |kind| Operation::RegisterSession { id: GATEWAY, kind, node: NODE };
    assert_eq!(harness.without_session(again(SessionKind::Gateway)), Outcome::Done);
    assert_eq!(harness.get::<SessionRow>(&GATEWAY), before);
    assert!(is_malformed(&harness.without_session(again(SessionKind::Repair))));
}

#[test]
fn watermarks_are_monotonic_and_bounded_by_log() {
    let (mut harness, _) = Harness::bootstrapped();
    harness.renew(GATEWAY, 17);
    let read = harness.get::<SessionRow>(&GATEWAY).unwrap().read_watermark;
    assert_eq!(harness.one(GATEWAY, renewal()), Outcome::Done);
    let row = harness.get::<SessionRow>(&GATEWAY).unwrap();
    assert_eq!((row.write_watermark, row.read_watermark, row.renewed), (17, read, harness.index));
    let ahead = Operation::RenewSession { id: GATEWAY, write_watermark: 0, read_watermark: LogIndex(1 << 40) };
    assert!(is_malformed(&harness.one(GATEWAY, ahead)));
}

#[test]
fn ending_session_requires_last_renewal_and_releases_state() {
    let (mut harness, _) = Harness::bootstrapped();
    let seen = harness.get::<SessionRow>(&GATEWAY).unwrap().renewed;
    harness.renew(GATEWAY, 1);
    let end = |last_renewal| Operation::EndSession { id: GATEWAY, last_renewal };
    assert_eq!(
        rejection(&harness.without_session(end(Some(seen)))),
        Some(&Rejection::Conflict),
        "it was renewed since"
    );
    assert!(is_malformed(&harness.one(REPAIR, end(None))), "only the session itself may omit the renewal");
    assert_eq!(harness.one(GATEWAY, Operation::TakeLease { lease: Lease::Repair, session: GATEWAY }), Outcome::Done);
    let take = Operation::TakeLease { lease: Lease::Repair, session: REPAIR };
    assert_eq!(rejection(&harness.one(REPAIR, take.clone())), Some(&Rejection::LeaseHeld));
    let seen = harness.get::<SessionRow>(&GATEWAY).unwrap().renewed;
    assert_eq!(harness.without_session(end(Some(seen))), Outcome::Done);
    let mut prefix = vec![Table::Slot as u8];
    prefix.extend_from_slice(&GATEWAY.to_bytes());
    assert!(!harness.rows.0.keys().any(|key| key.starts_with(&prefix)));
    assert_eq!(harness.one(REPAIR, take.clone()), Outcome::Done);
    assert_eq!(harness.one(REPAIR, take), Outcome::Done, "taking a held lease is idempotent");
    assert_eq!(harness.get::<LeaseRow>(&Lease::Repair).unwrap().holder, REPAIR);
    assert_eq!(rejection(&harness.one(GATEWAY, renewal())), Some(&Rejection::SessionEnded));
    let leased = Operation::TakeLease { lease: Lease::Repair, session: GATEWAY };
    assert_eq!(rejection(&harness.one(REPAIR, leased)), Some(&Rejection::SessionEnded));
}

#[test]
fn session_with_all_slots_used_ends_in_one_operation() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let many = |number| numbered(number, number, (0..60).map(|at| delete(bucket, &format!("{at}"))).collect());
    for first in (1..=1024).step_by(64) {
        harness.entry((first..first + 64).map(many).collect());
    }
    harness.numbers.insert(GATEWAY, 2000);
    assert_eq!(harness.one(GATEWAY, Operation::EndSession { id: GATEWAY, last_renewal: None }), Outcome::Done);
    assert!(!harness.rows.0.keys().any(|key| key[0] == Table::Slot as u8 && key[1..9] == GATEWAY.to_bytes()));
}

#[test]
fn oversized_proposal_is_rejected_entirely() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let operations = vec![delete(bucket, "a"); cairn_state_machine::batch::PROPOSAL_OPERATIONS_MAX + 1];
    let outcomes = harness.propose(GATEWAY, operations);
    assert!(outcomes.iter().all(|outcome| rejection(outcome) == Some(&Rejection::TooLarge)));
    // Proposals beyond the entry's 65,536 ordinals are rejected.
    let full = vec![delete(bucket, "a"); 4096];
    let proposals = (1..=17).map(|number| numbered(number + 10, number + 10, full.clone())).collect();
    let outcomes = harness.entry(proposals);
    assert!(outcomes[..16].iter().flatten().all(|outcome| rejection(outcome).is_none()));
    assert!(outcomes[16].iter().all(|outcome| rejection(outcome) == Some(&Rejection::TooLarge)));
}

#[test]
fn operation_over_row_limit_has_no_effect() {
    let (mut harness, bucket) = Harness::bootstrapped();
    // Create more garbage rows than one operation may touch.
    for _ in 0..2 {
        let mut operations = Vec::new();
        for _ in 0..700 {
            let stripe = StripeId(harness.write(GATEWAY));
            operations.extend(batched(stripe, vec![]));
        }
        assert!(harness.propose(GATEWAY, operations).iter().all(|outcome| *outcome == Outcome::Done));
    }
    let _ = bucket;
    harness.make_garbage_due();
    let garbage = harness.garbage();
    assert_eq!(garbage.len(), 4200);
    let before = harness.rows.clone();
    let outcome = harness.one(REPAIR, Operation::GarbageCollected { garbage: garbage.clone() });
    assert_eq!(rejection(&outcome), Some(&Rejection::TooLarge));
    let changed: Vec<_> = harness.rows.0.iter().filter(|(key, value)| before.0.get(*key) != Some(value)).collect();
    assert!(changed.iter().all(|(key, _)| key[0] == Table::Slot as u8 || key[0] == Table::Session as u8));
    assert_eq!(harness.one(REPAIR, Operation::GarbageCollected { garbage: garbage[..3000].to_vec() }), Outcome::Done);
    assert_eq!(harness.garbage().len(), 1200);
}

#[test]
fn operation_over_byte_limit_has_no_effect() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let upload = harness.upload(bucket, "a");
    // Adding a reference to an inline extent reads and rewrites its data.
    let parts: Vec<CompletedPart> =
        (1..=8).map(|number| harness.inline_part(bucket, "a", upload, number, 65_536)).collect();
    let mut attempt = |count: usize| {
        let manifest = ManifestId(harness.write(GATEWAY));
        let outcome = harness.one(GATEWAY, parts_page(bucket, "a", upload, manifest, 0, &parts[..count]));
        (outcome, harness.get::<cairn_state_machine::rows::manifest::ManifestRow>(&manifest).is_some())
    };
    assert_eq!(attempt(8), (Outcome::Rejected(Rejection::TooLarge), false));
    assert_eq!(attempt(7), (Outcome::Done, true));
    harness.check();
}

#[test]
fn unsupported_version_stops_the_node() {
    let (harness, _) = Harness::bootstrapped();
    for machine_version in [0, STATE_MACHINE_VERSION_MIN - 1, STATE_MACHINE_VERSION + 1] {
        let batch = Batch { machine_version, time: WallTime(0), proposals: vec![], confirmed_time: None };
        let stopped = apply(&harness.rows, LogIndex(100), &batch);
        assert!(matches!(stopped, Err(ApplyError::UnsupportedVersion { found, .. }) if found == machine_version));
    }
    let newer = Batch {
        machine_version: STATE_MACHINE_VERSION + 1,
        time: WallTime(0),
        proposals: vec![],
        confirmed_time: None,
    }
    .encode();
    let found = STATE_MACHINE_VERSION + 1;
    assert_eq!(Batch::decode(&newer), Err(cairn_state_machine::InvalidBatch::UnsupportedVersion { found }));
}

#[test]
fn corrupt_row_stops_the_node() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.put(bucket, "a");
    let ledger = cairn_state_machine::rows::bucket::BucketLedgerRow::key(&bucket);
    for value in [None, Some(Bytes::from_static(&[1, 0x83, 1])), Some(Bytes::from_static(&[9]))] {
        let mut rows = harness.rows.clone();
        rows.apply([(ledger.clone(), value)]);
        let request = Some(RequestId { session: GATEWAY, number: 50, lowest_pending: 50 });
        let proposals = vec![Proposal { request, operations: vec![delete(bucket, "a")], authors: None }];
        let batch =
            Batch { machine_version: STATE_MACHINE_VERSION, time: WallTime(0), proposals, confirmed_time: None };
        assert!(matches!(apply(&rows, LogIndex(1000), &batch), Err(ApplyError::Rows { .. })));
    }
}

#[test]
fn upgrade_is_monotonic_and_bounded_by_entry_version() {
    let (mut harness, _) = Harness::bootstrapped();
    let row = |harness: &Harness| harness.get::<ClusterRow>(&()).unwrap();
    let initial = ClusterRow { machine_version: 4, ..row(&harness) };
    harness.rows.apply(vec![(ClusterRow::key(&()), Some(initial.encode()))]);
    let upgrade = |to| Operation::UpgradeStateMachine { to };
    assert!(
        is_malformed(&harness.without_session(upgrade(STATE_MACHINE_VERSION + 1))),
        "the entry must have the target version"
    );
    assert_eq!(row(&harness), initial);
    for to in [5, 4, 5] {
        assert_eq!(harness.without_session(upgrade(to)), Outcome::Done);
    }
    assert_eq!(row(&harness), ClusterRow { machine_version: 5, ..initial });
}

#[test]
fn cluster_starts_at_version_of_bootstrap_entry() {
    for machine_version in STATE_MACHINE_VERSION_MIN..=STATE_MACHINE_VERSION {
        let mut rows = MapRows::default();
        let proposals = vec![Proposal { request: None, operations: vec![bootstrap()], authors: None }];
        let batch = Batch { machine_version, time: WallTime(1), proposals, confirmed_time: None };
        rows.apply(apply(&rows, LogIndex(1), &batch).unwrap().effects);
        assert_eq!(ClusterRow::get(&rows, &()).unwrap().unwrap().machine_version, machine_version);
    }
}
