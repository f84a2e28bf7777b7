//! Plans the steps of rewinds and forks. A step only names keys; the state machine reads their rows when it applies the step.
//!
//! The cursor in the job's row is text, and empty at the start:
//!
//! ```text
//! rewind  PASS [DiffStart]   PASS is "-" for the keys that shrink or disappear, then "+" for the others
//! fork    VERSION "/" KEY    the last version that was examined
//! ```

use cairn_core::BucketId;
use cairn_metadata::View;
use cairn_metadata::query::{self, DiffEntry, DiffRequest, VersionEntry, VersionRequest, VersionStart};
use cairn_repair::scan::damaged;
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::job::{JobKind, JobRow, JobState};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::{Row, RowError};

/// Limited, because other requests wait while a step is applied. With the longest keys, a step is half the size of the largest
/// proposal.
const KEYS_PER_STEP: usize = 500;

/// The operations for a page of keys, and the cursor of the next page, if there is one.
type Page = (Vec<HistoryChange>, Option<String>);

/// The next proposal of a bucket's rewind or fork. Empty if the job has ended or must wait for space or a recovery.
pub(super) fn next_step(view: &View, bucket: BucketId) -> Result<Vec<HistoryChange>, RowError> {
    let Some(job) = JobRow::get(view, &bucket)?.filter(|job| job.state == JobState::Running) else {
        return Ok(Vec::new());
    };
    if job.awaits_recovery(view)? {
        return Ok(Vec::new());
    }
    let is_full = ClusterRow::get(view, &())?.is_some_and(|cluster| !cluster.full_nodes().is_empty());
    let cursor = str::from_utf8(&job.cursor).map_err(|_| invalid_cursor(bucket))?;
    let (mut changes, cursor) = match &job.kind {
        JobKind::Rewind { prefix } if job.administrator || !is_full => rewind_page(view, bucket, &job, prefix, cursor)?,
        JobKind::Fork { .. } if !is_full => fork_page(view, bucket, &job, cursor)?,
        _ => return Ok(Vec::new()),
    };
    changes.push(HistoryChange::AdvanceJob { step: job.step, cursor: cursor.map(|text| text.into_bytes().into()) });
    Ok(changes)
}

fn invalid_cursor(bucket: BucketId) -> RowError {
    damaged(&JobRow::key(&bucket), "job cursor")
}

/// Plans one page of a rewind. A first pass reverts the keys that shrink, and a second pass the others, so that the bucket's
/// quota refuses a key only if the final size exceeds it.
fn rewind_page(view: &View, bucket: BucketId, job: &JobRow, prefix: &str, cursor: &str) -> Result<Page, RowError> {
    let (pass, start) = cursor.split_at_checked(1).unwrap_or(("-", ""));
    let start_after = (!start.is_empty()).then(|| start.parse()).transpose().map_err(|_| invalid_cursor(bucket))?;
    let from = job.id.index;
    let to = job.index;
    let administrator = job.administrator;
    let page =
        query::diff(view, &DiffRequest { bucket, from, to, administrator, prefix, start_after, limit: KEYS_PER_STEP })?;
    let size = |row: &Option<ObjectRow>| row.as_ref().map(|row| row.usage().bytes);
    let is_in_pass = |entry: &DiffEntry| (size(&entry.to) < size(&entry.from)) == (pass == "-");
    let revert = |entry: DiffEntry| HistoryChange::RevertKey { step: job.step, key: entry.key };
    let cursor = page.next.map(|next| format!("{pass}{next}")).or_else(|| (pass == "-").then(|| "+".to_owned()));
    Ok((page.entries.into_iter().filter(is_in_pass).map(revert).collect(), cursor))
}

fn fork_page(view: &View, fork: BucketId, job: &JobRow, cursor: &str) -> Result<Page, RowError> {
    let parse = || {
        let (version, key) = cursor.split_once('/')?;
        Some(VersionStart::Version { key: key.to_owned(), version: version.parse().ok()? })
    };
    let start_after = (!cursor.is_empty()).then(|| parse().ok_or_else(|| invalid_cursor(fork))).transpose()?;
    let bucket = job.source(fork);
    let request = VersionRequest { bucket, prefix: "", delimiter: None, start_after, limit: KEYS_PER_STEP };
    let page = query::list_versions(&view.at(bucket, job.index, job.administrator), &request)?;
    let copy = |entry| match entry {
        VersionEntry::Version { key, row, .. } => {
            HistoryChange::CopyVersion { step: job.step, key, version: row.version }
        }
        VersionEntry::CommonPrefix(_) => unreachable!("the listing has no delimiter"),
    };
    let cursor = page.next.map(|next| match next {
        VersionStart::Version { key, version } => format!("{version}/{key}"),
        _ => unreachable!("a listing without a delimiter ends at a version"),
    });
    Ok((page.entries.into_iter().map(copy).collect(), cursor))
}
