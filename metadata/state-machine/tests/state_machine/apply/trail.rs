//! The audit trail (invariant 39), and the credential salt.

use cairn_state_machine::batch::{Author, RELEASE_0_3_VERSION};
use cairn_state_machine::operation::Guard;
use cairn_state_machine::rows::config::{BucketConfig, Ownership};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::trail::{
    ACCOUNT_SHARE_BYTES, NOTE_TEXT_BYTES_MAX, Note, SECURITY_EVENTS_MAX, SecurityEventsRow, Topic, TrailLedgerRow,
    TrailRow,
};

use super::*;

const ROOT: EntityId = EntityId::DEFAULT_ACCOUNT;
const TENANT: EntityId = EntityId(111_122_223_333);

/// The harness advances its clock by a second with each index.
const INDEXES_PER_DAY: u64 = 86_400;

fn note(account: EntityId, text: &str) -> Note {
    Note {
        account,
        operation: "Test".into(),
        text: text.into(),
        keep_days: 10,
        is_security_event: false,
        bucket: None,
        topic: Topic::Buckets,
    }
}

fn nothing() -> Operation {
    Operation::RecordRequest(String::new(), String::new())
}

fn proposal(harness: &mut Harness, notes: Vec<(Operation, Note)>) -> Proposal {
    let (operations, notes): (Vec<_>, Vec<_>) = notes.into_iter().unzip();
    let author = |(first, note)| Author { note: Some(Box::new(note)), ..Author::new(first, Some("key".into())) };
    Proposal {
        request: Some(harness.request(GATEWAY)),
        operations,
        authors: Some((0..).zip(notes).map(author).collect()),
    }
}

fn record_all(harness: &mut Harness, notes: impl IntoIterator<Item = Note>) {
    let proposal = proposal(harness, notes.into_iter().map(|note| (nothing(), note)).collect());
    assert!(harness.entry(vec![proposal])[0].iter().all(|outcome| *outcome == Outcome::Done));
}

fn records(harness: &Harness, account: EntityId) -> Vec<TrailRow> {
    let mut records = Vec::new();
    TrailRow::scan(&harness.rows, &[Table::Trail as u8], |_, record| {
        records.extend(Some(record).filter(|record| record.note.account == account));
        core::ops::ControlFlow::Continue(())
    })
    .unwrap();
    records
}

fn texts(harness: &Harness) -> Vec<String> {
    records(harness, ROOT).into_iter().map(|record| record.note.text).collect()
}

/// Records an accepted, a rejected and a repeated change in a copy of `harness`, which may be in any state.
pub(super) fn exercise(harness: &Harness) {
    let mut harness = harness.clone();
    let changes = vec![
        (Operation::DeleteBucket { id: BucketId(1) }, note(ROOT, "rejected")),
        (Operation::ReplaceCredentialSalt([1; 32].into()), note(ROOT, "accepted")),
    ];
    let proposal = proposal(&mut harness, changes);
    for _ in 0..2 {
        harness.entry(vec![proposal.clone()]);
        assert_eq!(texts(&harness), ["accepted"]);
    }
}

#[test]
fn only_a_successful_change_is_recorded_and_only_once() {
    exercise(&Harness::bootstrapped().0);
}

#[test]
fn notes_are_ignored_before_version_13_and_if_they_are_too_long() {
    let (harness, id) = Harness::bootstrapped();
    for (machine_version, length) in [(RELEASE_0_3_VERSION, 1), (STATE_MACHINE_VERSION, NOTE_TEXT_BYTES_MAX + 1)] {
        let mut harness = Harness { machine_version, ..harness.clone() };
        let proposal = proposal(&mut harness, vec![(Operation::DeleteBucket { id }, note(ROOT, &"x".repeat(length)))]);
        assert_eq!(harness.entry(vec![proposal]), [[Outcome::Done]]);
        assert_eq!(records(&harness, ROOT), []);
    }
}

