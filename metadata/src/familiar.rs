//! Rows that every request asks for and that seldom change: access keys, buckets, and what is configured for them.
//!
//! They were written long ago, so whoever looks one up passes through everything newer; a GET asks for three of them, a PUT for
//! six. What was found is kept here until one of these rows changes, and then all of it is forgotten.
//!
//! ```text
//! an entry changes one -> `changed` is its index -> the rows have it -> so have views, which take nothing that was found before
//! ```
//! A view that is older than the last change reads the rows themselves. So does the state machine, always: what judges a commit
//! is not remembered (invariant 8).

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_state_machine::Table;

use crate::applied::Effect;

/// Where they stand.
const TABLES: [Table; 4] = [Table::AccessKey, Table::BucketName, Table::Bucket, Table::BucketConfig];

/// What says where data may go. It is read whole, and whoever does that keeps what he has made of it for as long as none of it
/// changes.
const LAYOUT: [Table; 3] = [Table::Profile, Table::Node, Table::Drive];

/// The most rows that are kept, and the longest: some 4 MiB in all, for the keys of these tables are short.
const ROWS_MAX: usize = 4096;
const VALUE_BYTES_MAX: usize = 1024;

/// What was found of them.
#[derive(Debug, Default)]
pub(crate) struct Familiar {
    /// The index at which one of them changed last.
    changed: AtomicU64,
    /// The same of the layout's rows.
    layout_changed: AtomicU64,
    found: RwLock<Found>,
}

#[derive(Debug, Default)]
struct Found {
    /// What `changed` was when these were looked up.
    since: u64,
    /// By key; none where there is no such row.
    rows: HashMap<Box<[u8]>, Option<Bytes>>,
}

fn is_of(tables: &[Table], key: &[u8]) -> bool {
    tables.iter().any(|table| key.first() == Some(&(*table as u8)))
}

impl Familiar {
    /// Takes note of what an entry changes. Called before any view can have it.
    pub(crate) fn pass(&self, index: LogIndex, effects: &[Effect]) {
        let changes = |tables: &[Table]| effects.iter().any(|(key, _)| is_of(tables, key));
        if changes(&TABLES) {
            self.changed.fetch_max(index.0, Ordering::Release);
        }
        if changes(&LAYOUT) {
            self.layout_changed.fetch_max(index.0, Ordering::Release);
        }
    }

    /// From this index on all of them may be others. Called before any view is at that index.
    pub(crate) fn forget(&self, index: LogIndex) {
        self.changed.fetch_max(index.0, Ordering::Release);
        self.layout_changed.fetch_max(index.0, Ordering::Release);
    }

    /// Since which index the layout's rows are as a view at an index has them; none where they have changed behind it.
    pub(crate) fn layout_since(&self, at: LogIndex) -> Option<LogIndex> {
        let changed = self.layout_changed.load(Ordering::Acquire);
        (at.0 >= changed).then_some(LogIndex(changed))
    }

