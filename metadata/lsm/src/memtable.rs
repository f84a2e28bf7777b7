//! The memtable: all row versions that are newer than the newest run, by key and log index.
//!
//! A memtable is append-only. After a flush it is dropped as a whole once no view uses it. It is never durable: every
//! start discards it and replays the log.
//!
//! Most rows are written only once between flushes, so a row's single version is stored without a `Vec`. Values are copied,
//! because a slice would keep its whole log entry in memory.

pub mod cursor;

use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Bound;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::lock::ShardedRwLock;

/// A key and its value. `None` is a tombstone.
pub type Row = (Bytes, Option<Bytes>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    pub key: Bytes,
    pub index: LogIndex,
    /// `None` is a tombstone.
    pub value: Option<Bytes>,
}

type IndexedValue = (LogIndex, Option<Bytes>);

/// The versions of one row, oldest first.
#[derive(Debug)]
enum Versions {
    One(IndexedValue),
    Many(Vec<IndexedValue>),
}

impl Versions {
    fn all(&self) -> &[IndexedValue] {
        match self {
            Self::One(version) => core::slice::from_ref(version),
            Self::Many(versions) => versions,
        }
    }

    /// The newest version at or before an index.
    fn at(&self, at: LogIndex) -> Option<&Option<Bytes>> {
        let versions = self.all();
        // Most readers are at the latest index.
        match versions.last() {
            Some((newest, value)) if *newest <= at => Some(value),
            _ => versions[..versions.partition_point(|(index, _)| *index <= at)].last().map(|(_, value)| value),
        }
    }

    fn push(&mut self, version: IndexedValue) {
        let newest = self.all().last().map(|(index, _)| *index);
        assert!(newest.is_none_or(|newest| newest < version.0), "one log index writes a row once");
        match self {
            Self::One(first) => *self = Self::Many(vec![core::mem::replace(first, (LogIndex(0), None)), version]),
            Self::Many(versions) => versions.push(version),
        }
    }
}

/// Row versions, ordered by key and then newest first. One writer, any number of readers.
///
/// A read sees only the versions up to its log index, so an entry that is still being written is invisible. Reading page by page
/// is consistent despite concurrent writes, because those versions no longer change.
#[derive(Debug, Default)]
pub struct Memtable {
    rows: ShardedRwLock<BTreeMap<Bytes, Versions>>,
}

impl Memtable {
    /// Adds the changes of one log index. Each (key, index) pair must be unique.
    pub fn write(&self, index: LogIndex, effects: &[Row]) {
        let mut rows = self.rows.write();
        for (key, value) in effects {
            let version = (index, value.as_deref().map(Bytes::copy_from_slice));
            match rows.entry(Bytes::copy_from_slice(key)) {
                Entry::Occupied(versions) => versions.into_mut().push(version),
                Entry::Vacant(place) => _ = place.insert(Versions::One(version)),
            }
        }
    }

    /// The newest version at or before `at`: `None` if there is none, `Some(None)` for a tombstone.
    pub fn get(&self, key: &[u8], at: LogIndex) -> Option<Option<Bytes>> {
        let rows = self.rows.read();
        rows.get(key).and_then(|versions| versions.at(at)).cloned()
    }

    /// Appends up to `limit` rows in `[from, to)` as of `at`, in key order. Fewer than `limit` means the end of the range.
    pub fn page(&self, from: &[u8], to: Option<&[u8]>, at: LogIndex, limit: usize, out: &mut Vec<Row>) {
        let rows = self.rows.read();
        // Compare each key with `to` instead of bounding the range: most pages are short, so the tree search for `to` would cost
        // as much as reading the page.
        let onward = rows.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        let range = onward.take_while(|(key, _)| to.is_none_or(|to| key[..] < *to));
        let newest = range.filter_map(|(key, versions)| Some((key.clone(), versions.at(at)?.clone())));
        out.extend(newest.take(limit));
    }

    /// Appends up to `limit` versions that follow `after`, in order. Fewer than `limit` means the end.
    pub fn versions(&self, after: Option<(&[u8], LogIndex)>, limit: usize, out: &mut Vec<Version>) {
        let rows = self.rows.read();
        let from = after.map_or(&[][..], |(key, _)| key);
        let all = rows.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)).flat_map(|(key, versions)| {
            let versions = versions.all().iter().rev();
            versions.map(move |(index, value)| (key, *index, value))
        });
        let behind =
            all.skip_while(|(key, index, _)| after.is_some_and(|(_, last)| key[..] == *from && *index >= last));
        out.extend(behind.take(limit).map(|(key, index, value)| Version {
            key: key.clone(),
            index,
            value: value.clone(),
        }));
    }
}

#[cfg(test)]
mod tests;