#[test]
fn each_record_expires_after_its_own_period() {
    let (mut harness, _) = Harness::bootstrapped();
    record_all(&mut harness, [note(ROOT, "first"), note(TENANT, "of a tenant")]);
    harness.index.0 += 9 * INDEXES_PER_DAY;
    record_all(&mut harness, [Note { keep_days: 1, ..note(ROOT, "second") }]);
    assert_eq!(texts(&harness), ["first", "second"], "a shorter setting does not apply to earlier records");
    harness.index.0 += 2 * INDEXES_PER_DAY;
    record_all(&mut harness, [note(ROOT, "third")]);
    assert_eq!(texts(&harness), ["third"]);
    assert_eq!(harness.get::<TrailLedgerRow>(&note(TENANT, "").share()), None);
}

#[test]
fn full_share_drops_only_its_own_records_and_counts_them() {
    let (mut harness, _) = Harness::bootstrapped();
    record_all(&mut harness, [note(ROOT, "kept"), Note { topic: Topic::Administration, ..note(TENANT, "kept") }]);
    // Small records come first, so that one large record must drop many.
    record_all(&mut harness, vec![note(TENANT, "small"); 300]);
    let large = note(TENANT, &"x".repeat(NOTE_TEXT_BYTES_MAX));
    for _ in 0..3 {
        record_all(&mut harness, vec![large.clone(); 65]);
    }
    let mut kept = records(&harness, TENANT);
    assert_eq!(kept.remove(0).note.text, "kept");
    assert_eq!(kept[0].dropped, Some(300 + 3 * 65 - (kept.len() as u64 - 1)));
    assert!(kept.iter().map(TrailRow::bytes).sum::<u64>() <= ACCOUNT_SHARE_BYTES && kept.len() > 165);
    assert_eq!(texts(&harness), ["kept"]);

    let alerts = |harness: &Harness| harness.get::<SecurityEventsRow>(&()).unwrap().count;
    assert_eq!(alerts(&harness), 1, "a gap is reported once a day");
    harness.index.0 += INDEXES_PER_DAY;
    record_all(&mut harness, [large]);
    assert_eq!(alerts(&harness), 2);
}

#[test]
fn trail_hardly_grows_while_a_node_is_full() {
    let (mut harness, id) = Harness::bootstrapped();
    record_all(&mut harness, [note(ROOT, "earlier")]);
    assert_eq!(harness.one(GATEWAY, Operation::ReportFull(NODE, true)), Outcome::Done);
    record_all(&mut harness, vec![note(ROOT, &"x".repeat(NOTE_TEXT_BYTES_MAX)); 100]);
    let make_private = Operation::PutBucketConfig { id, config: BucketConfig::Ownership(Ownership::OwnerEnforced) };
    let mut earlier = Harness { machine_version: RELEASE_0_3_VERSION, ..harness.clone() };
    assert_eq!(earlier.one(GATEWAY, make_private.clone()), Outcome::Rejected(Rejection::InsufficientCapacity));
    let proposal = proposal(&mut harness, vec![(make_private, note(ROOT, "latest"))]);
    assert_eq!(harness.entry(vec![proposal]), [[Outcome::Done]]);

    let kept = records(&harness, ROOT);
    assert!(kept.iter().map(TrailRow::bytes).sum::<u64>() < 600 << 10);
    assert!(kept[0].note.text == "earlier" && kept[1].dropped.is_some() && kept.last().unwrap().note.text == "latest");
}

#[test]
fn queue_of_security_events_is_bounded() {
    let (mut harness, _) = Harness::bootstrapped();
    let event = Note { is_security_event: true, ..note(ROOT, &"x".repeat(NOTE_TEXT_BYTES_MAX)) };
    record_all(&mut harness, vec![event; 40]);
    let events = harness.get::<SecurityEventsRow>(&()).unwrap();
    assert!(events.count == 40 && events.latest.len() == SECURITY_EVENTS_MAX && events.weight() < 32 << 10);
}

#[test]
fn new_salt_rejects_the_writes_that_a_session_was_authorized_for() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let of_root_key = guards::guard(&harness, bucket);
    let of_session = Guard { entities: vec![ROOT], ..of_root_key.clone() };
    assert!(guards::passes(&mut harness, &of_session));
    assert_eq!(harness.one(GATEWAY, Operation::ReplaceCredentialSalt([1; 32].into())), Outcome::Done);
    assert!(!guards::passes(&mut harness, &of_session) && guards::passes(&mut harness, &of_root_key));
    let renewed = Guard { decided_at: harness.index, ..of_session };
    assert!(guards::passes(&mut harness, &renewed));
}
