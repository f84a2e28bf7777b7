//! The transaction of one entry: the base rows, overlaid with the changes of the entry's earlier operations.
//!
//! ```text
//! operation 1   reads, writes -> committed
//! operation 2   reads, writes, rejected -> rolled back
//! operation 3   sees the writes of 1, but not of 2
//! end           each changed row is encoded once, in key order
//! ```
//!
//! The rows and bytes that an operation touches count against its budget (invariant 13). An operation that exceeds it
//! is rejected and rolled back.

use core::ops::ControlFlow;
use std::rc::Rc;

use bytes::Bytes;

use crate::apply::row_cache::{AnyRow, Page, RowCache, typed};
use crate::arithmetic::{Arithmetic, OutOfRange};
use crate::operation::{OPERATION_BYTES_MAX, OPERATION_ROWS_MAX};
use crate::outcome::Rejection;
use crate::row::{Row, Table, prefix_end};
use crate::source::{RowError, RowSource};

/// Why an operation is aborted.
#[derive(Debug)]
pub enum Stop {
    /// The operation is rolled back and its proposer gets the rejection.
    Rejected(Rejection),
    /// Rows could not be read, so the whole entry fails.
    Rows(RowError),
}

impl From<Rejection> for Stop {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<OutOfRange> for Stop {
    fn from(error: OutOfRange) -> Self {
        Self::Rejected(error.into())
    }
}

impl From<RowError> for Stop {
    fn from(error: RowError) -> Self {
        Self::Rows(error)
    }
}

pub(crate) fn malformed(reason: &'static str) -> Stop {
    Stop::Rejected(Rejection::Malformed { reason: reason.into() })
}

/// Rejects an operation that names a nonexistent entity.
pub(crate) fn unknown(what: &'static str) -> Stop {
    Stop::Rejected(Rejection::Unknown { what: what.into() })
}

/// Decodes a row of one table from its key and value.
type Decoder = fn(&[u8], &[u8]) -> Result<Rc<dyn AnyRow>, RowError>;

fn decode<R: Row>(key: &[u8], value: &[u8]) -> Result<Rc<dyn AnyRow>, RowError> {
    Ok(Rc::new(R::decode(key, value)?))
}

/// The generic methods only convert keys and rows, because they are compiled once for each table.
#[allow(missing_debug_implementations, reason = "public only for tests")]
pub struct Transaction<'a> {
    base: &'a dyn RowSource,
    cache: RowCache,
    operation: u64,
    rows: usize,
    bytes: usize,
    /// A reusable key buffer. Most lookups hit the cache and need no allocation.
    key: Vec<u8>,
    /// The first [`RowError::Busy`]. Once it is set, the entry runs on only to find further reads, and its effects are discarded.
    busy: Option<RowError>,
}

impl<'a> Transaction<'a> {
    pub fn new(base: &'a dyn RowSource) -> Self {
        Self { base, cache: RowCache::new(), operation: 1, rows: 0, bytes: 0, key: Vec::new(), busy: None }
    }

