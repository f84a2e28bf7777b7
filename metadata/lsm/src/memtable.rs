//! The memtable: all row versions that are newer than the newest run, by key and log index.
//!
//! A memtable is append-only. After a flush it is dropped as a whole once no view uses it. It is never durable: every
//! start discards it and replays the log.

pub mod cursor;
pub mod memory;
pub mod sled;

mod versioned_key;

use core::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;

/// A key and its value. `None` is a tombstone.
pub type Row = (Bytes, Option<Bytes>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    pub key: Bytes,
    pub index: LogIndex,
    /// `None` is a tombstone.
    pub value: Option<Bytes>,
}

/// The memtable's storage failed. No data is lost: reopen the store and replay the log after the last run.
#[derive(Debug, thiserror::Error)]
pub enum MemtableError {
    #[error("memtable storage failed: {0}")]
    Store(#[source] ::sled::Error),
    #[error("sled panicked while opening a memtable: {0}")]
    Panicked(String),
    #[error("memtable directory {path}: {source}")]
    Directory { path: std::path::PathBuf, source: std::io::Error },
    #[error("the memtable contains a corrupt entry: {0}")]
    Corrupt(&'static str),
}

/// Row versions, ordered by key and then newest first. One writer, any number of readers.
///
/// Reads are as of an index, so a partly written log entry is invisible. Paging is consistent despite concurrent
/// writes, because versions up to that index no longer change.
pub trait Memtable: Send + Sync + Debug + 'static {
    /// Adds the changes of one log index. Each (key, index) pair must be unique. After an error some rows may have been
    /// written, and the memtable must not be used again.
    fn write(&self, index: LogIndex, effects: &[Row]) -> Result<(), MemtableError>;

    /// The newest version at or before `at`: `None` if there is none, `Some(None)` for a tombstone.
    fn get(&self, key: &[u8], at: LogIndex) -> Result<Option<Option<Bytes>>, MemtableError>;

    /// Appends up to `limit` rows in `[from, to)` as of `at`, in key order. Fewer than `limit` means the end of the
    /// range.
    fn page(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        at: LogIndex,
        limit: usize,
        out: &mut Vec<Row>,
    ) -> Result<(), MemtableError>;

    /// Appends up to `limit` versions that follow `after`, in order. Fewer than `limit` means the end.
    fn versions(
        &self,
        after: Option<(&[u8], LogIndex)>,
        limit: usize,
        out: &mut Vec<Version>,
    ) -> Result<(), MemtableError>;
}

/// Creates an empty memtable for each flush.
pub trait MemtableFactory: Send + Sync + Debug + 'static {
    fn create(&self) -> Result<Arc<dyn Memtable>, MemtableError>;
}

#[cfg(test)]
mod tests;
