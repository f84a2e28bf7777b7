//! One table's row cache and undo log for the duration of an entry.
//!
//! Each row is decoded at most once and encoded at most once, so a hot ledger, session or stripe row costs the same for
//! a thousand operations as for one.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use bytes::Bytes;

use crate::row::Row;

#[derive(Debug)]
pub(crate) struct Entry<R> {
    /// The current value; `None` if the row does not exist.
    pub(crate) row: Option<Rc<R>>,
    /// Whether the base rows contain this key; `None` if they were not read.
    pub(crate) in_base: Option<bool>,
    dirty: bool,
    /// The last operation that touched the row, so that it counts once against each operation's budget.
    touched: u64,
}

#[derive(Debug)]
pub(crate) struct TableRows<R: Row> {
    entries: BTreeMap<Bytes, Entry<R>>,
    /// The entries that the current operation replaced, oldest first.
    undo: Vec<(Bytes, Option<Entry<R>>)>,
}

impl<R: Row> Default for TableRows<R> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), undo: Vec::new() }
    }
}

impl<R: Row> TableRows<R> {
    fn find(&mut self, key: &[u8]) -> Option<(&Bytes, &mut Entry<R>)> {
        self.entries.range_mut::<[u8], _>((Bound::Included(key), Bound::Included(key))).next()
    }

    /// Returns a cached row, and whether this operation touches it for the first time.
    pub(crate) fn touch(&mut self, key: &[u8], operation: u64) -> Option<(Option<Rc<R>>, bool)> {
        let entry = self.entries.get_mut(key)?;
        let first = entry.touched != operation;
        entry.touched = operation;
        Some((entry.row.clone(), first))
    }

    /// Caches the result of a read from the base rows.
    pub(crate) fn cache(&mut self, key: Bytes, row: Option<Rc<R>>, operation: u64) {
        let in_base = Some(row.is_some());
        self.entries.insert(key, Entry { row, in_base, dirty: false, touched: operation });
    }

    /// Writes or deletes a row. Returns whether this operation touches it for the first time.
    pub(crate) fn write(&mut self, key: &[u8], row: Option<Rc<R>>, operation: u64) -> bool {
        let Some((key, entry)) = self.find(key) else {
            let key = Bytes::copy_from_slice(key);
            self.undo.push((key.clone(), None));
            self.entries.insert(key, Entry { row, in_base: None, dirty: true, touched: operation });
            return true;
        };
        let first = entry.touched != operation;
        let updated = Entry { row, in_base: entry.in_base, dirty: true, touched: operation };
        let undo = (key.clone(), Some(core::mem::replace(entry, updated)));
        self.undo.push(undo);
        first
    }

    /// The cached rows under `prefix`, starting at `from`, in key order.
    pub(crate) fn cached<'a>(
        &'a self,
        prefix: &'a [u8],
        from: &'a [u8],
    ) -> impl Iterator<Item = (&'a Bytes, &'a Entry<R>)> + use<'a, R> {
        self.entries
            .range::<[u8], _>((Bound::Included(from), Bound::Unbounded))
            .take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// Whether the entry has touched this table. Callers skip the many unused tables, which keeps their code out of the
    /// instruction cache.
    pub(crate) fn is_used(&self) -> bool {
        !self.entries.is_empty()
    }

    pub(crate) fn is_cached(&self, key: &[u8]) -> bool {
        self.entries.contains_key(key)
    }

    pub(crate) fn commit(&mut self) {
        self.undo.clear();
    }

    pub(crate) fn roll_back(&mut self) {
        while let Some((key, before)) = self.undo.pop() {
            match before {
                Some(entry) => self.entries.insert(key, entry),
                None => self.entries.remove(&key),
            };
        }
    }

    /// Appends the changed rows in key order, omitting rows that were created and deleted within the entry.
    pub(crate) fn into_effects(self, effects: &mut Vec<(Bytes, Option<Bytes>)>, buffer: &mut Vec<u8>) {
        assert!(self.undo.is_empty(), "every operation is committed or rolled back before the entry ends");
        for (key, entry) in self.entries {
            match entry.row {
                _ if !entry.dirty => {}
                Some(row) => {
                    buffer.clear();
                    row.encode_into(buffer);
                    effects.push((key, Some(Bytes::copy_from_slice(buffer))));
                }
                None if entry.in_base == Some(false) => {}
                None => effects.push((key, None)),
            }
        }
    }
}