    /// A row as a view at an index has it; `find` looks it up there.
    pub(crate) fn get<E>(
        &self,
        at: LogIndex,
        key: &[u8],
        find: impl FnOnce() -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Bytes>, E> {
        // The view is open, so every change that it has is known here. Later ones may be, too; then it is too old.
        let changed = self.changed.load(Ordering::Acquire);
        if !is_of(&TABLES, key) || at.0 < changed {
            return find();
        }
        if let Some(row) = self.known(changed, key) {
            return Ok(row);
        }
        let row = find()?;
        self.keep(changed, key, row.as_deref());
        Ok(row)
    }

    fn known(&self, changed: u64, key: &[u8]) -> Option<Option<Bytes>> {
        let found = self.found.read().unwrap_or_else(PoisonError::into_inner);
        if found.since == changed { found.rows.get(key).cloned() } else { None }
    }

    fn keep(&self, changed: u64, key: &[u8], row: Option<&[u8]>) {
        if row.is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
            return;
        }
        let mut found = self.found.write().unwrap_or_else(PoisonError::into_inner);
        if found.since > changed {
            return;
        }
        if found.since < changed || found.rows.len() >= ROWS_MAX {
            found.rows.clear();
            found.since = changed;
        }
        // A copy: the value may be a slice of a block, which must not stay in memory with it.
        found.rows.insert(Box::from(key), row.map(Bytes::copy_from_slice));
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    const KEY: &[u8] = &[Table::Bucket as u8, 1];
    const OTHER: &[u8] = &[Table::Object as u8, 1];
    const DRIVE: &[u8] = &[Table::Drive as u8, 1];

    fn row(value: &'static str) -> Option<Bytes> {
        Some(Bytes::from_static(value.as_bytes()))
    }

    /// What a view at an index reads where the rows have `there`, and whether they were asked.
    fn read(familiar: &Familiar, at: u64, key: &[u8], there: Option<Bytes>) -> (Option<Bytes>, bool) {
        let mut asked = false;
        let find = || {
            asked = true;
            Ok::<_, Infallible>(there)
        };
        let found = familiar.get(LogIndex(at), key, find).unwrap();
        (found, asked)
    }

    #[test]
    fn a_row_is_looked_up_once_until_it_changes() {
        let familiar = Familiar::default();
        assert_eq!(read(&familiar, 3, KEY, None), (None, true));
        assert_eq!(read(&familiar, 4, KEY, row("not asked")), (None, false));
        familiar.pass(LogIndex(5), &[(Bytes::from_static(OTHER), row("x"))]);
        assert_eq!(read(&familiar, 5, KEY, row("not asked")), (None, false), "of other tables it does not matter");
        familiar.pass(LogIndex(6), &[(Bytes::from_static(KEY), row("new"))]);
        assert_eq!(read(&familiar, 5, KEY, None), (None, true), "an older view");
        assert_eq!(read(&familiar, 6, KEY, row("new")), (row("new"), true));
        assert_eq!(read(&familiar, 7, KEY, None), (row("new"), false));
    }

    #[test]
    fn what_changes_while_it_is_looked_up_is_not_kept() {
        let familiar = Familiar::default();
        let find = || {
            familiar.forget(LogIndex(6));
            Ok::<_, Infallible>(row("old"))
        };
        assert_eq!(familiar.get(LogIndex(5), KEY, find).unwrap(), row("old"));
        assert_eq!(read(&familiar, 6, KEY, row("new")), (row("new"), true));
        familiar.keep(0, KEY, Some(b"old"));
        assert_eq!(read(&familiar, 6, KEY, None), (row("new"), false), "whoever comes late with it changes nothing");
    }

    #[test]
    fn a_layout_stands_until_one_of_its_rows_changes() {
        let familiar = Familiar::default();
        familiar.pass(LogIndex(3), &[(Bytes::from_static(KEY), row("x")), (Bytes::from_static(OTHER), None)]);
        assert_eq!(familiar.layout_since(LogIndex(3)), Some(LogIndex(0)));
        familiar.pass(LogIndex(4), &[(Bytes::from_static(DRIVE), row("x"))]);
        assert_eq!(familiar.layout_since(LogIndex(3)), None, "an older view");
        assert_eq!(familiar.layout_since(LogIndex(9)), Some(LogIndex(4)));
        familiar.forget(LogIndex(10));
        assert_eq!(familiar.layout_since(LogIndex(10)), Some(LogIndex(10)));
    }

    #[test]
    fn other_rows_and_long_ones_are_not_kept() {
        let familiar = Familiar::default();
        let long = Some(Bytes::from(vec![0; VALUE_BYTES_MAX + 1]));
        for (key, there) in [(KEY, long), (OTHER, row("object")), (&[][..], None)] {
            for _ in 0..2 {
                assert_eq!(read(&familiar, 3, key, there.clone()), (there.clone(), true), "{key:?}");
            }
        }
    }
}
