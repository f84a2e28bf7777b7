//! Exactly-once execution: a session numbers its requests, and a retry gets the stored outcomes.
//!
//! ```text
//! number      completed                 window                       too far ahead
//!        ------------------------|--------------------------|---------------------->
//!             OutsideWindow      lowest pending         + 1,024    OutsideWindow
//!                                in its slot: return the stored outcomes
//!                                otherwise: apply it and store the outcomes
//! ```
//!
//! A request's slot is its number modulo 1,024. Each request carries the lowest pending number, which never decreases,
//! so a slot is reused only after its previous request has completed.

use minicbor::bytes::ByteVec;

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{apply_operation, atomic, trail};
use crate::batch::{PROPOSAL_OPERATIONS_MAX, Proposal, RequestId};
use crate::operation::{OPERATION_BYTES_MAX, Operation};
use crate::outcome::{Outcome, Rejection};
use crate::row::{Row, read_cbor, write_cbor};
use crate::rows::session::{SESSION_SLOTS, SessionRow, SlotRow};
use crate::source::RowError;

pub(crate) fn reject_all(proposal: &Proposal, rejection: &Rejection) -> Vec<Outcome> {
    proposal.operations.iter().map(|_| Outcome::Rejected(rejection.clone())).collect()
}

/// Applies a proposal, or returns its stored outcomes if it is a duplicate.
pub(crate) fn apply_proposal(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    proposal: &Proposal,
) -> Result<Vec<Outcome>, RowError> {
    if proposal.operations.len() > PROPOSAL_OPERATIONS_MAX {
        return Ok(reject_all(proposal, &Rejection::TooLarge));
    }
    let Some(request) = proposal.request else {
        return apply_all(rows, context, proposal);
    };
    rows.begin();
    match admit(rows, request) {
        Ok(None) => rows.commit(),
        Ok(Some(stored)) => return Ok(stored),
        Err(Stop::Rows(error)) => {
            rows.defer_if_busy(error)?;
            // The session's rows are not cached, so this attempt will be discarded. Run the operations only to find the rows that
            // they need, and do not store their outcomes, because the request was not checked against the window.
            return apply_all(rows, context, proposal);
        }
        Err(Stop::Rejected(rejection)) => return Ok(reject_all(proposal, &rejection)),
    }
    let mut outcomes = apply_all(rows, context, proposal)?;
    rows.begin();
    match store(rows, request, &mut outcomes) {
        Ok(()) => rows.commit(),
        Err(Stop::Rows(error)) => return Err(error),
        Err(Stop::Rejected(rejection)) => unreachable!("one slot row is within the operation limits: {rejection}"),
    }
    Ok(outcomes)
}

fn apply_all(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    proposal: &Proposal,
) -> Result<Vec<Outcome>, RowError> {
    let mut outcomes = Vec::with_capacity(proposal.operations.len());
    while let Some(operation) = proposal.operations.get(outcomes.len()) {
        context.position = outcomes.len();
        if proposal.request.is_none() && !operation.needs_no_session() {
            let reason = "this operation requires a session".into();
            outcomes.push(Outcome::Rejected(Rejection::Malformed { reason }));
        } else if let Operation::Atomic(group) = operation.unguarded() {
            atomic::apply(rows, context, group, &mut outcomes)?;
        } else {
            let outcome = apply_operation(rows, context, operation)?;
            if !matches!(outcome, Outcome::Rejected(_)) {
                trail::record(rows, context)?;
            }
            outcomes.push(outcome);
        }
    }
    Ok(outcomes)
}

/// Returns the stored outcomes of a duplicate, or `None` for a new request. Rejects a request outside the window.
pub fn admit(rows: &mut Transaction<'_>, request: RequestId) -> Result<Option<Vec<Outcome>>, Stop> {
    let RequestId { session, number, lowest_pending } = request;
    let row = rows.get::<SessionRow>(&session)?.ok_or(Rejection::SessionEnded)?;
    if number < lowest_pending {
        return Err(malformed("the request number is below its own lowest pending number"));
    }
    let completed_below = row.completed_below.max(lowest_pending);
    if number.checked_sub(completed_below).is_none_or(|ahead| ahead >= SESSION_SLOTS) {
        return Err(Rejection::OutsideWindow.into());
    }
    let key = SlotRow::key(&(session, slot(number)));
    if let Some(stored) = rows.get_at::<SlotRow>(&key)? {
        assert!(stored.number <= number, "a slot is reused only after its request has left the window");
        if stored.number == number {
            return Ok(Some(read_outcomes(&key, &stored)?));
        }
    }
    if completed_below > row.completed_below {
        rows.put(&session, SessionRow { completed_below, ..(*row).clone() })?;
    }
    Ok(None)
}

/// Stores the outcomes, unless the request ended its own session.
///
/// An outcome has about 20 bytes, but a rejection can quote names. If the row would be too large, the rejections lose their reasons.
pub fn store(rows: &mut Transaction<'_>, request: RequestId, outcomes: &mut [Outcome]) -> Result<(), Stop> {
    if rows.get::<SessionRow>(&request.session)?.is_none() {
        return Ok(());
    }
    let mut bytes = Vec::with_capacity(32 * outcomes.len());
    write_cbor(&&*outcomes, &mut bytes);
    if bytes.len() >= OPERATION_BYTES_MAX - 64 {
        for outcome in outcomes.iter_mut() {
            match outcome {
                Outcome::Rejected(rejection) => *rejection = Rejection::TooLarge,
                // Drop the foreign id, because an imported one can be long. In practice no client loses an id this way: a gateway
                // proposes attribute changes one at a time, so their outcomes fit.
                Outcome::AttributesUpdated { foreign_id, .. } => *foreign_id = None,
                _ => {}
            }
        }
        bytes.clear();
        write_cbor(&&*outcomes, &mut bytes);
    }
    let row = SlotRow { number: request.number, outcomes: ByteVec::from(bytes) };
    rows.put(&(request.session, slot(request.number)), row)
}

fn read_outcomes(key: &[u8], row: &SlotRow) -> Result<Vec<Outcome>, RowError> {
    read_cbor(&row.outcomes).map_err(|reason| RowError::Corrupt { key: crate::row::hex(key), reason })
}

fn slot(number: u64) -> u16 {
    u16::try_from(number % SESSION_SLOTS).expect("1,024 slots fit 16 bits")
}
