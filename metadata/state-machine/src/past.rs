//! Presents the version tables of one bucket as they were at an earlier index, so that every query can read the past.
//!
//! ```text
//! live row, written at or before the index?  -> it
//! else the newest past row written by then, if it was replaced after the index  -> it
//! else absent
//! ```
//! That takes at most two seeks for each key, however often it was overwritten. The caller must have checked, in the same rows,
//! that the index is readable.

use core::ops::ControlFlow;
use std::sync::LazyLock;

use bytes::Bytes;
use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId, WallTime};

use crate::cursor::{Cursor, RowCursor};
use crate::row::{Row, Table, hex, prefix_end, read_terminated, write_terminated};
use crate::rows::change::end_of;
use crate::rows::history::{NEWEST, PastRow, bucket_prefix};
use crate::rows::object::{ObjectRow, OlderVersionRow, POSITION_BYTES, VersionKind, write_descending};
use crate::source::{RowError, RowSource};

/// The length of the table byte and the bucket id.
const BUCKET_END: usize = 1 + BucketId::BYTES;

/// The version of a placeholder. No operation has this position.
const PLACEHOLDER: VersionId = VersionId { index: LogIndex(0), ordinal: u16::MAX };

static PLACEHOLDER_VALUE: LazyLock<Bytes> = LazyLock::new(|| {
    let (kind, modified) = (VersionKind::DeleteMarker, WallTime(0).into());
    ObjectRow {
        version: PLACEHOLDER,
        null: false,
        modified,
        kind,
        older_null: None,
        writer: None,
        since: None,
        origin: None,
        foreign_id: None,
    }
    .encode()
});

/// Whether this row is a delete marker that a cursor returns in place of a key or version that was absent at the past index.
/// Placeholders let a listing count what it skips, and so bound its work.
pub fn is_placeholder(row: &ObjectRow) -> bool {
    row.version == PLACEHOLDER
}

/// A bucket at an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AsOf {
    pub bucket: BucketId,
    pub index: LogIndex,
    /// Whether to show versions that were under Object Lock and have since been removed (invariant 12).
    pub administrator: bool,
}

/// The rows of `S`, with the version tables of one bucket as of an index.
#[derive(Debug)]
pub struct PastRows<'a, S: ?Sized>(pub &'a S, pub AsOf);

/// An encoded [`ObjectRow`], and the position at which it was replaced, unless it is live.
type Visible = (Bytes, Option<VersionId>);

impl<'a, S: RowSource + ?Sized> PastRows<'a, S> {
    /// The newest version of a key at the index, and the position at which that row was replaced, unless it is live.
    pub fn newest(&self, key: &ObjectKey) -> Result<Option<(ObjectRow, Option<VersionId>)>, RowError> {
        let key = ObjectRow::lookup_key(&(self.1.bucket, key.clone()));
        self.find(&key)?.map(|(value, until)| Ok((ObjectRow::decode(&key, &value)?, until))).transpose()
    }

    /// Like [`RowSource::cursor`], but the cursor does not borrow `self`.
    pub fn into_cursor(self, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn RowCursor + 'a>, RowError> {
        if !self.covers(from) {
            return self.0.cursor(from, to);
        }
        let (prefix, past_prefix) = (&from[..BUCKET_END], bucket_prefix(Table::Past, self.1.bucket));
        let to = to.filter(|to| to.starts_with(prefix) || *to <= from).map(|to| to.max(from));
        let past_end = prefix_end(&to.map_or(past_prefix, past_bound));
        let end = to.map(<[u8]>::to_vec).or_else(|| prefix_end(prefix));
        let live = Cursor::over(self.0, from, end.clone());
        let past = Cursor::over(self.0, &past_bound(from), past_end);
        Ok(Box::new(PastCursor { rows: self, live, past, from: from.to_vec(), end }))
    }

    fn covers(&self, key: &[u8]) -> bool {
        key.get(1..BUCKET_END) == Some(&self.1.bucket.to_bytes()[..])
            && (key[0] == Table::Object as u8 || key[0] == Table::OlderVersion as u8)
    }

    fn find(&self, key: &[u8]) -> Result<Option<Visible>, RowError> {
        if let Some(value) = self.0.get(key)?
            && ObjectRow::revision_of(key, &value)?.index <= self.1.index
        {
            return Ok(Some((value, None)));
        }
        if names_newest(key) {
            return Ok(None);
        }
        let prefix = past_prefix(key);
        self.find_past(&prefix, &mut Cursor::new(self.0, Table::Past, &prefix))
    }

    /// Among the past rows under `prefix`, finds the one that was valid at the index being read.
    fn find_past(&self, prefix: &[u8], past: &mut Cursor<'_, S>) -> Result<Option<Visible>, RowError> {
        past.seek(Some(&visible_from(prefix, self.1.index)));
        let Some((key, value)) = past.peek()?.filter(|(key, _)| key.starts_with(prefix)) else { return Ok(None) };
        let corrupt = |error: minicbor::decode::Error| RowError::Corrupt { key: hex(key), reason: error.to_string() };
        let (until, locked, row) = PastRow::split(value).map_err(corrupt)?;
        if until.index <= self.1.index || (locked && !self.1.administrator && self.is_removed(key, value)?) {
            return Ok(None);
        }
        Ok(Some(([&[ObjectRow::VERSION], row].concat().into(), Some(until))))
    }

    /// Whether the version of a past row no longer exists.
    fn is_removed(&self, key: &[u8], value: &[u8]) -> Result<bool, RowError> {
        let ((bucket, name, _), version) = (PastRow::parse_key(key)?, PastRow::decode(key, value)?.row.version);
        Ok(ObjectRow::get(self.0, &(bucket, name.clone()))?.is_none_or(|newest| newest.version != version)
            && OlderVersionRow::get(self.0, &(bucket, name, version))?.is_none())
    }
}

