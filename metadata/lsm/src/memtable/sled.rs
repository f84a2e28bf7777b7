//! A memtable stored in sled, in a temporary directory that is removed on drop or, after a crash, at the next start.
//!
//! sled rewrites whole pages, including their values, and rereads pages that do not fit its cache. Values larger than
//! [`INLINE_BYTES_MAX`] are therefore kept in memory outside the tree; the flush threshold bounds their total. ADR 0004
//! has the measurements.

use std::fs;
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::lock::RwLock;
use sled::IVec;

use super::{Memtable, MemtableError, MemtableFactory, Row, Version, versioned_key};

/// The page cache limit per memtable. sled's default is 1 GiB.
pub const CACHE_BYTES: u64 = 32 * 1024 * 1024;

/// With its tag, the largest value that sled stores without an allocation.
pub const INLINE_BYTES_MAX: usize = 21;

/// After this many versions of one row, a scan seeks instead of iterating. A hot counter has thousands.
const VERSIONS_WALKED_MAX: usize = 8;

const TOMBSTONE: u8 = 0;
const INLINE: u8 = 1;
const EXTERNAL: u8 = 2;

const DIRECTORY_PREFIX: &str = "overlay-";

pub struct SledMemtable {
    tree: sled::Tree,
    external_values: RwLock<Vec<Bytes>>,
    /// Declared last, so that the directory is removed after the other fields are dropped.
    db: sled::Db,
}

impl core::fmt::Debug for SledMemtable {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("SledMemtable").field("recovered", &self.db.was_recovered()).finish_non_exhaustive()
    }
}

impl SledMemtable {
    /// The directory must not exist yet.
    fn open(path: &Path) -> Result<Self, MemtableError> {
        let config = sled::Config::new()
            .path(path)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(None)
            .create_new(true)
            .temporary(true);
        // sled can panic on unexpected file contents, which must not stop the node.
        let opened = catch_unwind(AssertUnwindSafe(|| config.open()));
        let db = match opened {
            Ok(db) => db.map_err(MemtableError::Store)?,
            Err(panic) => {
                let text = panic.downcast_ref::<String>().cloned();
                let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
                return Err(MemtableError::Panicked(text.unwrap_or_else(|| "no message".to_owned())));
            }
        };
        let tree = (*db).clone();
        Ok(Self { tree, external_values: RwLock::default(), db })
    }

    pub fn disk_bytes(&self) -> Result<u64, MemtableError> {
        self.db.size_on_disk().map_err(MemtableError::Store)
    }

    fn encode_value(&self, value: Option<&Bytes>) -> Vec<u8> {
        let Some(value) = value else { return vec![TOMBSTONE] };
        if value.len() <= INLINE_BYTES_MAX {
            let mut stored = Vec::with_capacity(1 + value.len());
            stored.push(INLINE);
            stored.extend_from_slice(value);
            return stored;
        }
        let mut external_values = self.external_values.write();
        let slot = external_values.len() as u64;
        // Copy the value, because a slice would keep its whole log entry in memory.
        external_values.push(Bytes::copy_from_slice(value));
        let mut stored = Vec::with_capacity(9);
        stored.push(EXTERNAL);
        stored.extend_from_slice(&slot.to_be_bytes());
        stored
    }

    fn decode_value(&self, stored: &IVec) -> Result<Option<Bytes>, MemtableError> {
        match stored.split_first() {
            Some((&TOMBSTONE, [])) => Ok(None),
            Some((&INLINE, value)) => Ok(Some(Bytes::copy_from_slice(value))),
            Some((&EXTERNAL, slot)) => {
                let slot = slot.try_into().map_err(|_| MemtableError::Corrupt("invalid value reference"))?;
                let slot = u64::from_be_bytes(slot) as usize;
                let external_values = self.external_values.read();
                external_values
                    .get(slot)
                    .cloned()
                    .map(Some)
                    .ok_or(MemtableError::Corrupt("value reference out of range"))
            }
            _ => Err(MemtableError::Corrupt("invalid value tag")),
        }
    }
}

fn valid_key<T>(part: Option<T>) -> Result<T, MemtableError> {
    part.ok_or(MemtableError::Corrupt("invalid key"))
}

impl Memtable for SledMemtable {
    fn write(&self, index: LogIndex, effects: &[Row]) -> Result<(), MemtableError> {
        let mut encoded = Vec::new();
        for (key, value) in effects {
            versioned_key::encode(key, index, &mut encoded);
            let stored = self.encode_value(value.as_ref());
            let before = self.tree.insert(encoded.as_slice(), stored).map_err(MemtableError::Store)?;
            assert!(before.is_none(), "one log index writes a row once");
        }
        Ok(())
    }

