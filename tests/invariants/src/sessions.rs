//! Checks session state and row sizes.

use crate::Loaded;
use cairn_state_machine::rows::session::SESSION_SLOTS;

/// Checks that leases and deduplication slots belong to live sessions, that each slot's request number is within its session's
/// window, and that no stripe has all its chunks from a spent write (one that became garbage).
pub(crate) fn session_state_is_consistent(rows: &Loaded, violations: &mut Vec<String>) {
    for lease in &rows.leases {
        if !rows.sessions.contains_key(&lease.holder) {
            violations.push(format!("a lease is held by {:?}, which has ended", lease.holder));
        }
    }
    for ((session, slot), row) in &rows.slots {
        match rows.sessions.get(session) {
            None => violations.push(format!("{session:?} has ended but has a slot")),
            Some(session) if row.number.saturating_sub(session.completed_below) >= SESSION_SLOTS => {
                violations.push(format!("slot {slot} holds request {}, above the window", row.number));
            }
            Some(_) => {}
        }
        if row.number % SESSION_SLOTS != u64::from(*slot) {
            violations.push(format!("slot {slot} of {session:?} holds request {}", row.number));
        }
    }
    // A spent write's row may outlive its session, so check only that the write's stripe no longer exists.
    for write in rows.spent.keys() {
        if rows.stripes.contains_key(&cairn_core::StripeId(*write))
            && rows.stripes[&cairn_core::StripeId(*write)].positions.iter().all(|placed| placed.write == *write)
        {
            violations.push(format!("{write:?} is spent but its stripe still exists"));
        }
    }
}

/// Each ended session's record has exactly one slot in a fixed-size ring buffer, which bounds the number of records.
pub(crate) fn ended_sessions_are_bounded(rows: &Loaded, violations: &mut Vec<String>) {
    let mut in_slots: Vec<_> = rows.ended_session_slots.values().map(|slot| slot.session).collect();
    in_slots.sort_unstable();
    if !in_slots.iter().eq(rows.ended_sessions.keys()) {
        violations.push(format!("{} ended sessions do not match {} slots", rows.ended_sessions.len(), in_slots.len()));
    }
}

/// No row is longer than what one operation may write.
pub(crate) fn rows_are_bounded(rows: &Loaded, violations: &mut Vec<String>) {
    violations.extend(rows.oversized.iter().map(|(key, bytes)| format!("row {key} has {bytes} bytes")));
}
