//! The keys whose current objects differ between two readable indexes.
//!
//! While the change rows between the two indexes exist, only the changed keys are compared. For a bucket snapshot that is older
//! than the change rows, all keys under the prefix are compared.

use core::fmt;
use core::str::FromStr;

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId};
use cairn_state_machine::past::{AsOf, PastRows};
use cairn_state_machine::rows::change::end_of;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::object::{ObjectRow, is_same_object};
use cairn_state_machine::{Cursor, Row, RowError, RowSource, Table};

use super::changes::ChangeCursor;
use super::cursor::{SCANNED_ROWS_MAX, after, bucket_key};

/// Bounds the changes that one page examines. Each costs up to two lookups.
const CHANGES_MAX: usize = 2048;

#[derive(Debug, Clone)]
pub struct DiffRequest<'a> {
    pub bucket: BucketId,
    /// `from` and `to` must both be readable indexes. `from` may be later than `to`.
    pub from: LogIndex,
    pub to: LogIndex,
    /// See [`AsOf::administrator`].
    pub administrator: bool,
    pub prefix: &'a str,
    pub start_after: Option<DiffStart>,
    /// At least 1.
    pub limit: usize,
}

/// Where a page of a diff starts. If the change rows expire between two pages, the diff starts again and compares all keys, so it
/// can repeat entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiffStart {
    Change(VersionId),
    Key(String),
}

impl fmt::Display for DiffStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Change(position) => write!(f, "{position}"),
            Self::Key(key) => write!(f, "k{key}"),
        }
    }
}

impl FromStr for DiffStart {
    type Err = <VersionId as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.strip_prefix('k').map_or_else(|| text.parse().map(Self::Change), |key| Ok(Self::Key(key.to_owned())))
    }
}

/// A key whose object differs between the two indexes. A side is `None` if the key had no object or a delete marker there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiffEntry {
    pub key: ObjectKey,
    pub from: Option<ObjectRow>,
    pub to: Option<ObjectRow>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiffPage {
    /// In the order of their changes or of their keys.
    pub entries: Vec<DiffEntry>,
    /// `None` on the last page. A short or empty page can have a successor.
    pub next: Option<DiffStart>,
}

impl DiffPage {
    fn compare(
        &mut self,
        request: &DiffRequest<'_>,
        key: ObjectKey,
        early: Option<ObjectRow>,
        late: Option<ObjectRow>,
    ) {
        if !is_same_object(early.as_ref(), late.as_ref()) {
            let [early, late] = [early, late].map(|row| row.filter(|row| row.object().is_some()));
            let (from, to) = if request.from <= request.to { (early, late) } else { (late, early) };
            self.entries.push(DiffEntry { key, from, to });
        }
    }
}

/// `rows` must be a view of the present.
pub fn diff<S: RowSource + ?Sized>(rows: &S, request: &DiffRequest<'_>) -> Result<DiffPage, RowError> {
    let DiffRequest { bucket, from, to, administrator, .. } = *request;
    let states = [from.min(to), from.max(to)].map(|index| PastRows(rows, AsOf { bucket, index, administrator }));
    let position = match &request.start_after {
        Some(DiffStart::Key(key)) => return by_key(request, &states, Some(key)),
        Some(DiffStart::Change(position)) => end_of(from.min(to)).max(*position),
        None => end_of(from.min(to)),
    };
    if from == to || HistoryRow::get(rows, &bucket)?.is_some_and(|history| history.feed_start() <= position) {
        by_change(request, &states, position)
    } else {
        by_key(request, &states, None)
    }
}

fn by_change<S: RowSource + ?Sized>(
    request: &DiffRequest<'_>,
    [early, late]: &[PastRows<'_, S>; 2],
    start: VersionId,
) -> Result<DiffPage, RowError> {
    let (mut page, mut cursor) = (DiffPage::default(), ChangeCursor::after(early.0, request.bucket, start));
    let mut scanned = 0;
    while let Some((position, change)) = cursor.advance()?.filter(|(position, _)| position.index <= late.1.index) {
        // A key can change many times between the two indexes, but must be reported once. Report it at the change that wrote the
        // row which it has at the later index or, if it has none there, at the change that removed its earlier row.
        if change.key.as_str().starts_with(request.prefix) {
            let later = late.newest(&change.key)?.map(|(row, _)| row);
            if later.as_ref().is_none_or(|row| row.revision() == position) {
                let (earlier, until) = early.newest(&change.key)?.unzip();
                if later.is_some() || until.flatten() == Some(position) {
                    page.compare(request, change.key, earlier, later);
                }
            }
        }
        scanned += 1;
        if page.entries.len() >= request.limit || scanned >= CHANGES_MAX {
            page.next = Some(DiffStart::Change(position));
            break;
        }
    }
    Ok(page)
}

fn by_key<S: RowSource + ?Sized>(
    request: &DiffRequest<'_>,
    states: &[PastRows<'_, S>; 2],
    start: Option<&String>,
) -> Result<DiffPage, RowError> {
    let key_of = |text: &str| bucket_key(Table::Object, request.bucket, text);
    let [mut early, mut late] = states.each_ref().map(|rows| {
        let mut cursor = Cursor::new(rows, Table::Object, &key_of(request.prefix));
        if let Some(key) = start {
            cursor.seek(Some(&after(&key_of(key))));
        }
        cursor
    });
    let (mut page, mut scanned) = (DiffPage::default(), 0);
    // The cursors stay in step: a key that does not exist at one of the indexes has a placeholder row there.
    while let Some(((at, earlier), (_, later))) = early.advance()?.zip(late.advance()?) {
        let (_, key) = ObjectRow::parse_key(&at)?;
        if earlier != later {
            page.compare(
                request,
                key.clone(),
                Some(ObjectRow::decode(&at, &earlier)?),
                Some(ObjectRow::decode(&at, &later)?),
            );
        }
        scanned += 1;
        if page.entries.len() >= request.limit || scanned >= SCANNED_ROWS_MAX {
            page.next = Some(DiffStart::Key(key.as_str().to_owned()));
            break;
        }
    }
    Ok(page)
}