    fn get(&self, key: &[u8], at: LogIndex) -> Result<Option<Option<Bytes>>, MemtableError> {
        let mut encoded = Vec::with_capacity(key.len() + 16);
        versioned_key::encode(key, at, &mut encoded);
        let Some(found) = self.tree.range(encoded.as_slice()..).next() else { return Ok(None) };
        let (found, stored) = found.map_err(MemtableError::Store)?;
        let row = valid_key(versioned_key::row_of(&found))?;
        if encoded[..encoded.len() - 8] != *row { Ok(None) } else { self.decode_value(&stored).map(Some) }
    }

    fn page(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        at: LogIndex,
        limit: usize,
        out: &mut Vec<Row>,
    ) -> Result<(), MemtableError> {
        let wanted = out.len() + limit;
        let mut start = Vec::with_capacity(from.len() + 16);
        versioned_key::encode_row(from, &mut start);
        let mut end = Vec::new();
        if let Some(to) = to {
            versioned_key::encode_row(to, &mut end);
        }
        let mut row_done: Option<IVec> = None;
        'jump: loop {
            let mut walked = 0;
            for found in self.tree.range(start.as_slice()..) {
                let (encoded, stored) = found.map_err(MemtableError::Store)?;
                let row = valid_key(versioned_key::row_of(&encoded))?;
                if out.len() == wanted || (to.is_some() && row >= end.as_slice()) {
                    return Ok(());
                }
                let done = row_done.as_ref().is_some_and(|done| done[..done.len() - 8] == *row);
                if !done && valid_key(versioned_key::index_of(&encoded))? <= at {
                    out.push((valid_key(versioned_key::key_of(row))?, self.decode_value(&stored)?));
                    row_done = Some(encoded);
                    walked = 0;
                    continue;
                }
                walked += 1;
                if walked == VERSIONS_WALKED_MAX {
                    // Skip the older versions of a returned row, or the versions newer than `at`.
                    start.clear();
                    start.extend_from_slice(row);
                    start.extend_from_slice(&(if done { [0xFF; 8] } else { (!at.0).to_be_bytes() }));
                    continue 'jump;
                }
            }
            return Ok(());
        }
    }

    fn versions(
        &self,
        after: Option<(&[u8], LogIndex)>,
        limit: usize,
        out: &mut Vec<Version>,
    ) -> Result<(), MemtableError> {
        let mut start = Vec::new();
        if let Some((key, index)) = after {
            versioned_key::encode(key, index, &mut start);
            // The immediate successor.
            start.push(0);
        }
        for found in self.tree.range(start.as_slice()..).take(limit) {
            let (encoded, stored) = found.map_err(MemtableError::Store)?;
            let row = valid_key(versioned_key::row_of(&encoded))?;
            out.push(Version {
                key: valid_key(versioned_key::key_of(row))?,
                index: valid_key(versioned_key::index_of(&encoded))?,
                value: self.decode_value(&stored)?,
            });
        }
        Ok(())
    }
}

#[derive(Debug)]
pub struct SledMemtableFactory {
    directory: PathBuf,
    next_number: AtomicU64,
}

impl SledMemtableFactory {
    /// Removes the memtables that an earlier start left in the directory. The caller must hold the drive's lock.
    pub fn discard_and_open(directory: impl Into<PathBuf>) -> Result<Self, MemtableError> {
        let directory = directory.into();
        let failed = |source| MemtableError::Directory { path: directory.clone(), source };
        fs::create_dir_all(&directory).map_err(failed)?;
        for entry in fs::read_dir(&directory).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if entry.file_name().to_string_lossy().starts_with(DIRECTORY_PREFIX) {
                let remove = |kind: fs::FileType| if kind.is_dir() { fs::remove_dir_all } else { fs::remove_file };
                match entry.file_type().and_then(|kind| remove(kind)(entry.path())) {
                    // sled's background threads may still be removing a memtable that this process has dropped.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    removed => removed.map_err(failed)?,
                }
            }
        }
        Ok(Self { directory, next_number: AtomicU64::new(0) })
    }
}

impl MemtableFactory for SledMemtableFactory {
    fn create(&self) -> Result<Arc<dyn Memtable>, MemtableError> {
        let attempt = || {
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            let path = self.directory.join(format!("{DIRECTORY_PREFIX}{number:08}"));
            SledMemtable::open(&path).map_err(|error| (path, error))
        };
        // Retry once in another directory. The next start removes the failed one.
        let memtable = attempt().or_else(|(path, error)| {
            tracing::warn!(%error, path = %path.display(), "failed to open a memtable; retrying in another directory");
            attempt().map_err(|(_, error)| error)
        })?;
        Ok(Arc::new(memtable))
    }
}
