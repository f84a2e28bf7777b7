//! Finds the row that a version had when it was removed.

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId};
use cairn_state_machine::row::prefix_end;
use cairn_state_machine::rows::history::{NEWEST, PastId, PastRow};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::{Cursor, Row, RowError, RowSource};

/// Finds the last row of a removed version, given an `earlier` row of that version. History keeps the last row at least as long
/// as the earlier ones.
///
/// A key can have any number of past rows, so this uses a binary search. It can return `None` while the history is being purged,
/// or if the version became the newest a second time and the rows in between have expired.
pub fn last_row<S: RowSource + ?Sized>(
    rows: &S,
    bucket: BucketId,
    key: &ObjectKey,
    earlier: &ObjectRow,
) -> Result<Option<ObjectRow>, RowError> {
    // The latest past row written at or before `since`: of the noncurrent version `older`, or of the newest version if that is
    // `None`.
    let written_by = |older, since| -> Result<Option<PastRow>, RowError> {
        let at = |since| PastRow::key(&(bucket, key.clone(), PastId { older, since }));
        let found = Cursor::over(rows, &at(since), prefix_end(&at(position(0)))).advance()?;
        found.map(|(key, value)| PastRow::decode(&key, &value)).transpose()
    };
    let start = match written_by(Some(earlier.version), NEWEST)? {
        Some(past) if past.removed => return Ok(Some(past.row)),
        Some(past) => past.until.max(earlier.revision()),
        None => earlier.revision(),
    };
    // The version was its key's newest from `start` until its removal. Search those rows for the one that is marked as removed.
    // Most versions are never modified, so probe `start` first.
    let Some(latest) = written_by(None, NEWEST)? else { return Ok(None) };
    let mut candidates = number(start)..number(latest.row.revision()) + 1;
    let mut probe = candidates.start;
    while !candidates.is_empty() {
        match written_by(None, position(probe))?.filter(|past| past.row.revision() >= start) {
            Some(past) if past.row.version != earlier.version => candidates.end = number(past.row.revision()),
            Some(past) if past.removed => return Ok(Some(past.row)),
            _ => candidates.start = probe + 1,
        }
        probe = candidates.start.midpoint(candidates.end);
    }
    Ok(None)
}

fn number(position: VersionId) -> u128 {
    (u128::from(position.index.0) << u16::BITS) | u128::from(position.ordinal)
}

fn position(number: u128) -> VersionId {
    VersionId { index: LogIndex((number >> u16::BITS) as u64), ordinal: number as u16 }
}
