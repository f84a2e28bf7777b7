//! A forward cursor over rows.

use core::ops::ControlFlow;

use bytes::Bytes;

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
