//! Sessions and leases.
//!
//! ```text
//! (absent) --RegisterSession--> alive --RenewSession--> alive
//!                                 |
//!                                 +--EndSession, by the session itself--------------> ended
//!                                 +--EndSession, from outside, naming last renewal--> ended
//! ```
//!
//! An ended session never returns. A lease is released only when its session ends; the state machine expires nothing by
//! time.

use cairn_core::{LogIndex, NodeId, SessionId, WriteId};

use crate::apply::context::Context;
use crate::apply::quarantine;
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::outcome::{Outcome, Rejection};
use crate::row::{Row, Table};
use crate::rows::session::{Lease, LeaseRow, SESSION_SLOTS, SessionKind, SessionRow, SlotRow};
use crate::rows::spent::SpentWriteRow;
use crate::rows::topology::NodeRow;

/// Spent-write rows deleted per operation. A session usually has a handful; the next renewal deletes any remainder.
const SPENT_BATCH_MAX: usize = 1024;

pub(crate) fn register(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: SessionId,
    kind: SessionKind,
    node: NodeId,
) -> Result<Outcome, Stop> {
    if rows.get::<NodeRow>(&node)?.is_none() {
        return Err(unknown("node"));
    }
    if let Some(row) = rows.get::<SessionRow>(&id)? {
        return if row.kind == kind && row.node == node {
            Ok(Outcome::Done)
        } else {
            Err(malformed("the session id is already in use"))
        };
    }
    let row = SessionRow {
        kind,
        node,
        registered: context.index,
        renewed: context.index,
        write_watermark: 0,
        // The session opens no view before its registration is applied, so it never reads at a lower index.
        read_watermark: context.index,
        completed_below: 0,
    };
    rows.put(&id, row)?;
    Ok(Outcome::Done)
}

pub(crate) fn renew(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: SessionId,
    write_watermark: u64,
    read_watermark: LogIndex,
) -> Result<Outcome, Stop> {
    let row = rows.get::<SessionRow>(&id)?.ok_or(Rejection::SessionEnded)?;
    if read_watermark > context.index {
        return Err(malformed("the read watermark is ahead of the log"));
    }
    let write_watermark = row.write_watermark.max(write_watermark);
    let read_watermark = row.read_watermark.max(read_watermark);
    rows.put(&id, SessionRow { renewed: context.index, write_watermark, read_watermark, ..(*row).clone() })?;
    drop_spent(rows, id, write_watermark, SPENT_BATCH_MAX)?;
    Ok(Outcome::Done)
}

pub(crate) fn end(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: SessionId,
    last_renewal: Option<LogIndex>,
) -> Result<Outcome, Stop> {
    let row = rows.get::<SessionRow>(&id)?.ok_or(Rejection::SessionEnded)?;
    match last_renewal {
        Some(seen) if seen != row.renewed => return Err(Rejection::Conflict.into()),
        Some(_) => {}
        None if context.session == Some(id) => {}
        None => return Err(malformed("ending another session requires its last renewal index")),
    }
    rows.remove::<SessionRow>(&id)?;
    quarantine::record_end(rows, id, &row, last_renewal.is_none())?;
    let slots_max = usize::try_from(SESSION_SLOTS).expect("1,024 fits");
    for key in rows.keys::<SlotRow>(&prefix(Table::Slot, id), slots_max)? {
        rows.remove_at::<SlotRow>(&key)?;
    }
    // Delete the session's spent-write rows, which are obsolete now that it cannot commit. Some are left over only if it dropped
    // more than `SPENT_BATCH_MAX` stripes since its last renewal, and those are harmless.
    drop_spent(rows, id, u64::MAX, SPENT_BATCH_MAX)?;
    for lease in [Lease::Repair, Lease::Events] {
        if rows.get::<LeaseRow>(&lease)?.is_some_and(|row| row.holder == id) {
            rows.remove::<LeaseRow>(&lease)?;
        }
    }
    Ok(Outcome::Done)
}

pub(crate) fn take_lease(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    lease: Lease,
    session: SessionId,
) -> Result<Outcome, Stop> {
    check_alive(rows, session)?;
    match rows.get::<LeaseRow>(&lease)? {
        Some(row) if row.holder == session => Ok(Outcome::Done),
        Some(_) => Err(Rejection::LeaseHeld.into()),
        None => {
            rows.put(&lease, LeaseRow { holder: session, since: context.index })?;
            Ok(Outcome::Done)
        }
    }
}

/// Rejects the operation unless its proposer holds the lease.
pub(crate) fn check_lease(rows: &mut Transaction<'_>, context: &Context<'_>, lease: Lease) -> Result<(), Stop> {
    let is_held = rows.get::<LeaseRow>(&lease)?.is_some_and(|row| Some(row.holder) == context.session);
    if is_held { Ok(()) } else { Err(Rejection::LeaseHeld.into()) }
}

pub(crate) fn check_alive(rows: &mut Transaction<'_>, id: SessionId) -> Result<(), Stop> {
    rows.get::<SessionRow>(&id)?.map(|_| ()).ok_or_else(|| Rejection::SessionEnded.into())
}

/// Rejects a write that its session can no longer commit (invariant 6).
pub(crate) fn check_write(rows: &mut Transaction<'_>, write: WriteId) -> Result<(), Stop> {
    let row = rows.get::<SessionRow>(&write.session)?.ok_or(Rejection::SessionEnded)?;
    if write.counter < row.write_watermark { Err(Rejection::StaleWrite.into()) } else { Ok(()) }
}

/// Whether a session could still commit the write. If so, its chunks must not be condemned (invariant 7).
pub(crate) fn can_commit(rows: &mut Transaction<'_>, write: WriteId) -> Result<bool, Stop> {
    let row = rows.get::<SessionRow>(&write.session)?;
    Ok(row.is_some_and(|row| write.counter >= row.write_watermark))
}

fn drop_spent(rows: &mut Transaction<'_>, id: SessionId, below: u64, step: usize) -> Result<(), Stop> {
    for (key, _) in rows.first::<SpentWriteRow>(&prefix(Table::SpentWrite, id), step)? {
        let write = SpentWriteRow::parse_key(&key)?;
        if write.counter >= below {
            break;
        }
        rows.remove_at::<SpentWriteRow>(&key)?;
    }
    Ok(())
}

fn prefix(table: Table, id: SessionId) -> [u8; 9] {
    let mut prefix = [0; 9];
    prefix[0] = table as u8;
    prefix[1..].copy_from_slice(&id.to_bytes());
    prefix
}
