//! Forward cursors over rows.

use core::ops::ControlFlow;

use bytes::Bytes;

use crate::row::{Table, prefix_end};
use crate::source::{RowError, RowSource};

pub trait RowCursor {
    /// Returns the next key and value, or `None` at the end of the range.
    fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, RowError>;

    /// Skips all rows before `key`. Never moves backward.
    fn seek(&mut self, key: &[u8]) -> Result<(), RowError>;
}

/// The fallback for sources without a native cursor: each step runs one scan.
pub(crate) struct ScanCursor<'a, S: ?Sized> {
    pub rows: &'a S,
    pub from: Vec<u8>,
    pub to: Option<Vec<u8>>,
}

impl<S: RowSource + ?Sized> RowCursor for ScanCursor<'_, S> {
    fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, RowError> {
        let mut found = None;
        self.rows.scan(&self.from, self.to.as_deref(), &mut |key, value| {
            found = Some((Bytes::copy_from_slice(key), value.clone()));
            ControlFlow::Break(())
        })?;
        // Appending a zero byte gives the smallest greater key.
        Ok(found.inspect(|(key, _)| self.from = [key, &[0][..]].concat()))
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), RowError> {
        if self.from.as_slice() < key {
            self.from = key.to_vec();
        }
        Ok(())
    }
}

/// A position in a table. Opening and seeking are deferred until a row is read.
pub struct Cursor<'a, S: ?Sized> {
    rows: &'a S,
    inner: Option<Box<dyn RowCursor + 'a>>,
    /// The pending seek target. Empty if no seek is pending, `None` at the end.
    from: Option<Vec<u8>>,
    /// The exclusive upper bound.
    end: Option<Vec<u8>>,
    peeked: Option<(Bytes, Bytes)>,
}

impl<S: ?Sized> core::fmt::Debug for Cursor<'_, S> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Cursor").finish_non_exhaustive()
    }
}

impl<'a, S: RowSource + ?Sized> Cursor<'a, S> {
    /// A cursor over the rows whose keys start with `prefix`.
    pub fn new(rows: &'a S, table: Table, prefix: &[u8]) -> Self {
        assert_eq!(prefix.first(), Some(&(table as u8)), "the prefix must start with the table byte");
        Self::over(rows, prefix, prefix_end(prefix))
    }

    pub fn over(rows: &'a S, from: &[u8], end: Option<Vec<u8>>) -> Self {
        Self { rows, inner: None, from: Some(from.to_vec()), end, peeked: None }
    }

    /// Moves to the first row at or after `key`, or to the end if it is `None`. Never moves backward.
    pub fn seek(&mut self, key: Option<&[u8]>) {
        self.peeked.take_if(|(current, _)| key.is_none_or(|key| current[..] < *key));
        match (&mut self.from, key) {
            (Some(from), Some(key)) if from[..] < *key => key.clone_into(from),
            (_, Some(_)) => {}
            (from, None) => *from = None,
        }
    }

    pub fn peek(&mut self) -> Result<Option<&(Bytes, Bytes)>, RowError> {
        self.peeked = self.advance()?;
        Ok(self.peeked.as_ref())
    }

    pub fn advance(&mut self) -> Result<Option<(Bytes, Bytes)>, RowError> {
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
