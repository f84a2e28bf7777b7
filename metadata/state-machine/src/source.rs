//! The interface through which the state machine reads rows: the LSM store in production, a map in simulation.

use core::ops::ControlFlow;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::cursor::{RowCursor, ScanCursor};
use crate::row::{Row, hex};

/// A failure to read rows. The entry cannot be applied, because skipping the read would make replicas diverge.
#[derive(Debug, thiserror::Error)]
pub enum RowError {
    #[error("cannot read metadata rows: {0}")]
    Storage(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The rows would have to be read from a drive, which is not possible now. Nothing is damaged; retry later.
    #[error("cannot read metadata rows at the moment: {0}")]
    Busy(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A row cannot be decoded, or a referenced row is missing.
    #[error("metadata row {key} is corrupt: {reason}")]
    Corrupt {
        /// The row's key in hexadecimal.
        key: String,
        reason: String,
    },
}

impl RowError {
    pub fn missing<R: Row>(key: &[u8]) -> Self {
        Self::Corrupt { key: hex(key), reason: format!("referenced {:?} row is missing", R::TABLE) }
    }
}

/// A snapshot of the rows at one log index.
pub trait RowSource {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError>;

    /// Visits the rows in `from..to` in key order until the visitor breaks. `None` means no upper bound.
    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError>;

    /// Opens a cursor over `from..to`, for callers that seek or merge two ranges.
    fn cursor(&self, from: &[u8], to: Option<&[u8]>) -> Result<Box<dyn RowCursor + '_>, RowError> {
        Ok(Box::new(ScanCursor { rows: self, from: from.to_vec(), to: to.map(<[u8]>::to_vec) }))
    }
}

/// An in-memory [`RowSource`] for tests and simulation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MapRows(pub BTreeMap<Bytes, Bytes>);

impl MapRows {
    pub fn apply(&mut self, effects: impl IntoIterator<Item = (Bytes, Option<Bytes>)>) {
        for (key, value) in effects {
            match value {
                Some(value) => self.0.insert(key, value),
                None => self.0.remove(&key),
            };
        }
    }
}

impl RowSource for MapRows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowError> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        if to.is_some_and(|to| to <= from) {
            return Ok(());
        }
        let upper = to.map_or(Bound::Unbounded, Bound::Excluded);
        for (key, value) in self.0.range::<[u8], _>((Bound::Included(from), upper)) {
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }
}
