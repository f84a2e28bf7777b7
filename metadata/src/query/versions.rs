//! ListObjectVersions: merges the tables of current and noncurrent versions.

use std::cmp::Ordering;

use cairn_core::{BucketId, ObjectKey, VersionId};
use cairn_state_machine::past::is_placeholder;
use cairn_state_machine::row::{Row, Table, prefix_end};
use cairn_state_machine::rows::history::NEWEST;
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow};
use cairn_state_machine::{Cursor, RowError, RowSource};

use super::cursor::{SCANNED_ROWS_MAX, after, bucket_key, common_prefix, rows_of_key, rows_under};

#[derive(Debug, Clone)]
pub struct VersionRequest<'a> {
    pub bucket: BucketId,
    pub prefix: &'a str,
    /// An empty delimiter is the same as none.
    pub delimiter: Option<&'a str>,
    pub start_after: Option<VersionStart>,
    pub limit: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionStart {
    /// Before all versions of this key. Never returned as the continuation of a page.
    Before(String),
    /// After all versions of this key.
    Key(String),
    /// After this version of this key.
    Version {
        key: String,
        /// Need not exist.
        version: VersionId,
    },
    CommonPrefix(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VersionPage {
    /// In UTF-8 byte order of keys, and newest first within a key.
    pub entries: Vec<VersionEntry>,
    /// `None` on the last page.
    pub next: Option<VersionStart>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "nearly all entries are the large variant, so boxing would cost more")]
pub enum VersionEntry {
    Version { key: ObjectKey, row: ObjectRow, latest: bool },
    CommonPrefix(String),
}

impl VersionEntry {
    pub fn start_after(&self) -> VersionStart {
        match self {
            Self::Version { key, row, .. } => {
                VersionStart::Version { key: key.as_str().to_owned(), version: row.version }
            }
            Self::CommonPrefix(prefix) => VersionStart::CommonPrefix(prefix.clone()),
        }
    }
}

/// Lists all versions, including delete markers. In a view of the past, more pages can follow a short one.
pub fn list_versions<S: RowSource + ?Sized>(rows: &S, request: &VersionRequest<'_>) -> Result<VersionPage, RowError> {
    let mut page = VersionPage::default();
    if request.limit == 0 {
        return Ok(page);
    }
    let (mut merged, mut absent) = (Merged::new(rows, request), 0);
    while let Some((key, row, older)) = merged.next()? {
        if is_placeholder(&row) {
            absent += 1;
            if absent >= SCANNED_ROWS_MAX {
                page.next =
                    Some(VersionStart::Version { key: key.as_str().to_owned(), version: older.unwrap_or(NEWEST) });
                return Ok(page);
            }
            continue;
        }
        if page.entries.len() == request.limit {
            page.next = page.entries.last().map(VersionEntry::start_after);
            return Ok(page);
        }
        let common = common_prefix(key.as_str(), request.prefix, request.delimiter).map(str::to_owned);
        page.entries.push(match common {
            Some(common) => {
                merged.skip_prefix(&common);
                VersionEntry::CommonPrefix(common)
            }
            None => VersionEntry::Version { key, row, latest: older.is_none() },
        });
    }
    Ok(page)
}

/// A merging cursor over both version tables.
struct Merged<'a, S: ?Sized> {
    bucket: BucketId,
    newest: Cursor<'a, S>,
    older: Cursor<'a, S>,
}

impl<'a, S: RowSource + ?Sized> Merged<'a, S> {
    fn new(rows: &'a S, request: &VersionRequest<'_>) -> Self {
        let bucket = request.bucket;
        let newest_key = |text: &str| bucket_key(Table::Object, bucket, text);
        let newest = Cursor::new(rows, Table::Object, &newest_key(request.prefix));
        let older = Cursor::new(rows, Table::OlderVersion, &rows_under(Table::OlderVersion, bucket, request.prefix));
        let mut merged = Self { bucket, newest, older };
        match &request.start_after {
            None => {}
            Some(VersionStart::CommonPrefix(prefix)) => merged.skip_prefix(prefix),
            Some(VersionStart::Before(key)) => {
                merged.newest.seek(Some(&newest_key(key)));
                merged.older.seek(Some(&rows_of_key(Table::OlderVersion, bucket, key)));
            }
            Some(VersionStart::Key(key)) => {
                merged.newest.seek(Some(&after(&newest_key(key))));
                merged.older.seek(prefix_end(&rows_of_key(Table::OlderVersion, bucket, key)).as_deref());
            }
            Some(VersionStart::Version { key, version }) => {
                let mut older = rows_of_key(Table::OlderVersion, bucket, key);
                older.extend_from_slice(&(!version.index.0).to_be_bytes());
                older.extend_from_slice(&(!version.ordinal).to_be_bytes());
                merged.older.seek(Some(&after(&older)));
                // The newest version sorts first, so any marker within this key is past it.
                merged.newest.seek(Some(&after(&newest_key(key))));
            }
        }
        merged
    }

    fn skip_prefix(&mut self, prefix: &str) {
        self.newest.seek(prefix_end(&bucket_key(Table::Object, self.bucket, prefix)).as_deref());
        self.older.seek(prefix_end(&rows_under(Table::OlderVersion, self.bucket, prefix)).as_deref());
    }

    /// The next row of either version table. The `VersionId` is set only for a noncurrent version.
    fn next(&mut self) -> Result<Option<(ObjectKey, ObjectRow, Option<VersionId>)>, RowError> {
        let newest = self.newest.peek()?.map(|(key, _)| ObjectRow::parse_key(key)).transpose()?;
        let older = self.older.peek()?.map(|(key, _)| OlderVersionRow::parse_key(key)).transpose()?;
        let first = match (&newest, &older) {
            (Some((_, newest)), Some((_, older, _))) => newest.cmp(older),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return Ok(None),
        };
        if first == Ordering::Greater {
            let (bytes, value) = self.older.advance()?.expect("the row was peeked");
            let (_, key, version) = OlderVersionRow::parse_key(&bytes)?;
            return Ok(Some((key, OlderVersionRow::decode(&bytes, &value)?.0, Some(version))));
        }
        let (bytes, value) = self.newest.advance()?.expect("the row was peeked");
        let (_, key) = ObjectRow::parse_key(&bytes)?;
        Ok(Some((key, ObjectRow::decode(&bytes, &value)?, None)))
    }
}
