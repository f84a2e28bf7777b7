//! Going forward through rows, one by one and in leaps.

use core::ops::ControlFlow;

use bytes::Bytes;

use crate::source::{RowError, RowSource};

/// A place in a range of rows.
pub trait Walk {
    /// The key and the value of the next row; none at the end of the range.
    fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, RowError>;

    /// Passes over all rows before `key`. Never goes back.
    fn seek(&mut self, key: &[u8]) -> Result<(), RowError>;
}

/// A walk through rows that have none of their own: each step is a scan.
pub(crate) struct ByScans<'a, S: ?Sized> {
    pub rows: &'a S,
    pub from: Vec<u8>,
    pub to: Option<Vec<u8>>,
}

impl<S: RowSource + ?Sized> Walk for ByScans<'_, S> {
    fn next_row(&mut self) -> Result<Option<(Bytes, Bytes)>, RowError> {
        let mut found = None;
        self.rows.scan(&self.from, self.to.as_deref(), &mut |key, value| {
            found = Some((Bytes::copy_from_slice(key), value.clone()));
            ControlFlow::Break(())
        })?;
        // Nothing stands between a key and the same with a zero behind it.
        Ok(found.inspect(|(key, _)| self.from = [key, &[0][..]].concat()))
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), RowError> {
        if self.from.as_slice() < key {
            self.from = key.to_vec();
        }
        Ok(())
    }
}
