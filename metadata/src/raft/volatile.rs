//! In-memory stand-in for log writes in read-only mode. A sole voter needs a vote and a blank entry to become the
//! leader and serve reads; both are lost when the process exits. This is safe because proposals are rejected before
//! they get here and no other voter relies on the vote.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::lock::{Mutex, MutexGuard};
use cairn_oplog::LogRecord;

/// Entries by index, following those in the operation log.
pub type VolatileEntries = Arc<Mutex<BTreeMap<u64, Bytes>>>;

fn lock(volatile: &VolatileEntries) -> MutexGuard<'_, BTreeMap<u64, Bytes>> {
    volatile.lock()
}

/// Accepts records in memory. Records that would modify the operation log itself are rejected.
pub fn append(volatile: &VolatileEntries, records: Vec<LogRecord>) -> Result<(), io::Error> {
    let mut in_memory = lock(volatile);
    for record in records {
        match record {
            LogRecord::Append { first_index, entries } => in_memory.extend((first_index..).zip(entries)),
            LogRecord::Vote { .. } | LogRecord::Committed { .. } => {}
            LogRecord::Truncate { .. } | LogRecord::Checkpoint { .. } | LogRecord::Purge { .. } => {
                return Err(io::Error::other("the operation log is read-only"));
            }
        }
    }
    Ok(())
}

/// Returns the index at which a read of the operation log must stop, and the in-memory entries starting at `index`, if
/// any.
pub fn read_from(volatile: &VolatileEntries, index: u64, end: u64) -> (u64, Vec<Bytes>) {
    let in_memory = lock(volatile);
    let entries: Vec<Bytes> = match in_memory.contains_key(&index) {
        true => in_memory.range(index..end).map(|(_, entry)| entry.clone()).collect(),
        false => Vec::new(),
    };
    let first = in_memory.keys().next().copied().unwrap_or(end);
    (end.min(first.max(index + 1)), entries)
}

/// The index after the last in-memory entry.
pub fn end(volatile: &VolatileEntries) -> Option<u64> {
    lock(volatile).keys().next_back().map(|last| last + 1)
}
