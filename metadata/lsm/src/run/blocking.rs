//! Reads that have to wait for a device. The store's owner decides where they run and how many may wait at once.
//!
//! ```text
//! block caches --miss--> page cache, without waiting --miss, or no open file--> RuntimeHooks::wait_for_device
//! ```

use core::fmt::Debug;
use std::io;

use cairn_journal::files::File;

use super::format::RunFileError;
use crate::run_set::RunId;

/// What a view does when a block is not in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadClass {
    /// Always waits for the device. Only for callers of which there are few, because each blocks a thread.
    Essential,
    /// Waits for the device unless [`RuntimeHooks::wait_for_device`] refuses.
    Client,
    /// Fails with [`LsmError::WouldBlock`](crate::LsmError::WouldBlock).
    CachedOnly,
}

/// Connects the store to the caller's runtime. Without hooks, a read blocks its thread, and the store starts no threads.
pub trait RuntimeHooks: Send + Sync + Debug + 'static {
    /// Runs `read`, which blocks. An implementation must call it exactly once, except that it may refuse a [`ReadClass::Client`]
    /// read by returning without the call. No lock that another read needs is held meanwhile.
    fn wait_for_device(&self, class: ReadClass, read: &mut dyn FnMut());

    /// Whether the copies of a new run may be synced and verified on a thread each. A deterministic simulation must return false.
    fn may_use_threads(&self) -> bool;

    /// Reports that a read found no intact copy of a part of this run. Must not block.
    fn found_unreadable(&self, run: RunId);
}

/// Fills a buffer from an offset of a file.
pub(super) type ReadAt = fn(&dyn File, &mut [u8], u64) -> io::Result<()>;

pub(super) fn read_waiting(file: &dyn File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    file.read_exact_at(buffer, offset)
}

pub(super) fn read_page_cache(file: &dyn File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    if file.read_exact_at_cached(buffer, offset)? { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
}

/// Whether the run's copy may be intact despite this failure: its drive has not responded, or the process lacks a resource.
pub(super) fn is_transient(reason: &RunFileError) -> bool {
    /// `ENFILE` and `EMFILE`, which have no `ErrorKind`.
    const TOO_MANY_OPEN_FILES: [Option<i32>; 2] = [Some(23), Some(24)];
    let RunFileError::Io(error) = reason else { return false };
    matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock | io::ErrorKind::OutOfMemory)
        || TOO_MANY_OPEN_FILES.contains(&error.raw_os_error())
}
