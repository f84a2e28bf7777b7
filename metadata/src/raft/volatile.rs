//! In-memory stand-in for log writes in read-only mode. A sole voter needs a vote and a blank entry to become the
//! leader and serve reads; both are lost when the process exits. This is safe because proposals are rejected before
//! they get here and no other voter relies on the vote.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use cairn_oplog::LogRecord;

/// Entries by index, following those in the operation log.
pub(super) type VolatileEntries = Arc<Mutex<BTreeMap<u64, Bytes>>>;

fn lock(volatile: &VolatileEntries) -> MutexGuard<'_, BTreeMap<u64, Bytes>> {
    volatile.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Accepts records in memory. Records that would modify the operation log itself are rejected.
pub(super) fn append(volatile: &VolatileEntries, records: Vec<LogRecord>) -> Result<(), io::Error> {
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
pub(super) fn read_from(volatile: &VolatileEntries, index: u64, end: u64) -> (u64, Vec<Bytes>) {
    let in_memory = lock(volatile);
    let entries: Vec<Bytes> = match in_memory.contains_key(&index) {
        true => in_memory.range(index..end).map(|(_, entry)| entry.clone()).collect(),
        false => Vec::new(),
    };
    let first = in_memory.keys().next().copied().unwrap_or(end);
    (end.min(first.max(index + 1)), entries)
}

/// The index after the last in-memory entry.
pub(super) fn end(volatile: &VolatileEntries) -> Option<u64> {
    lock(volatile).keys().next_back().map(|last| last + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volatile_entries_follow_log_and_truncation_is_rejected() {
        let volatile = VolatileEntries::default();
        assert_eq!((read_from(&volatile, 3, 9), end(&volatile)), ((9, vec![]), None));
        let entry = Bytes::from_static(b"empty");
        append(&volatile, vec![LogRecord::Append { first_index: 7, entries: vec![entry.clone()] }]).unwrap();
        assert_eq!(read_from(&volatile, 3, 8), (7, vec![]));
        assert_eq!(read_from(&volatile, 7, 8), (8, vec![entry]));
        assert_eq!(end(&volatile), Some(8));
        assert!(append(&volatile, vec![LogRecord::Truncate { from_index: 3 }]).is_err());
    }
}
