//! Lookup and listing of multipart uploads in progress and their parts.

use core::ops::ControlFlow;

use cairn_core::{BucketId, ObjectKey};
use cairn_state_machine::row::{Row, Table, prefix_end};
use cairn_state_machine::rows::upload::{PartRow, UploadId, UploadRow};
use cairn_state_machine::{Cursor, RowError, RowSource};

use super::cursor::{after, common_prefix, rows_of_key, rows_under};

/// The initiator that marks the multipart uploads of a migration. Such uploads are hidden from clients, and are aborted if the
/// migration job is interrupted.
pub const MIGRATION_INITIATOR: &str = "cairn:migration";

/// A page ends early after this many hidden uploads, which bounds its work.
const HIDDEN_MAX: usize = 1000;

pub fn upload<S: RowSource + ?Sized>(
    rows: &S,
    bucket: BucketId,
    key: &ObjectKey,
    id: UploadId,
) -> Result<Option<UploadRow>, RowError> {
    UploadRow::get(rows, &(bucket, key.clone(), id))
}

pub fn upload_part<S: RowSource + ?Sized>(
    rows: &S,
    upload: UploadId,
    number: u16,
) -> Result<Option<PartRow>, RowError> {
    PartRow::get(rows, &(upload, number))
}

/// Up to `limit` parts with numbers greater than `after_number`, and whether more follow.
pub fn upload_parts<S: RowSource + ?Sized>(
    rows: &S,
    upload: UploadId,
    after_number: u16,
    limit: usize,
) -> Result<(Vec<(u16, PartRow)>, bool), RowError> {
    let (mut found, mut more) = (Vec::new(), false);
    let (from, end) = (PartRow::successor(Some(&(upload, after_number))), prefix_end(&PartRow::upload_prefix(upload)));
    PartRow::scan_between(rows, &from, end.as_deref(), |(_, number), row| {
        if found.len() == limit {
            more = true;
            return ControlFlow::Break(());
        }
        found.push((number, row));
        ControlFlow::Continue(())
    })?;
    Ok((found, more))
}

#[derive(Debug, Clone)]
pub struct UploadsRequest<'a> {
    pub bucket: BucketId,
    pub prefix: &'a str,
    /// An empty delimiter is the same as none.
    pub delimiter: Option<&'a str>,
    pub start_after: Option<UploadsStart>,
    pub limit: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UploadsStart {
    /// After all uploads of this key.
    Key(String),
    /// After this upload of this key.
    Upload {
        key: String,
        /// Need not exist.
        upload: UploadId,
    },
    CommonPrefix(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UploadsPage {
    /// In UTF-8 byte order of keys, and oldest first within a key.
    pub entries: Vec<UploadsEntry>,
    /// `None` on the last page.
    pub next: Option<UploadsStart>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "nearly all entries are the large variant, so boxing would cost more")]
pub enum UploadsEntry {
    Upload { key: ObjectKey, upload: UploadId, row: UploadRow },
    CommonPrefix(String),
}

impl UploadsEntry {
    fn start_after(&self) -> UploadsStart {
        match self {
            Self::Upload { key, upload, .. } => UploadsStart::Upload { key: key.as_str().to_owned(), upload: *upload },
            Self::CommonPrefix(prefix) => UploadsStart::CommonPrefix(prefix.clone()),
        }
    }
}

/// Lists uploads in progress. Every scanned row produces an entry, so the limit bounds the work.
pub fn list_uploads<S: RowSource + ?Sized>(rows: &S, request: &UploadsRequest<'_>) -> Result<UploadsPage, RowError> {
    list(rows, request, None)
}

/// Lists uploads except those of migrations. A page may be short or empty although more follow.
pub fn list_client_uploads<S: RowSource + ?Sized>(
    rows: &S,
    request: &UploadsRequest<'_>,
) -> Result<UploadsPage, RowError> {
    list(rows, request, Some(MIGRATION_INITIATOR))
}

fn list<S: RowSource + ?Sized>(
    rows: &S,
    request: &UploadsRequest<'_>,
    hidden_initiator: Option<&str>,
) -> Result<UploadsPage, RowError> {
    let (mut page, mut hidden) = (UploadsPage::default(), 0);
    if request.limit == 0 {
        return Ok(page);
    }
    let bucket = request.bucket;
    let mut cursor = Cursor::new(rows, Table::Upload, &rows_under(Table::Upload, bucket, request.prefix));
    match &request.start_after {
        None => {}
        Some(UploadsStart::Key(key)) => {
            cursor.seek(prefix_end(&rows_of_key(Table::Upload, bucket, key)).as_deref());
        }
        Some(UploadsStart::Upload { key, upload }) => {
            let marker = [&rows_of_key(Table::Upload, bucket, key)[..], &upload.to_bytes()].concat();
            cursor.seek(Some(&after(&marker)));
        }
        Some(UploadsStart::CommonPrefix(prefix)) => {
            cursor.seek(prefix_end(&rows_under(Table::Upload, bucket, prefix)).as_deref());
        }
    }
    while let Some((bytes, value)) = cursor.advance()? {
        let (_, key, upload) = UploadRow::parse_key(&bytes)?;
        let row = UploadRow::decode(&bytes, &value)?;
        if hidden_initiator == Some(row.initiator.as_str()) {
            hidden += 1;
            if hidden == HIDDEN_MAX {
                page.next = Some(UploadsStart::Upload { key: key.as_str().to_owned(), upload });
                return Ok(page);
            }
            continue;
        }
        if page.entries.len() == request.limit {
            page.next = page.entries.last().map(UploadsEntry::start_after);
            return Ok(page);
        }
        let common = common_prefix(key.as_str(), request.prefix, request.delimiter).map(str::to_owned);
        page.entries.push(match common {
            Some(common) => {
                cursor.seek(prefix_end(&rows_under(Table::Upload, bucket, &common)).as_deref());
                UploadsEntry::CommonPrefix(common)
            }
            None => UploadsEntry::Upload { key, upload, row },
        });
    }
    Ok(page)
}
