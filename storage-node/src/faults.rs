//! Counts a drive's errors and makes the drive read-only when it can no longer be trusted.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_core::fault::Fault;
use cairn_core::lock::Mutex;
use cairn_core::{ChunkName, DriveId};

/// The number of damaged chunks whose names are kept so that each is counted once.
const DAMAGED_NAMES_MAX: usize = 4096;

/// The error state of a drive since it was opened.
#[derive(Debug)]
pub(crate) struct FaultTracker {
    drive: DriveId,
    errors: AtomicU64,
    faults: Mutex<Faults>,
    faults_max: u64,
    /// The reason why the drive is read-only. It is never cleared: after a failed write the device's contents are
    /// unknown until recovery has read them again.
    read_only: OnceLock<Fault>,
}

/// Errors other than failed writes.
#[derive(Debug, Default)]
struct Faults {
    /// Chunks that could not be read or deleted, other than for a bad block. Each counts once, however often it is requested before it is repaired.
    /// At most `faults_max` are kept.
    chunks: BTreeSet<ChunkName>,
    /// Errors that concern no particular chunk.
    others: u64,
    /// Chunks that failed verification, kept to avoid counting them twice.
    damaged: BTreeSet<ChunkName>,
    damaged_count: u64,
}

impl FaultTracker {
    pub(crate) fn new(drive: DriveId, faults_max: u64) -> Self {
        Self { drive, errors: AtomicU64::new(0), faults: Mutex::default(), faults_max, read_only: OnceLock::new() }
    }

    /// Returns the reason if the drive is read-only.
    pub(crate) fn writable(&self) -> Result<(), Fault> {
        self.read_only.get().map_or(Ok(()), |reason| Err(reason.clone()))
    }

    pub(crate) fn errors(&self) -> u64 {
        self.errors.load(Ordering::Relaxed)
    }

    /// Records a read error that is confined to the blocks of one chunk. No number of these makes the drive read-only: its other
    /// chunks may be the only copies, and repair cannot make them redundant without writing to it.
    pub(crate) fn record_bad_block(&self, chunk: ChunkName, fault: &Fault) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(drive = %self.drive, %chunk, error = %fault, "drive I/O error");
    }

    /// Records a failed hole punch, or a failed read while the device as a whole does not respond. Many of these make the drive
    /// read-only.
    pub(crate) fn record_fault(&self, chunk: Option<ChunkName>, fault: Fault) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        let failed = self.count(chunk);
        tracing::warn!(drive = %self.drive, failed, error = %fault, "drive I/O error");
        if failed >= self.faults_max {
            let message = format!("I/O errors in {failed} locations, most recently: {fault}");
            self.set_read_only(Fault::new(fault.kind, message));
        }
    }

    /// Records a fault and returns the number of distinct faults.
    fn count(&self, chunk: Option<ChunkName>) -> u64 {
        let mut faults = self.faults.lock();
        match chunk {
            None => faults.others += 1,
            Some(chunk) if (faults.chunks.len() as u64) < self.faults_max => {
                faults.chunks.insert(chunk);
            }
            Some(_) => {}
        }
        faults.chunks.len() as u64 + faults.others
    }

    /// Counts a chunk that was read back from the device and found damaged. Returns false if it was counted before.
    pub(crate) fn record_damaged(&self, chunk: ChunkName) -> bool {
        let mut faults = self.faults.lock();
        let is_new = faults.damaged.insert(chunk);
        faults.damaged_count += u64::from(is_new);
        if faults.damaged.len() > DAMAGED_NAMES_MAX {
            faults.damaged.pop_first();
        }
        is_new
    }

    pub(crate) fn set_counted(&self, chunks: impl Iterator<Item = ChunkName>) {
        self.faults.lock().damaged.extend(chunks.take(DAMAGED_NAMES_MAX));
    }

    pub(crate) fn damaged(&self) -> u64 {
        self.faults.lock().damaged_count
    }

    /// Records a failed write, sync or index operation, which makes the drive read-only.
    pub(crate) fn record_write_failure(&self, fault: Fault) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        self.set_read_only(fault);
    }

    fn set_read_only(&self, fault: Fault) {
        // Keep the first reason. Later errors are probably its consequences.
        if self.read_only.set(fault.clone()).is_ok() {
            tracing::error!(drive = %self.drive, reason = %fault, "the drive is now read-only; check the disk, then follow the advice of `cairn status`");
        }
    }
}
