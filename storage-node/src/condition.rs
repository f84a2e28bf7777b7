//! How far a drive is to be trusted: faults counted, and the one-way step to read-only.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use cairn_core::{ChunkName, DriveId};

/// The number of damaged chunks whose names are kept so that each is counted once.
const DAMAGED_NAMES_MAX: usize = 4096;

/// A drive's faults since it was opened.
#[derive(Debug)]
pub(crate) struct Condition {
    drive: DriveId,
    errors: AtomicU64,
    faults: Mutex<Faults>,
    faults_max: u64,
    /// Set once: a drive that failed a write has shown that its word is not good, and only opening it again, which
    /// reads what the device really has, makes it one that can be asked.
    read_only: OnceLock<Arc<str>>,
}

/// What the device failed at, but for writes.
#[derive(Debug, Default)]
struct Faults {
    /// Chunks that it did not read or give back. Each counts once, however many ask for it before it is rebuilt elsewhere. No
    /// more of them than it takes to refuse writes.
    chunks: BTreeSet<ChunkName>,
    /// Failures that are no chunk's.
    others: u64,
    /// Chunks that were read back and found damaged.
    damaged: BTreeSet<ChunkName>,
    /// How many were found in all.
    damaged_count: u64,
}

impl Condition {
    pub(crate) fn new(drive: DriveId, faults_max: u64) -> Self {
        Self { drive, errors: AtomicU64::new(0), faults: Mutex::default(), faults_max, read_only: OnceLock::new() }
    }

    /// Whether writes are taken, and if not, why.
    pub(crate) fn writable(&self) -> Result<(), Arc<str>> {
        self.read_only.get().map_or(Ok(()), |why| Err(why.clone()))
    }

    /// Reads and writes that failed.
    pub(crate) fn errors(&self) -> u64 {
        self.errors.load(Ordering::Relaxed)
    }

    /// The device failed a read or a punch, of a chunk if it was one's. Every disk has a bad place some day; many are a
    /// dying drive, and nothing more should be entrusted to it.
    pub(crate) fn fault(&self, chunk: Option<ChunkName>, error: &(dyn std::error::Error + 'static)) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        let failed = self.count(chunk);
        tracing::warn!(drive = %self.drive, failed, error, "the device failed");
        if failed >= self.faults_max {
            self.refuse_writes(format!("it failed in {failed} places, in the last one with: {error}"));
        }
    }

    /// In how many places the device has failed, this one included.
    fn count(&self, chunk: Option<ChunkName>) -> u64 {
        let mut faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        match chunk {
            None => faults.others += 1,
            Some(chunk) if (faults.chunks.len() as u64) < self.faults_max => {
                faults.chunks.insert(chunk);
            }
            Some(_) => {}
        }
        faults.chunks.len() as u64 + faults.others
    }

    /// Counts a chunk that was read back from the device and found damaged.
    pub(crate) fn note_damaged(&self, chunk: ChunkName) {
        let mut faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        if faults.damaged.insert(chunk) {
            faults.damaged_count += 1;
        }
        if faults.damaged.len() > DAMAGED_NAMES_MAX {
            faults.damaged.pop_first();
        }
    }

    /// How many chunks were found damaged.
    pub(crate) fn damaged(&self) -> u64 {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner).damaged_count
    }

    /// A write or a sync failed, or the index did: nothing more is taken.
    pub(crate) fn write_failed(&self, error: &(dyn std::error::Error + 'static)) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        self.refuse_writes(error.to_string());
    }

    fn refuse_writes(&self, why: String) {
        // The first reason stands; whatever fails after it is most likely its consequence.
        if self.read_only.set(Arc::from(why.as_str())).is_ok() {
            tracing::error!(drive = %self.drive, why, "the drive is read-only from now on");
        }
    }
}
