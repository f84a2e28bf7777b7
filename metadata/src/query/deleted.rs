//! Lists the deleted keys of a bucket: those that have no current object, but have one somewhere in the readable history.
//!
//! A diff cannot find them all, because it misses a key that was both written and deleted between its two indexes.

use cairn_core::{LogIndex, ObjectKey, WallTime};
use cairn_state_machine::past::{AsOf, PastRows};
use cairn_state_machine::row::prefix_end;
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::rows::history::{HistoryRow, PastRow};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::{Cursor, Row, RowError, RowSource, Table};

use super::cursor::rows_under;
use super::moment::snapshots;

/// Bounds the keys that one page examines. Each costs a seek and a lookup.
const KEYS_MAX: usize = 2048;

/// The most past rows of one key that are examined to find its last object. The newer rows may all be delete markers.
const ROWS_PER_KEY_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedEntry {
    pub key: ObjectKey,
    pub size: u64,
    /// The last readable index at which the key had an object.
    pub index: LogIndex,
    /// When that object was removed; `None` if that change has expired.
    pub deleted: Option<WallTime>,
}

/// Returns up to `limit` entries by key, and the `after` of the next page. More pages can follow a short or empty one.
///
/// `rows` must be a view of the current state, and `present.index` the log index of that view.
pub fn deleted_objects<S: RowSource + ?Sized>(
    rows: &S,
    present: AsOf,
    prefix: &str,
    after: Option<&ObjectKey>,
    limit: usize,
) -> Result<(Vec<DeletedEntry>, Option<ObjectKey>), RowError> {
    let (bucket, mut entries) = (present.bucket, Vec::new());
    let Some(history) = HistoryRow::get(rows, &bucket)?.filter(|it| it.settings.is_some()) else {
        return Ok((entries, None));
    };
    let snapshots: Vec<_> = snapshots(rows, bucket)?.into_iter().map(|(index, ..)| index).collect();
    let last_readable = |before: LogIndex| {
        let snapshot = || snapshots[..snapshots.partition_point(|index| *index < before)].last().copied();
        (before > history.horizon).then(|| LogIndex(before.0 - 1)).or_else(snapshot)
    };
    // The prefix is escaped like a key, but has no terminator.
    let mut cursor = Cursor::new(rows, Table::Past, &rows_under(Table::Past, bucket, prefix));
    if let Some(key) = after {
        cursor.seek(prefix_end(&PastRow::key_prefix(bucket, key)).as_deref());
    }
    let mut scanned = 0;
    while let Some((first, _)) = cursor.peek()? {
        let (_, key, _) = PastRow::parse_key(first)?;
        let exists = ObjectRow::get(rows, &(bucket, key.clone()))?.is_some_and(|row| row.object().is_some());
        let key_prefix = PastRow::key_prefix(bucket, &key);
        for _ in 0..if exists { 0 } else { ROWS_PER_KEY_MAX } {
            let Some((at, value)) = cursor.peek()?.filter(|(at, _)| at.starts_with(&key_prefix)) else { break };
            let Some(index) = last_readable(PastRow::decode(at, value)?.until.index) else { break };
            if let Some((row, until)) = PastRows(rows, AsOf { index, ..present }).newest(&key)?
                && let (Some((attributes, _)), Some(until)) = (row.object(), until)
            {
                let deleted = ChangeRow::get(rows, &(bucket, until))?.map(|change| change.time.displayed());
                entries.push(DeletedEntry { key: key.clone(), size: attributes.size, index, deleted });
                break;
            }
            cursor.advance()?;
        }
        cursor.seek(prefix_end(&key_prefix).as_deref());
        scanned += 1;
        if entries.len() >= limit || scanned >= KEYS_MAX {
            return Ok((entries, cursor.peek()?.map(|_| key)));
        }
    }
    Ok((entries, None))
}
