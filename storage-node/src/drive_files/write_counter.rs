//! Detects that a drive's files were overwritten in place with an older copy, which leaves their identities unchanged.
//!
//! The lock file's length serves as a counter. Each check of the drive increments it if the drive was written since the last
//! check, so restoring an older copy changes it unexpectedly. Unlike content, a length needs no block on a full disk and cannot
//! rot. Unlike a timestamp, it is not changed by `chown` or `touch`.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use cairn_core::lock::Mutex;
use cairn_journal::files::File;

/// The count is the lock file's length. It wraps around, so that even a non-sparse copy of the file stays small.
const COUNT_MAX: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct WriteCounter {
    /// A weak reference, so that this counter does not keep the drive locked after it is closed.
    lock_file: Weak<dyn File>,
    /// The length that the lock file should have. `None` if it is unknown, because setting it has failed.
    count: Mutex<Option<u64>>,
    was_written: AtomicBool,
}

impl WriteCounter {
    pub fn new(lock_file: &Arc<dyn File>) -> io::Result<Self> {
        let count = Mutex::new(Some(lock_file.len()?));
        Ok(Self { lock_file: Arc::downgrade(lock_file), count, was_written: AtomicBool::new(false) })
    }

    pub fn record_write(&self) {
        self.was_written.store(true, Ordering::Relaxed);
    }

    /// Whether another program has changed the count.
    pub fn is_overwritten(&self) -> io::Result<bool> {
        let Some(file) = self.lock_file.upgrade() else { return Ok(false) };
        let count = self.count.lock();
        let found = file.len()?;
        Ok(count.is_some_and(|count| count != found))
    }

    /// Increments the count if the drive was written. An idle drive is not touched, so that its disk can sleep.
    pub fn advance(&self) -> io::Result<()> {
        let Some(file) = self.lock_file.upgrade() else { return Ok(()) };
        let mut count = self.count.lock();
        let found = file.len()?;
        if count.is_none_or(|count| count == found) && self.was_written.swap(false, Ordering::Relaxed) {
            let next = found % COUNT_MAX + 1;
            *count = None;
            file.truncate(next)?;
            *count = Some(next);
        }
        Ok(())
    }
}
