//! Records ended sessions and prevents quarantined chunks from being condemned. See [`crate::rows::quarantine`].

use cairn_core::{LogIndex, SessionId, WriteId};

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction};
use crate::arithmetic::Arithmetic;
use crate::outcome::{Outcome, Rejection};
use crate::rows::quarantine::{
    ENDED_SESSIONS_MAX, EndedSessionRow, EndedSessionSlotRow, QuarantineRow, first_counter_after_renewal,
};
use crate::rows::session::SessionRow;

/// Records the end of a session. If the session ended itself, the metadata has all its commits, so none of its chunks is
/// quarantined.
pub(crate) fn record_end(
    rows: &mut Transaction<'_>,
    id: SessionId,
    session: &SessionRow,
    by_itself: bool,
) -> Result<(), Stop> {
    let unseen_from = first_counter_after_renewal(session.registered, LogIndex(session.renewed.0.plus(1)?));
    let row = EndedSessionRow {
        registered: session.registered,
        settled_below: if by_itself { u64::MAX } else { session.write_watermark },
        unseen_from: unseen_from.unwrap_or(u64::MAX),
    };
    remember(rows, id, row)
}

/// Rejects a write whose unreferenced chunks are quarantined.
pub(crate) fn check(rows: &mut Transaction<'_>, write: WriteId) -> Result<(), Stop> {
    if rows.get::<SessionRow>(&write.session)?.is_some() {
        return Ok(());
    }
    let ended = rows.get::<EndedSessionRow>(&write.session)?;
    match state(rows)?.reason(ended.as_deref(), write.counter) {
        Some(_) => Err(Rejection::Quarantined.into()),
        None => Ok(()),
    }
}

/// Records that the proposer has found signs of a metadata rollback. Its own session began after the rollback, so only the
/// sessions registered before it can have lost commits.
pub(crate) fn suspect_rollback(rows: &mut Transaction<'_>, context: &Context<'_>) -> Result<Outcome, Stop> {
    let proposer = context.session.ok_or(Rejection::SessionEnded)?;
    let registered = rows.get::<SessionRow>(&proposer)?.ok_or(Rejection::SessionEnded)?.registered;
    record_rollback(rows, registered).map(|()| Outcome::Done)
}

/// Records that the sessions registered before this index may have committed writes that the metadata does not have.
pub(crate) fn record_rollback(rows: &mut Transaction<'_>, before: LogIndex) -> Result<(), Stop> {
    let state = state(rows)?;
    rows.put(&(), QuarantineRow { rollback_before: state.rollback_before.max(before), ..state })
}

/// Turns the quarantined chunks of a session, up to and including a write, into ordinary orphans.
pub(crate) fn purge(rows: &mut Transaction<'_>, last: WriteId) -> Result<Outcome, Stop> {
    if rows.get::<SessionRow>(&last.session)?.is_some() {
        return Err(Rejection::Conflict.into());
    }
    // An unknown session gets the default row, under which its writes after `last` stay in quarantine.
    let row = rows.get::<EndedSessionRow>(&last.session)?.map_or_else(EndedSessionRow::default, |row| *row);
    let settled_below = row.settled_below.max(last.counter.saturating_add(1));
    remember(rows, last.session, EndedSessionRow { settled_below, ..row })?;
    Ok(Outcome::Done)
}

/// Writes the record of an ended session. At most `ENDED_SESSIONS_MAX` are kept, so a new record can evict the oldest.
fn remember(rows: &mut Transaction<'_>, session: SessionId, row: EndedSessionRow) -> Result<(), Stop> {
    if rows.get::<EndedSessionRow>(&session)?.is_none() {
        let state = state(rows)?;
        if let Some(oldest) = rows.get::<EndedSessionSlotRow>(&state.next_slot)? {
            rows.remove::<EndedSessionRow>(&oldest.session)?;
        }
        rows.put(&state.next_slot, EndedSessionSlotRow { session })?;
        rows.put(&(), QuarantineRow { next_slot: state.next_slot.plus(1)? % ENDED_SESSIONS_MAX, ..state })?;
    }
    rows.put(&session, row)
}

fn state(rows: &mut Transaction<'_>) -> Result<QuarantineRow, Stop> {
    Ok(rows.get::<QuarantineRow>(&())?.map_or_else(QuarantineRow::default, |row| *row))
}
