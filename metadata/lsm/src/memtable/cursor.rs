//! A paging cursor over a memtable as of an index.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;

use super::Row;
use crate::tracked_memtable::TrackedMemtable;

/// Pages start small and double, because many scans end or seek early.
const PAGE_ROWS_MIN: usize = 2;
/// About 50 KiB with typical rows.
const PAGE_ROWS_MAX: usize = 256;

#[derive(Debug)]
pub struct MemtableCursor {
    memtable: Arc<TrackedMemtable>,
    at: LogIndex,
    to: Option<Bytes>,
    page: Vec<Row>,
    row: usize,
    page_rows: usize,
    /// Whether rows may follow the page.
    more: bool,
}

impl MemtableCursor {
    /// Positions a cursor at the first row of the range.
    pub fn seek_in(memtable: Arc<TrackedMemtable>, at: LogIndex, from: &[u8], to: Option<Bytes>) -> Self {
        let page = Vec::new();
        let mut cursor = Self { memtable, at, to, page, row: 0, page_rows: PAGE_ROWS_MIN, more: true };
        cursor.fill(from);
        cursor
    }

    fn fill(&mut self, from: &[u8]) {
        self.page.clear();
        self.row = 0;
        let to = self.to.as_deref();
        self.memtable.inner().page(from, to, self.at, self.page_rows, &mut self.page);
        self.more = self.page.len() == self.page_rows;
    }

    pub fn key(&self) -> Option<&[u8]> {
        self.page.get(self.row).map(|(key, _)| key.as_ref())
    }

    pub fn row(&self) -> Option<Row> {
        self.page.get(self.row).cloned()
    }

    pub fn advance(&mut self) {
        self.row += 1;
        if self.row == self.page.len() && self.more {
            let (last, _) = self.page.last().expect("a page that may be followed by rows is full");
            // Continue at the smallest key that is greater than the last one.
            let next = [last.as_ref(), &[0]].concat();
            self.page_rows = (2 * self.page_rows).min(PAGE_ROWS_MAX);
            self.fill(&next);
        }
    }

    /// Advances to the first key that is at least `key`. Never moves backward.
    pub fn seek(&mut self, key: &[u8]) {
        let ahead = self.page[self.row.min(self.page.len())..].partition_point(|(row_key, _)| row_key < key);
        self.row += ahead;
        if self.row >= self.page.len() && self.more {
            self.page_rows = PAGE_ROWS_MIN;
            self.fill(key);
        }
    }
}