impl<S: RowSource + ?Sized> RowSource for PastRows<'_, S> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        if self.covers(key) { Ok(self.find(key)?.map(|(value, _)| value)) } else { self.0.get(key) }
    }

    /// If `from` is in the bucket's version tables, scans their past, up to the bucket's end and without placeholders. Otherwise
    /// scans the present rows.
    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        if !self.covers(from) {
            return self.0.scan(from, to, visit);
        }
        let mut cursor = self.cursor(from, to)?;
        while let Some((key, value)) = cursor.next_row()? {
            if value != *PLACEHOLDER_VALUE && visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Returns [placeholders](is_placeholder) too. Cursors over the same rows return the same keys, whatever their index.
    fn cursor(&self, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn RowCursor + '_>, RowError> {
        PastRows(self.0, self.1).into_cursor(from, to)
    }
}

/// Whether a key in the table of older versions has the version [`NEWEST`]. The past rows under such a key belong to the table of
/// newest versions.
fn names_newest(key: &[u8]) -> bool {
    key[0] == Table::OlderVersion as u8 && key.ends_with(&[0; POSITION_BYTES])
}

/// The prefix of the past rows that once had this key in a version table.
pub(crate) fn past_prefix(key: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::with_capacity(key.len() + 2 + 2 * POSITION_BYTES);
    prefix.push(Table::Past as u8);
    if key[0] == Table::Object as u8 {
        prefix.extend_from_slice(&key[1..BUCKET_END]);
        write_terminated(&key[BUCKET_END..], &mut prefix);
        write_descending(NEWEST, &mut prefix);
    } else {
        prefix.extend_from_slice(&key[1..]);
    }
    prefix
}

/// The seek key for `index`. Of the past rows under `prefix`, only the first at or after this key can be visible.
pub(crate) fn visible_from(prefix: &[u8], index: LogIndex) -> Vec<u8> {
    let mut from = Vec::with_capacity(prefix.len() + POSITION_BYTES);
    from.extend_from_slice(prefix);
    write_descending(end_of(index), &mut from);
    from
}

/// Translates a bound on the keys of a version table to the table of past rows.
fn past_bound(bound: &[u8]) -> Vec<u8> {
    let mut past = past_prefix(bound);
    if bound[0] == Table::Object as u8 {
        // Remove the terminator and the version that `past_prefix` appended, so that only the object key is the bound.
        past.truncate(past.len().saturating_sub(2 + POSITION_BYTES));
    }
    past
}

/// The key that a past row had in its version table, and where the past rows of later keys begin.
type PastKeys = (Vec<u8>, Option<Vec<u8>>);

/// Merges a version table with the past rows.
struct PastCursor<'a, S: ?Sized> {
    rows: PastRows<'a, S>,
    live: Cursor<'a, S>,
    past: Cursor<'a, S>,
    /// The bounds, as keys of the version table.
    from: Vec<u8>,
    end: Option<Vec<u8>>,
}

impl<S: RowSource + ?Sized> PastCursor<'_, S> {
    fn peek_past(&mut self) -> Result<Option<PastKeys>, RowError> {
        let table = self.from[0];
        let Some((past, _)) = self.past.peek()? else { return Ok(None) };
        let invalid = || RowError::Corrupt { key: hex(past), reason: "invalid key for table Past".into() };
        let name_end =
            past.len().checked_sub(2 * POSITION_BYTES).filter(|end| *end > BUCKET_END).ok_or_else(invalid)?;
        Ok(Some(if table == Table::Object as u8 {
            let (name, _) = read_terminated(&past[BUCKET_END..name_end]).ok_or_else(invalid)?;
            ([&[table], &past[1..BUCKET_END], &name].concat(), prefix_end(&past[..name_end]))
        } else {
            let version_end = name_end + POSITION_BYTES;
            ([&[table], &past[1..version_end]].concat(), prefix_end(&past[..version_end]))
        }))
    }
}

impl<S: RowSource + ?Sized> RowCursor for PastCursor<'_, S> {
    fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, RowError> {
        let mut past = self.peek_past()?;
        while let Some((_, next)) = past.as_ref().filter(|(key, _)| *key < self.from) {
            self.past.seek(next.as_deref());
            past = self.peek_past()?;
        }
        let past = past.filter(|(key, _)| self.end.as_ref().is_none_or(|end| key < end));
        let is_live_next = self.live.peek()?.is_some_and(|(key, _)| past.as_ref().is_none_or(|it| key[..] <= it.0[..]));
        let (key, mut value) = match (is_live_next.then(|| self.live.advance()).transpose()?.flatten(), &past) {
            (Some((key, value)), _) => {
                let is_visible = ObjectRow::revision_of(&key, &value)?.index <= self.rows.1.index;
                (key, is_visible.then_some(value))
            }
            (None, Some((key, _))) => (Bytes::copy_from_slice(key), None),
            (None, None) => return Ok(None),
        };
        if let Some((_, next)) = past.filter(|(past, _)| *past == key) {
            if value.is_none() && !names_newest(&key) {
                value = self.rows.find_past(&past_prefix(&key), &mut self.past)?.map(|(value, _)| value);
            }
            self.past.seek(next.as_deref());
        }
        Ok(Some((key, value.unwrap_or_else(|| PLACEHOLDER_VALUE.clone()))))
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), RowError> {
        if key > &self.from[..] {
            let within = key.starts_with(&self.from[..BUCKET_END]).then_some(key);
            self.live.seek(within);
            self.past.seek(within.map(past_bound).as_deref());
            if let Some(key) = within {
                key.clone_into(&mut self.from);
            }
        }
        Ok(())
    }
}
