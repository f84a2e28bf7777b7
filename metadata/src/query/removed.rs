//! Finds the row that a version had when it was removed.

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId};
use cairn_state_machine::row::prefix_end;
use cairn_state_machine::rows::history::{NEWEST, PastId, PastRow};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::{Cursor, Row, RowError, RowSource};

/// The last row of a removed version, given an `earlier` one. History keeps it as long as any other row of the version.
///
/// A client can give a key any number of past rows, so the search uses a logarithmic number of seeks. The result can be `None`
/// during a purge, and for a version that became the newest again if the rows between have expired.
pub fn last_row<S: RowSource + ?Sized>(
    rows: &S,
    bucket: BucketId,
    key: &ObjectKey,
    earlier: &ObjectRow,
) -> Result<Option<ObjectRow>, RowError> {
    // The latest past row that was written at or before a position, as an older version or as the newest.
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
    // The version was the newest from `start` until its removal. Most versions never change, so the binary search probes `start`
    // first.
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
