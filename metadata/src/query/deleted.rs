//! Lists the deleted keys of a bucket: those that have no current object, but have one somewhere in the readable history.
//!
//! A diff cannot find them all, because it misses a key that was both written and deleted between its two indexes.

use cairn_core::{LogIndex, ObjectKey, VersionId, WallTime};
use cairn_state_machine::past::{AsOf, PastRows};
use cairn_state_machine::row::prefix_end;
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::rows::history::{HistoryRow, PastRow};
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow};
use cairn_state_machine::{Cursor, Row, RowError, RowSource, Table};

use super::cursor::rows_under;
use super::moment::snapshots;

/// A page ends after the key at which it has examined this many keys and past rows. Each costs a seek and a lookup.
const LOOKUPS_MAX: usize = 2048;

/// The most past rows of one key that are examined to find its last object. The newer rows may all be delete markers.
const ROWS_PER_KEY_MAX: usize = 1000;

/// Versions of a key that were removed within this time count as removed by one purge.
const PURGE_DURATION_MAX_MS: u64 = 10 * 60 * 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedEntry {
    pub key: ObjectKey,
    pub size: u64,
    /// The last readable index at which the key had an object.
    pub index: LogIndex,
    /// When that object was removed; `None` if that change has expired.
    pub deleted: Option<WallTime>,
}

#[derive(Debug, Default)]
pub struct DeletedPage {
    /// Ordered by key.
    pub entries: Vec<DeletedEntry>,
    /// The deleted keys that have too many delete markers to tell whether an object precedes them.
    pub unsearched: Vec<ObjectKey>,
    /// The `after` of the next page. More pages can follow a short or empty one.
    pub next: Option<ObjectKey>,
}

/// Returns up to `limit` entries.
///
/// `rows` must be a view of the current state, and `present.index` the log index of that view.
pub fn deleted_objects<S: RowSource + ?Sized>(
    rows: &S,
    present: AsOf,
    prefix: &str,
    after: Option<&ObjectKey>,
    limit: usize,
) -> Result<DeletedPage, RowError> {
    let (bucket, mut page) = (present.bucket, DeletedPage::default());
    let Some(history) = HistoryRow::get(rows, &bucket)?.filter(|it| it.settings.is_some()) else {
        return Ok(page);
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
    let mut lookups = 0;
    while let Some((first, _)) = cursor.peek()? {
        let (_, key, _) = PastRow::parse_key(first)?;
        let exists = ObjectRow::get(rows, &(bucket, key.clone()))?.is_some_and(|row| row.object().is_some());
        let key_prefix = PastRow::key_prefix(bucket, &key);
        if !exists {
            let (last, examined) = last_object(rows, &mut cursor, present, &key, last_readable)?;
            match last {
                LastObject::Found(entry) => page.entries.push(entry),
                LastObject::Unsearched => page.unsearched.push(key.clone()),
                LastObject::None => {}
            }
            lookups += examined;
        }
        cursor.seek(prefix_end(&key_prefix).as_deref());
        lookups += 1;
        if page.entries.len() >= limit || lookups >= LOOKUPS_MAX {
            page.next = cursor.peek()?.map(|_| key);
            break;
        }
    }
    Ok(page)
}

enum LastObject {
    Found(DeletedEntry),
    /// The readable history of the key has no object.
    None,
    /// The key has more than [`ROWS_PER_KEY_MAX`] past rows to examine.
    Unsearched,
}

/// Finds the last object of a deleted key, and counts the rows that it examines. `cursor` must be at the key's newest past row.
fn last_object<S: RowSource + ?Sized>(
    rows: &S,
    cursor: &mut Cursor<'_, S>,
    present: AsOf,
    key: &ObjectKey,
    last_readable: impl Fn(LogIndex) -> Option<LogIndex>,
) -> Result<(LastObject, usize), RowError> {
    let bucket = present.bucket;
    let key_prefix = PastRow::key_prefix(bucket, key);
    let mut examined = 0;
    let mut found: Option<(VersionId, DeletedEntry)> = None;
    while let Some((at, value)) = cursor.peek()?.filter(|(at, _)| at.starts_with(&key_prefix)) {
        let Some(index) = last_readable(PastRow::decode(at, value)?.until.index) else { break };
        if examined == ROWS_PER_KEY_MAX {
            return Ok((LastObject::Unsearched, examined));
        }
        if let Some((row, until)) = PastRows(rows, AsOf { index, ..present }).newest(key)?
            && let (Some((attributes, _)), Some(until)) = (row.object(), until)
        {
            let deleted = ChangeRow::get(rows, &(bucket, until))?.map(|change| change.time.displayed());
            match &found {
                Some((version, _)) if *version == row.version => {}
                // A tool that purges a key deletes its versions one by one, so that ever older ones become current. The key's
                // last object is the one that was current before that began.
                Some((version, later)) if *version > row.version || !is_same_purge(deleted, later.deleted) => break,
                _ => {
                    let entry = DeletedEntry { key: key.clone(), size: attributes.size, index, deleted };
                    found = Some((row.version, entry));
                }
            }
            // This version is only hidden by a delete marker, so the key was not purged.
            if OlderVersionRow::get(rows, &(bucket, key.clone(), row.version))?.is_some() {
                break;
            }
        }
        cursor.advance()?;
        examined += 1;
    }
    Ok((found.map_or(LastObject::None, |(_, entry)| LastObject::Found(entry)), examined))
}

/// Whether two versions were removed by one purge. If not, the earlier removal was deliberate, for example to return to the
/// version before it.
fn is_same_purge(earlier: Option<WallTime>, later: Option<WallTime>) -> bool {
    earlier.zip(later).is_some_and(|(earlier, later)| later.0.abs_diff(earlier.0) <= PURGE_DURATION_MAX_MS)
}
