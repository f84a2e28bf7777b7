//! Evaluates the preconditions of conditional requests. Doing so in log order makes them atomic with the write.

use crate::apply::clock;
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction};
use crate::operation::{Conditions, EtagCondition};
use crate::outcome::Rejection;
use crate::rows::object::{Etag, ObjectRow};

/// Checks `conditions` against the selected version. A delete marker counts as absent.
pub(crate) fn check_conditions(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    conditions: &Conditions,
    row: Option<&ObjectRow>,
) -> Result<(), Stop> {
    if conditions.is_empty() {
        return Ok(());
    }
    // Reject a replicated write that is older than the local row, even in version 12. After a failover, a source on release 0.2.0
    // may send its backlog without comparing dates, and must not overwrite what a client has written here.
    if let Some((stamp, row)) = conditions.replica.zip(row)
        && stamp < row.corrected_stamp(&*clock::read(rows)?)
    {
        return Err(Rejection::Superseded.into());
    }
    // A source of release 0.2.0 mistakes a client's copy of a replica for its own replica, and retries with a current stamp.
    // Reject that retry too.
    if conditions.replica.is_some()
        && !context.has_stamps()
        && row.is_some_and(|row| row.names_source() && !row.is_replica())
    {
        return Err(Rejection::Superseded.into());
    }
    let existing = row.and_then(|row| Some((row, row.object()?.0)));
    let Some((row, attributes)) = existing else {
        let requires_object = conditions.if_match.is_some()
            || conditions.size.is_some()
            || conditions.modified.is_some()
            || conditions.revision.is_some();
        return if requires_object { Err(Rejection::NoSuchKey.into()) } else { Ok(()) };
    };
    let holds = conditions.if_match.as_ref().is_none_or(|wanted| etag_matches(wanted, &attributes.etag))
        && conditions.if_none_match.as_ref().is_none_or(|unwanted| !etag_matches(unwanted, &attributes.etag))
        && conditions.revision.is_none_or(|revision| revision == row.revision())
        && conditions.size.is_none_or(|size| size == attributes.size)
        && conditions
            .modified
            .is_none_or(|time| time.as_millis() / 1000 == row.modified.displayed().as_millis() / 1000);
    if holds { Ok(()) } else { Err(Rejection::PreconditionFailed.into()) }
}

fn etag_matches(condition: &EtagCondition, etag: &Etag) -> bool {
    match condition {
        EtagCondition::Any => true,
        EtagCondition::OneOf(etags) => etags.contains(etag),
    }
}