    pub(crate) fn base(&self) -> &'a dyn RowSource {
        self.base
    }

    /// Keeps a [`RowError::Busy`] for the end of the entry, and returns any other error.
    pub(crate) fn defer_if_busy(&mut self, error: RowError) -> Result<(), RowError> {
        let RowError::Busy(_) = error else { return Err(error) };
        self.busy.get_or_insert(error);
        Ok(())
    }

    pub(crate) fn take_busy(&mut self) -> Option<RowError> {
        self.busy.take()
    }

    /// Starts the next operation with a fresh budget.
    pub(crate) fn begin(&mut self) {
        self.operation.accumulate(1);
        self.rows = 0;
        self.bytes = 0;
    }

    pub(crate) fn commit(&mut self) {
        self.cache.commit();
    }

    pub(crate) fn roll_back(&mut self) {
        self.cache.roll_back();
    }

    /// Whether the operation may touch this many more rows and bytes. Incremental work uses this to stop in time.
    pub(crate) fn has_budget(&self, rows: usize, bytes: usize) -> bool {
        self.rows + rows <= OPERATION_ROWS_MAX && self.bytes + bytes <= OPERATION_BYTES_MAX
    }

    pub(crate) fn touched(&self) -> (usize, usize) {
        (self.rows, self.bytes)
    }

    fn count(&mut self, rows: usize, bytes: usize) -> Result<(), Stop> {
        if !self.has_budget(rows, bytes) {
            return Err(Rejection::TooLarge.into());
        }
        self.rows += rows;
        self.bytes += bytes;
        Ok(())
    }

    /// Encodes `key` into the reusable buffer and passes it to `call`.
    fn with_key<R: Row, T>(&mut self, key: &R::Key, call: impl FnOnce(&mut Self, &[u8]) -> T) -> T {
        let mut bytes = core::mem::take(&mut self.key);
        bytes.clear();
        bytes.push(R::TABLE as u8);
        R::write_key(key, &mut bytes);
        let result = call(self, &bytes);
        self.key = bytes;
        result
    }

    pub(crate) fn get<R: Row>(&mut self, key: &R::Key) -> Result<Option<Rc<R>>, Stop> {
        self.with_key::<R, _>(key, |rows, key| rows.get_at(key))
    }

    /// Reads a row that another row references. Its absence is corruption, not a rejection.
    pub(crate) fn require<R: Row>(&mut self, key: &R::Key) -> Result<Rc<R>, Stop> {
        self.with_key::<R, _>(key, |rows, key| rows.get_at(key)?.ok_or_else(|| Stop::Rows(RowError::missing::<R>(key))))
    }

    pub(crate) fn get_at<R: Row>(&mut self, key: &[u8]) -> Result<Option<Rc<R>>, Stop> {
        Ok(self.read(R::TABLE, decode::<R>, key)?.map(typed))
    }

    fn read(&mut self, table: Table, decode: Decoder, key: &[u8]) -> Result<Option<Rc<dyn AnyRow>>, Stop> {
        if let Some((row, first)) = self.cache.touch(table, key, self.operation) {
            if first {
                self.count(1, 0)?;
            }
            return Ok(row);
        }
        let value = self.base.get(key)?;
        self.count(1, value.as_ref().map_or(0, Bytes::len))?;
        let row = value.map(|value| decode(key, &value)).transpose()?;
        self.cache.insert(table, Bytes::copy_from_slice(key), row.clone(), self.operation);
        Ok(row)
    }

    pub(crate) fn put<R: Row>(&mut self, key: &R::Key, row: R) -> Result<(), Stop> {
        self.with_key::<R, _>(key, |rows, key| rows.put_at(key, row))
    }

    pub(crate) fn put_at<R: Row>(&mut self, key: &[u8], row: R) -> Result<(), Stop> {
        let bytes = key.len() + row.weight();
        let first = self.cache.write(R::TABLE, key, Some(Rc::new(row)), self.operation);
        self.count(usize::from(first), bytes)
    }

    pub(crate) fn remove<R: Row>(&mut self, key: &R::Key) -> Result<(), Stop> {
        self.with_key::<R, _>(key, |rows, key| rows.remove_at::<R>(key))
    }

    pub(crate) fn remove_at<R: Row>(&mut self, key: &[u8]) -> Result<(), Stop> {
        let first = self.cache.write(R::TABLE, key, None, self.operation);
        self.count(usize::from(first), key.len())
    }

    /// All rows under a prefix, in key order. If they exceed the budget, the operation is rejected instead of seeing
    /// only some of them.
    pub(crate) fn all<R: Row>(&mut self, prefix: &[u8]) -> Result<Vec<(Bytes, Rc<R>)>, Stop> {
        self.first(prefix, OPERATION_ROWS_MAX + 1)
    }

    /// The first `limit` rows under a prefix, in key order.
    pub(crate) fn first<R: Row>(&mut self, prefix: &[u8], limit: usize) -> Result<Vec<(Bytes, Rc<R>)>, Stop> {
        self.first_from(prefix, prefix, limit)
    }

    /// Like [`Self::first`], starting at `from`. A scan must step over the tombstones of deleted rows, so a caller that deletes
    /// rows in order should pass the position that it has reached.
    pub(crate) fn first_from<R: Row>(
        &mut self,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<(Bytes, Rc<R>)>, Stop> {
        let page = self.read_page(R::TABLE, decode::<R>, prefix, from, limit)?;
        let mut rows = Vec::with_capacity(page.len());
        for (key, row) in page {
            rows.push((key, typed(row)));
        }
        Ok(rows)
    }

    fn read_page(
        &mut self,
        table: Table,
        decode: Decoder,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
    ) -> Result<Page, Stop> {
        let uncached = self.scan_uncached(table, prefix, from, limit, Bytes::clone)?;
        let has_reached_end = uncached.len() < limit;
        for (key, value) in uncached {
            let row = decode(&key, &value)?;
            self.count(1, value.len())?;
            self.cache.insert(table, key, Some(row), self.operation);
        }
        if has_reached_end {
            self.cache.set_complete_from(prefix, from);
        }
        // The rows read from the base are now cached together with the entry's own changes, so build the result from the cache.
        let page = self.cache.existing(table, prefix, from, limit);
        for (key, _) in &page {
            let touched = self.cache.touch(table, key, self.operation);
            if touched.is_some_and(|(_, first)| first) {
                self.count(1, 0)?;
            }
        }
        Ok(page)
    }

    /// Up to `limit` keys under a prefix, in no particular order. Used to delete rows without decoding them.
    pub(crate) fn keys<R: Row>(&mut self, prefix: &[u8], limit: usize) -> Result<Vec<Bytes>, Stop> {
        self.read_keys(R::TABLE, prefix, limit)
    }

    fn read_keys(&self, table: Table, prefix: &[u8], limit: usize) -> Result<Vec<Bytes>, Stop> {
        let cached = self.cache.existing(table, prefix, prefix, limit);
        let mut keys: Vec<Bytes> = cached.into_iter().map(|(key, _)| key).collect();
        let base = self.scan_uncached(table, prefix, prefix, limit.minus(keys.len())?, |_| ())?;
        keys.extend(base.into_iter().map(|(key, ())| key));
        Ok(keys)
    }

    /// The first `limit` base rows under a prefix, starting at `from`, that are not cached.
    fn scan_uncached<V>(
        &self,
        table: Table,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
        value_of: impl Fn(&Bytes) -> V,
    ) -> Result<Vec<(Bytes, V)>, Stop> {
        assert_eq!(prefix.first(), Some(&(table as u8)), "the scan prefix must start with the table byte");
        assert!(from.starts_with(prefix), "the scan must start under its prefix");
        let mut found = Vec::new();
        let complete_from = self.cache.complete_from(prefix);
        if limit == 0 || complete_from.is_some_and(|start| start <= from) {
            return Ok(found);
        }
        let end = prefix_end(prefix);
        self.base.scan(from, complete_from.or(end.as_deref()), &mut |key, value| {
            if !self.cache.contains(table, key) {
                found.push((Bytes::copy_from_slice(key), value_of(value)));
            }
            if found.len() >= limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(found)
    }

    /// The rows that the entry changed, in key order.
    pub(crate) fn into_effects(self) -> Vec<(Bytes, Option<Bytes>)> {
        let effects = self.cache.into_effects();
        assert!(effects.is_sorted_by(|a, b| a.0 < b.0), "every key starts with the byte of its table");
        effects
    }
}
