//! A chunk index in sled, whose memory usage does not grow with the number of chunks.
//!
//! It uses one tree and single inserts, because sled's batches and transactions take a process-wide lock that all
//! drives would share. It never calls `flush`, which is not an fsync on Linux and is not needed for derived data.
//! sled's recovery may panic, so panics are caught ([`super::open_generation`]), and its contents are trusted only
//! after reconciliation with the journal.

use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;

use cairn_core::ChunkName;
use cairn_core::fault::FaultKind;
use cairn_journal::RecordLocation;
use cairn_journal::files::fault_kind;

use super::{ChunkIndex, IndexError};

const LOCK_RETRIES: u32 = 100;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

pub struct SledIndex {
    db: ::sled::Db,
}

// sled's own `Debug` would print every page.
cairn_core::opaque_debug!(SledIndex);

impl SledIndex {
    /// Opens or creates a database. A panic during recovery is returned as an error.
    pub fn open(directory: &Path, cache_bytes: u64) -> Result<Self, IndexError> {
        let config = ::sled::Config::new().path(directory).cache_capacity(cache_bytes).flush_every_ms(None);
        let mut opened = catch_failures(|| config.open());
        // After a database is dropped, sled's own threads may hold its lock for a moment. sled reports that only as text.
        for _ in 0..LOCK_RETRIES {
            if !opened.as_ref().is_err_and(|error| error.reason.contains("could not acquire lock")) {
                break;
            }
            std::thread::sleep(LOCK_RETRY_INTERVAL);
            opened = catch_failures(|| config.open());
        }
        Ok(Self { db: opened? })
    }
}

/// Converts sled's errors and panics to [`IndexError`].
///
/// This is unwind-safe because the closure modifies only the database, which is discarded after any error.
fn catch_failures<T>(call: impl FnOnce() -> ::sled::Result<T>) -> Result<T, IndexError> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => {
            let kind = if let ::sled::Error::Io(cause) = &error { fault_kind(cause) } else { FaultKind::Failed };
            Err(IndexError { kind, reason: error.to_string() })
        }
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
            Err(IndexError { kind: FaultKind::Failed, reason: format!("sled panicked: {text}") })
        }
    }
}

fn decode_location(bytes: &[u8]) -> Result<RecordLocation, IndexError> {
    RecordLocation::from_slice(bytes).ok_or_else(|| IndexError {
        kind: FaultKind::Failed,
        reason: format!("invalid location of {} bytes", bytes.len()),
    })
}

impl ChunkIndex for SledIndex {
    fn get(&self, name: &ChunkName) -> Result<Option<RecordLocation>, IndexError> {
        catch_failures(|| self.db.get(name.to_bytes()))?.as_deref().map(decode_location).transpose()
    }

    fn insert(&self, name: &ChunkName, at: RecordLocation) -> Result<Option<RecordLocation>, IndexError> {
        catch_failures(|| self.db.insert(name.to_bytes(), &at.to_bytes()))?.as_deref().map(decode_location).transpose()
    }

    fn remove(&self, name: &ChunkName) -> Result<Option<RecordLocation>, IndexError> {
        catch_failures(|| self.db.remove(name.to_bytes()))?.as_deref().map(decode_location).transpose()
    }

    fn page(&self, after: Option<&ChunkName>, limit: usize) -> Result<Vec<(ChunkName, RecordLocation)>, IndexError> {
        let start = after.map_or(Bound::Unbounded, |name| Bound::Excluded(name.to_bytes()));
        let entries = catch_failures(|| {
            let range = self.db.range::<[u8; ChunkName::BYTES], _>((start, Bound::Unbounded));
            range.take(limit).collect::<::sled::Result<Vec<_>>>()
        })?;
        entries
            .iter()
            .map(|(key, value)| {
                let name = ChunkName::from_slice(key).ok_or_else(|| IndexError {
                    kind: FaultKind::Failed,
                    reason: format!("invalid chunk name of {} bytes", key.len()),
                })?;
                Ok((name, decode_location(value)?))
            })
            .collect()
    }

    fn count(&self) -> Result<u64, IndexError> {
        catch_failures(|| self.db.iter().try_fold(0, |count, entry| entry.map(|_| count + 1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// sled's recovery asserts on the data that it reads, so a corrupt database can make it panic.
    #[test]
    fn sled_panic_becomes_error() {
        let error = catch_failures(|| -> ::sled::Result<()> { panic!("page 7 of {}", 3) }).unwrap_err();
        assert!(error.to_string().contains("sled panicked: page 7 of 3"), "{error}");
        let error = catch_failures(|| -> ::sled::Result<()> { std::panic::panic_any(7) }).unwrap_err();
        assert!(error.to_string().contains("no message"), "{error}");
        assert_eq!(catch_failures(|| Ok(5)).unwrap(), 5);
    }
}
