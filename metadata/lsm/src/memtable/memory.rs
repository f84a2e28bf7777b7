//! The default memtable, a B-tree in memory.
//!
//! Most rows are written once between flushes, so a single version is stored inline and only hot rows such as counters
//! get a list. Values are copied, because a slice would keep its whole log entry in memory.

use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::lock::RwLock;

use super::{Memtable, MemtableError, MemtableFactory, Row, Version};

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

/// Iteration order is deterministic, as simulations require.
#[derive(Debug, Default)]
pub struct BTreeMemtable {
    rows: RwLock<BTreeMap<Bytes, Versions>>,
}

impl Memtable for BTreeMemtable {
    fn write(&self, index: LogIndex, effects: &[Row]) -> Result<(), MemtableError> {
        let mut rows = self.rows.write();
        for (key, value) in effects {
            let version = (index, value.as_deref().map(Bytes::copy_from_slice));
            match rows.entry(Bytes::copy_from_slice(key)) {
                Entry::Occupied(versions) => versions.into_mut().push(version),
                Entry::Vacant(place) => _ = place.insert(Versions::One(version)),
            }
        }
        Ok(())
    }

    fn get(&self, key: &[u8], at: LogIndex) -> Result<Option<Option<Bytes>>, MemtableError> {
        let rows = self.rows.read();
        Ok(rows.get(key).and_then(|versions| versions.at(at)).cloned())
    }

    fn page(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        at: LogIndex,
        limit: usize,
        out: &mut Vec<Row>,
    ) -> Result<(), MemtableError> {
        let rows = self.rows.read();
        // Most pages are short, and searching for the end of the range would cost as much as reading them.
        let onward = rows.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        let range = onward.take_while(|(key, _)| to.is_none_or(|to| key[..] < *to));
        let newest = range.filter_map(|(key, versions)| Some((key.clone(), versions.at(at)?.clone())));
        out.extend(newest.take(limit));
        Ok(())
    }

    fn versions(
        &self,
        after: Option<(&[u8], LogIndex)>,
        limit: usize,
        out: &mut Vec<Version>,
    ) -> Result<(), MemtableError> {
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
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct BTreeMemtableFactory;

impl MemtableFactory for BTreeMemtableFactory {
    fn create(&self) -> Result<Arc<dyn Memtable>, MemtableError> {
        Ok(Arc::new(BTreeMemtable::default()))
    }
}
