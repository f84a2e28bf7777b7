//! The row cache and the undo log for the duration of an entry.
//!
//! Each row is decoded at most once and encoded at most once, so a hot ledger, session or stripe row costs the same for
//! a thousand operations as for one.
//!
//! The cache does not know the types of the rows. A map for each type would be compiled once for each table, and such maps
//! were almost half of this crate's machine code.

use core::any::Any;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use bytes::Bytes;

use crate::row::{Row, Table};

/// A row of any table.
pub(crate) trait AnyRow: Any {
    fn append_encoding(&self, out: &mut Vec<u8>);
}

impl<R: Row> AnyRow for R {
    fn append_encoding(&self, out: &mut Vec<u8>) {
        self.encode_into(out);
    }
}

/// Rows with their keys, in key order.
pub(crate) type Page = Vec<(Bytes, Rc<dyn AnyRow>)>;

/// Restores the type of a row that was cached in the table of `R`.
pub(crate) fn typed<R: Row>(row: Rc<dyn AnyRow>) -> Rc<R> {
    let row: Rc<dyn Any> = row;
    row.downcast().expect("each table has exactly one row type")
}

struct Entry {
    /// The current value; `None` if the row does not exist.
    row: Option<Rc<dyn AnyRow>>,
    /// Whether the base rows contain this key; `None` if they were not read.
    in_base: Option<bool>,
    dirty: bool,
    /// The last operation that touched the row, so that it counts once against each operation's budget.
    touched: u64,
}

/// What a write replaced.
struct Undo {
    table: Table,
    key: Bytes,
    before: Option<Entry>,
}

pub(crate) struct RowCache {
    /// One map for each value of the table byte. Separate maps keep the lookups in small tables short.
    tables: Vec<BTreeMap<Bytes, Entry>>,
    /// The writes of the current operation, oldest first.
    undo: Vec<Undo>,
    /// For a prefix that a scan has read to its end, the key from which all its base rows are cached. Later scans stop there, so
    /// that they do not step over the same tombstones again. This changes neither their results nor what they count against a budget.
    complete_from: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl RowCache {
    pub(crate) fn new() -> Self {
        Self {
            tables: (0..=u8::MAX).map(|_| BTreeMap::new()).collect(),
            undo: Vec::new(),
            complete_from: BTreeMap::new(),
        }
    }

    /// Returns a cached row, and whether this operation touches it for the first time.
    pub(crate) fn touch(&mut self, table: Table, key: &[u8], operation: u64) -> Option<(Option<Rc<dyn AnyRow>>, bool)> {
        let entry = self.tables[table as usize].get_mut(key)?;
        let first = entry.touched != operation;
        entry.touched = operation;
        Some((entry.row.clone(), first))
    }

    /// Caches the result of a read from the base rows.
    pub(crate) fn insert(&mut self, table: Table, key: Bytes, row: Option<Rc<dyn AnyRow>>, operation: u64) {
        let in_base = Some(row.is_some());
        self.tables[table as usize].insert(key, Entry { row, in_base, dirty: false, touched: operation });
    }

    /// Writes or deletes a row. Returns whether this operation touches it for the first time.
    pub(crate) fn write(&mut self, table: Table, key: &[u8], row: Option<Rc<dyn AnyRow>>, operation: u64) -> bool {
        let entries = &mut self.tables[table as usize];
        // Unlike `get_mut`, a range also returns the stored key, which the undo log shares.
        let Some((key, entry)) = entries.range_mut::<[u8], _>((Bound::Included(key), Bound::Included(key))).next()
        else {
            let key = Bytes::copy_from_slice(key);
            self.undo.push(Undo { table, key: key.clone(), before: None });
            entries.insert(key, Entry { row, in_base: None, dirty: true, touched: operation });
            return true;
        };
        let first = entry.touched != operation;
        let updated = Entry { row, in_base: entry.in_base, dirty: true, touched: operation };
        self.undo.push(Undo { table, key: key.clone(), before: Some(core::mem::replace(entry, updated)) });
        first
    }

    /// The first `limit` cached rows that exist under `prefix`, starting at `from`, in key order.
    pub(crate) fn existing(&self, table: Table, prefix: &[u8], from: &[u8], limit: usize) -> Page {
        self.tables[table as usize]
            .range::<[u8], _>((Bound::Included(from), Bound::Unbounded))
            .take_while(|(key, _)| key.starts_with(prefix))
            .filter_map(|(key, entry)| Some((key.clone(), entry.row.clone()?)))
            .take(limit)
            .collect()
    }

    pub(crate) fn contains(&self, table: Table, key: &[u8]) -> bool {
        self.tables[table as usize].contains_key(key)
    }

    pub(crate) fn complete_from(&self, prefix: &[u8]) -> Option<&[u8]> {
        self.complete_from.get(prefix).map(Vec::as_slice)
    }

    /// Records that every base row under `prefix`, starting at `from`, is cached.
    pub(crate) fn set_complete_from(&mut self, prefix: &[u8], from: &[u8]) {
        if self.complete_from(prefix).is_none_or(|start| from < start) {
            self.complete_from.insert(prefix.to_vec(), from.to_vec());
        }
    }

    pub(crate) fn commit(&mut self) {
        self.undo.clear();
    }

    pub(crate) fn roll_back(&mut self) {
        // A row that was written without being read leaves the cache, although the base rows may have it.
        self.complete_from.clear();
        while let Some(Undo { table, key, before }) = self.undo.pop() {
            let entries = &mut self.tables[table as usize];
            match before {
                Some(entry) => entries.insert(key, entry),
                None => entries.remove(&key),
            };
        }
    }

    /// The changed rows in key order, without the rows that were created and deleted within the entry.
    pub(crate) fn into_effects(self) -> Vec<(Bytes, Option<Bytes>)> {
        assert!(self.undo.is_empty(), "every operation is committed or rolled back before the entry ends");
        let mut effects = Vec::new();
        let mut buffer = Vec::new();
        for entries in self.tables.into_iter().filter(|entries| !entries.is_empty()) {
            for (key, entry) in entries {
                match entry.row {
                    _ if !entry.dirty => {}
                    Some(row) => {
                        buffer.clear();
                        row.append_encoding(&mut buffer);
                        effects.push((key, Some(Bytes::copy_from_slice(&buffer))));
                    }
                    None if entry.in_base == Some(false) => {}
                    None => effects.push((key, None)),
                }
            }
        }
        effects
    }
}
