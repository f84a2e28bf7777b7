//! An object's replication status (`docs/design/replication.md`).

use cairn_metadata::query::{self, ReplicationStatus};
use cairn_objects::ObjectVersion;
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::{Row, RowError};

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
