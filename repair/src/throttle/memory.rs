//! A memory budget for the stripes being repaired, which admits many small stripes or a few large ones.
//!
//! High concurrency hides latency: while one chunk is read another is written, and the log and the drives batch
//! requests that arrive together. A small fixed limit would leave them idle most of the time.

use cairn_core::units::KIB;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A memory budget. A task acquires all that it needs at once, and nothing more until it has released that (invariant
/// 14).
#[derive(Debug)]
pub struct MoveBudget {
    kib: Semaphore,
    total_kib: u32,
}

impl MoveBudget {
    pub fn new(bytes: u64) -> Self {
        let total_kib = u32::try_from(bytes / KIB).unwrap_or(u32::MAX).max(1);
        Self { kib: Semaphore::new(total_kib as usize), total_kib }
    }

    /// How many tasks of this size run at a time.
    pub(crate) fn tasks_of(&self, bytes: u64) -> usize {
        (u64::from(self.total_kib) / bytes.div_ceil(KIB).max(1)).max(1) as usize
    }

    /// Acquires `bytes` in FIFO order. A request larger than the budget takes all of it and runs alone.
    pub async fn acquire(&self, bytes: u64) -> SemaphorePermit<'_> {
        let wanted = u32::try_from(bytes.div_ceil(KIB)).unwrap_or(u32::MAX).min(self.total_kib);
        self.kib.acquire_many(wanted).await.expect("the semaphore is never closed")
    }
}
