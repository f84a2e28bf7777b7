//! The replication stamps that a source cluster on release 0.2.0 sends, and an object's replication status (`docs/design/replication.md`).

use cairn_metadata::query::{self, ReplicationStatus};
use cairn_objects::ObjectVersion;
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::clock::STAMP_AHEAD_MS_MAX;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::replication::{Amendment, Stamp};
use cairn_state_machine::{Row, RowError};
use http::HeaderMap;
use s3s::s3_error;

use crate::context::Context;
use crate::http::headers::text;
use crate::protocol::error::GatewayError;

/// The stamp that a replicating site has sent with a write or delete, or `None` for an ordinary request. Authentication has
/// already checked that the header is signed.
pub fn stamp(headers: &HeaderMap, context: &Context) -> Result<Option<Stamp>, GatewayError> {
    let Some(sent) = text(headers, Stamp::HEADER) else { return Ok(None) };
    let invalid = |name| s3_error!(InvalidArgument, "The header {name} is malformed, or its time is in the future.");
    let latest = context.clock.wall().0.saturating_add(STAMP_AHEAD_MS_MAX);
    let mut stamp = Stamp::parse(sent).filter(|stamp| stamp.time.0 <= latest).ok_or_else(|| invalid(Stamp::HEADER))?;
    if let Some(sent) = text(headers, Amendment::HEADER) {
        stamp.amended = Some(Amendment::parse(sent).ok_or_else(|| invalid(Amendment::HEADER))?);
    }
    Ok(Some(stamp))
}

/// The value of `x-amz-replication-status`.
pub fn status(found: &ObjectVersion) -> Result<Option<&'static str>, RowError> {
    let ObjectVersion { view, bucket, key, version, .. } = found;
    // This runs for every read, so look up the version's row again only if the bucket has a replication or notification target.
    if found.at().is_some() || HistoryRow::get(view, bucket)?.is_none_or(|history| history.consumed.is_none()) {
        return Ok(None);
    }
    let Some(row) = query::version(view, *bucket, key, VersionChoice::Exactly(*version))? else { return Ok(None) };
    Ok(query::replication_status(view, (*bucket, key), &row)?.map(|status| match status {
        ReplicationStatus::Completed => "COMPLETED",
        ReplicationStatus::Pending => "PENDING",
        ReplicationStatus::Failed => "FAILED",
    }))
}
