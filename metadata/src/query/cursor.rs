//! A peekable forward cursor over one table, and key helpers for listings.

use bytes::Bytes;
use cairn_state_machine::row::{Table, prefix_end};
use cairn_state_machine::{RowCursor, RowError, RowSource};

/// A position in a table. Opening and seeking are deferred until a row is read.
pub(super) struct Cursor<'a, S: ?Sized> {
    rows: &'a S,
    inner: Option<Box<dyn RowCursor + 'a>>,
    /// The pending seek target. Empty if no seek is pending, `None` at the end.
    from: Option<Vec<u8>>,
    /// The exclusive upper bound.
    end: Option<Vec<u8>>,
    peeked: Option<(Bytes, Bytes)>,
}

impl<'a, S: RowSource + ?Sized> Cursor<'a, S> {
    /// A cursor over the rows whose keys start with `prefix`.
    pub(super) fn new(rows: &'a S, table: Table, prefix: &[u8]) -> Self {
        assert_eq!(prefix.first(), Some(&(table as u8)), "the prefix must start with the table byte");
        Self { rows, inner: None, from: Some(prefix.to_vec()), end: prefix_end(prefix), peeked: None }
    }

    /// Moves to the first row at or after `key`, or to the end if it is `None`. Never moves backward.
    pub(super) fn seek(&mut self, key: Option<&[u8]>) {
        self.peeked.take_if(|(current, _)| key.is_none_or(|key| current[..] < *key));
        match (&mut self.from, key) {
            (Some(from), Some(key)) if from[..] < *key => key.clone_into(from),
            (_, Some(_)) => {}
            (from, None) => *from = None,
        }
    }

    pub(super) fn peek(&mut self) -> Result<Option<&(Bytes, Bytes)>, RowError> {
        self.peeked = self.next()?;
        Ok(self.peeked.as_ref())
    }

    pub(super) fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RowError> {
        let (None, Some(from)) = (&self.peeked, &mut self.from) else { return Ok(self.peeked.take()) };
        let inner = match &mut self.inner {
            Some(inner) => inner,
            none => none.insert(self.rows.cursor(from, self.end.as_deref())?),
        };
        if !from.is_empty() {
            inner.seek(from)?;
            from.clear();
        }
        let row = inner.next_row()?;
        if row.is_none() {
            self.from = None;
        }
        Ok(row)
    }
}

/// The smallest key greater than `key`.
pub(super) fn after(key: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next
}

/// The common prefix that a key rolls up into: everything through the first delimiter after `prefix`.
pub(super) fn common_prefix<'k>(key: &'k str, prefix: &str, delimiter: Option<&str>) -> Option<&'k str> {
    let delimiter = delimiter.filter(|delimiter| !delimiter.is_empty())?;
    let at = key.get(prefix.len()..)?.find(delimiter)?;
    Some(&key[..prefix.len() + at + delimiter.len()])
}

/// Bounds the rows scanned for one listing page. A bucket may have millions of consecutive delete markers, which are
/// not listed.
pub(super) const SCANNED_ROWS_MAX: usize = 16 * 1024;

/// The encoded table byte and bucket id, followed by `key`.
pub(super) fn bucket_key(table: Table, bucket: cairn_core::BucketId, key: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(9 + key.len());
    bytes.push(table as u8);
    bytes.extend_from_slice(&bucket.to_bytes());
    bytes.extend_from_slice(key.as_bytes());
    bytes
}
