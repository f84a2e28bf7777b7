//! Chunks that a rollback may have orphaned are condemned only after an operator has purged them.

use cairn_core::ChunkName;

use super::*;
use crate::rows::quarantine::{
    ENDED_SESSIONS_MAX, EndedSessionRow, QuarantineRow, first_counter_after_renewal, quarantine_reason,
};
use crate::rows::session::SessionRow;

const UNKNOWN: SessionId = SessionId(0x77);

/// Proposes to condemn a chunk, and checks that readers of the rows predict the outcome.
pub(super) fn is_quarantined(lab: &mut Lab, session: SessionId, counter: u64) -> bool {
    let write = WriteId { session, counter };
    let predicted = quarantine_reason(&lab.rows, write).unwrap().is_some();
    let chunk = ChunkName { stripe: StripeId(write), position: 0, write };
    let outcome = lab.one(REPAIR, Operation::Condemn { chunk, drive: DriveId(0) });
    assert_eq!(outcome, if predicted { Outcome::Refused(Refusal::Quarantined) } else { Outcome::Done });
    predicted
}

pub(super) fn register(lab: &mut Lab, id: SessionId) {
    assert_eq!(lab.alone(Operation::RegisterSession { id, kind: SessionKind::Gateway, node: NODE }), Outcome::Done);
}

/// Ends a session from outside, as the start after a crash does.
pub(super) fn expire(lab: &mut Lab, id: SessionId) -> SessionRow {
    let row = lab.get::<SessionRow>(&id).unwrap();
    assert_eq!(lab.alone(Operation::EndSession { id, last_renewal: Some(row.renewed) }), Outcome::Done);
    row
}

pub(super) fn purge(lab: &mut Lab, session: SessionId, counter: u64) -> Outcome {
    lab.one(REPAIR, Operation::PurgeQuarantine(WriteId { session, counter }))
}

#[test]
fn purge_releases_only_the_named_session_up_to_the_named_write() {
    let (mut lab, _) = Lab::formed();
    assert!(is_quarantined(&mut lab, UNKNOWN, 5));
    assert_eq!(lab.garbage(), []);
    assert_eq!(purge(&mut lab, UNKNOWN, 5), Outcome::Done);
    assert!(!is_quarantined(&mut lab, UNKNOWN, 5));
    assert!(is_quarantined(&mut lab, UNKNOWN, 6));
    assert!(is_quarantined(&mut lab, SessionId(0x78), 5));
}

#[test]
fn purge_of_a_live_session_is_rejected() {
    let (mut lab, _) = Lab::formed();
    assert_eq!(purge(&mut lab, GATE, 5), Outcome::Refused(Refusal::Changed));
}

#[test]
fn orphans_of_a_crashed_session_need_no_operator() {
    let (mut lab, _) = Lab::formed();
    lab.renew(GATE, 10);
    let row = expire(&mut lab, GATE);
    let after_last_renewal = first_counter_after_renewal(row.registered, row.renewed).unwrap() + 1000;
    for counter in [9, 10, after_last_renewal] {
        assert!(!is_quarantined(&mut lab, GATE, counter));
    }
}

#[test]
fn write_after_a_lost_renewal_is_quarantined() {
    let (mut lab, _) = Lab::formed();
    lab.renew(GATE, 10);
    let row = expire(&mut lab, GATE);
    let counter = first_counter_after_renewal(row.registered, LogIndex(row.renewed.0 + 1)).unwrap();
    assert!(is_quarantined(&mut lab, GATE, counter));
}

#[test]
fn suspected_rollback_quarantines_the_last_writes_of_older_sessions() {
    let (mut lab, _) = Lab::formed();
    let [closed, restarted, later] = [1, 2, 3].map(SessionId);
    register(&mut lab, closed);
    assert_eq!(lab.one(closed, Operation::EndSession { id: closed, last_renewal: None }), Outcome::Done);
    lab.renew(GATE, 10);
    register(&mut lab, restarted);
    assert_eq!(lab.one(restarted, Operation::SuspectRollback), Outcome::Done);
    register(&mut lab, later);
    expire(&mut lab, GATE);
    expire(&mut lab, later);
    assert!(is_quarantined(&mut lab, GATE, 10));
    assert!(!is_quarantined(&mut lab, GATE, 9), "this write is below the session's watermark");
    assert!(!is_quarantined(&mut lab, closed, 10), "the metadata has the whole history of this session");
    assert!(!is_quarantined(&mut lab, later, 10), "this session began after the rollback");
}

#[test]
fn full_ring_forgets_the_oldest_session_and_quarantines_its_orphans() {
    let (mut lab, _) = Lab::formed();
    expire(&mut lab, GATE);
    let nearly_round = QuarantineRow { next_slot: ENDED_SESSIONS_MAX - 1, ..QuarantineRow::default() };
    lab.rows.apply([(QuarantineRow::key(&()), Some(nearly_round.encode()))]);
    for id in [1, 2].map(SessionId) {
        assert!(lab.get::<EndedSessionRow>(&GATE).is_some());
        register(&mut lab, id);
        expire(&mut lab, id);
    }
    assert!(is_quarantined(&mut lab, GATE, 1));
    assert!(!is_quarantined(&mut lab, SessionId(1), 1));
}
