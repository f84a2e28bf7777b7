//! Chunks that a rollback may have orphaned are condemned only after an operator has purged them.

use cairn_core::ChunkName;
use cairn_state_machine::rows::quarantine::{
    ENDED_SESSIONS_MAX, EndedSessionRow, QuarantineRow, first_counter_after_renewal, quarantine_reason,
};
use cairn_state_machine::rows::session::SessionRow;

use super::*;

const UNKNOWN: SessionId = SessionId(0x77);

/// Proposes to condemn a chunk, and returns whether the quarantine prevented that. Also checks that `quarantine_reason` predicts
/// the result.
pub(super) fn is_quarantined(harness: &mut Harness, session: SessionId, counter: u64) -> bool {
    let write = WriteId { session, counter };
    let predicted = quarantine_reason(&harness.rows, write).unwrap().is_some();
    let chunk = ChunkName { stripe: StripeId(write), position: 0, write };
    let outcome = harness.one(REPAIR, Operation::Condemn { chunk, drive: DriveId(0) });
    assert_eq!(outcome, if predicted { Outcome::Rejected(Rejection::Quarantined) } else { Outcome::Done });
    predicted
}

pub(super) fn register(harness: &mut Harness, id: SessionId) {
    assert_eq!(
        harness.without_session(Operation::RegisterSession { id, kind: SessionKind::Gateway, node: NODE }),
        Outcome::Done
    );
}

/// Ends a session without its cooperation, as a node does with its old sessions when it starts after a crash.
pub(super) fn expire(harness: &mut Harness, id: SessionId) -> SessionRow {
    let row = harness.get::<SessionRow>(&id).unwrap();
    assert_eq!(harness.without_session(Operation::EndSession { id, last_renewal: Some(row.renewed) }), Outcome::Done);
    row
}

pub(super) fn purge(harness: &mut Harness, session: SessionId, counter: u64) -> Outcome {
    harness.one(REPAIR, Operation::PurgeQuarantine(WriteId { session, counter }))
}

#[test]
fn purge_releases_only_the_named_session_up_to_the_named_write() {
    let (mut harness, _) = Harness::bootstrapped();
    assert!(is_quarantined(&mut harness, UNKNOWN, 5));
    assert_eq!(harness.garbage(), []);
    assert_eq!(purge(&mut harness, UNKNOWN, 5), Outcome::Done);
    assert!(!is_quarantined(&mut harness, UNKNOWN, 5));
    assert!(is_quarantined(&mut harness, UNKNOWN, 6));
    assert!(is_quarantined(&mut harness, SessionId(0x78), 5));
}

#[test]
fn purge_of_a_live_session_is_rejected() {
    let (mut harness, _) = Harness::bootstrapped();
    assert_eq!(purge(&mut harness, GATEWAY, 5), Outcome::Rejected(Rejection::Conflict));
}

#[test]
fn orphans_of_a_crashed_session_need_no_operator() {
    let (mut harness, _) = Harness::bootstrapped();
    harness.renew(GATEWAY, 10);
    let row = expire(&mut harness, GATEWAY);
    let after_last_renewal = first_counter_after_renewal(row.registered, row.renewed).unwrap() + 1000;
    for counter in [9, 10, after_last_renewal] {
        assert!(!is_quarantined(&mut harness, GATEWAY, counter));
    }
}

#[test]
fn write_after_a_lost_renewal_is_quarantined() {
    let (mut harness, _) = Harness::bootstrapped();
    harness.renew(GATEWAY, 10);
    let row = expire(&mut harness, GATEWAY);
    let counter = first_counter_after_renewal(row.registered, LogIndex(row.renewed.0 + 1)).unwrap();
    assert!(is_quarantined(&mut harness, GATEWAY, counter));
}

#[test]
fn suspected_rollback_quarantines_the_last_writes_of_older_sessions() {
    let (mut harness, _) = Harness::bootstrapped();
    let [closed, restarted, later] = [1, 2, 3].map(SessionId);
    register(&mut harness, closed);
    assert_eq!(harness.one(closed, Operation::EndSession { id: closed, last_renewal: None }), Outcome::Done);
    harness.renew(GATEWAY, 10);
    register(&mut harness, restarted);
    assert_eq!(harness.one(restarted, Operation::SuspectRollback), Outcome::Done);
    register(&mut harness, later);
    expire(&mut harness, GATEWAY);
    expire(&mut harness, later);
    assert!(is_quarantined(&mut harness, GATEWAY, 10));
    assert!(!is_quarantined(&mut harness, GATEWAY, 9), "this write is below the session's watermark");
    assert!(!is_quarantined(&mut harness, closed, 10), "the metadata has the whole history of this session");
    assert!(!is_quarantined(&mut harness, later, 10), "this session began after the rollback");
}

#[test]
fn full_ring_forgets_the_oldest_session_and_quarantines_its_orphans() {
    let (mut harness, _) = Harness::bootstrapped();
    expire(&mut harness, GATEWAY);
    let nearly_round = QuarantineRow { next_slot: ENDED_SESSIONS_MAX - 1, ..QuarantineRow::default() };
    harness.rows.apply([(QuarantineRow::key(&()), Some(nearly_round.encode()))]);
    for id in [1, 2].map(SessionId) {
        assert!(harness.get::<EndedSessionRow>(&GATEWAY).is_some());
        register(&mut harness, id);
        expire(&mut harness, id);
    }
    assert!(is_quarantined(&mut harness, GATEWAY, 1));
    assert!(!is_quarantined(&mut harness, SessionId(1), 1));
}
