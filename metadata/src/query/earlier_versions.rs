//! Finds the noncurrent versions that can bring back the deleted or overwritten objects of a versioned bucket.

use cairn_core::{BucketId, ObjectKey, WallTime};
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow, is_same_object};
use cairn_state_machine::{Cursor, Row, RowError, RowSource, Table};

use super::cursor::{SCANNED_ROWS_MAX, after, bucket_key};
use super::diff::DiffEntry;

/// The most noncurrent versions of one key that are examined.
const VERSIONS_PER_KEY_MAX: usize = 100_000;

#[derive(Debug, Clone)]
pub struct EarlierVersionsRequest<'a> {
    pub bucket: BucketId,
    pub prefix: &'a str,
    /// Selects the version that was current at this time, by `Last-Modified`. `None` selects the last object of each deleted key.
    pub time: Option<WallTime>,
    /// Whether to include keys that have an object now.
    pub includes_changed: bool,
    pub start_after: Option<&'a str>,
    /// At least 1.
    pub limit: usize,
}

#[derive(Debug, Default)]
pub struct EarlierVersionsPage {
    /// The differences from the present to the earlier versions, by key. Every entry has a `to`.
    pub entries: Vec<DiffEntry>,
    /// The keys that have too many later versions to find the wanted one.
    pub unsearched: Vec<ObjectKey>,
    /// The `start_after` of the next page. More pages can follow a short or empty one.
    pub next: Option<String>,
}

enum Search {
    Found(Box<ObjectRow>),
    NoObject,
    TooManyVersions,
}

pub fn earlier_versions<S: RowSource + ?Sized>(
    rows: &S,
    request: &EarlierVersionsRequest<'_>,
) -> Result<EarlierVersionsPage, RowError> {
    let key_of = |text: &str| bucket_key(Table::Object, request.bucket, text);
    let mut cursor = Cursor::new(rows, Table::Object, &key_of(request.prefix));
    if let Some(key) = request.start_after {
        cursor.seek(Some(&after(&key_of(key))));
    }
    let (mut page, mut scanned) = (EarlierVersionsPage::default(), 0);
    while let Some((at, value)) = cursor.advance()? {
        let ((_, key), newest) = (ObjectRow::parse_key(&at)?, ObjectRow::decode(&at, &value)?);
        let is_deleted = newest.object().is_none();
        let is_candidate = match request.time {
            None => is_deleted,
            Some(time) => newest.modified.displayed() > time && (is_deleted || request.includes_changed),
        };
        scanned += 1;
        if is_candidate {
            match find_version(rows, request, &key, &mut scanned)? {
                Search::Found(wanted) if !is_same_object(Some(&*wanted), Some(&newest)) => {
                    let from = (!is_deleted).then_some(newest);
                    page.entries.push(DiffEntry { key: key.clone(), from, to: Some(*wanted) });
                }
                Search::Found(_) | Search::NoObject => {}
                Search::TooManyVersions => page.unsearched.push(key.clone()),
            }
        }
        if page.entries.len() >= request.limit || scanned >= SCANNED_ROWS_MAX {
            page.next = Some(key.as_str().to_owned());
            break;
        }
    }
    Ok(page)
}

/// Looks for the noncurrent object that the request selects for `key`.
fn find_version<S: RowSource + ?Sized>(
    rows: &S,
    request: &EarlierVersionsRequest<'_>,
    key: &ObjectKey,
    scanned: &mut usize,
) -> Result<Search, RowError> {
    let mut older = Cursor::new(rows, Table::OlderVersion, &OlderVersionRow::prefix(request.bucket, key));
    for _ in 0..VERSIONS_PER_KEY_MAX {
        let Some((at, value)) = older.advance()? else { return Ok(Search::NoObject) };
        let OlderVersionRow(row) = OlderVersionRow::decode(&at, &value)?;
        *scanned += 1;
        let is_selected = match request.time {
            None => row.object().is_some(),
            Some(time) => row.modified.displayed() <= time,
        };
        if is_selected {
            return Ok(if row.object().is_some() { Search::Found(Box::new(row)) } else { Search::NoObject });
        }
    }
    Ok(Search::TooManyVersions)
}
