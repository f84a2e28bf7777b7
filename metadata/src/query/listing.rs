//! ListObjects: an ordered scan of current versions that rolls keys up into common prefixes and seeks past them.

use cairn_core::{BucketId, ObjectKey};
use cairn_state_machine::row::{Row, Table, prefix_end};
use cairn_state_machine::rows::lifecycle::CATALOG_PREFIX;
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::{Cursor, RowError, RowSource};

use super::cursor::{SCANNED_ROWS_MAX, after, bucket_key, common_prefix};

#[derive(Debug, Clone)]
pub struct ListRequest<'a> {
    pub bucket: BucketId,
    pub prefix: &'a str,
    /// An empty delimiter is the same as none.
    pub delimiter: Option<&'a str>,
    pub start_after: Option<ListStart>,
    pub limit: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListStart {
    /// After this key, which need not exist or match the prefix.
    Key(String),
    CommonPrefix(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListPage {
    /// In UTF-8 byte order.
    pub entries: Vec<ListEntry>,
    /// `None` on the last page. A short page can have a successor if the scan limit was reached.
    pub next: Option<ListStart>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "nearly all entries are the large variant, so boxing would cost more")]
pub enum ListEntry {
    /// A key whose current version is not a delete marker.
    Object {
        key: ObjectKey,
        row: ObjectRow,
    },
    CommonPrefix(String),
}

impl ListStart {
    pub fn text(&self) -> &str {
        match self {
            Self::Key(text) | Self::CommonPrefix(text) => text,
        }
    }
}

impl ListEntry {
    pub fn name(&self) -> &str {
        match self {
            Self::Object { key, .. } => key.as_str(),
            Self::CommonPrefix(prefix) => prefix,
        }
    }

    pub fn start_after(&self) -> ListStart {
        match self {
            Self::Object { key, .. } => ListStart::Key(key.as_str().to_owned()),
            Self::CommonPrefix(prefix) => ListStart::CommonPrefix(prefix.clone()),
        }
    }
}

/// Whether a bucket has an Iceberg catalog. Also returns `true` if one listing page has only delete markers and so cannot decide,
/// because lifecycle rules then spare the files of tables.
pub fn has_catalog<S: RowSource + ?Sized>(rows: &S, bucket: BucketId) -> Result<bool, RowError> {
    let page =
        list(rows, &ListRequest { bucket, prefix: CATALOG_PREFIX, delimiter: None, start_after: None, limit: 1 })?;
    Ok(!page.entries.is_empty() || page.next.is_some())
}

/// Lists the keys whose current version is not a delete marker.
pub fn list<S: RowSource + ?Sized>(rows: &S, request: &ListRequest<'_>) -> Result<ListPage, RowError> {
    let mut page = ListPage::default();
    if request.limit == 0 {
        return Ok(page);
    }
    // Entries are large, so avoid reallocation.
    page.entries.reserve(request.limit.min(SCANNED_ROWS_MAX));
    let key_of = |text: &str| bucket_key(Table::Object, request.bucket, text);
    let mut cursor = Cursor::new(rows, Table::Object, &key_of(request.prefix));
    match &request.start_after {
        Some(ListStart::Key(key)) => cursor.seek(Some(&after(&key_of(key)))),
        Some(ListStart::CommonPrefix(prefix)) => cursor.seek(prefix_end(&key_of(prefix)).as_deref()),
        None => {}
    }
    let mut scanned = 0;
    while let Some((bytes, value)) = cursor.advance()? {
        let (_, key) = ObjectRow::parse_key(&bytes)?;
        let row = ObjectRow::decode(&bytes, &value)?;
        scanned += 1;
        if row.object().is_some() {
            if page.entries.len() == request.limit {
                page.next = page.entries.last().map(ListEntry::start_after);
                return Ok(page);
            }
            let common = common_prefix(key.as_str(), request.prefix, request.delimiter).map(str::to_owned);
            page.entries.push(match common {
                Some(common) => {
                    cursor.seek(prefix_end(&key_of(&common)).as_deref());
                    ListEntry::CommonPrefix(common)
                }
                None => ListEntry::Object { key, row },
            });
        } else if scanned >= SCANNED_ROWS_MAX {
            // All keys up to this delete marker have been listed or skipped.
            page.next = Some(ListStart::Key(key.as_str().to_owned()));
            return Ok(page);
        }
    }
    Ok(page)
}
