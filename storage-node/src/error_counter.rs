//! Counts the errors of one disk, whether they occurred in chunks, the operation log or the LSM runs.

use std::io;

use cairn_core::lock::Mutex;
use cairn_platform::device::is_media_error;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ErrorCounts {
    pub read: u64,
    /// Includes syncs.
    pub write: u64,
    /// Chunks that failed verification on the device.
    pub checksum: u64,
}

/// Counts only what the disk reports. A lack of space, a hang or a missing file is no error of the disk.
#[derive(Debug, Default)]
pub struct ErrorCounter(Mutex<ErrorCounts>);

impl ErrorCounter {
    /// Returns the errors since the previous call.
    pub fn take(&self) -> ErrorCounts {
        std::mem::take(&mut *self.0.lock())
    }

    pub(crate) fn count_read<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| self.0.lock().read += u64::from(is_media_error(error)))
    }

    pub(crate) fn count_write<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| self.0.lock().write += u64::from(is_media_error(error)))
    }

    pub(crate) fn count_damaged_chunk(&self) {
        self.0.lock().checksum += 1;
    }
}
