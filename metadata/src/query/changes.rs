//! Reads the change feed of a bucket. The cursor is validated in the same view that is then scanned, so no change is missed.

use cairn_core::{BucketId, LogIndex, VersionId};
use cairn_state_machine::rows::change::{ChangeRow, end_of};
use cairn_state_machine::rows::history::{HistoryRow, bucket_prefix};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::{Cursor, Row, RowError, RowSource, Table};

use super::cursor::SCANNED_ROWS_MAX;

#[derive(Debug, Clone)]
pub struct ChangesRequest<'a> {
    pub bucket: BucketId,
    /// `None` starts with the oldest change.
    pub after: Option<VersionId>,
    pub prefix: &'a str,
    /// The number of changes after which the page ends. A page never ends within an atomic commit, so it can be longer.
    pub limit: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesPage {
    pub changes: Vec<(VersionId, ChangeRow)>,
    /// The cursor for the next page. On the last page it advances to the end of the last applied entry, so that the cursor of an
    /// idle bucket does not expire.
    pub next: VersionId,
    pub more: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum ChangesError {
    #[error("the bucket has neither history nor a change feed")]
    NoFeed,
    #[error("the changes after this cursor are no longer kept")]
    Expired {
        /// The oldest valid cursor.
        oldest: VersionId,
    },
    #[error("the cursor is in the future")]
    Future,
    #[error("a disaster recovery has undone the changes after log index {recovered}, which this cursor includes")]
    Lost { recovered: LogIndex },
    #[error(transparent)]
    Rows(#[from] RowError),
}

/// `present` is the log index that `rows` reflect.
pub fn changes<S: RowSource + ?Sized>(
    (rows, present): (&S, LogIndex),
    request: &ChangesRequest<'_>,
) -> Result<ChangesPage, ChangesError> {
    let history = HistoryRow::get(rows, &request.bucket)?.filter(HistoryRow::records_changes);
    let oldest = history.ok_or(ChangesError::NoFeed)?.feed_start();
    let mut page = ChangesPage { changes: Vec::new(), next: request.after.unwrap_or(oldest), more: true };
    if page.next < oldest {
        return Err(ChangesError::Expired { oldest });
    }
    if page.next.index > present {
        return Err(ChangesError::Future);
    }
    if let Some(recovered) = RecoveryRow::undone(rows, page.next.index)? {
        return Err(ChangesError::Lost { recovered });
    }
    let (mut cursor, mut group, mut scanned) = (ChangeCursor::after(rows, request.bucket, page.next), None, 0);
    while let Some((position, change)) = cursor.advance()? {
        let is_full = page.changes.len() >= request.limit || scanned >= SCANNED_ROWS_MAX;
        if is_full && (group.is_none() || change.group_at(position) != group) {
            return Ok(page);
        }
        (page.next, group, scanned) = (position, change.group_at(position), scanned + 1);
        if change.key.as_str().starts_with(request.prefix) {
            page.changes.push((position, change));
        }
    }
    Ok(ChangesPage { next: end_of(present), more: false, ..page })
}

/// Reads the change rows of a bucket in order.
pub(super) struct ChangeCursor<'a, S: ?Sized>(Cursor<'a, S>);

impl<'a, S: RowSource + ?Sized> ChangeCursor<'a, S> {
    pub(super) fn after(rows: &'a S, bucket: BucketId, position: VersionId) -> Self {
        let mut cursor = Cursor::new(rows, Table::Change, &bucket_prefix(Table::Change, bucket));
        cursor.seek(Some(&ChangeRow::key_after(bucket, position)));
        Self(cursor)
    }

    pub(super) fn advance(&mut self) -> Result<Option<(VersionId, ChangeRow)>, RowError> {
        let row = self.0.advance()?;
        row.map(|(key, value)| Ok((ChangeRow::parse_key(&key)?.1, ChangeRow::decode(&key, &value)?))).transpose()
    }
}
