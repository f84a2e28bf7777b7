//! Evaluates the preconditions of conditional requests. Doing so in log order makes them atomic with the write.

use crate::apply::clock;
use crate::apply::transaction::{Stop, Transaction};
use crate::operation::{Conditions, EtagCondition};
use crate::outcome::Rejection;
use crate::rows::object::{Etag, ObjectRow};

/// Checks `conditions` against the selected version. A delete marker counts as absent.
pub(crate) fn check_conditions(
    rows: &mut Transaction<'_>,
    conditions: &Conditions,
    row: Option<&ObjectRow>,
) -> Result<(), Stop> {
    if conditions.is_empty() {
        return Ok(());
    }
    // Only a gateway of release 0.3.0 proposes a stamp, for a write from a source of release 0.2.0. Reject the write if its stamp
    // is older than the local row's, so that it does not overwrite what a client has written here.
    if let Some((stamp, row)) = conditions.replica.zip(row)
        && stamp < row.corrected_stamp(&*clock::read(rows)?)
    {
        return Err(Rejection::Superseded.into());
    }
    // If a client here has copied a replica, the copy still names the source, and a source on release 0.2.0 takes it for its own.
    // After the rejection above, it retries with a current stamp. Reject that retry too, so that the client's copy survives.
    if conditions.replica.is_some() && row.is_some_and(|row| row.names_source() && !row.is_replica()) {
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
