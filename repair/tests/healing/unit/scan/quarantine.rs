//! Tests of `scan::quarantine`.

use cairn_core::{SessionId, WriteId};
use cairn_repair::scan::quarantine::{Quarantine, SESSIONS_MAX};
use cairn_state_machine::rows::quarantine::EndedSessionRow;
use cairn_state_machine::{MapRows, Row};

fn write(session: u64, counter: u64) -> WriteId {
    WriteId { session: SessionId(session), counter }
}

#[test]
fn session_that_began_during_the_scan_is_not_reported() {
    let (mut rows, mut found) = (MapRows::default(), Quarantine::default());
    assert!(found.count(&rows, write(1, 1), 10).unwrap() && found.count(&rows, write(2, 1), 10).unwrap());
    let ended = EndedSessionRow { settled_below: u64::MAX, ..EndedSessionRow::default() };
    rows.0.insert(EndedSessionRow::key(&SessionId(1)), ended.encode());
    found.recheck(&rows).unwrap();
    assert!(found.sessions.keys().eq([&SessionId(2)]));
}

#[test]
fn full_summary_counts_its_sessions_completely() {
    let (rows, mut found) = (MapRows::default(), Quarantine::default());
    for counter in [7, 3] {
        for session in (0..2 * SESSIONS_MAX as u64).rev() {
            found.count(&rows, write(session, counter), 10).unwrap();
        }
    }
    assert!(found.incomplete && found.sessions.len() == SESSIONS_MAX);
    assert!(found.sessions.values().all(|one| (one.chunks, one.bytes, one.last_counter) == (2, 20, 7)));
}
